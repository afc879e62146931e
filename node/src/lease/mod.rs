//! Leases: an attached key exists as long as the client renews the lease.
//!
//! ```text
//!   on every member, through the log            on the leader only, in memory
//!   ------------------------------------        -------------------------------------------
//!   Column::Lease     id      -> granted TTL    LeaseTable   deadlines, by time and by lease
//!   Column::LeaseKey  id, key -> (empty)                     renewals, expiries in flight
//! ```
//!
//! - Leases and their keys are replicated (`rows.rs`). Only the leader has deadlines, and renewing writes nothing.
//! - To expire leases ([`LeaseTable::take_expired`]), the leader proposes their deletion in its term. The entry of a
//!   deposed leader has no effect.
//! - A lease never expires early, but may expire late: a new leader has no deadlines and restarts every lease with the
//!   full TTL ([`LeaseTable::promote`]).

mod rows;
mod table;

pub use rows::{attached_keys, attachment, granted, has_key_in, key_weights, lease_row, leases};
pub use table::{LeaseChange, LeaseTable};

//! Leases: an attached key exists as long as the client renews the lease.
//!
//! ```text
//!   on every member, through the log            on the leader only, in memory
//!   ------------------------------------        -------------------------------------------
//!   Column::Lease     id      -> granted TTL    LeaseTable   deadlines, by time and by lease
//!                                and checkpoint              renewals, expiries in flight,
//!   Column::LeaseKey  id, key -> (empty)                     checkpoints that are due
//! ```
//!
//! - Leases and their keys are replicated (`rows.rs`). Only the leader has deadlines.
//! - To expire leases ([`LeaseTable::take_expired`]), the leader proposes their deletion in its term. The entry of a
//!   deposed leader has no effect.
//! - A lease never expires early, but may expire late: a new leader restarts each lease from its last checkpoint, or
//!   with the full TTL ([`LeaseTable::promote`]).
//! - Renewing writes nothing, unless the lease has a checkpoint (`checkpoints.rs`).

mod checkpoints;
mod rows;
mod table;

pub use checkpoints::Checkpoint;
pub use rows::{
    StoredLease, attached_keys, attachment, checkpointed_row, full_row, granted, has_key_in, is_of_put, key_weights,
    lease_row, leases, scan_all_attached, scan_attached, scan_leases, stored_leases,
};
pub use table::{LeaseChange, LeaseTable};

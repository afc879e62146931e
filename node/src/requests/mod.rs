//! What clients request, independent of their protocol. Any member takes any request.
//!
//! ```text
//!   admission/   decides what starts, waits or is rejected: overload, the rates of tenants, and switches
//!   writes/      queue -> batch -> the leader's log, one hop at most -> the outcome from this member's apply
//!   reads/       one ReadIndex for all waiting reads; then a view of the local state, on the right thread
//!   pipeline.rs  how many batches of writes, or ReadIndex requests, are in flight
//!   leases.rs    renewals and expiry, in the leader's lease table; held_leases.rs: after a migration
//!   locks.rs     waits until a key is the first of its queue
//! ```
//!
//! Every queue has a limit, and nothing is started after its deadline.

mod admission;
mod held_leases;
mod leases;
mod locks;
mod pipeline;
mod reads;
mod writes;

pub use admission::{Admission, Hold, OverRate, Requester, Tenants};
pub use leases::{LeaseTtl, Leases};
pub use locks::{LockOutcome, LockWaiter};
pub use reads::internal_watch::InternalWatch;
pub use reads::{ReadKind, Reads, SMALL_RANGE_ROWS_MAX, range_kind, read_kind};
pub use writes::Writes;
pub use writes::gc_holds::GcHold;
pub use writes::queue::CommandBatch;

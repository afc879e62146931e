//! Coordination between processes: leases, and the sessions, locks and elections built on them.
//!
//! ```text
//! lock, election  one holder for each name; `fencing` has the writes that only the holder can make
//! lock_queue      the queue of keys behind both; `retry_queue` repeats the removal of a key
//! key_monitor     reports the deletion of its key to a holder
//! registration    a key that returns after the loss of its lease
//! session         a lease that is kept alive, with the keys attached to it
//! lease           grant, revoke, keep alive
//! ```
//!
//! Every queue key is attached to a lease, so a process that dies releases what it holds. The keys are those of etcd's
//! recipes, so other clients can share a lock. A loss is reported before the lease can expire, and when the key is
//! deleted. A holder that is paused learns it too late, so the cluster also checks every guarded write.

pub(crate) mod election;
pub(crate) mod fencing;
mod key_monitor;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod lock_queue;
pub(crate) mod queue_place;
pub(crate) mod registration;
mod retry_queue;
pub(crate) mod session;

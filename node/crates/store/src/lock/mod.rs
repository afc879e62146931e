//! Keys of locks and elections: who holds, who waits, and which token proves it.
//!
//! ```text
//!   name "jobs"  -->  prefix "jobs/"  -->  jobs/7a @12   jobs/9c @15   jobs/31 @19      one key for each lease
//!                                            holder   <--- waits    <--- waits         by create revision
//! ```
//!
//! - `key.rs` derives the keys from a name and a lease, as etcd's clients do.
//! - `queue.rs` finds the holder and a waiter's predecessor in a state.
//! - `requests.rs` recognizes the steps of locks that client libraries build themselves.
//! - `state/txn/fencing.rs` rejects writes whose token (the holder's create revision) is outdated.
//! - `requests/locks.rs` waits for the predecessor's deletion; `api/etcd/recipes/` serves Lock and Election.

pub mod key;
mod queue;
pub mod requests;

pub use queue::{QueuePosition, QueuedKey, holder, position};

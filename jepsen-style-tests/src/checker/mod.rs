//! Checkers: one property in each file, each a pure function of a record, without cluster or clock.
//!
//! ```text
//!   linearizable  every operation takes effect at one moment between its call and its return
//!   model         sequential specification of an object
//!   monotonic     terms and applied revisions do not decrease; a term has one leader
//!   raft-safety   Raft safety across members, checked while the cluster runs
//!   revisions     the store's revision is one linearizable counter
//!   serializable  transactions over lists have a serial order
//!   durability    acknowledged writes are there
//!   set           a read returns every element added before, and nothing else
//!   watch         the nine guarantees of a watch
//!   lease         leases do not expire early, do not come back, and expire in the end
//!   lock          a register under a lock loses no update
//!   past          reads at old revisions are correct until compaction, and fail afterwards
//!   log_matching  all members apply the same entry at an index
//!   convergence   idle members have the same history
//!   liveness      a connected majority soon agrees
//!   replication   a secondary equals its primary; an epoch has one primary; revisions never repeat
//!   lost_writes   the list of the writes that a forced promotion has lost is exact
//!   stopped       a node stops by itself only for an injected cause
//! ```
//!
//! To add one: write a file with its record type, a `check` that returns every violation, and tests with a correct
//! record and a wrong one for each violation; add it above; and call it from a workload or the campaign.

pub mod convergence;
pub mod durability;
pub mod historical_reads;
pub mod lease;
pub mod linearizable;
pub mod liveness;
pub mod lock;
pub mod log_matching;
pub mod lost_writes;
pub mod model;
pub mod monotonic;
pub mod raft_safety;
pub mod replication;
pub mod revisions;
pub mod serializable;
pub mod set;
pub mod stopped;
pub mod watch;

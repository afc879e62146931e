//! Locks, elections and guarded writes over real processes.
//!
//! HOLDFAST_JEPSEN_SERVER=etcd runs the tests on etcd, as far as it has the features.

mod client;
mod contention;
mod ctl;
mod election;
mod guards;
mod lock;
mod loss;
mod permissions;
mod stubs;

//! The services of `holdfast.v1`, with one module for each. `holdfastctl` and the Rust client use them.
//!
//! What etcd's API lacks goes here or into metadata, so that etcd's messages stay as they are.

pub(super) mod backup;
pub(super) mod guarded_kv;
pub(super) mod inspect;
mod job;
pub(super) mod members;
pub(super) mod migration;
pub(super) mod operations;
pub(super) mod policy;
pub(super) mod recovery;
pub(super) mod replication;
pub(super) mod scrub;
pub(super) mod tokens;
pub(super) mod topology;
pub(super) mod upgrade;

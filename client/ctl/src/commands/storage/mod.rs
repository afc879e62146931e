//! Commands for backup and space: `backup`, `restore`, `replication`, `migrate`, `snapshot`, `compaction` and `defrag`.
//!
//! `backup` concerns the continuous archive, and `snapshot` a file in etcd's format.

pub(crate) mod backup;
pub(crate) mod compaction;
pub(crate) mod defrag;
pub(crate) mod migrate;
pub(crate) mod replication;
pub(crate) mod restore;
pub(crate) mod snapshot;

//! Commands for backup and space: `backup`, `restore`, `export`, `import`, `replication`, `migrate`, `snapshot`,
//! `compaction` and `defrag`.
//!
//! `backup` concerns the continuous archive, and `snapshot` a file in etcd's format.

pub(crate) mod backup;
pub(crate) mod compaction;
pub(crate) mod copy;
pub(crate) mod defrag;
pub(crate) mod migrate;
pub(crate) mod replication;
pub(crate) mod restore;
mod retry;
pub(crate) mod snapshot;

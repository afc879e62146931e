//! Backups in etcd's snapshot format (`snapshot save`), which etcd can restore.
//!
//! ```text
//!   a frozen view --> snapshot_writer.rs: buckets, keys and values --> bbolt_writer.rs: pages --> chunks
//!   a file --> bbolt_reader.rs: entries --> snapshot_reader.rs: events, leases, users --> import.rs: rows
//! ```
//!
//! The file is written sequentially, but its first pages refer to later ones. So the view is read twice, for a plan and
//! for the file. The plan takes a few bytes per 256 KiB.

mod bbolt_reader;
mod bbolt_writer;
mod import;
mod snapshot_reader;
mod snapshot_writer;
mod temporary_checkpoint;

pub use bbolt_reader::BoltError;
pub use import::{ImportError, ImportSummary, import};
pub use snapshot_reader::{DigestCheck, SnapshotError, SnapshotReader, Summary};
pub use snapshot_writer::{STORAGE_VERSION, SnapshotWriter};
pub use temporary_checkpoint::{OpenCheckpoint, TemporaryCheckpoint};

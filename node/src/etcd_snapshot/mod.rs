//! Backups in etcd's snapshot format (`snapshot save`), which etcd can restore.
//!
//! ```text
//!   a frozen view --> writer.rs: buckets, keys and values --> bbolt_writer.rs: pages --> chunks
//!   a file --> bbolt_reader.rs: entries --> reader.rs: events, leases, users --> import.rs: rows
//! ```
//!
//! The file is written sequentially, but its first pages refer to later ones. So the view is read twice, for a plan and
//! for the file. The plan takes a few bytes per 256 KiB.

mod bbolt_reader;
mod bbolt_writer;
mod encrypted;
pub mod import;
mod reader;
mod temporary_checkpoint;
mod writer;

pub use bbolt_reader::BoltError;
pub use encrypted::is_encrypted;
pub use import::{ImportError, ImportSummary, import};
pub use reader::{DigestCheck, SnapshotError, SnapshotReader, Summary};
pub use temporary_checkpoint::{OpenCheckpoint, TemporaryCheckpoint};
pub use writer::{STORAGE_VERSION, SnapshotWriter};

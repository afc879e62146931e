//! The archive: the log and copies of the state in an object store, and restores from it.
//!
//! ```text
//!   base            base                    base              a checkpoint's files, and a manifest (base.rs)
//!    |               |                       |
//!    [segment][segment][segment]   gap   [segment][segment]   committed entries (segment.rs)
//!                    `------ replay ->|                       the newest base before the target, then the log
//! ```
//!
//! - Objects never change. Each key contains the digest of its content (`objects.rs`), which every read verifies.
//! - Segments may overlap, because committed entries are the same on all members. So any member may upload, and two may
//!   do so at once. A hash chain over the entries proves that segments belong together.
//! - With a key, all objects are encrypted and authenticated (`encryption/`).
//! - A secondary cluster reads the log as it grows (`tail.rs`), and finds the next primary in `epochs/`.
//! - Readers poll for `store/signals.rs`, because listings cost twelve times as much.
//! - A restore that continues in the same store marks the timelines that it replaces (`epochs/lineage.rs`).
//! - Only `archiver/` needs a running member. It decides who uploads what, and when.
//!
//! See docs/internals/formats.md for the objects.

mod archiver;
mod base;
mod catalog;
mod encryption;
mod epochs;
mod error;
mod log_reader;
mod merge;
mod objects;
mod progress;
mod replay;
mod restore;
mod retention;
mod segment;
mod state_hash;
mod store;
mod tail;
#[cfg(all(test, not(madsim)))]
mod tests;
mod verify;

use std::time::Duration;

pub use archiver::{ArchiveSettings, Archiver, ArchiverDeps, RESERVED_BYTES, Scratch};
pub use base::{Base, BaseSource};
pub use catalog::{ArchiveEnd, Catalog, SegmentEntry};
pub use encryption::{ArchiveStore, KeySources, read_key_file};
pub use epochs::{EpochEntry, Liveness, OBSERVATION_TIME, RelatedTimeline};
pub use error::ArchiveError;
pub use objects::Archive;
pub use progress::Progress;
pub use replay::{Stop, write_effects};
pub use restore::{Restored, Workspace};
pub use retention::Retention;
pub use segment::{SEGMENT_BYTES, Segment, start_of_chain, unix_ms_of};
pub use state_hash::{KeysHash, hash_keys};
#[cfg(not(madsim))]
pub use store::RemoteStores;
pub use store::signals::SignalReader;
pub use store::{
    BucketRules, EarlierStore, MemoryObjectStore, ObjectInfo, ObjectStore, ObjectStoreFactory, ObjectVersion, PutMode,
    StoreAccess, StoreCall, StoreError, StoreLocation, VersionMarker, VersionPage, VersionQuery, check_url,
};
pub use tail::{LogTail, SourceEnd};
pub use verify::Verified;

/// Time between two records of the log's end, unless the log is quiet.
pub const LOG_END_INTERVAL: Duration = Duration::from_secs(5);
/// The same for a quiet log that a secondary follows. It is in the lag that the secondary shows.
const FOLLOWED_LOG_END_INTERVAL: Duration = Duration::from_secs(15);
/// Times that are further ahead of this machine's clock come from a wrong one.
const FUTURE_MS_MAX: u64 = 60_000;

pub fn is_future(unix_ms: u64) -> bool {
    unix_ms > holdfast_base::rt::wall_unix_ms() + FUTURE_MS_MAX
}

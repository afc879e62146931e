//! Multi-version key-value store: every write creates a revision, readable until it is compacted.
//!
//! ```text
//!   state/ --- Writer::put, Writer::delete ---> Overlay ---> one Batch
//!                                                  |
//!   api/, watch/ -- range, history, hash_kv --> View         Current    key        -> Head (position of newest event)
//!                                                            History    rev        -> event with its value
//!   control/ ----- GC, in steps --------------> Batch        Versions   key, rev   -> event without its value
//! ```
//!
//! - Reads use a [`View`](crate::storage::View), writes an [`Overlay`], which is also a view, so commands see their own
//!   writes. Nothing here writes to the engine.
//! - Values are stored only in History. Current and Versions have everything else, so counting, filtering and
//!   `keys_only` read no values.
//! - Every value returned has a verified checksum ([`ReadError::ChecksumMismatch`]).
//! - *Logical* compaction writes the row `compacted` at the same log position on all members. Reads and [`hash_kv`]
//!   depend only on this row. *Physical* compaction is GC ([`gc_step`]), at each member's own pace. Only the
//!   deferred ranges of a transaction from before the compaction read what GC has yet to delete.
//! - Compaction at C keeps every event at or after C, because a watch may start there. Of keys without an event at C,
//!   it also keeps the newest event before C, if that is a put.

pub mod author;
mod error;
mod event;
mod gaps;
mod gc;
pub mod history;
mod import;
mod integrity;
mod overlay;
mod read;
mod revision_bounds;
mod rows;
mod step_budget;
mod value;
pub mod versions;
mod write;

#[cfg(test)]
pub mod tests;

pub use error::ReadError;
pub use event::{Event, RevisionEvents};
pub use gaps::KeyGaps;
pub use gc::{
    GC_PROGRESS, GcStep, gc_backlog, gc_goal, gc_revision, gc_step, gc_step_until, has_gc_passed, set_gc_done,
};
pub use history::{HistoryChunk, history, history_of_key, last_changed_key, revision_before_bytes, scan_events};
pub use import::import_event;
pub use integrity::check_current::CurrentCheck;
pub use integrity::chunk_hash::{CHUNK_HASH_FORMAT, Chunk, ChunkHash, ChunkPass, ChunkStep, HistoryPoint};
pub use integrity::hash::{HashPass, HashScope, HashStep, KvHash, hash_kv};
pub use integrity::salvage::{Version, VersionPage};
pub use overlay::Overlay;
pub use read::counts::{KeyTotal, RangeCounts, Split};
pub use read::pages::PageCounts;
pub use read::range::{RangeLimits, keys_needed, range, range_at, range_up_to, range_with};
pub use read::range_chunks::RangeChunks;
pub use read::scan::{AsOf, key_meta, list_keys, scan_keys};
pub(crate) use revision_bounds::REVISIONS;
pub use revision_bounds::{RevisionBounds, compacted, revision};
pub use rows::{EventKind, EventRevision, KeyMeta, VersionRow};
pub use value::{VerifiedValue, prev_kv, read_value, value_at};
pub use write::{NewValue, RevisionWriter};

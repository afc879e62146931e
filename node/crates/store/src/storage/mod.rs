//! Stores the applied state: columns of ordered keys, written in atomic batches.
//!
//! ```text
//!   mvcc / lease / state
//!          |  reads through a View, writes one Batch per apply
//!        Engine ------------------ storage/conformance/mod.rs: one suite over all
//!          |
//!     BufferedEngine               recent rows, written to the engine below in bulk
//!        /     \
//!   RocksEngine  MemoryEngine
//!        \     /
//!         Store                    which directory is the state; installs, checkpoints
//! ```
//!
//! - A [`Batch`] is atomic.
//! - A [`View`] shows the state after one batch. Never hold it across an await or a write, which would block the memory
//!   engine. Async threads read keys and values only through a [`NonBlockingView`].
//! - Engines have no write-ahead log. After a crash, all columns are at the same batch, no older than the last
//!   [`Engine::flush`], and the Raft log replays the rest. So each batch includes the applied index.
//! - A [`Store`] installs received states atomically.
//! - [`Column`] documents the on-disk format.

mod batch;
mod checkpoint;
mod column;
#[cfg(all(test, not(madsim)))]
mod conformance;
mod counted_view;
mod engine;
mod format;
mod gaps;
mod memory;
pub(crate) mod merged_scan;
mod non_blocking_view;
#[cfg(not(madsim))]
mod rocks;
mod row_cache;
mod store;
mod write_buffer;

pub use batch::{Batch, BatchOp};
pub use checkpoint::{Checkpoint, CheckpointFile, MetaRows};
pub use column::Column;
pub use counted_view::CountedView;
pub use engine::{
    Engine, EngineError, EngineFactory, ReclaimOptions, RewriteStatus, Scan, ScanStep, Usage, View, try_scan,
    try_seek_scan,
};
pub use format::{ROW as FORMAT_ROW, feature_level, feature_level_row};
pub(crate) use gaps::Gaps;
pub use memory::{MemoryEngineFactory, empty_engine};
pub use merged_scan::{RowChange, RowChangeCursor, merged_scan};
pub use non_blocking_view::NonBlockingView;
#[cfg(not(madsim))]
pub use rocks::{RocksEngineFactory, RocksLimits};
pub use row_cache::{CachedRows, RowCache};
pub use store::manifest::{CheckpointManifest, FileDigest, MANIFEST, ManifestError, ManifestFile};
pub use store::{
    CheckpointError, FLUSH_FREE_BYTES_MIN, PendingInstall, PinnedFiles, Store, UnnamedCheckpoint, is_no_space,
};
pub use write_buffer::BufferedEngineFactory;

//! The interface of storage engines.

use std::collections::BTreeMap;
use std::collections::btree_map::Range;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, ControlFlow};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use holdfast_base::types::UnsupportedLevel;

use super::{Batch, Checkpoint, Column};

/// Each fault puts the node into a defined state; only [`EngineError::NoSpace`] is retried.
#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// A failed checksum, or contradictory files.
    #[error("storage corrupt: {detail}")]
    Corrupt { detail: String },
    #[error("no space left: {dir} lacks free bytes or files (inodes)")]
    NoSpace { dir: PathBuf },
    #[error("unsupported format version: {path}, {found} > {known}; run the version that wrote it")]
    Format { path: PathBuf, found: u32, known: u32 },
    #[error("{path}: {source}")]
    Unsupported { path: PathBuf, source: UnsupportedLevel },
    #[error("storage I/O failed: {0}")]
    Io(#[from] io::Error),
    /// Only from [`View::get_cached`]. No fault: the caller repeats the read on a thread that may block.
    #[error("row not cached")]
    NotCached,
}

impl EngineError {
    /// Distinguishes a full disk, which can recover, from a broken one.
    pub(super) fn from_io(error: io::Error, dir: &Path) -> Self {
        match error.kind() {
            io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => Self::NoSpace { dir: dir.to_owned() },
            _ => Self::Io(error),
        }
    }
}

/// Range and direction of a scan.
#[derive(Clone, Copy, Debug)]
pub struct Scan<'a> {
    /// First key of the range, included.
    pub from: &'a [u8],
    /// End of the range, not included; `None` is the end of the column.
    pub to: Option<&'a [u8]>,
    /// From the last key down to the first.
    pub backwards: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ScanStep {
    Next,
    /// Continues at the first row at or after this key, in scan direction. Same as `Next` if the key is not ahead.
    Seek(Vec<u8>),
    Stop,
}

impl Scan<'_> {
    /// Whether `key` is still ahead of a scan at `row`.
    pub fn is_ahead(&self, key: &[u8], row: &[u8]) -> bool {
        if self.backwards { key < row } else { key > row }
    }

    /// The rows of this scan. (`BTreeMap::range` panics if a range ends before it starts.)
    pub fn range_of<'m, V>(&self, rows: &'m BTreeMap<Bytes, V>) -> Range<'m, Bytes, V> {
        if self.to.is_some_and(|to| to <= self.from) {
            return Range::default();
        }
        let to = self.to.map_or(Bound::Unbounded, Bound::Excluded);
        rows.range::<[u8], _>((Bound::Included(self.from), to))
    }

    /// The remaining rows after seeking `key`.
    pub fn range_from<'m, V>(&self, rows: &'m BTreeMap<Bytes, V>, key: &[u8]) -> Range<'m, Bytes, V> {
        if !self.backwards {
            return Scan { from: key.max(self.from), ..*self }.range_of(rows);
        }
        if key < self.from {
            return Range::default();
        }
        if self.to.is_some_and(|to| to <= key) {
            return self.range_of(rows);
        }
        rows.range::<[u8], _>((Bound::Included(self.from), Bound::Included(key)))
    }

    /// [`View::seek_scan`] for rows in memory.
    pub(super) fn visit_rows(self, rows: &BTreeMap<Bytes, Bytes>, visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep) {
        let mut range = self.range_of(rows);
        while let Some((key, value)) = if self.backwards { range.next_back() } else { range.next() } {
            match visit(key, value) {
                ScanStep::Stop => break,
                ScanStep::Seek(to) if self.is_ahead(&to, key) => range = self.range_from(rows, &to),
                ScanStep::Next | ScanStep::Seek(_) => {}
            }
        }
    }
}

/// A consistent view of the state.
pub trait View {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, EngineError>;

    /// The result of [`View::get`] for each key, in their order. An engine may be faster with all of them at once.
    fn multi_get(&self, column: Column, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>, EngineError> {
        keys.iter().map(|key| self.get(column, key)).collect()
    }

    /// Later reads add nothing to the caches. For rows that are unlikely to be read again.
    fn disable_cache_fill(&mut self) {}

    /// Like [`View::get`], but fails with [`EngineError::NotCached`] instead of reading a file or waiting for a scan.
    fn get_cached(&self, _column: Column, _key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Err(EngineError::NotCached)
    }

    /// Calls `visit` with each key and value, and continues as it returns.
    fn seek_scan(
        &self,
        column: Column,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError>;

    /// Calls `visit` with each key and value until it breaks.
    #[expect(clippy::type_complexity, reason = "a name for the visitor would hide the two slices it is called with")]
    fn scan(
        &self,
        column: Column,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ControlFlow<()>,
    ) -> Result<(), EngineError> {
        self.seek_scan(column, scan, &mut |key, value| match visit(key, value) {
            ControlFlow::Continue(()) => ScanStep::Next,
            ControlFlow::Break(()) => ScanStep::Stop,
        })
    }
}

type VisitRow<'f, E> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, E> + 'f;

/// Controls where the scan continues.
type SeekRow<'f, E> = dyn FnMut(&[u8], &[u8]) -> Result<ScanStep, E> + 'f;

/// [`View::scan`] that ends at the first error of `visit`.
pub fn try_scan<E: From<EngineError>>(
    view: &dyn View,
    column: Column,
    scan: Scan<'_>,
    visit: &mut VisitRow<'_, E>,
) -> Result<(), E> {
    try_seek_scan(view, column, scan, &mut |key, value| {
        Ok(if visit(key, value)?.is_break() { ScanStep::Stop } else { ScanStep::Next })
    })
}

/// The same for [`View::seek_scan`].
pub fn try_seek_scan<E: From<EngineError>>(
    view: &dyn View,
    column: Column,
    scan: Scan<'_>,
    visit: &mut SeekRow<'_, E>,
) -> Result<(), E> {
    let mut failed = None;
    view.seek_scan(column, scan, &mut |key, value| {
        visit(key, value).unwrap_or_else(|error| {
            failed = Some(error);
            ScanStep::Stop
        })
    })?;
    failed.map_or(Ok(()), Err)
}

/// In bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Usage {
    /// In current files and in memtables.
    pub total_bytes: u64,
    /// The same without deleted history, as [`Engine::reclaim_space`] has last estimated it.
    pub live_bytes: u64,
}

#[derive(Clone, Copy, Debug)]
pub struct ReclaimOptions {
    /// Less garbage is tolerated near this size of the state.
    pub quota_bytes: u64,
    /// No file may be replaced.
    pub is_paused: bool,
}

/// The rewrite of files with deleted history, after a call of [`Engine::reclaim_space`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RewriteStatus {
    NotDue,
    /// Due, but the caller has paused it.
    Paused,
    /// Due, but the disk is too full.
    NeedsSpace,
    /// Due, but an open view would keep the deleted rows.
    WaitsForView,
    MoreSteps,
    /// Reported once, after its last step.
    Finished,
}

/// Object-safe: `Arc<dyn Engine>` avoids type parameters throughout the node.
pub trait Engine: Debug + Send + Sync + 'static {
    fn view(&self) -> Box<dyn View + '_>;

    fn write(&self, batch: Batch) -> Result<(), EngineError>;

    /// Like [`Self::write`], but waits for a flush before other writes would have to.
    fn write_low_priority(&self, batch: Batch) -> Result<(), EngineError> {
        self.write(batch)
    }

    /// Makes all earlier batches durable.
    fn flush(&self) -> Result<(), EngineError>;

    /// Whether flushes with more rows would save enough work to be worth their memory. Never blocks.
    fn has_many_rows(&self) -> bool {
        false
    }

    /// Reads the files of a column into the kernel's page cache, before many lookups. It may take seconds.
    fn read_ahead(&self, _column: Column) {}

    /// Writes a copy of the state into `dir`, which must not exist. Cheap, because files are shared where possible.
    /// The copy is durable once the parent of `dir` is synced.
    ///
    /// Writes go on meanwhile. The copy ends between two batches, after all that were written before the call. All of
    /// its batches are then durable in this state, too.
    fn checkpoint(&self, dir: &Path) -> Result<Checkpoint, EngineError>;

    fn usage(&self) -> Result<Usage, EngineError>;

    /// Unflushed deletions, which scans must skip, in the column with the most.
    fn unflushed_deletions(&self) -> Result<u64, EngineError>;

    /// Frees some space of deleted history, if that is worth the writes by now. Call it regularly; it may take seconds.
    fn reclaim_space(&self, options: ReclaimOptions) -> Result<RewriteStatus, EngineError>;

    /// Returns the space of deleted data to the file system, online.
    fn defragment(&self) -> Result<(), EngineError>;

    /// Rewrites the files of a small column, so that no later checkpoint has its deleted or replaced rows.
    fn erase_old_rows(&self, _column: Column) -> Result<(), EngineError> {
        Ok(())
    }

    /// Verifies the checksums of all data on disk, at full speed.
    fn verify(&self) -> Result<(), EngineError>;

    /// Checks that the files which the next start needs are still there, and not cut short. Reads no table.
    fn check_files(&self) -> Result<(), EngineError> {
        Ok(())
    }
}

/// Determines where the state is stored.
pub trait EngineFactory: Debug + Send + Sync + 'static {
    /// Creates the state if `dir` is empty. A checkpoint is a valid state.
    fn open(&self, dir: &Path) -> Result<Arc<dyn Engine>, EngineError>;

    /// Verifies the checksums of a state's files, without changing any. No engine may be open there.
    fn verify_files(&self, dir: &Path) -> Result<(), EngineError>;
}

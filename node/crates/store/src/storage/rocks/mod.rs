//! The RocksDB engine of real nodes.
//!
//! RocksDB's write-ahead log is off: after a crash, the Raft log replays what the memtables lost. This relies on
//! *atomic flush*: all columns are flushed together, so they always recover to the same batch, whose applied index is
//! in [`Column::Meta`].
//!
//! ```text
//! <dir>/CURRENT  MANIFEST-*  *.sst  OPTIONS-*  IDENTITY  LOCK     all RocksDB's
//! ```
//!
//! - Blocks have an xxh3 checksum that covers their position (table format 6), verified on every read from disk. Files
//!   have a crc32c in the manifest, verified by [`Engine::verify`].
//! - A failed flush or compaction stops RocksDB, which then rejects all writes. After a full disk, it resumes by itself
//!   within five seconds, once [`RocksLimits::memtables_bytes_max`] are free. Until then it rejects deletes too, so the
//!   quota must take effect before the disk is full.
//! - Dropping the engine flushes it, only to shorten the replay.
//!
//! Only this file and its folder import `rocksdb`.

// RocksDB does not use `Disk`, so neither does the code for its files.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod checkpoint;
mod deleted_rows;
mod garbage;
mod live_files;
mod options;
#[cfg(test)]
mod tests;
mod view;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::{fmt, fs, io};

use holdfast_base::env::{Disk as _, RealDisk};
use holdfast_base::memory::{MemoryBudget, Share};
use holdfast_base::rt;
use holdfast_base::types::FeatureLevel;
use parking_lot::Mutex;
use rocksdb::{
    Cache, ColumnFamily, ColumnFamilyDescriptor, CompactOptions, DB, DEFAULT_COLUMN_FAMILY_NAME, ErrorKind,
    FlushOptions, LiveFile, Options, WriteBatch, WriteBufferManager, WriteOptions, properties,
};

use self::deleted_rows::{DeletedRows, Garbage};
use self::garbage::{Headroom, HistoryRewrite, Sequences};
use self::live_files::{KnownManifest, check_tables, verify_file_checksums};
use self::options::{compact_options, unused_options};
use self::view::RocksView;
use super::{
    Batch, BatchOp, Checkpoint, Column, Engine, EngineError, EngineFactory, ReclaimOptions, RewriteStatus, Usage, View,
};

/// Free space that a rewrite of all files must leave, so that it raises no alarm.
const REWRITE_RESERVE_BYTES: u64 = 512 * 1024 * 1024;

/// Space for the type, column and lengths of a row in a write batch, and for the header of the batch.
const ROW_HEADER_BYTES_MAX: usize = 12;

/// Size of the column Versions from which on its rows are many: about a million.
const MANY_ROWS_BYTES: u64 = if cfg!(test) { 1024 * 1024 } else { 32 * 1024 * 1024 };

/// Limit of [`Engine::read_ahead`]. More might displace its own first pages from the page cache.
const READ_AHEAD_BYTES_MAX: usize = 1024 * 1024 * 1024;
const READ_AHEAD_STEP_BYTES: usize = 1024 * 1024;

/// The text of EDQUOT.
const QUOTA_EXCEEDED: &str = "Disk quota exceeded";

/// Shared by all engines of a factory, because an install opens two at once.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RocksLimits {
    /// Memory for blocks, indexes and filters.
    pub block_cache_bytes_max: usize,
    /// Total memtable size that starts a flush. They may grow to about twice this, then writes wait.
    pub memtables_bytes_max: usize,
    /// Concurrent flushes and compactions.
    pub background_jobs_max: i32,
    /// File descriptors.
    pub open_files_max: i32,
}

impl Default for RocksLimits {
    fn default() -> Self {
        Self {
            block_cache_bytes_max: 128 * 1024 * 1024,
            memtables_bytes_max: 64 * 1024 * 1024,
            background_jobs_max: 2,
            open_files_max: 512,
        }
    }
}

/// Its engines share one block cache and one memtable budget.
pub struct RocksEngineFactory {
    limits: RocksLimits,
    block_cache: Cache,
    memtables: WriteBufferManager,
}

impl RocksEngineFactory {
    pub fn new(limits: RocksLimits) -> Self {
        let block_cache = Cache::new_lru_cache(limits.block_cache_bytes_max);
        let memtables = WriteBufferManager::new_write_buffer_manager(limits.memtables_bytes_max, false);
        Self { limits, block_cache, memtables }
    }

    /// Takes the sizes of the cache and the memtables from `budget`, and reports the use of the cache there.
    pub fn within(budget: &MemoryBudget, open_files_max: i32) -> Self {
        let factory = Self::new(RocksLimits {
            block_cache_bytes_max: budget.share(Share::BlockCache).bytes_max(),
            // Enough for one flush of the write buffer, which empties them at once.
            memtables_bytes_max: budget.share(Share::WriteBuffer).bytes_max() / 2,
            open_files_max,
            ..RocksLimits::default()
        });
        let block_cache = factory.block_cache.clone();
        budget.share(Share::BlockCache).set_measure(move || block_cache.get_usage());
        factory
    }
}

impl Default for RocksEngineFactory {
    fn default() -> Self {
        Self::new(RocksLimits::default())
    }
}

impl fmt::Debug for RocksEngineFactory {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RocksEngineFactory").field("limits", &self.limits).finish_non_exhaustive()
    }
}

impl RocksEngineFactory {
    fn open_engine(&self, dir: &Path) -> Result<RocksEngine, EngineError> {
        fs::create_dir_all(dir).map_err(|error| EngineError::from_io(error, dir))?;
        let mut options = self.database_options();
        options.create_missing_column_families(true);
        let unused = match found(dir)? {
            Found::Nothing => {
                options.create_if_missing(true);
                vec![DEFAULT_COLUMN_FAMILY_NAME.to_owned()]
            }
            Found::Database => check_columns(&options, dir)?,
        };
        let mut families: Vec<_> =
            unused.into_iter().map(|name| ColumnFamilyDescriptor::new(name, unused_options())).collect();
        families
            .extend(Column::ALL.map(|column| ColumnFamilyDescriptor::new(column.name(), self.column_options(column))));
        let db = DB::open_cf_descriptors(&options, dir, families).map_err(|error| engine_error(error, dir))?;
        let engine = RocksEngine::new(db, dir);
        engine.manifest.update(dir);
        Ok(engine)
    }

    /// Opens a state without changing or creating a file. Writes fail.
    pub fn open_read_only(&self, dir: &Path) -> Result<Arc<dyn Engine>, EngineError> {
        let engine = RocksEngine::new(self.open_database_read_only(dir)?, dir);
        super::format::check(&*engine.view(), dir, FeatureLevel::SUPPORTED)?;
        Ok(Arc::new(engine))
    }

    fn open_database_read_only(&self, dir: &Path) -> Result<DB, EngineError> {
        let options = self.database_options();
        check_columns(&options, dir)?;
        let families = DB::list_cf(&options, dir).map_err(|error| engine_error(error, dir))?.into_iter().map(|name| {
            let column = Column::ALL.into_iter().find(|column| column.name() == name);
            ColumnFamilyDescriptor::new(name, column.map_or_else(unused_options, |it| self.column_options(it)))
        });
        DB::open_cf_descriptors_read_only(&options, dir, families, false).map_err(|error| engine_error(error, dir))
    }
}

impl EngineFactory for RocksEngineFactory {
    fn open(&self, dir: &Path) -> Result<Arc<dyn Engine>, EngineError> {
        Ok(Arc::new(self.open_engine(dir)?))
    }

    fn verify_files(&self, dir: &Path) -> Result<(), EngineError> {
        verify_file_checksums(&self.open_database_read_only(dir)?).map_err(|message| message_error(message, dir))
    }
}

enum Found {
    Nothing,
    Database,
}

/// Prevents an empty database among the files of one without `CURRENT`.
fn found(dir: &Path) -> Result<Found, EngineError> {
    if dir.join("CURRENT").try_exists()? {
        return Ok(Found::Database);
    }
    for entry in fs::read_dir(dir)? {
        let name = entry?.file_name();
        let name = name.to_string_lossy();
        if name.starts_with("MANIFEST-") || name.ends_with(".sst") {
            let detail = format!("{} has {name}, but CURRENT is missing", dir.display());
            return Err(EngineError::Corrupt { detail });
        }
    }
    Ok(Found::Nothing)
}

/// Rejects a database without one of the columns: RocksDB's own error names one at a time, and no directory.
///
/// Returns the other column families, which RocksDB requires to be opened too. A newer version creates its columns when
/// it first opens a state, and leaves them empty until the feature level is raised. Until then this version can return.
fn check_columns(options: &Options, dir: &Path) -> Result<Vec<String>, EngineError> {
    let present = DB::list_cf(options, dir).map_err(|error| engine_error(error, dir))?;
    let required = Column::ALL.into_iter().filter(|column| column.is_in_every_state());
    let missing: Vec<_> = required.map(Column::name).filter(|name| !present.iter().any(|p| p == name)).collect();
    if !missing.is_empty() {
        let detail = format!("column families missing: {}: {}", dir.display(), missing.join(", "));
        return Err(EngineError::Corrupt { detail });
    }
    Ok(present.into_iter().filter(|name| Column::ALL.iter().all(|column| column.name() != name)).collect())
}

struct RocksEngine {
    history_rewrite: Mutex<HistoryRewrite>,
    deleted_rows: Mutex<DeletedRows>,
    /// The last estimate, for callers that must not wait for the disk.
    garbage_bytes: AtomicU64,
    /// As of the last flush.
    has_many_rows: AtomicBool,
    manifest: KnownManifest,
    db: DB,
    dir: PathBuf,
    /// Disables the write-ahead log.
    unlogged: WriteOptions,
}

impl RocksEngine {
    fn new(db: DB, dir: &Path) -> Self {
        let mut unlogged = WriteOptions::default();
        unlogged.disable_wal(true);
        let (history_rewrite, deleted_rows, garbage_bytes, has_many_rows, manifest) = Default::default();
        Self {
            history_rewrite,
            manifest,
            deleted_rows,
            garbage_bytes,
            has_many_rows,
            db,
            dir: dir.to_owned(),
            unlogged,
        }
    }

    fn family(&self, column: Column) -> &ColumnFamily {
        // Opened read-only, a state of an earlier version lacks the newer columns. The default family is always empty.
        let family = self.db.cf_handle(column.name()).or_else(|| self.db.cf_handle(DEFAULT_COLUMN_FAMILY_NAME));
        family.expect("every database has the default family")
    }

    fn rows(&self, batch: &Batch) -> WriteBatch {
        // A whole memtable would be copied again and again while the buffer grows.
        let mut rows = WriteBatch::with_capacity_bytes(
            batch.ops().iter().map(|op| op.bytes() + ROW_HEADER_BYTES_MAX).sum::<usize>() + ROW_HEADER_BYTES_MAX,
        );
        for op in batch.ops() {
            match op {
                BatchOp::Put { column, key, value } => rows.put_cf(self.family(*column), key, value),
                BatchOp::Delete { column, key } => rows.delete_cf(self.family(*column), key),
            }
        }
        rows
    }

    fn error(&self, error: rocksdb::Error) -> EngineError {
        engine_error(error, &self.dir)
    }

    /// Fails with the reason if RocksDB has stopped. Call it before anything that flushes: a stopped RocksDB queues the
    /// flush and fails it with a pause of one second, and resumes only once that queue is empty.
    fn check_running(&self) -> Result<(), EngineError> {
        self.write(Batch::default())
    }

    fn number(&self, column: Column, property: &properties::PropName) -> Result<u64, EngineError> {
        let value = self.db.property_int_value_cf(self.family(column), property);
        Ok(value.map_err(|error| self.error(error))?.unwrap_or(0))
    }

    fn sum(&self, property: &properties::PropName) -> Result<u64, EngineError> {
        Column::ALL.into_iter().map(|column| self.number(column, property)).sum()
    }

    fn files_of(&self, column: Column) -> Result<Vec<LiveFile>, EngineError> {
        let mut files = self.db.live_files().map_err(|error| self.error(error))?;
        files.retain(|file| file.column_family_name == column.name());
        Ok(files)
    }

    /// Updates the estimate. Returns it, and the files of the history.
    fn estimate_garbage(&self) -> Result<(Garbage, Vec<LiveFile>), EngineError> {
        let (mut deleted_rows, files) = (self.deleted_rows.lock(), self.files_of(Column::History)?);
        let count = |level| deleted_rows::count(&self.db, self.family(Column::History), level);
        let garbage = deleted_rows.estimate(&files, count).unwrap_or_default();
        self.garbage_bytes.store(garbage.bytes, Ordering::Relaxed);
        Ok((garbage, files))
    }

    fn recount_garbage(&self) -> Result<(), EngineError> {
        self.deleted_rows.lock().recount_at_once();
        self.estimate_garbage().map(drop)
    }

    fn sequences(&self) -> Result<Sequences, EngineError> {
        let oldest = self.db.property_int_value("rocksdb.oldest-snapshot-sequence").map_err(|it| self.error(it))?;
        Ok(Sequences { newest: self.db.latest_sequence_number(), oldest_view: oldest.filter(|oldest| *oldest > 0) })
    }

    /// Both keys are included. `None` is the end of the column.
    fn compact(
        &self,
        column: Column,
        first_key: Option<Vec<u8>>,
        last_key: Option<Vec<u8>>,
        options: &CompactOptions,
    ) -> Result<(), EngineError> {
        let errors_before = self.background_errors()?;
        self.check_running()?;
        self.db.compact_range_cf_opt(self.family(column), first_key, last_key, options);
        self.manifest.update(&self.dir);
        // Compaction returns no result.
        self.check_running()?;
        if self.background_errors()? != errors_before {
            let detail = format!("compaction failed in {}: see \"rocksdb error\" in the log", self.dir.display());
            return Err(EngineError::Io(io::Error::other(detail)));
        }
        Ok(())
    }

    /// Flushes and compactions that failed since opening.
    fn background_errors(&self) -> Result<u64, EngineError> {
        let count = self.db.property_int_value(properties::BACKGROUND_ERRORS);
        Ok(count.map_err(|error| self.error(error))?.unwrap_or(0))
    }
}

impl Engine for RocksEngine {
    fn view(&self) -> Box<dyn View + '_> {
        Box::new(RocksView::new(self))
    }

    fn write(&self, batch: Batch) -> Result<(), EngineError> {
        self.db
            .write_opt(self.rows(&batch), &self.unlogged)
            .map_err(|error| write_error(error.into_string(), &self.dir))
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.check_running()?;
        let families = Column::ALL.map(|column| self.family(column));
        let mut wait = FlushOptions::default();
        wait.set_wait(true);
        self.db.flush_cfs_opt(&families.each_ref().map(|family| *family), &wait).map_err(|error| self.error(error))?;
        self.manifest.update(&self.dir);
        let bytes = self.number(Column::Versions, properties::LIVE_SST_FILES_SIZE)?;
        self.has_many_rows.store(bytes >= MANY_ROWS_BYTES, Ordering::Relaxed);
        Ok(())
    }

    fn has_many_rows(&self) -> bool {
        self.has_many_rows.load(Ordering::Relaxed)
    }

    fn read_ahead(&self, column: Column) {
        let mut bytes = 0;
        for file in self.files_of(column).unwrap_or_default() {
            bytes += file.size;
            if bytes > READ_AHEAD_BYTES_MAX {
                return;
            }
            // A compaction may have removed the file. Reads of its rows report any other error.
            let _unread = fs::File::open(self.dir.join(file.name.trim_start_matches('/'))).and_then(|file| {
                io::copy(&mut io::BufReader::with_capacity(READ_AHEAD_STEP_BYTES, file), &mut io::sink())
            });
        }
    }

    fn checkpoint(&self, dir: &Path) -> Result<Checkpoint, EngineError> {
        self.check_running()?;
        // It would copy a damaged manifest.
        self.check_manifest()?;
        checkpoint::create(&self.db, dir).inspect(|_| self.manifest.update(&self.dir))
    }

    fn usage(&self) -> Result<Usage, EngineError> {
        // Without replaced files that a long scan keeps, or a backup could raise the alarm for the quota.
        let total_bytes = self.sum(properties::LIVE_SST_FILES_SIZE)? + self.sum(properties::CUR_SIZE_ALL_MEM_TABLES)?;
        // RocksDB's own estimate ignores deletions, and it sorts all files under the lock that views need.
        Ok(Usage { total_bytes, live_bytes: total_bytes.saturating_sub(self.garbage_bytes.load(Ordering::Relaxed)) })
    }

    fn unflushed_deletions(&self) -> Result<u64, EngineError> {
        let of = |column| self.number(column, properties::NUM_DELETES_ACTIVE_MEM_TABLE);
        let columns = Column::ALL.into_iter().filter(|column| column.is_slowed_by_deletions());
        columns.map(of).try_fold(0_u64, |most, deletions| Ok(most.max(deletions?)))
    }

    fn reclaim_space(&self, options: ReclaimOptions) -> Result<RewriteStatus, EngineError> {
        let headroom = Headroom {
            quota: options.quota_bytes.saturating_sub(self.sum(properties::LIVE_SST_FILES_SIZE)?),
            disk: RealDisk.free_bytes(&self.dir).unwrap_or(u64::MAX),
        };
        let mut rewrite = self.history_rewrite.lock();
        let (garbage, files) = self.estimate_garbage()?;
        let step = match rewrite.next_step(&files, garbage, headroom, self.sequences()?, rt::now()) {
            Ok(_) if options.is_paused => return Ok(RewriteStatus::Paused),
            Ok(step) => step,
            Err(status) => return Ok(status),
        };
        let options = compact_options(garbage.is_in_last_level);
        self.compact(Column::History, step.first_key.clone(), step.last_key.clone(), &options)?;
        let status = rewrite.finish(step);
        if status == RewriteStatus::Finished {
            self.recount_garbage()?;
        }
        Ok(status)
    }

    fn defragment(&self) -> Result<(), EngineError> {
        // All files are rewritten only if a second copy fits.
        let needed_bytes = self.usage()?.total_bytes + REWRITE_RESERVE_BYTES;
        let options = compact_options(RealDisk.free_bytes(&self.dir).is_ok_and(|free| free >= needed_bytes));
        Column::ALL.into_iter().try_for_each(|column| self.compact(column, None, None, &options))?;
        self.recount_garbage()
    }

    fn erase_old_rows(&self, column: Column) -> Result<(), EngineError> {
        self.flush()?;
        self.compact(column, None, None, &compact_options(true))
    }

    fn verify(&self) -> Result<(), EngineError> {
        verify_file_checksums(&self.db).map_err(|message| message_error(message, &self.dir))?;
        // An open database never reads `CURRENT` and its manifest again. Twice, because it may replace them meanwhile.
        let read_manifest = || DB::list_cf(&Options::default(), &self.dir).map(drop);
        self.check_manifest()?;
        self.repairing_manifest(|| read_manifest().or_else(|_| read_manifest()).map_err(|error| self.error(error)))
    }

    fn check_files(&self) -> Result<(), EngineError> {
        check_tables(&self.db, &self.dir)?;
        self.check_manifest()
    }
}

impl fmt::Debug for RocksEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RocksEngine").field("dir", &self.dir).finish_non_exhaustive()
    }
}

fn engine_error(error: rocksdb::Error, dir: &Path) -> EngineError {
    match error.kind() {
        ErrorKind::Corruption => EngineError::Corrupt { detail: in_dir(&error.into_string(), dir) },
        _ => message_error(error.into_string(), dir),
    }
}

/// A write fails if RocksDB has stopped. It never resumes after an exceeded disk quota, so callers must not wait for
/// space then: the node halts, and its next start waits.
fn write_error(message: String, dir: &Path) -> EngineError {
    if message.contains(QUOTA_EXCEEDED) {
        return EngineError::Io(io::Error::other(in_dir(&message, dir)));
    }
    message_error(message, dir)
}

/// In errors of reads: of table files, and of `MANIFEST` and `CURRENT`.
const READING: [&str; 2] = ["While pread", "While reading file sequentially"];

/// RocksDB's errors are text. A missing file or an unreadable sector counts as corruption: the state must come from
/// elsewhere.
fn message_error(message: String, dir: &Path) -> EngineError {
    if ["No space left on device", QUOTA_EXCEEDED].iter().any(|sign| message.contains(sign)) {
        EngineError::NoSpace { dir: dir.to_owned() }
    } else if ["Corruption", "checksum mismatch", "No such file or directory"].iter().any(|sign| message.contains(sign))
        || (READING.iter().any(|sign| message.contains(sign)) && message.contains("Input/output error"))
    {
        EngineError::Corrupt { detail: in_dir(&message, dir) }
    } else {
        EngineError::Io(io::Error::other(in_dir(&message, dir)))
    }
}

fn in_dir(message: &str, dir: &Path) -> String {
    format!("RocksDB in {}: {message}", dir.display())
}

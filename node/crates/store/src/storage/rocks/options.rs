//! RocksDB's options for the database and for each column.

use librocksdb_sys as ffi;
use rocksdb::{
    AsRawPtr, BlockBasedOptions, BottommostLevelCompaction, ChecksumType, CompactOptions, DBCompactionStyle,
    DBCompressionType, InfoLogger, LogLevel, Options,
};

use super::RocksEngineFactory;
use crate::storage::Column;

/// Minimum age of a file that is rewritten only to drop sequence numbers, and deletions that a view has kept. Scans
/// must skip those meanwhile.
const RECOMPACT_MIN_AGE_S: u32 = 600;
/// The same for the values, which would all be written twice. `garbage.rs` finds the files with deletions.
const HISTORY_RECOMPACT_MIN_AGE_S: u32 = 7 * 24 * 3600;

/// Size at which RocksDB rewrites its manifest, unless its live part is larger.
pub(super) const MANIFEST_BYTES: usize = 1024 * 1024;

/// Size of the first level of the small columns. A flush adds up to 1 MB from all over their keys, and every
/// few flushes rewrite this level. RocksDB's default of 256 MiB suits far larger flushes.
const BASE_LEVEL_BYTES: u64 = 4 * 1024 * 1024;
/// Half of the default. These columns are small, so fewer rewrites matter more than the space of replaced rows.
const LEVEL_GROWTH: f64 = 5.0;

/// Every write adds a row to these two columns, and each level rewrites it about four times. So they collect two and
/// three times the default. Versions waits longer, because reads of current keys do not need it.
///
/// They do not follow the size of the state, because RocksDB's `SetOptions` forgets a failed write of its manifest.
const CURRENT_FLUSHES_PER_COMPACTION: u8 = 8;
const VERSIONS_FLUSHES_PER_COMPACTION: u8 = 12;
/// What a flush of a large state adds to either of them.
const FLUSH_BYTES: u64 = 2 * 1024 * 1024;
/// Files are compacted soon if so many of these consecutive rows are deletions. Half of them would be too few: with GC,
/// every overwrite adds one row and one deletion.
const DELETIONS_IN_WINDOW_MAX: usize = DELETIONS_WINDOW / 4 * 3;
pub(super) const DELETIONS_WINDOW: usize = 1024;

/// A compaction writes all its files before it frees any, and must fit on a disk that is short. Those of History below
/// level 0 read about this much. Those of level 0 read the first level too, so it has half of this size.
const HISTORY_COMPACTION_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// In the errors that RocksDB repeats every second after a full disk, until a compaction fits.
const COMPACTION_WAITS: [&str; 2] = ["less than needed headroom", "Compaction too large"];

/// The logarithm of the number of shards, with at least 32 files each.
fn table_cache_shard_bits(open_files_max: i32) -> i32 {
    i32::try_from((open_files_max / 32).max(1).ilog2()).unwrap_or(0)
}

impl RocksEngineFactory {
    pub(super) fn database_options(&self) -> Options {
        let mut options = Options::default();
        options.set_atomic_flush(true);
        options.set_paranoid_checks(true);
        record_file_checksums(&options);
        options.set_write_buffer_manager(&self.memtables);
        options.set_max_background_jobs(self.limits.background_jobs_max);
        options.set_max_open_files(self.limits.open_files_max);
        // Each shard holds at least one file, so the default of 64 shards would exceed a low limit.
        options.set_table_cache_num_shard_bits(table_cache_shard_bits(self.limits.open_files_max));
        // Otherwise opening reads a block of every file.
        options.set_skip_stats_update_on_db_open(true);
        // Otherwise the kernel writes a whole file at once, which delays the log's syncs.
        options.set_bytes_per_sync(1024 * 1024);
        options.set_avoid_unnecessary_blocking_io(true);
        // Each checkpoint copies this file, and RocksDB's default lets it grow to a gigabyte.
        options.set_max_manifest_file_size(MANIFEST_BYTES);
        options.set_info_logger(InfoLogger::new_callback_logger(LogLevel::Warn, log_message));
        options.set_stats_dump_period_sec(0);
        options.set_stats_persist_period_sec(0);
        options
    }

    pub(super) fn column_options(&self, column: Column) -> Options {
        let mut blocks = BlockBasedOptions::default();
        blocks.set_block_cache(&self.block_cache);
        blocks.set_format_version(6);
        blocks.set_checksum_type(ChecksumType::XXH3);
        // So that the cache's size limits indexes and filters too.
        blocks.set_cache_index_and_filter_blocks(true);
        blocks.set_cache_index_and_filter_blocks_with_high_priority(true);
        blocks.set_pin_l0_filter_and_index_blocks_in_cache(true);

        let mut options = Options::default();
        delay_recompaction(&options, column);
        options.set_compression_type(DBCompressionType::Lz4);
        options.set_level_compaction_dynamic_level_bytes(true);
        // The shared budget triggers flushes, not a single busy column.
        options.set_write_buffer_size(self.limits.memtables_bytes_max);
        options.set_max_write_buffer_number(3);
        options.set_arena_block_size((self.limits.memtables_bytes_max / 256).clamp(4 * 1024, 256 * 1024));
        if column != Column::History {
            options.set_max_bytes_for_level_base(BASE_LEVEL_BYTES);
            options.set_max_bytes_for_level_multiplier(LEVEL_GROWTH);
            options.set_target_file_size_base(2 * BASE_LEVEL_BYTES);
            // Scans must skip deletions until they are compacted. For History, see `garbage.rs`.
            options.add_compact_on_deletion_collector_factory(DELETIONS_WINDOW, DELETIONS_IN_WINDOW_MAX, 0.0);
        }
        match column {
            // Point reads, often of missing keys, which the bloom filters answer.
            Column::Current | Column::Idempotency => {
                blocks.set_bloom_filter(10.0, false);
                blocks.set_block_size(4 * 1024);
                if column == Column::Current {
                    collect_flushes(&mut options, CURRENT_FLUSHES_PER_COMPACTION);
                    // RocksDB moves a file that overlaps no other one to the last level, with all its deletions, unless
                    // the compression differs. The keys of a queue make such files.
                    options.set_compression_per_level(&[DBCompressionType::None, DBCompressionType::Lz4]);
                }
            }
            // Values of up to megabytes, read by known revisions. Keys only increase, so files are rewritten only for
            // deletions: blob files are not needed.
            Column::History => {
                blocks.set_block_size(16 * 1024);
                options.set_max_compaction_bytes(HISTORY_COMPACTION_BYTES_MAX);
                options.set_max_bytes_for_level_base(HISTORY_COMPACTION_BYTES_MAX / 2);
                options.set_target_file_size_base(HISTORY_COMPACTION_BYTES_MAX / 4);
            }
            Column::Versions => {
                blocks.set_block_size(8 * 1024);
                collect_flushes(&mut options, VERSIONS_FLUSHES_PER_COMPACTION);
            }
            // Keys only increase here too. Leveled compaction would keep a file with a few rows for every flush.
            Column::Times => options.set_compaction_style(DBCompactionStyle::Universal),
            Column::Lease | Column::LeaseKey | Column::Meta | Column::Auth => blocks.set_block_size(4 * 1024),
        }
        options.set_block_based_table_factory(&blocks);
        options
    }
}

/// The first level has the size of the flushes that enter it at once. A smaller one would only pass them on.
fn collect_flushes(options: &mut Options, flushes: u8) {
    options.set_level_zero_file_num_compaction_trigger(flushes.into());
    options.set_max_bytes_for_level_base(u64::from(flushes) * FLUSH_BYTES);
}

/// Passes RocksDB's messages to the node's log, which never blocks. RocksDB writes them while it holds the lock that
/// every view needs. So with a log file of its own, a disk that hangs would stop all reads and status calls.
fn log_message(level: LogLevel, message: &str) {
    let detail = message.trim_end();
    let is_repeated = || COMPACTION_WAITS.iter().any(|text| detail.contains(text));
    match level {
        LogLevel::Error | LogLevel::Fatal if !is_repeated() => tracing::warn!(detail, "rocksdb error"),
        LogLevel::Error | LogLevel::Fatal | LogLevel::Warn => tracing::debug!(detail, "rocksdb warning"),
        // The options, at each start.
        LogLevel::Debug | LogLevel::Info | LogLevel::Header => {}
    }
}

/// For column families that this version does not use, such as RocksDB's default one. To recover from a full disk,
/// RocksDB needs space for the largest possible memtable, 64 MiB by default.
pub(super) fn unused_options() -> Options {
    let mut options = Options::default();
    options.set_write_buffer_size(64 * 1024);
    options
}

/// Files written while a view is open keep sequence numbers, which RocksDB drops later by rewriting the file. As some
/// view is nearly always open, it would write every flush twice.
#[allow(unsafe_code)]
fn delay_recompaction(options: &Options, column: Column) {
    let age_s = if column == Column::History { HISTORY_RECOMPACT_MIN_AGE_S } else { RECOMPACT_MIN_AGE_S };
    // SAFETY: `options` is alive for the call, which sets a number in it.
    unsafe { ffi::rocksdb_options_set_bottommost_file_compaction_delay(options.as_raw_ptr(), age_s) }
}

/// Stores a crc32c of each file in the manifest. Only the C API has this option.
#[allow(unsafe_code)]
fn record_file_checksums(options: &Options) {
    // SAFETY: `options` is alive for the whole block, and holds its own reference to the factory, so the C API requires
    // us to release ours.
    unsafe {
        let factory = ffi::rocksdb_file_checksum_gen_crc32c_factory_create();
        ffi::rocksdb_options_set_file_checksum_gen_factory(options.as_raw_ptr(), factory);
        ffi::rocksdb_file_checksum_gen_factory_destroy(factory);
    }
}

/// Without `has_all_files`, RocksDB skips files of the last level that nothing overlaps. They may have deleted rows
/// that a view has kept.
pub(super) fn compact_options(has_all_files: bool) -> CompactOptions {
    let mut options = CompactOptions::default();
    if has_all_files {
        options.set_bottommost_level_compaction(BottommostLevelCompaction::ForceOptimized);
    }
    options
}

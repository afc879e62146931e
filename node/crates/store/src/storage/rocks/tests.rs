//! Needs RocksDB's own interface: the cost of deletions for scans, caches, files, and newer column families.

use std::ops::{ControlFlow, Range};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;
use std::{fs, thread};

use holdfast_base::env::RealDisk;
use holdfast_base::rt::TestRng;
use holdfast_base::types::FeatureLevel;
use rocksdb::perf::{PerfContext, PerfMetric, PerfStatsLevel, set_perf_stats};
use rocksdb::{DB, Options, WaitForCompactOptions};
use tempfile::TempDir;

use super::options::DELETIONS_WINDOW;
use super::{MANY_ROWS_BYTES, RocksEngine, RocksEngineFactory, RocksLimits, message_error, write_error};
use crate::storage::{
    Batch, BufferedEngineFactory, Column, Engine, EngineError, EngineFactory, ReclaimOptions, RewriteStatus, RowChange,
    Scan, Store, View, is_no_space,
};

const KEYS: usize = 20_000;
const NO_QUOTA: ReclaimOptions = ReclaimOptions { quota_bytes: u64::MAX, is_paused: false };

fn open(dir: &Path) -> Arc<dyn Engine> {
    RocksEngineFactory::default().open(dir).unwrap()
}

/// Deletions that a search for the first key must skip.
fn skipped_tombstones(engine: &dyn Engine, column: Column) -> u64 {
    set_perf_stats(PerfStatsLevel::EnableCount);
    let mut counters = PerfContext::default();
    counters.reset();
    let all = Scan { from: b"", to: None, backwards: false };
    engine.view().scan(column, all, &mut |_, _| ControlFlow::Break(())).unwrap();
    let stepped_over = counters.metric(PerfMetric::InternalDeleteSkippedCount);
    set_perf_stats(PerfStatsLevel::Disable);
    stepped_over
}

#[test]
fn tombstones_are_compacted_after_a_flush() {
    for column in [Column::Current, Column::Versions, Column::History] {
        let dir = TempDir::new().unwrap();
        let engine = open(&dir.path().join("state"));
        let key = |number: usize| format!("queue/{number:06}");
        let mut puts = Batch::default();
        (0..KEYS).for_each(|number| puts.put(column, key(number), "job"));
        puts.put(column, "z", "the last row");
        engine.write(puts).unwrap();
        // On disk, the keys keep their deletions until both are compacted.
        engine.flush().unwrap();
        let mut deletions = Batch::default();
        (0..KEYS).for_each(|number| deletions.delete(column, key(number)));
        engine.write(deletions).unwrap();
        assert_eq!(engine.unflushed_deletions().unwrap(), KEYS as u64);
        assert_eq!(skipped_tombstones(&*engine, column), KEYS as u64, "the counter counts");

        engine.flush().unwrap();
        assert_eq!(engine.unflushed_deletions().unwrap(), 0);
        engine.reclaim_space(NO_QUOTA).unwrap();
        // RocksDB compacts the columns without values in the background.
        while skipped_tombstones(&*engine, column) > DELETIONS_WINDOW as u64 {
            thread::sleep(Duration::from_millis(10));
        }
    }
}

#[test]
fn state_with_a_column_of_a_newer_version_opens() {
    let dir = TempDir::new().unwrap();
    let path = dir.path().join("state");
    let write = |engine: &dyn Engine, value: &'static str| {
        let mut batch = Batch::default();
        batch.put(Column::Meta, "key", value);
        engine.write(batch).unwrap();
        engine.flush().unwrap();
    };
    write(&*open(&path), "old");
    let families = DB::list_cf(&Options::default(), &path).unwrap();
    let mut db = DB::open_cf(&Options::default(), &path, families).unwrap();
    db.create_cf("column-of-a-newer-version", &Options::default()).unwrap();
    drop(db);
    write(&*open(&path), "new");
    assert_eq!(open(&path).view().get(Column::Meta, b"key").unwrap().as_deref(), Some(&b"new"[..]));
}

/// RocksDB logs under the lock that views need, so its log must not be on a disk that can hang.
#[test]
fn engine_writes_no_log_file() {
    let dir = TempDir::new().unwrap();
    let engine = open(dir.path());
    engine.flush().unwrap();
    let names = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let logs: Vec<String> = names.filter(|name| name.starts_with("LOG")).collect();
    assert_eq!(logs, Vec::<String>::new());
}

#[test]
fn writers_wait_for_space_only_if_rocksdb_resumes() {
    let waits = |message: &str| is_no_space(&write_error(message.to_owned(), Path::new("/state")));
    assert!(waits("IO error: No space left on device: While appending to file: 000018.sst"));
    assert!(!waits("IO error: While appending to file: 000018.sst: Disk quota exceeded"));
}

#[test]
fn unreadable_sector_is_corruption_but_a_failed_write_is_not() {
    let is_corrupt = |text: &str| matches!(message_error(text.into(), Path::new("/")), EngineError::Corrupt { .. });
    assert!(is_corrupt("IO error: While pread offset 0 len 4096: 000018.sst: Input/output error"));
    assert!(!is_corrupt("IO error: While appending to file: 000018.sst: Input/output error"));
}

/// Writes [`KEYS`] ascending keys in two flushes, so that the files do not overlap.
fn append_history(engine: &dyn Engine) {
    for numbers in [0..KEYS / 2, KEYS / 2..KEYS] {
        let mut puts = Batch::default();
        numbers.for_each(|number| puts.put(Column::History, format!("{number:06}"), "event"));
        engine.write(puts).and_then(|()| engine.flush()).unwrap();
    }
}

/// The engine must be closed, so that it has deleted its obsolete files.
fn table_files(dir: &Path) -> usize {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    paths.filter(|path| path.extension().is_some_and(|ending| ending == "sst")).count()
}

#[test]
fn defragmentation_merges_files_that_do_not_overlap() {
    let dir = TempDir::new().unwrap();
    let engine = open(&dir.path().join("state"));
    append_history(&*engine);
    engine.defragment().unwrap();
    drop(engine);
    assert_eq!(table_files(&dir.path().join("state")), 1);
}

#[test]
fn defragmentation_frees_deleted_rows_that_an_earlier_view_had_kept() {
    let dir = TempDir::new().unwrap();
    let engine = open(&dir.path().join("state"));
    append_history(&*engine);
    let (view, mut deletions) = (engine.view(), Batch::default());
    (0..KEYS).for_each(|number| deletions.delete(Column::History, format!("{number:06}")));
    engine.write(deletions).and_then(|()| engine.defragment()).unwrap();
    drop(view);
    engine.defragment().unwrap();
    drop(engine);
    assert_eq!(table_files(&dir.path().join("state")), 0);
}

fn flush_row(engine: &dyn Engine, column: Column, key: u8) {
    let mut batch = Batch::default();
    batch.put(column, vec![key], "value");
    engine.write(batch).unwrap();
    engine.flush().unwrap();
}

/// With more files than descriptors, because RocksDB has another path for a file that is not open.
#[test]
fn row_in_a_file_is_cached_only_after_a_read() {
    for column in [Column::Current, Column::History] {
        let dir = TempDir::new().unwrap();
        let factory = RocksEngineFactory::new(RocksLimits { open_files_max: 20, ..RocksLimits::default() });
        let engine = factory.open(dir.path()).unwrap();
        (0..40).for_each(|key| flush_row(&*engine, column, key));
        drop(engine);
        let engine = factory.open(dir.path()).unwrap();
        let view = engine.view();
        for key in 0..40 {
            let cached = view.get_cached(column, &[key]);
            assert!(matches!(cached, Err(EngineError::NotCached)), "{column:?} {key}: {cached:?}");
        }
        assert_eq!(view.get(column, &[0]).unwrap(), Some("value".into()));
        let mut deletion = Batch::default();
        deletion.delete(column, vec![0]);
        engine.write(deletion).unwrap();
        assert_eq!(view.get_cached(column, &[0]).unwrap(), Some("value".into()));
        assert_eq!(engine.view().get_cached(column, &[0]).unwrap(), None);
    }
}

#[test]
fn time_index_keeps_no_file_for_each_flush() {
    let dir = TempDir::new().unwrap();
    let engine = open(&dir.path().join("state"));
    (0..80).for_each(|second| flush_row(&*engine, Column::Times, second));
    // If compactions fall behind, RocksDB stops writes at 36 files.
    let files = engine.checkpoint(&dir.path().join("copy")).unwrap().files;
    assert!(files.len() < 50, "{files:?}");
}

/// [`KEYS`] rows with the even numbers as keys, 20 MB in the last level.
fn open_filled(dir: &Path, column: Column) -> RocksEngine {
    let engine = RocksEngineFactory::default().open_engine(dir).unwrap();
    let (mut puts, mut rng) = (Batch::default(), TestRng::new(1));
    for number in 0..KEYS {
        let value: Vec<u8> = (0..128).flat_map(|_| rng.next_u64().to_le_bytes()).collect();
        puts.put(column, format!("{:06}", 2 * number), value);
    }
    engine.write(puts).and_then(|()| engine.defragment()).unwrap();
    engine
}

fn delete_every(nth: usize, column: Column) -> Batch {
    let mut batch = Batch::default();
    (0..KEYS).step_by(nth).for_each(|number| batch.delete(column, format!("{:06}", 2 * number)));
    batch
}

/// After all compactions that RocksDB starts by itself.
fn deletions_in_files(engine: &RocksEngine) -> u64 {
    engine.flush().unwrap();
    engine.db.wait_for_compact(&WaitForCompactOptions::default()).unwrap();
    engine.db.live_files().unwrap().iter().map(|file| file.num_deletions).sum()
}

#[test]
fn deletions_of_a_queue_leave_the_files() {
    let dir = TempDir::new().unwrap();
    let engine = RocksEngineFactory::default().open_engine(dir.path()).unwrap();
    engine.write(delete_every(1, Column::Current)).unwrap();
    assert_eq!(deletions_in_files(&engine), 0);
}

#[test]
fn history_is_rewritten_only_for_much_garbage_or_near_the_quota() {
    for (nth, quota_bytes) in [(4, u64::MAX), (KEYS, 22 << 20)] {
        let dir = TempDir::new().unwrap();
        let engine = open_filled(dir.path(), Column::History);
        engine.write(delete_every(20, Column::History)).unwrap();
        assert_eq!(deletions_in_files(&engine), 1000);
        assert_eq!(engine.reclaim_space(NO_QUOTA).unwrap(), RewriteStatus::NotDue);
        let usage = engine.usage().unwrap();
        assert!((94..=95).contains(&(100 * usage.live_bytes / usage.total_bytes)), "{usage:?}");

        engine.write(delete_every(nth, Column::History)).and_then(|()| engine.flush()).unwrap();
        drop(engine);
        let engine = RocksEngineFactory::default().open_engine(dir.path()).unwrap();
        let reclaim = |is_paused| engine.reclaim_space(ReclaimOptions { quota_bytes, is_paused }).unwrap();
        assert_eq!([true, false].map(reclaim), [RewriteStatus::Paused, RewriteStatus::Finished], "every {nth}th row");
        let rewritten = engine.usage().unwrap();
        assert!(rewritten.total_bytes == rewritten.live_bytes && rewritten.total_bytes < usage.total_bytes);
    }
}

#[test]
fn history_that_a_view_has_kept_is_freed_when_the_view_has_ended() {
    for is_reopened in [false, true] {
        let dir = TempDir::new().unwrap();
        let mut engine = open_filled(dir.path(), Column::History);
        let (view, before) = (engine.view(), engine.usage().unwrap().total_bytes);
        engine.write(delete_every(2, Column::History)).and_then(|()| engine.defragment()).unwrap();
        assert_eq!(engine.reclaim_space(NO_QUOTA).unwrap(), RewriteStatus::WaitsForView);
        drop(view);
        if is_reopened {
            drop(engine);
            engine = RocksEngineFactory::default().open_engine(dir.path()).unwrap();
        }
        let _later_view = engine.view();
        assert_eq!(engine.reclaim_space(NO_QUOTA).unwrap(), RewriteStatus::Finished);
        assert_eq!(engine.reclaim_space(NO_QUOTA).unwrap(), RewriteStatus::NotDue);
        assert!(engine.usage().unwrap().total_bytes < before / 10 * 6);
    }
}

#[test]
fn replaced_files_that_a_scan_keeps_do_not_count_for_the_quota() {
    let dir = TempDir::new().unwrap();
    let engine = open_filled(dir.path(), Column::History);
    let (before, mut during) = (engine.usage().unwrap().total_bytes, u64::MAX);
    let mut rewrite = |_: &[u8], _: &[u8]| {
        engine.defragment().unwrap();
        during = engine.usage().unwrap().total_bytes;
        ControlFlow::Break(())
    };
    engine.view().scan(Column::History, Scan { from: b"", to: None, backwards: false }, &mut rewrite).unwrap();
    assert!(during < before + before / 2, "{before} bytes, then {during}");
}

#[test]
fn overwrites_with_gc_do_not_rewrite_all_versions() {
    let dir = TempDir::new().unwrap();
    let engine = open_filled(dir.path(), Column::Versions);
    let mut batch = delete_every(20, Column::Versions);
    (0..KEYS).step_by(20).for_each(|number| batch.put(Column::Versions, format!("{:06}", 2 * number + 1), "newer"));
    engine.write(batch).unwrap();
    assert_eq!(deletions_in_files(&engine), 1000);
}

/// Writes one row of Versions that does not compress.
fn put_noise(engine: &dyn Engine, key: &'static str, bytes: u64) {
    let (mut rng, mut batch) = (TestRng::new(1), Batch::default());
    batch.put(Column::Versions, key, (0..bytes).map(|_| rng.below(256) as u8).collect::<Vec<_>>());
    engine.write(batch).unwrap();
}

#[test]
fn memtable_of_a_large_state_takes_more_rows_but_no_more_data() {
    let factory = BufferedEngineFactory::new(Arc::new(RocksEngineFactory::default()), 1024);
    for (column_bytes, value_bytes, is_flushed) in
        [(1, 1, true), (MANY_ROWS_BYTES, 1, false), (MANY_ROWS_BYTES, 1024, true)]
    {
        let dir = TempDir::new().unwrap();
        let engine = factory.open(dir.path()).unwrap();
        put_noise(&*engine, "filler", column_bytes);
        engine.flush().unwrap();
        (0..if value_bytes == 1 { 12 } else { 2 }).for_each(|_| put_noise(&*engine, "key", value_bytes));
        // Waits for the frozen memtable, and loses the active one.
        drop(engine);
        let found = open(dir.path()).view().get(Column::Versions, b"key").unwrap();
        assert_eq!(found.is_some(), is_flushed, "{column_bytes} and {value_bytes} bytes");
    }
}

#[test]
fn multi_get_does_not_take_rows_of_a_corrupt_file_for_missing() {
    for column in [Column::Current, Column::History] {
        let dir = TempDir::new().unwrap();
        let engine = open(dir.path());
        [0..8, 8..16].into_iter().for_each(|revisions| flush_events(&*engine, column, revisions, Some("value")));
        corrupt_newest_table(dir.path());
        let read = read_events(&*engine.view(), column, 0..16);
        assert!(matches!(read, Err(EngineError::Corrupt { .. })), "{read:?}");
    }
}

#[test]
fn multi_get_beside_a_corrupt_file_fails_only_where_single_lookups_do() {
    let mut successes = 0;
    // In a small level 0, a lookup also reads files that begin after its key.
    for (whole, corrupt) in [(0..8, 8..16), (8..16, 0..8)] {
        let dir = TempDir::new().unwrap();
        let engine = open(dir.path());
        flush_events(&*engine, Column::History, whole.clone(), Some("value"));
        flush_events(&*engine, Column::History, corrupt, Some("value"));
        corrupt_newest_table(dir.path());
        let view = engine.view();
        let single = whole.clone().map(|revision| view.get(Column::History, &revision.to_be_bytes()).ok());
        let single: Option<Vec<_>> = single.collect();
        assert_eq!(read_events(&*view, Column::History, whole).ok(), single);
        successes += usize::from(single.is_some());
    }
    assert!(successes > 0);
}

#[test]
fn multi_get_finds_rows_that_hide_those_of_a_corrupt_file() {
    let dir = TempDir::new().unwrap();
    let engine = open(dir.path());
    flush_events(&*engine, Column::History, 0..8, Some("old"));
    corrupt_newest_table(dir.path());
    flush_events(&*engine, Column::History, 0..8, Some("new"));
    // The iterator reads both files and fails, but lookups end at the newer one.
    assert_eq!(read_events(&*engine.view(), Column::History, 0..8).unwrap(), vec![Some("new".into()); 8]);
}

fn corrupt_newest_table(dir: &Path) {
    let files = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let table = files.filter(|path| path.extension().is_some_and(|extension| extension == "sst")).max().unwrap();
    let mut bytes = fs::read(&table).unwrap();
    bytes[3] ^= 0xff;
    fs::write(table, bytes).unwrap();
}

/// Writes a row for each revision, or deletes it.
fn flush_events(engine: &dyn Engine, column: Column, revisions: Range<u64>, value: Option<&'static str>) {
    let mut batch = Batch::default();
    for key in revisions.map(|revision| revision.to_be_bytes().to_vec()) {
        match value {
            Some(value) => batch.put(column, key, value),
            None => batch.delete(column, key),
        }
    }
    engine.write(batch).and_then(|()| engine.flush()).unwrap();
}

fn read_events(
    view: &dyn View,
    column: Column,
    revisions: impl IntoIterator<Item = u64>,
) -> Result<Vec<RowChange>, EngineError> {
    let keys: Vec<_> = revisions.into_iter().map(u64::to_be_bytes).collect();
    view.multi_get(column, &keys.iter().map(|key| &key[..]).collect::<Vec<_>>())
}

#[test]
fn multi_get_of_neighbors_in_the_history_equals_single_lookups() {
    let (dir, mut rng) = (TempDir::new().unwrap(), TestRng::new(1));
    let engine = open(dir.path());
    for (revisions, value) in [(0..200, Some("a")), (40..50, Some("b")), (80..81, None), (120..135, None)] {
        flush_events(&*engine, Column::History, revisions, value);
    }
    let view = engine.view();
    flush_events(&*engine, Column::History, 0..250, Some("after the view"));
    set_perf_stats(PerfStatsLevel::EnableCount);
    for first in 0..200 {
        let mut revisions: Vec<_> = (first..first + 40).filter(|_| !rng.one_in(4)).collect();
        if rng.one_in(4) {
            revisions[5] = revisions[2];
        }
        let get = |revision: &u64| view.get(Column::History, &revision.to_be_bytes()).unwrap();
        let expected: Vec<_> = revisions.iter().map(get).collect();
        assert_eq!(read_events(&*view, Column::History, revisions).unwrap(), expected, "from {first}");
    }
    assert!(PerfContext::default().metric(PerfMetric::IterReadBytes) > 0, "no iterator was used");
}

#[test]
fn scan_of_all_current_rows_does_not_fill_the_cache() {
    let dir = TempDir::new().unwrap();
    let (engine, mut batch) = (open(&dir.path().join("state")), Batch::default());
    batch.put(Column::Current, "key", "row");
    engine.write(batch).and_then(|()| engine.flush()).unwrap();
    let is_cached_after_scan = |from: &str| {
        let (view, scan) = (engine.view(), Scan { from: from.as_bytes(), to: None, backwards: false });
        view.scan(Column::Current, scan, &mut |_, _| ControlFlow::Continue(())).unwrap();
        view.get_cached(Column::Current, b"key").is_ok()
    };
    assert_eq!(["", "k"].map(is_cached_after_scan), [false, true]);
}

#[test]
fn lookup_fills_no_cache_of_any_layer_if_that_is_disabled() {
    let dir = TempDir::new().unwrap();
    let factory = Arc::new(BufferedEngineFactory::new(Arc::new(RocksEngineFactory::default()), 1 << 20));
    let engine = Store::open(factory, Arc::new(RealDisk), dir.path(), FeatureLevel::FIRST).unwrap().engine();
    flush_row(&*engine, Column::History, 1);
    let mut views = [engine.view(), engine.view()];
    views[0].disable_cache_fill();
    let is_cached_after_lookup = views.map(|view| {
        assert_eq!(view.get(Column::History, &[1]).unwrap(), Some("value".into()));
        engine.view().get_cached(Column::History, &[1]).is_ok()
    });
    assert_eq!(is_cached_after_lookup, [false, true]);
}

#[test]
fn iterators_fill_no_cache_if_that_is_disabled() {
    let dir = TempDir::new().unwrap();
    let engine = open(dir.path());
    let columns = [Column::History, Column::Versions];
    columns.into_iter().for_each(|column| flush_events(&*engine, column, 0..20, Some("value")));
    let mut views = [engine.view(), engine.view()];
    views[0].disable_cache_fill();
    let are_cached_after_reads = views.map(|view| {
        read_events(&*view, Column::History, 0..20).unwrap();
        let scan = Scan { from: &[], to: None, backwards: false };
        view.scan(Column::Versions, scan, &mut |_, _| ControlFlow::Continue(())).unwrap();
        columns.map(|column| view.get_cached(column, &1u64.to_be_bytes()).is_ok())
    });
    assert_eq!(are_cached_after_reads, [[false; 2], [true; 2]]);
}

#[test]
fn read_ahead_reads_the_files_of_one_column() {
    let dir = TempDir::new().unwrap();
    let factory = Arc::new(BufferedEngineFactory::new(Arc::new(RocksEngineFactory::default()), 1 << 20));
    let store = Store::open(factory, Arc::new(RealDisk), dir.path(), FeatureLevel::FIRST).unwrap();
    let (engine, mut batch) = (store.engine(), Batch::default());
    let mut rng = TestRng::new(1);
    let mut noise = |bytes: usize| (0..bytes / 8).flat_map(|_| rng.next_u64().to_le_bytes()).collect::<Vec<_>>();
    batch.put(Column::Current, "key", noise(1_000_000));
    batch.put(Column::History, "key", noise(2_000_000));
    engine.write(batch).and_then(|()| engine.flush()).unwrap();
    let read_bytes = || {
        let counters = fs::read_to_string("/proc/thread-self/io").unwrap();
        counters.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse::<u64>().unwrap()
    };
    let before = read_bytes();
    engine.read_ahead(Column::Current);
    assert_eq!((read_bytes() - before) / 1_000_000, 1);
}

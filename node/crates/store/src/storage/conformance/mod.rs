//! Conformance tests for [`Engine`], run on all engines.
//!
//! `mirror` compares the engines in random scenarios; `killed` kills real processes; `store` tests the directory
//! layout and its crashes.

// These tests need real files, threads and processes.
#![allow(clippy::disallowed_methods, clippy::disallowed_types)]

mod killed;
mod mirror;
mod store;

use std::ops::ControlFlow;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use bytes::Bytes;
use holdfast_base::env::RealDisk;
use tempfile::TempDir;

use super::{
    Batch, BufferedEngineFactory, Column, Engine, EngineError, EngineFactory, MemoryEngineFactory, RocksEngineFactory,
    RocksLimits, Scan, ScanStep, View,
};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum EngineKind {
    Memory,
    Rocks,
    /// RocksDB behind a write buffer, as in a node.
    Buffered,
}

impl EngineKind {
    const ALL: [EngineKind; 3] = [EngineKind::Memory, EngineKind::Rocks, EngineKind::Buffered];

    fn factory(self) -> Arc<dyn EngineFactory> {
        match self {
            EngineKind::Memory => Arc::new(MemoryEngineFactory::new(Arc::new(RealDisk))),
            // Small memtables, to flush and compact during a scenario.
            EngineKind::Rocks => Arc::new(RocksEngineFactory::new(RocksLimits {
                block_cache_bytes_max: 1024 * 1024,
                memtables_bytes_max: 512 * 1024,
                ..RocksLimits::default()
            })),
            // Small, so that some rows are in the active memtable, some in the frozen one, and some below.
            EngineKind::Buffered => Arc::new(BufferedEngineFactory::new(EngineKind::Rocks.factory(), 8 * 1024)),
        }
    }
}

/// An engine fixture with its own directory.
struct EngineFixture {
    kind: EngineKind,
    factory: Arc<dyn EngineFactory>,
    dir: TempDir,
}

impl EngineFixture {
    fn new(kind: EngineKind) -> Self {
        Self { kind, factory: kind.factory(), dir: TempDir::new().unwrap() }
    }

    /// In a memory file system, if there is one, because syncs are fast there. Not for tests of durability.
    fn in_memory(kind: EngineKind) -> Self {
        let dir = TempDir::new_in("/dev/shm").or_else(|_| TempDir::new()).unwrap();
        Self { kind, factory: kind.factory(), dir }
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    fn open(&self) -> Arc<dyn Engine> {
        self.open_at(&self.path("state"))
    }

    fn open_at(&self, dir: &Path) -> Arc<dyn Engine> {
        self.factory.open(dir).unwrap_or_else(|error| panic!("{:?}: {error}", self.kind))
    }
}

fn on_all_engines(test: impl Fn(&EngineFixture)) {
    EngineKind::ALL.into_iter().map(EngineFixture::new).for_each(|fixture| test(&fixture));
}

fn put(engine: &dyn Engine, column: Column, key: &str, value: &str) {
    let mut batch = Batch::default();
    batch.put(column, key.to_owned(), value.to_owned());
    engine.write(batch).unwrap();
}

fn get(engine: &dyn Engine, column: Column, key: &str) -> Option<String> {
    let value = engine.view().get(column, key.as_bytes()).unwrap();
    value.map(|value| String::from_utf8(value.to_vec()).unwrap())
}

/// The keys of a scan, joined by spaces.
fn keys(view: &dyn View, column: Column, scan: Scan<'_>) -> String {
    let mut keys = Vec::new();
    let mut visit = |key: &[u8], _: &[u8]| {
        keys.push(String::from_utf8(key.to_vec()).unwrap());
        ControlFlow::Continue(())
    };
    view.scan(column, scan, &mut visit).unwrap();
    keys.join(" ")
}

fn forwards<'a>(from: &'a str, to: Option<&'a str>) -> Scan<'a> {
    Scan { from: from.as_bytes(), to: to.map(str::as_bytes), backwards: false }
}

fn backwards<'a>(from: &'a str, to: Option<&'a str>) -> Scan<'a> {
    Scan { backwards: true, ..forwards(from, to) }
}

/// Writes `number` in each column.
fn batch_in_all_columns(number: u64) -> Batch {
    let mut batch = Batch::default();
    for column in Column::ALL {
        batch.put(column, "number", number.to_string());
    }
    batch
}

/// Runs `check` while another thread writes increasing numbers, from 1 on.
fn while_writing(engine: &dyn Engine, check: impl FnOnce()) {
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            for number in 1.. {
                engine.write(batch_in_all_columns(number)).unwrap();
                if is_over.load(Ordering::Relaxed) {
                    break;
                }
            }
        });
        // The writer ends after a failed check, too.
        let checked = catch_unwind(AssertUnwindSafe(check));
        is_over.store(true, Ordering::Relaxed);
        checked.unwrap_or_else(|failure| resume_unwind(failure));
    });
}

/// The last number from [`batch_in_all_columns`], which all columns must have.
fn common_number(view: &dyn View) -> Option<u64> {
    let values = Column::ALL.map(|column| view.get(column, b"number").unwrap());
    assert!(values.iter().all(|value| value == &values[0]), "columns disagree: {values:?}");
    values[0].as_ref().map(|value| std::str::from_utf8(value).unwrap().parse().unwrap())
}

/// Random bytes, which do not compress.
fn random_bytes(seed: u64, length: usize) -> Bytes {
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};
    let mut bytes = vec![0; length];
    StdRng::seed_from_u64(seed).fill(&mut bytes[..]);
    bytes.into()
}

#[test]
fn rows_exist_until_deleted() {
    on_all_engines(|fixture| {
        let engine = fixture.open();
        assert_eq!(get(&*engine, Column::Current, "a"), None);
        put(&*engine, Column::Current, "a", "1");
        assert_eq!(get(&*engine, Column::Current, "a").as_deref(), Some("1"));
        assert_eq!(get(&*engine, Column::History, "a"), None, "columns are apart");
        put(&*engine, Column::Current, "a", "2");
        put(&*engine, Column::Current, "", "");
        assert_eq!(get(&*engine, Column::Current, "a").as_deref(), Some("2"));
        assert_eq!(get(&*engine, Column::Current, "").as_deref(), Some(""), "an empty key and value are a row");
        let mut batch = Batch::default();
        batch.delete(Column::Current, "a");
        batch.delete(Column::Current, "never there");
        engine.write(batch).unwrap();
        assert_eq!(get(&*engine, Column::Current, "a"), None);
    });
}

#[test]
fn last_change_to_a_key_in_a_batch_wins() {
    on_all_engines(|fixture| {
        let engine = fixture.open();
        let mut batch = Batch::default();
        batch.put(Column::Lease, "put twice", "1");
        batch.put(Column::Lease, "put twice", "2");
        batch.put(Column::Lease, "put, deleted", "1");
        batch.delete(Column::Lease, "put, deleted");
        batch.delete(Column::Lease, "deleted, put");
        batch.put(Column::Lease, "deleted, put", "1");
        engine.write(batch).unwrap();
        assert_eq!(get(&*engine, Column::Lease, "put twice").as_deref(), Some("2"));
        assert_eq!(keys(&*engine.view(), Column::Lease, forwards("", None)), "deleted, put put twice");
    });
}

#[test]
fn scans_cover_their_range_in_both_directions() {
    on_all_engines(|fixture| {
        let engine = fixture.open();
        for key in ["d", "b", "a", "c"] {
            put(&*engine, Column::Versions, key, "v");
        }
        // Half of the rows on disk, half in memory.
        engine.flush().unwrap();
        put(&*engine, Column::Versions, "bb", "v");
        put(&*engine, Column::Versions, "e", "v");
        let view = engine.view();
        let forth = |from, to| keys(&*view, Column::Versions, forwards(from, to));
        let back = |from, to| keys(&*view, Column::Versions, backwards(from, to));
        assert_eq!(forth("", None), "a b bb c d e");
        assert_eq!(forth("b", Some("d")), "b bb c");
        assert_eq!(forth("ba", Some("bz")), "bb");
        assert_eq!(forth("f", None), "");
        assert_eq!(forth("c", Some("c")), "", "an empty range");
        assert_eq!(forth("d", Some("b")), "", "a range that ends before it starts");
        assert_eq!(forth("", Some("")), "");
        assert_eq!(back("", None), "e d c bb b a");
        assert_eq!(back("b", Some("d")), "c bb b");
        assert_eq!(back("ba", Some("zz")), "e d c bb");
        assert_eq!(back("d", Some("b")), "");
        assert_eq!(keys(&*view, Column::History, backwards("", None)), "", "an empty column");
    });
}

#[test]
fn scan_continues_at_the_seek_key() {
    on_all_engines(|fixture| {
        let engine = fixture.open();
        for key in ["a", "b", "c", "d", "e"] {
            put(&*engine, Column::Versions, key, "v");
        }
        let view = engine.view();
        let seek = |scan, target: &str| {
            let mut keys = String::new();
            let mut visit = |key: &[u8], _: &[u8]| {
                keys.push_str(std::str::from_utf8(key).unwrap());
                ScanStep::Seek(target.into())
            };
            view.seek_scan(Column::Versions, scan, &mut visit).unwrap();
            keys
        };
        assert_eq!(seek(forwards("", None), "d"), "ade", "what is not ahead is the next row");
        assert_eq!(seek(forwards("", None), "bb"), "acde", "to the first row behind a key that is not there");
        assert_eq!(seek(forwards("b", Some("d")), "d"), "b", "never out of the range");
        assert_eq!(seek(backwards("", None), "b"), "eba");
        assert_eq!(seek(backwards("", None), "bb"), "eba");
        assert_eq!(seek(backwards("c", None), "a"), "e");
    });
}

#[test]
fn scan_stops_when_the_visitor_breaks() {
    on_all_engines(|fixture| {
        let engine = fixture.open();
        for key in ["a", "b", "c"] {
            put(&*engine, Column::Current, key, "v");
        }
        for (scan, seen) in [(forwards("", None), "ab"), (backwards("", None), "cb")] {
            let mut visited = String::new();
            let mut visit = |key: &[u8], _: &[u8]| {
                visited.push(char::from(key[0]));
                if key == b"b" { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
            };
            engine.view().scan(Column::Current, scan, &mut visit).unwrap();
            assert_eq!(visited, seen);
        }
    });
}

#[test]
fn large_values_are_stored() {
    on_all_engines(|fixture| {
        let engine = fixture.open();
        let large = random_bytes(1, 8 * 1024 * 1024);
        let mut batch = Batch::default();
        batch.put(Column::History, "large", large.clone());
        batch.put(Column::History, "small", "s");
        engine.write(batch).unwrap();
        engine.flush().unwrap();
        drop(engine);
        let engine = fixture.open();
        assert!(engine.view().get(Column::History, b"large").unwrap() == Some(large));
        assert_eq!(get(&*engine, Column::History, "small").as_deref(), Some("s"));
    });
}

#[test]
fn view_is_a_consistent_snapshot() {
    on_all_engines(|fixture| {
        let engine = fixture.open();
        engine.write(batch_in_all_columns(0)).unwrap();
        while_writing(&*engine, || {
            let mut last = 0;
            let mut moved_on = 0;
            while moved_on < 200 {
                let view = engine.view();
                let first = common_number(&*view).unwrap();
                assert!(first >= last, "time goes back between views");
                assert_eq!(common_number(&*view), Some(first), "time goes on within a view");
                moved_on += u32::from(first > last);
                last = first;
            }
        });
    });
}

#[test]
fn rocksdb_view_is_stable_and_does_not_block_writes() {
    let fixture = EngineFixture::new(EngineKind::Rocks);
    let engine = fixture.open();
    engine.write(batch_in_all_columns(1)).unwrap();
    let view = engine.view();
    engine.write(batch_in_all_columns(2)).unwrap();
    engine.flush().unwrap();
    engine.defragment().unwrap();
    assert_eq!(common_number(&*view), Some(1));
    let mut values = Vec::new();
    view.scan(Column::Meta, forwards("", None), &mut |_, value| {
        values.extend_from_slice(value);
        ControlFlow::Continue(())
    })
    .unwrap();
    assert_eq!(values, b"1");
    assert_eq!(common_number(&*engine.view()), Some(2));
}

#[test]
fn flushed_data_survives_a_reopen() {
    on_all_engines(|fixture| {
        let engine = fixture.open();
        for number in 0..50 {
            engine.write(batch_in_all_columns(number)).unwrap();
            if number % 10 == 9 {
                engine.flush().unwrap();
            }
        }
        engine.flush().unwrap();
        engine.verify().unwrap();
        drop(engine);
        assert_eq!(common_number(&*fixture.open().view()), Some(49));
    });
}

#[test]
fn checkpoint_during_writes_is_consistent_and_independent() {
    on_all_engines(|fixture| {
        let engine = fixture.open();
        engine.write(batch_in_all_columns(0)).unwrap();
        while_writing(&*engine, || {
            for round in 0..5 {
                let before = common_number(&*engine.view()).unwrap();
                let dir = fixture.path(&format!("checkpoint-{round}"));
                let made = engine.checkpoint(&dir).unwrap();
                let listed: Vec<_> = made.files.iter().map(|file| (file.name.clone(), file.length)).collect();
                assert_eq!(listed, files_in(&dir), "reading its position must not change it");
                let copy = fixture.open_at(&dir);
                let held = common_number(&*copy.view()).unwrap();
                assert!(held >= before, "the checkpoint holds {held}, {before} was written before it");
                let position = made.meta.get(Column::Meta, b"number").unwrap().unwrap();
                assert_eq!(position, held.to_string(), "the reported position differs from the stored one");
                copy.write(batch_in_all_columns(u64::MAX)).unwrap();
                copy.flush().unwrap();
            }
        });
        assert_ne!(common_number(&*engine.view()), Some(u64::MAX), "a write to the copy came back");
        engine.verify().unwrap();
    });
}

/// Names and lengths, sorted.
fn files_in(dir: &Path) -> Vec<(String, u64)> {
    let files = std::fs::read_dir(dir).unwrap().map(|entry| {
        let entry = entry.unwrap();
        (entry.file_name().into_string().unwrap(), entry.metadata().unwrap().len())
    });
    let mut files: Vec<_> = files.collect();
    files.sort();
    files
}

#[test]
fn checkpoint_has_the_rows_of_meta() {
    on_all_engines(|fixture| {
        let engine = fixture.open();
        put(&*engine, Column::Current, "a", "1");
        assert_eq!(
            keys(&engine.checkpoint(&fixture.path("empty")).unwrap().meta, Column::Meta, forwards("", None)),
            ""
        );
        for key in ["c", "a", "b"] {
            put(&*engine, Column::Meta, key, "v");
        }
        engine.flush().unwrap();
        let mut batch = Batch::default();
        batch.delete(Column::Meta, "b");
        engine.write(batch).unwrap();
        let meta = engine.checkpoint(&fixture.path("copy")).unwrap().meta;
        put(&*engine, Column::Meta, "d", "v");
        assert_eq!(keys(&meta, Column::Meta, forwards("", None)), "a c");
        assert_eq!(meta.get(Column::Meta, b"a").unwrap().as_deref(), Some(&b"v"[..]));
        assert_eq!(keys(&meta, Column::Current, forwards("", None)), "");
        assert_eq!(meta.get(Column::Current, b"a").unwrap(), None);
    });
}

#[test]
fn checkpoint_never_overwrites_a_directory() {
    on_all_engines(|fixture| {
        let engine = fixture.open();
        engine.write(batch_in_all_columns(1)).unwrap();
        engine.checkpoint(&fixture.path("copy")).unwrap();
        let again = engine.checkpoint(&fixture.path("copy"));
        assert!(
            matches!(&again, Err(EngineError::Io(error)) if error.kind() == std::io::ErrorKind::AlreadyExists),
            "{again:?}"
        );
        engine.write(batch_in_all_columns(2)).unwrap();
    });
}

#[test]
fn usage_grows_with_data_and_shrinks_after_defragmentation() {
    const ROWS: u64 = 64;
    const ROW_BYTES: u64 = 64 * 1024;
    on_all_engines(|fixture| {
        let engine = fixture.open();
        let empty = engine.usage().unwrap();
        for row in 0..ROWS {
            let mut batch = Batch::default();
            batch.put(Column::History, row.to_be_bytes().to_vec(), random_bytes(row, ROW_BYTES as usize));
            engine.write(batch).unwrap();
        }
        engine.flush().unwrap();
        let full = engine.usage().unwrap();
        assert!(full.total_bytes >= empty.total_bytes + ROWS * ROW_BYTES, "{empty:?} {full:?}");
        assert!(full.live_bytes >= ROWS * ROW_BYTES / 2, "{full:?}");
        for row in 0..ROWS {
            let mut batch = Batch::default();
            batch.delete(Column::History, row.to_be_bytes().to_vec());
            engine.write(batch).unwrap();
        }
        engine.defragment().unwrap();
        let reclaimed = engine.usage().unwrap();
        assert!(reclaimed.total_bytes < full.total_bytes / 4, "{full:?} {reclaimed:?}");
    });
}

/// The largest file of a state, which has its rows.
fn largest_file(dir: &Path) -> PathBuf {
    let files = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    files.max_by_key(|path| path.metadata().unwrap().len()).unwrap()
}

#[test]
fn verify_detects_a_bit_flip() {
    on_all_engines(|fixture| {
        let engine = fixture.open();
        let mut batch = Batch::default();
        for row in 0..64_u64 {
            batch.put(Column::History, row.to_be_bytes().to_vec(), random_bytes(row, 16 * 1024));
        }
        engine.write(batch).unwrap();
        engine.flush().unwrap();
        drop(engine);
        let path = largest_file(&fixture.path("state"));
        let mut bytes = std::fs::read(&path).unwrap();
        let middle = bytes.len() / 2;
        bytes[middle] ^= 0x10;
        std::fs::write(&path, bytes).unwrap();

        let found = fixture.factory.open(&fixture.path("state")).and_then(|engine| {
            let verified = engine.verify();
            assert!(matches!(verified, Err(EngineError::Corrupt { .. })), "{verified:?}");
            let view = engine.view();
            (0..64_u64).try_for_each(|row| match view.get(Column::History, &row.to_be_bytes())? {
                Some(value) if value == random_bytes(row, 16 * 1024) => Ok(()),
                other => panic!("row {row}: wrong value of {:?} bytes", other.map(|value| value.len())),
            })
        });
        let Err(EngineError::Corrupt { detail }) = found else { panic!("{:?}: {found:?}", fixture.kind) };
        let name = path.file_name().unwrap().to_str().unwrap();
        assert!(detail.contains(name), "{detail} does not name {name}");
    });
}

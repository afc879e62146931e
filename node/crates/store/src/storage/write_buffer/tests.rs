//! The write buffer over the memory engine, on a disk that fails.

// The race needs real threads.
#![allow(clippy::disallowed_methods)]

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;

use holdfast_base::env::{CrashPolicy, FaultyDisk};

use super::{BufferedEngine, BufferedEngineFactory, MemtableFlusher, WriteBuffer};
use crate::storage::{Batch, BatchOp, Column, Engine, EngineError, EngineFactory, MemoryEngineFactory, Scan, View};

const DIR: &str = "/state";
/// A few rows fill a memtable.
const MEMTABLE_BYTES_MAX: usize = 1024;

fn open(disk: &FaultyDisk) -> Arc<dyn Engine> {
    let below = Arc::new(MemoryEngineFactory::new(Arc::new(disk.clone())));
    BufferedEngineFactory::new(below, MEMTABLE_BYTES_MAX).open(Path::new(DIR)).unwrap()
}

fn batch(number: u64) -> Batch {
    let mut batch = Batch::default();
    batch.put(Column::History, number.to_be_bytes().to_vec(), "value");
    batch.put(Column::Meta, "last", number.to_be_bytes().to_vec());
    batch
}

fn write(engine: &dyn Engine, number: u64) -> Result<(), EngineError> {
    engine.write(batch(number))
}

/// The number of the last batch. All rows up to it must exist, and none after it.
fn last(view: &dyn View) -> Option<u64> {
    let last = view.get(Column::Meta, b"last").unwrap();
    let last = last.map(|number| u64::from_be_bytes(number.as_ref().try_into().unwrap()));
    for number in 0..last.map_or(0, |last| last + 1) {
        assert!(view.get(Column::History, &number.to_be_bytes()).unwrap().is_some(), "{number} of {last:?} is missing");
    }
    let next = last.map_or(0, |last| last + 1);
    assert_eq!(view.get(Column::History, &next.to_be_bytes()).unwrap(), None, "{next} is newer than {last:?}");
    last
}

#[test]
fn crash_restores_the_end_of_a_batch() {
    let disk = FaultyDisk::new(1);
    let engine = open(&disk);
    for number in 0..100 {
        write(&*engine, number).unwrap();
    }
    drop(engine);
    disk.crash(CrashPolicy::LoseUnsynced);
    let engine = open(&disk);
    let flushed = last(&*engine.view()).expect("several memtables were flushed");
    assert!(flushed < 99, "nothing was left in memory");
    for number in flushed + 1..100 {
        write(&*engine, number).unwrap();
    }
    engine.flush().unwrap();
    disk.crash(CrashPolicy::LoseUnsynced);
    assert_eq!(last(&*open(&disk).view()), Some(99));
}

/// Memory is limited, no acknowledged write is lost, and writes go on by themselves.
#[test]
fn full_disk_rejects_writes_until_there_is_space() {
    let disk = FaultyDisk::new(1);
    let engine = open(&disk);
    write(&*engine, 0).unwrap();
    engine.flush().unwrap();
    disk.set_capacity_bytes(200);
    let rejected = (1..1000).find_map(|number| write(&*engine, number).err().map(|error| (number, error)));
    let (rejected, error) = rejected.expect("memory is limited");
    assert!(matches!(error, EngineError::NoSpace { .. }), "{error}");
    assert!(engine.usage().unwrap().total_bytes < 4 * MEMTABLE_BYTES_MAX as u64);
    assert!(write(&*engine, rejected).is_err() && engine.flush().is_err());
    assert_eq!(last(&*engine.view()), Some(rejected - 1), "reads go on");

    disk.clear_faults();
    for number in rejected..rejected + 100 {
        write(&*engine, number).unwrap();
    }
    engine.flush().unwrap();
    disk.crash(CrashPolicy::LoseUnsynced);
    assert_eq!(last(&*open(&disk).view()), Some(rejected + 99));
}

/// Later batches in the same memtable, in the next one and after a flush are invisible to it.
#[test]
fn view_does_not_change() {
    let below = open(&FaultyDisk::new(1));
    write(&*below, 0).unwrap();
    let buffer = WriteBuffer::new(below, MEMTABLE_BYTES_MAX).unwrap();
    let write = |number| buffer.write_to_active(&batch(number));
    write(1);
    let view = buffer.view();
    write(2);
    assert!(buffer.try_freeze(&buffer.active()).is_ok());
    write(3);
    assert!(buffer.try_freeze(&buffer.active()).is_err(), "one memtable is frozen");
    assert_eq!((last(&view), last(&buffer.view())), (Some(1), Some(3)));
    buffer.memtables.write().frozen = None;
    assert_eq!(last(&view), Some(1));
}

/// Readers index the rows while a writer appends more.
#[test]
fn views_are_consistent_while_rows_are_replaced() {
    const BATCHES: u64 = 50_000;
    let buffer = WriteBuffer::new(open(&FaultyDisk::new(1)), usize::MAX).unwrap();
    let both = [Column::Current, Column::Versions];
    let write = |number: u64| {
        let mut batch = Batch::default();
        both.into_iter().for_each(|column| batch.put(column, "row", number.to_be_bytes().to_vec()));
        buffer.write_to_active(&batch);
    };
    write(0);
    std::thread::scope(|scope| {
        let writer = scope.spawn(|| (1..BATCHES).for_each(write));
        let views = (0..).take_while(|taken| *taken == 0 || !writer.is_finished()).map(|_: u64| buffer.view());
        let mut rows = views.map(|view| both.map(|column| view.get(column, b"row").unwrap()));
        let differing = rows.find(|[eager, lazy]| eager != lazy || eager.is_none());
        assert_eq!(differing, None);
    });
}

/// A deletion of a million keys is written for seconds, and a checkpoint or the end of a flush may come meanwhile.
#[test]
fn reads_do_not_wait_for_a_long_write() {
    let buffer = WriteBuffer::new(open(&FaultyDisk::new(1)), usize::MAX).unwrap();
    buffer.write_to_active(&batch(0));
    let (active, (answer, answered)) = (buffer.active(), mpsc::channel());
    std::thread::scope(|scope| {
        let stalled = active.stall_writes();
        scope.spawn(|| buffer.write_to_active(&batch(1)));
        std::thread::sleep(Duration::from_millis(50));
        scope.spawn(|| buffer.flush_all().unwrap());
        std::thread::sleep(Duration::from_millis(50));
        scope.spawn(|| answer.send(last(&buffer.view())));
        let read = answered.recv_timeout(Duration::from_secs(10));
        drop(stalled);
        assert_eq!(read, Ok(Some(0)));
    });
    assert_eq!(last(&buffer.view()), Some(1));
}

#[test]
fn cached_read_overtakes_a_write_that_waits_for_a_scan() {
    let buffer = WriteBuffer::new(open(&FaultyDisk::new(1)), usize::MAX).unwrap();
    buffer.write_to_active(&batch(0));
    let (active, key) = (buffer.active(), 0_u64.to_be_bytes());
    let (column, expected) = (active.column_lock(Column::History), buffer.view().get(Column::History, &key).unwrap());
    std::thread::scope(|scope| {
        let _scan = column.read();
        scope.spawn(|| buffer.write_to_active(&batch(1)));
        while !column.has_writer() {
            std::thread::yield_now();
        }
        assert_eq!(buffer.view().get_cached(Column::History, &key).unwrap(), expected);
    });
}

#[test]
fn reads_of_async_threads_do_not_wait_for_a_stalled_scan() {
    let buffer = WriteBuffer::new(open(&FaultyDisk::new(1)), usize::MAX).unwrap();
    buffer.write_to_active(&batch(0));
    let (active, (answer, answered), key) = (buffer.active(), mpsc::channel(), 0_u64.to_be_bytes());
    std::thread::scope(|scope| {
        active.column_lock(Column::History).write(|_stalled| {
            scope.spawn(|| buffer.write_to_active(&batch(1)));
            scope.spawn(|| {
                let view = buffer.view();
                assert_eq!(view.get(Column::Meta, b"last").unwrap().unwrap(), key[..]);
                assert!(active.bytes() > 0 && active.deletions() == 0);
                answer.send(view.get_cached(Column::History, &key))
            });
            let read = answered.recv_timeout(Duration::from_secs(10));
            assert!(matches!(read, Ok(Err(EngineError::NotCached))), "{read:?}");
        });
    });
    assert!(buffer.view().get_cached(Column::History, &key).unwrap().is_some());
}

/// Small rows share a chunk and large ones do not. Batches are written and indexed in pieces.
#[test]
fn every_version_is_found_by_either_index_and_the_newest_is_flushed() {
    for (column, keys, value_bytes) in
        [(Column::Current, 3_u32, 20_000), (Column::Current, 3000, 10), (Column::Versions, 3000, 10)]
    {
        let buffer = WriteBuffer::new(open(&FaultyDisk::new(1)), usize::MAX).unwrap();
        let write = |version: u8| {
            let mut batch = Batch::default();
            for key in (0..keys).rev().map(|key| key.to_be_bytes().to_vec()) {
                batch.delete(column, key.clone());
                batch.put(column, key, vec![version; value_bytes]);
            }
            buffer.write_to_active(&batch);
            (buffer.view(), vec![version; value_bytes])
        };
        for (view, value) in [1, 2, 3].map(write) {
            let mut scanned = 0;
            let all = Scan { from: b"", to: None, backwards: false };
            view.scan(column, all, &mut |key, found| {
                assert_eq!((key, found), (&u32::to_be_bytes(scanned)[..], &value[..]));
                scanned += 1;
                ControlFlow::Continue(())
            })
            .unwrap();
            assert_eq!(scanned, keys);
            assert_eq!(view.get(column, &(keys - 1).to_be_bytes()).unwrap().unwrap(), value);
        }
        // No scan has sorted this version.
        write(4);
        let flushed = buffer.active().to_batch().into_ops();
        assert_eq!(flushed.len(), keys as usize);
        assert!(flushed.iter().all(|op| matches!(op, BatchOp::Put { value, .. } if value[0] == 4)));
    }
}

#[test]
fn cached_rows_belong_to_the_state_of_their_view() {
    // Not the memory engine, whose writes wait for open views.
    let dir = tempfile::tempdir().unwrap();
    let below = crate::storage::RocksEngineFactory::default().open(dir.path()).unwrap();
    let buffer = WriteBuffer::new(below, usize::MAX).unwrap();
    let read = |view: &dyn View| view.get(Column::Current, b"key").unwrap();
    let mut earlier = Vec::new();
    for value in [Some("1"), None, Some("22")].map(|value| value.map(bytes::Bytes::from)) {
        let mut batch = Batch::default();
        match value.clone() {
            Some(value) => batch.put(Column::Current, "key", value),
            None => batch.delete(Column::Current, "key"),
        }
        buffer.write_to_active(&batch);
        assert_eq!(read(&buffer.view()), value, "a write hides the cached row");
        buffer.flush_all().unwrap();
        assert!(earlier.iter().all(|(view, value)| read(view) == *value));
        assert_eq!(read(&buffer.view()), value);
        assert_eq!(buffer.active().earlier_rows.get(Column::Current, b"key"), Some(value.clone()));
        assert_eq!(buffer.view().get(Column::Lease, b"key").unwrap(), None);
        earlier.push((buffer.view(), value));
    }
}

#[test]
fn users_stay_in_memory_and_are_flushed_once() {
    let dir = tempfile::tempdir().unwrap();
    let below = crate::storage::RocksEngineFactory::default().open(dir.path()).unwrap();
    let (buffer, mut users) = (WriteBuffer::new(Arc::clone(&below), usize::MAX).unwrap(), Batch::default());
    users.put(Column::Auth, "user/ann", "row");
    buffer.write_to_active(&users);
    buffer.flush_all().unwrap();
    let check = |buffer: WriteBuffer| {
        assert_eq!(buffer.view().get_cached(Column::Auth, b"user/ann").unwrap(), Some("row".into()));
        assert!(buffer.active().to_batch().is_empty());
    };
    check(buffer);
    check(WriteBuffer::new(below, usize::MAX).unwrap());
}

#[test]
fn state_with_corrupt_users_opens_and_reports_them() {
    let dir = tempfile::tempdir().unwrap();
    let factory = BufferedEngineFactory::new(Arc::new(crate::storage::RocksEngineFactory::default()), usize::MAX);
    let (engine, mut users) = (factory.open(dir.path()).unwrap(), Batch::default());
    users.put(Column::Auth, "user/ann", "row");
    engine.write(users).and_then(|()| engine.flush()).unwrap();
    drop(engine);
    let mut paths = std::fs::read_dir(dir.path()).unwrap().map(|entry| entry.unwrap().path());
    let table = paths.find(|path| path.extension().is_some_and(|ending| ending == "sst")).unwrap();
    let mut bytes = std::fs::read(&table).unwrap();
    bytes[0] ^= 1;
    std::fs::write(&table, bytes).unwrap();

    let read = factory.open(dir.path()).unwrap().view().get(Column::Auth, b"user/ann");
    assert!(matches!(read, Err(EngineError::Corrupt { .. })), "{read:?}");
}

#[test]
fn flush_has_the_newest_versions_in_order() {
    let rows = |text: &'static str| {
        let mut batch = Batch::default();
        // No hash index marks the replaced rows of this column.
        text.split(' ').for_each(|row| batch.put(Column::Versions, &row[..1], &row[1..]));
        batch
    };
    for (written, flushed) in [("a1 b1 c1", "a1 b1 c1"), ("a1 b1 b2", "a1 b2"), ("c1 a1 c2 a2 b1 c3", "a2 b1 c3")] {
        let memtable = super::Memtable::default();
        written.split(' ').for_each(|row| memtable.write(&rows(row)));
        assert_eq!(memtable.to_batch(), rows(flushed));
    }
}

#[test]
fn view_that_fills_no_cache_still_reads_it() {
    let buffer = WriteBuffer::new(open(&FaultyDisk::new(1)), usize::MAX).unwrap();
    buffer.active().earlier_rows.put(Column::Current, b"key", Some(b"only cached"));
    let mut view = buffer.view();
    view.disable_cache_fill();
    assert_eq!(view.get(Column::Current, b"key").unwrap(), Some("only cached".into()));
}

/// An engine whose flusher never gets a core, so that the number of flushes is the number of waits. One memtable is
/// frozen.
fn with_stalled_flusher() -> BufferedEngine {
    let below = MemoryEngineFactory::new(Arc::new(FaultyDisk::new(1))).open(Path::new(DIR)).unwrap();
    let buffer = Arc::new(WriteBuffer::new(below, 100 * MEMTABLE_BYTES_MAX).unwrap());
    buffer.write_to_active(&batch(0));
    buffer.freeze(&buffer.active()).unwrap();
    BufferedEngine { flusher: Some(MemtableFlusher { frozen: None, ended: mpsc::channel().1.into() }), buffer }
}

fn flushes(engine: &BufferedEngine) -> u64 {
    engine.buffer.memtables.read().flushed
}

#[test]
fn writers_of_a_full_memtable_wait_for_one_flush() {
    let engine = with_stalled_flusher();
    while !engine.buffer.is_full(&engine.buffer.active()) {
        write(&engine, 1).unwrap();
    }
    std::thread::scope(|scope| {
        // Writes of the memory engine wait for open views.
        let _slow_flush = engine.buffer.below.view();
        for _ in 0..8 {
            scope.spawn(|| write(&engine, 2).unwrap());
        }
        std::thread::sleep(Duration::from_millis(100));
    });
    assert_eq!((flushes(&engine), engine.buffer.active().last_batch()), (1, 8));
}

#[test]
fn rows_of_a_running_flush_count_once() {
    let engine = with_stalled_flusher();
    let (buffer, frozen) = (&engine.buffer, engine.buffer.frozen().unwrap());
    let buffered = || engine.usage().unwrap().total_bytes - buffer.below.usage().unwrap().total_bytes;
    assert_eq!(buffered(), (buffer.active().bytes() + frozen.table.bytes()) as u64);
    let _flushing = frozen.progress.lock();
    buffer.below.write(frozen.table.to_batch()).unwrap();
    assert_eq!(buffered(), buffer.active().bytes() as u64);
}

/// A checkpoint may start the next flush before a waiting writer wakes up.
#[test]
fn late_waiter_neither_waits_for_the_next_flush_nor_removes_its_memtable() {
    let engine = with_stalled_flusher();
    let (buffer, awaited, (answer, answered)) = (&engine.buffer, engine.buffer.frozen().unwrap(), mpsc::channel());
    write(&engine, 1).unwrap();
    buffer.freeze(&buffer.active()).unwrap();
    std::thread::scope(|scope| {
        let _slow_flush = buffer.below.view();
        scope.spawn(|| buffer.flush_frozen().unwrap());
        while !buffer.frozen().unwrap().progress.is_locked() {
            std::thread::yield_now();
        }
        scope.spawn(|| answer.send(buffer.flush(&awaited).is_ok()));
        assert_eq!(answered.recv_timeout(Duration::from_secs(10)), Ok(true));
        assert!(buffer.frozen().is_some());
    });
}

#[test]
fn low_priority_writes_get_half_of_a_memtable_during_a_flush() {
    let engine = with_stalled_flusher();
    for round in 0..3 {
        while flushes(&engine) == round {
            engine.write_low_priority(batch(1)).unwrap();
        }
        assert_eq!(100 * engine.buffer.active().bytes() / engine.buffer.memtable_bytes_max, 50, "round {round}");
    }
}

/// Otherwise a steady load would stop GC.
#[test]
fn other_writes_do_not_count_for_the_share_of_low_priority_writes() {
    let engine = with_stalled_flusher();
    while engine.buffer.active().bytes() < engine.buffer.memtable_bytes_max / 10 * 9 {
        write(&engine, 1).unwrap();
    }
    engine.write_low_priority(batch(2)).unwrap();
    assert_eq!(flushes(&engine), 0);
}

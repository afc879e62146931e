//! The memory engine, for the simulator, and as RocksDB's model in tests.
//!
//! It has the same guarantees as RocksDB without a write-ahead log. [`Engine::flush`] atomically replaces an image of
//! the whole state on disk, to which a crash falls back. Deleted and overwritten data counts as used until
//! [`Engine::defragment`].
//!
//! ```text
//! <dir>/IMAGE       the last flushed state, see storage/memory/image.rs
//! <dir>/IMAGE.tmp   an image being written; removed at open
//! ```

mod image;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::{fmt, io};

use bytes::Bytes;
use holdfast_base::env::atomic_file::{remove_file_if_exists, replace_file, temporary, write_new_file};
use holdfast_base::env::{Disk, DiskFile, FaultyDisk, mutant_active};
use parking_lot::{Mutex, RecursiveRwLock, RecursiveRwLockReadGuard};

use super::{
    Batch, BatchOp, Checkpoint, CheckpointFile, Column, Engine, EngineError, EngineFactory, MetaRows, ReclaimOptions,
    RewriteStatus, Scan, ScanStep, Usage, View,
};
use image::{ImageWriter, read_image};

const IMAGE: &str = "IMAGE";

/// The disk stores the images.
#[derive(Clone, Debug)]
pub struct MemoryEngineFactory {
    disk: Arc<dyn Disk>,
}

impl MemoryEngineFactory {
    pub fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk }
    }
}

/// An engine without rows on a disk in memory, for tests.
pub fn empty_engine() -> Arc<dyn Engine> {
    let factory = MemoryEngineFactory::new(Arc::new(FaultyDisk::new(0)));
    factory.open(Path::new("/state")).expect("a new disk has no faults")
}

impl EngineFactory for MemoryEngineFactory {
    fn open(&self, dir: &Path) -> Result<Arc<dyn Engine>, EngineError> {
        self.disk.create_dir_all(dir).map_err(|error| EngineError::from_io(error, dir))?;
        let image = dir.join(IMAGE);
        remove_file_if_exists(&*self.disk, &temporary(&image)).map_err(|error| EngineError::from_io(error, dir))?;
        let mut state = State::default();
        let mut flushed = None;
        if self.disk.exists(&image)? {
            read_image(&*self.disk, &image, &mut |column, key, value| state.put(column, key, value))?;
            flushed = Some(state.batches);
        }
        Ok(Arc::new(MemoryEngine {
            disk: self.disk.clone(),
            dir: dir.to_owned(),
            state: RecursiveRwLock::new(state),
            durable: Mutex::new(Durable { flushed, failed: None }),
        }))
    }

    fn verify_files(&self, dir: &Path) -> Result<(), EngineError> {
        read_image(&*self.disk, &dir.join(IMAGE), &mut |_, _, _| ())
    }
}

struct MemoryEngine {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    state: RecursiveRwLock<State>,
    /// Locked during a flush. Lock it before `state`.
    durable: Mutex<Durable>,
}

#[derive(Default)]
struct State {
    rows: BTreeMap<Column, BTreeMap<Bytes, Bytes>>,
    /// Written since opening.
    batches: u64,
    /// Of live keys and values.
    live_bytes: u64,
    /// Of keys and values overwritten or deleted since the last reclaim.
    dead_bytes: u64,
}

struct Durable {
    /// `State::batches` in the image; `None` without an image.
    flushed: Option<u64>,
    /// The error that stopped the engine. It rejects writes, as the state of the disk is unknown.
    failed: Option<String>,
}

impl State {
    fn put(&mut self, column: Column, key: Bytes, value: Bytes) {
        let key_bytes = key.len();
        self.live_bytes += row_bytes(key_bytes, &value);
        if let Some(old) = self.rows.entry(column).or_default().insert(key, value) {
            self.mark_dead(key_bytes, &old);
        }
    }

    fn delete(&mut self, column: Column, key: &[u8]) {
        if let Some(old) = self.rows.get_mut(&column).and_then(|rows| rows.remove(key)) {
            self.mark_dead(key.len(), &old);
        }
    }

    fn mark_dead(&mut self, key_bytes: usize, value: &[u8]) {
        let bytes = row_bytes(key_bytes, value);
        self.live_bytes -= bytes;
        self.dead_bytes += bytes;
    }

    fn write_image(&self, file: &dyn DiskFile) -> io::Result<u64> {
        let mut image = ImageWriter::start(file)?;
        let lacks = |column: Column| {
            (column == Column::Lease && mutant_active!(SnapshotWithoutLeases))
                || (column == Column::Idempotency && mutant_active!(SnapshotWithoutOutcomes))
        };
        for (&column, rows) in self.rows.iter().filter(|(column, _)| !lacks(**column)) {
            for (key, value) in rows {
                image.row(column, key, value)?;
            }
        }
        image.finish()
    }
}

fn row_bytes(key_bytes: usize, value: &[u8]) -> u64 {
    (key_bytes + value.len()) as u64
}

impl Engine for MemoryEngine {
    fn view(&self) -> Box<dyn View + '_> {
        // Recursive, so that a second view on the same thread cannot deadlock with a waiting writer.
        Box::new(MemoryView { state: self.state.read() })
    }

    fn write(&self, batch: Batch) -> Result<(), EngineError> {
        self.check_failed()?;
        let mut state = self.state.write();
        for op in batch.into_ops() {
            match op {
                BatchOp::Put { column, key, value } => state.put(column, key, value),
                BatchOp::Delete { column, key } => state.delete(column, &key),
            }
        }
        state.batches += 1;
        Ok(())
    }

    fn flush(&self) -> Result<(), EngineError> {
        let mut durable = self.durable.lock();
        self.flush_state(&mut durable, &self.state.read())
    }

    fn checkpoint(&self, dir: &Path) -> Result<Checkpoint, EngineError> {
        let mut durable = self.durable.lock();
        durable.check_failed()?;
        // Locked for both images, so that they are equal.
        let state = self.state.read();
        if !mutant_active!(LogPurgedBeforeFlush) {
            self.flush_state(&mut durable, &state)?;
        }
        let files = self.write_checkpoint(&state, dir).map_err(|error| EngineError::from_io(error, dir))?;
        let meta = MetaRows::new(state.rows.get(&Column::Meta).cloned().unwrap_or_default());
        Ok(Checkpoint { files, meta })
    }

    fn usage(&self) -> Result<Usage, EngineError> {
        let state = self.state.read();
        Ok(Usage { total_bytes: state.live_bytes + state.dead_bytes, live_bytes: state.live_bytes })
    }

    fn unflushed_deletions(&self) -> Result<u64, EngineError> {
        Ok(0)
    }

    fn reclaim_space(&self, _options: ReclaimOptions) -> Result<RewriteStatus, EngineError> {
        // Only `defragment` frees space here, so that simulated members reach their quota.
        Ok(RewriteStatus::NotDue)
    }

    fn defragment(&self) -> Result<(), EngineError> {
        self.check_failed()?;
        self.state.write().dead_bytes = 0;
        Ok(())
    }

    fn verify(&self) -> Result<(), EngineError> {
        // So that no flush replaces the image meanwhile.
        let durable = self.durable.lock();
        durable.check_failed()?;
        if durable.flushed.is_none() {
            return Ok(());
        }
        read_image(&*self.disk, &self.dir.join(IMAGE), &mut |_, _, _| ())
    }
}

impl MemoryEngine {
    fn check_failed(&self) -> Result<(), EngineError> {
        self.durable.lock().check_failed()
    }

    fn flush_state(&self, durable: &mut Durable, state: &State) -> Result<(), EngineError> {
        durable.check_failed()?;
        if durable.flushed == Some(state.batches) {
            return Ok(());
        }
        let written = replace_file(&*self.disk, &self.dir.join(IMAGE), |file| state.write_image(file).map(drop));
        match written.map_err(|error| EngineError::from_io(error, &self.dir)) {
            Ok(()) => {
                durable.flushed = Some(state.batches);
                Ok(())
            }
            // The old image stays, and the next flush may succeed.
            Err(error @ EngineError::NoSpace { .. }) => Err(error),
            Err(error) => {
                durable.failed = Some(error.to_string());
                Err(error)
            }
        }
    }

    fn write_checkpoint(&self, state: &State, dir: &Path) -> io::Result<Vec<CheckpointFile>> {
        if self.disk.exists(dir)? {
            return Err(io::Error::new(io::ErrorKind::AlreadyExists, format!("{} already exists", dir.display())));
        }
        self.disk.create_dir_all(dir)?;
        let mut length = 0;
        write_new_file(&*self.disk, &dir.join(IMAGE), |file| {
            length = state.write_image(file)?;
            Ok(())
        })?;
        self.disk.sync_dir(dir)?;
        Ok(vec![CheckpointFile { name: IMAGE.to_owned(), length, is_shared: false }])
    }
}

impl Durable {
    fn check_failed(&self) -> Result<(), EngineError> {
        match &self.failed {
            None => Ok(()),
            Some(why) => {
                Err(EngineError::Io(io::Error::other(format!("engine stopped after an earlier error: {why}"))))
            }
        }
    }
}

impl fmt::Debug for MemoryEngine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemoryEngine").field("dir", &self.dir).finish_non_exhaustive()
    }
}

/// Blocks writers, and so is consistent.
struct MemoryView<'a> {
    state: RecursiveRwLockReadGuard<'a, State>,
}

impl View for MemoryView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        Ok(self.state.rows.get(&column).and_then(|rows| rows.get(key)).cloned())
    }

    /// Misses a quarter of the rows, other ones after each write, so that the simulator covers both paths of a lookup.
    fn get_cached(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let written_bytes = self.state.live_bytes + self.state.dead_bytes;
        let draw = crc32fast::hash(&[&written_bytes.to_le_bytes(), key].concat());
        if draw.is_multiple_of(4) { Err(EngineError::NotCached) } else { self.get(column, key) }
    }

    fn seek_scan(
        &self,
        column: Column,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        if let Some(rows) = self.state.rows.get(&column) {
            scan.visit_rows(rows, visit);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use holdfast_base::env::{CrashPolicy, FaultyDisk};

    use super::*;

    const DIR: &str = "/state";
    /// EIO on Linux.
    const EIO: i32 = 5;

    fn open(disk: &FaultyDisk) -> Arc<dyn Engine> {
        MemoryEngineFactory::new(Arc::new(disk.clone())).open(Path::new(DIR)).unwrap()
    }

    fn write(engine: &dyn Engine, value: &str) -> Result<(), EngineError> {
        let mut batch = Batch::default();
        for column in Column::ALL {
            batch.put(column, "key", value.to_owned());
        }
        engine.write(batch)
    }

    /// The value that all columns have.
    fn read(engine: &dyn Engine) -> Option<String> {
        let view = engine.view();
        let values = Column::ALL.map(|column| view.get(column, b"key").unwrap());
        assert!(values.iter().all(|value| value == &values[0]), "columns disagree: {values:?}");
        values[0].as_ref().map(|value| String::from_utf8(value.to_vec()).unwrap())
    }

    #[test]
    fn crash_restores_the_last_flush() {
        let disk = FaultyDisk::new(1);
        let engine = open(&disk);
        write(&*engine, "flushed").unwrap();
        engine.flush().unwrap();
        write(&*engine, "lost").unwrap();
        disk.crash(CrashPolicy::KeepSubset);
        assert_eq!(read(&*open(&disk)).as_deref(), Some("flushed"));
    }

    /// The log may be purged up to a checkpoint.
    #[test]
    fn crash_after_a_checkpoint_restores_what_it_has() {
        let disk = FaultyDisk::new(1);
        let engine = open(&disk);
        write(&*engine, "copied").unwrap();
        engine.checkpoint(Path::new("/checkpoint")).unwrap();
        write(&*engine, "lost").unwrap();
        disk.crash(CrashPolicy::LoseUnsynced);
        assert_eq!(read(&*open(&disk)).as_deref(), Some("copied"));
    }

    #[test]
    fn flush_is_crash_safe() {
        let before = FaultyDisk::new(1);
        let engine = open(&before);
        write(&*engine, "old").unwrap();
        engine.flush().unwrap();
        for policy in CrashPolicy::ALL {
            for changes in 0.. {
                let disk = before.copy(changes);
                let engine = open(&disk);
                write(&*engine, "new").unwrap();
                disk.power_off_after(changes);
                let flushed = engine.flush();
                disk.crash(policy);
                let held = read(&*open(&disk)).unwrap();
                assert!(held == "new" || (held == "old" && flushed.is_err()), "{policy:?} {changes}: {held}");
                if flushed.is_ok() {
                    assert!(changes > 3, "the flush was never cut short");
                    break;
                }
            }
        }
    }

    #[test]
    fn failed_flush_stops_the_engine() {
        let disk = FaultyDisk::new(1);
        let engine = open(&disk);
        write(&*engine, "old").unwrap();
        engine.flush().unwrap();
        write(&*engine, "new").unwrap();
        disk.fail_next_sync();
        assert!(engine.flush().is_err());
        let rejected = write(&*engine, "more").unwrap_err().to_string();
        assert!(rejected.contains("engine stopped"), "{rejected}");
        assert!(engine.flush().is_err(), "a failed sync is never retried");
        assert_eq!(read(&*engine).as_deref(), Some("new"), "reads go on");
        assert_eq!(read(&*open(&disk)).as_deref(), Some("old"));
    }

    #[test]
    fn engine_recovers_from_a_full_disk() {
        let disk = FaultyDisk::new(1);
        let engine = open(&disk);
        write(&*engine, "old").unwrap();
        engine.flush().unwrap();
        write(&*engine, "new").unwrap();
        disk.set_capacity_bytes(200);
        assert!(matches!(engine.flush(), Err(EngineError::NoSpace { .. })));
        assert_eq!(disk.list(Path::new(DIR)).unwrap(), [IMAGE], "no half-written file holds the last of the space");
        write(&*engine, "newer").unwrap();
        disk.clear_faults();
        engine.flush().unwrap();
        disk.crash(CrashPolicy::LoseUnsynced);
        assert_eq!(read(&*open(&disk)).as_deref(), Some("newer"));
    }

    #[test]
    fn unreadable_image_is_an_error() {
        let disk = FaultyDisk::new(1);
        let engine = open(&disk);
        write(&*engine, "old").unwrap();
        engine.flush().unwrap();
        disk.fail_reads(&Path::new(DIR).join(IMAGE), 0..1);
        assert!(matches!(engine.verify(), Err(EngineError::Io(error)) if error.raw_os_error() == Some(EIO)));
        assert!(MemoryEngineFactory::new(Arc::new(disk)).open(Path::new(DIR)).is_err());
    }

    #[test]
    fn flush_without_changes_writes_nothing() {
        let disk = FaultyDisk::new(1);
        let engine = open(&disk);
        write(&*engine, "old").unwrap();
        engine.flush().unwrap();
        let before = disk.counters().bytes_written;
        engine.flush().unwrap();
        assert_eq!(disk.counters().bytes_written, before);
    }
}

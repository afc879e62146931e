//! A write buffer in front of a storage engine.
//!
//! The Raft log is the write-ahead log, so the engine below need not see each write. Rows are collected in a memtable,
//! and written in bulk:
//!
//! ```text
//!   write --> active memtable --full--> frozen memtable --one sorted batch--> engine below, flushed
//!   view  <---------+-------------------------+----------------------------------+
//! ```
//!
//! - Each memtable is one atomic batch of the engine below. So after a crash all columns are at the end of a batch,
//!   with its applied index.
//! - A write waits only if the active memtable is full while the frozen one is still being flushed. So memory is
//!   limited to two memtables.
//! - Rows are sorted once for each memtable, and a row that changes often reaches the engine below once.
//!
//! The design follows the memtables of LSM trees (O'Neil et al., 1996), as in LevelDB and RocksDB.

mod memtable;
#[cfg(test)]
mod tests;
mod view;

use std::fmt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc;

use bytes::Bytes;
use parking_lot::{Mutex, RwLock};

use self::memtable::Memtable;
use self::view::{BufferedView, MemtableView};
use super::{
    Batch, Checkpoint, Column, Engine, EngineError, EngineFactory, ReclaimOptions, RewriteStatus, Scan, ScanStep,
    Usage, View,
};
use crate::env::mutant_active;
use crate::rt;
use crate::rt::watch::{WatchReceiver as _, WatchSender as _};

/// Default size of a memtable. For an engine with many rows, it limits only the keys and values, and the memtable may
/// take twice as much memory.
pub const MEMTABLE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Puts a write buffer in front of each engine of another factory.
#[derive(Debug)]
pub struct BufferedEngineFactory {
    below: Arc<dyn EngineFactory>,
    memtable_bytes_max: usize,
}

impl BufferedEngineFactory {
    pub fn new(below: Arc<dyn EngineFactory>, memtable_bytes_max: usize) -> Self {
        Self { below, memtable_bytes_max }
    }
}

impl EngineFactory for BufferedEngineFactory {
    fn open(&self, dir: &Path) -> Result<Arc<dyn Engine>, EngineError> {
        let buffer = Arc::new(WriteBuffer::new(self.below.open(dir)?, self.memtable_bytes_max)?);
        Ok(Arc::new(BufferedEngine { flusher: MemtableFlusher::start(&buffer), buffer }))
    }

    fn verify_files(&self, dir: &Path) -> Result<(), EngineError> {
        self.below.verify_files(dir)
    }
}

#[derive(Debug)]
struct BufferedEngine {
    /// Dropped first, because its thread uses the buffer.
    flusher: Option<MemtableFlusher>,
    buffer: Arc<WriteBuffer>,
}

#[derive(Debug)]
struct WriteBuffer {
    below: Arc<dyn Engine>,
    /// The active memtable has all rows of these small columns, because async threads read them for most requests.
    resident: Vec<Column>,
    memtable_bytes_max: usize,
    /// Locked only briefly: async threads need it for each view, and they queue behind a thread that waits to write.
    memtables: RwLock<Memtables>,
    /// Locked while a batch is written, so that its memtable is not frozen meanwhile.
    writing: Mutex<()>,
    /// Locked while the frozen memtable is flushed. True if the engine below has its rows, but not on disk.
    flushing: Mutex<bool>,
    /// The last flush failed. The next write repeats it, and fails with the reason.
    has_failed: AtomicBool,
}

#[derive(Debug)]
struct Memtables {
    active: Arc<Memtable>,
    frozen: Option<Arc<Memtable>>,
    /// Number of frozen memtables that were flushed.
    flushed: u64,
}

fn all_rows(engine: &dyn Engine, column: Column) -> Result<Vec<(Bytes, Bytes)>, EngineError> {
    let mut rows = Vec::new();
    engine.view().seek_scan(column, Scan { from: b"", to: None, backwards: false }, &mut |key, value| {
        rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
        ScanStep::Next
    })?;
    Ok(rows)
}

impl WriteBuffer {
    fn new(below: Arc<dyn Engine>, memtable_bytes_max: usize) -> Result<Self, EngineError> {
        let (active, mut resident) = (Memtable::default(), vec![Column::Meta]);
        active.insert_flushed(Column::Meta, all_rows(&*below, Column::Meta)?);
        match all_rows(&*below, Column::Auth) {
            Ok(rows) => {
                active.insert_flushed(Column::Auth, rows);
                resident.push(Column::Auth);
            }
            // The state must open for its repair. Reads of the corrupt rows report the damage.
            Err(EngineError::Corrupt { .. }) => {}
            Err(error) => return Err(error),
        }
        Ok(Self {
            below,
            resident,
            memtable_bytes_max,
            memtables: RwLock::new(Memtables { active: Arc::new(active), frozen: None, flushed: 0 }),
            writing: Mutex::new(()),
            flushing: Mutex::new(false),
            has_failed: AtomicBool::new(false),
        })
    }

    fn view(&self) -> BufferedView<'_> {
        loop {
            let flushed = self.memtables.read().flushed;
            // First the engine below, so that it has nothing newer than the memtables.
            let base = self.below.view();
            let memtables = self.memtables.read();
            // Otherwise rows could be missing in both.
            if memtables.flushed == flushed {
                let frozen = memtables.frozen.as_ref().map(MemtableView::new);
                return BufferedView {
                    active: MemtableView::new(&memtables.active),
                    frozen,
                    base,
                    resident: &self.resident,
                    base_lookups: 0.into(),
                    fills_cache: true,
                };
            }
        }
    }

    fn active(&self) -> Arc<Memtable> {
        Arc::clone(&self.memtables.read().active)
    }

    /// The memory of one memtable.
    fn memory_bytes_max(&self) -> usize {
        self.memtable_bytes_max.saturating_mul(if self.below.has_many_rows() { 2 } else { 1 })
    }

    /// The limit for the data never grows, because a flush and its compaction must fit on a disk that is short.
    fn is_full(&self) -> bool {
        let active = self.active();
        active.bytes() >= self.memory_bytes_max() || active.data_bytes() >= self.memtable_bytes_max
    }

    fn write_to_active(&self, batch: &Batch) {
        let _writing = self.writing.lock();
        self.active().write(batch);
    }

    /// Starts a new memtable, unless the active one is empty. Returns `false` if there is still a frozen one.
    fn freeze(&self) -> bool {
        let _writing = self.writing.lock();
        let active = self.active();
        if active.last_batch() == 0 {
            return true;
        }
        if self.memtables.read().frozen.is_some() {
            return false;
        }
        let next = Arc::new(active.next(&self.resident));
        // A long scan may keep this memtable.
        active.earlier_rows.clear();
        let mut memtables = self.memtables.write();
        (memtables.active, memtables.frozen) = (next, Some(active));
        true
    }

    /// Writes the frozen memtable to the engine below, and makes it durable. Waits for a flush that is under way.
    fn flush_frozen(&self) -> Result<(), EngineError> {
        let mut is_written = self.flushing.lock();
        let frozen = self.memtables.read().frozen.clone();
        let flushed = frozen.map_or(Ok(()), |frozen| self.flush_memtable(&frozen, &mut is_written));
        self.has_failed.store(flushed.is_err(), Ordering::Relaxed);
        flushed
    }

    fn flush_memtable(&self, frozen: &Memtable, is_written: &mut bool) -> Result<(), EngineError> {
        if !*is_written {
            self.below.write(frozen.to_batch())?;
            *is_written = true;
        }
        if !mutant_active!(LogPurgedBeforeFlush) {
            self.below.flush()?;
        }
        *is_written = false;
        let mut memtables = self.memtables.write();
        memtables.frozen = None;
        memtables.flushed += 1;
        Ok(())
    }

    /// Writes everything to the engine below.
    fn flush_all(&self) -> Result<(), EngineError> {
        self.flush_frozen()?;
        while !self.freeze() {
            self.flush_frozen()?;
        }
        self.flush_frozen()
    }
}

impl Engine for BufferedEngine {
    fn view(&self) -> Box<dyn View + '_> {
        Box::new(self.buffer.view())
    }

    fn write(&self, batch: Batch) -> Result<(), EngineError> {
        let buffer = &self.buffer;
        if buffer.has_failed.load(Ordering::Relaxed) {
            buffer.flush_frozen()?;
        }
        if buffer.is_full() {
            buffer.flush_frozen()?;
            buffer.freeze();
            match &self.flusher {
                Some(flusher) => flusher.wake(),
                None => buffer.flush_frozen()?,
            }
        }
        buffer.write_to_active(&batch);
        Ok(())
    }

    fn flush(&self) -> Result<(), EngineError> {
        self.buffer.flush_all()?;
        self.buffer.below.flush()
    }

    fn read_ahead(&self, column: Column) {
        self.buffer.below.read_ahead(column);
    }

    fn checkpoint(&self, dir: &Path) -> Result<Checkpoint, EngineError> {
        self.buffer.flush_all()?;
        self.buffer.below.checkpoint(dir)
    }

    fn usage(&self) -> Result<Usage, EngineError> {
        let below = self.buffer.below.usage()?;
        let memtables = self.buffer.memtables.read();
        let frozen = memtables.frozen.as_ref().map_or(0, |frozen| frozen.bytes());
        let buffered = (memtables.active.bytes() + frozen) as u64;
        Ok(Usage { total_bytes: below.total_bytes + buffered, live_bytes: below.live_bytes + buffered })
    }

    fn unflushed_deletions(&self) -> Result<u64, EngineError> {
        let memtables = self.buffer.memtables.read();
        let frozen = memtables.frozen.as_ref().map_or(0, |frozen| frozen.deletions());
        Ok(self.buffer.below.unflushed_deletions()? + memtables.active.deletions() + frozen)
    }

    fn reclaim_space(&self, options: ReclaimOptions) -> Result<RewriteStatus, EngineError> {
        // Both memtables count for the quota too.
        let quota_bytes = options.quota_bytes.saturating_sub(self.buffer.memory_bytes_max().saturating_mul(2) as u64);
        self.buffer.below.reclaim_space(ReclaimOptions { quota_bytes, ..options })
    }

    fn defragment(&self) -> Result<(), EngineError> {
        self.buffer.flush_all()?;
        self.buffer.below.defragment()
    }

    fn verify(&self) -> Result<(), EngineError> {
        // Without writes, a cached row would otherwise never be read from its file again.
        self.buffer.active().earlier_rows.clear();
        self.buffer.below.verify()
    }
}

/// The thread that flushes frozen memtables.
struct MemtableFlusher {
    /// The thread awaits it and does not block, so that it gets broadcasts meanwhile.
    frozen: Option<rt::watch::Sender<()>>,
    /// Disconnected when the thread has released the buffer.
    ended: Mutex<mpsc::Receiver<()>>,
}

impl MemtableFlusher {
    /// `None` without threads. Then writers flush.
    fn start(buffer: &Arc<WriteBuffer>) -> Option<Self> {
        if !rt::HAS_THREADS {
            return None;
        }
        let (wake, mut woken) = rt::watch::channel(());
        let (running, ended) = mpsc::channel();
        let buffer = Arc::clone(buffer);
        let run = async move {
            rt::lower_thread_priority(rt::ThreadPriority::Low);
            while woken.changed().await.is_ok() {
                // The next write reports the error.
                let _failed = buffer.flush_frozen();
            }
            drop(buffer);
            drop(running);
        };
        rt::spawn_thread("memtable-flush", run).ok()?;
        Some(Self { frozen: Some(wake), ended: Mutex::new(ended) })
    }

    fn wake(&self) {
        if let Some(frozen) = &self.frozen {
            // Without the thread, the write that fills the next memtable flushes this one.
            let _has_ended = frozen.send(());
        }
    }
}

impl fmt::Debug for MemtableFlusher {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("MemtableFlusher").finish_non_exhaustive()
    }
}

impl Drop for MemtableFlusher {
    /// Waits for the thread, because the files of the engine may be removed afterwards.
    fn drop(&mut self) {
        drop(self.frozen.take());
        let _ended: Result<(), mpsc::RecvError> = self.ended.get_mut().recv();
    }
}

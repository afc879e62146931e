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
//! - GC writes faster than a flush. So during one it may fill only half of the active memtable, and then waits.
//! - Rows are sorted once for each memtable, and a row that changes often reaches the engine below once.
//!
//! The design follows the memtables of LSM trees (O'Neil et al., 1996), as in LevelDB and RocksDB.
//!
//! RocksDB's own memtable sorts each row into a skip list at once, which is a large part of the cost of a write. Its
//! hash tables need key prefixes of a fixed length, and its C interface cannot add finished table files to several
//! columns atomically.

mod column_lock;
mod key_gaps;
mod memtable;
#[cfg(test)]
mod tests;
mod view;

use std::fmt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, mpsc};

use bytes::Bytes;
use holdfast_base::env::mutant_active;
use holdfast_base::memory::{MemoryShare, Reservation};
use holdfast_base::rt;
use holdfast_base::rt::watch::{WatchReceiver as _, WatchSender as _};
use parking_lot::{Mutex, RwLock};

use self::memtable::{Memtable, ROW_BYTES};
use self::view::{BufferedView, MemtableView};
use super::{
    Batch, BatchOp, Checkpoint, Column, Engine, EngineError, EngineFactory, ReclaimOptions, RewriteStatus, Scan,
    ScanStep, Usage, View,
};

/// A memtable gets 1/n of its share. For an engine with many rows, that limits only the keys and values, so two
/// memtables may take half of the share. The rest is for the copies that a flush makes, and for cached rows.
const MEMTABLE_DIVISOR: usize = 8;

/// Puts a write buffer in front of each engine of another factory.
#[derive(Debug)]
pub struct BufferedEngineFactory {
    below: Arc<dyn EngineFactory>,
    memtable_bytes_max: usize,
    memory: Option<Arc<MemoryShare>>,
}

impl BufferedEngineFactory {
    pub fn new(below: Arc<dyn EngineFactory>, memtable_bytes_max: usize) -> Self {
        Self { below, memtable_bytes_max, memory: None }
    }

    /// With memtables that fit into `memory`, and count for it.
    pub fn within(below: Arc<dyn EngineFactory>, memory: Arc<MemoryShare>) -> Self {
        Self { below, memtable_bytes_max: memory.bytes_max() / MEMTABLE_DIVISOR, memory: Some(memory) }
    }
}

impl EngineFactory for BufferedEngineFactory {
    fn open(&self, dir: &Path) -> Result<Arc<dyn Engine>, EngineError> {
        let memory = self.memory.as_ref().map(|memory| memory.reserve(0)).unwrap_or_default();
        let buffer =
            Arc::new(WriteBuffer { memory, ..WriteBuffer::new(self.below.open(dir)?, self.memtable_bytes_max)? });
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
    /// The last flush failed. The next write repeats it, and fails with the reason.
    has_failed: AtomicBool,
    /// The [`Self::charge`] of the low-priority writes in the active memtable.
    low_priority_bytes: AtomicUsize,
    /// Of both memtables. Changed while `memtables` is locked.
    memory: Reservation,
}

#[derive(Debug)]
struct Memtables {
    active: Arc<Memtable>,
    frozen: Option<Arc<FrozenMemtable>>,
    /// Number of frozen memtables that were flushed.
    flushed: u64,
}

impl Memtables {
    fn bytes(&self) -> usize {
        self.active.bytes() + self.frozen.as_ref().map_or(0, |frozen| frozen.table.bytes())
    }
}

#[derive(Debug)]
struct FrozenMemtable {
    table: Arc<Memtable>,
    /// Locked during its flush. With one lock for all memtables, a writer could wait for the next flush too.
    progress: Mutex<FlushProgress>,
}

impl FrozenMemtable {
    fn is_waiting(&self) -> bool {
        self.progress.try_lock().is_some_and(|progress| *progress == FlushProgress::NotStarted)
    }
}

#[derive(Debug, PartialEq, Eq)]
enum FlushProgress {
    NotStarted,
    /// The engine below has the rows, but not on disk.
    Written,
    Durable,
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
            has_failed: AtomicBool::new(false),
            low_priority_bytes: AtomicUsize::new(0),
            memory: Reservation::default(),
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
                let frozen = memtables.frozen.as_ref().map(|frozen| MemtableView::new(&frozen.table));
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

    fn frozen(&self) -> Option<Arc<FrozenMemtable>> {
        self.memtables.read().frozen.clone()
    }

    /// The memory of a full memtable, divided by `memtable_bytes_max`.
    fn memory_factor(&self) -> usize {
        if self.below.has_many_rows() { 2 } else { 1 }
    }

    /// How much of `memtable_bytes_max` some rows use. Their keys and values always count in full, because a flush and
    /// its compaction must fit on a disk that is short.
    fn charge(&self, memory_bytes: usize, data_bytes: usize) -> usize {
        data_bytes.max(memory_bytes / self.memory_factor())
    }

    fn is_full(&self, table: &Memtable) -> bool {
        self.charge(table.bytes(), table.data_bytes()) >= self.memtable_bytes_max
    }

    fn write_to_active(&self, batch: &Batch) {
        let _writing = self.writing.lock();
        self.active().write(batch);
        let memtables = self.memtables.read();
        self.memory.set(memtables.bytes());
    }

    /// Starts a new memtable after `table`, unless that is empty or no longer active. Fails with an older one that is
    /// still frozen.
    fn try_freeze(&self, table: &Arc<Memtable>) -> Result<(), Arc<FrozenMemtable>> {
        let _writing = self.writing.lock();
        if table.last_batch() == 0 || !Arc::ptr_eq(table, &self.active()) {
            return Ok(());
        }
        if let Some(older) = self.frozen() {
            return Err(older);
        }
        let next = Arc::new(table.next(&self.resident));
        // A long scan may keep this memtable.
        table.earlier_rows.clear();
        self.low_priority_bytes.store(0, Ordering::Relaxed);
        let frozen = FrozenMemtable { table: Arc::clone(table), progress: Mutex::new(FlushProgress::NotStarted) };
        let mut memtables = self.memtables.write();
        (memtables.active, memtables.frozen) = (next, Some(Arc::new(frozen)));
        Ok(())
    }

    /// Like [`Self::try_freeze`], but waits for the flush of the older memtable.
    fn freeze(&self, table: &Arc<Memtable>) -> Result<(), EngineError> {
        while let Err(older) = self.try_freeze(table) {
            self.flush(&older)?;
        }
        Ok(())
    }

    fn flush_frozen(&self) -> Result<(), EngineError> {
        self.frozen().map_or(Ok(()), |frozen| self.flush(&frozen))
    }

    /// Writes a memtable to the engine below, makes it durable and removes it. Waits if another thread is doing so.
    fn flush(&self, frozen: &FrozenMemtable) -> Result<(), EngineError> {
        let mut progress = frozen.progress.lock();
        let record_failure = |_: &EngineError| self.has_failed.store(true, Ordering::Relaxed);
        if *progress == FlushProgress::NotStarted {
            self.below.write(frozen.table.to_batch()).inspect_err(record_failure)?;
            *progress = FlushProgress::Written;
        }
        if *progress == FlushProgress::Written {
            if !mutant_active!(LogPurgedBeforeFlush) {
                self.below.flush().inspect_err(record_failure)?;
            }
            *progress = FlushProgress::Durable;
            self.has_failed.store(false, Ordering::Relaxed);
            let mut memtables = self.memtables.write();
            memtables.frozen = None;
            memtables.flushed += 1;
            self.memory.set(memtables.bytes());
        }
        Ok(())
    }

    /// Writes all earlier batches to the engine below.
    fn flush_all(&self) -> Result<(), EngineError> {
        self.freeze(&self.active())?;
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
        let active = buffer.active();
        if buffer.is_full(&active) {
            buffer.freeze(&active)?;
            match &self.flusher {
                Some(flusher) => flusher.wake(),
                None => buffer.flush_frozen()?,
            }
        }
        buffer.write_to_active(&batch);
        Ok(())
    }

    fn write_low_priority(&self, batch: Batch) -> Result<(), EngineError> {
        let buffer = &self.buffer;
        // A deletion is smaller than its row, so half of each memtable lets GC keep up with the other half.
        if buffer.low_priority_bytes.load(Ordering::Relaxed) >= buffer.memtable_bytes_max / 2 {
            buffer.flush_frozen()?;
        }
        let data_bytes = batch.ops().iter().map(BatchOp::bytes).sum();
        let charge = buffer.charge(data_bytes + batch.ops().len() * ROW_BYTES, data_bytes);
        self.write(batch)?;
        buffer.low_priority_bytes.fetch_add(charge, Ordering::Relaxed);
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
        // Once its flush has begun, the engine below counts its rows. Counted twice, they could raise the alarm.
        let frozen = memtables.frozen.as_ref().filter(|frozen| frozen.is_waiting());
        let buffered = (memtables.active.bytes() + frozen.map_or(0, |frozen| frozen.table.bytes())) as u64;
        Ok(Usage { total_bytes: below.total_bytes + buffered, live_bytes: below.live_bytes + buffered })
    }

    fn unflushed_deletions(&self) -> Result<u64, EngineError> {
        let memtables = self.buffer.memtables.read();
        let frozen = memtables.frozen.as_ref().map_or(0, |frozen| frozen.table.deletions());
        Ok(self.buffer.below.unflushed_deletions()? + memtables.active.deletions() + frozen)
    }

    fn reclaim_space(&self, options: ReclaimOptions) -> Result<RewriteStatus, EngineError> {
        // Both memtables count for the quota too.
        let buffered_bytes_max = self.buffer.memtable_bytes_max.saturating_mul(2 * self.buffer.memory_factor());
        let quota_bytes = options.quota_bytes.saturating_sub(buffered_bytes_max as u64);
        self.buffer.below.reclaim_space(ReclaimOptions { quota_bytes, ..options })
    }

    fn defragment(&self) -> Result<(), EngineError> {
        self.buffer.flush_all()?;
        self.buffer.below.defragment()
    }

    fn erase_old_rows(&self, column: Column) -> Result<(), EngineError> {
        self.buffer.flush_all()?;
        self.buffer.below.erase_old_rows(column)
    }

    fn verify(&self) -> Result<(), EngineError> {
        // Without writes, a cached row would otherwise never be read from its file again.
        self.buffer.active().earlier_rows.clear();
        self.buffer.below.verify()
    }

    fn check_files(&self) -> Result<(), EngineError> {
        self.buffer.below.check_files()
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

//! Counts the memory of responses that are not sent yet.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// For each [`ResponseKind`].
pub const RESPONSE_BYTES_MAX: usize = 256 * 1024 * 1024;

/// Each kind has memory of its own, so that stalled readers cost no writer its outcome, unless the write
/// has a long read itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResponseKind {
    /// The pool for reads starts no long read while this memory is full.
    LongRead,
    ShortRead,
    Write,
}

pub struct ResponseMemory {
    bytes_max: usize,
    held_bytes: AtomicUsize,
    on_free: Box<dyn Fn() + Send + Sync>,
}

/// Counts as memory of responses until it is dropped.
pub struct HeldBytes {
    memory: Arc<ResponseMemory>,
    bytes: usize,
}

impl ResponseMemory {
    /// `on_free` runs each time that the memory is no longer full.
    pub(super) fn new(bytes_max: usize, on_free: impl Fn() + Send + Sync + 'static) -> Arc<Self> {
        Arc::new(Self { bytes_max, held_bytes: AtomicUsize::new(0), on_free: Box::new(on_free) })
    }

    /// Always succeeds, because the response exists already. Check [`Self::is_full`] before building one.
    pub fn hold(self: Arc<Self>, bytes: usize) -> HeldBytes {
        self.held_bytes.fetch_add(bytes, Ordering::Relaxed);
        HeldBytes { memory: self, bytes }
    }

    pub fn is_full(&self) -> bool {
        self.held_bytes.load(Ordering::Relaxed) >= self.bytes_max
    }

    pub(super) fn is_half_full(&self) -> bool {
        self.held_bytes.load(Ordering::Relaxed) >= self.bytes_max / 2
    }
}

impl HeldBytes {
    pub fn is_memory_full(&self) -> bool {
        self.memory.is_full()
    }
}

impl Drop for HeldBytes {
    fn drop(&mut self) {
        let before = self.memory.held_bytes.fetch_sub(self.bytes, Ordering::Relaxed);
        if before >= self.memory.bytes_max && before - self.bytes < self.memory.bytes_max {
            (self.memory.on_free)();
        }
    }
}

//! The progress of a long operation, and its cancellation.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use holdfast_base::rt;
use holdfast_proto::v1::BackupProgress;
use parking_lot::Mutex;

use super::ArchiveError;

/// Cheap to clone; clones share the state.
#[derive(Clone, Debug, Default)]
pub struct Progress {
    inner: Arc<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    step: Mutex<(BackupProgress, Option<rt::Instant>)>,
    is_canceled: AtomicBool,
}

impl Progress {
    /// `total_bytes` is 0 if unknown.
    pub fn begin(&self, step: &str, total_bytes: u64) {
        let step = BackupProgress { step: step.to_owned(), total_bytes, ..BackupProgress::default() };
        *self.inner.step.lock() = (step, Some(rt::now()));
    }

    /// Fails after [`Progress::cancel`].
    pub fn advance(&self, bytes: u64) -> Result<(), ArchiveError> {
        self.inner.step.lock().0.done_bytes += bytes;
        if self.inner.is_canceled.load(Ordering::Relaxed) { Err(ArchiveError::Canceled) } else { Ok(()) }
    }

    /// The operation ends at its next step, and removes its files.
    pub fn cancel(&self) {
        self.inner.is_canceled.store(true, Ordering::Relaxed);
    }

    pub fn now(&self) -> BackupProgress {
        let (step, begun) = self.inner.step.lock().clone();
        let step_elapsed_ms = begun.map_or(0, |begun| rt::elapsed_since(begun).as_millis() as u64);
        BackupProgress { step_elapsed_ms, ..step }
    }
}

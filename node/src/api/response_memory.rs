//! Memory of large responses that are not sent yet, and how fast their clients must read them.
//!
//! Each kind of work has a budget of its own, so that stalled readers cost no writer its outcome.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use tonic::Status;

use crate::ops::OpsError;
use crate::rt;

/// For short reads, and as much for writes.
const BUDGET_BYTES: usize = 256 * 1024 * 1024;
/// A client must read this many pieces, or the rest, in this time.
const PROGRESS_PIECES: usize = 16;
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// While its budget is used up, a client must read one piece in this time.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

static SHORT_READ_BYTES: AtomicUsize = AtomicUsize::new(0);
static WRITE_BYTES: AtomicUsize = AtomicUsize::new(0);

#[derive(Clone, Copy, Debug)]
pub enum Budget {
    /// Of the pool for reads, which starts no long read while it is used up.
    LongReads,
    ShortReads,
    Writes,
}

/// The source of the error for a response that does not fit. `rpc.rs` counts it, because encoders have no metrics.
#[derive(Debug, thiserror::Error)]
#[error("memory for responses is full")]
pub struct BudgetUsedUp;

impl BudgetUsedUp {
    pub fn is_cause_of(status: &Status) -> bool {
        std::error::Error::source(status).is_some_and(|source| source.is::<Self>())
    }
}

/// Counts for a budget until it is dropped.
pub struct HeldMemory {
    pub budget: Budget,
    bytes: usize,
    _in_pool: Option<rt::HeldBytes>,
}

impl Budget {
    fn counter(self) -> Option<&'static AtomicUsize> {
        match self {
            Self::LongReads => None,
            Self::ShortReads => Some(&SHORT_READ_BYTES),
            Self::Writes => Some(&WRITE_BYTES),
        }
    }

    pub fn is_used_up(self) -> bool {
        self.counter().map_or_else(|| rt::reads().is_memory_full(), |held| held.load(Ordering::Relaxed) >= BUDGET_BYTES)
    }

    /// Whether a response pauses between its pieces.
    pub fn is_paced(self) -> bool {
        matches!(self, Self::LongReads) && rt::reads().may_send_slowly()
    }

    /// Before a response is encoded. A long read has waited for memory before it started.
    pub fn check(self) -> Result<(), Status> {
        if matches!(self, Self::LongReads) || !self.is_used_up() {
            return Ok(());
        }
        let mut status = Status::from(OpsError::Overloaded);
        status.set_source(Arc::new(BudgetUsedUp));
        Err(status)
    }

    pub fn hold(self, bytes: usize) -> HeldMemory {
        let counted = self.counter().map(|held| held.fetch_add(bytes, Ordering::Relaxed));
        HeldMemory { budget: self, bytes, _in_pool: counted.is_none().then(|| rt::reads().hold(bytes)) }
    }
}

impl Drop for HeldMemory {
    fn drop(&mut self) {
        if let Some(held) = self.budget.counter() {
            held.fetch_sub(self.bytes, Ordering::Relaxed);
        }
    }
}

/// The numbers of unsent pieces that a response had.
pub struct Progress {
    at_last_interval: usize,
    /// When the client last completed [`PROGRESS_PIECES`], and the time since.
    at_last_progress: (usize, Duration),
}

impl Progress {
    pub fn new() -> Self {
        Self { at_last_interval: usize::MAX, at_last_progress: (usize::MAX, Duration::ZERO) }
    }

    /// After each [`PROGRESS_INTERVAL`].
    pub fn is_enough(&mut self, pieces: usize, is_budget_used_up: bool) -> bool {
        let is_stalled = pieces == std::mem::replace(&mut self.at_last_interval, pieces);
        self.at_last_progress = match self.at_last_progress {
            (before, _) if pieces + PROGRESS_PIECES <= before => (pieces, Duration::ZERO),
            (before, time) => (before, time + PROGRESS_INTERVAL),
        };
        self.at_last_progress.1 < PROGRESS_TIMEOUT && !(is_stalled && is_budget_used_up)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stalled_client_has_less_time_while_its_budget_is_used_up() {
        let intervals = |pieces_read: usize, is_used_up| {
            let mut progress = Progress::new();
            (0..100).take_while(|interval| progress.is_enough(1000 - interval * pieces_read, is_used_up)).count()
        };
        assert_eq!([intervals(0, true), intervals(0, false), intervals(1, true), intervals(2, true)], [1, 10, 10, 100]);
    }
}

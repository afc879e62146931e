//! Memory of large responses that are not sent yet, and how fast their clients must read them.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::memory::Reservation;
use holdfast_base::rt::{self, ResponseKind};
use tonic::Status;

use crate::member::RequestError;

/// A client must read this many pieces, or the rest, in this time.
const PROGRESS_PIECES: usize = 16;
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// While its budget is used up, a client must read one piece in this time.
pub const PROGRESS_INTERVAL: Duration = Duration::from_secs(3);

/// Responses up to this size need no budget. The limit on calls bounds their number.
const UNCOUNTED_BYTES_MAX: usize = 16 * 1024;

/// The source of the error for a response that does not fit. `call/` counts it, because encoders have no metrics.
#[derive(Debug, thiserror::Error)]
#[error("memory for responses is full")]
pub struct BudgetUsedUp;

impl BudgetUsedUp {
    pub fn is_cause_of(status: &Status) -> bool {
        std::error::Error::source(status).is_some_and(|source| source.is::<Self>())
    }
}

/// Before a response is encoded. A long read has waited for memory before it started.
pub fn check_memory(kind: ResponseKind) -> Result<(), Status> {
    check_below(kind, 1)
}

/// Fails if the responses of this kind use `factor` times their budget.
fn check_below(kind: ResponseKind, factor: usize) -> Result<(), Status> {
    let memory = rt::response_memory(kind);
    if kind == ResponseKind::LongRead || memory.used_bytes() / factor < memory.bytes_max() {
        return Ok(());
    }
    let mut status = Status::from(RequestError::Overloaded);
    status.set_source(Arc::new(BudgetUsedUp));
    Err(status)
}

/// Counts a small response while it waits for an async thread. Under a flood, reads are faster than those threads.
///
/// It is rejected only at twice the budget, so that large responses that are not read do not keep small ones out.
pub fn reserve_small(kind: ResponseKind, bytes: usize) -> Result<Reservation, Status> {
    if bytes <= UNCOUNTED_BYTES_MAX {
        return Ok(Reservation::default());
    }
    check_below(kind, 2)?;
    Ok(rt::response_memory(kind).reserve(bytes))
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

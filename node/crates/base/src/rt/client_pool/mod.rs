//! Threads for work that clients cause: reads of many or uncached rows, password hashes, conversions of large messages.
//!
//! The node's own blocking work (log, apply, snapshots) runs on other threads, see [`super::spawn_blocking`]. So
//! clients cannot delay it, however much they request. Steps and short reads have one thread less than the machine has
//! cores. Longer reads have as many again, with a low priority, so that Raft and P0 do not wait for a processor.
//!
//! ```text
//!   queue    rows a read may touch
//!   steps    -                       steps of longer work: history for watches, hashes, snapshots
//!   short    1,024
//!   medium   16,384
//!   large    262,144
//!   whole    any number              four at a time
//! ```
//!
//! - The number of rows is known only afterwards. So a read starts as a short one. At the limit it is stopped, and
//!   starts again in the next queue. The pool remembers the queue of each kind of read, so that few are repeated.
//! - A read pauses every few hundred rows. If work for its thread waits in queues before its own, that runs first.
//!   Of these queues, each gets at least half the share of the one before.
//! - A read whose caller is gone is stopped. One that has not started by its deadline is rejected.
//! - Under overload, a read that would wait too long is rejected at once (`rt/queue_delay.rs`). Reads beyond the short
//!   queue are P2: while shorter reads or writes are rejected, one of them waits in each queue.
//! - Finished responses count until they are sent. If they take too much memory, only short reads start.

use std::cell::Cell;
use std::io;
use std::sync::Arc;

use super::Instant;
use crate::types::{Priority, RequestClass};

#[cfg(madsim)]
mod inline;
mod scheduler;
mod submit;
#[cfg(madsim)]
mod tasks;
#[cfg(all(test, not(madsim)))]
mod tests;
#[cfg(not(madsim))]
mod threads;

#[cfg(madsim)]
use inline as backend;
#[cfg(not(madsim))]
use threads as backend;

pub use backend::{conversions, essential_reads, long_conversions, lookups, passwords, reads, response_memory};

/// Threads of [`lookups`]. They mostly wait for the disk, so their number does not depend on the cores.
pub const LOOKUP_THREADS: usize = 16;

/// Rows between two pauses.
const PAUSE_ROWS: u64 = if cfg!(madsim) { 8 } else { 256 };

/// Rows that a read of the short queue may touch.
const SHORT_ROWS_MAX: u64 = 1 << 10;

/// Each kind of large response has a share of the memory, so that stalled readers cost no writer its outcome, unless
/// the write has a long read itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum ResponseKind {
    /// The pool for reads starts no long read while this memory is full.
    LongRead,
    ShortRead,
    Write,
}

/// Work that was not done.
#[derive(Debug, thiserror::Error)]
pub enum NotRun {
    #[error("too much work is waiting")]
    Busy(Priority),
    /// It panicked, or there is no thread.
    #[error(transparent)]
    Failed(io::Error),
}

/// How a read identifies itself to its pool.
#[derive(Clone, Copy, Debug)]
pub struct ReadInfo {
    /// Reads of the same kind touch about as many rows. `None`: unknown.
    pub kind: Option<u64>,
    /// If it has not started by then, it is rejected.
    pub start_by: Instant,
    pub class: RequestClass,
    /// Whether the member rejects writes, so that it must reject P2 too.
    pub is_member_overloaded: bool,
}

impl ReadInfo {
    /// For a read that is not rejected before its deadline.
    pub fn essential(kind: Option<u64>, start_by: Instant) -> Self {
        Self { kind, start_by, class: RequestClass::Essential, is_member_overloaded: false }
    }
}

/// Counts as a read that waits in an overloaded queue, until it is dropped.
pub struct ReadPlace {
    _counted: Arc<()>,
}

/// One attempt of a read. The read must count its rows here, and end with the error.
pub struct ReadAttempt<'p> {
    rows_max: u64,
    rows: Cell<u64>,
    /// The rows at the last pause.
    paused_at: Cell<u64>,
    is_stopped: Cell<bool>,
    /// Called with the rows since the last pause. Returns whether to continue.
    pause: &'p dyn Fn(u64) -> bool,
}

/// The result of this attempt is ignored.
#[derive(Debug, thiserror::Error)]
#[error("read stopped")]
pub struct ReadStopped;

impl<'p> ReadAttempt<'p> {
    fn new(rows_max: u64, pause: &'p dyn Fn(u64) -> bool) -> Self {
        Self { rows_max, rows: Cell::new(0), paused_at: Cell::new(0), is_stopped: Cell::new(false), pause }
    }

    pub fn count_rows(&self, rows: u64) -> Result<(), ReadStopped> {
        self.rows.set(self.rows.get() + rows);
        if self.rows_since_pause() < PAUSE_ROWS { Ok(()) } else { self.take_pause() }
    }

    /// Whether it may have started while the memory for responses was full.
    pub fn is_short(&self) -> bool {
        self.rows_max <= SHORT_ROWS_MAX
    }

    #[cold]
    fn take_pause(&self) -> Result<(), ReadStopped> {
        if self.is_stopped.get() || self.rows.get() > self.rows_max || !(self.pause)(self.rows_since_pause()) {
            self.is_stopped.set(true);
            return Err(ReadStopped);
        }
        self.paused_at.set(self.rows.get());
        Ok(())
    }

    fn rows_since_pause(&self) -> u64 {
        self.rows.get() - self.paused_at.get()
    }

    fn is_stopped(&self) -> bool {
        self.is_stopped.get()
    }
}

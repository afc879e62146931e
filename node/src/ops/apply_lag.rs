//! Measures how long committed entries have been waiting for this member's state.
//!
//! The cause does not matter: a slow or hung disk of the state or the log, a slow link, a long replay.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::Ops;
use crate::rt;

/// The lag is counted in ticks, so that a process that was paused does not wake up as lagging.
const TICK: Duration = Duration::from_millis(100);
/// From this lag on, the member is lagging.
const LAGGING_TICKS: u64 = 10;
/// From this lag on, a leader transfers leadership. No longer lag is measured.
const STALLED_TICKS: u64 = 30;

#[derive(Debug, Default)]
pub(super) struct ApplyLag {
    ticks: AtomicU64,
    missing_entries: AtomicU64,
}

impl ApplyLag {
    pub fn is_lagging(&self) -> bool {
        self.ticks.load(Ordering::Relaxed) >= LAGGING_TICKS
    }

    /// Committed entries that the log lacks, if it is lagging too.
    pub fn missing_entries(&self) -> u64 {
        self.missing_entries.load(Ordering::Relaxed)
    }

    pub fn is_stalled(&self) -> bool {
        self.ticks.load(Ordering::Relaxed) >= STALLED_TICKS
    }
}

/// The commit indexes of the last ticks that are not applied yet, oldest first.
#[derive(Default)]
struct Backlog {
    indexes: VecDeque<u64>,
    is_lagging: bool,
}

impl Backlog {
    /// Returns the lag in ticks. It stays at [`LAGGING_TICKS`] until it is less than half of that, so that clients do
    /// not move back and forth.
    fn tick(&mut self, committed: u64, applied: u64) -> u64 {
        if self.indexes.len() as u64 == STALLED_TICKS {
            self.indexes.pop_front();
        }
        self.indexes.push_back(committed);
        self.indexes.retain(|index| *index > applied);
        let ticks = self.indexes.len() as u64;
        self.is_lagging = ticks >= if self.is_lagging { LAGGING_TICKS / 2 } else { LAGGING_TICKS };
        if self.is_lagging { ticks.max(LAGGING_TICKS) } else { ticks }
    }
}

pub async fn run(ops: Ops) {
    let (lag, mut backlog) = (&ops.inner.apply_lag, Backlog::default());
    let (mut log_backlog, mut disk_ticks) = (Backlog::default(), 0);
    loop {
        rt::sleep(TICK).await;
        let status = ops.status();
        let committed = status.committed_index.max(status.leader_committed_index);
        let is_log_lagging = log_backlog.tick(committed, status.last_log_index) >= LAGGING_TICKS;
        let missing = if is_log_lagging { committed.saturating_sub(status.last_log_index) } else { 0 };
        lag.missing_entries.store(missing, Ordering::Relaxed);
        // Raft learns of no commit while it waits for a vote to reach the disk.
        let is_disk_waiting = ops.replica().fsync_monitor().current_wait(rt::now()) >= TICK;
        disk_ticks = if is_disk_waiting { disk_ticks + 1 } else { 0 };
        lag.ticks.store(backlog.tick(committed, status.applied_index).max(disk_ticks), Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lag_is_the_age_of_the_oldest_entry_that_waits() {
        let mut backlog = Backlog::default();
        assert!((1..=100).all(|tick| backlog.tick(tick * 1000, (tick - 1) * 1000) == 1), "busy, but not late");
        let stuck: Vec<u64> = (1..=50).map(|tick| backlog.tick(100_000 + tick, 100_000)).collect();
        assert_eq!((stuck[0], stuck[9], stuck[49]), (1, LAGGING_TICKS, STALLED_TICKS));
        assert_eq!(backlog.tick(100_051, 100_045), LAGGING_TICKS, "six ticks are not enough to end it");
        assert_eq!(backlog.tick(100_052, 100_050), 2);
        assert_eq!(backlog.tick(100_052, 100_052), 0);
    }
}

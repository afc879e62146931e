//! Measures how long committed entries have been waiting for this member's state.
//!
//! The cause does not matter: a slow or hung disk of the state or the log, a slow link, a long replay.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_base::rt;

use super::TICK;
use crate::health::Health;

/// From this lag on, the member is lagging.
const LAGGING_TICKS: u64 = 10;
/// From this lag on, a leader transfers leadership. No longer lag is measured.
const STALLED_TICKS: u64 = 30;

#[derive(Debug, Default)]
pub struct ApplyLag {
    ticks: AtomicU64,
    /// The entry that a lagging log must reach, otherwise 0.
    needed_index: AtomicU64,
}

impl ApplyLag {
    pub fn is_lagging(&self) -> bool {
        self.ticks.load(Ordering::Relaxed) >= LAGGING_TICKS
    }

    pub fn is_stalled(&self) -> bool {
        self.ticks.load(Ordering::Relaxed) >= STALLED_TICKS
    }
}

impl Health {
    /// Whether another member lacks the entry that this lagging one waits for. It reports no lag in its first second
    /// after a pause or a start, but would be no faster.
    pub fn shares_lag(&self, applied_index: u64) -> bool {
        let own = self.member.status();
        self.apply_lag.is_lagging() && (applied_index..own.committed_index).contains(&own.applied_index)
    }

    /// Entries that the log needs before it can acknowledge new ones, if it has lacked some for a second.
    pub fn missing_entries(&self) -> u64 {
        // With the present end of the log, because a snapshot may have been installed since the last tick.
        match self.apply_lag.needed_index.load(Ordering::Relaxed) {
            0 => 0,
            needed => needed.saturating_sub(self.member.status().last_log_index),
        }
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

#[derive(Default)]
pub(super) struct ApplyLagDetector {
    backlog: Backlog,
    log_backlog: Backlog,
    disk_ticks: u64,
}

impl ApplyLagDetector {
    pub fn tick(&mut self, health: &Health) {
        let (lag, replica, status) = (&health.apply_lag, health.member.replica(), health.member.status());
        // A leader sends no commit index before its first commit, and that commit may be waiting for this member.
        let new_leader = status.leader.filter(|_| replica.awaits_first_commit()).and_then(|id| health.view.report(id));
        let (leader_last, leader_applied) = new_leader
            .map(|report| report.status)
            .filter(|leader| leader.raft_term == status.term && leader.leader == leader.member_id)
            .map_or((0, 0), |leader| (leader.last_index, leader.applied_index));
        let committed = status.committed_index.max(status.leader_committed_index).max(leader_applied);
        let needed = committed.max(leader_last);
        let is_log_lagging = self.log_backlog.tick(needed, status.last_log_index) >= LAGGING_TICKS;
        lag.needed_index.store(if is_log_lagging { needed } else { 0 }, Ordering::Relaxed);
        // Raft learns of no commit while it waits for a vote to reach the disk.
        let is_disk_waiting = replica.fsync_monitor().current_wait(rt::now()) >= TICK;
        self.disk_ticks = if is_disk_waiting { self.disk_ticks + 1 } else { 0 };
        lag.ticks.store(self.backlog.tick(committed, status.applied_index).max(self.disk_ticks), Ordering::Relaxed);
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

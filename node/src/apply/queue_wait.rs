//! How long committed entries wait until their apply begins. The leader paces its entries by it
//! (`requests/admission/pacer.rs`).

use std::collections::VecDeque;
use std::time::Duration;

use holdfast_base::rt::Instant;

/// Further commits are counted as part of the last one.
const COMMITS_MAX: usize = 1024;

#[derive(Debug, Default)]
pub(super) struct QueueWait {
    /// The index after the entries of each commit that waits, and its time.
    commits: VecDeque<(u64, Instant)>,
    /// Of the entries that are being applied.
    current: Duration,
}

impl QueueWait {
    /// The entries before `end` are committed.
    pub fn record_commit(&mut self, end: u64, now: Instant) {
        match self.commits.get_mut(COMMITS_MAX - 1) {
            Some((last_end, _)) => *last_end = end,
            None => self.commits.push_back((end, now)),
        }
    }

    /// The apply of the next entries, those before `end`, begins.
    pub fn record_start(&mut self, end: u64, now: Instant) {
        self.current = self.oldest(now);
        self.remove_before(end);
    }

    /// Apply has stopped at `next`, which may be after a snapshot.
    pub fn record_stop(&mut self, next: u64) {
        self.current = Duration::ZERO;
        self.remove_before(next);
    }

    /// Grows while apply is stuck.
    pub fn get(&self, now: Instant) -> Duration {
        self.current.max(self.oldest(now))
    }

    fn oldest(&self, now: Instant) -> Duration {
        self.commits.front().map_or(Duration::ZERO, |(_, at)| now - *at)
    }

    fn remove_before(&mut self, end: u64) {
        self.commits.drain(..self.commits.partition_point(|(commit_end, _)| *commit_end <= end));
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use holdfast_base::rt;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn wait_ends_when_apply_begins() {
        let (mut wait, start) = (QueueWait::default(), rt::now());
        wait.record_commit(10, start);
        wait.record_start(10, start + MS);
        assert_eq!(wait.get(start + 50 * MS), MS, "a costly entry is no backlog");
        wait.record_commit(12, start + 50 * MS);
        wait.record_start(11, start + 60 * MS);
        assert_eq!(wait.get(start + 80 * MS), 30 * MS, "entry 11 still waits");
        wait.record_stop(12);
        assert_eq!(wait.get(start + 90 * MS), Duration::ZERO);
    }

    #[test]
    fn paused_apply_takes_bounded_memory() {
        let (mut wait, start) = (QueueWait::default(), rt::now());
        (1..=5000).for_each(|end| wait.record_commit(end, start));
        assert_eq!(wait.commits.len(), COMMITS_MAX);
        wait.record_stop(4999);
        assert_eq!(wait.get(start + MS), MS);
    }
}

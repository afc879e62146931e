//! Measures how long the flusher waits for the Raft log's disk.
//!
//! On a hung disk, no call returns, so none fails. `health/` polls the time since the current
//! call began.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt::{self, RecentTimes};
use parking_lot::Mutex;

/// The longest wait is kept for one to two times this long.
const PERIOD_S: u64 = 10;

/// Cheap to clone; clones share the state.
#[derive(Clone, Debug, Default)]
pub struct FsyncMonitor {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Debug, Default)]
struct Inner {
    busy_since: Option<rt::Instant>,
    waits: RecentTimes<PERIOD_S>,
}

impl FsyncMonitor {
    /// Called before a disk call.
    pub fn begin(&self, now: rt::Instant) {
        self.inner.lock().busy_since = Some(now);
    }

    /// Called after a disk call.
    pub fn end(&self, now: rt::Instant) {
        let mut inner = self.inner.lock();
        if let Some(since) = inner.busy_since.take() {
            inner.waits.record(now - since, now);
        }
    }

    /// Duration of the current disk call; zero if there is none.
    pub fn current_wait(&self, now: rt::Instant) -> Duration {
        self.inner.lock().busy_since.map_or(Duration::ZERO, |since| now - since)
    }

    /// The longest recent wait, including the current one.
    pub fn recent_max(&self, now: rt::Instant) -> Duration {
        let waiting = self.current_wait(now);
        self.inner.lock().waits.longest(now).unwrap_or_default().max(waiting)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn current_and_recent_waits_are_reported() {
        let wait = FsyncMonitor::default();
        let start = rt::now();
        let at = |ms| start + Duration::from_millis(ms);
        assert_eq!(wait.current_wait(at(0)), Duration::ZERO);
        wait.begin(at(0));
        assert_eq!(wait.current_wait(at(700)), Duration::from_millis(700));
        assert_eq!(wait.recent_max(at(700)), Duration::from_millis(700));
        wait.end(at(800));
        assert_eq!(wait.current_wait(at(900)), Duration::ZERO);
        assert_eq!(wait.recent_max(at(9_000)), Duration::from_millis(800));
        wait.begin(at(11_000));
        wait.end(at(11_005));
        assert_eq!(wait.recent_max(at(12_000)), Duration::from_millis(800));
        wait.begin(at(22_000));
        wait.end(at(22_005));
        assert_eq!(wait.recent_max(at(23_000)), Duration::from_millis(5));
    }
}

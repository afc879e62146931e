//! Measures how long the flusher waits for the Raft log's disk.
//!
//! On a hung disk, no call returns, so none fails. `health/` polls the time since the current
//! call began.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use parking_lot::Mutex;

/// The longest wait is kept for one to two times this long.
const WINDOW: Duration = Duration::from_secs(10);

/// Cheap to clone; clones share the state.
#[derive(Clone, Debug, Default)]
pub struct FsyncMonitor {
    inner: Arc<Mutex<Inner>>,
}

#[derive(Debug, Default)]
struct Inner {
    busy_since: Option<rt::Instant>,
    /// Start of the window, and the longest wait in this window and the previous one.
    window: Option<rt::Instant>,
    longest: Duration,
    longest_before: Duration,
}

impl FsyncMonitor {
    /// Called before a disk call.
    pub fn begin(&self, now: rt::Instant) {
        self.inner.lock().busy_since = Some(now);
    }

    /// Called after a disk call.
    pub fn end(&self, now: rt::Instant) {
        let mut inner = self.inner.lock();
        inner.roll_window(now);
        if let Some(since) = inner.busy_since.take() {
            inner.longest = inner.longest.max(now - since);
        }
    }

    /// Duration of the current disk call; zero if there is none.
    pub fn current_wait(&self, now: rt::Instant) -> Duration {
        self.inner.lock().busy_since.map_or(Duration::ZERO, |since| now - since)
    }

    /// The longest wait in the last one to two windows, including the current one.
    pub fn recent_max(&self, now: rt::Instant) -> Duration {
        let waiting = self.current_wait(now);
        let mut inner = self.inner.lock();
        inner.roll_window(now);
        inner.longest.max(inner.longest_before).max(waiting)
    }
}

impl Inner {
    fn roll_window(&mut self, now: rt::Instant) {
        let started = *self.window.get_or_insert(now);
        if now - started >= WINDOW {
            // After two windows without a call, the previous value has expired too.
            let is_recent = now - started < 2 * WINDOW;
            let longest = std::mem::take(&mut self.longest);
            self.longest_before = if is_recent { longest } else { Duration::ZERO };
            self.window = Some(now);
        }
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

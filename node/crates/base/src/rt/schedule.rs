//! When work runs again: after a fixed interval, or after a delay that grows while the work keeps failing.

use std::time::Duration;

use super::{Instant, now, sleep};

/// Runs `job` for ever, each time after a pause of `interval`. So runs never overlap, and a process that was paused
/// does not make up for those that it has missed.
///
/// Write the job as `async move ||`: rustc cannot prove `Send` for an async closure that borrows.
pub async fn every(interval: Duration, mut job: impl AsyncFnMut()) {
    loop {
        sleep(interval).await;
        job().await;
    }
}

/// Delays that double up to a maximum: 1 s, 2 s, 4 s, 5 s, 5 s for `Backoff::new(1 s, 5 s)`.
#[derive(Clone, Debug)]
pub struct Backoff {
    first: Duration,
    max: Duration,
    next: Duration,
    due_at: Option<Instant>,
}

impl Backoff {
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { first, max, next: first, due_at: None }
    }

    pub fn next_delay(&mut self) -> Duration {
        let delay = self.next;
        self.next = delay.saturating_mul(2).min(self.max);
        delay
    }

    /// Sleeps for the next delay.
    pub async fn wait(&mut self) {
        sleep(self.next_delay()).await;
    }

    /// Starts the next delay, for a loop that has other work meanwhile. See [`Backoff::is_due`].
    pub fn postpone(&mut self) {
        self.due_at = Some(now() + self.next_delay());
    }

    pub fn is_due(&self) -> bool {
        self.due_at.is_none_or(|at| now() >= at)
    }

    pub fn reset(&mut self) {
        *self = Self::new(self.first, self.max);
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    #[test]
    fn delays_double_up_to_the_maximum_until_a_reset() {
        let mut backoff = Backoff::new(SECOND, 5 * SECOND);
        assert_eq!([(); 5].map(|()| backoff.next_delay().as_secs()), [1, 2, 4, 5, 5]);
        backoff.reset();
        assert_eq!(backoff.next_delay(), SECOND);
    }

    #[tokio::test(start_paused = true)]
    async fn postponed_work_is_due_after_its_delay() {
        let mut backoff = Backoff::new(SECOND, 5 * SECOND);
        assert!(backoff.is_due());
        backoff.postpone();
        assert!(!backoff.is_due());
        sleep(SECOND).await;
        assert!(backoff.is_due());
    }
}

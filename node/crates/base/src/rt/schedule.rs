//! When work runs again: after a fixed interval, or after a delay that grows while the work keeps failing.

use std::time::Duration;

use super::{Instant, backend, now, sleep};

/// Periodic work wakes at multiples of this, so that an idle process wakes once for all of it.
const TICK: Duration = Duration::from_millis(100);

/// The pause between two runs of periodic work: `interval`, changed by at most 50 ms so that it ends at a tick.
pub fn periodic_pause(interval: Duration) -> Duration {
    pause_to_tick(interval, backend::since_origin())
}

fn pause_to_tick(interval: Duration, now: Duration) -> Duration {
    if interval < TICK {
        return interval;
    }
    let latest = interval.saturating_add(TICK / 2);
    latest - Duration::from_nanos(((now.as_nanos() + latest.as_nanos()) % TICK.as_nanos()) as u64)
}

/// Runs `job` for ever, each time after a [`periodic_pause`]. So runs never overlap, and a process that was paused
/// does not make up for those that it has missed.
///
/// Write the job as `async move ||`: rustc cannot prove `Send` for an async closure that borrows.
pub async fn every(interval: Duration, mut job: impl AsyncFnMut()) {
    loop {
        sleep(periodic_pause(interval)).await;
        job().await;
    }
}

/// Delays that double up to a maximum: 1 s, 2 s, 4 s, 5 s, 5 s for `Backoff::new(1 s, 5 s)`.
///
/// No crate does this for us, because the simulator must control time and chance.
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
    fn pauses_end_at_the_nearest_tick() {
        let ms = Duration::from_millis;
        let cases = [(100, 0), (100, 203), (100, 260), (1000, 7), (20, 7)];
        let pauses = cases.map(|(interval, now)| pause_to_tick(ms(interval), ms(now)).as_millis());
        assert_eq!(pauses, [100, 97, 140, 993, 20]);
    }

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

//! Bounds the time that requests wait in a queue, after CoDel (Nichols and Jacobson, "Controlling Queue Delay", 2012).
//!
//! A queue that drains again is a burst, and nothing is rejected. A queue in which every request has waited too long
//! for a whole interval is overload. Then a request that would wait too long is rejected on arrival, when it is cheap.
//! A flood is overload sooner: as soon as the queue is so long that a new request would miss its deadline.
//!
//! A request with a far deadline is rejected only if it would wait for most of its timeout. Most etcd clients do not
//! repeat a rejected request, so a late answer is better for them.

use std::time::Duration;

use super::Instant;

/// How long all requests must have waited too long.
const INTERVAL: Duration = Duration::from_secs(1);
/// Overload ends after this time without a rejection.
const CALM_TIME: Duration = Duration::from_secs(1);
/// The rate is measured over at least this time.
const RATE_WINDOW: Duration = Duration::from_millis(250);
/// The time and the starts from which the rate of a late queue is known.
const FLOOD_TIME_MIN: Duration = Duration::from_millis(100);
const FLOOD_STARTS_MIN: u32 = 16;
/// A longer timeout is a far deadline.
const NEAR_TIMEOUT_MAX: Duration = Duration::from_secs(2);
/// This many requests may always wait, so that the server does not run idle.
const WAITING_MIN: usize = 2;

/// When a request entered the queue, and when its caller gives up.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    pub since: Instant,
    pub deadline: Instant,
}

impl Wait {
    pub fn timeout(self) -> Duration {
        if self.deadline > self.since { self.deadline - self.since } else { Duration::ZERO }
    }

    pub fn has_far_deadline(self) -> bool {
        self.far_wait_max().is_some()
    }

    /// How long a request with a far deadline may wait under overload. The rest is for the work itself.
    fn far_wait_max(self) -> Option<Duration> {
        (self.timeout() > NEAR_TIMEOUT_MAX).then(|| self.timeout() / 4 * 3)
    }
}

/// Consecutive requests that have waited too long.
#[derive(Clone, Copy, Debug)]
struct LateRun {
    first: Instant,
    last: Instant,
    count: u32,
}

#[derive(Debug)]
pub struct CoDel {
    target: Duration,
    late: Option<LateRun>,
    overloaded_until: Option<Instant>,
    /// The start of the current window, and the requests started in it.
    window: Option<(Instant, u32)>,
    /// Between two starts, in the last window.
    start_interval: Duration,
}

impl CoDel {
    pub fn new(target: Duration) -> Self {
        Self { target, late: None, overloaded_until: None, window: None, start_interval: Duration::ZERO }
    }

    pub fn is_overloaded(&self, now: Instant) -> bool {
        self.overloaded_until.is_some_and(|until| now < until)
    }

    /// Whether a new request may wait behind `waiting` others.
    pub fn admits(&mut self, wait: Wait, waiting: usize) -> bool {
        let is_too_long = match wait.far_wait_max() {
            Some(wait_max) => self.is_flooded(wait_max, waiting),
            None => {
                let expected = self.start_interval.saturating_mul(u32::try_from(waiting).unwrap_or(u32::MAX));
                (self.is_overloaded(wait.since) || self.is_flooded(wait.timeout(), waiting))
                    && expected > self.tolerance(wait)
            }
        };
        if !is_too_long || waiting < WAITING_MIN {
            return true;
        }
        self.overloaded_until = Some(wait.since + CALM_TIME);
        false
    }

    /// Whether the request at the head of the queue may start. Under overload, one that has waited far too long may
    /// not, because its caller would get the answer too late.
    pub fn starts(&mut self, wait: Wait, now: Instant) -> bool {
        let (waited, tolerance) = (now - wait.since, self.tolerance(wait));
        if waited <= tolerance {
            self.late = None;
        } else {
            self.record_late(now);
            if self.is_overloaded(now) && waited > wait.far_wait_max().unwrap_or(2 * tolerance) {
                return false;
            }
        }
        let (start, started) = self.window.get_or_insert((now, 0));
        *started += 1;
        if now - *start >= RATE_WINDOW {
            self.start_interval = (now - *start) / *started;
            self.window = Some((now, 0));
        }
        true
    }

    /// Whether a request may go on waiting. For a queue in which nothing starts for seconds, so that [`Self::starts`]
    /// would notice the overload too late.
    pub fn keeps(&mut self, wait: Wait, now: Instant) -> bool {
        if now - wait.since <= wait.far_wait_max().unwrap_or(2 * self.tolerance(wait) + INTERVAL) {
            return true;
        }
        self.overloaded_until = Some(now + CALM_TIME);
        self.start_interval = self.start_interval.max(self.target);
        false
    }

    /// For a request whose deadline passed in the queue.
    pub fn record_late(&mut self, now: Instant) {
        let late = self.late.get_or_insert(LateRun { first: now, last: now, count: 0 });
        (late.last, late.count) = (now, late.count.saturating_add(1));
        if now - late.first >= INTERVAL {
            self.overloaded_until = Some(now + CALM_TIME);
        }
    }

    /// Whether the queue will be late for a whole interval, and a new request would wait longer than `limit`.
    fn is_flooded(&self, limit: Duration, waiting: usize) -> bool {
        self.late.is_some_and(|LateRun { first, last, count }| {
            let is_measured = last - first >= FLOOD_TIME_MIN && count >= FLOOD_STARTS_MIN;
            is_measured && (last - first).mul_f64(waiting as f64 / f64::from(count)) > limit.max(INTERVAL)
        })
    }

    /// Leaves most of a short timeout for the work itself.
    fn tolerance(&self, wait: Wait) -> Duration {
        self.target.min(wait.timeout() / 3)
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    const TARGET: Duration = Duration::from_millis(250);

    #[derive(Default)]
    struct Served {
        in_time: usize,
        /// Including those that timed out.
        rejected: usize,
        timed_out: usize,
        longest_wait: Duration,
    }

    /// A server that takes 1 ms for each request. Counts from the millisecond `counted_from` on.
    fn serve(arrivals: impl Fn(u64) -> usize, timeout: Duration, counted_from: u64, end: u64) -> Served {
        let (start, mut delay, mut queue) = (crate::rt::now(), CoDel::new(TARGET), VecDeque::new());
        let mut served = Served::default();
        for ms in 0..end {
            let now = start + Duration::from_millis(ms);
            if ms == counted_from {
                served = Served::default();
            }
            for wait in std::iter::repeat_n(Wait { since: now, deadline: now + timeout }, arrivals(ms)) {
                if delay.admits(wait, queue.len()) { queue.push_back(wait) } else { served.rejected += 1 }
            }
            while let Some(wait) = queue.pop_front() {
                if wait.deadline <= now {
                    delay.record_late(now);
                    served.timed_out += 1;
                } else if delay.starts(wait, now) {
                    served.in_time += usize::from(now + timeout / 4 <= wait.deadline);
                    served.longest_wait = served.longest_wait.max(now - wait.since);
                    break;
                }
                served.rejected += 1;
            }
        }
        served
    }

    #[test]
    fn burst_that_drains_is_not_rejected() {
        let served = serve(|ms| if ms % 3000 == 0 { 1200 } else { 0 }, Duration::from_secs(5), 0, 9000);
        assert_eq!((served.in_time, served.rejected), (3600, 0));
    }

    #[test]
    fn overload_keeps_goodput_and_bounds_the_wait() {
        for (load, timeout_ms) in [(2, 2000), (10, 2000), (10, 1000), (10, 90)] {
            let served = serve(|_| load, Duration::from_millis(timeout_ms), 3000, 8000);
            assert_eq!(served.in_time, 5000, "load {load}, timeout {timeout_ms} ms");
            assert!(served.longest_wait <= TARGET * 11 / 10, "{:?}", served.longest_wait);
        }
    }

    #[test]
    fn request_with_a_far_deadline_waits_while_it_can_be_served_in_time() {
        let served = serve(|ms| if ms < 5000 { 3 } else { 0 }, Duration::from_secs(30), 0, 15_000);
        assert_eq!((served.in_time, served.rejected), (15_000, 0));
        let served = serve(|_| 10, Duration::from_secs(5), 10_000, 20_000);
        assert!(served.in_time >= 9900 && served.timed_out == 0, "{} in time", served.in_time);
    }

    #[test]
    fn flood_is_rejected_before_its_first_requests_time_out() {
        for load in [5, 10, 100] {
            let served = serve(|_| load, Duration::from_secs(1), 0, 3000);
            assert_eq!((served.in_time, served.timed_out), (3000, 0), "load {load}");
        }
    }

    #[test]
    fn rejections_end_with_the_overload() {
        let arrivals = |ms| if ms < 5000 { 10 } else { usize::from(ms == 7000) * 1000 };
        let served = serve(arrivals, Duration::from_secs(2), 5000, 9000);
        assert_eq!(served.rejected, 0);
    }
}

//! Finds the smallest number of concurrent writes that keeps the apply thread busy.
//!
//! The signal is the time that apply takes, not the latency of a whole write. Syncs and round trips are shared by all
//! writes of a batch, so fewer writes would make a slow disk or a far zone only slower. Every member applies every
//! write, so all see the same signal. Additive increase and multiplicative decrease give them equal shares (Chiu and
//! Jain, 1989).

use std::time::Duration;

use crate::rt::Instant;

const LIMIT_MIN: usize = 2;
/// Also the limit after a calm time. The cost of a sudden flood is not known before its first writes are applied.
const LIMIT_INITIAL: usize = 16;
/// The limit falls at most this often.
const WINDOW: Duration = Duration::from_millis(100);
/// Shares of the time in which apply worked.
const SATURATED: f64 = 0.95;
const MOSTLY_IDLE: f64 = 0.5;
/// A round whose writes took less in apply was cheap.
const CHEAP_ROUND: Duration = Duration::from_millis(5);

#[derive(Debug)]
pub struct AdaptiveLimit {
    limit: usize,
    limit_max: usize,
    window: Period,
    /// Ends when as many writes as the limit have finished.
    round: Period,
    /// Of the last window. The writes of a batch finish together, so the start of a window looks idle.
    last_utilization: f64,
}

#[derive(Clone, Copy, Debug)]
struct Period {
    start: Instant,
    /// The total time of apply at the start.
    apply_time: Duration,
    finished: usize,
    running_max: usize,
}

impl Period {
    fn new(start: Instant, apply_time: Duration) -> Self {
        Self { start, apply_time, finished: 0, running_max: 0 }
    }

    fn utilization(&self, now: Instant, apply_time: Duration) -> f64 {
        apply_time.saturating_sub(self.apply_time).div_duration_f64((now - self.start).max(Duration::from_micros(1)))
    }
}

impl AdaptiveLimit {
    pub fn new(limit_max: usize, now: Instant, apply_time: Duration) -> Self {
        let period = Period::new(now, apply_time);
        Self { limit: LIMIT_INITIAL.min(limit_max), limit_max, window: period, round: period, last_utilization: 0.0 }
    }

    pub fn get(&self) -> usize {
        self.limit
    }

    /// After a write, which was one of `running`. `apply_time` returns the total time of apply.
    pub fn record_finished(&mut self, running: usize, now: Instant, apply_time: impl FnOnce() -> Duration) {
        for period in [&mut self.window, &mut self.round] {
            period.finished += 1;
            period.running_max = period.running_max.max(running);
        }
        let is_window_over = now - self.window.start >= WINDOW;
        if !is_window_over && self.round.finished < self.limit {
            return;
        }
        let apply_time = apply_time();
        let limit = if is_window_over { self.after_window(now, apply_time) } else { self.after_round(now, apply_time) };
        self.limit = limit.max(LIMIT_MIN).min(self.limit_max);
        self.round = Period::new(now, apply_time);
        if is_window_over {
            self.last_utilization = self.window.utilization(now, apply_time);
            self.window = self.round;
        }
    }

    /// Slow start: a burst of cheap writes needs large batches within a few round trips.
    fn after_round(&self, now: Instant, apply_time: Duration) -> usize {
        let is_cheap = apply_time.saturating_sub(self.round.apply_time) < CHEAP_ROUND
            && self.window.utilization(now, apply_time).max(self.last_utilization) < MOSTLY_IDLE;
        if is_cheap && self.round.running_max >= self.limit { self.limit * 2 } else { self.limit }
    }

    fn after_window(&self, now: Instant, apply_time: Duration) -> usize {
        let utilization = self.window.utilization(now, apply_time);
        let is_reached = self.window.running_max >= self.limit;
        // Of the time of a window. It is longer if writes are slow, or were rare.
        let share = WINDOW.div_duration_f64(now - self.window.start);
        if utilization >= SATURATED {
            // More writes than finish in a window only wait in the log.
            (self.limit * 9 / 10).min((self.window.finished as f64 * share) as usize)
        } else if utilization >= MOSTLY_IDLE {
            self.limit + usize::from(is_reached) * (1 + self.limit / 16)
        } else if !is_reached {
            LIMIT_INITIAL.max(2 * self.window.running_max)
        } else if apply_time.saturating_sub(self.window.apply_time) < WINDOW / 2 {
            self.limit * 2
        } else {
            // An idle time before costly writes has lowered the utilization.
            self.limit
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    /// Batches that are as large as the limit allows. Returns the last limit, and the share of time in apply.
    fn settle(limit: &mut AdaptiveLimit, round_trip: Duration, cost: Duration) -> (usize, f64) {
        let (mut now, mut apply_time) = (limit.window.start, limit.window.apply_time);
        let mut halfway = (now, apply_time);
        for round in 0..400 {
            let batch = limit.get();
            apply_time += cost * batch as u32;
            now += round_trip + cost * batch as u32;
            (1..=batch).rev().for_each(|running| limit.record_finished(running, now, || apply_time));
            halfway = if round == 200 { (now, apply_time) } else { halfway };
        }
        (limit.get(), (apply_time - halfway.1).div_duration_f64(now - halfway.0))
    }

    fn new_limit() -> AdaptiveLimit {
        AdaptiveLimit::new(2048, crate::rt::now(), Duration::ZERO)
    }

    #[test]
    fn costly_writes_lower_the_limit_and_keep_apply_busy() {
        let (limit, utilization) = settle(&mut new_limit(), Duration::from_millis(1), Duration::from_millis(1));
        assert!(limit <= 25 && utilization >= 0.9, "limit {limit}, utilization {utilization}");
    }

    #[test]
    fn first_round_of_a_flood_doubles_the_limit_only_if_it_was_cheap() {
        for (cost_us, expected) in [(10, 2 * LIMIT_INITIAL), (5000, LIMIT_INITIAL)] {
            let (mut limit, apply_time) = (new_limit(), Duration::from_micros(cost_us) * LIMIT_INITIAL as u32);
            let now = limit.window.start + Duration::from_millis(1) + apply_time;
            (1..=LIMIT_INITIAL).rev().for_each(|running| limit.record_finished(running, now, || apply_time));
            assert_eq!(limit.get(), expected, "{cost_us} us");
        }
    }

    #[test]
    fn slow_syncs_do_not_lower_the_limit() {
        let mut limit = new_limit();
        settle(&mut limit, Duration::from_millis(1), Duration::from_millis(1));
        assert_eq!(settle(&mut limit, Duration::from_millis(200), Duration::from_micros(10)).0, 2048);
    }
}

//! The gaps between events that are expected at a constant interval.

use std::time::{Duration, Instant};

/// A gap is an outage if it exceeds the interval by more than this. Less is the usual spread of latencies.
pub const LATENESS_MAX: Duration = Duration::from_millis(50);

#[derive(Clone, Copy, Debug)]
pub(super) struct Gaps {
    interval: Duration,
    last_event: Instant,
    pub longest: Duration,
    /// Of all outages, each without the interval.
    pub outage_sum: Duration,
}

impl Gaps {
    pub fn new(now: Instant, interval: Duration) -> Self {
        Self { interval, last_event: now, longest: Duration::ZERO, outage_sum: Duration::ZERO }
    }

    /// With the current gap ended by an event.
    pub fn ended_at(mut self, now: Instant) -> Self {
        let gap = now - self.last_event;
        self.last_event = now;
        self.longest = self.longest.max(gap);
        if gap > self.interval + LATENESS_MAX {
            self.outage_sum += gap - self.interval;
        }
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_late_events_count_as_outages() {
        let (start, ms) = (Instant::now(), Duration::from_millis);
        let events = [20, 90, 161, 162, 662].map(|at| start + ms(at));
        let gaps = events.into_iter().fold(Gaps::new(start, ms(20)), Gaps::ended_at);
        assert_eq!(gaps.longest, ms(500));
        assert_eq!(gaps.outage_sum, ms(51 + 480));
    }
}

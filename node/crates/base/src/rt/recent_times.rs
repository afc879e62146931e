//! The shortest and the longest of recent times.

use std::time::Duration;

use super::Instant;

/// Keeps the times of the last two periods that had any. A period begins with a time, and has `PERIOD_S` seconds.
#[derive(Debug, Default)]
pub struct RecentTimes<const PERIOD_S: u64> {
    /// The newest first.
    periods: [Option<Period>; 2],
}

#[derive(Clone, Copy, Debug)]
struct Period {
    start: Instant,
    shortest: Duration,
    longest: Duration,
}

impl<const PERIOD_S: u64> RecentTimes<PERIOD_S> {
    const PERIOD: Duration = Duration::from_secs(PERIOD_S);

    pub fn record(&mut self, time: Duration, now: Instant) {
        match &mut self.periods[0] {
            Some(Period { start, shortest, longest }) if now - *start < Self::PERIOD => {
                (*shortest, *longest) = (time.min(*shortest), time.max(*longest));
            }
            _ => self.periods = [Some(Period { start: now, shortest: time, longest: time }), self.periods[0]],
        }
    }

    /// Measures a link, as in BBR (Cardwell et al., 2016). An average would include the waits of a busy member. It does
    /// not expire, because an idle link keeps its length.
    pub fn shortest(&self) -> Option<Duration> {
        self.periods.iter().flatten().map(|period| period.shortest).min()
    }

    /// A time counts for one to two periods.
    pub fn longest(&self, now: Instant) -> Option<Duration> {
        let recent = self.periods.iter().flatten().filter(|period| now - period.start < 2 * Self::PERIOD);
        recent.map(|period| period.longest).max()
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn only_the_longest_time_expires_without_newer_ones() {
        let (mut times, start, ms) = (RecentTimes::<1>::default(), crate::rt::now(), Duration::from_millis);
        for (time, at) in [(1, 0), (9, 500), (5, 1000)] {
            times.record(ms(time), start + ms(at));
        }
        let longest = [1999, 2000, 3000].map(|at| times.longest(start + ms(at)));
        assert_eq!((times.shortest(), longest), (Some(ms(1)), [Some(ms(9)), Some(ms(5)), None]));
        times.record(ms(7), start + ms(60_000));
        assert_eq!(times.shortest(), Some(ms(5)));
    }
}

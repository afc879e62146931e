//! The shortest of recent times.

use std::time::Duration;

use super::Instant;

/// A time is forgotten after one or two of these in which there were others.
const PERIOD: Duration = Duration::from_secs(1);

/// Measures a link, as in BBR (Cardwell et al., 2016). An average would include the waits of a busy member.
#[derive(Debug, Default)]
pub struct RecentMin {
    period_start: Option<Instant>,
    /// In the current period, and in the last one before it that had a time.
    shortest: [Option<Duration>; 2],
}

impl RecentMin {
    pub fn record(&mut self, time: Duration, now: Instant) {
        if self.period_start.is_none_or(|start| now - start >= PERIOD) {
            (self.period_start, self.shortest) = (Some(now), [None, self.shortest[0]]);
        }
        self.shortest[0] = Some(self.shortest[0].map_or(time, |shortest| shortest.min(time)));
    }

    pub fn get(&self) -> Option<Duration> {
        self.shortest.into_iter().flatten().min()
    }
}

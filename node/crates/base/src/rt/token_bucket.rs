//! A rate with a burst of one second.

use std::time::Duration;

use crate::rt::Instant;

/// The longest time that one large response keeps a tenant out.
const DEBT_S_MAX: f64 = 60.0;

/// May go into debt, because the size of a response is known only after it was admitted.
#[derive(Debug)]
pub struct TokenBucket {
    /// 0: no limit.
    per_s: f64,
    tokens: f64,
    filled_at: Instant,
}

impl TokenBucket {
    pub fn new(per_s: u64, now: Instant) -> Self {
        Self { per_s: per_s as f64, tokens: per_s as f64, filled_at: now }
    }

    /// How long it takes until there is a token. `None` if there is one.
    pub fn time_to_token(&mut self, now: Instant) -> Option<Duration> {
        self.time_to(1.0, now)
    }

    /// The same until half of the burst is available.
    pub fn time_to_surplus(&mut self, now: Instant) -> Option<Duration> {
        self.time_to(self.per_s / 2.0, now)
    }

    fn time_to(&mut self, tokens: f64, now: Instant) -> Option<Duration> {
        if now > self.filled_at {
            self.tokens = (self.tokens + (now - self.filled_at).as_secs_f64() * self.per_s).min(self.per_s);
            self.filled_at = now;
        }
        (self.per_s > 0.0 && self.tokens < tokens).then(|| Duration::from_secs_f64((tokens - self.tokens) / self.per_s))
    }

    pub fn take(&mut self, tokens: usize) {
        self.tokens = (self.tokens - tokens as f64).max(1.0 - self.per_s * DEBT_S_MAX);
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn bucket_allows_one_burst_and_then_its_rate() {
        let start = crate::rt::now();
        let mut bucket = TokenBucket::new(100, start);
        let mut take_all = |ms| {
            let now = start + Duration::from_millis(ms);
            std::iter::from_fn(|| bucket.time_to_token(now).is_none().then(|| bucket.take(1))).count()
        };
        assert_eq!([take_all(0), take_all(500), take_all(60_000)], [100, 50, 100]);
    }

    #[test]
    fn debt_is_paid_before_the_next_token() {
        let now = crate::rt::now();
        let (mut limited, mut unlimited) = (TokenBucket::new(100, now), TokenBucket::new(0, now));
        limited.take(399);
        unlimited.take(399);
        assert_eq!([limited.time_to_token(now), unlimited.time_to_token(now)], [Some(Duration::from_secs(3)), None]);
        assert_eq!(limited.time_to_surplus(now), Some(Duration::from_millis(3490)));
        limited.take(usize::MAX);
        assert_eq!(limited.time_to_token(now), Some(Duration::from_secs(60)));
    }
}

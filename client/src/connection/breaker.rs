//! The circuit breaker of one endpoint.
//!
//! ```text
//!             failure            the open time has passed
//!   Closed ------------> Open -----------------------------> HalfOpen: one request, the probe, is allowed
//!      ^                   ^--- failure: twice the time ------- |
//!      +------------------------ any response ------------------+
//! ```
//!
//! One failure opens the breaker: every other member can serve the request, so a false alarm costs little.

use std::time::Duration;

use crate::rt::Instant;

const OPEN_TIME_MIN: Duration = Duration::from_millis(200);
const OPEN_TIME_MAX: Duration = Duration::from_secs(5);
/// After this time without a result, another probe is allowed: the caller of the first may have canceled it.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// The state of an endpoint's circuit breaker.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BreakerState {
    /// The endpoint works.
    Closed,
    /// The endpoint failed, and requests go to others.
    Open,
    /// One request may test the endpoint.
    HalfOpen,
}

#[derive(Debug, Default)]
pub(crate) enum CircuitBreaker {
    #[default]
    Closed,
    Open {
        until: Instant,
        open_time: Duration,
    },
    Probing {
        until: Instant,
        next_open_time: Duration,
    },
}

impl CircuitBreaker {
    pub(crate) fn state(&self, now: Instant) -> BreakerState {
        match self {
            Self::Closed => BreakerState::Closed,
            Self::Open { until, .. } if now < *until => BreakerState::Open,
            Self::Open { .. } | Self::Probing { .. } => BreakerState::HalfOpen,
        }
    }

    /// Until when no request is allowed, if that is so now.
    pub(crate) fn blocked_until(&self, now: Instant) -> Option<Instant> {
        match self {
            Self::Closed => None,
            Self::Open { until, .. } | Self::Probing { until, .. } => Some(*until).filter(|until| now < *until),
        }
    }

    /// Whether a request may pass. Unless the breaker is closed, that request is the probe.
    pub(crate) fn try_acquire(&mut self, now: Instant) -> bool {
        if self.blocked_until(now).is_some() {
            return false;
        }
        self.begin_probe(now, 2);
        true
    }

    /// Begins a probe before it is due. Its failure does not lengthen the open time.
    pub(crate) fn begin_early_probe(&mut self, now: Instant) {
        self.begin_probe(now, 1);
    }

    fn begin_probe(&mut self, now: Instant, growth: u32) {
        let next_open_time = match *self {
            Self::Closed => return,
            Self::Open { open_time, .. } => (open_time * growth).min(OPEN_TIME_MAX),
            Self::Probing { next_open_time, .. } => next_open_time,
        };
        *self = Self::Probing { until: now + PROBE_TIMEOUT, next_open_time };
    }

    /// Only a failed probe lengthens the open time, so requests that fail together count once.
    pub(crate) fn record_failure(&mut self, now: Instant) {
        let open_time = match *self {
            Self::Closed => OPEN_TIME_MIN,
            Self::Open { open_time, .. } => open_time,
            Self::Probing { next_open_time, .. } => next_open_time,
        };
        *self = Self::Open { until: now + open_time, open_time };
    }

    /// Returns whether the breaker was open or half-open.
    pub(crate) fn close(&mut self) -> bool {
        !matches!(std::mem::take(self), Self::Closed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn half_open_breaker_allows_one_probe() {
        let (mut breaker, now) = (CircuitBreaker::default(), Instant::now());
        assert!(breaker.try_acquire(now) && breaker.try_acquire(now));
        (0..50).for_each(|_| breaker.record_failure(now));
        assert_eq!((breaker.state(now), breaker.try_acquire(now)), (BreakerState::Open, false));

        let due = now + OPEN_TIME_MIN;
        assert_eq!(breaker.state(due), BreakerState::HalfOpen);
        assert!(breaker.try_acquire(due) && !breaker.try_acquire(due));
        assert!(breaker.try_acquire(due + PROBE_TIMEOUT), "the first probe was canceled");
        assert!(breaker.close() && !breaker.close());
        assert_eq!(breaker.state(due), BreakerState::Closed);
    }

    #[test]
    fn open_time_doubles_only_with_failed_probes_that_were_due() {
        let (mut breaker, mut now) = (CircuitBreaker::default(), Instant::now());
        for expected_ms in [200, 400, 800, 1600, 3200, 5000, 5000] {
            breaker.record_failure(now);
            breaker.begin_early_probe(now);
            breaker.record_failure(now);
            let until = breaker.blocked_until(now).expect("open");
            assert_eq!(until - now, Duration::from_millis(expected_ms));
            now = until;
            assert!(breaker.try_acquire(now));
        }
    }
}

//! Deadlines. Expired work is dropped.

use std::time::Duration;

use holdfast_base::rt;

/// A time on this node's monotonic clock.
#[derive(Clone, Copy, Debug)]
pub struct Deadline(rt::Instant);

impl Deadline {
    pub fn after(duration: Duration) -> Self {
        Self(rt::now() + duration)
    }

    pub fn at(instant: rt::Instant) -> Self {
        Self(instant)
    }

    pub fn after_ms(ms: u64) -> Self {
        Self::after(Duration::from_millis(ms))
    }

    pub fn instant(self) -> rt::Instant {
        self.0
    }

    /// Remaining time, zero if expired.
    pub fn remaining(self) -> Duration {
        let now = rt::now();
        if self.0 > now { self.0 - now } else { Duration::ZERO }
    }

    pub fn is_expired(self) -> bool {
        self.0 <= rt::now()
    }

    #[must_use]
    pub fn min(self, other: Self) -> Self {
        if self.0 <= other.0 { self } else { other }
    }

    #[must_use]
    pub fn max(self, other: Self) -> Self {
        if self.0 >= other.0 { self } else { other }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct WriteDeadlines {
    /// The write is not proposed later.
    pub propose_by: Deadline,
    /// Its caller waits this long for the outcome.
    pub outcome_by: Deadline,
}

impl From<Deadline> for WriteDeadlines {
    fn from(deadline: Deadline) -> Self {
        Self { propose_by: deadline, outcome_by: deadline }
    }
}

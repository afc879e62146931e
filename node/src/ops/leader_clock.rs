//! Converts deadlines to the leader's monotonic clock, for forwarded writes.
//!
//! A timeout in a message would start anew on arrival, however long the message was under way. So the sender keeps the
//! leader's last reading of its clock. That was taken before it arrived, so the converted deadline is never too late.

use parking_lot::Mutex;

use super::Deadline;
use crate::rt;

/// The leader's clock may be slower than this member's by one part in this many.
const DRIFT_DIVISOR: u32 = 100;
/// A deadline that has always passed. The leader responds with a reading.
const PASSED_MS: u64 = 1;

pub(super) struct LeaderClock {
    epoch: rt::Instant,
    last: Mutex<Option<Reading>>,
}

#[derive(Clone, Copy)]
struct Reading {
    /// A leader that restarts has another clock, and another term.
    term: u64,
    leader_ms: u64,
    received_at: rt::Instant,
}

impl LeaderClock {
    pub fn new() -> Self {
        Self { epoch: rt::now(), last: Mutex::default() }
    }

    /// This member's clock, in milliseconds. Never 0.
    pub fn own_ms(&self) -> u64 {
        PASSED_MS + rt::elapsed_since(self.epoch).as_millis() as u64
    }

    /// The deadline for a time on this member's clock.
    pub fn own_deadline(&self, own_ms: u64, latest: Deadline) -> Deadline {
        Deadline::after_ms(own_ms.saturating_sub(self.own_ms()).min(latest.remaining().as_millis() as u64))
    }

    /// `leader_ms` is 0 if the leader's version does not send it.
    pub fn record(&self, term: u64, leader_ms: u64) {
        *self.last.lock() = (leader_ms > 0).then(|| Reading { term, leader_ms, received_at: rt::now() });
    }

    pub fn to_leader_ms(&self, term: u64, deadline: Deadline) -> u64 {
        match *self.last.lock() {
            Some(reading) if reading.term == term && deadline.instant() > reading.received_at => {
                let later = deadline.instant() - reading.received_at;
                reading.leader_ms + (later - later / DRIFT_DIVISOR).as_millis() as u64
            }
            Some(_) | None => PASSED_MS,
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn deadline_needs_a_reading_of_the_same_term() {
        let (clock, deadline) = (LeaderClock::new(), Deadline::after_ms(1_000_000));
        assert_eq!(clock.to_leader_ms(3, deadline), PASSED_MS);
        clock.record(3, 500);
        assert!((900_000..=990_500).contains(&clock.to_leader_ms(3, deadline)));
        assert_eq!(clock.to_leader_ms(4, deadline), PASSED_MS);
        assert!(clock.own_deadline(PASSED_MS, deadline).is_expired());
    }
}

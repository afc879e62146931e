//! Converts deadlines to another member's monotonic clock, for writes that are forwarded or proxied.
//!
//! A timeout in a message would start anew on arrival, however long the message was under way. So the sender keeps the
//! receiver's last reading of its clock. That was taken before it arrived, so the converted deadline is never too late.

use holdfast_base::rt;
use parking_lot::Mutex;

use super::Deadline;

/// The other clock may be slower than this member's by one part in this many.
const DRIFT_DIVISOR: u32 = 100;
/// A deadline that has always passed. The leader responds with a reading.
const PASSED_MS: u64 = 1;

pub struct PeerClocks {
    epoch: rt::Instant,
    /// With the term, because a leader that restarts has another clock.
    leader: Mutex<Option<(u64, ClockReading)>>,
}

/// Another member's monotonic clock, as it has sent it.
#[derive(Clone, Copy)]
pub struct ClockReading {
    peer_ms: u64,
    received_at: rt::Instant,
}

impl ClockReading {
    /// `peer_ms` is 0 if the member's version does not send it.
    pub fn new(peer_ms: u64, received_at: rt::Instant) -> Option<Self> {
        (peer_ms > 0).then_some(Self { peer_ms, received_at })
    }

    pub fn convert(self, deadline: Deadline) -> u64 {
        if deadline.instant() <= self.received_at {
            return PASSED_MS;
        }
        let later = deadline.instant() - self.received_at;
        self.peer_ms + (later - later / DRIFT_DIVISOR).as_millis() as u64
    }
}

impl PeerClocks {
    pub(crate) fn new() -> Self {
        Self { epoch: rt::now(), leader: Mutex::default() }
    }

    /// This member's clock, in milliseconds. Never 0.
    pub fn own_ms(&self) -> u64 {
        PASSED_MS + rt::elapsed_since(self.epoch).as_millis() as u64
    }

    /// The deadline for a time on this member's clock.
    pub fn own_deadline(&self, own_ms: u64, latest: Deadline) -> Deadline {
        Deadline::after_ms(own_ms.saturating_sub(self.own_ms()).min(latest.remaining().as_millis() as u64))
    }

    /// Ignores a late response of an earlier leader.
    pub fn record_leader(&self, term: u64, leader_ms: u64) {
        let mut leader = self.leader.lock();
        if leader.is_none_or(|(of_term, _)| of_term <= term) {
            *leader = ClockReading::new(leader_ms, rt::now()).map(|reading| (term, reading));
        }
    }

    pub fn to_leader_ms(&self, term: u64, deadline: Deadline) -> u64 {
        let last = self.leader.lock().filter(|(of_term, _)| *of_term == term);
        last.map_or(PASSED_MS, |(_, reading)| reading.convert(deadline))
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    #[test]
    fn deadline_needs_a_reading_of_the_same_term() {
        let (clock, deadline) = (PeerClocks::new(), Deadline::after_ms(1_000_000));
        assert_eq!(clock.to_leader_ms(3, deadline), PASSED_MS);
        clock.record_leader(3, 500);
        clock.record_leader(2, 9_000_000);
        assert!((900_000..=990_500).contains(&clock.to_leader_ms(3, deadline)));
        assert_eq!(clock.to_leader_ms(4, deadline), PASSED_MS);
        assert!(clock.own_deadline(PASSED_MS, deadline).is_expired());
    }
}

//! Spaces the leader's entries by their cost in apply, so that they do not queue in front of it.
//!
//! A limit on entries in flight does not see the followers. Under overload their apply is never idle, so one that was
//! delayed once would stay behind, and its locks would wait for the whole backlog. So the spacing also grows with the
//! time that entries wait on any member, up to twice their cost.

use std::time::Duration;

use crate::rt::Instant;

/// The resolution of timers. An entry may be this early or late without a change of the rate.
const SLACK: Duration = Duration::from_millis(1);

#[derive(Debug, Default)]
pub struct Pacer {
    /// When the next entry is due.
    due: Option<Instant>,
}

impl Pacer {
    /// For an entry that is proposed now. `apply_wait` is the longest of the members.
    pub fn record(&mut self, cost: Duration, apply_wait: Duration, now: Instant) {
        let start = self.due.map_or(now, |due| if due + SLACK < now { now - SLACK } else { due });
        // Only half of the wait, because the entries in flight will report it again.
        self.due = Some(start + cost + cost.min(apply_wait / 2));
    }

    /// How long the next entry must wait. Not at all if none is in flight, so that a wrong cost cannot stop writes.
    pub fn pause(&mut self, entries_in_flight: usize, now: Instant) -> Option<Duration> {
        self.due = self.due.filter(|_| entries_in_flight > 0);
        self.due.filter(|due| *due > now + SLACK).map(|due| due - (now + SLACK))
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;
    use crate::rt;

    const MS: Duration = Duration::from_millis(1);

    /// In milliseconds. Each timer is a millisecond late.
    fn spacing(cost: Duration, apply_wait: Duration) -> u128 {
        let (mut pacer, start) = (Pacer::default(), rt::now());
        let mut now = start;
        for _ in 0..100 {
            pacer.record(cost, apply_wait, now);
            now += pacer.pause(1, now).map_or(Duration::ZERO, |pause| pause + MS);
        }
        (now - start).as_millis() / 100
    }

    #[test]
    fn backlog_lowers_the_rate_by_at_most_half() {
        assert_eq!([0, 4, 900].map(|wait_ms| spacing(5 * MS, wait_ms * MS)), [5, 7, 10]);
    }

    #[test]
    fn pause_ends_with_the_last_entry_in_flight() {
        let (mut pacer, now) = (Pacer::default(), rt::now());
        pacer.record(5000 * MS, Duration::ZERO, now);
        assert_eq!([1, 0].map(|entries| pacer.pause(entries, now)), [Some(4999 * MS), None]);
        pacer.record(MS / 10, Duration::ZERO, now);
        assert_eq!(pacer.pause(1, now), None);
    }
}

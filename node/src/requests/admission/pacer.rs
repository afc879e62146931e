//! Spaces the leader's entries by their cost in apply, so that they do not queue in front of it.
//!
//! A limit on entries in flight does not see the followers. Under overload their apply is never idle, so one that was
//! delayed once would stay behind, and its locks would wait for the whole backlog. So the spacing also grows with the
//! time that entries wait on any member, up to twice their cost. Entries of P0 add to the cost of the next entry.

use std::time::Duration;

use holdfast_base::rt::Instant;

/// The resolution of timers. An entry may be this early or late without a change of the rate.
const SLACK: Duration = Duration::from_millis(1);
/// Entries of P0 delay the next entry by at most this many times its cost, so that they cannot starve other writes.
const URGENT_FACTOR_MAX: u32 = 3;

#[derive(Debug, Default)]
pub struct Pacer {
    /// When the next entry is due.
    due: Option<Instant>,
    /// Of the entries of P0 since the last other one.
    urgent_cost: Duration,
}

impl Pacer {
    /// For an entry that is proposed now. `apply_wait` is the longest of the members.
    pub fn record(&mut self, cost: Duration, apply_wait: Duration, now: Instant) {
        let cost = cost + std::mem::take(&mut self.urgent_cost).min(cost * URGENT_FACTOR_MAX);
        let start = self.due.map_or(now, |due| if due + SLACK < now { now - SLACK } else { due });
        // Only half of the wait, because the entries in flight will report it again.
        self.due = Some(start + cost + cost.min(apply_wait / 2));
    }

    /// For an entry of P0, which never waits. Costs are averages over all writes, so only their sum is right.
    pub fn record_urgent(&mut self, cost: Duration) {
        self.urgent_cost = self.urgent_cost.saturating_add(cost);
    }

    /// For a leader that has applied all its entries. It waits only for the backlog of the followers, so that a wrong
    /// cost cannot stop writes.
    pub fn record_drained(&mut self, apply_wait: Duration, now: Instant) {
        self.due = self.due.map(|due| due.min(now + apply_wait));
    }

    /// How long the next entry must wait.
    pub fn pause(&self, now: Instant) -> Option<Duration> {
        self.due.filter(|due| *due > now + SLACK).map(|due| due - (now + SLACK))
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use holdfast_base::rt;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// In milliseconds. Each timer is a millisecond late.
    fn spacing(cost: Duration, apply_wait: Duration) -> u128 {
        let (mut pacer, start) = (Pacer::default(), rt::now());
        let mut now = start;
        for _ in 0..100 {
            pacer.record(cost, apply_wait, now);
            now += pacer.pause(now).map_or(Duration::ZERO, |pause| pause + MS);
        }
        (now - start).as_millis() / 100
    }

    #[test]
    fn backlog_lowers_the_rate_by_at_most_half() {
        assert_eq!([0, 4, 900].map(|wait_ms| spacing(5 * MS, wait_ms * MS)), [5, 7, 10]);
    }

    #[test]
    fn drained_leader_waits_only_for_the_backlog_of_followers() {
        let (mut pacer, now) = (Pacer::default(), rt::now());
        pacer.record(5000 * MS, Duration::ZERO, now);
        assert_eq!(pacer.pause(now), Some(4999 * MS));
        let pause_with = |wait_ms: u32| {
            pacer.record_drained(wait_ms * MS, now);
            pacer.pause(now)
        };
        assert_eq!([50, 900, 0].map(pause_with), [Some(49 * MS), Some(49 * MS), None]);
    }

    #[test]
    fn entries_of_p0_count_but_do_not_starve_others() {
        let pause_after = |urgent_entries| {
            let (mut pacer, now) = (Pacer::default(), rt::now());
            (0..urgent_entries).for_each(|_| pacer.record_urgent(MS));
            assert_eq!(pacer.pause(now), None);
            pacer.record(5 * MS, Duration::ZERO, now);
            pacer.pause(now)
        };
        assert_eq!([0, 2, 1000].map(pause_after), [4, 6, 19].map(|ms| Some(ms * MS)));
    }
}

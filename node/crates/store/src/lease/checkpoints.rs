//! Decides when the leader logs the time that a lease has left, so that the next leader continues from there.
//!
//! Renewals are not logged, so a checkpoint could end a renewed lease early. Therefore the renewal of a lease that may
//! have a checkpoint waits until its *reset*, a checkpoint without a time, is committed. To keep that rare, short
//! leases get no checkpoints, and a renewed one gets none before half of its TTL has passed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::types::LeaseId;

/// Shorter leases restart with their full TTL. Their renewals have no time to wait for the log.
const TTL_MIN: Duration = Duration::from_secs(10);
/// The interval grows from the minimum, so that leases also run out while leaders change every few seconds.
const INTERVAL_MIN: Duration = Duration::from_secs(1);
const INTERVAL_MAX: Duration = Duration::from_secs(300);
/// A change of leader forgets at most this part of the time that the leader has counted for a lease.
const INTERVAL_DIVISOR: u32 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Checkpoint {
    pub id: LeaseId,
    /// `None` for a reset.
    pub remaining: Option<Duration>,
}

/// Of one term.
#[derive(Debug, Default)]
pub(super) struct CheckpointSchedule {
    countdowns: BTreeMap<LeaseId, Countdown>,
    /// The `due_at` of the countdowns that have time left.
    due: BTreeSet<(Duration, LeaseId)>,
    /// Renewed leases whose reset is not committed yet.
    resets: BTreeSet<LeaseId>,
}

#[derive(Clone, Copy, Debug)]
struct Countdown {
    started_at: Duration,
    /// Without the extension for an election, which would add up over many.
    ends_at: Duration,
    due_at: Duration,
    /// The newest checkpoint that the log may have.
    logged: Option<Duration>,
}

impl CheckpointSchedule {
    /// Counts down from `logged`, a checkpoint that the log may have, or else from the TTL.
    pub fn start(&mut self, id: LeaseId, ttl: Duration, logged: Option<Duration>, now: Duration) {
        if ttl >= TTL_MIN || logged.is_some() {
            let (ends_at, due_at) = (now + logged.unwrap_or(ttl), due_after(now, INTERVAL_MIN));
            self.set(id, Countdown { started_at: now, ends_at, due_at, logged });
        }
    }

    pub fn renew(&mut self, id: LeaseId, ttl: Duration, now: Duration) {
        let Some(old) = self.countdowns.get(&id) else { return };
        if old.logged.is_some() && !mutant_active!(RenewalKeepsCheckpoint) {
            sometimes!(LeaseCheckpointReset);
            self.resets.insert(id);
        }
        let due_at = due_after(now, (ttl / 2).min(INTERVAL_MAX) + INTERVAL_MIN);
        self.set(id, Countdown { started_at: now, ends_at: now + ttl, due_at, logged: None });
    }

    pub fn remove(&mut self, id: LeaseId) {
        if let Some(old) = self.countdowns.remove(&id) {
            self.due.remove(&(old.due_at, id));
            self.resets.remove(&id);
        }
    }

    pub fn logged(&self, id: LeaseId) -> Option<Duration> {
        self.countdowns.get(&id)?.logged
    }

    pub fn awaits_reset(&self, id: LeaseId) -> bool {
        self.resets.contains(&id)
    }

    pub fn has_work(&self, now: Duration) -> bool {
        !self.resets.is_empty() || self.due.first().is_some_and(|(due_at, _)| *due_at <= now)
    }

    /// Up to `max` checkpoints, resets first. From now on the log may have them.
    pub fn take(&mut self, now: Duration, max: usize, fits: impl Fn(LeaseId) -> bool) -> Vec<Checkpoint> {
        let mut taken: Vec<_> = self.resets.iter().take(max).map(|&id| Checkpoint { id, remaining: None }).collect();
        let due = self.due.iter().take_while(|(due_at, _)| *due_at <= now).take(max - taken.len());
        let due: Vec<_> = due.map(|(_, id)| *id).filter(|id| !self.awaits_reset(*id) && fits(*id)).collect();
        for id in due {
            let old = self.countdowns[&id];
            let remaining = Some(old.ends_at.saturating_sub(now));
            let interval = (now.saturating_sub(old.started_at) / INTERVAL_DIVISOR).clamp(INTERVAL_MIN, INTERVAL_MAX);
            self.set(id, Countdown { due_at: due_after(now, interval), logged: remaining, ..old });
            taken.push(Checkpoint { id, remaining });
        }
        taken
    }

    /// For the result of the last [`Self::take`].
    pub fn record_commit(&mut self, committed: &[Checkpoint]) {
        for reset in committed.iter().filter(|checkpoint| checkpoint.remaining.is_none()) {
            self.resets.remove(&reset.id);
        }
    }

    fn set(&mut self, id: LeaseId, countdown: Countdown) {
        if let Some(old) = self.countdowns.insert(id, countdown) {
            self.due.remove(&(old.due_at, id));
        }
        if countdown.logged != Some(Duration::ZERO) {
            self.due.insert((countdown.due_at, id));
        }
    }
}

/// Rounded to a whole second, so that the checkpoints of many leases share an entry.
fn due_after(now: Duration, interval: Duration) -> Duration {
    Duration::from_secs((now + interval + Duration::from_millis(500)).as_secs())
}

#[cfg(test)]
mod tests {
    use super::*;

    const ID: LeaseId = LeaseId(1);

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    fn take(schedule: &mut CheckpointSchedule, seconds: u64) -> Vec<Checkpoint> {
        schedule.take(at(seconds), 10, |_| true)
    }

    #[test]
    fn idle_lease_costs_few_checkpoints_and_a_short_one_none() {
        let mut schedule = CheckpointSchedule::default();
        schedule.start(ID, at(3600), None, at(0));
        schedule.start(LeaseId(2), at(9), None, at(0));
        let mut count = 0;
        for second in 1..=3600 {
            count += take(&mut schedule, second).len();
            let forgotten = schedule.logged(ID).unwrap() - at(3600 - second);
            assert!(forgotten <= (at(second) / INTERVAL_DIVISOR).min(INTERVAL_MAX), "{forgotten:?} at {second}");
        }
        assert!(count < 50 && schedule.logged(LeaseId(2)).is_none(), "{count}");
    }

    #[test]
    fn renewal_awaits_one_reset_and_later_ones_write_nothing() {
        let mut schedule = CheckpointSchedule::default();
        schedule.start(ID, at(30), None, at(0));
        let checkpoint = take(&mut schedule, 9);
        assert_eq!(checkpoint, [Checkpoint { id: ID, remaining: Some(at(21)) }]);
        schedule.renew(ID, at(30), at(10));
        schedule.record_commit(&checkpoint);
        let _lost = take(&mut schedule, 10);
        assert!(schedule.awaits_reset(ID));
        let reset = take(&mut schedule, 11);
        assert_eq!(reset, [Checkpoint { id: ID, remaining: None }]);
        schedule.record_commit(&reset);
        for second in [20, 35, 50] {
            assert!(!schedule.has_work(at(second)));
            schedule.renew(ID, at(30), at(second));
            assert!(!schedule.awaits_reset(ID));
        }
    }
}

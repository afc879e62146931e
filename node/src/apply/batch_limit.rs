//! Sizes log entries so that applying one takes about half as long as committing one.
//!
//! Entries for two commit times may be in flight, so the next is committed when apply needs it. A write of P0 waits
//! for the entry that is being applied, and more entries would only lengthen the backlog in the log. This is the
//! bandwidth-delay product of BBR (Cardwell et al., 2016), with apply as the bottleneck. A slow disk or a far zone
//! raises the limit, because all writes of an entry share its sync and its round trip.
//!
//! The cost of a sudden flood is not known before its first writes are applied. So the limit is at most twice what
//! recent entries have used, as in TCP's slow start with window validation (RFC 7661).

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt::{self, Instant, RecentTimes};
use parking_lot::Mutex;

/// An entry may take this long in apply, however fast commits are. The fixed cost of shorter ones lowers throughput.
const APPLY_TIME_MIN: Duration = Duration::from_millis(2);
/// Callers get their outcomes at the end of a group of entries, so a group may take only this long in apply.
const GROUP_TIME_MAX: Duration = Duration::from_millis(1);
/// The limit that a slow start begins with is that for this cost, and at least [`LIMIT_INITIAL_MIN`].
const COST_ASSUMED: Duration = Duration::from_millis(1);
const LIMIT_INITIAL_MIN: usize = 4;
const CALM_TIME: Duration = Duration::from_secs(1);
/// A commit or round trip counts for at most this many times the average, so that one stall changes little.
const SAMPLE_FACTOR_MAX: u32 = 4;
/// On the leader, and on a follower next to it: one is replicated while the next is filled.
pub const BATCHES_IN_FLIGHT_MIN: usize = 2;
const BATCHES_IN_FLIGHT_MAX: usize = 64;
/// The weight of the past in each average.
const DECAY: f64 = 7.0 / 8.0;

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct BatchLimit(Arc<Mutex<Averages>>);

#[derive(Debug, Default)]
struct Averages {
    /// Decaying sums over the last steps of apply.
    commands: f64,
    apply_s: f64,
    /// Including the time beyond the budget.
    whole_apply_s: f64,
    /// In commands. Decays like the sums.
    largest_step: f64,
    /// Of one command, in each of the last steps.
    last_costs: [Duration; 3],
    last_step: Option<Instant>,
    commit_time: Duration,
    /// To the leader.
    round_trip: Duration,
    round_trips: RecentTimes<1>,
}

impl BatchLimit {
    /// Commands for one entry, at least one.
    pub fn get(&self) -> usize {
        self.0.lock().limit(rt::now())
    }

    /// Commands of several entries that are applied together.
    pub fn group_max(&self) -> usize {
        let averages = self.0.lock();
        averages.commands_in(GROUP_TIME_MAX.as_secs_f64()).min(averages.limit(rt::now()))
    }

    /// The expected time in apply.
    pub fn cost(&self, commands: usize) -> Duration {
        let averages = self.0.lock();
        Duration::from_secs_f64(averages.whole_apply_s * commands as f64 / averages.commands.max(1.0))
    }

    /// The least that a command has cost in the last steps, if that is more than an entry should. Otherwise zero. One
    /// stall does not raise it.
    pub fn excessive_cost(&self) -> Duration {
        let averages = self.0.lock();
        let least = averages.last_costs.into_iter().min().unwrap_or_default();
        let is_recent = averages.last_step.is_some_and(|at| rt::elapsed_since(at) <= CALM_TIME + 2 * least);
        if is_recent && least.as_secs_f64() > averages.budget_s() { least } else { Duration::ZERO }
    }

    /// After a step of apply.
    pub fn record_apply(&self, commands: usize, time: Duration) {
        self.0.lock().record_apply(commands, time, rt::now());
    }

    /// On the leader: from the proposal of an entry to its commit.
    pub fn record_commit(&self, time: Duration) {
        self.0.lock().record_commit(time);
    }

    /// The leader's average, which it sends to the other members.
    pub fn commit_time(&self) -> Duration {
        self.0.lock().commit_time
    }

    /// On a follower, after a response of the leader. `round_trip` is without the time that the leader took.
    pub fn record_forward(&self, commit_time: Duration, round_trip: Duration) {
        let mut averages = self.0.lock();
        (averages.commit_time, averages.round_trip) = (commit_time, average(averages.round_trip, round_trip));
        averages.round_trips.record(round_trip, rt::now());
    }

    /// Of recent forwarded batches.
    pub fn shortest_round_trip(&self) -> Option<Duration> {
        self.0.lock().round_trips.shortest()
    }

    /// Full batches that keep apply busy. A far follower needs more of them. Larger ones would delay P0 on all members.
    pub fn batches_in_flight(&self) -> usize {
        self.0.lock().batches_in_flight()
    }

    /// Commands of those batches.
    pub fn commands_in_flight(&self) -> usize {
        let averages = self.0.lock();
        averages.limit(rt::now()).saturating_mul(averages.batches_in_flight())
    }

    /// Commands of the batches in flight, and of the one that is being filled.
    pub fn commands_running(&self) -> usize {
        let averages = self.0.lock();
        averages.limit(rt::now()).saturating_mul(averages.batches_in_flight() + 1)
    }
}

fn average(past: Duration, sample: Duration) -> Duration {
    past.mul_f64(DECAY) + sample.min(past.max(APPLY_TIME_MIN) * SAMPLE_FACTOR_MAX).mul_f64(1.0 - DECAY)
}

impl Averages {
    fn budget_s(&self) -> f64 {
        (self.commit_time / 2).max(APPLY_TIME_MIN).as_secs_f64()
    }

    fn batches_in_flight(&self) -> usize {
        let on_the_way = (self.round_trip.as_secs_f64() / self.budget_s()) as usize;
        let on_the_leader = (2.0 * self.commit_time.as_secs_f64() / self.budget_s()).round() as usize;
        (on_the_leader.max(BATCHES_IN_FLIGHT_MIN) + on_the_way).min(BATCHES_IN_FLIGHT_MAX)
    }

    fn limit(&self, now: Instant) -> usize {
        let initial = ((self.budget_s() / COST_ASSUMED.as_secs_f64()) as usize).max(LIMIT_INITIAL_MIN);
        self.commands_in(self.budget_s()).min(initial.max((2.0 * self.used(now)) as usize))
    }

    /// The commands that take this long in apply, at least one.
    fn commands_in(&self, seconds: f64) -> usize {
        if self.apply_s == 0.0 {
            usize::MAX
        } else {
            ((seconds * self.commands / self.apply_s).round() as usize).max(1)
        }
    }

    /// The largest recent step, or 0 after a calm time.
    fn used(&self, now: Instant) -> f64 {
        let is_busy = self.last_step.is_some_and(|last_step| now - last_step <= CALM_TIME + 2 * self.commit_time);
        if is_busy { self.largest_step } else { 0.0 }
    }

    fn record_apply(&mut self, commands: usize, time: Duration, now: Instant) {
        if commands == 0 {
            return;
        }
        // A higher cost cannot lower the limit further, and one stall would take long to decay.
        let time_s = time.as_secs_f64().min(commands as f64 * self.budget_s());
        self.commands = self.commands * DECAY + commands as f64;
        self.apply_s = self.apply_s * DECAY + time_s;
        self.whole_apply_s = self.whole_apply_s * DECAY + time.as_secs_f64();
        self.largest_step = (self.used(now) * DECAY).max(commands as f64);
        self.last_costs.rotate_right(1);
        self.last_costs[0] = time.div_f64(commands as f64);
        self.last_step = Some(now);
    }

    fn record_commit(&mut self, time: Duration) {
        (self.commit_time, self.round_trip) = (average(self.commit_time, time), Duration::ZERO);
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    /// Entries that are as large as the limit allows. Returns the limit after them.
    fn run(averages: &mut Averages, entries: usize, commit_time: Duration, cost: Duration) -> usize {
        let now = rt::now();
        for _ in 0..entries {
            let commands = averages.limit(now);
            averages.record_commit(commit_time);
            averages.record_apply(commands, cost * commands as u32, now);
        }
        averages.limit(now)
    }

    #[test]
    fn entry_takes_half_as_long_in_apply_as_its_commit() {
        let limit = |commit_time, cost| run(&mut Averages::default(), 100, commit_time, cost);
        assert_eq!([MS / 100, MS, 100 * MS].map(|cost| limit(10 * MS, cost)), [500, 5, 1]);
        assert_eq!([MS / 10, 200 * MS].map(|commit_time| limit(commit_time, MS)), [2, 100]);
    }

    #[test]
    fn limit_follows_a_change_of_cost_within_a_few_entries() {
        let mut averages = Averages::default();
        run(&mut averages, 100, 2 * MS, MS / 100);
        assert!(run(&mut averages, 1, 2 * MS, MS) <= 16);
        assert!(run(&mut averages, 40, 2 * MS, MS / 100) >= 100);
    }

    #[test]
    fn one_slow_write_does_not_shrink_later_entries_for_long() {
        let mut averages = Averages::default();
        run(&mut averages, 100, 2 * MS, MS / 100);
        averages.record_apply(1, 10_000 * MS, rt::now());
        assert!(averages.limit(rt::now()) >= 150);
    }

    #[test]
    fn one_slow_commit_does_not_inflate_later_entries() {
        let mut averages = Averages::default();
        run(&mut averages, 100, 4 * MS, MS);
        assert_eq!(run(&mut averages, 1, 2000 * MS, MS), 3);
    }

    #[test]
    fn far_follower_has_a_round_trip_of_batches_in_flight() {
        let limit = BatchLimit::default();
        (0..100).for_each(|_| limit.record_forward(2 * MS, 81 * MS));
        assert_eq!(limit.batches_in_flight(), 42);
        limit.record_commit(2 * MS);
        assert_eq!(limit.batches_in_flight(), 2, "as the leader");
        (0..100).for_each(|_| limit.record_commit(10 * MS));
        assert_eq!(limit.batches_in_flight(), 4, "with a slow disk");
    }

    #[test]
    fn calm_time_resets_a_high_limit() {
        let mut averages = Averages::default();
        assert_eq!(run(&mut averages, 100, 2 * MS, MS / 100), 200);
        assert_eq!(averages.limit(rt::now() + 2 * CALM_TIME), LIMIT_INITIAL_MIN);
    }

    #[test]
    fn limit_grows_only_as_it_is_used() {
        let mut averages = Averages::default();
        (0..100).for_each(|_| averages.record_apply(1, MS / 100, rt::now()));
        assert_eq!([0, 1, 1, 4].map(|entries| run(&mut averages, entries, 2 * MS, MS / 100)), [4, 8, 16, 200]);
    }
}

//! How long a leader may leave a ping unanswered before this member suspects it.
//!
//! The timeout is the longest of these, so near and far zones need no settings:
//!
//! | term | lasts for |
//! |---|---|
//! | `Timing::ping_timeout_min` | |
//! | three times the slowest answer of that member to a probe or a ping | 5 to 10 s |
//! | twice the time after which a leader did answer that was replaced meanwhile | 5 to 10 min |
//!
//! A leader that pauses looks dead. The last row at least doubles the timeout with each needless election, so a host
//! that pauses often soon causes no more elections.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_base::rt::{Instant, RecentTimes};
use holdfast_base::types::MemberId;

use crate::raft::Timing;

const ANSWERS_PERIOD_S: u64 = 5;
const FALSE_SUSPICIONS_PERIOD_S: u64 = 300;

pub(super) struct PingTimeout {
    shortest: Duration,
    election_timeout: Duration,
    answers: BTreeMap<MemberId, RecentTimes<ANSWERS_PERIOD_S>>,
    false_suspicions: RecentTimes<FALSE_SUSPICIONS_PERIOD_S>,
}

impl PingTimeout {
    pub fn new(timing: &Timing) -> Self {
        Self {
            shortest: timing.ping_timeout_min(),
            election_timeout: timing.election(),
            answers: BTreeMap::new(),
            false_suspicions: RecentTimes::default(),
        }
    }

    /// An answer after an election timeout ends an outage, and shows nothing about the usual delay.
    pub fn record_answer(&mut self, member: MemberId, took: Duration, now: Instant) {
        self.answers.retain(|_, answers| answers.longest(now).is_some());
        if took < self.election_timeout {
            self.answers.entry(member).or_default().record(took, now);
        }
    }

    pub fn record_false_suspicion(&mut self, took: Duration, now: Instant) {
        self.false_suspicions.record(took, now);
    }

    /// Without a recent answer, the link may be of any length.
    pub fn of(&self, leader: MemberId, now: Instant) -> Duration {
        let slowest = self.answers.get(&leader).and_then(|answers| answers.longest(now));
        let by_answers = slowest.map_or(self.election_timeout, |slowest| 3 * slowest);
        let by_false_suspicions = 2 * self.false_suspicions.longest(now).unwrap_or_default();
        self.shortest.max(by_answers).max(by_false_suspicions)
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use holdfast_base::rt;

    use super::*;

    const MS: Duration = Duration::from_millis(1);
    const NEAR: MemberId = MemberId(1);
    const FAR: MemberId = MemberId(2);

    #[test]
    fn timeout_follows_the_recent_answers_of_each_member() {
        let (mut timeout, start) = (PingTimeout::new(&Timing::default()), rt::now());
        assert_eq!(timeout.of(NEAR, start), 400 * MS, "before the first answer");
        timeout.record_answer(NEAR, MS, start);
        timeout.record_answer(NEAR, 2000 * MS, start);
        timeout.record_answer(FAR, 50 * MS, start);
        timeout.record_answer(FAR, 30 * MS, start + 7000 * MS);
        assert_eq!(timeout.of(NEAR, start + 9000 * MS), 60 * MS);
        assert_eq!(timeout.of(FAR, start + 9000 * MS), 150 * MS);
        assert_eq!(timeout.of(FAR, start + 11_000 * MS), 90 * MS);
    }

    #[test]
    fn false_suspicion_counts_for_minutes() {
        let (mut timeout, start) = (PingTimeout::new(&Timing::default()), rt::now());
        timeout.record_false_suspicion(70 * MS, start);
        let mut after_minutes = |minutes| {
            let now = start + Duration::from_mins(minutes);
            timeout.record_answer(NEAR, MS, now);
            timeout.of(NEAR, now)
        };
        assert_eq!(after_minutes(9), 140 * MS);
        assert_eq!(after_minutes(11), 60 * MS);
    }
}

//! Gives elections more time when disks are slow.
//!
//! A voter syncs its vote twice before it answers. If that takes longer than the election timeout, every election
//! fails, and the next term needs new syncs. So a member waits longer for votes and before its next candidacy: by twice
//! the time that its own disk took, and exponentially with each term that ends without a leader, as in the view change
//! of PBFT (Castro and Liskov, 1999, §4.5.2).

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::Vote;
use parking_lot::Mutex;

/// The extra time in the second term without a leader.
const STEP: Duration = Duration::from_millis(100);
/// Enough for syncs of over a second.
const EXTRA_MAX: Duration = Duration::from_secs(3);

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct ElectionBackoff {
    /// `None` once the term has a leader.
    election: Arc<Mutex<Option<Election>>>,
}

#[derive(Clone, Copy, Debug)]
struct Election {
    term: u64,
    /// Earlier terms without a leader, in a row.
    failures: u32,
    extra_time: Duration,
    next_candidacy_at: rt::Instant,
}

impl ElectionBackoff {
    /// Records a vote of this member, and the time that its disk took for it.
    pub fn record_vote(&self, vote: Vote, save_time: Duration) {
        let mut election = self.election.lock();
        if vote.committed {
            *election = None;
            return;
        }
        let failures = election.map_or(0, |last| last.failures.saturating_add(u32::from(vote.term > last.term)));
        let extra_time = (STEP * (2_u32.saturating_pow(failures) - 1) + 2 * save_time).min(EXTRA_MAX);
        // Random, so that candidates do not split the vote again.
        let jitter = extra_time * (rt::random_u64() % 100) as u32 / 100;
        let next_candidacy_at = rt::now() + extra_time + jitter;
        *election = Some(Election { term: vote.term, failures, extra_time, next_candidacy_at });
    }

    /// How much longer than usual a candidate waits for votes.
    pub fn extra_time(&self) -> Duration {
        self.election.lock().map_or(Duration::ZERO, |election| election.extra_time)
    }

    /// Whether the current election may still succeed, so that this member must not start another one.
    pub fn is_waiting(&self) -> bool {
        self.election.lock().is_some_and(|election| rt::now() < election.next_candidacy_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vote(term: u64) -> Vote {
        Vote { term, node: 1, committed: false }
    }

    #[test]
    fn extra_time_grows_with_failed_terms_and_ends_with_a_leader() {
        let backoff = ElectionBackoff::default();
        let extra_ms = |term| {
            backoff.record_vote(vote(term), Duration::ZERO);
            backoff.extra_time().as_millis()
        };
        assert_eq!([5, 6, 6, 90, 91].map(extra_ms), [0, 100, 100, 300, 700]);
        assert_eq!((92..200).map(extra_ms).max(), Some(EXTRA_MAX.as_millis()));
        assert!(backoff.is_waiting());
        backoff.record_vote(Vote { committed: true, ..vote(200) }, Duration::ZERO);
        assert!(!backoff.is_waiting());
        assert_eq!(extra_ms(201), 0);
    }

    #[test]
    fn slow_own_disk_extends_the_first_election() {
        let backoff = ElectionBackoff::default();
        backoff.record_vote(vote(5), Duration::from_millis(200));
        assert_eq!(backoff.extra_time(), Duration::from_millis(400));
    }
}

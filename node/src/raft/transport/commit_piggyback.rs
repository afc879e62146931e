//! Sends the commit index with the next entry, if that is about to follow.
//!
//! openraft announces each commit in an append without entries. For a client that writes one key after another, that
//! doubles the messages between the members, and the followers handle them just when its next write arrives.
//!
//! So such an append waits up to [`HOLD_MAX`], and the next one replaces it. It waits only if the last commits were
//! followed that soon, and not while the follower forwards writes or linearizable reads: those wait for its apply.
//! Watchers and serializable reads on other followers may see a write that much later, if the leader stays up.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use holdfast_base::env::sometimes;
use holdfast_base::rt::{self, Instant};
use holdfast_base::types::MemberId;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;

use crate::raft::types::TypeConfig;

/// The timer may add another millisecond.
pub(super) const HOLD_MAX: Duration = Duration::from_millis(1);
/// Commits in a row that an entry must have followed in time, before one waits.
const STREAK_MIN: u32 = 4;
const BACKOFF_MAX: u32 = 1024;
/// A follower counts as serving clients for this long after a request.
const SERVING_TIME: Duration = Duration::from_secs(1);

/// The followers that have lately forwarded a write, or requested a read index.
#[derive(Debug, Default)]
pub struct ServingFollowers {
    last_requests: Mutex<BTreeMap<MemberId, Instant>>,
}

impl ServingFollowers {
    pub fn record_request(&self, member: MemberId) {
        let (mut last_requests, now) = (self.last_requests.lock(), rt::now());
        last_requests.retain(|_, at| now - *at < SERVING_TIME);
        last_requests.insert(member, now);
    }

    pub(crate) fn contains(&self, member: MemberId) -> bool {
        self.last_requests.lock().get(&member).is_some_and(|at| rt::elapsed_since(*at) < SERVING_TIME)
    }
}

/// Predicts whether an entry follows the next commit in time.
#[derive(Default)]
struct Predictor {
    /// Commits in a row for which one did.
    streak: u32,
    /// Commits to send at once after a wrong prediction. It doubles until one is right, because the writer may be
    /// waiting for its event on the follower.
    backoff: u32,
    backoff_left: u32,
}

impl Predictor {
    fn expects_entry(&self) -> bool {
        self.streak == STREAK_MIN && self.backoff_left == 0
    }

    fn record(&mut self, gap: Duration, hold_max: Duration) {
        if self.expects_entry() {
            self.backoff = if gap < hold_max { 0 } else { (2 * self.backoff).clamp(STREAK_MIN, BACKOFF_MAX) };
            self.backoff_left = self.backoff;
        } else {
            self.backoff_left = self.backoff_left.saturating_sub(1);
        }
        self.streak = if gap < hold_max { STREAK_MIN.min(self.streak + 1) } else { 0 };
    }
}

/// Leaves out appends without entries whose successor arrives in time. openraft matches responses by log id, so it
/// misses none.
pub(super) fn piggyback_commits(
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send,
    hold_max: Duration,
    is_serving: impl Fn() -> bool + Send,
) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send {
    async_stream::stream! {
        let mut requests = std::pin::pin!(requests.fuse());
        let (mut committed_at, mut predictor) = (None, Predictor::default());
        while let Some(mut request) = requests.next().await {
            if request.entries.is_empty() {
                committed_at = Some(rt::now());
                if predictor.expects_entry()
                    && !is_serving()
                    && let Ok(Some(next)) = rt::timeout(hold_max, requests.next()).await
                {
                    sometimes!(CommitPiggybacked);
                    request = next;
                }
            }
            if let Some(at) = committed_at.take_if(|_| !request.entries.is_empty()) {
                predictor.record(rt::elapsed_since(at), hold_max);
            }
            yield request;
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use futures::stream;
    use holdfast_base::types::{LogId, Vote};
    use openraft::EntryPayload;

    use super::*;
    use crate::raft::convert;
    use crate::raft::types::OpenraftEntry;

    /// Long enough that a busy machine adds no pause.
    const HOLD: Duration = Duration::from_millis(500);

    /// `E` is an append with an entry, `c` one without, and `-` a pause beyond the hold.
    fn requests(script: &'static str) -> impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send {
        stream::iter(script.chars().zip(0..)).filter_map(|(step, index)| async move {
            if step == '-' {
                rt::sleep(2 * HOLD).await;
                return None;
            }
            let entry = OpenraftEntry { log_id: convert::raft_log_id(LogId::default()), payload: EntryPayload::Blank };
            Some(AppendEntriesRequest {
                vote: convert::raft_vote(Vote { term: 1, node: 1, committed: true }),
                prev_log_id: None,
                entries: (step == 'E').then_some(entry).into_iter().collect(),
                leader_commit: Some(convert::raft_log_id(LogId { term: 1, index })),
            })
        })
    }

    async fn sent(script: &'static str, is_serving: impl Fn() -> bool + Send) -> String {
        let sent = piggyback_commits(requests(script), HOLD, is_serving);
        sent.map(|request| if request.entries.is_empty() { 'c' } else { 'E' }).collect().await
    }

    #[tokio::test]
    async fn entries_replace_commits_except_the_last() {
        assert_eq!(sent("EcEcEcEcEcEcEcEc", || false).await, "EcEcEcEcEEEEc");
    }

    #[tokio::test]
    async fn commit_is_sent_in_a_pause_and_the_next_ones_do_not_wait() {
        assert_eq!(sent("EcEcEcEcEcEc-EcEcE", || false).await, "EcEcEcEcEEcEcEcE");
    }

    #[tokio::test]
    async fn follower_with_clients_gets_every_commit() {
        let (followers, script) = (ServingFollowers::default(), "EcEcEcEcEcEcEcEc");
        followers.record_request(MemberId(2));
        assert_eq!(sent(script, || followers.contains(MemberId(2))).await, script);
        assert!(!followers.contains(MemberId(3)));
    }

    #[tokio::test]
    async fn newer_commit_replaces_the_one_that_waits() {
        let sent = piggyback_commits(requests("EcEcEcEcEcc"), HOLD, || false).skip(8);
        assert_eq!(sent.map(|request| request.leader_commit.unwrap().index).collect::<Vec<_>>().await, [8, 10]);
    }

    #[test]
    fn writer_that_waits_for_the_follower_is_rarely_delayed() {
        let mut predictor = Predictor::default();
        let mut count_holds = |gap_after_hold| {
            let is_held = |_: &u32| {
                let is_held = predictor.expects_entry();
                predictor.record(if is_held { gap_after_hold } else { Duration::ZERO }, HOLD);
                is_held
            };
            (0..10_000).filter(is_held).count()
        };
        assert!(count_holds(HOLD) < 20);
        assert!(count_holds(Duration::ZERO) > 8900, "the next writer does not wait");
    }
}

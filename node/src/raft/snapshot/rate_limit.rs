//! Limits the rate of the leader's snapshots (`--max-snapshot-rate`), which share disks and links with the log.
//!
//! The limit must not cause an outage, or keep a member behind for ever. So it is suspended while commits or the leader
//! may be waiting for the receiver, and before the log that the receiver needs next becomes too large to keep.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use holdfast_base::rt::{self, TokenBucket};
use holdfast_proto::peer::SnapshotChunk;
use parking_lot::Mutex;

/// Longer than the usual stalls of a disk, which a faster transfer would make worse.
const COMMIT_WAIT_MAX: Duration = Duration::from_secs(1);

/// Cheap to clone; clones share the suspension. The default does not limit.
#[derive(Clone, Debug, Default)]
pub struct RateLimit {
    bytes_per_s: u64,
    state: Arc<Mutex<State>>,
}

/// What decides whether the limit is suspended.
#[derive(Clone, Copy, Debug, Default)]
pub struct SenderStatus {
    pub committed_index: u64,
    pub last_index: u64,
    /// The members that answer are no quorum without the receivers.
    pub needs_receiver: bool,
    /// The entries from here on have half of the size at which the log is no longer kept for a receiver.
    pub half_full_from: u64,
    /// A problem of the leader that may end with the transfer.
    pub problem: Option<&'static str>,
}

#[derive(Debug, Default)]
struct State {
    /// The position of the first snapshot since all members had caught up. A later attempt gets no more time.
    first_snapshot_index: Option<u64>,
    /// An entry that is not committed, and when it was first seen.
    uncommitted: Option<(u64, rt::Instant)>,
    suspended_because: Option<&'static str>,
}

impl RateLimit {
    /// 0: no limit.
    pub fn new(bytes_per_s: u64) -> Self {
        Self { bytes_per_s, state: Arc::default() }
    }

    pub fn is_set(&self) -> bool {
        self.bytes_per_s > 0
    }

    /// Call it at least once a second; with `None` if no member receives a limited snapshot, or catches up after one.
    pub fn update(&self, status: Option<SenderStatus>, now: rt::Instant) {
        let mut state = self.state.lock();
        let Some(status) = status else {
            *state = State::default();
            return;
        };
        let is_waiting =
            |(index, _): &(u64, rt::Instant)| status.committed_index < *index && *index <= status.last_index;
        state.uncommitted = state.uncommitted.into_iter().chain([(status.last_index, now)]).find(is_waiting);
        let is_stalled = state.uncommitted.is_some_and(|(_, since)| now - since >= COMMIT_WAIT_MAX);
        state.suspended_because = if is_stalled || status.needs_receiver {
            Some("writes wait for a quorum")
        } else if state.first_snapshot_index.is_some_and(|index| index < status.half_full_from) {
            Some("raft log half full")
        } else {
            status.problem
        };
    }

    /// Delays the chunks of the snapshot at entry `index`. Logs each reason for a suspension once.
    pub(super) fn pace(
        self,
        index: u64,
        chunks: impl Stream<Item = SnapshotChunk>,
    ) -> impl Stream<Item = SnapshotChunk> {
        let (mut bucket, mut logged) = (TokenBucket::new(self.bytes_per_s, rt::now()), BTreeSet::new());
        async_stream::stream! {
            for await chunk in chunks {
                if let Some(reason) = self.record_chunk(index) {
                    if logged.insert(reason) {
                        tracing::info!(event = "repair", reason, "snapshot rate limit suspended");
                    }
                } else {
                    if let Some(wait) = bucket.time_to_token(rt::now()) {
                        rt::sleep(wait).await;
                    }
                    bucket.take(chunk.data.len());
                }
                yield chunk;
            }
        }
    }

    /// Returns why the limit is suspended.
    fn record_chunk(&self, snapshot_index: u64) -> Option<&'static str> {
        let mut state = self.state.lock();
        state.first_snapshot_index.get_or_insert(snapshot_index);
        state.suspended_because
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use futures::{FutureExt as _, StreamExt as _, stream};

    use super::*;

    /// Whether the second chunk of a transfer has to wait.
    fn is_delayed(limit: &RateLimit, index: u64) -> bool {
        let chunk = SnapshotChunk { data: vec![0; 60].into(), ..Default::default() };
        limit.clone().pace(index, stream::repeat(chunk)).take(2).count().now_or_never().is_none()
    }

    #[tokio::test]
    async fn half_full_log_suspends_the_limit_until_the_member_has_caught_up() {
        let limit = RateLimit::new(1);
        for (half_full_from, index, expected) in [
            (Some(0), 10, true),
            (Some(10), 10, true),
            (Some(11), 20, false),
            (Some(12), 20, false),
            (None, 20, true),
            (Some(12), 20, true),
        ] {
            let status = half_full_from.map(|half_full_from| SenderStatus { half_full_from, ..Default::default() });
            limit.update(status, rt::now());
            assert_eq!(is_delayed(&limit, index), expected, "{status:?}");
        }
    }

    #[tokio::test]
    async fn stalled_commits_and_problems_suspend_the_limit_while_they_last() {
        let (limit, mut now) = (RateLimit::new(1), rt::now());
        for (committed_index, problem, expected) in
            [(1, None, true), (2, None, true), (2, None, false), (3, None, true), (4, Some("low-space"), false)]
        {
            now += COMMIT_WAIT_MAX;
            let status =
                SenderStatus { committed_index, last_index: committed_index + 1, problem, ..Default::default() };
            limit.update(Some(status), now);
            assert_eq!(is_delayed(&limit, 1), expected, "{status:?}");
        }
        assert!(!is_delayed(&RateLimit::default(), 1));
    }
}

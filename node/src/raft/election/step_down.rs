//! Ends this member's leadership, also when it has been without a quorum for long.
//!
//! Such a leader pauses its messages at intervals, so that followers which still hear it can elect another one
//! (`start.rs`). The pause depends on its own election timeout, and is too short for a follower with a longer one. So
//! it steps down in the end (Raft dissertation, §6.2).
//!
//! It waits long before that, because it may be sending the snapshot that restores the quorum.

use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::rt::watch::WatchReceiver as _;
use holdfast_base::types::MemberId;
use openraft::raft::VoteRequest;

use crate::raft::types::OpenraftVote;
use crate::raft::{Raft, Replica};

/// Many, because a link may be too slow for a new election, but still carry a snapshot. They are counted, so that a
/// process that was paused starts no new term when it wakes up.
const ELECTION_TIMEOUTS_MAX: u32 = 40;
/// In place of a successor: see [`vote_for`].
pub(super) const NO_MEMBER: MemberId = MemberId(0);

impl Replica {
    /// Runs as long as the node.
    pub async fn run_quorum_check(self, election_timeout: Duration) {
        let (mut timeouts, mut term) = (0, 0);
        rt::every(election_timeout, async move || {
            let now = self.leadership();
            let has_no_quorum = now.is_leader && now.term == term && !self.is_live_leader();
            (timeouts, term) = (if has_no_quorum { timeouts } else { 0 }, now.term);
            if !has_no_quorum || self.must_keep_leading() {
                return;
            }
            timeouts += 1;
            if timeouts >= ELECTION_TIMEOUTS_MAX && vote_for(&self.raft, NO_MEMBER, term).await {
                let (reason, doc) = ("no quorum", "docs/runbooks/quorum-loss.md");
                tracing::warn!(event = "leader", term, reason, doc, "leader stepping down");
            }
        })
        .await;
    }

    /// The receiver of a snapshot may restore the quorum. A damaged member may not be elected again, and its longer
    /// log would keep a returning voter from being elected.
    fn must_keep_leading(&self) -> bool {
        let voters = self.voter_sets();
        self.snapshot_transfers()
            .iter()
            .any(|transfer| voters.iter().any(|set| set.contains(&MemberId(transfer.member_id))))
            || self.checkpoints.store().damage().is_some()
            || !self.raft.runtime_config().is_elect_enabled()
    }
}

/// Ends the leadership of `term`, by a vote in the next one as if `successor` had requested it. openraft has no other
/// way without a candidacy. The successor does not count this vote. False if the term or the log has changed, or if
/// Raft has stopped.
///
/// A successor must have followed this leader. One that leads an earlier term would adopt the vote, and go on leading.
pub(super) async fn vote_for(raft: &Raft, successor: MemberId, term: u64) -> bool {
    let own_id = raft.server_metrics().borrow_watched().id;
    let last_log_id = raft.data_metrics().borrow_watched().last_log;
    let mut request = VoteRequest::new(OpenraftVote::new(term + 1, successor.0), last_log_id);
    // Otherwise a leader that still hears from its followers rejects it.
    request.leadership_transfer_from = Some(OpenraftVote::new_committed(term, own_id));
    raft.vote(request).await.is_ok_and(|response| response.vote_granted)
}

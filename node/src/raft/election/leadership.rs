//! The leader, and whether it is in touch.

use std::collections::BTreeSet;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::rt::watch::WatchReceiver as _;
use holdfast_base::types::MemberId;
use openraft::{RaftState, ServerState};
use tokio::sync::oneshot;

use crate::raft::transport::peers::PeerPool;
use crate::raft::types::{OpenraftLogId, TypeConfig};
use crate::raft::{Raft, Replica, convert};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Leadership {
    pub term: u64,
    pub leader: Option<MemberId>,
    /// Whether this member is the leader.
    pub is_leader: bool,
}

/// `sets` are Raft's voter sets. A quorum is a majority of each.
pub fn is_quorum<Id: Ord>(ids: &[Id], sets: &[BTreeSet<Id>]) -> bool {
    let is_majority = |set: &BTreeSet<Id>| set.iter().filter(|id| ids.contains(id)).count() > set.len() / 2;
    !sets.is_empty() && sets.iter().all(is_majority)
}

/// Reads the state of the core, behind which its metrics may lag. `None` if Raft has stopped.
///
/// Does not use `with_raft_state`, which logs an error when it is canceled.
pub(crate) async fn read_core<T: Send + 'static>(
    raft: &Raft,
    read: impl FnOnce(&RaftState<TypeConfig>) -> T + Send + 'static,
) -> Option<T> {
    let (sender, answer) = oneshot::channel();
    let sent = raft.external_request(move |state| {
        let _canceled = sender.send(read(state));
    });
    sent.await.ok()?;
    answer.await.ok()
}

/// The leader, if it was heard within `timeout`: by this member, or by a quorum if it is this member.
pub(crate) fn find_live_leader(
    metrics: &openraft::RaftMetrics<TypeConfig>,
    peers: &PeerPool,
    timeout: Duration,
) -> Option<MemberId> {
    let is_alone = || metrics.membership_config.membership().voter_ids().all(|id| id == metrics.id);
    let is_answered = || metrics.last_quorum_acked.is_some_and(|acked| rt::elapsed_since(*acked) < timeout);
    metrics.current_leader.map(MemberId).filter(|leader| match metrics.state {
        ServerState::Leader => is_answered() || is_alone(),
        _ => peers.has_recent_leader_message(leader.0, timeout),
    })
}

impl Replica {
    pub fn leader(&self) -> Option<MemberId> {
        self.raft.server_metrics().borrow_watched().current_leader.map(MemberId)
    }

    /// Term, leader and own role, consistent with each other.
    pub fn leadership(&self) -> Leadership {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        Leadership {
            term: metrics.vote.leader_id.term,
            leader: metrics.current_leader.map(MemberId),
            is_leader: metrics.state == ServerState::Leader,
        }
    }

    pub fn is_leader(&self) -> bool {
        self.raft.server_metrics().borrow_watched().state == ServerState::Leader
    }

    /// Whether this member leads, and a quorum has recently answered. While its disk hangs, Raft does not learn that it
    /// was replaced.
    pub fn is_live_leader(&self) -> bool {
        self.is_leader() && self.live_leader() == Some(self.peers.member_id())
    }

    /// Whether this member knows of no commit in the current term. Until then a leader serves no linearizable reads.
    pub fn awaits_first_commit(&self) -> bool {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let is_earlier = |id: &OpenraftLogId| convert::log_id(id).term < metrics.current_term;
        metrics.cluster_committed.as_ref().is_none_or(is_earlier)
    }

    /// The newest leader that this member knows, with its term.
    pub fn elected_leader(&self) -> Option<(u64, MemberId)> {
        let metrics = self.raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.current_leader.map(|leader| (metrics.vote.leader_id.term, MemberId(leader)))
    }

    /// The leader, if this member heard from it recently, or, on the leader itself, if a quorum did answer. Otherwise
    /// there may be another one by now.
    pub fn live_leader(&self) -> Option<MemberId> {
        self.live_leader_of(&self.raft.metrics().borrow_watched())
    }

    /// The same with another time for "recently".
    pub fn leader_heard_within(&self, time: Duration) -> Option<MemberId> {
        find_live_leader(&self.raft.metrics().borrow_watched(), &self.peers, time)
    }

    pub(crate) fn live_leader_of(&self, metrics: &openraft::RaftMetrics<TypeConfig>) -> Option<MemberId> {
        find_live_leader(metrics, &self.peers, self.leader_timeout)
    }
}

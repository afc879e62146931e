//! The parts of a replica that `repair/` works on, and the steps of a repair that need openraft.

use std::collections::BTreeSet;
use std::io;

use holdfast_base::types::{LogId, MemberId, Vote};
use holdfast_proto::peer;
use openraft::raft::VoteRequest;
use tonic::Status;

use super::election::candidacy::Candidacy;
use super::log::flusher::WalTask;
use super::snapshot::checkpoints;
use super::transport::service::stopped;
use super::{Checkpoints, Replica, SnapshotFallback, SnapshotReceiver, convert};
use crate::apply::CommitIndex;

/// Higher than all others: the vote elects no leader, so the logs do not matter.
const ANY_LOG: LogId = LogId { term: u64::MAX, index: u64::MAX };

impl Replica {
    pub(crate) fn checkpoints(&self) -> &Checkpoints {
        &self.checkpoints
    }

    pub(crate) fn committed(&self) -> &CommitIndex {
        &self.committed
    }

    pub(crate) fn candidacy(&self) -> &Candidacy {
        &self.elections.candidacy
    }

    pub(crate) fn snapshot_receiver(&self) -> &SnapshotReceiver {
        &self.snapshot_receiver
    }

    pub(crate) fn snapshot_fallback(&self) -> &SnapshotFallback {
        &self.snapshot_fallback
    }

    /// Rejects messages for other members, and all messages during shutdown. Returns the sender.
    pub fn check_sender(&self, envelope: Option<&peer::Envelope>) -> Result<MemberId, Status> {
        self.entry_gate.check_open()?;
        self.peers.check(envelope)
    }

    /// The voters before the entry. Every leader that has the entry has the same, or later ones that still need a
    /// majority of one of these groups (`joint_consensus.rs`). Reads the disk.
    pub fn voters_before(&self, entry: LogId) -> io::Result<Vec<BTreeSet<u64>>> {
        let applied = checkpoints::position(self.checkpoints.store().engine().view().as_ref())?.1;
        let applied_at = applied.log_id().as_ref().map(convert::log_id);
        match convert::newest_membership(&self.log, entry.index).filter(|(at, _)| Some(*at) > applied_at) {
            Some((_, membership)) => Ok(membership.get_joint_config().clone()),
            None => Ok(applied.membership().get_joint_config().clone()),
        }
    }

    /// Saves a vote for a member that will not lead with it. False if this member follows another or has a higher vote.
    pub async fn promise(&self, vote: Vote) -> Result<bool, Status> {
        let request = VoteRequest::new(convert::raft_vote(vote), Some(convert::raft_log_id(ANY_LOG)));
        let response = self.raft.vote(request).await.map_err(stopped)?;
        Ok(response.vote_granted)
    }

    /// Restarts the node without the entry and all after it, if this member still has the vote.
    pub async fn drop_uncommitted(&self, entry: LogId, vote: Vote) {
        if let Some(flusher) = self.flusher.upgrade() {
            // Fails if the node is stopping.
            let _stopping = flusher.send(WalTask::DropUncommitted(entry, vote)).await;
        }
    }
}

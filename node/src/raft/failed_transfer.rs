//! Ends a leadership transfer that did not happen.
//!
//! From the start of a transfer, openraft's leader rejects all proposals and sends no heartbeats. Normally the target,
//! or else another member, wins an election soon. If none of them can lead (stopped, corrupt log, full disk), the
//! leader would stay like this forever. So it steps down after a timeout, and may then be elected again.

use std::time::Duration;

use openraft::ServerState;
use openraft::raft::VoteRequest;

use super::Raft;
use super::peers::PeerPool;
use super::types::OpenraftVote;
use crate::env::{Halt, sometimes};
use crate::rt;
use crate::rt::watch::WatchReceiver as _;
use crate::types::MemberId;

#[derive(Clone, Copy, Debug)]
pub struct Transfer {
    /// The term of the leader that started it.
    pub term: u64,
    pub to: MemberId,
}

/// The newest transfer that this member has started.
pub type StartedTransfer = rt::watch::Sender<Option<Transfer>>;

/// Starts the task that ends failed transfers. `timeout` must leave time for an election.
pub fn watch(raft: &Raft, peers: &PeerPool, halt: &Halt, timeout: Duration) -> StartedTransfer {
    let (started_transfer, started) = rt::watch::channel(None);
    halt.supervise_job("failed-transfers", run(raft.clone(), peers.clone(), started, timeout));
    started_transfer
}

/// Runs until the sender is dropped.
async fn run(raft: Raft, peers: PeerPool, mut started: rt::watch::Receiver<Option<Transfer>>, timeout: Duration) {
    while started.changed().await.is_ok() {
        let transfer = *started.borrow_and_update();
        rt::sleep(timeout).await;
        if let Some(transfer) = transfer {
            step_down(&raft, &peers, transfer, timeout).await;
        }
    }
}

/// Gives this member's vote in the next term to the target, as if the target had requested it. openraft has no other
/// way to end its leadership. The target does not learn of the vote, so it does not count it.
async fn step_down(raft: &Raft, peers: &PeerPool, transfer: Transfer, timeout: Duration) {
    let is_over = {
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        metrics.state != ServerState::Leader || metrics.vote.leader_id.term != transfer.term
    };
    if is_over {
        return;
    }
    // With a hung disk, Raft may only be late in processing the messages of the new leader.
    if !peers.has_recent_leader_message(transfer.to.0, timeout) {
        sometimes!(TransferFailed);
        let (reason, doc) = ("leadership transfer failed", "docs/OPERATIONS.md#moving-the-leader");
        let peer_name = peers.name_of(transfer.to);
        tracing::warn!(
            event = "leader",
            target_id = %transfer.to,
            peer_name,
            term = transfer.term,
            reason,
            doc,
            "leader stepping down"
        );
    }
    let last_log_id = raft.data_metrics().borrow_watched().last_log;
    let mut request = VoteRequest::new(OpenraftVote::new(transfer.term + 1, transfer.to.0), last_log_id);
    // Otherwise a leader that still hears from its followers rejects it.
    request.leadership_transfer = true;
    if let Err(error) = raft.vote(request).await {
        tracing::debug!(%error, "raft stopped during a leadership transfer");
    }
}

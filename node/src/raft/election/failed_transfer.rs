//! Ends a leadership transfer that did not happen, and logs one that did.
//!
//! From the start of a transfer, openraft's leader rejects all proposals and sends no heartbeats. Normally the target,
//! or else another member, wins an election soon. If none of them can lead (stopped, corrupt log, full disk), the
//! leader steps down after a timeout, and may then be elected again. Until then its elections are off: openraft would
//! compete with a target that is only a little slow.

use std::time::Duration;

use holdfast_base::env::{Halt, sometimes};
use holdfast_base::rt;
use holdfast_base::rt::watch::WatchReceiver as _;
use holdfast_base::types::MemberId;
use openraft::ServerState;
use openraft::metrics::RaftServerMetrics;

use super::candidacy::Candidacy;
use super::step_down::{NO_MEMBER, vote_for};
use crate::raft::Raft;
use crate::raft::transport::peers::PeerPool;
use crate::raft::types::TypeConfig;

const OUTCOME_POLL_INTERVAL: Duration = Duration::from_millis(20);
const VOTE_RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Clone, Copy, Debug)]
pub struct LeaderTransfer {
    /// The term of the leader that started it.
    pub term: u64,
    pub to: MemberId,
    /// For the log.
    pub reason: &'static str,
}

/// The newest transfer that this member has started.
pub type StartedTransfer = rt::watch::Sender<Option<LeaderTransfer>>;

/// Starts the tasks that follow transfers. `timeout` must leave time for an election.
pub fn watch(raft: &Raft, peers: &PeerPool, candidacy: &Candidacy, halt: &Halt, timeout: Duration) -> StartedTransfer {
    let (started_transfer, started) = rt::watch::channel(None);
    halt.supervise_job("transfer-log", log_outcomes(peers.clone(), started.clone(), timeout));
    halt.supervise_job("failed-transfers", run(raft.clone(), peers.clone(), candidacy.clone(), started, timeout));
    started_transfer
}

/// Runs until the sender is dropped.
async fn run(
    raft: Raft,
    peers: PeerPool,
    candidacy: Candidacy,
    mut started: rt::watch::Receiver<Option<LeaderTransfer>>,
    timeout: Duration,
) {
    while started.changed().await.is_ok() {
        let Some(transfer) = *started.borrow_and_update() else { continue };
        candidacy.set_transferring(true);
        if rt::timeout(timeout, end_of_leadership(&raft, transfer.term)).await.is_err() {
            step_down(&raft, &peers, transfer).await;
        }
        candidacy.set_transferring(false);
    }
}

/// Logs a transfer once its target sends messages as a leader. Raft's status would not show that while the disk hangs.
async fn log_outcomes(peers: PeerPool, mut started: rt::watch::Receiver<Option<LeaderTransfer>>, timeout: Duration) {
    while started.changed().await.is_ok() {
        let mut started_at = rt::now();
        while rt::elapsed_since(started_at) < timeout {
            match rt::timeout(OUTCOME_POLL_INTERVAL, started.changed()).await {
                Ok(Ok(())) => started_at = rt::now(),
                Ok(Err(_stopped)) => return,
                Err(_elapsed) => {}
            }
            let Some(LeaderTransfer { term, to, reason }) = *started.borrow_and_update() else { break };
            if peers.has_led_after(to.0, term) {
                let peer_name = peers.name_of(to);
                tracing::info!(event = "leader", target_id = %to, peer_name, reason, "leadership transferred");
                break;
            }
        }
    }
}

async fn end_of_leadership(raft: &Raft, term: u64) {
    let mut metrics = raft.server_metrics();
    let leads =
        |now: &RaftServerMetrics<TypeConfig>| now.state == ServerState::Leader && now.vote.leader_id.term == term;
    while leads(&metrics.borrow_and_update()) {
        if metrics.changed().await.is_err() {
            return;
        }
    }
}

async fn step_down(raft: &Raft, peers: &PeerPool, transfer: LeaderTransfer) {
    // With a hung disk, Raft may only be late in processing the messages of the new leader.
    if !peers.has_led_after(transfer.to.0, transfer.term) {
        sometimes!(TransferFailed);
        let (reason, doc) = ("leadership transfer failed", "docs/operate/members.md#moving-the-leader");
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
    let has_followed = peers.acknowledged().of(transfer.to.0).is_some_and(|record| record.term >= transfer.term);
    let successor = if has_followed { transfer.to } else { NO_MEMBER };
    // Raft rejects the vote if an append was waiting for the disk before it.
    while !vote_for(raft, successor, transfer.term).await {
        if rt::timeout(VOTE_RETRY_INTERVAL, end_of_leadership(raft, transfer.term)).await.is_ok() {
            return;
        }
        sometimes!(StepDownRepeated);
    }
}

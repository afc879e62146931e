//! Replication: openraft over our log, our state and our wire. The layers above use it through [`Replica`].
//!
//! ```text
//!   log/               openraft's log storage, on wal/
//!   state_machine.rs   announces committed entries to apply/
//!   transport/         messages between members, and their connections
//!   election/          who leads, and whether this member may campaign
//!   membership/        the members, and the rules for changing them
//!   snapshot/          checkpoints, the purge of the log, and snapshots between members
//!   timing.rs          the times of failure detection
//! ```
//!
//! Only this folder and `rt/` use openraft. `start.rs` explains the settings.

mod convert;
mod core_monitor;
mod election;
mod invariants;
mod log;
mod membership;
mod repair_access;
mod runtime;
mod snapshot;
mod start;
mod state_machine;
mod timing;
mod transport;
mod types;

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::ServerState;
use openraft::errors::{ClientWriteError, InitializeError, RaftError};
use openraft::impls::ProgressResponder;

use self::transport::reachability::PeerReachability;

pub use convert::{member_from_wire, member_to_wire};
pub use election::failover::Rank;
pub use election::leadership::{Leadership, is_quorum};
pub use log::entry_gate::{EntryGate, GateMode};
pub use log::fsync_monitor::FsyncMonitor;
pub use log::purge_hold::PurgeHold;
pub use log::snapshot_fallback::is_applied;
pub use membership::acknowledged::{AckSaver, Acknowledged, HistoryMismatch, StaleDisk};
pub use membership::bootstrap_record::{BootstrapRecord, Incarnation};
pub use membership::joining::Joiner;
pub use membership::reconciler::PendingMemberChange;
pub use membership::standbys::{choose_standby, standbys};
pub use membership::{CriticalZone, MemberChange, MemberChangeError, MemberEntry, MemberList};
pub use snapshot::checkpoints::LogSizeLimits;
pub use snapshot::{FetchError, IncomingSnapshot, SnapshotFiles, SnapshotReceiver, fetch as fetch_snapshot};
pub use timing::Timing;
pub use transport::early_commit::early_commit;
pub use transport::peer_error::PeerError;
pub use transport::peers::{PEER_MESSAGE_BYTES_MAX, PeerPool, Purpose, peer_client};
pub use transport::service::RaftService;
pub use types::{EncodedBatch, MemberAttributes};

use holdfast_base::env::{Disk, Halt};
use holdfast_base::metrics::{Metrics, PeerMetrics};
use holdfast_base::rt;
use holdfast_base::rt::watch::{WatchReceiver as _, WatchSender as _};
use holdfast_base::types::{LogId, MemberId};
use holdfast_store::wal::Wal;

use crate::apply::{Applier, CommitIndex, CorruptEntries};
use election::Elections;
use election::failed_transfer::LeaderTransfer;
use log::snapshot_fallback::SnapshotFallback;
use snapshot::checkpoints::Checkpoints;
use state_machine::StateMachineAdapter;
use types::TypeConfig;

type Raft = openraft::Raft<TypeConfig, StateMachineAdapter>;

/// Time to respond to messages received before the shutdown. openraft logs an error for each that gets no response.
const ANSWER_TIME: Duration = Duration::from_millis(100);

/// Everything that [`Replica::start`] needs.
pub struct ReplicaDeps {
    pub peers: PeerPool,
    pub log: Arc<Wal>,
    pub purge_hold: PurgeHold,
    pub applier: Arc<Applier>,
    pub disk: Arc<dyn Disk>,
    /// Directory for snapshots received from the leader.
    pub incoming_dir: PathBuf,
    pub timing: Timing,
    pub halt: Halt,
    pub applied: rt::watch::Receiver<LogId>,
    pub metrics: Metrics,
}

/// Replication could not start, or has stopped.
#[derive(Debug, thiserror::Error)]
#[error("raft: {0}")]
pub struct RaftStopped(String);

/// Why a write returned no outcome.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WriteError {
    /// Rejected before it reached the log: not executed, so it may be sent to the leader.
    #[error("not leader")]
    NotLeader { leader: Option<MemberId> },
    /// Leadership was lost after the write was appended: it may still be committed.
    #[error("leadership lost during write")]
    Unknown,
    /// The disk is full, including the log's reserve. Not executed.
    #[error("no space left for the raft log")]
    NoSpace,
    #[error("{0}")]
    Stopped(String),
}

/// Why a linearizable read got no read index.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadIndexError {
    #[error("not leader")]
    NotLeader { leader: Option<MemberId> },
    #[error("no quorum")]
    NoQuorum,
    #[error("{0}")]
    Stopped(String),
}

/// The Raft status of this member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RaftStatus {
    pub term: u64,
    /// As [`Replica::live_leader`].
    pub leader: Option<MemberId>,
    pub is_leader: bool,
    pub last_log_index: u64,
    pub committed_index: u64,
    /// As the leader last reported it. This member may lack the entries.
    pub leader_committed_index: u64,
    pub applied_index: u64,
    pub snapshot_index: u64,
    pub purged_index: u64,
}

/// This node's Raft replica.
#[derive(Clone)]
pub struct Replica {
    raft: Raft,
    status_changes: rt::watch::Receiver<()>,
    peers: PeerPool,
    snapshot_receiver: SnapshotReceiver,
    checkpoints: Checkpoints,
    committed: CommitIndex,
    log: Arc<Wal>,
    applied: rt::watch::Receiver<LogId>,
    /// With corrupt entries, a member votes and acknowledges, but does not lead.
    corrupt_entries: CorruptEntries,
    entry_gate: EntryGate,
    elections: Elections,
    snapshot_fallback: SnapshotFallback,
    active_changes: membership::reconciler::ActiveChanges,
    /// Members that this leader is publishing.
    publishing: membership::reconciler::ActiveChanges,
    /// Weak, because the flusher ends with openraft.
    flusher: tokio::sync::mpsc::WeakSender<log::flusher::WalTask>,
    fsync_monitor: FsyncMonitor,
    /// Members that leave heartbeats unanswered for this long count as not started.
    leader_timeout: Duration,
    reachability: PeerReachability,
    peer_metrics: PeerMetrics,
}

impl Replica {
    /// The gRPC service for Raft messages from other members.
    pub fn service(&self) -> RaftService {
        RaftService::new(self)
    }

    /// Whether the initial membership was ever written to this log.
    pub async fn is_initialized(&self) -> Result<bool, RaftStopped> {
        self.raft.is_initialized().await.map_err(|error| RaftStopped(error.to_string()))
    }

    /// Writes the initial membership. Every initial member may call this, with the same value.
    pub async fn initialize(&self, members: BTreeMap<u64, MemberAttributes>) -> Result<(), RaftStopped> {
        match self.raft.initialize(members).await {
            // Another initial member was faster.
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(RaftStopped(error.to_string())),
        }
    }

    /// Proposes a batch if this member is the leader of `term`. If cancelled, nothing is proposed. The returned future
    /// has the index when the entry is committed, and `apply/` the results. The caller sets a deadline.
    pub async fn submit(
        &self,
        batch: EncodedBatch,
        term: u64,
    ) -> Result<impl Future<Output = Result<u64, WriteError>> + Send + use<>, WriteError> {
        if self.is_leader() && !self.entry_gate.admits_proposal(batch.0.len() as u64) {
            return Err(WriteError::NoSpace);
        }
        let (responder, committed) = ProgressResponder::complete_only();
        let stopped = |error: &dyn fmt::Display| WriteError::Stopped(error.to_string());
        self.raft.write(batch).with_leader(term).responder(responder).await.map_err(|fatal| stopped(&fatal))?;
        Ok(async move {
            match committed.await {
                Ok(Ok(committed)) => Ok(committed.log_id.index),
                Ok(Err(ClientWriteError::ForwardToLeader(forward))) => {
                    Err(WriteError::NotLeader { leader: forward.leader_id.map(MemberId) })
                }
                Ok(Err(_discarded)) => Err(WriteError::Unknown),
                Err(_dropped) => Err(stopped(&"raft core stopped")),
            }
        })
    }

    /// Resolves when `index` is applied. The caller sets a deadline.
    pub async fn wait_applied(&self, index: u64) -> Result<(), RaftStopped> {
        self.wait_until_applied(|applied| applied.index >= index).await
    }

    /// Resolves when `entry` is applied, or one of a later term, which proves that it will never be committed.
    pub async fn wait_decided(&self, entry: LogId) -> Result<(), RaftStopped> {
        self.wait_until_applied(|applied| applied >= entry).await
    }

    async fn wait_until_applied(&self, is_enough: impl Fn(LogId) -> bool) -> Result<(), RaftStopped> {
        let mut applied = self.applied.clone();
        loop {
            if is_enough(*applied.borrow_and_update()) {
                return Ok(());
            }
            applied.changed().await.map_err(|_| RaftStopped("state machine stopped".to_owned()))?;
        }
    }

    pub fn peers(&self) -> &PeerPool {
        &self.peers
    }

    pub fn applied(&self) -> LogId {
        *self.applied.borrow_watched()
    }

    /// On the leader: how long committed entries wait for their apply, on the slowest member that keeps up.
    pub fn longest_apply_wait(&self) -> Duration {
        self.committed.apply_wait().max(self.peers.follower_backlog().longest_wait())
    }

    /// Entries after the applied one may be uncommitted. So may earlier ones, unless the log has the applied entry.
    pub fn log(&self) -> &Arc<Wal> {
        &self.log
    }

    pub fn status(&self) -> RaftStatus {
        let metrics = self.raft.metrics();
        let metrics = metrics.borrow_watched();
        let index_of = |id: &Option<types::OpenraftLogId>| id.as_ref().map_or(0, |id| id.index);
        RaftStatus {
            term: metrics.current_term,
            leader: self.live_leader_of(&metrics),
            is_leader: metrics.state == ServerState::Leader,
            last_log_index: metrics.last_log_index.unwrap_or(0),
            committed_index: index_of(&metrics.local_committed),
            leader_committed_index: index_of(&metrics.cluster_committed),
            applied_index: self.applied().index,
            snapshot_index: index_of(&metrics.snapshot),
            purged_index: index_of(&metrics.purged),
        }
    }

    /// Cheaper than [`Replica::status`], for response headers.
    pub fn term(&self) -> u64 {
        self.raft.server_metrics().borrow_watched().vote.leader_id.term
    }

    /// Resolves when the term, the leader or the members may have changed.
    pub async fn changed(&self, watcher: &mut RaftStatusWatcher) -> Result<(), RaftStopped> {
        watcher.0.changed().await.map_err(|_| RaftStopped("core stopped".to_owned()))
    }

    /// Watches for changes from now on. Without marking the receiver as read, all earlier changes would count.
    pub fn watch_status(&self) -> RaftStatusWatcher {
        let mut watcher = self.status_changes.clone();
        drop(watcher.borrow_and_update());
        RaftStatusWatcher(watcher)
    }

    /// Entries that could not be read for a follower and are not replaced by a snapshot yet.
    pub fn unreadable_entries(&self) -> usize {
        self.snapshot_fallback.count()
    }

    /// Has the entries that the log has found corrupt fetched from peers, or purged if the state covers them.
    pub fn repair_corrupt_entries(&self) {
        // In this order, so that an entry that is being restored is not listed again.
        let known = self.corrupt_entries.list();
        let found = self.log.corrupt_entries().into_iter().map(holdfast_store::wal::CorruptEntry::log_id);
        found
            .filter(|log_id| known.binary_search(log_id).is_err())
            .for_each(|log_id| self.snapshot_fallback.add(log_id));
    }

    /// Which entries this member accepts.
    pub fn entry_gate(&self) -> &EntryGate {
        &self.entry_gate
    }

    /// Sets which entries this member accepts. A paused one cannot lead, as leaders must write.
    pub fn set_gate_mode(&self, mode: GateMode) {
        let before = self.entry_gate.mode();
        self.entry_gate.set_mode(mode);
        if (before == GateMode::Paused) != (mode == GateMode::Paused) {
            self.elections.candidacy.update();
        }
    }

    /// Only a leader sends entries. So a former leader ends the outages that it has logged when a probe is answered.
    pub fn record_probe_answer(&self, member: MemberId, round_trip: Duration) {
        self.suspicion().record_answer(member, round_trip);
        if !self.is_leader() {
            self.reachability.answered(member.0, || self.peers.name_of(member));
        }
    }

    pub fn fsync_monitor(&self) -> &FsyncMonitor {
        &self.fsync_monitor
    }

    /// Starts a leadership transfer, which is complete when the leader changes. If it does not, there is an election.
    pub async fn transfer_to(&self, to: MemberId, reason: &'static str) -> Result<(), RaftStopped> {
        let Leadership { term, is_leader, .. } = self.leadership();
        if !is_leader {
            return Ok(());
        }
        self.raft.trigger().transfer_leader(to.0).await.map_err(|error| RaftStopped(error.to_string()))?;
        // Fails if the node is stopping.
        let _no_receiver = self.elections.started_transfer.send(Some(LeaderTransfer { term, to, reason }));
        Ok(())
    }

    /// Makes a snapshot now, whatever the policy.
    pub async fn trigger_snapshot(&self) -> Result<(), RaftStopped> {
        self.raft.trigger().snapshot().await.map_err(|error| RaftStopped(error.to_string()))
    }

    /// Purges entries that the newest checkpoint covers, even those kept for slightly slower followers.
    pub async fn purge_log(&self, upto: u64) -> Result<(), RaftStopped> {
        self.raft.trigger().purge_log(upto).await.map_err(|error| RaftStopped(error.to_string()))
    }

    /// Whether a purge could free disk space: the log has more than the segment that it writes to.
    pub fn has_old_segments(&self) -> bool {
        self.log.segments() > 1
    }

    pub fn has_snapshot_receivers(&self) -> bool {
        self.checkpoints.receivers().is_any_active()
    }

    /// The snapshots that this member is sending.
    pub fn snapshot_transfers(&self) -> Vec<holdfast_proto::peer::SnapshotProgress> {
        self.checkpoints.receivers().progress()
    }

    /// Disables elections on this member.
    pub fn disable_elections(&self) {
        self.elections.candidacy.disable();
    }

    /// Panics in openraft's core, for a test.
    #[cfg(test)]
    pub async fn panic_in_core(&self) {
        let _no_core = self.raft.external_request(|_| panic!("a broken core")).await;
    }

    /// Blocks openraft's core, for a test.
    #[cfg(test)]
    pub async fn block_core(&self, block: impl FnOnce() + Send + 'static) {
        let _no_core = self.raft.external_request(move |_| block()).await;
    }

    /// Rejects further messages from peers, then stops Raft. Cancel-safe.
    pub async fn shutdown(&self) {
        // By itself, openraft ends the leader's stream only at the next entry.
        self.entry_gate.close();
        rt::sleep(ANSWER_TIME).await;
        if let Err(error) = self.raft.try_shutdown().await {
            tracing::warn!(%error, "raft shutdown failed");
        }
    }
}

/// Receives changes of term, leader and members.
pub struct RaftStatusWatcher(rt::watch::Receiver<()>);

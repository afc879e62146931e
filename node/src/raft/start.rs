//! Starts replication, with openraft's settings.

use std::path::PathBuf;
use std::sync::Arc;

use holdfast_base::env::Disk;
use holdfast_base::rt;
use holdfast_base::rt::watch::WatchReceiver as _;
use holdfast_base::types::MemberRole;
use holdfast_store::wal::Wal;
use openraft::{Config, SnapshotPolicy};

use super::election::candidacy::Candidacy;
use super::election::suspicion::Suspicion;
use super::election::{Elections, failed_transfer};
use super::log::LogStore;
use super::log::entry_gate::EntryGate;
use super::log::snapshot_fallback::SnapshotFallback;
use super::membership::reconciler;
use super::snapshot::checkpoints::{self, Checkpoints};
use super::snapshot::{SnapshotReceiver, remove_abandoned};
use super::state_machine::StateMachineAdapter;
use super::transport::network::PeerNetwork;
use super::{Raft, RaftStopped, Replica, ReplicaDeps, Timing, convert, core_monitor, runtime};
use crate::apply::entry::KIND_MEMBERSHIP;
use crate::apply::{Applier, ApplyWorker, CommitIndex, CorruptEntries};

/// openraft's settings, and why they differ from the defaults.
fn raft_config(timing: &Timing, corrupt_entries: &CorruptEntries, role: MemberRole) -> Config {
    let (mut election_min, election_max) = timing.openraft_election_ms();
    if role == MemberRole::Witness {
        // Always the longest timeout, so that a data member with the same log campaigns first.
        election_min = election_min.max(election_max - 1);
    }
    Config {
        cluster_name: "holdfast".to_owned(),
        heartbeat_interval: timing.heartbeat_ms,
        election_timeout_min: election_min,
        election_timeout_max: election_max,
        // A partitioned member must not depose the leader when it returns with a higher term.
        enable_pre_vote: Some(true),
        // A leader without a quorum must stop sending, to allow an election. Otherwise a partial partition of
        // five stalls forever (openraft #2080). The pause outlasts a follower's wait after a late last heartbeat. A
        // much longer one would let members with slow disks depose each new leader.
        quorum_loss_probe_interval: Some(2 * election_max + timing.heartbeat_ms),
        // A restarted leader would campaign at once, without a pre-vote and even with corrupt entries. It could
        // also confirm reads with an old commit index of its own term (`election/confirmation.rs`).
        enable_leader_restore: Some(false),
        enable_elect: corrupt_entries.is_empty(),
        snapshot_policy: SnapshotPolicy::LogsSinceLast(timing.snapshot_entries),
        // `checkpoints/log_retention.rs` requests the purges.
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: timing.catch_up_entries,
        // A member that lost its disk before it took part may rejoin with the same id and an empty log. Lost
        // acknowledgements are caught by `acknowledged.rs`.
        allow_log_reversion: Some(true),
        // Entries are batches of up to a megabyte, and log reads are limited in bytes too.
        max_payload_entries: 64,
        // Find members soon after they return: openraft would double a single value, up to a second.
        backoff: Some("100ms 100ms 100ms".to_owned()),
        ..Config::default()
    }
}

fn validated(config: Config) -> Result<Config, RaftStopped> {
    config.validate().map_err(|error| {
        RaftStopped(format!("invalid timing: {error}; correct --election-timeout and --heartbeat-interval"))
    })
}

/// Corrupt entries disable elections.
async fn follow_corrupt_entries(candidacy: Candidacy, corrupt_entries: CorruptEntries) {
    let mut changes = corrupt_entries.changes();
    while changes.changed().await.is_ok() {
        candidacy.update();
    }
}

/// Finds out whether a membership change was corrupt when openraft started and read the log. openraft learns of later
/// ones.
fn membership_check(raft: &Raft, log: &Arc<Wal>, applier: &Arc<Applier>) -> impl Fn() -> bool + Send + Sync + 'static {
    let (raft, log, applier) = (raft.clone(), Arc::clone(log), Arc::clone(applier));
    let last_at_start = log.last().filter(|_| !applier.corrupt_entries.is_empty()).map(|last| last.index);
    move || {
        let Some(last_at_start) = last_at_start else { return false };
        let stored = log.last_of_kind(KIND_MEMBERSHIP, u64::MAX);
        let position = checkpoints::position(applier.store.engine().view().as_ref());
        let applied = position.ok().and_then(|(_, membership)| membership.log_id().as_ref().map(convert::log_id));
        let newest = stored.max(applied.filter(|applied| applied.index <= last_at_start));
        let known = raft.metrics().borrow_watched().membership_config.log_id().as_ref().map(convert::log_id);
        newest.is_some_and(|newest| newest.index <= last_at_start) && newest > known
    }
}

fn candidacy(raft: &Raft, log: &Arc<Wal>, applier: &Arc<Applier>, entry_gate: &EntryGate) -> Candidacy {
    let elections = raft.clone();
    Candidacy::new(
        applier.corrupt_entries.clone(),
        Arc::clone(&applier.stops.is_blocked),
        entry_gate.clone(),
        membership_check(raft, log, applier),
        move |is_on| elections.runtime_config().elect(is_on),
    )
}

fn start_log_and_apply(
    deps: &ReplicaDeps,
    snapshot_fallback: &SnapshotFallback,
) -> Result<(LogStore, CommitIndex), RaftStopped> {
    let (log, applier, metrics) = (Arc::clone(&deps.log), Arc::clone(&deps.applier), deps.metrics.disk.clone());
    let (corrupt_entries, halt) = (applier.corrupt_entries.clone(), deps.halt.clone());
    let store = LogStore::start(
        log,
        corrupt_entries,
        snapshot_fallback.clone(),
        deps.purge_hold.clone(),
        halt,
        metrics.clone(),
    )
    .map_err(|error| RaftStopped(format!("wal thread start failed: {error}")))?;
    deps.halt
        .supervise_job("held-purges", deps.purge_hold.clone().run(Arc::downgrade(&deps.log), store.flusher_queue()));
    let (worker, committed) = ApplyWorker::new(applier, Arc::clone(&deps.log), metrics);
    // openraft counts the entries of the state as committed, but never announces them. A checkpoint would wait for the
    // next commit, which may need a follower that waits for that checkpoint.
    committed.advance_to(deps.applier.next_index().map_err(|error| RaftStopped(error.to_string()))?);
    let started = deps.halt.supervise_worker("apply", worker.run());
    started.map_err(|error| RaftStopped(format!("apply thread start failed: {error}")))?;
    Ok((store, committed))
}

async fn open_receiver(disk: Arc<dyn Disk>, incoming_dir: PathBuf) -> Result<SnapshotReceiver, RaftStopped> {
    rt::spawn_blocking(move || SnapshotReceiver::open(disk, incoming_dir))
        .await
        .and_then(|opened| opened)
        .map_err(|error| RaftStopped(format!("removal of received snapshots failed: {error}")))
}

impl Replica {
    pub async fn start(deps: ReplicaDeps) -> Result<Self, RaftStopped> {
        let corrupt_entries = deps.applier.corrupt_entries.clone();
        let config = validated(raft_config(&deps.timing, &corrupt_entries, deps.peers.role()))?;
        let snapshot_fallback = SnapshotFallback::new(deps.applied.clone(), corrupt_entries.clone());
        deps.log.corrupt_entries().into_iter().for_each(|entry| snapshot_fallback.add(entry.log_id()));
        let entry_gate = EntryGate::new(Arc::clone(&deps.log));
        let checkpoints = Checkpoints::new(&deps, snapshot_fallback.clone());
        let wal = Arc::clone(&deps.log);
        let (log, committed) = start_log_and_apply(&deps, &snapshot_fallback)?;
        let (log_disk, flusher) = (log.fsync_monitor().clone(), log.flusher_queue());
        checkpoints.remove_old().map_err(|error| RaftStopped(error.to_string()))?;
        let (raft_metrics, peer_metrics) = (deps.metrics.raft.clone(), deps.metrics.peers.clone());
        let (peers, fallback, backoff) = (deps.peers.clone(), snapshot_fallback.clone(), log.election_backoff());
        let network = PeerNetwork::new(peers, fallback, checkpoints.clone(), backoff, raft_metrics, peer_metrics);
        let (applier, reachability) = (Arc::clone(&deps.applier), network.reachability());
        let machine = StateMachineAdapter::new(applier, committed.clone(), checkpoints.clone(), deps.metrics.disk);
        let (halt, member_id) = (deps.halt, deps.peers.member_id().0);
        let raft = runtime::supervised(halt.clone(), Raft::new(member_id, Arc::new(config), network, log, machine))
            .await
            .map_err(|error| RaftStopped(error.to_string()))?;
        checkpoints.set_started();
        let status_changes = core_monitor::start(&raft, &halt);
        let leader_timeout = deps.timing.leader_timeout();
        let candidacy = candidacy(&raft, &wal, &deps.applier, &entry_gate);
        halt.supervise("corrupt-entries", follow_corrupt_entries(candidacy.clone(), corrupt_entries.clone()));
        let snapshot_receiver = open_receiver(Arc::clone(&deps.disk), deps.incoming_dir).await?;
        halt.supervise("abandoned-snapshots", remove_abandoned(snapshot_receiver.clone(), Arc::clone(&deps.applier)));
        let started_transfer = failed_transfer::watch(&raft, &deps.peers, &candidacy, &halt, leader_timeout);
        let suspicion = Arc::new(Suspicion::new(deps.peers.clone(), Arc::clone(&wal), &deps.timing));
        Ok(Self {
            raft,
            status_changes,
            peers: deps.peers,
            snapshot_receiver,
            checkpoints,
            committed,
            log: wal,
            applied: deps.applied,
            corrupt_entries,
            entry_gate,
            elections: Elections { candidacy, suspicion, started_transfer },
            snapshot_fallback,
            active_changes: reconciler::ActiveChanges::default(),
            publishing: reconciler::ActiveChanges::default(),
            flusher,
            fsync_monitor: log_disk,
            leader_timeout,
            reachability,
            peer_metrics: deps.metrics.peers,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn returned_member_gets_entries_after_a_constant_pause() {
        let config = raft_config(&Timing::default(), &CorruptEntries::default(), MemberRole::Data).validate().unwrap();
        let pauses: Vec<_> = config.build_backoff().take(50).collect();
        assert_eq!(pauses, [Duration::from_millis(100); 50]);
    }
}

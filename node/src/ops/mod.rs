//! Operations on any member: propose, read, renew leases, change members.
//!
//! ```text
//!   api/  --->  Ops::propose        queue -> batcher -> leader? Raft : the leader's Propose, one hop at most
//!               Ops::read_barrier   queue -> one ReadIndex for all waiting reads -> wait until applied
//!               Ops::read           many rows of the local state, on the threads for clients' reads
//!               Ops::renew_leases   the leader's lease table, after confirming leadership
//!               Ops::change_members the leader's joint consensus
//!               Ops::wait_for_lock  this member's own state and watch hub
//! ```
//!
//! Every operation has a deadline, and errors show whether it may have been executed: [`OpsError::is_outcome_unknown`].
//! Also runs background tasks: lease expiry, GC, disk space monitoring.

mod admission;
mod apply_lag;
mod archiver;
mod audit;
mod availability;
mod cache_bypass;
mod catch_up;
mod compaction;
mod deadline;
mod degraded_leader;
mod disk_space;
mod disk_stall;
mod error;
mod feature_level;
mod forwarded;
mod gc_holds;
mod internal_watch;
mod joining;
mod leader_call;
mod leader_log;
mod leader_preference;
mod leader_reachability;
mod leader_transfer;
mod learner_promotion;
mod lease_writes;
mod leases;
mod lock_wait;
mod machine_problems;
mod membership;
mod monitor;
mod node_state;
mod outcome_lookup;
mod peer_clocks;
mod peer_query;
mod problem;
mod proposal_queue;
mod propose;
mod proxied_revision;
mod read_index;
mod read_stall;
mod reads;
mod removal;
mod replaying;
mod revision_jump;
mod settings;
mod standby;
mod topology;
mod upstreams;
mod watch_steps;
#[cfg(test)]
mod wire_names_tests;
mod zone_layout;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use holdfast_proto::etcdserverpb::ResponseHeader;
use holdfast_proto::log::{Command, Outcome, outcome};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::net;

pub use admission::Requester;
pub use archiver::{ArchiveSettings, Archiver, ArchiverDeps};
pub use audit::{AuditPass, Pace, answer_to_wire, request_from_wire};
pub use availability::{Assessment, Availability, ZoneStatus};
pub use deadline::{Deadline, WriteDeadlines};
pub use disk_space::{SpaceLevel, SpaceStatus, start_reserve};
pub use error::OpsError;
pub use internal_watch::InternalWatch;
pub use leader_transfer::{LEADER_CAPABLE_STATES, TransferReason};
pub use leases::LeaseTtl;
pub use lock_wait::{LockOutcome, LockWaiter};
pub use membership::{STALE_INCARNATION, STILL_RUNNING, change_error_name, change_from_wire, publish_change};
pub use monitor::Monitor;
pub use node_state::NodeState;
pub use problem::{Problem, Remedy};
pub use proposal_queue::CommandBatch;
pub use propose::NO_SPACE;
pub use reads::{ReadKind, range_kind, read_kind};
pub use settings::{AutoCompaction, LearnerPromotion, Placement};
pub use topology::{MemberHealth, Topology, TopologyMember};

use holdfast_base::env::{Disk, DiskLock, Halt};
use holdfast_base::metrics::{ReplicationMetrics, SpaceMetrics, StateMetrics};
use holdfast_base::rt;
use holdfast_base::types::{Limits, LogId, MemberId, Revision};
use holdfast_store::auth::AuthCache;
use holdfast_store::lease::LeaseTable;
use holdfast_store::mvcc;
use holdfast_store::policy::PolicyCache;
use holdfast_store::state::KeyCounts;
use holdfast_store::storage::{EngineError, Store, Usage};
use holdfast_store::watch::WatchHub;

use self::proposal_queue::{Lane, ProposalOrigin, ProposalQueue};
use crate::apply::{ApplySteps, BatchLimit, CorruptEntries, Markers, PendingParts};
use crate::raft::{BootstrapRecord, MemberList, PeerPool, RaftStatus, Replica, Timing};

pub struct OpsDeps {
    pub replica: Replica,
    pub peers: PeerPool,
    pub store: Arc<Store>,
    pub disk: Arc<dyn Disk>,
    pub data_dir: std::path::PathBuf,
    pub wal_dir: std::path::PathBuf,
    /// Keeps the node's directories locked.
    pub locks: Vec<Arc<dyn DiskLock>>,
    pub leases: Arc<Mutex<LeaseTable>>,
    /// Start of the lease table's clock.
    pub lease_epoch: rt::Instant,
    pub key_counts: KeyCounts,
    pub hub: Arc<WatchHub>,
    pub auth_cache: Arc<AuthCache>,
    pub policy: Arc<PolicyCache>,
    pub batch_limit: BatchLimit,
    pub limits: Limits,
    pub timing: Timing,
    pub auto_compaction: AutoCompaction,
    pub learners: LearnerPromotion,
    /// False if this member may have to catch up before it serves, see [`Ops::is_joining`].
    pub has_joined: bool,
    pub zone: String,
    pub placement: Placement,
    pub corrupt_entries: CorruptEntries,
    pub pending_parts: PendingParts,
    pub markers: Markers,
    pub apply_steps: ApplySteps,
    pub bootstrap_record: Arc<BootstrapRecord>,
    pub halt: Halt,
    /// Apply waits, because the state's disk is full.
    pub apply_needs_space: Arc<AtomicBool>,
    pub metrics: ReplicationMetrics,
    pub space_metrics: SpaceMetrics,
    pub state_metrics: StateMetrics,
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Ops {
    inner: rt::SyncArc<Inner>,
}

struct Inner {
    replica: Replica,
    peers: PeerPool,
    store: Arc<Store>,
    disk: Arc<dyn Disk>,
    data_dir: std::path::PathBuf,
    wal_dir: std::path::PathBuf,
    _locks: Vec<Arc<dyn DiskLock>>,
    watch_permits: watch_steps::WatchPermits,
    completion_lookups: Arc<Semaphore>,
    cache_bypass: cache_bypass::CacheBypass,
    read_monitor: read_stall::ReadMonitor,
    leases: Arc<Mutex<LeaseTable>>,
    lease_epoch: rt::Instant,
    key_counts: KeyCounts,
    hub: Arc<WatchHub>,
    auth_cache: Arc<AuthCache>,
    limits: Limits,
    timing: Timing,
    auto_compaction: AutoCompaction,
    corrupt_entries: CorruptEntries,
    pending_parts: PendingParts,
    bootstrap_record: Arc<BootstrapRecord>,
    halt: Halt,
    apply_needs_space: Arc<AtomicBool>,
    metrics: ReplicationMetrics,
    space_metrics: SpaceMetrics,
    space: disk_space::DiskSpace,
    admission: admission::Admission,
    proposals: proposal_queue::ProposalQueue,
    /// For writes of P0, so that they do not wait until a batch of others is applied.
    urgent_proposals: proposal_queue::ProposalQueue,
    apply_steps: ApplySteps,
    leader_priority: u32,
    placement: Placement,
    clocks: peer_clocks::PeerClocks,
    state_metrics: StateMetrics,
    read_index_queue: read_index::ReadIndexQueue,
    gc_trigger: compaction::GcTrigger,
    lease_promotion: leases::LeasePromotion,
    lease_writes: lease_writes::LeaseWrites,
    /// Saves [`Ops::is_joining`] a read for each request.
    has_joined: AtomicBool,
    /// The same for [`Ops::awaits_revision_jump`].
    has_first_revision: AtomicBool,
    log_replay: replaying::LogReplay,
    removal: removal::Removal,
    audit: audit::AuditState,
    apply_lag: apply_lag::ApplyLag,
    /// The state last reported to a peer, and since when.
    reported_state: Mutex<(&'static str, rt::Instant)>,
    /// See [`Ops::set_file_error`].
    file_error: Mutex<Option<String>>,
    upstreams: upstreams::Upstreams,
    proxied_revision: proxied_revision::ProxiedRevision,
}

impl Ops {
    /// Also starts the background tasks.
    pub fn start(deps: OpsDeps) -> Self {
        let (proposals, queued) = proposal_queue::ProposalQueue::new(&deps.limits);
        let (urgent_proposals, urgent) = proposal_queue::ProposalQueue::new(&deps.limits);
        let (reads, readers) = read_index::ReadIndexQueue::new();
        let (gc_trigger, gc_wakeups) = compaction::GcTrigger::new();
        let inner = rt::SyncArc::new(Inner {
            admission: admission::Admission::new(&deps.limits, deps.policy, deps.batch_limit, &deps.state_metrics),
            clocks: peer_clocks::PeerClocks::new(),
            file_error: Mutex::default(),
            log_replay: replaying::LogReplay::new(deps.replica.log().last()),
            replica: deps.replica,
            peers: deps.peers,
            store: deps.store,
            disk: deps.disk,
            data_dir: deps.data_dir,
            wal_dir: deps.wal_dir,
            _locks: deps.locks,
            watch_permits: watch_steps::WatchPermits::default(),
            completion_lookups: Arc::new(Semaphore::new(reads::COMPLETION_LOOKUPS_MAX)),
            cache_bypass: cache_bypass::CacheBypass::default(),
            read_monitor: read_stall::ReadMonitor::default(),
            leases: deps.leases,
            lease_epoch: deps.lease_epoch,
            key_counts: deps.key_counts,
            hub: deps.hub,
            auth_cache: deps.auth_cache,
            limits: deps.limits,
            timing: deps.timing,
            auto_compaction: deps.auto_compaction,
            corrupt_entries: deps.corrupt_entries,
            pending_parts: deps.pending_parts,
            bootstrap_record: deps.bootstrap_record,
            halt: deps.halt,
            apply_needs_space: deps.apply_needs_space,
            metrics: deps.metrics,
            space_metrics: deps.space_metrics,
            state_metrics: deps.state_metrics,
            space: disk_space::DiskSpace::default(),
            proposals,
            urgent_proposals,
            apply_steps: deps.apply_steps,
            leader_priority: leader_preference::priority(&deps.placement.leader_zones, &deps.zone),
            placement: deps.placement,
            read_index_queue: reads,
            lease_writes: lease_writes::LeaseWrites::default(),
            gc_trigger,
            lease_promotion: leases::LeasePromotion::default(),
            has_joined: AtomicBool::new(deps.has_joined),
            has_first_revision: AtomicBool::new(false),
            removal: removal::Removal::default(),
            audit: audit::AuditState::new(deps.markers),
            apply_lag: apply_lag::ApplyLag::default(),
            proxied_revision: proxied_revision::ProxiedRevision::default(),
            reported_state: Mutex::new(("", rt::now())),
            upstreams: upstreams::Upstreams::new(),
        });
        let ops = Self { inner };
        let halt = ops.halt();
        halt.supervise("proposals", propose::run(ops.clone(), Lane::Normal, queued));
        halt.supervise("urgent-proposals", propose::run(ops.clone(), Lane::Urgent, urgent));
        halt.supervise("read-index", read_index::run(ops.clone(), readers));
        halt.supervise("mvcc-gc", compaction::run_gc(ops.clone(), gc_wakeups));
        ops.start_tasks(deps.learners);
        ops
    }

    fn start_tasks(&self, learners: LearnerPromotion) {
        let (ops, halt) = (self, self.halt());
        if !ops.is_witness() {
            halt.supervise("lease-expiry", leases::run(ops.clone()));
            halt.supervise_job("auto-compaction", compaction::run_auto(ops.clone()));
            halt.supervise("audit", audit::run(ops.clone()));
        }
        let sender = ops.clone();
        halt.supervise("log-retention", ops.replica().clone().run_log_retention(move || sender.sender_problem()));
        let election_timeout = Duration::from_millis(ops.timing().election_ms);
        halt.supervise("quorum-check", ops.replica().clone().run_quorum_check(election_timeout));
        halt.supervise("auth-flush", replaying::run_auth_flush(ops.clone()));
        halt.supervise("disk-space", disk_space::run(ops.clone()));
        halt.supervise("space-alarm", disk_space::run_alarm(ops.clone()));
        halt.supervise("space-reclaim", disk_space::run_space_recovery(ops.clone()));
        halt.supervise("checkpoint-renewal", disk_space::run_checkpoint_renewal(ops.clone()));
        halt.supervise("history-rewrite", disk_space::run_history_rewrite(ops.clone()));
        halt.supervise("membership-monitor", membership::run_status_log(ops.clone()));
        if learners == LearnerPromotion::BecomeVoters {
            halt.supervise("learner-promotion", learner_promotion::run(ops.clone()));
        }
        halt.supervise("membership-changes", membership::run_membership_reconciler(ops.clone()));
        halt.supervise("standbys", standby::run(ops.clone()));
        halt.supervise_job("leader-preference", leader_preference::run(ops.clone()));
        halt.supervise("disk-stalls", disk_stall::run(ops.clone()));
        halt.supervise("read-stalls", read_stall::run(ops.clone()));
        halt.supervise("apply-lag", apply_lag::run(ops.clone()));
        halt.supervise("upstreams", upstreams::run(ops.clone()));
        halt.supervise("degraded-leader", degraded_leader::run(ops.clone()));
        halt.supervise("audit-markers", audit::run_metadata_hashes(ops.clone()));
        if net::KEEPS_CONNECTIONS {
            halt.supervise("leader-reachability", leader_reachability::run(ops.clone()));
        }
        halt.supervise_job("removal-monitor", removal::run(ops.clone()));
    }

    pub fn halt(&self) -> &Halt {
        &self.inner.halt
    }

    // ---- accessors ----

    /// With the newest applied revision.
    pub fn header(&self) -> Result<ResponseHeader, OpsError> {
        Ok(self.header_at(self.revision()?))
    }

    pub fn header_at(&self, revision: Revision) -> ResponseHeader {
        ResponseHeader {
            cluster_id: self.inner.peers.cluster().0,
            member_id: self.inner.peers.member_id().0,
            revision: revision.0,
            raft_term: self.inner.replica.term(),
        }
    }

    pub fn state_metrics(&self) -> &StateMetrics {
        &self.inner.state_metrics
    }

    /// The newest applied revision.
    pub fn revision(&self) -> Result<Revision, OpsError> {
        let engine = self.inner.store.engine();
        let view = engine.view();
        Ok(mvcc::revision(view.as_ref())?)
    }

    pub fn bootstrap_record(&self) -> &BootstrapRecord {
        &self.inner.bootstrap_record
    }

    pub fn limits(&self) -> &Limits {
        &self.inner.limits
    }

    pub fn store(&self) -> &Arc<Store> {
        &self.inner.store
    }

    pub fn key_counts(&self) -> &KeyCounts {
        &self.inner.key_counts
    }

    pub fn hub(&self) -> &Arc<WatchHub> {
        &self.inner.hub
    }

    pub fn auth_cache(&self) -> &Arc<AuthCache> {
        &self.inner.auth_cache
    }

    pub fn peers(&self) -> &PeerPool {
        &self.inner.peers
    }

    /// The history of this cluster's data (decisions/0014); 0 until its first member is published.
    pub fn history_id(&self) -> u64 {
        match self.peers().acknowledged().history_id() {
            0 => self.applied_members().map_or(0, |members| members.history_id()),
            id => id,
        }
    }

    pub fn proposals_waiting(&self) -> usize {
        self.inner.proposals.waiting() + self.inner.urgent_proposals.waiting() + self.inner.admission.gate.waiting()
    }

    pub fn timing(&self) -> &Timing {
        &self.inner.timing
    }

    pub fn member_id(&self) -> MemberId {
        self.inner.peers.member_id()
    }

    pub fn is_witness(&self) -> bool {
        self.inner.peers.is_witness()
    }

    pub fn placement(&self) -> &Placement {
        &self.inner.placement
    }

    fn queue(&self, lane: Lane) -> &ProposalQueue {
        match lane {
            Lane::Normal => &self.inner.proposals,
            Lane::Urgent => &self.inner.urgent_proposals,
        }
    }

    pub fn status(&self) -> RaftStatus {
        self.inner.replica.status()
    }

    /// The members that Raft uses, including uncommitted changes.
    pub fn members(&self) -> MemberList {
        self.inner.replica.members()
    }

    pub fn replica(&self) -> &Replica {
        &self.inner.replica
    }

    pub fn usage(&self) -> Result<Usage, EngineError> {
        self.inner.store.engine().usage()
    }

    // ---- operations ----

    /// Proposes a command, through the leader if necessary.
    pub async fn propose(&self, command: Command, deadline: Deadline) -> Result<Outcome, OpsError> {
        self.propose_in(Lane::Normal, Box::new(command), 0, deadline.into(), None).await
    }

    async fn propose_in(
        &self,
        lane: Lane,
        command: Box<Command>,
        hidden_bytes: u64,
        deadlines: WriteDeadlines,
        trace: Option<&rt::Trace>,
    ) -> Result<Outcome, OpsError> {
        self.check_write_stop()?;
        if let Some(rejection) = self.rejection_for_space(&command, deadlines.propose_by).await? {
            return Ok(Outcome { result: Some(outcome::Result::Rejection(rejection)), ..Outcome::default() });
        }
        let traced = trace.map(|trace| (trace, rt::now()));
        let commands = CommandBatch { hidden_bytes, ..CommandBatch::of(vec![*command]) };
        let batch = self.queue(lane).submit(commands, deadlines, ProposalOrigin::Local).await;
        if let Some((trace, proposed_at)) = traced {
            let apply = batch.as_ref().ok().and_then(|batch| self.inner.apply_steps.of_entry(batch.index));
            trace.add_span("replicate", proposed_at..apply.as_ref().map_or_else(rt::now, |apply| apply.start));
            apply.into_iter().for_each(|apply| trace.add_span("apply", apply));
        }
        batch?.outcomes.into_iter().next().ok_or(OpsError::OutcomeUnknown)
    }

    /// Waits until a local read is linearizable.
    pub async fn read_barrier(&self, deadline: Deadline) -> Result<(), OpsError> {
        self.inner.read_index_queue.wait(deadline).await.map_err(|error| self.explain_timeout(error))
    }

    /// Whether the local state has all writes that were acknowledged more than `age_max` ago.
    pub fn is_current_within(&self, age_max: Duration) -> bool {
        self.inner.read_index_queue.confirmed_at().is_some_and(|at| rt::elapsed_since(at) < age_max)
    }

    /// Names the missing leader as the reason for a timeout.
    fn explain_timeout(&self, error: OpsError) -> OpsError {
        match error {
            OpsError::DeadlineExceeded if self.replica().live_leader().is_none() => OpsError::NoLeader,
            other => other,
        }
    }

    /// The commit index, after a quorum has confirmed this member as the leader.
    pub async fn read_index_as_leader(&self, deadline: Deadline) -> Result<LogId, OpsError> {
        read_index::index_as_leader(self, deadline).await
    }
}

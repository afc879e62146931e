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
mod compaction;
mod deadline;
mod degraded_leader;
mod disk_space;
mod disk_stall;
mod error;
mod feature_level;
mod forwarded;
mod internal_watch;
mod leader_call;
mod leader_clock;
mod leader_log;
mod leader_reachability;
mod leader_transfer;
mod learner_promotion;
mod leases;
mod lock_wait;
mod membership;
mod outcome_lookup;
mod problem;
mod proposal_queue;
mod propose;
mod read_index;
mod reads;
mod removal;
mod topology;
mod upstreams;
#[cfg(test)]
mod wire_names_tests;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use holdfast_proto::etcdserverpb::ResponseHeader;
use holdfast_proto::log::{Command, Outcome, outcome};
use parking_lot::Mutex;
use tokio::sync::Semaphore;

pub use admission::{Requester, Tenants};
pub use archiver::{ArchiveSettings, Archiver, ArchiverDeps};
pub use audit::{AuditPass, Pace, answer_to_wire, request_from_wire};
pub use availability::{Assessment, Availability, ZoneStatus};
pub use deadline::Deadline;
pub use disk_space::{SpaceLevel, SpaceStatus, start_reserve};
pub use error::OpsError;
pub use internal_watch::InternalWatch;
pub use leader_transfer::LEADER_CAPABLE_STATES;
pub use leases::LeaseTtl;
pub use lock_wait::{LockWait, LockWaiter};
pub use membership::{STALE_INCARNATION, STILL_RUNNING, change_error_name, change_from_wire, publish_change};
pub use problem::{Problem, Remedy};
pub use proposal_queue::CommandBatch;
pub use propose::NO_SPACE;
pub use reads::{ReadKind, read_kind};
pub use topology::{MemberHealth, Topology, TopologyMember};

use self::proposal_queue::ProposalOrigin;
use crate::admission::BusyTime;
use crate::apply::{CorruptEntries, Markers, PendingParts};
use crate::auth::AuthCache;
use crate::env::{Disk, DiskLock, Halt};
use crate::lease::LeaseTable;
use crate::metrics::{ReplicationMetrics, SpaceMetrics, StateMetrics};
use crate::mvcc;
use crate::policy::PolicyCache;
use crate::raft::{AdmissionMode, BootstrapRecord, MemberList, PeerPool, RaftStatus, Replica, Timing};
use crate::rt;
use crate::storage::{EngineError, Store, Usage};
use crate::types::{Limits, LogId, MemberId, Revision};
use crate::watch::WatchHub;

/// State of a node, as shown to operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeState {
    Ok,
    /// Removed from the cluster, but still running. Serves only its own status.
    Removed,
    /// The log has corrupt entries. Votes, does not lead, serves serializable reads up to the first one.
    LogCorrupt {
        corrupt_entries: Vec<LogId>,
    },
    /// A part of the state is damaged, and being replaced. Votes, and serves what it can read.
    StateCorrupt,
    /// The log's disk does not respond. Nothing is acknowledged, and leadership is transferred if possible.
    DiskStalled,
    /// The disk is nearly full and the others have a quorum. Votes, but accepts no entries.
    SpacePaused,
    /// The disk is full, and the log's reserve used up. Votes, but accepts no entries, even if the quorum needs it.
    DiskFull,
    /// Committed entries have waited for the state for over a second. Votes, and does not lead if another member can.
    Lagging,
    /// The NOSPACE alarm is raised: the cluster rejects growing writes.
    NoSpace,
    /// Disk space is low. Does not lead if another member can.
    LowSpace,
}

impl NodeState {
    /// Part of the protocol between members and of the API, so a name never changes.
    pub fn name(&self) -> &'static str {
        match self {
            NodeState::Ok => "ok",
            NodeState::Removed => "removed",
            NodeState::LogCorrupt { .. } => "log-corrupt",
            NodeState::StateCorrupt => "state-corrupt",
            NodeState::DiskStalled => "disk-stalled",
            NodeState::SpacePaused => "space-paused",
            NodeState::DiskFull => "disk-full",
            NodeState::Lagging => "lagging",
            NodeState::NoSpace => "no-space",
            NodeState::LowSpace => "low-space",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    Off,
    /// Keeps history younger than this.
    Periodic {
        keep_ms: u64,
    },
    /// Keeps this many revisions.
    Revisions {
        keep: i64,
    },
}

/// What happens to learners in sync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LearnerPromotion {
    /// Promotion is manual.
    #[default]
    Stay,
    BecomeVoters,
}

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
    pub hub: Arc<WatchHub>,
    pub auth_cache: Arc<AuthCache>,
    pub policy: Arc<PolicyCache>,
    pub apply_time: BusyTime,
    pub limits: Limits,
    pub timing: Timing,
    pub auto_compaction: AutoCompaction,
    pub learners: LearnerPromotion,
    pub corrupt_entries: CorruptEntries,
    pub pending_parts: PendingParts,
    pub markers: Markers,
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
    inner: Arc<Inner>,
}

struct Inner {
    replica: Replica,
    peers: PeerPool,
    store: Arc<Store>,
    disk: Arc<dyn Disk>,
    data_dir: std::path::PathBuf,
    wal_dir: std::path::PathBuf,
    _locks: Vec<Arc<dyn DiskLock>>,
    /// Limits concurrent watch streams that read history.
    history_readers: Semaphore,
    leases: Arc<Mutex<LeaseTable>>,
    lease_epoch: rt::Instant,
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
    leader_clock: leader_clock::LeaderClock,
    state_metrics: StateMetrics,
    read_index_queue: read_index::ReadIndexQueue,
    gc_trigger: compaction::GcTrigger,
    lease_promotion: leases::LeasePromotion,
    removal: removal::Removal,
    audit: audit::AuditState,
    apply_lag: apply_lag::ApplyLag,
    /// The state last reported to a peer, and since when.
    reported_state: Mutex<(&'static str, rt::Instant)>,
    upstreams: upstreams::Upstreams,
}

impl Ops {
    /// Also starts the background tasks.
    pub fn start(deps: OpsDeps) -> Self {
        let (proposals, queued) = proposal_queue::ProposalQueue::new(&deps.limits);
        let (reads, readers) = read_index::ReadIndexQueue::new();
        let (gc_trigger, gc_wakeups) = compaction::GcTrigger::new();
        let inner = Arc::new(Inner {
            admission: admission::Admission::new(&deps.limits, deps.policy, deps.apply_time, &deps.state_metrics),
            leader_clock: leader_clock::LeaderClock::new(),
            replica: deps.replica,
            peers: deps.peers,
            store: deps.store,
            disk: deps.disk,
            data_dir: deps.data_dir,
            wal_dir: deps.wal_dir,
            _locks: deps.locks,
            history_readers: Semaphore::new(internal_watch::HISTORY_READERS_MAX),
            leases: deps.leases,
            lease_epoch: deps.lease_epoch,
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
            read_index_queue: reads,
            gc_trigger,
            lease_promotion: leases::LeasePromotion::default(),
            removal: removal::Removal::default(),
            audit: audit::AuditState::new(deps.markers),
            apply_lag: apply_lag::ApplyLag::default(),
            reported_state: Mutex::new(("", rt::now())),
            upstreams: upstreams::Upstreams::new(),
        });
        let ops = Self { inner };
        let halt = ops.halt();
        halt.supervise("proposals", propose::run(ops.clone(), queued));
        halt.supervise("read-index", read_index::run(ops.clone(), readers));
        halt.supervise("lease-expiry", leases::run(ops.clone()));
        halt.supervise("mvcc-gc", compaction::run_gc(ops.clone(), gc_wakeups));
        halt.supervise_job("auto-compaction", compaction::run_auto(ops.clone()));
        halt.supervise("disk-space", disk_space::run(ops.clone()));
        halt.supervise("space-alarm", disk_space::run_alarm(ops.clone()));
        halt.supervise("space-reclaim", disk_space::run_space_recovery(ops.clone()));
        halt.supervise("membership-monitor", membership::run_status_log(ops.clone()));
        if deps.learners == LearnerPromotion::BecomeVoters {
            halt.supervise("learner-promotion", learner_promotion::run(ops.clone()));
        }
        halt.supervise("membership-changes", membership::run_membership_reconciler(ops.clone()));
        halt.supervise("disk-stalls", disk_stall::run(ops.clone()));
        halt.supervise("apply-lag", apply_lag::run(ops.clone()));
        halt.supervise("upstreams", upstreams::run(ops.clone()));
        halt.supervise("degraded-leader", degraded_leader::run(ops.clone()));
        halt.supervise("audit", audit::run(ops.clone()));
        halt.supervise("audit-markers", audit::run_metadata_hashes(ops.clone()));
        if rt::KEEPS_CONNECTIONS {
            halt.supervise("leader-reachability", leader_reachability::run(ops.clone()));
        }
        halt.supervise_job("removal-monitor", removal::run(ops.clone()));
        ops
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
        self.inner.proposals.waiting() + self.inner.admission.gate.waiting()
    }

    pub fn timing(&self) -> &Timing {
        &self.inner.timing
    }

    pub fn member_id(&self) -> MemberId {
        self.inner.peers.member_id()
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

    pub fn node_state(&self) -> NodeState {
        if self.is_removed() {
            return NodeState::Removed;
        }
        let corrupt_entries = self.inner.corrupt_entries.list();
        if !corrupt_entries.is_empty() {
            return NodeState::LogCorrupt { corrupt_entries };
        }
        if self.store().damage().is_some() {
            return NodeState::StateCorrupt;
        }
        if self.replica().admission().mode() == AdmissionMode::Paused {
            return NodeState::SpacePaused;
        }
        if self.space().is_full {
            return NodeState::DiskFull;
        }
        if self.is_disk_stalled() {
            return NodeState::DiskStalled;
        }
        if self.inner.apply_lag.is_lagging() {
            return NodeState::Lagging;
        }
        if self.has_space_alarm() {
            return NodeState::NoSpace;
        }
        if self.space().level == SpaceLevel::Enough { NodeState::Ok } else { NodeState::LowSpace }
    }

    /// What is damaged in the log or the state. With authentication, without the details, which may name keys.
    pub fn damage(&self) -> Option<String> {
        if let Some(first) = self.inner.corrupt_entries.first() {
            return Some(format!("raft log corrupt from entry {first} on"));
        }
        let detail = self.store().damage()?;
        let detail = if self.auth_cache().is_enabled() { "its log has the details" } else { &detail };
        Some(format!("state corrupt: {detail}"))
    }

    // ---- operations ----

    /// Proposes a command, through the leader if necessary.
    pub async fn propose(&self, command: Command, deadline: Deadline) -> Result<Outcome, OpsError> {
        self.check_write_stop()?;
        if let Some(rejection) = self.rejection_for_space(&command, deadline).await {
            return Ok(Outcome { result: Some(outcome::Result::Rejection(rejection)), ..Outcome::default() });
        }
        let batch =
            self.inner.proposals.submit(CommandBatch::of(vec![command]), deadline, ProposalOrigin::Local).await?;
        batch.outcomes.into_iter().next().ok_or(OpsError::OutcomeUnknown)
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

    /// The index that another member must apply before a read. Fails if this member is not the leader.
    pub async fn read_index_as_leader(&self, deadline: Deadline) -> Result<LogId, OpsError> {
        read_index::index_as_leader(self, deadline).await
    }
}

//! The handle of this member, which every component has: its replica, its state, its peers and its settings.
//!
//! ```text
//!   applied.rs       small reads of the applied state
//!   leader_call.rs   runs an operation on the leader, wherever that is
//!   peer_query.rs    queries other members
//!   replaced.rs      stops this member when a restore has replaced its cluster
//! ```
//!
//! [`Member`] has no task, and no state of a single feature. That belongs to a component in `health/`, `requests/`,
//! `control/` or `repair/`.
//!
//! Every operation has a [`Deadline`], and its error shows whether it may have been executed:
//! [`RequestError::is_outcome_unknown`].

mod applied;
mod deadline;
mod error;
mod leader_call;
mod peer_clocks;
mod peer_query;
pub mod replaced;
mod settings;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::{Disk, DiskLock, Halt};
use holdfast_base::metrics::{Metrics, StateMetrics};
use holdfast_base::rt;
use holdfast_base::types::{Limits, MemberId};
use holdfast_proto::peer::SharedSetting;
use holdfast_store::auth::AuthCache;
use holdfast_store::state::KeyCounts;
use holdfast_store::storage::Store;
use holdfast_store::watch::WatchHub;

use crate::apply::Applier;
use crate::raft::{BootstrapRecord, MemberList, PeerPool, RaftStatus, Replica, Timing};

pub use deadline::{Deadline, WriteDeadlines};
pub use error::RequestError;
pub use leader_call::{LEADER_WAIT, WhenReplaced, with_timeout};
pub use peer_clocks::{ClockReading, PeerClocks};
pub use peer_query::PeerAnswers;
pub use settings::{AutoCompaction, LearnerPromotion, MemberSettings, Placement};

pub struct Member {
    settings: MemberSettings,
    replica: Replica,
    applier: Arc<Applier>,
    disk: Arc<dyn Disk>,
    bootstrap_record: Arc<BootstrapRecord>,
    metrics: Metrics,
    clocks: PeerClocks,
    /// Every task that writes has the member, so the directories stay locked until the last one has ended.
    _locks: Vec<Arc<dyn DiskLock>>,
}

impl Member {
    pub(crate) fn new(
        settings: MemberSettings,
        replica: Replica,
        applier: Arc<Applier>,
        (disk, locks): (Arc<dyn Disk>, Vec<Arc<dyn DiskLock>>),
        bootstrap_record: Arc<BootstrapRecord>,
        metrics: Metrics,
    ) -> Self {
        Self { settings, replica, applier, disk, bootstrap_record, metrics, clocks: PeerClocks::new(), _locks: locks }
    }

    pub fn member_id(&self) -> MemberId {
        self.peers().member_id()
    }

    pub fn cluster_name(&self) -> &str {
        &self.settings.cluster_name
    }

    pub fn may_rejoin(&self) -> bool {
        self.settings.may_rejoin
    }

    pub fn is_witness(&self) -> bool {
        self.peers().is_witness()
    }

    pub fn replica(&self) -> &Replica {
        &self.replica
    }

    pub fn status(&self) -> RaftStatus {
        self.replica.status()
    }

    /// The members that Raft uses, including uncommitted changes.
    pub fn members(&self) -> MemberList {
        self.replica.members()
    }

    pub fn peers(&self) -> &PeerPool {
        self.replica.peers()
    }

    pub fn clocks(&self) -> &PeerClocks {
        &self.clocks
    }

    pub fn bootstrap_record(&self) -> &Arc<BootstrapRecord> {
        &self.bootstrap_record
    }

    pub(crate) fn applier(&self) -> &Arc<Applier> {
        &self.applier
    }

    pub fn store(&self) -> &Arc<Store> {
        &self.applier.store
    }

    pub fn hub(&self) -> &Arc<WatchHub> {
        &self.applier.hub
    }

    pub fn auth_cache(&self) -> &Arc<AuthCache> {
        &self.applier.auth_cache
    }

    pub fn key_counts(&self) -> &KeyCounts {
        &self.applier.key_counts
    }

    pub fn disk(&self) -> &Arc<dyn Disk> {
        &self.disk
    }

    pub fn data_dir(&self) -> &Path {
        &self.settings.data_dir
    }

    pub fn wal_dir(&self) -> &Path {
        &self.settings.wal_dir
    }

    pub fn limits(&self) -> &Limits {
        &self.settings.limits
    }

    pub fn timing(&self) -> &Timing {
        &self.settings.timing
    }

    pub fn shared_settings(&self) -> &[SharedSetting] {
        &self.settings.shared
    }

    pub fn placement(&self) -> &Placement {
        &self.settings.placement
    }

    /// Higher for an earlier one of the preferred zones; 0 if this member's is not listed.
    pub fn leader_priority(&self) -> u32 {
        self.settings.placement.priority(&self.settings.zone)
    }

    pub fn halt(&self) -> &Halt {
        &self.applier.halt
    }

    pub fn metrics(&self) -> &Metrics {
        &self.metrics
    }

    pub fn state_metrics(&self) -> &StateMetrics {
        &self.metrics.state
    }

    /// Also the clock of the lease table.
    pub fn uptime(&self) -> Duration {
        rt::elapsed_since(self.applier.lease_epoch)
    }
}

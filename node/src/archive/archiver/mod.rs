//! Keeps the cluster's archive (`crate::archive`) up to date.
//!
//! ```text
//!   log_upload.rs    the leader, every 0.5 s     applied entries as a segment; another member if the leader cannot
//!   maintenance.rs   one follower                a base a day; every hour a listing, merges and retention; drills
//!   exchange.rs      all members, every second   what is archived, and who is able to work
//! ```
//!
//! Nothing goes through the Raft log, and no write waits for anything here. Members choose their roles from what they
//! have heard (`knowledge.rs`). If two choose the same, some objects are written twice, which is harmless.
//!
//! Progress is not recorded in the Raft log, because those records would have to be archived too, so an idle cluster
//! would never be done. They would also need a quorum and disk space, and the archive matters most when those are lost.
//!
//! A clone of all data directories writes to the same archive. A cluster detects that at its start, if it still has the
//! archive's last entries. Otherwise only `backup verify` finds the fork, and until then a restore could mix both
//! histories. The archive alone cannot show that its newest objects were deleted, so a running cluster checks that
//! every hour.

mod drill;
mod exchange;
mod key_history;
mod knowledge;
mod log_end;
mod log_upload;
mod maintenance;
mod requests;
mod scratch;
mod sharing;
mod status;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use holdfast_base::metrics::ArchiveMetrics;
use holdfast_base::types::{Condition, FeatureLevel};
use parking_lot::Mutex;
use tokio::sync::{Notify, Semaphore};

use self::knowledge::ArchiveState;
pub use self::scratch::{RESERVED_BYTES, Scratch};
use crate::archive::{Archive, ArchiveError, ArchiveStore, Retention, StoreLocation, Workspace};
use crate::health::Health;
use crate::member::Member;
use crate::raft::PurgeHold;
use crate::requests::Reads;

/// Concurrent requests of operators.
const REQUESTS_MAX: usize = 2;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ArchiveSettings {
    pub location: StoreLocation,
    pub base_interval: Duration,
    /// Of listings, merges and retention.
    pub maintenance_interval: Duration,
    pub drill_interval: Option<Duration>,
    pub retention: Retention,
    /// Size up to which a member's log keeps entries that are not archived.
    pub log_bytes_max: u64,
}

impl ArchiveSettings {
    pub fn new(location: StoreLocation) -> Self {
        Self {
            location,
            base_interval: Duration::from_secs(24 * 3600),
            maintenance_interval: Duration::from_secs(3600),
            drill_interval: None,
            retention: Retention::default(),
            log_bytes_max: 4 * 1024 * 1024 * 1024,
        }
    }
}

pub struct ArchiverDeps {
    pub member: Arc<Member>,
    pub health: Arc<Health>,
    pub reads: Arc<Reads>,
    pub settings: ArchiveSettings,
    /// For listings of the archive.
    pub cluster_name: String,
    pub store: ArchiveStore,
    pub scratch: Scratch,
    pub purge_hold: PurgeHold,
    pub metrics: ArchiveMetrics,
}

/// Cheap to clone.
#[derive(Clone)]
pub struct Archiver {
    inner: Arc<Inner>,
}

struct Inner {
    deps: ArchiverDeps,
    knowledge: Mutex<ArchiveState>,
    /// Held while a base is made, or retention runs.
    changing: Semaphore,
    requests: Arc<Semaphore>,
    /// See [`Archiver::show_life`].
    life_requested: Notify,
    /// See [`Archiver::set_followed`].
    is_followed: AtomicBool,
}

impl Archiver {
    /// Also starts the background tasks.
    pub fn start(deps: ArchiverDeps) -> Self {
        let (changing, requests) = (Semaphore::new(1), Arc::new(Semaphore::new(REQUESTS_MAX)));
        let archiver = Self {
            inner: Arc::new(Inner {
                deps,
                knowledge: Mutex::new(ArchiveState::new()),
                changing,
                requests,
                life_requested: Notify::new(),
                is_followed: true.into(),
            }),
        };
        let halt = archiver.member().halt();
        halt.supervise("archive-exchange", exchange::run(archiver.clone()));
        halt.supervise("archive-log", log_upload::run(archiver.clone()));
        halt.supervise("archive-log-end", log_end::run(archiver.clone()));
        halt.supervise("archive-maintenance", maintenance::run(archiver.clone()));
        archiver
    }

    fn member(&self) -> &Arc<Member> {
        &self.inner.deps.member
    }

    fn health(&self) -> &Health {
        &self.inner.deps.health
    }

    fn reads(&self) -> &Reads {
        &self.inner.deps.reads
    }

    pub fn settings(&self) -> &ArchiveSettings {
        &self.inner.deps.settings
    }

    fn metrics(&self) -> &ArchiveMetrics {
        &self.inner.deps.metrics
    }

    /// Fails until the first member of a new cluster is published, and a restored one has its first revision.
    pub fn archive(&self) -> Result<Archive, ArchiveError> {
        let history_id = self.member().history_id();
        if history_id == 0 || self.health().has(Condition::Restoring) {
            return Err(ArchiveError::Local("the cluster has not started yet".to_owned()));
        }
        let timeline = Archive::timeline_of(self.member().peers().cluster(), history_id);
        Ok(Archive::new(&self.inner.deps.store, &timeline))
    }

    /// Not in a directory: there a listing is free, and NFS remembers for up to a minute that a name was missing.
    pub fn has_signals(&self) -> bool {
        let has_level = self.member().feature_level().is_ok_and(|level| level >= FeatureLevel::ARCHIVE_SIGNALS);
        has_level && !self.settings().location.url.starts_with("file:")
    }

    /// Whether the cluster follows a primary, whose archive has the same writes.
    fn is_secondary(&self) -> bool {
        let row = self.member().replication();
        !row.is_primary() && row.successor().is_none() && row.superseded_by().is_none()
    }

    fn member_name(&self) -> String {
        self.member().peers().name_or_id(self.member().member_id().0)
    }

    fn new_workspace(&self) -> Workspace {
        self.inner.deps.scratch.new_workspace()
    }
}

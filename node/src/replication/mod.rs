//! Keeps a secondary cluster up to date, and changes the role of a cluster. The rules that make this safe are in apply
//! (`state/replication/`): here are only proposals, which it rejects if they are outdated. See decisions/0036.
//!
//! ```text
//!   follower.rs      a secondary's leader, every 0.5 s   proposes what its source has
//!   archive_source.rs                                    that source: the primary's log, its bases, the next primary
//!   lookahead.rs     the same, if it has a delay         proposes the primary's newest users
//!   comparison.rs    a secondary's leader, every 10 s    compares its keys with each new base
//!   records.rs       any leader, every 2 s               records promotions in archives, and finds a forced one
//!   secondaries.rs   all clusters, every 5 s             a secondary reports its lag, and its primary reads that
//!   switch.rs        the member that an operator calls   demotion and promotion
//!   keys.rs          the same                            whether all readers of an archive have one of its keys
//!   lost_writes.rs   the same                            what a forced promotion has left behind
//!   migration/       see there                           the move from etcd
//! ```

mod archive_source;
mod comparison;
mod follower;
mod keys;
mod lookahead;
mod lost_writes;
mod migration;
mod records;
mod secondaries;
mod status;
mod switch;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_proto::log::rejection::Reason;
use holdfast_proto::log::replication_change::Change;
use holdfast_proto::log::{Rejection, outcome};
use holdfast_proto::v1::ReplicatedCluster;
use holdfast_store::state::command;
use parking_lot::Mutex;

pub use self::follower::due_before;
pub use self::migration::{MigrationError, Migrator, MigratorDeps};
use crate::archive::{
    Archive, ArchiveError, ArchiveStore, Archiver, ObjectStoreFactory, Scratch, StoreAccess, check_url,
};
use crate::member::{Deadline, Member, RequestError};
use crate::requests::Writes;

/// For a small request to a store, where an operator or another store must not wait for one that is away.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);
const PROPOSAL_TIMEOUT: Duration = Duration::from_secs(10);
/// Stores that stay open. Each has a thread.
const STORES_MAX: usize = 8;

pub struct ReplicatorDeps {
    pub member: Arc<Member>,
    pub writes: Arc<Writes>,
    /// Of this cluster's own archive.
    pub archiver: Option<Archiver>,
    pub stores: Arc<dyn ObjectStoreFactory>,
    pub access: StoreAccess,
    pub scratch: Scratch,
    pub migrator: Arc<Migrator>,
}

pub struct Replicator {
    deps: ReplicatorDeps,
    /// By their URLs.
    stores: Mutex<BTreeMap<String, ArchiveStore>>,
    reports: Mutex<secondaries::Reports>,
    reported_keys: Mutex<Option<keys::ReportedKeys>>,
    readings: secondaries::Readings,
    /// The timelines in which this member has signaled a mark, with the revision of that.
    signaled_marks: Mutex<BTreeSet<(String, i64)>>,
}

#[derive(Debug, thiserror::Error)]
pub enum ReplicationError {
    #[error(transparent)]
    Request(#[from] RequestError),
    /// Nothing has changed.
    #[error("{}", .0.detail)]
    Rejected(Rejection),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
}

impl ReplicationError {
    fn rejected(detail: impl Into<String>) -> Self {
        Self::Rejected(Rejection { reason: Reason::ReplicationRejected.into(), detail: detail.into() })
    }

    /// Whether another proposal or another leader may have come first, so that the next attempt sees another state.
    fn is_transient(&self) -> bool {
        match self {
            Self::Request(error) => !matches!(error, RequestError::NoSpace { .. }),
            Self::Rejected(it) => matches!(it.reason(), Reason::ReplicationRejected | Reason::NotPrimary),
            Self::Archive(_) => false,
        }
    }
}

impl Replicator {
    /// Also starts the background tasks.
    pub fn start(deps: ReplicatorDeps) -> Arc<Self> {
        let replicator = Arc::new(Self {
            deps,
            stores: Mutex::default(),
            reports: Mutex::default(),
            reported_keys: Mutex::default(),
            readings: secondaries::Readings::default(),
            signaled_marks: Mutex::default(),
        });
        let halt = replicator.member().halt();
        if !replicator.member().is_witness() {
            replicator.member().applier().role.set_in_doubt(replicator.own_archive().is_some());
            halt.supervise("follower", follower::run(Arc::clone(&replicator)));
            halt.supervise("lookahead", lookahead::run(Arc::clone(&replicator)));
            halt.supervise("migration-login", Arc::clone(replicator.migrator()).keep_login());
            halt.supervise("base-comparison", comparison::run(Arc::clone(&replicator)));
            halt.supervise("secondary-reports", secondaries::run(Arc::clone(&replicator)));
            halt.supervise("epoch-records", records::run(Arc::clone(&replicator)));
        }
        replicator
    }

    pub fn migrator(&self) -> &Arc<Migrator> {
        &self.deps.migrator
    }

    fn member(&self) -> &Arc<Member> {
        &self.deps.member
    }

    /// This cluster.
    fn cluster(&self) -> Result<ReplicatedCluster, RequestError> {
        let (member, id) = (self.member(), self.member().peers().cluster());
        let members = member.applied_members()?.with_data().members;
        Ok(ReplicatedCluster {
            id: id.0,
            name: member.cluster_name().to_owned(),
            client_urls: members.into_iter().flat_map(|entry| entry.member.client_urls).collect(),
            archive_url: self.deps.archiver.iter().map(|archiver| archiver.settings().location.url.clone()).collect(),
            timeline: Archive::timeline_of(id, member.history_id()),
        })
    }

    /// The timeline of the first primary of this history.
    fn origin(&self) -> String {
        let own = || Archive::timeline_of(self.member().peers().cluster(), self.member().history_id());
        self.member().replication().epoch.as_ref().map_or_else(own, |epoch| epoch.origin.clone())
    }

    /// Its calls are not repeated. The names may come from an archive or a request, so they are checked.
    fn archive_of(&self, cluster: &ReplicatedCluster) -> Result<Archive, ArchiveError> {
        let url = check_url(&cluster.archive_url).ok().filter(|_| Archive::is_timeline(&cluster.timeline));
        let url = url.ok_or_else(|| ArchiveError::Local(format!("{cluster} has no archive")))?;
        let mut stores = self.stores.lock();
        if stores.len() >= STORES_MAX {
            stores.clear();
        }
        let store = stores.entry(url).or_insert_with_key(|url| {
            let location = self.deps.access.location(url);
            ArchiveStore::new(self.deps.stores.open(&location), &location.keys, self.member().disk())
        });
        Ok(Archive::new(store, &cluster.timeline).without_retries())
    }

    async fn propose(&self, epoch: u64, change: Change, deadline: Deadline) -> Result<(), ReplicationError> {
        let deadline = deadline.min(Deadline::after(PROPOSAL_TIMEOUT));
        match self.deps.writes.propose(command::replication_change(epoch, change), deadline).await?.result {
            Some(outcome::Result::Rejection(rejection)) => Err(ReplicationError::Rejected(rejection)),
            _ => Ok(()),
        }
    }
}

/// Calls of a store may hang for minutes.
async fn within<T>(timeout: Duration, work: impl Future<Output = Result<T, ArchiveError>>) -> Result<T, ArchiveError> {
    let no_answer =
        |_elapsed| ArchiveError::Local(format!("no answer from the object store or the disk in {timeout:.0?}"));
    rt::timeout(timeout, Box::pin(work)).await.map_err(no_answer)?
}

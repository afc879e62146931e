//! The first state of a new cluster, for `init`, `recover` and the restores. See decisions/0015.
//!
//! ```text
//!   empty --------------------.
//!   a snapshot, an archive ---+--> a state in a workspace --> the rows of the new cluster --> each data directory
//!     (backup.rs)             |                                                               (data_dir.rs, marker.rs)
//!   a primary (secondary.rs) -'
//! ```
//!
//! The state is loaded once, inside the first directory, and copied to the others. Hard links would share damage.
//!
//! The members then start as initial members. These query each other first (`bootstrap/wait.rs`), so a directory that
//! is restored again after the cluster ran is rejected like a lost disk. `bootstrap/predecessors.rs` stops the cluster
//! whose place they take.

mod backup;
mod data_dir;
mod error;
pub(super) mod marker;
mod member_data;
mod new_cluster;
mod newest;
mod revisions;
mod secondary;
mod users;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_base::rt;
use holdfast_base::types::{ClusterId, FeatureLevel, Revision};
use holdfast_proto::log::Replication;
use holdfast_proto::peer::{BackupOrigin, RecoveryRecord};
use holdfast_store::state::{self, NewPrimary};
use holdfast_store::storage::{Engine, Store};
use holdfast_store::wal::Wal;

pub use self::backup::{Backup, Restore};
use self::data_dir::NewDataDir;
pub use self::data_dir::is_unfinished;
pub use self::error::FirstStateError;
use self::marker::{BOOTSTRAP_LOG_ID, RestoreOrigin};
pub use self::member_data::{DataEnd, MemberData};
pub use self::new_cluster::NewCluster;
use self::newest::DeferredChecks;
pub use self::revisions::NewRevisions;
pub use self::secondary::Primary;
use crate::archive::{ArchiveError, Progress, Workspace};
use crate::node::io::Io;

/// In a data directory. Holds the state until it is installed.
const WORKSPACE: &str = "restored.tmp";

pub enum Source {
    Empty,
    Backup(Box<Restore>),
    /// Makes a secondary.
    Primary(Primary),
}

pub struct FirstState {
    pub source: Source,
    pub cluster: NewCluster,
    /// Name and data directory of the members to create.
    pub data_dirs: Vec<(String, PathBuf)>,
    /// The directory of the log, if it is known. Only checked.
    pub wal_dir: Option<PathBuf>,
    /// The highest that all members support. A secondary has that of its primary.
    pub feature_level: FeatureLevel,
    /// Turns authentication on if the source has it off.
    pub root_password_hash: Option<String>,
    /// Histories that the cluster replaces, beside one whose peer URLs it takes.
    pub replaced_history_ids: Vec<u64>,
    pub recovery: Option<Recovering>,
}

/// What a recovery adds.
pub struct Recovering {
    /// The end of the source is filled in.
    pub record: RecoveryRecord,
    /// The state whose users, roles and passwords replace those of the source.
    pub newest_users: Option<Arc<Store>>,
    /// Space that a restore leaves to the member that runs on this disk.
    pub reserved_bytes: u64,
}

/// What was taken from the source.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FirstStateSummary {
    /// The point in the source, for people. Empty for an empty cluster.
    pub point: String,
    pub revision: Revision,
    /// Set if later revisions may never have been committed.
    pub committed_revision: Option<Revision>,
    pub downloaded_bytes: u64,
    /// Damage that the restore has met.
    pub problems: Vec<String>,
    /// How the state may differ from the source's at the target.
    pub warnings: Vec<String>,
    /// Whether writes before the target may be missing.
    pub is_incomplete: bool,
}

impl FirstStateSummary {
    /// A warning may go unread, and the cluster would take writes at once.
    pub fn check_complete(&self) -> Result<(), String> {
        if !self.is_incomplete {
            return Ok(());
        }
        Err(format!(
            "writes before the target may be missing: {}; the last provable point is {}; to accept it, use --to \
         'revision {}'",
            self.warnings.join("; "),
            self.point,
            self.revision
        ))
    }

    /// For the operator.
    pub fn notes(&self) -> Vec<String> {
        let problems = self.problems.iter().map(|problem| format!("archive damaged: {problem}"));
        problems.chain(self.warnings.iter().cloned()).collect()
    }
}

/// The state of the source, in the workspace.
struct Loaded {
    engine: Arc<dyn Engine>,
    /// Equal for equal states. Members that were restored differently get different ids, and reject each other.
    fingerprint: String,
    role: Role,
    summary: FirstStateSummary,
}

enum Role {
    /// With the users that replace those of the state.
    Primary(Option<holdfast_proto::log::migration_change::Users>),
    Secondary(Box<Replication>),
}

fn workspace_in(data_dir: &Path, io: &Io) -> Workspace {
    let (disk, engines) = (Arc::clone(&io.disk), Arc::clone(&io.engines));
    Workspace { disk, engines, dir: data_dir.join(WORKSPACE), reserved_bytes: 0 }
}

impl FirstState {
    /// Creates the data directories, and returns the id of their cluster. After an error, none is left.
    pub async fn write(self, io: &Io, progress: &Progress) -> Result<(ClusterId, FirstStateSummary), FirstStateError> {
        let (state, own_io) = (Arc::new(self), io.clone());
        let creating = Arc::clone(&state);
        let mut dirs = blocking(move || creating.create_dirs(&own_io)).await?;
        let reserved_bytes = state.recovery.as_ref().map_or(0, |recovery| recovery.reserved_bytes);
        let workspace = Workspace { reserved_bytes, ..workspace_in(&state.data_dirs[0].1, io) };
        let loaded = match &state.source {
            Source::Empty => load_empty(&workspace).await?,
            Source::Backup(restore) => Box::pin(restore.load(state.feature_level, &workspace, progress)).await?,
            Source::Primary(primary) => Box::pin(primary.load(&workspace, progress)).await?,
        };
        let (io, progress) = (io.clone(), progress.clone());
        blocking(move || {
            progress.begin("writing the state", 0);
            let checks = match &state.source {
                Source::Backup(restore) => restore.deferred_checks(&*loaded.engine)?,
                Source::Empty | Source::Primary(_) => None,
            };
            let cluster = state.cluster.with_source(&format!("{}+level{}", loaded.fingerprint, state.feature_level));
            let summary = state.begin(loaded, &cluster)?;
            state.install(&io, &cluster, checks, &progress)?;
            dirs.iter_mut().try_for_each(NewDataDir::complete).map(|()| (cluster.id(), summary))
        })
        .await
    }

    fn create_dirs(&self, io: &Io) -> Result<Vec<NewDataDir>, FirstStateError> {
        if self.data_dirs.is_empty() {
            return Err(FirstStateError::NoMembers);
        }
        let mut dirs = Vec::new();
        for (name, path) in &self.data_dirs {
            self.cluster.check_member(name)?;
            dirs.push(NewDataDir::create(&io.disk, path)?);
        }
        // The member would not start beside it (`bootstrap/earlier_data.rs`).
        if let Some(dir) = &self.wal_dir
            && Wal::exists(&*io.disk, dir).map_err(FirstStateError::at(dir))?
        {
            return Err(FirstStateError::OldWal { dir: dir.clone() });
        }
        Ok(dirs)
    }

    fn origin(&self) -> Option<&BackupOrigin> {
        match &self.source {
            Source::Backup(restore) => Some(restore.backup.origin()),
            Source::Empty | Source::Primary(_) => None,
        }
    }

    /// Writes the rows of the new cluster, and closes the state.
    fn begin(&self, loaded: Loaded, cluster: &NewCluster) -> Result<FirstStateSummary, FirstStateError> {
        let Loaded { engine, role, summary, .. } = loaded;
        let (log_id, membership) = (BOOTSTRAP_LOG_ID, cluster.membership());
        let (own_users, replaced_history_ids) = (state::all_users(&*engine.view())?, self.all_replaced(&*engine)?);
        let record = self.recovery.as_ref().map(|it| it.with_end_of(&*engine, &summary)).transpose()?;
        match role {
            Role::Primary(users) => {
                let newest = self.recovery.iter().flat_map(|recovery| &recovery.newest_users).next();
                let users = newest.map(|store| state::all_users(&*store.engine().view())).transpose()?.or(users);
                let users = match (&self.root_password_hash, users.as_ref().unwrap_or(&own_users)) {
                    (Some(hash), open) if !open.is_enabled => Some(users::with_root(open.clone(), hash)),
                    _ => users,
                };
                let (feature_level, replaced_history_ids) = (self.feature_level, replaced_history_ids.clone());
                let primary = NewPrimary { log_id, membership, feature_level, replaced_history_ids, users };
                state::begin_cluster(&*engine, &primary)?;
            }
            Role::Secondary(_) if self.root_password_hash.is_some() && !own_users.is_enabled => {
                return Err(FirstStateError::OpenPrimary);
            }
            Role::Secondary(row) => state::begin_secondary(&*engine, (log_id, &membership), &row)?,
        }
        if let Source::Backup(restore) = &self.source {
            restore.record(&*engine, summary.revision)?;
        }
        if let Some(record) = record {
            state::set_recovery(&*engine, &record, &replaced_history_ids)?;
        }
        engine.flush()?;
        Ok(summary)
    }

    /// Empty for a copy. Otherwise also the histories that the source had replaced, whose members may return too.
    fn all_replaced(&self, source: &dyn Engine) -> Result<Vec<u64>, FirstStateError> {
        let mut ids = self.replaced_history_ids.clone();
        let Some(origin) = self.origin() else { return Ok(ids) };
        ids.extend(self.cluster.takes_peer_url_of(origin).then_some(origin.history_id));
        if !ids.is_empty() {
            ids.extend(&origin.replaced_history_ids);
            ids.extend(state::replaced_history_ids(&*source.view())?);
        }
        ids.retain(|id| *id != 0);
        ids.sort_unstable();
        ids.dedup();
        Ok(ids)
    }

    fn install(
        &self,
        io: &Io,
        cluster: &NewCluster,
        checks: Option<DeferredChecks>,
        progress: &Progress,
    ) -> Result<(), FirstStateError> {
        let origin = self.origin().map(|origin| RestoreOrigin { backup: origin.clone(), checks });
        let source = self.data_dirs[0].1.join(WORKSPACE);
        // The first one last, because installing moves the source.
        for (name, dir) in self.data_dirs.iter().rev() {
            let state = dir.join(WORKSPACE);
            if state != source {
                progress.begin(&format!("copying the state for {name}"), 0);
                data_dir::copy_dir(&*io.disk, &source, &state, progress).map_err(FirstStateError::at(&state))?;
            }
            Store::open(io.engines.clone(), io.disk.clone(), dir, self.feature_level)?.install(&state)?;
            marker::write(&*io.disk, dir, &cluster.marker_for(name), origin.as_ref())
                .map_err(FirstStateError::at(dir))?;
        }
        Ok(())
    }
}

impl Recovering {
    fn with_end_of(&self, source: &dyn Engine, summary: &FirstStateSummary) -> Result<RecoveryRecord, FirstStateError> {
        let view = source.view();
        Ok(RecoveryRecord {
            source_history_id: state::origin(&*view)?.history_id,
            last_log: state::applied(&*view)?.map(Into::into),
            revision: summary.revision.0,
            committed_revision: summary.committed_revision.unwrap_or(summary.revision).0,
            ..self.record.clone()
        })
    }
}

async fn load_empty(workspace: &Workspace) -> Result<Loaded, FirstStateError> {
    let engine = create_engine(workspace).await?;
    Ok(Loaded { engine, fingerprint: String::new(), role: Role::Primary(None), summary: FirstStateSummary::default() })
}

async fn create_engine(workspace: &Workspace) -> Result<Arc<dyn Engine>, ArchiveError> {
    workspace
        .run(|workspace| {
            workspace.disk.create_dir_all(&workspace.dir)?;
            Ok(workspace.engines.open(&workspace.dir)?)
        })
        .await
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, FirstStateError> + Send + 'static,
) -> Result<T, FirstStateError> {
    rt::spawn_blocking(work).await.map_err(ArchiveError::from)?
}

//! `snapshot restore`: creates the data directory of one member of a new cluster from a snapshot file.
//! `from_archive.rs` does the same from an archive.
//!
//! ```text
//!   <data dir>/RESTORING    created first: the directory is incomplete
//!   <data dir>/state/...    the rows of the snapshot, and the new cluster's membership, at BASE
//!   <data dir>/RESTORE     describes the new cluster (marker.rs)
//!   RESTORING is removed    last: the directory is complete
//! ```
//!
//! Files are written in their final place: the directory may be a mount point, which cannot be the target of a rename,
//! and nothing beside it is touched. No node starts on the directory while `RESTORING` exists.
//!
//! Every member of the new cluster is restored from the same file and then starts as an initial member. These query
//! each other first (`bootstrap/wait.rs`), so a directory restored again after the cluster ran is rejected like a
//! lost disk. See decisions/0015.

mod from_archive;
pub(super) mod marker;
mod revisions;
mod secondary;

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_base::codec::hex;
use holdfast_base::env::{Disk, LOST_AND_FOUND, OpenMode};
use holdfast_base::types::{ClusterId, FeatureLevel, MemberId, Revision, derive_cluster_id, derive_member_id};
use holdfast_proto::peer::{MemberInfo, Membership, VoterSet};
use holdfast_store::state::{self, ApplyError, ClockBehind, CommittedPayload, StateMachine};
use holdfast_store::storage::{Engine, EngineError, Store};
use holdfast_store::wal::Wal;

use crate::archive::ArchiveError;
use crate::etcd_snapshot::{DigestCheck, ImportError, ImportSummary, SnapshotError, SnapshotReader, import};
use crate::node::io::Io;
pub use from_archive::{ArchiveRestoreOptions, ArchiveRestoreSummary, restore_archive};
use marker::{BOOTSTRAP_LOG_ID, FILE, RestoreMarker};
pub use revisions::NewRevisions;
pub(super) use secondary::{SecondaryOptions, create_secondary};

/// An empty file that exists while the directory is incomplete.
const UNFINISHED_MARKER: &str = "RESTORING";

/// The cluster that begins with a restored state.
#[derive(Clone, Debug)]
pub struct NewCluster {
    /// Names and peer URLs of the voters, each of which gets the state from a restore.
    pub members: BTreeMap<String, Vec<String>>,
    /// Members that will join, and copy the state from these.
    pub awaited: Vec<MemberInfo>,
    pub token: String,
}

impl NewCluster {
    fn check_member(&self, name: &str) -> Result<(), RestoreError> {
        if self.members.contains_key(name) {
            return Ok(());
        }
        Err(RestoreError::NotAMember { name: name.to_owned(), known: self.members.keys().cloned().collect() })
    }

    /// Members with different sources get different ids, and reject each other.
    fn with_source(&self, source: &str) -> Self {
        Self { token: format!("{}@{source}", self.token), ..self.clone() }
    }

    fn id(&self) -> ClusterId {
        let ids: Vec<MemberId> = self.members.values().map(|urls| derive_member_id(urls, &self.token, None)).collect();
        derive_cluster_id(&ids)
    }

    /// With the IDs that initial members compute.
    fn membership(&self) -> Membership {
        let voter = |(name, urls): (&String, &Vec<String>)| MemberInfo {
            id: derive_member_id(urls, &self.token, None).0,
            name: name.clone(),
            peer_urls: urls.clone(),
            ..MemberInfo::default()
        };
        let mut members: Vec<MemberInfo> = self.members.iter().map(voter).collect();
        let member_ids: BTreeSet<u64> = members.iter().map(|member| member.id).collect();
        members.extend(self.awaited.iter().cloned());
        members.sort_by_key(|member| member.id);
        Membership { configs: vec![VoterSet { member_ids: member_ids.into_iter().collect() }], members }
    }

    fn write_marker(&self, disk: &dyn Disk, name: &str, dir: &Path) -> Result<(), RestoreError> {
        let marker = RestoreMarker { name: name.to_owned(), token: self.token.clone(), members: self.members.clone() };
        let path = dir.join(FILE);
        create_synced(disk, &path, &marker.encode()).map_err(|source| RestoreError::Io { path, source })
    }
}

#[derive(Clone, Debug)]
pub struct RestoreOptions {
    pub file: PathBuf,
    pub check: DigestCheck,
    /// Empty unless the file is encrypted.
    pub keys: Vec<holdfast_proto::encryption::Key>,
    pub data_dir: PathBuf,
    /// The directory of the log, if it is known. Only checked.
    pub wal_dir: Option<PathBuf>,
    pub name: String,
    pub cluster: NewCluster,
    pub revisions: NewRevisions,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RestoreSummary {
    pub imported: ImportSummary,
    pub cluster: ClusterId,
    pub member: MemberId,
}

/// Why the restore failed. Existing data is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum RestoreError {
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("{0}")]
    NotFollowable(String),
    #[error("no member to restore")]
    NoMembers,
    #[error("{0}")]
    Import(#[from] ImportError),
    #[error("data directory not empty: {dir}; move it away, or use another --data-dir")]
    NotEmpty { dir: PathBuf },
    #[error("old wal found: {dir}; move its files away, because a restored member begins a new log")]
    OldWal { dir: PathBuf },
    #[error("{behind}; correct the clock, or restore all members with --bump-revision {bump} --mark-compacted")]
    Clock { behind: ClockBehind, bump: i64 },
    #[error("--bump-revision too large: {revision} + {bump} leaves too few revisions")]
    BumpTooFar { revision: Revision, bump: u64 },
    #[error("incomplete restore: {dir}; if no restore is running, empty it")]
    IncompleteRestore { dir: PathBuf },
    #[error("--initial-cluster has no member {name:?}: it has {}", known.join(", "))]
    NotAMember { name: String, known: Vec<String> },
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("state write failed: {0}")]
    Engine(#[from] EngineError),
    #[error("state write failed: {0}")]
    Apply(#[from] ApplyError),
}

pub fn restore(io: &Io, plan: &RestoreOptions) -> Result<RestoreSummary, RestoreError> {
    plan.cluster.check_member(&plan.name)?;
    let mut dir = NewDataDir::create(&io.disk, &plan.data_dir)?;
    reject_old_wal(io.disk.as_ref(), plan.wal_dir.as_deref())?;
    let snapshot = SnapshotReader::open_with_keys(io.disk.as_ref(), &plan.file, plan.check, &plan.keys)?;
    let cluster = plan.cluster.with_source(&(hex(&snapshot.digest()[..]) + &plan.revisions.token_suffix()));
    let imported = write_state(io, &plan.data_dir, &cluster, |engine| {
        let imported = import(&snapshot, engine, plan.revisions.feature_level())?;
        plan.revisions.store(engine, Revision(imported.revision)).map(|()| imported)
    })?;
    cluster.write_marker(io.disk.as_ref(), &plan.name, &plan.data_dir)?;
    let member = derive_member_id(&cluster.members[&plan.name], &cluster.token, None);
    dir.complete().map(|()| RestoreSummary { imported, cluster: cluster.id(), member })
}

/// The same without a snapshot, for `init`.
pub(super) fn create_empty(io: &Io, name: &str, path: &Path, cluster: &NewCluster) -> Result<ClusterId, RestoreError> {
    let mut dir = NewDataDir::create(&io.disk, path)?;
    write_state(io, path, cluster, |_| Ok(()))?;
    cluster.write_marker(io.disk.as_ref(), name, path)?;
    dir.complete().map(|()| cluster.id())
}

/// The member would not start beside it (`bootstrap/earlier_data.rs`).
fn reject_old_wal(disk: &dyn Disk, wal_dir: Option<&Path>) -> Result<(), RestoreError> {
    let Some(dir) = wal_dir else { return Ok(()) };
    match Wal::exists(disk, dir).map_err(|source| RestoreError::Io { path: dir.to_owned(), source })? {
        true => Err(RestoreError::OldWal { dir: dir.to_owned() }),
        false => Ok(()),
    }
}

/// A data directory that is being restored. Dropping it removes its content, unless it is complete.
struct NewDataDir {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// The uppermost directory that was created for it, or `path`.
    top: PathBuf,
    existed: bool,
    is_complete: bool,
}

impl NewDataDir {
    fn create(disk: &Arc<dyn Disk>, path: &Path) -> Result<Self, RestoreError> {
        let in_dir = |source| RestoreError::Io { path: path.to_owned(), source };
        let existed = disk.exists(path).map_err(in_dir)?;
        if existed {
            reject_used_dir(disk.as_ref(), path)?;
        }
        let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && disk.exists(dir).is_ok_and(|exists| !exists);
        let top = path.ancestors().take_while(is_missing).last().unwrap_or(path).to_owned();
        disk.create_dir_all(path).map_err(in_dir)?;
        let marker = path.join(UNFINISHED_MARKER);
        create_synced(disk.as_ref(), &marker, &[]).map_err(|source| match source.kind() {
            io::ErrorKind::AlreadyExists => RestoreError::IncompleteRestore { dir: path.to_owned() },
            _ => RestoreError::Io { path: marker.clone(), source },
        })?;
        Ok(Self { disk: Arc::clone(disk), path: path.to_owned(), top, existed, is_complete: false })
    }

    fn complete(&mut self) -> Result<(), RestoreError> {
        // An operator restores as root, and the member runs as another user.
        self.disk.inherit_owner(&self.top).map_err(|source| RestoreError::Io { path: self.top.clone(), source })?;
        let removed =
            self.disk.remove_file(&self.path.join(UNFINISHED_MARKER)).and_then(|()| self.disk.sync_dir(&self.path));
        self.is_complete = removed.is_ok();
        removed.map_err(|source| RestoreError::Io { path: self.path.clone(), source })
    }
}

impl Drop for NewDataDir {
    fn drop(&mut self) {
        if !self.is_complete {
            // The error of the restore matters more than one of the cleanup.
            let _ = remove_partial_restore(self.disk.as_ref(), &self.path, self.existed);
        }
    }
}

/// The target directory must be empty, except for the file system's own lost+found at a mount point.
fn reject_used_dir(disk: &dyn Disk, dir: &Path) -> Result<(), RestoreError> {
    let names = disk.list(dir).map_err(|source| RestoreError::Io { path: dir.to_owned(), source })?;
    if names.iter().any(|name| name == UNFINISHED_MARKER) {
        return Err(RestoreError::IncompleteRestore { dir: dir.to_owned() });
    }
    match names.iter().all(|name| name == LOST_AND_FOUND) {
        true => Ok(()),
        false => Err(RestoreError::NotEmpty { dir: dir.to_owned() }),
    }
}

/// Removes what a failed restore wrote, the marker last. Keeps the directory itself if it existed before.
fn remove_partial_restore(disk: &dyn Disk, dir: &Path, existed: bool) -> io::Result<()> {
    if !existed {
        return disk.remove_dir_all(dir);
    }
    for name in disk.list(dir)?.iter().filter(|name| *name != LOST_AND_FOUND && *name != UNFINISHED_MARKER) {
        let path = dir.join(name);
        let removed = if name == FILE { disk.remove_file(&path) } else { disk.remove_dir_all(&path) };
        removed?;
    }
    disk.remove_file(&dir.join(UNFINISHED_MARKER))
}

/// Whether a restore into the directory was started and not completed.
pub fn is_unfinished(disk: &dyn Disk, data_dir: &Path) -> io::Result<bool> {
    disk.exists(&data_dir.join(UNFINISHED_MARKER))
}

/// Creates a state with the rows of `fill`, and the membership as its first entry.
fn write_state<T>(
    io: &Io,
    dir: &Path,
    cluster: &NewCluster,
    fill: impl FnOnce(&dyn Engine) -> Result<T, RestoreError>,
) -> Result<T, RestoreError> {
    let store = Store::open(io.engines.clone(), io.disk.clone(), dir, FeatureLevel::SUPPORTED)?;
    let engine = store.engine();
    let filled = fill(engine.as_ref())?;
    let payload = CommittedPayload::Membership(cluster.membership());
    let first_entry = state::CommittedEntry { log_id: BOOTSTRAP_LOG_ID, payload };
    let effects = StateMachine::default().apply(engine.view().as_ref(), &[first_entry])?;
    engine.write(effects.batch)?;
    engine.flush()?;
    Ok(filled)
}

/// Creates a file and syncs it and its directory.
fn create_synced(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = disk.open(path, OpenMode::CreateNew)?;
    file.write_all_at(bytes, 0)?;
    file.sync()?;
    disk.sync_dir(path.parent().unwrap_or(path))
}

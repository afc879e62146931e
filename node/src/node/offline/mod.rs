//! The data of a stopped member as its next start would have it: the state, with the rest of the log applied in memory.
//!
//! Nothing in the data directory changes. This is the way out if a bug stops apply at the same entry on all members: no
//! member may skip an entry, but a new cluster can start from a snapshot of everything before it.

pub(crate) mod verify;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_backup::encryption::Key;
use holdfast_base::env::{Disk as _, RealDisk, ScratchDisk, replace_file};
use holdfast_base::types::{LogId, Revision};
use holdfast_store::mvcc::{self, Overlay};
use holdfast_store::state;
use holdfast_store::storage::{RocksEngineFactory, Store};
use holdfast_store::wal::{LOCK_NAME, Wal, WalIdentity, WalOptions};

use super::data_dir::directories::check_log_exists;
use super::open::load_identity;
pub use crate::apply::log_tail::ReplayStop;
use crate::apply::log_tail::{Replayed, replay};
use crate::etcd_snapshot::SnapshotWriter;

/// What [`save_snapshot`] has written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SavedSnapshot {
    pub revision: Revision,
    /// The last entry whose changes the file has.
    pub applied: LogId,
    /// Set if the log goes on after it.
    pub stop: Option<ReplayStop>,
    /// What the member had found wrong with its state.
    pub recorded_damage: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum SaveError {
    #[error("not a data directory: {0}")]
    NoData(PathBuf),
    #[error("data directory locked: {0}; stop the member first, or use `holdfastctl snapshot save FILE`")]
    InUse(PathBuf),
    #[error("data directory of a witness: {0}; it has no keys, so use that of a data member")]
    Witness(PathBuf),
    #[error("{0}; see `holdfast verify`, or use the data directory of another member")]
    Unreadable(String),
    #[error("snapshot not written: {path}: {source}")]
    Write { path: PathBuf, source: std::io::Error },
}

fn unreadable(error: impl std::fmt::Display) -> SaveError {
    SaveError::Unreadable(error.to_string())
}

/// Writes a snapshot file with all that the data directory of a stopped member has, up to the first entry that cannot
/// be applied.
pub fn save_snapshot(
    data_dir: &Path,
    wal_dir: &Path,
    file: &Path,
    key: Option<&Key>,
) -> Result<SavedSnapshot, SaveError> {
    let disk = ScratchDisk::new(Arc::new(RealDisk));
    if !super::has_data(&disk, data_dir) {
        return Err(SaveError::NoData(data_dir.to_owned()));
    }
    let _lock = disk.lock(&data_dir.join(LOCK_NAME)).map_err(|_in_use| SaveError::InUse(data_dir.to_owned()))?;
    let state_dir = Store::current_dir(&disk, data_dir).map_err(unreadable)?;
    let engine = RocksEngineFactory::default().open_read_only(&state_dir).map_err(unreadable)?;
    let view = engine.view();
    state::check_rows(&*view).map_err(unreadable)?;
    if state::is_of_witness(&*view).map_err(unreadable)? {
        return Err(SaveError::Witness(data_dir.to_owned()));
    }
    let mut state = Overlay::new(&*view);
    check_log_exists(&disk, data_dir, wal_dir).map_err(unreadable)?;
    // A directory that a restore has created has only a state.
    let mut stop = None;
    if let Some(identity) = load_identity(&disk, data_dir).map_err(unreadable)? {
        let identity = WalIdentity { cluster: identity.cluster, member: identity.member };
        let (log, _) =
            Wal::open(Arc::new(disk.clone()), wal_dir, WalOptions::default(), identity).map_err(unreadable)?;
        stop = replay(&mut state, &log).map_err(unreadable)?.stop;
    }
    let writer = SnapshotWriter::plan(&state).map_err(unreadable)?;
    std::path::absolute(file)
        .and_then(|file| replace_file(&RealDisk, &file, |file| writer.write_to(&state, file, key)))
        .map_err(|source| SaveError::Write { path: file.to_owned(), source })?;
    Ok(SavedSnapshot {
        revision: mvcc::revision(&state).map_err(unreadable)?,
        applied: state::applied(&state).map_err(unreadable)?.unwrap_or_default(),
        stop,
        recorded_damage: Store::recorded_damage(Arc::new(RealDisk), &state_dir),
    })
}

//! The data of a stopped member as its next start would have it: the state, with the rest of the log applied in memory.
//!
//! Nothing in the data directory changes. This is the way out if a bug stops apply at the same entry on all members: no
//! member may skip an entry, but a new cluster can start from a snapshot of everything before it.

pub(crate) mod verify;

use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_base::env::{Disk as _, RealDisk, ScratchDisk, replace_file};
use holdfast_base::rt;
use holdfast_base::types::{ByteSize, LogId, Revision};
use holdfast_proto::encryption::Key;
use holdfast_store::mvcc::{self, Overlay};
use holdfast_store::state::{self, StateMachine};
use holdfast_store::storage::{EngineError, RocksEngineFactory, Store};
use holdfast_store::wal::{LOCK_NAME, RawEntry, Wal, WalIdentity, WalOptions};

use super::data_dir::directories::check_log_exists;
use super::open::load_identity;
use crate::apply::entry;
use crate::etcd_snapshot::SnapshotWriter;

/// Memory for the changes of the log. A member flushes its state long before, unless its apply was far behind.
const CHANGES_BYTES_MAX: usize = 2 * 1024 * 1024 * 1024;

/// Why the log was not applied to its end.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplayStop {
    /// Probably on all members.
    #[error("entry {entry} cannot be applied: {detail}")]
    Failed { entry: LogId, detail: String },
    #[error("entry {entry} cannot be applied to this state: {detail}")]
    StateCorrupt { entry: LogId, detail: String },
    #[error("log unreadable from index {index} on: {detail}")]
    LogUnreadable { index: u64, detail: String },
    #[error("log too long: the entries before index {index} change {}", ByteSize(CHANGES_BYTES_MAX as u64))]
    TooLong { index: u64 },
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Replayed {
    pub entries: u64,
    pub stop: Option<ReplayStop>,
}

/// Applies the entries that `state` lacks, one by one, up to the first that fails.
///
/// Also those after the stored commit index: it may be outdated, so they may be acknowledged.
pub(super) fn replay(state: &mut Overlay<'_>, log: &Wal) -> Result<Replayed, EngineError> {
    let applied = state::applied(state)?;
    let machine = StateMachine { is_witness: state::is_of_witness(state)?, ..StateMachine::default() };
    let first = applied.map_or(0, |applied| applied.index + 1);
    // As at a start, entries that conflict with the state are those of a deposed leader.
    let conflicts = applied.is_some_and(|applied| log.log_id_at(applied.index).is_some_and(|own| own != applied));
    let end = log.last().filter(|_| !conflicts).map_or(first, |last| first.max(last.index + 1));
    for index in first..end {
        let unreadable = |detail| ReplayStop::LogUnreadable { index, detail };
        let applied = match log.read(index..index + 1, usize::MAX).map(|mut entries| entries.pop()) {
            _ if state.changed_bytes() > CHANGES_BYTES_MAX => Err(ReplayStop::TooLong { index }),
            Ok(Some(raw)) => apply(state, machine, raw),
            Ok(None) => Err(unreadable("entry missing".to_owned())),
            Err(error) => Err(unreadable(error.to_string())),
        };
        if let Err(stop) = applied {
            return Ok(Replayed { entries: index - first, stop: Some(stop) });
        }
    }
    Ok(Replayed { entries: end - first, stop: None })
}

fn apply(state: &mut Overlay<'_>, machine: StateMachine, raw: RawEntry) -> Result<(), ReplayStop> {
    let entry = raw.log_id;
    let failed = |detail| ReplayStop::Failed { entry, detail };
    let entries = [entry::decode(raw).map_err(|error| failed(error.to_string()))?];
    let applied = rt::catch_unwind(|| machine.apply_first(state, &entries, &|_| false));
    match applied.map_err(|panic| failed(format!("apply panicked: {panic}")))? {
        Ok(effects) => state.write(effects.batch),
        Err(error) if error.is_corruption() => {
            return Err(ReplayStop::StateCorrupt { entry, detail: error.to_string() });
        }
        Err(error) => return Err(failed(error.to_string())),
    }
    Ok(())
}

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
    #[error("data directory locked: {0}; stop the member first, or use `holdfastctl snapshot save`")]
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

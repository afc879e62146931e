//! Verifies a data directory, a checkpoint or a snapshot file, without a member and without changing anything.
//!
//! A data directory goes through the same recovery as at a start, but all repairs stay in memory
//! ([`holdfast_base::env::ScratchDisk`]). So the result shows what the next start and its first file check will find
//! and do.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_base::env::{Disk, OpenMode, RealDisk, ScratchDisk};
use holdfast_base::types::LogId;
use holdfast_store::mvcc::Overlay;
use holdfast_store::storage::{CheckpointManifest, EngineFactory as _, MANIFEST, RocksEngineFactory, Store};
use holdfast_store::wal::{LOCK_NAME, Wal, WalIdentity, WalOpenError, WalOpenReport, WalOptions};

use super::{ReplayStop, Replayed};
use crate::etcd_snapshot::{DigestCheck, SnapshotReader};
use crate::node::data_dir::directories::check_log_exists;
use crate::node::data_dir::identity::NodeIdentity;
use crate::node::first_state::marker;
use crate::node::open::load_identity;
use crate::node::{StartError, offline, self_replacement};
use crate::raft::BootstrapRecord;

/// Corrupt entries that are listed by name.
const ENTRIES_SHOWN: usize = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Integrity {
    Whole,
    /// The member repairs it when it starts, from a copy or from the other members.
    Repairable,
    /// It is lost, and the member replaces itself when it starts, if the others have a leader.
    Replaceable,
    /// An operator must bring it back, replace the member, or make the file again.
    Lost,
}

/// One part of the data, and what is wrong with it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Finding {
    pub part: &'static str,
    pub integrity: Integrity,
    pub detail: String,
}

impl Finding {
    fn whole(part: &'static str, detail: impl Into<String>) -> Self {
        Self { part, integrity: Integrity::Whole, detail: detail.into() }
    }

    fn repairable(part: &'static str, detail: impl Into<String>) -> Self {
        Self { part, integrity: Integrity::Repairable, detail: detail.into() }
    }

    fn lost(part: &'static str, error: &dyn std::fmt::Display) -> Self {
        Self { part, integrity: Integrity::Lost, detail: error.to_string() }
    }

    /// For an error that would end a start as `at_start`.
    fn fatal<E: std::fmt::Display>(part: &'static str, error: E, at_start: impl FnOnce(E) -> StartError) -> Self {
        let lost = Self::lost(part, &error);
        if self_replacement::is_needed(&at_start(error)) {
            Self { integrity: Integrity::Replaceable, ..lost }
        } else {
            lost
        }
    }
}

/// Verifies what is at `path`, and reports each part when it is done. Fails if it is none of the known kinds, or in
/// use.
pub fn verify(path: &Path, wal_dir: Option<&Path>, mut report: impl FnMut(Finding)) -> Result<(), String> {
    if path.is_file() {
        let checked = SnapshotReader::open(&RealDisk, path, DigestCheck::Required).and_then(|file| file.summary());
        report(match checked {
            Ok(summary) => Finding::whole("snapshot", format!("revision {}", summary.revision)),
            Err(error) => Finding::lost("snapshot", &error),
        });
        return Ok(());
    }
    if path.join(MANIFEST).is_file() {
        let manifest = CheckpointManifest::read(&RealDisk, path).map_err(|error| error.to_string());
        let checked = manifest.and_then(|manifest| manifest.verify(&RealDisk, path).map_err(|error| error.to_string()));
        report(match checked {
            Ok(()) => Finding::whole("checkpoint", "all files as written"),
            Err(error) => Finding::lost("checkpoint", &error),
        });
        return Ok(());
    }
    if !path.is_dir() {
        return Err(format!("not found: {}", path.display()));
    }
    verify_data_dir(path, wal_dir, &mut report)
}

/// About as many bytes as [`verify`] reads.
pub fn bytes_to_verify(path: &Path, wal_dir: Option<&Path>) -> u64 {
    let length = |path: &Path| RealDisk.open(path, OpenMode::Read).and_then(|file| file.len()).unwrap_or(0);
    let state = Store::current_dir(&ScratchDisk::new(Arc::new(RealDisk)), path).ok();
    let dirs = [path.to_owned(), wal_dir.map_or_else(|| path.join("wal"), Path::to_owned)].into_iter().chain(state);
    let files =
        dirs.flat_map(|dir| RealDisk.list(&dir).unwrap_or_default().into_iter().map(move |name| dir.join(name)));
    length(path) + files.map(|file| length(&file)).sum::<u64>()
}

fn verify_data_dir(dir: &Path, wal_dir: Option<&Path>, report: &mut impl FnMut(Finding)) -> Result<(), String> {
    let disk = ScratchDisk::new(Arc::new(RealDisk));
    let had_log = NodeIdentity::has_created_log(&disk, dir);
    // A directory that a restore has created has only a state.
    if !crate::node::has_data(&disk, dir) && !matches!(had_log, Ok(true)) {
        return Err(format!("neither a data directory, a checkpoint nor a snapshot file: {}", dir.display()));
    }
    let in_use = || format!("data directory locked: {}; stop the member first", dir.display());
    let _lock = disk.lock(&dir.join(LOCK_NAME)).map_err(|_in_use| in_use())?;
    if matches!(disk.exists(&dir.join(self_replacement::REJOINING)), Ok(true)) {
        report(Finding::repairable("REJOINING", "the member is replacing itself: its next start continues with that"));
        return Ok(());
    }
    let identity = match load_identity(&disk, dir) {
        Ok(Some(identity)) => {
            let detail = format!("member {} ({}) of cluster {}", identity.name, identity.member, identity.cluster);
            report(of_copied_file("IDENTITY", &disk, &dir.join("IDENTITY"), detail));
            Some(identity)
        }
        Ok(None) => None,
        Err(error) => {
            report(Finding::fatal("IDENTITY", error, StartError::Identity));
            None
        }
    };
    if let Some(identity) = &identity {
        let path = dir.join("BOOTSTRAP");
        report(match BootstrapRecord::load(Arc::new(disk.clone()), dir, identity.member) {
            Ok(_) => of_copied_file("BOOTSTRAP", &disk, &path, String::new()),
            Err(error) => Finding::fatal("BOOTSTRAP", error, |source| StartError::BootstrapRecord { path, source }),
        });
    }
    let wal_dir = wal_dir.map_or_else(|| dir.join("wal"), Path::to_owned);
    let mut log = None;
    if let Err(error) = check_log_exists(&disk, dir, &wal_dir) {
        report(Finding::lost("wal", &error));
    } else if let Some(identity) = identity {
        let identity = WalIdentity { cluster: identity.cluster, member: identity.member };
        match Wal::open(Arc::new(disk.clone()), &wal_dir, WalOptions::default(), identity) {
            Ok((opened, found)) => {
                report(of_recovered_log(&found));
                log = Some(opened);
            }
            Err(error) => report(of_log_error(error, &wal_dir)),
        }
    }
    let pointer = dir.join("state").join("CURRENT-GENERATION");
    match Store::current_dir(&disk, dir) {
        Ok(state) => {
            report(of_copied_file("CURRENT-GENERATION", &disk, &pointer, String::new()));
            let is_restored = matches!(marker::is_restored(&disk, dir), Ok(true));
            report(match is_restored && is_without_entries(&state) {
                true => Finding::lost("state", &"the restored state is incomplete; restore it again"),
                false => verify_state(&state),
            });
            log.and_then(|log| verify_apply(&state, &log)).into_iter().for_each(report);
        }
        Err(error) => report(Finding::repairable("CURRENT-GENERATION", format!("{error}: {REPLACED}"))),
    }
    Ok(())
}

const REPLACED: &str = "the member replaces its state from its log, or by another member's";

/// A file that is stored twice, and was valid at least once.
fn of_copied_file(part: &'static str, disk: &ScratchDisk, path: &Path, detail: String) -> Finding {
    let copy = PathBuf::from(format!("{}.copy", path.display()));
    let damaged = [path, &copy].into_iter().find(|file| disk.has_changed(file));
    match damaged {
        Some(file) => {
            Finding::repairable(part, format!("{} is damaged or missing: restored from its copy", file.display()))
        }
        None => Finding::whole(part, detail),
    }
}

fn of_log_error(error: WalOpenError, dir: &Path) -> Finding {
    match error {
        WalOpenError::Unrecoverable { next: Some(_), .. } => {
            Finding::repairable("wal", format!("{error}, unless another member has the same entries"))
        }
        error => Finding::fatal("wal", error, |source| StartError::Log { dir: dir.into(), source }),
    }
}

fn of_recovered_log(found: &WalOpenReport) -> Finding {
    let entries = found.first.zip(found.last).map_or(0, |(first, last)| last.index - first.index + 1);
    if !found.corrupt_entries.is_empty() {
        let (corrupt, shown) = (found.corrupt_entries.len(), found.corrupt_entries.iter().take(ENTRIES_SHOWN));
        let shown: Vec<String> =
            shown.map(|entry| LogId { term: entry.term, index: entry.index }.to_string()).collect();
        let shown = shown.join(" ") + if corrupt > ENTRIES_SHOWN { " ..." } else { "" };
        let repair = "fetched from other members, or purged if the state has them";
        let detail = format!("{corrupt} of {entries} entries corrupt: {shown}: {repair}");
        return Finding::repairable("wal", detail);
    }
    match found.repairs.as_slice() {
        [] => Finding::whole("wal", format!("{entries} entries")),
        repairs => Finding::repairable("wal", repairs.join("; ")),
    }
}

fn verify_state(dir: &Path) -> Finding {
    match RocksEngineFactory::default().verify_files(dir) {
        Ok(()) => match Store::recorded_damage(Arc::new(RealDisk), dir) {
            Some(detail) => Finding::repairable("state", format!("the member has recorded: {detail}: {REPLACED}")),
            None => Finding::whole("state", "all files as written"),
        },
        Err(error) => Finding::repairable("state", format!("{error}: {REPLACED}")),
    }
}

/// RocksDB opens a database whose manifest was cut as it was earlier, which may be empty.
fn is_without_entries(state_dir: &Path) -> bool {
    let engine = RocksEngineFactory::default().open_read_only(state_dir);
    engine.is_ok_and(|engine| matches!(holdfast_store::state::applied(&*engine.view()), Ok(None)))
}

/// Applies the entries that the state lacks. `None` if the state does not open, which [`verify_state`] reports.
fn verify_apply(state_dir: &Path, log: &Wal) -> Option<Finding> {
    const WAY_OUT: &str = "docs/runbooks/member-exits.md#all-members-exit";
    let engine = RocksEngineFactory::default().open_read_only(state_dir).ok()?;
    let view = engine.view();
    Some(match offline::replay(&mut Overlay::new(&*view), log) {
        Ok(Replayed { entries, stop: None }) => Finding::whole("apply", format!("{entries} entries after the state")),
        Ok(Replayed { entries, stop: Some(stop) }) => match stop {
            ReplayStop::Failed { .. } => Finding::lost("apply", &format!("{stop}; see {WAY_OUT}")),
            ReplayStop::StateCorrupt { .. } => {
                Finding::repairable("apply", format!("{stop}: {REPLACED}; if all members stop there, see {WAY_OUT}"))
            }
            ReplayStop::LogUnreadable { .. } => Finding::repairable("apply", format!("{stop}: others must have it")),
            ReplayStop::TooLong { .. } => Finding::whole("apply", format!("{entries} entries; later ones not checked")),
        },
        Err(error) => Finding::repairable("apply", format!("{error}: {REPLACED}")),
    })
}

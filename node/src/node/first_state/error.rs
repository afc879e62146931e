//! Why a first state was not written.

use std::io;
use std::path::{Path, PathBuf};

use holdfast_base::types::Revision;
use holdfast_store::state::ClockBehind;
use holdfast_store::storage::EngineError;

use crate::archive::ArchiveError;
use crate::etcd_snapshot::{ImportError, SnapshotError};

/// Existing data is unchanged.
#[derive(Debug, thiserror::Error)]
pub enum FirstStateError {
    #[error(transparent)]
    Snapshot(#[from] SnapshotError),
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("{0}")]
    NotFollowable(String),
    #[error("authentication is off in the primary, and a secondary has its users; turn it on there first")]
    OpenPrimary,
    #[error(
        "backup is not from a primary: its cluster {role}, so two clusters could accept writes; restore the primary's \
         backup, or follow it with `holdfastctl init --follow URL`; for a primary of its own, add --new-primary"
    )]
    NotFromPrimary { role: String },
    #[error(
        "users differ from the newest ones: {differences}; add --users newest to keep the newest users, roles and \
         passwords, or --users restored to take those of the backup"
    )]
    UsersDiffer { differences: String },
    #[error("newest users unknown: {0}; add --users restored to take those of the backup")]
    NewestUnreadable(ArchiveError),
    #[error(
        "newest users unknown: no archive has this backup's cluster; give the members its --archive-url, which \
         `holdfast snapshot restore` takes from --config-file, or add --users restored to take those of the backup"
    )]
    NewestUnknown,
    #[error("no member to restore")]
    NoMembers,
    #[error("{0}")]
    Import(#[from] ImportError),
    #[error("data directory not empty: {dir}; move it away, or use another --data-dir")]
    NotEmpty { dir: PathBuf },
    #[error("old wal found: {dir}; move its files away, because a restored member begins a new log")]
    OldWal { dir: PathBuf },
    #[error("{behind}; correct the clock, or if it is right, restore all members with --bump-revision {bump}")]
    Clock { behind: ClockBehind, bump: i64 },
    #[error("--bump-revision too large: {revision} + {bump} leaves too few revisions")]
    BumpTooFar { revision: Revision, bump: u64 },
    #[error(
        "--bump-revision too large: {revision} + {bump} is ahead of the clock's revision {by_clock}, so a later \
         restore could repeat revisions; leave it out"
    )]
    BumpAheadOfClock { revision: Revision, bump: u64, by_clock: Revision },
    #[error("incomplete restore: {dir}; if no restore is running, empty it")]
    IncompleteRestore { dir: PathBuf },
    #[error("--initial-cluster has no member {name:?}: it has {}", known.join(", "))]
    NotAMember { name: String, known: Vec<String> },
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("state write failed: {0}")]
    Engine(#[from] EngineError),
}

impl FirstStateError {
    /// For a command that lacks `--bump-revision`.
    pub fn without_bump(self) -> String {
        match self {
            Self::Clock { behind, .. } => format!("{behind}; correct the clock"),
            other => other.to_string(),
        }
    }

    pub(super) fn at(path: &Path) -> impl Fn(io::Error) -> Self {
        move |source| Self::Io { path: path.to_owned(), source }
    }
}

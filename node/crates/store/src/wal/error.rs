//! Errors of the log, by operation.

use std::io;
use std::path::{Path, PathBuf};

use holdfast_base::types::{ByteSize, LogId, Vote};
use thiserror::Error;

use super::WalIdentity;

/// Why a log cannot be opened. The node must not run on this directory.
#[derive(Debug, Error)]
pub enum WalOpenError {
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },

    #[error(
        "wal owner mismatch: {path} is of member {} of cluster {}, this is member {} of cluster {}; use this \
         member's own directory",
        found.member, found.cluster, expected.member, expected.cluster
    )]
    WrongOwner { path: PathBuf, found: WalIdentity, expected: WalIdentity },

    #[error("unsupported format version: {path}, {found} > {known}; run the version that wrote it")]
    UnsupportedVersion { path: PathBuf, found: u16, known: u16 },

    #[error("raft vote lost: {dir}, meta.a and meta.b are missing or corrupt; replace the member")]
    VoteLost { dir: PathBuf },

    #[error("raft vote stale: {dir}, {evidence}; replace the member")]
    VoteStale { dir: PathBuf, evidence: String },

    #[error("wal segment missing: {path}; replace the member")]
    SegmentMissing { path: PathBuf },

    #[error("wal segment header corrupt: {path}, bytes 0 to 4095; replace the member")]
    SegmentHeader { path: PathBuf },

    #[error("wal entries unrecoverable: {first}-{last}, {path} at byte {offset}, {bounds}; replace the member")]
    Unrecoverable {
        path: PathBuf,
        offset: u64,
        first: u64,
        last: u64,
        bounds: String,
        /// The entry after `last`. With it, other members can determine the lost terms.
        next: Option<LogId>,
    },
}

impl WalOpenError {
    pub(super) fn io(path: &Path) -> impl Fn(io::Error) -> WalOpenError + '_ {
        move |source| WalOpenError::Io { path: path.to_owned(), source }
    }
}

/// Why a change was rejected or failed.
#[derive(Debug, Error)]
pub enum WalError {
    /// Not retried: after a failed sync, the page cache may differ from the disk.
    #[error("{action} failed: {path}: {source}")]
    Io { path: PathBuf, action: &'static str, source: io::Error },

    /// No space for the next segment. Nothing was written, appended entries stay in memory, and the call can be
    /// retried.
    #[error("no space left: {dir}, the next wal segment needs {}", ByteSize(*bytes))]
    NoSpace { dir: PathBuf, bytes: u64 },

    #[error("wal stopped after an earlier error: {reason}")]
    Poisoned { reason: String },

    #[error("wal gap: entry {offered}, next index {expected}")]
    Gap { expected: u64, offered: LogId },

    #[error("entry term decreased: {offered} after {last}")]
    TermDecreased { last: LogId, offered: LogId },

    #[error("entry too large: {log_id}, {bytes} bytes, maximum {max}")]
    EntryTooLarge { log_id: LogId, bytes: usize, max: usize },

    #[error("wal buffer full: {bytes} bytes, maximum {max}; retry")]
    PendingFull { bytes: usize, max: usize },

    #[error("truncation rejected: after {requested}, {reason}")]
    CannotTruncate { requested: LogId, reason: String },

    #[error("vote term decreased: {offered:?} after {saved:?}")]
    VoteDecreased { saved: Vote, offered: Vote },

    #[error("vote conflict: {offered:?} after {saved:?} in the same term")]
    VotedTwice { saved: Vote, offered: Vote },
}

impl WalError {
    pub(super) fn io<'a>(path: &'a Path, action: &'static str) -> impl Fn(io::Error) -> WalError + 'a {
        move |source| WalError::Io { path: path.to_owned(), action, source }
    }

    /// Whether the log is unusable and the node must halt. Other errors change nothing.
    pub fn is_fatal(&self) -> bool {
        matches!(self, WalError::Io { .. } | WalError::Poisoned { .. })
    }
}

/// Why entries cannot be read.
#[derive(Debug, Error)]
pub enum WalReadError {
    #[error("log entry corrupt: {log_id}")]
    CorruptEntry { log_id: LogId },

    /// Newly detected. Later reads return [`WalReadError::CorruptEntry`].
    #[error("log entry corrupt: {log_id}, {file} at byte {offset}")]
    NewlyCorrupt { log_id: LogId, file: PathBuf, offset: u64 },

    #[error("log entry purged: {index}, log starts at {first}")]
    Purged { index: u64, first: u64 },

    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
}

/// Why a corrupt entry was not restored.
#[derive(Debug, Error)]
pub enum RestoreEntryError {
    #[error("no corrupt entry: {offered}")]
    NotCorrupt { offered: LogId },

    #[error("restored entry checksum mismatch: {offered}")]
    Mismatch { offered: LogId },

    #[error(transparent)]
    Wal(#[from] WalError),
}

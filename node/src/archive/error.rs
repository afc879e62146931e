//! Errors of the archive.

use std::io;
use std::path::PathBuf;

use holdfast_base::types::{ByteSize, Revision, UnsupportedLevel};
use holdfast_proto::utc_text;
use holdfast_proto::v1::RestoreTarget;
use holdfast_store::mvcc::ReadError;
use holdfast_store::state::ApplyError;
use holdfast_store::storage::{CheckpointError, EngineError};

use super::FUTURE_MS_MAX;

#[derive(Debug, thiserror::Error)]
pub enum ArchiveError {
    /// The store did not answer, or rejected the request. Its content may be whole.
    #[error("object store failed: {action} {key}: {detail}")]
    Store { action: &'static str, key: String, detail: String },
    /// An object is missing, or is not what its key and its neighbours require.
    #[error("{key}: {detail}")]
    Damaged { key: String, detail: String },
    /// A key is missing or wrong, or the keyring is. The other objects may be whole.
    #[error("{0}")]
    Key(String),
    #[error("{target} is not in the archive: {detail}")]
    NotCovered { target: RestoreTarget, detail: String },
    /// The archive has entries that the cluster never committed.
    #[error(
        "archive has another history of this cluster: {detail}; were the data directories cloned or rolled back? Give \
         this cluster another --archive-url"
    )]
    Diverged { detail: String },
    /// Later writes have that time too, so a restore to a time could lose days of them.
    #[error(
        "a leader's clock was ahead, or this machine's is behind: the write after revision {revision} is dated {time}; \
         restore to a revision"
    )]
    ClockAhead { revision: Revision, time: String },
    /// Whole objects gave another state than the cluster had.
    #[error("replay differs from the cluster: {detail}")]
    ReplayDiffers { detail: String },
    #[error("not enough space: {dir} has {free} free, and needs {needed}")]
    NoSpace { dir: PathBuf, free: ByteSize, needed: ByteSize },
    #[error(transparent)]
    Unsupported(#[from] UnsupportedLevel),
    #[error("canceled")]
    Canceled,
    /// Of this machine's disk, state or log.
    #[error("{0}")]
    Local(String),
}

impl ArchiveError {
    pub(super) fn damaged(key: &str, detail: impl Into<String>) -> Self {
        Self::Damaged { key: key.to_owned(), detail: detail.into() }
    }

    /// Fails if the first write at or after a target's time is dated in the future.
    pub fn check_clock(revision: Revision, next_write_unix_ms: u64, now_unix_ms: u64) -> Result<(), Self> {
        if next_write_unix_ms <= now_unix_ms + FUTURE_MS_MAX {
            return Ok(());
        }
        Err(Self::ClockAhead { revision, time: utc_text(next_write_unix_ms) })
    }

    pub fn is_damage(&self) -> bool {
        matches!(self, Self::Damaged { .. })
    }
}

macro_rules! local_errors {
    ($($error:ty),*) => {
        $(impl From<$error> for ArchiveError {
            fn from(error: $error) -> Self {
                Self::Local(error.to_string())
            }
        })*
    };
}

local_errors!(io::Error, EngineError, ReadError, ApplyError, CheckpointError);

/// Separates damage, which the caller can work around, from errors that end the work.
pub(super) fn split_damage<T>(result: Result<T, ArchiveError>) -> Result<Result<T, String>, ArchiveError> {
    match result {
        Err(error) if error.is_damage() => Ok(Err(error.to_string())),
        other => other.map(Ok),
    }
}

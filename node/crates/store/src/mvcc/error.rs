//! Errors of reads.

use bytes::Bytes;
use holdfast_base::types::Revision;

use super::rows::EventRevision;
use crate::storage::EngineError;

/// The first two are errors of the request, the others of this member's disk.
#[derive(Debug, thiserror::Error)]
pub enum ReadError {
    #[error("revision compacted: {requested}, oldest is {compacted}")]
    Compacted { requested: Revision, compacted: Revision },
    #[error("future revision: {requested}, newest is {newest}")]
    FutureRevision { requested: Revision, newest: Revision },
    /// The value is not returned.
    #[error(
        "value corrupt: key {}, revision {rev}, checksum mismatch",
        key.escape_ascii()
    )]
    ChecksumMismatch { key: Bytes, rev: EventRevision },
    #[error(transparent)]
    Engine(#[from] EngineError),
}

impl ReadError {
    /// Whether this member's state is damaged.
    pub fn is_corruption(&self) -> bool {
        matches!(self, Self::ChecksumMismatch { .. } | Self::Engine(EngineError::Corrupt { .. }))
    }
}

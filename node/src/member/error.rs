//! Errors of operations, and whether the operation may have been executed.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::types::MemberId;
use holdfast_proto::log::Replication;
use holdfast_store::mvcc::ReadError;
use holdfast_store::storage::{EngineError, is_no_space};

use crate::raft::{MemberChangeError, RaftStopped, ReadIndexError, WriteError};

#[derive(Debug, thiserror::Error)]
pub enum RequestError {
    /// No leader was found in time. Not executed.
    #[error("no leader")]
    NoLeader,
    /// The sender took this member for the leader. Not executed.
    #[error("not leader")]
    NotLeader { leader: Option<MemberId> },
    /// Only a primary executes the request. With the cluster's role. Not executed.
    #[error("not the primary")]
    NotPrimary(Arc<Replication>),
    /// Too many requests are queued. Not executed.
    #[error("too many requests; retry later")]
    Overloaded,
    /// A tenant of the request is over a rate. Not executed.
    #[error("{limit}")]
    RateLimited { limit: String, retry_after: Duration },
    /// An operator has turned off what the request needs. Not executed.
    #[error("switched off: {switch}")]
    SwitchedOff { switch: String },
    /// The leader's disk is full, or those of others that the quorum needs. Not executed.
    #[error("{disks}")]
    NoSpace { disks: String },
    /// The deadline passed while the request was queued. Not executed.
    #[error("deadline exceeded in queue")]
    DeadlineExceeded,
    /// The deadline passed during execution, or the leader was lost. May still be executed.
    #[error("outcome unknown")]
    OutcomeUnknown,
    /// The log has corrupt entries, so the state is too old.
    #[error("raft log corrupt on this member")]
    LogCorrupt,
    /// The disk is nearly full, so this member lags behind.
    #[error("disk almost full on this member")]
    Paused,
    #[error(transparent)]
    Read(#[from] ReadError),
    #[error(transparent)]
    Member(#[from] MemberChangeError),
    /// Not executed.
    #[error("member removed from cluster")]
    Removed,
    #[error("member stopping: {0}")]
    Stopped(String),
}

impl RequestError {
    /// Whether the operation may have been executed.
    pub fn is_outcome_unknown(&self) -> bool {
        matches!(self, RequestError::OutcomeUnknown | RequestError::Member(MemberChangeError::Unknown))
    }

    /// Whether this member's own disk is full, so that the operation can be retried when there is space.
    pub fn is_disk_full(&self) -> bool {
        matches!(self, RequestError::Read(ReadError::Engine(error)) if is_no_space(error))
    }
}

impl From<EngineError> for RequestError {
    fn from(error: EngineError) -> Self {
        RequestError::Read(ReadError::Engine(error))
    }
}

impl From<RaftStopped> for RequestError {
    fn from(error: RaftStopped) -> Self {
        RequestError::Stopped(error.to_string())
    }
}

impl From<WriteError> for RequestError {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::NotLeader { leader } => RequestError::NotLeader { leader },
            WriteError::Unknown => RequestError::OutcomeUnknown,
            WriteError::NoSpace => {
                RequestError::NoSpace { disks: "no space left for the leader's raft log".to_owned() }
            }
            WriteError::Stopped(reason) => RequestError::Stopped(reason),
        }
    }
}

impl From<ReadIndexError> for RequestError {
    fn from(error: ReadIndexError) -> Self {
        match error {
            ReadIndexError::NotLeader { leader } => RequestError::NotLeader { leader },
            ReadIndexError::NoQuorum => RequestError::NoLeader,
            ReadIndexError::Stopped(reason) => RequestError::Stopped(reason),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    #[test]
    fn full_disk_is_distinguished_from_a_broken_one() {
        let full = EngineError::NoSpace { dir: PathBuf::from("/data") };
        assert!(RequestError::from(full).is_disk_full());
        assert!(!RequestError::from(EngineError::Corrupt { detail: "a block".to_owned() }).is_disk_full());
        assert!(!RequestError::from(WriteError::NoSpace).is_disk_full(), "the leader's disk, not this one");
    }
}

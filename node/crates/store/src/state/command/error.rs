//! Errors that end a command.

use holdfast_base::types::{LogId, UnsupportedLevel};
use holdfast_proto::log::Rejection;
use holdfast_proto::log::rejection::Reason;

use crate::mvcc::ReadError;
use crate::state::ApplyError;
use crate::storage::EngineError;

#[derive(Debug)]
pub(crate) enum CommandError {
    /// The command gets this response and has no effect.
    Rejected(Rejection),
    /// An unreadable revision becomes a rejection; anything else is an error of this member.
    Read(ReadError),
    /// Not supported by this version.
    Unknown,
    UnsupportedLevel(UnsupportedLevel),
    /// From a command of the primary.
    Followed(Box<ApplyError>),
}

impl CommandError {
    pub fn rejected(reason: Reason, detail: impl Into<String>) -> Self {
        Self::Rejected(Rejection { reason: reason as i32, detail: detail.into() })
    }

    /// The response to a failed command, unless the node must stop.
    pub fn into_rejection(self, log_id: LogId) -> Result<Rejection, ApplyError> {
        let (reason, error) = match self {
            Self::Rejected(rejection) => return Ok(rejection),
            Self::Unknown => return Err(ApplyError::UnknownCommand { log_id }),
            Self::UnsupportedLevel(source) => return Err(ApplyError::UnsupportedLevel { log_id, source }),
            Self::Followed(error) => return Err(*error),
            Self::Read(error @ ReadError::Compacted { .. }) => (Reason::Compacted, error),
            Self::Read(error @ ReadError::FutureRevision { .. }) => (Reason::FutureRevision, error),
            Self::Read(source @ (ReadError::ChecksumMismatch { .. } | ReadError::Engine(_))) => {
                return Err(ApplyError::Read { log_id, source });
            }
        };
        Ok(Rejection { reason: reason as i32, detail: error.to_string() })
    }
}

impl From<ReadError> for CommandError {
    fn from(error: ReadError) -> Self {
        Self::Read(error)
    }
}

impl From<UnsupportedLevel> for CommandError {
    fn from(error: UnsupportedLevel) -> Self {
        Self::UnsupportedLevel(error)
    }
}

impl From<EngineError> for CommandError {
    fn from(error: EngineError) -> Self {
        Self::Read(error.into())
    }
}

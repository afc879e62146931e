//! Errors that end a command.

use holdfast_base::types::UnsupportedLevel;
use holdfast_proto::log::Rejection;
use holdfast_proto::log::rejection::Reason;

use crate::mvcc::ReadError;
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
}

impl CommandError {
    pub fn rejected(reason: Reason, detail: impl Into<String>) -> Self {
        Self::Rejected(Rejection { reason: reason as i32, detail: detail.into() })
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

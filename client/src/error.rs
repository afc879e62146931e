//! Errors of requests, watches and leases.
//!
//! The variants show whether the request was executed. Each keeps the gRPC code and the server's text, on which etcd
//! clients match.

use holdfast_proto::reason::{Cause, Reason};
use tonic::Code;

/// Advice after an outage. The first cause that the error has counts. A slow login proves no loss of the quorum.
const OUTAGES: &[(Cause, &str)] = &[
    (Cause::LoginUnfinished, "; members may be busy with other logins, or have no quorum"),
    (Cause::StartWaits, "; use the endpoint of another member"),
    (Cause::Error(Reason::NoLeader), "; check the quorum"),
    (Cause::Error(Reason::NoConnection), "; check the endpoints and whether their members are up"),
    (Cause::Error(Reason::TooManyRequests), "; send less, or later"),
];

/// The end of the text of an [`Error::Unavailable`] or an [`Error::Interrupted`]. May be empty.
fn outage_advice(message: &str) -> &'static str {
    OUTAGES.iter().find(|(cause, _)| cause.is_in(message)).map_or("", |(_, advice)| *advice)
}

/// Why a request, a watch or a lease ended without success.
#[derive(Clone, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// Rejected by a server. Nothing was changed, and the same request fails again until something else changes.
    #[error("{message}")]
    Rejected {
        /// The gRPC code.
        code: Code,
        /// The text of the server or the transport.
        message: String,
    },

    /// No server accepted the request before the deadline. Nothing was changed: it is safe to repeat.
    #[error("request not accepted, nothing changed: {message}{}", outage_advice(.message))]
    Unavailable {
        /// The gRPC code.
        code: Code,
        /// The text of the server or the transport.
        message: String,
    },

    /// A scrub or an operation on the archive has started, but sent no result. It may be partly done, and is safe to
    /// repeat.
    #[error("operation interrupted: {reason}; repeat the operation{}", outage_advice(.reason))]
    Interrupted {
        /// The text of the server, or what the client has seen.
        reason: String,
    },

    /// The write was sent and its outcome is unknown: it may have been executed, or may still be. Read what it changes
    /// to find out, or repeat it with the same [key](crate::Client::with_idempotency_key).
    #[error("outcome unknown: {message}; it may have been executed, or may still be: check before you repeat it")]
    OutcomeUnknown {
        /// The gRPC code.
        code: Code,
        /// The text of the server or the transport.
        message: String,
    },

    /// The write was executed, but its response was lost, and was too large for the server to keep. Previous values and
    /// the results of reads are missing. `succeeded` is false if a transaction executed its `otherwise` branch.
    #[error("executed, response lost: revision {revision}; do not repeat the write, read the keys at that revision")]
    ResponseLost {
        /// The revision of the write.
        revision: i64,
        /// Whether the conditions of a transaction held.
        succeeded: bool,
    },

    /// The start revision of a watch was compacted. `compact_revision` is the oldest revision kept: read the range
    /// again, and watch from the revision of that read plus one.
    #[error(
        "{} (oldest revision kept: {compact_revision}); read the range anew and watch from there",
        Reason::Compacted.text()
    )]
    Compacted {
        /// The oldest revision kept.
        compact_revision: i64,
    },

    /// The server canceled a watch for a reason that holds on every endpoint.
    #[error("watch canceled by server: {reason}")]
    WatchCanceled {
        /// The server's text.
        reason: String,
    },

    /// The lease has expired or was revoked. Keys attached to it are deleted.
    #[error("{} (lease {id:016x} has expired or was revoked)", Reason::LeaseNotFound.text())]
    LeaseGone {
        /// The lease ID.
        id: i64,
    },

    /// No renewal of the lease was acknowledged in time, so it may expire at any moment. It is not renewed any more.
    #[error("lease not renewed in time: {id:016x}; stop what depends on it, because it is about to expire")]
    LeaseNotRenewed {
        /// The lease ID.
        id: i64,
    },

    /// An ordinary key is in the queue of a lock or an election, where it would stay ahead of all clients.
    #[error("lock blocked by an ordinary key: {key}; use another name for the lock or election, or move that key")]
    LockBlocked {
        /// The ordinary key.
        key: String,
    },

    /// The queue key of a lock or an election was deleted, alone or with its lease, or was detached from its lease.
    #[error("lock key deleted: {key}; acquire the lock again")]
    LockLost {
        /// The deleted key.
        key: String,
    },

    /// A value was read, but is not of the requested type.
    #[error("invalid value: {key}: {reason}")]
    InvalidValue {
        /// The key that has it.
        key: String,
        /// What is wrong with it.
        reason: String,
    },

    /// Other clients have written the key during each attempt of an [update](crate::Client::update).
    #[error("key changes too often: {key}; nothing was written, so repeat the update or give it a longer timeout")]
    Contended {
        /// The key of the update.
        key: String,
    },

    /// Invalid arguments; nothing was sent.
    #[error("{0}")]
    InvalidArgument(String),

    /// A snapshot arrived incomplete or corrupt. What was written so far must not be used.
    #[error("snapshot incomplete or corrupt: {0}; save another")]
    Snapshot(String),

    /// The caller's writer failed.
    #[error("write failed: {0}")]
    Write(std::sync::Arc<std::io::Error>),
}

/// Whether a failed request was executed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExecutionStatus {
    /// Certainly not executed, now or later.
    NotExecuted,
    /// It may have been executed, or may still be.
    Unknown,
    /// Certainly executed; only the response is missing.
    Executed,
}

impl Error {
    /// Whether the failed request may have been executed. For a linearizability checker, an operation with
    /// [`ExecutionStatus::Unknown`] never completes.
    #[must_use]
    pub fn execution_status(&self) -> ExecutionStatus {
        match self {
            Self::OutcomeUnknown { .. } | Self::Interrupted { .. } => ExecutionStatus::Unknown,
            Self::ResponseLost { .. } => ExecutionStatus::Executed,
            _ => ExecutionStatus::NotExecuted,
        }
    }

    /// The error of a repeated write, whose `earlier` attempt may have been executed. A lease that is gone settles
    /// that, because its keys are gone too.
    #[doc(hidden)]
    #[must_use]
    pub fn after(self, earlier: Option<Self>) -> Self {
        let is_certain = |error: &Self| error.execution_status() == ExecutionStatus::NotExecuted;
        match earlier {
            Some(earlier) if !is_certain(&earlier) && is_certain(&self) && self.code() != Some(Code::NotFound) => {
                earlier
            }
            _ => self,
        }
    }

    /// The gRPC code, if a server or the transport returned one.
    #[must_use]
    pub fn code(&self) -> Option<Code> {
        match self {
            Self::Rejected { code, .. } | Self::Unavailable { code, .. } | Self::OutcomeUnknown { code, .. } => {
                Some(*code)
            }
            Self::Interrupted { .. } => Some(Code::Unavailable),
            Self::Compacted { .. } => Some(Code::OutOfRange),
            Self::LockBlocked { .. } => Some(Code::FailedPrecondition),
            Self::LeaseGone { .. } | Self::LockLost { .. } => Some(Code::NotFound),
            Self::ResponseLost { .. }
            | Self::LeaseNotRenewed { .. }
            | Self::WatchCanceled { .. }
            | Self::InvalidValue { .. }
            | Self::Contended { .. }
            | Self::InvalidArgument(_)
            | Self::Snapshot(_)
            | Self::Write(_) => None,
        }
    }

    /// Why the request has failed, if the server or the transport gave a known reason. It is the same for etcd and for
    /// every version of Holdfast. Only [`Error::execution_status`] shows whether a write was executed.
    #[must_use]
    pub fn reason(&self) -> Option<Reason> {
        match self {
            Self::WatchCanceled { reason } => Reason::quoted_in(reason),
            other => Reason::from_text(&other.message()),
        }
    }

    /// The server's text verbatim, if there is one.
    #[must_use]
    pub fn message(&self) -> String {
        match self {
            Self::Rejected { message, .. }
            | Self::Unavailable { message, .. }
            | Self::Interrupted { reason: message }
            | Self::OutcomeUnknown { message, .. } => message.clone(),
            other => other.to_string(),
        }
    }
}

impl From<std::io::Error> for Error {
    fn from(error: std::io::Error) -> Self {
        Self::Write(std::sync::Arc::new(error))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::status_text::{NO_LOGIN, WAITING_STARTS};

    use super::*;
    use crate::NO_CONNECTION;

    #[test]
    fn errors_of_watches_and_leases_have_the_reason_of_the_server() {
        assert_eq!(Error::Compacted { compact_revision: 3 }.reason(), Some(Reason::Compacted));
        assert_eq!(Error::LeaseGone { id: 7 }.reason(), Some(Reason::LeaseNotFound));
        assert_eq!(Error::LeaseNotRenewed { id: 7 }.reason(), None);
        let reason = "rpc error: code = PermissionDenied desc = etcdserver: permission denied".to_owned();
        assert_eq!(Error::WatchCanceled { reason }.reason(), Some(Reason::PermissionDenied));
    }

    #[test]
    fn quorum_hint_requires_no_leader_error() {
        let text = |message: String| Error::Unavailable { code: Code::Unavailable, message }.to_string();
        assert!(text("etcdserver: no leader".to_owned()).ends_with("; check the quorum"));
        assert!(text(format!("{NO_CONNECTION}: a:1: refused")).ends_with("their members are up"));
        assert!(WAITING_STARTS.iter().all(|cause| !text(format!("etcdserver: {cause}")).contains("quorum")));
        let login = text(format!("{NO_CONNECTION}: {NO_LOGIN}: a:1: timeout"));
        assert!(login.ends_with("busy with other logins, or have no quorum"), "{login}");
        assert_eq!(text("timeout: a:1".to_owned()), "request not accepted, nothing changed: timeout: a:1");
    }
}

//! Which failed requests may be repeated, and when.
//!
//! A write without an idempotency key may be repeated only if it was certainly not executed. So every failure is first
//! classified by what it proves, independent of the request:
//!
//! ```text
//! FailureKind      proof                                               a read     a write
//! Rejected         a server processed and rejected the request         error      error
//! NotExecuted      never sent, or rejected before it was proposed      repeat     repeat, then Error::Unavailable
//! MaybeExecuted    anything else                                       repeat     Error::OutcomeUnknown
//! ```
//!
//! A write with a key is repeated like a read. Once one of its attempts may have been executed, only a success ends the
//! doubt: every other end is `Error::OutcomeUnknown`, because that attempt may still be committed.
//!
//! etcd's own client repeats a write only if there was no connection. Two more cases prove that nothing was proposed: a
//! member that reports that it is not the leader or has none, and a Holdfast status with the metadata key
//! [`NOT_PROPOSED`].

use std::time::Duration;

pub use holdfast_proto::metadata::{NOT_PROPOSED, RETRY_AFTER_MS};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::connection::connect::{NO_CONNECTION, NO_LOGIN, is_not_connected, not_connected};
use crate::{Error, rt};

/// Upper limit for the server's hint.
const RETRY_AFTER_MAX: Duration = Duration::from_secs(5);

/// Whether executing a request twice differs from executing it once.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RequestKind {
    /// A second execution changes nothing.
    Read,
    /// A second execution may change the state again.
    Write,
}

/// What a failure proves about the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// Not executed, and a repetition would fail too.
    Rejected,
    /// Not executed, and a repetition may succeed.
    NotExecuted,
    /// It may have been executed, or may still be.
    MaybeExecuted,
}

pub(crate) const OVERLOADED: &str = "etcdserver: too many requests";

/// Of a secondary, or of a cluster that is demoted or superseded.
pub(crate) const NOT_PRIMARY: &str = "holdfast: this cluster is not the primary";

/// Of a server that did not decode the request. This client's library has another text.
const REQUEST_TOO_LARGE: &str = "grpc: received message larger than max";

/// Error texts of rejections that last until an operator acts, even if the status has [`NOT_PROPOSED`].
const FINAL: &[&str] = &["holdfast: switched off", "holdfast: storage limit reached", REQUEST_TOO_LARGE];

/// Error texts of servers that had not proposed the request. All concern leadership or load.
const NOT_EXECUTED: &[&str] = &[
    NO_CONNECTION,
    "there is no address available",
    "etcdserver: no leader",
    "etcdserver: not leader",
    "etcdserver: not primary",
    OVERLOADED,
    "lease: not a primary lessor",
    "etcdserver: rpc not supported for learner",
    // The generated client's text when the channel did not accept the request.
    "Service was not ready",
];

/// Error texts, with any code, of servers that stopped waiting for a proposal which may still be committed.
const MAYBE_EXECUTED: &[&str] = &[
    "etcdserver: request timed out",
    "etcdserver: leader changed",
    "etcdserver: server stopped",
    "etcdserver: request cancelled",
];

/// hyper's text for a request that was still waiting for a connection when that closed. A request that was sent fails
/// with another text.
const NEVER_SENT: &str = "operation was canceled";

/// Whether the local HTTP/2 library returned the request unsent. A status from a server has no source.
fn was_never_sent(status: &Status) -> bool {
    status.message() == NEVER_SENT && std::error::Error::source(status).is_some()
}

/// Whether the attempt cost no server anything. A failed login or probe did.
pub(crate) fn is_unsent(status: &Status) -> bool {
    let has_cost = status.message().contains(NO_LOGIN) || status.metadata().contains_key(PROBE_SENT);
    was_never_sent(status) || is_not_connected(status) && !has_cost
}

/// Marks the result of [`after_failed_probe`]. Never sent.
const PROBE_SENT: &str = "probe-sent";

/// The status of a request that was not sent, because the probe of its server failed.
pub(crate) fn after_failed_probe(failure: &Status) -> Status {
    let mut status = not_connected(failure.message());
    if !is_unsent(failure) {
        status.metadata_mut().insert(PROBE_SENT, MetadataValue::from_static("true"));
    }
    status
}

/// Whether a server rejected the request because of load.
pub(crate) fn is_overload(status: &Status) -> bool {
    status.message().starts_with(OVERLOADED)
}

/// Whether only the primary serves the request, and this cluster is not the primary.
#[must_use]
pub fn is_not_primary(status: &Status) -> bool {
    status.message().starts_with(NOT_PRIMARY)
}

/// Whether the time of the attempt has run out, here or on the server.
pub(crate) fn is_timeout(status: &Status) -> bool {
    matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled)
}

/// Whether the response exceeds a limit of gRPC. The endpoint works, and a repetition fails too.
pub(crate) fn is_size_error(status: &Status) -> bool {
    status.message().contains("message length too large")
}

/// The status of a request that the client did not send.
pub(crate) fn not_sent(code: Code, message: impl Into<String>) -> Status {
    let mut status = Status::new(code, message);
    status.metadata_mut().insert(NOT_PROPOSED, MetadataValue::from_static("true"));
    status
}

/// Classifies a failure.
#[must_use]
pub fn classify(status: &Status) -> FailureKind {
    let text = status.message();
    if was_never_sent(status) {
        return FailureKind::NotExecuted;
    }
    // The code is `Unavailable` while a switch may be under way.
    let is_secondary = is_not_primary(status) && status.code() == Code::FailedPrecondition;
    if is_secondary || FINAL.iter().any(|known| text.starts_with(known)) {
        return FailureKind::Rejected;
    }
    if status.metadata().contains_key(NOT_PROPOSED) || NOT_EXECUTED.iter().any(|known| text.starts_with(known)) {
        return FailureKind::NotExecuted;
    }
    if MAYBE_EXECUTED.iter().any(|known| text.starts_with(known)) {
        return FailureKind::MaybeExecuted;
    }
    match status.code() {
        // Any other unknown text with this code proves nothing; this one is a rejected membership change.
        Code::Unavailable if text == "etcdserver: unhealthy cluster" => FailureKind::Rejected,
        Code::InvalidArgument
        | Code::NotFound
        | Code::AlreadyExists
        | Code::FailedPrecondition
        | Code::PermissionDenied
        | Code::Unauthenticated
        | Code::Unimplemented => FailureKind::Rejected,
        // Client libraries use these codes too, for example for a response too large to decode after the request was
        // executed. So only a server's own text counts as an answer.
        Code::OutOfRange | Code::ResourceExhausted | Code::DataLoss | Code::Unknown | Code::Internal
            if is_server_text(text) =>
        {
            FailureKind::Rejected
        }
        _ => FailureKind::MaybeExecuted,
    }
}

/// Whether the endpoint or its connection failed, not the request. The connection is then not used again.
#[must_use]
pub fn is_transport_error(status: &Status) -> bool {
    let broken = matches!(status.code(), Code::Unavailable | Code::Unknown | Code::Internal | Code::Cancelled);
    broken && !is_server_text(status.message()) && !status.metadata().contains_key(NOT_PROPOSED)
}

/// Whether the failure shows that the known leader may have changed.
#[must_use]
pub fn is_leadership_error(status: &Status) -> bool {
    ["no leader", "not leader", "leader changed", "not primary", "primary lessor", "leader failure"]
        .iter()
        .any(|words| status.message().contains(words))
}

/// The error for a request that is not repeated.
#[must_use]
pub fn into_error(request: RequestKind, status: &Status) -> Error {
    let (code, message) = (status.code(), status.message().to_owned());
    match (classify(status), request) {
        (FailureKind::Rejected, _) => Error::Rejected { code, message },
        (FailureKind::NotExecuted, _) | (FailureKind::MaybeExecuted, RequestKind::Read) => {
            Error::Unavailable { code, message }
        }
        (FailureKind::MaybeExecuted, RequestKind::Write) => Error::OutcomeUnknown { code, message },
    }
}

/// Whether a request without an idempotency key may be repeated.
#[must_use]
pub fn can_retry(request: RequestKind, kind: FailureKind) -> bool {
    match kind {
        FailureKind::Rejected => false,
        FailureKind::NotExecuted => true,
        FailureKind::MaybeExecuted => request == RequestKind::Read,
    }
}

/// Whether a server sent the text, not the local library.
pub(crate) fn is_server_text(text: &str) -> bool {
    ["etcdserver:", "etcdserver/", "holdfast:", "auth:", "mvcc:", "lease:", "election:", "mutex:", "\"leader\" field"]
        .iter()
        .any(|prefix| text.starts_with(prefix))
}

/// Exponential backoff with full jitter, so that clients which failed together do not retry together.
#[derive(Clone, Debug)]
pub(crate) struct Backoff {
    next: Duration,
    max: Duration,
}

impl Backoff {
    const FIRST: Duration = Duration::from_millis(20);

    pub(crate) fn new(max: Duration) -> Self {
        Self { next: Self::FIRST, max }
    }

    pub(crate) fn reset(&mut self) {
        self.next = Self::FIRST;
    }

    /// The next delay: between zero and a bound that doubles.
    pub(crate) fn step(&mut self) -> Duration {
        let full = self.next;
        self.next = (full * 2).min(self.max);
        full.mul_f64(rt::random_fraction())
    }
}

/// The delay that the server requested.
pub(crate) fn retry_after(status: &Status) -> Duration {
    let hint = status.metadata().get(RETRY_AFTER_MS).and_then(|value| value.to_str().ok());
    let hint = hint.and_then(|text| text.parse().ok()).map_or(Duration::ZERO, Duration::from_millis);
    hint.min(RETRY_AFTER_MAX)
}

#[cfg(test)]
mod tests;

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
use holdfast_proto::reason::{Cause, Origin, Reason, was_never_sent};
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::connection::connect::{is_not_connected, not_connected};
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

/// What a reason proves, whatever the code is. `None` if that depends on the status.
fn proof_of(reason: Reason) -> Option<FailureKind> {
    match reason {
        // These last until an operator acts, or the server did not decode the request.
        Reason::SwitchedOff | Reason::StorageLimit | Reason::MessageTooLarge => Some(FailureKind::Rejected),
        // The request was not sent.
        Reason::NoConnection | Reason::NoTimeToConnect | Reason::NoAddress | Reason::ChannelNotReady => {
            Some(FailureKind::NotExecuted)
        }
        // The server has not proposed the request, because of leadership or load.
        Reason::NoLeader
        | Reason::NotLeader
        | Reason::EtcdNotPrimary
        | Reason::NotPrimaryLessor
        | Reason::RejectedByLearner
        | Reason::TooManyRequests => Some(FailureKind::NotExecuted),
        // The server has stopped waiting for a proposal that may still be committed.
        Reason::TimedOut
        | Reason::OutcomeUnknown
        | Reason::LeaderChanged
        | Reason::Stopped
        | Reason::RequestCanceled => Some(FailureKind::MaybeExecuted),
        _ => None,
    }
}

/// Whether the attempt cost no server anything. A failed login or probe did.
pub(crate) fn is_unsent(status: &Status) -> bool {
    let has_cost = Cause::LoginUnfinished.is_in(status.message()) || status.metadata().contains_key(PROBE_SENT);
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
    Reason::of(status) == Some(Reason::TooManyRequests)
}

/// Whether only the primary serves the request, and this cluster is not the primary.
#[must_use]
pub fn is_not_primary(status: &Status) -> bool {
    Reason::of(status) == Some(Reason::NotPrimary)
}

/// Whether the time of the attempt has run out, here or on the server.
pub(crate) fn is_timeout(status: &Status) -> bool {
    matches!(status.code(), Code::DeadlineExceeded | Code::Cancelled)
}

/// Whether the response exceeds a limit of gRPC. The endpoint works, and a repetition fails too.
pub(crate) fn is_size_error(status: &Status) -> bool {
    Cause::MessageOverLimit.is_in(status.message())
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
    if was_never_sent(status) {
        return FailureKind::NotExecuted;
    }
    let reason = Reason::of(status);
    let proof = reason.and_then(proof_of);
    // The code is `Unavailable` while a switch may be under way.
    let is_secondary = reason == Some(Reason::NotPrimary) && status.code() == Code::FailedPrecondition;
    if is_secondary || proof == Some(FailureKind::Rejected) {
        return FailureKind::Rejected;
    }
    if status.metadata().contains_key(NOT_PROPOSED) {
        return FailureKind::NotExecuted;
    }
    if let Some(kind) = proof {
        return kind;
    }
    match status.code() {
        // A rejected membership change. Any other failure with this code proves nothing.
        Code::Unavailable if Reason::UnhealthyCluster.is_whole_text(status.message()) => FailureKind::Rejected,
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
            if is_server_text(status.message()) =>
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
    Cause::LeaderMayHaveChanged.is_in(status.message())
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
    matches!(Origin::of(text), Origin::Holdfast | Origin::Etcd | Origin::EtcdPackage)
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

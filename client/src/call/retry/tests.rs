//! The rules of `retry`, as a table.

use super::*;

/// Code, text and kind: one line for each failure seen in practice.
const TABLE: &[(Code, &str, FailureKind)] = &[
    // Never sent.
    (
        Code::Unavailable,
        "there is no connection available: transport error: tcp connect error",
        FailureKind::NotExecuted,
    ),
    (Code::Unavailable, "there is no connection available: no time left to reach a:1", FailureKind::NotExecuted),
    (Code::Unavailable, "there is no address available", FailureKind::NotExecuted),
    (Code::Unknown, "Service was not ready: transport error", FailureKind::NotExecuted),
    // Rejected before it was proposed.
    (Code::Unavailable, "etcdserver: no leader", FailureKind::NotExecuted),
    (Code::FailedPrecondition, "etcdserver: not leader", FailureKind::NotExecuted),
    (Code::ResourceExhausted, "etcdserver: too many requests", FailureKind::NotExecuted),
    (Code::FailedPrecondition, "lease: not a primary lessor", FailureKind::NotExecuted),
    (Code::Unavailable, "etcdserver: rpc not supported for learner", FailureKind::NotExecuted),
    // May have been proposed; the server stopped waiting.
    (Code::Unavailable, "etcdserver: request timed out", FailureKind::MaybeExecuted),
    (
        Code::Unavailable,
        "etcdserver: request timed out, possibly due to previous leader failure",
        FailureKind::MaybeExecuted,
    ),
    (Code::Unavailable, "etcdserver: request timed out, possibly due to connection lost", FailureKind::MaybeExecuted),
    (Code::Unavailable, "etcdserver: leader changed", FailureKind::MaybeExecuted),
    (Code::Unavailable, "etcdserver: server stopped", FailureKind::MaybeExecuted),
    (Code::DeadlineExceeded, "context deadline exceeded", FailureKind::MaybeExecuted),
    (Code::Unknown, "context deadline exceeded", FailureKind::MaybeExecuted),
    (Code::Cancelled, "request timeout: a:1", FailureKind::MaybeExecuted),
    // The connection broke during the request.
    (Code::Unknown, "transport error", FailureKind::MaybeExecuted),
    (Code::Unavailable, "error reading a body from connection", FailureKind::MaybeExecuted),
    (Code::Internal, "h2 protocol error: http2 error", FailureKind::MaybeExecuted),
    // The request was executed, and then the answer could not be decoded.
    (
        Code::OutOfRange,
        "Error, decoded message length too large: found 9 bytes, the limit is: 4",
        FailureKind::MaybeExecuted,
    ),
    (Code::Internal, "failed to decode Protobuf message", FailureKind::MaybeExecuted),
    // An unknown text about availability proves nothing.
    (Code::Unavailable, "etcdserver: something new", FailureKind::MaybeExecuted),
    // Processed and rejected.
    (Code::InvalidArgument, "etcdserver: key is not provided", FailureKind::Rejected),
    (Code::NotFound, "etcdserver: requested lease not found", FailureKind::Rejected),
    (Code::OutOfRange, "etcdserver: mvcc: required revision has been compacted", FailureKind::Rejected),
    (Code::ResourceExhausted, "etcdserver: mvcc: database space exceeded", FailureKind::Rejected),
    (Code::DataLoss, "etcdserver: corrupt cluster", FailureKind::Rejected),
    (Code::Unavailable, "etcdserver: unhealthy cluster", FailureKind::Rejected),
    (Code::Unknown, "etcdserver: re-configuration failed due to not enough started members", FailureKind::Rejected),
    (Code::PermissionDenied, "etcdserver: permission denied", FailureKind::Rejected),
    (Code::Unimplemented, "unknown service holdfast.v1.Topology", FailureKind::Rejected),
];

#[test]
fn known_errors_are_classified() {
    for &(code, text, kind) in TABLE {
        assert_eq!(classify(&Status::new(code, text)), kind, "{code:?} {text:?}");
    }
}

#[test]
fn reason_in_the_metadata_proves_the_same_as_the_text() {
    for &(code, text, kind) in TABLE {
        let Some(reason) = Reason::from_text(text) else { continue };
        assert_eq!(classify(&reason.attach_to(Status::new(code, text))), kind, "{code:?} {text:?}");
    }
}

#[test]
fn lasting_rejection_is_final_although_it_was_not_proposed() {
    for text in ["holdfast: switched off: writes", "holdfast: storage limit reached: 10 keys"] {
        assert_eq!(classify(&not_sent(Code::FailedPrecondition, text)), FailureKind::Rejected, "{text:?}");
    }
}

/// An error with hyper's text.
#[derive(Debug)]
struct Canceled;

impl std::error::Error for Canceled {}

impl std::fmt::Display for Canceled {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("operation was canceled")
    }
}

#[test]
fn request_unsent_on_closed_connection_is_not_executed() {
    assert_eq!(classify(&Status::from_error(Box::new(Canceled))), FailureKind::NotExecuted);
    // The same text from a server proves nothing.
    assert_eq!(classify(&Status::new(Code::Unknown, "operation was canceled")), FailureKind::MaybeExecuted);
    assert_eq!(classify(&Status::new(Code::Cancelled, "operation was canceled")), FailureKind::MaybeExecuted);
}

#[test]
fn write_is_retried_only_if_not_executed() {
    for &(code, text, kind) in TABLE {
        let status = Status::new(code, text);
        assert_eq!(can_retry(RequestKind::Write, kind), kind == FailureKind::NotExecuted, "{text:?}");
        assert_eq!(can_retry(RequestKind::Read, kind), kind != FailureKind::Rejected, "{text:?}");
        let unknown = matches!(into_error(RequestKind::Write, &status), Error::OutcomeUnknown { .. });
        assert_eq!(unknown, kind == FailureKind::MaybeExecuted, "{text:?}");
        assert!(
            !matches!(into_error(RequestKind::Read, &status), Error::OutcomeUnknown { .. }),
            "a read has no outcome: {text:?}"
        );
    }
}

#[test]
fn error_keeps_code_and_message() {
    let error = into_error(RequestKind::Write, &Status::not_found("etcdserver: requested lease not found"));
    assert_eq!(error.code(), Some(Code::NotFound));
    assert_eq!(error.message(), "etcdserver: requested lease not found");
    assert_eq!(error.to_string(), "etcdserver: requested lease not found");
}

#[test]
fn not_proposed_metadata_allows_retry() {
    let mut status = Status::unavailable("holdfast: draining");
    assert_eq!(classify(&status), FailureKind::MaybeExecuted);
    status.metadata_mut().insert(NOT_PROPOSED, MetadataValue::from_static("1"));
    status.metadata_mut().insert(RETRY_AFTER_MS, MetadataValue::from_static("250"));
    assert_eq!(classify(&status), FailureKind::NotExecuted);
    assert_eq!(retry_after(&status), Duration::from_millis(250));
    assert!(!is_transport_error(&status), "the connection is fine");
}

#[test]
fn retry_after_hint_is_bounded() {
    let mut status = Status::resource_exhausted("etcdserver: too many requests");
    assert_eq!(retry_after(&status), Duration::ZERO);
    status.metadata_mut().insert(RETRY_AFTER_MS, MetadataValue::from_static("99999999"));
    assert_eq!(retry_after(&status), RETRY_AFTER_MAX);
    status.metadata_mut().insert(RETRY_AFTER_MS, MetadataValue::from_static("soon"));
    assert_eq!(retry_after(&status), Duration::ZERO);
}

#[test]
fn backoff_grows_to_its_bound_and_jitters() {
    let max = Duration::from_secs(1);
    let mut backoff = Backoff::new(max);
    let mut bound = Backoff::FIRST;
    for _ in 0..20 {
        let waits: Vec<_> = (0..100).map(|_| backoff.clone().step()).collect();
        assert!(waits.iter().all(|wait| *wait <= bound), "{waits:?} exceed {bound:?}");
        assert!(waits.iter().any(|wait| *wait < bound / 10) && waits.iter().any(|wait| *wait > bound * 9 / 10));
        backoff.step();
        bound = (bound * 2).min(max);
    }
    backoff.reset();
    assert!(backoff.step() <= Backoff::FIRST);
}

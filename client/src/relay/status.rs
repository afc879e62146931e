//! The status that a caller gets for a failure.
//!
//! ```text
//! failure                          status
//! an error of a member             the same code, text and metadata: etcd's clients match on them
//! not executed, no leader          Unavailable, with etcd's text for that
//! not executed, no member answers  Unavailable, with the last failure
//! a write may have been executed   DataLoss, with etcd's text for a lost connection
//! ```
//!
//! A member reports an unknown outcome as `Unavailable`. The Node.js client repeats a write after that code, and after
//! six others. Of the remaining codes, only `DataLoss` does not claim that nothing was executed.

use holdfast_proto::metadata::{DETAIL, NOT_PROPOSED};
use holdfast_proto::reason::Cause;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use super::codec::end_to_end;
use crate::auth::TOKEN_REASONS;
use crate::retry::{self, FailureKind};
use crate::{Error, ExecutionStatus, Reason};

/// gRPC libraries reject a status of over 8 KiB.
const DETAIL_BYTES_MAX: usize = 1024;

/// Whether another attempt may succeed.
#[must_use]
pub fn is_passing(failure: &Status) -> bool {
    retry::classify(failure) != FailureKind::Rejected && !retry::is_size_error(failure)
}

/// Whether the caller must log in again. `text` may quote the error, as the cancellation of a watch does.
#[must_use]
pub fn is_token_error(text: &str) -> bool {
    TOKEN_REASONS.iter().any(|reason| reason.quote_in(text).is_some())
}

/// The status of a write that may have been executed.
#[must_use]
pub fn outcome_unknown(detail: &str) -> Status {
    let reason = Reason::OutcomeUnknown;
    with_detail(reason.attach_to(Status::data_loss(reason.text())), detail)
}

/// Whether [`outcome_unknown`] has made the status.
#[must_use]
pub fn is_outcome_unknown(status: &Status) -> bool {
    status.code() == Code::DataLoss && Reason::of(status) == Some(Reason::OutcomeUnknown)
}

/// Marks the status of a call that has changed nothing.
#[must_use]
pub fn not_executed(mut status: Status) -> Status {
    status.metadata_mut().insert(NOT_PROPOSED, MetadataValue::from_static("true"));
    status
}

/// The status for the last failure of a call that has changed nothing.
#[must_use]
pub fn for_caller(failure: &Status) -> Status {
    let text = failure.message();
    if !is_passing(failure) || retry::is_server_text(text) {
        return as_sent(failure);
    }
    if Cause::Error(Reason::NoLeader).is_in(text) {
        return not_executed(with_detail(Reason::NoLeader.to_status(), text));
    }
    not_executed(Status::unavailable(format!("holdfast: no member answers: {text}")))
}

/// The status for the error of a call. `failures` are those of its attempts, with the metadata that `error` lacks.
pub(super) fn from_error(error: &Error, failures: &[Status]) -> Status {
    let text = error.message();
    if error.execution_status() != ExecutionStatus::NotExecuted {
        return outcome_unknown(&text);
    }
    let code = error.code().unwrap_or(Code::InvalidArgument);
    let is_from_member = matches!(error, Error::Rejected { .. }) || retry::is_server_text(&text);
    let is_same = |failure: &&Status| match Reason::from_text(&text) {
        Some(reason) => Reason::from_text(failure.message()) == Some(reason),
        None => failure.code() == code,
    };
    match failures.iter().rfind(is_same).filter(|_| is_from_member) {
        Some(failure) => as_sent(failure),
        None if matches!(error, Error::Rejected { .. }) => Status::new(code, text),
        None => for_caller(&retry::not_sent(code, text)),
    }
}

/// Removes the detail that the connector has appended to the text.
fn as_sent(failure: &Status) -> Status {
    let detail = failure.metadata().get(DETAIL).and_then(|detail| detail.to_str().ok());
    let bare = detail.and_then(|detail| failure.message().strip_suffix(detail)?.strip_suffix(": "));
    let (text, details) = (bare.unwrap_or(failure.message()), failure.details().to_vec());
    Status::with_details_and_metadata(failure.code(), text, details.into(), end_to_end(failure.metadata()))
}

fn with_detail(mut status: Status, detail: &str) -> Status {
    let printable = |letter: char| if letter.is_ascii_graphic() { letter } else { ' ' };
    let detail: String = detail.chars().map(printable).take(DETAIL_BYTES_MAX).collect();
    if let Ok(detail) = detail.trim().parse() {
        status.metadata_mut().insert(DETAIL, detail);
    }
    status
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::retry::RequestKind;

    fn of_write(failure: Status) -> Status {
        from_error(&retry::into_error(RequestKind::Write, &failure), &[Status::unknown("an earlier one"), failure])
    }

    #[test]
    fn error_of_a_member_keeps_code_text_and_metadata() {
        let appended = Status::resource_exhausted(format!("{}: 100% used", Reason::NoSpace.text()));
        let status = of_write(with_detail(Reason::NoSpace.attach_to(appended), "100% used"));
        assert_eq!((status.code(), status.message()), (Code::ResourceExhausted, Reason::NoSpace.text()));
        assert_eq!(status.metadata().get(DETAIL).unwrap(), "100% used");
    }

    #[test]
    fn unknown_outcome_has_a_code_that_clients_do_not_repeat() {
        for failure in [Reason::TimedOut.to_status(), Status::unknown("connection reset\n\u{e9}")] {
            let status = of_write(failure);
            assert!(is_outcome_unknown(&status) && status.metadata().contains_key(DETAIL), "{status:?}");
            assert_eq!(retry::classify(&status), FailureKind::MaybeExecuted);
        }
    }

    #[test]
    fn expired_token_after_an_attempt_in_doubt_is_an_unknown_outcome() {
        let expired = Reason::InvalidAuthToken.to_status();
        let message = format!("connection reset; then: {}", expired.message());
        let status = from_error(&Error::OutcomeUnknown { code: Code::Unknown, message }, &[expired]);
        assert!(is_outcome_unknown(&status) && !is_token_error(status.message()), "{status:?}");
    }

    #[test]
    fn missing_quorum_is_reported_with_the_text_of_etcd() {
        let message = "request timeout: a:1; no leader known to b:1".to_owned();
        let status = from_error(&Error::Unavailable { code: Code::DeadlineExceeded, message }, &[]);
        assert_eq!((status.code(), status.message()), (Code::Unavailable, Reason::NoLeader.text()));
        let unreachable = of_write(crate::not_connected("a:1: refused"));
        assert!(unreachable.message().starts_with("holdfast: no member answers"), "{unreachable:?}");
        assert_eq!([status, unreachable].map(|it| retry::classify(&it)), [FailureKind::NotExecuted; 2]);
    }
}

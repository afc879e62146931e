//! Calls with a timeout, and the classification of their errors.

use std::future::Future;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_client::retry::{FailureKind, classify};
use tonic::{Response, Status};

pub const CALL_TIMEOUT: Duration = Duration::from_secs(3);

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CallResult<T> {
    Ok(T),
    /// Certainly did not happen, and will not.
    Failed(String),
    /// May have happened, may still happen, or may never happen.
    Unknown(String),
    /// Wrong under any fault.
    Unexpected(String),
}

impl<T> CallResult<T> {
    pub fn map<U>(self, read: impl FnOnce(T) -> U) -> CallResult<U> {
        self.and_then(|answer| CallResult::Ok(read(answer)))
    }

    pub fn and_then<U>(self, read: impl FnOnce(T) -> CallResult<U>) -> CallResult<U> {
        match self {
            Self::Ok(answer) => read(answer),
            Self::Failed(why) => CallResult::Failed(why),
            Self::Unknown(why) => CallResult::Unknown(why),
            Self::Unexpected(what) => CallResult::Unexpected(what),
        }
    }

    pub fn ok(self) -> Option<T> {
        match self {
            Self::Ok(answer) => Some(answer),
            Self::Failed(_) | Self::Unknown(_) | Self::Unexpected(_) => None,
        }
    }
}

/// With [`CALL_TIMEOUT`] as timeout.
pub async fn await_response<T>(call: impl Future<Output = Result<Response<T>, Status>>) -> CallResult<T> {
    await_response_within(CALL_TIMEOUT, call).await
}

pub async fn await_response_within<T>(
    limit: Duration,
    call: impl Future<Output = Result<Response<T>, Status>>,
) -> CallResult<T> {
    match rt::timeout(limit, call).await {
        Ok(Ok(response)) => CallResult::Ok(response.into_inner()),
        Ok(Err(status)) => from_status(&status),
        Err(_) => CallResult::Unknown(format!("timeout after {limit:?}")),
    }
}

pub fn from_status<T>(status: &Status) -> CallResult<T> {
    let why = format!("{:?}: {}", status.code(), status.message());
    match classify(status) {
        FailureKind::Rejected | FailureKind::NotExecuted => CallResult::Failed(why),
        FailureKind::MaybeExecuted if never_connected(status) => CallResult::Failed(why),
        FailureKind::MaybeExecuted => CallResult::Unknown(why),
    }
}

/// Then nothing was sent.
fn never_connected(status: &Status) -> bool {
    let mut cause = std::error::Error::source(status);
    while let Some(error) = cause {
        if let Some(io) = error.downcast_ref::<std::io::Error>() {
            return io.kind() == std::io::ErrorKind::ConnectionRefused;
        }
        cause = error.source();
    }
    false
}

#[cfg(test)]
mod tests {
    use tonic::Code;

    use super::*;

    fn classify(code: Code, text: &str) -> &'static str {
        match from_status::<()>(&Status::new(code, text)) {
            CallResult::Ok(()) => "ok",
            CallResult::Failed(_) => "failed",
            CallResult::Unknown(_) => "unknown",
            CallResult::Unexpected(_) => "strange",
        }
    }

    #[test]
    fn only_unexecuted_calls_count_as_failed() {
        assert_eq!(classify(Code::FailedPrecondition, "holdfast: fencing token rejected"), "failed");
        assert_eq!(classify(Code::Unavailable, "etcdserver: no leader"), "failed");
        assert_eq!(classify(Code::Unavailable, "etcdserver: leader changed"), "unknown");
        assert_eq!(
            classify(Code::Unavailable, "etcdserver: request timed out, possibly due to connection lost"),
            "unknown"
        );
        assert_eq!(classify(Code::Unavailable, "transport error"), "unknown");
        assert_eq!(classify(Code::DeadlineExceeded, "etcdserver: request timed out"), "unknown");
        assert_eq!(classify(Code::Unknown, "h2 protocol error"), "unknown");
    }
}

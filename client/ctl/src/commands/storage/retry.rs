//! Repeats a step of a long command while the cluster is overloaded or does not answer.

use std::time::{Duration, Instant};

use holdfast_client::Error;

use crate::failure::warn;
use crate::output::go;

/// In addition to the client's own backoff within each call.
pub(super) const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Repeats `call` until it succeeds or is rejected. The timeout counts from the first failure, because a call may take
/// longer.
pub(super) async fn repeat<T>(timeout: Duration, mut call: impl AsyncFnMut() -> Result<T, Error>) -> Result<T, Error> {
    let mut first_failure = None;
    loop {
        match call().await {
            Err(error) if is_transient(&error) => {
                if first_failure.is_none() {
                    warn(&format!("{}; repeating for up to {}", error.message(), go::duration(timeout)));
                }
                if first_failure.get_or_insert_with(Instant::now).elapsed() >= timeout {
                    return Err(error);
                }
            }
            result => return result,
        }
        tokio::time::sleep(RETRY_INTERVAL).await;
    }
}

pub(super) fn is_transient(error: &Error) -> bool {
    matches!(error, Error::Unavailable { .. } | Error::OutcomeUnknown { .. } | Error::Interrupted { .. })
}

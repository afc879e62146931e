//! Operations that stream their progress and then their result: scrubs, and operations on the archive.

use std::time::Duration;

use tonic::{Status, Streaming};

use crate::retry::{self, RequestKind};
use crate::{Error, rt};

/// The next message of an operation that has not sent its result yet.
pub async fn next_message<T>(messages: &mut Streaming<T>, timeout: Duration) -> Result<T, Error> {
    let message = rt::timeout(timeout, messages.message()).await.map_err(|_| interrupted("no progress"))?;
    message.map_err(|status| stream_error(&status))?.ok_or_else(|| interrupted("no result"))
}

fn stream_error(status: &Status) -> Error {
    match retry::into_error(RequestKind::Read, status) {
        Error::Unavailable { message, .. } if retry::is_server_text(&message) => interrupted(&message),
        Error::Unavailable { message, .. } => interrupted(&format!("connection to the member lost ({message})")),
        rejected => rejected,
    }
}

/// The error of an operation that has ended without its result.
pub fn interrupted(why: &str) -> Error {
    Error::Interrupted { reason: why.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// An interrupted prune, for example, has deleted objects.
    #[test]
    fn interruption_names_its_cause_and_does_not_claim_that_nothing_changed() {
        assert_eq!(interrupted("no result").execution_status(), crate::ExecutionStatus::Unknown);
        let text = |cause| stream_error(&Status::unavailable(cause)).to_string();
        assert_eq!(
            text("http2 error"),
            "operation interrupted: connection to the member lost (http2 error); repeat the operation"
        );
        assert_eq!(
            text("etcdserver: leader changed"),
            "operation interrupted: etcdserver: leader changed; repeat the operation"
        );
    }
}

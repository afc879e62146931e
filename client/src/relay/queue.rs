//! Waits in the queue of a lock or an election for a caller that renews its lease itself.

use std::time::Duration;

use holdfast_proto::etcdserverpb::ResponseHeader;
use tonic::Status;

use super::{Caller, status};
use crate::auth::TOKEN_REASONS;
use crate::coordination::lock_queue::queue_prefix;
use crate::coordination::queue_place::QueuePlace;
use crate::{Error, Reason, rt};

/// A wait that is shorter does not check the waiter's own key, which ends with its lease. Also between two checks.
const OWN_KEY_DELAY: Duration = Duration::from_secs(1);
/// How long that key is watched before it is read again, which counts as a use of the caller's token.
const OWN_KEY_WATCH_TIME: Duration = Duration::from_secs(20);

impl Caller {
    /// Waits until `key`, with the create revision `created`, is the oldest key of the queue `name`. Returns the header
    /// of the read that shows it. The wait outlasts any outage.
    ///
    /// # Errors
    /// Those of a member's Lock service.
    pub async fn wait_until_first(&self, name: &[u8], key: &[u8], created: i64) -> Result<ResponseHeader, Status> {
        let place = QueuePlace { client: &self.client, queue: &queue_prefix(name), key, created };
        let waited = tokio::select! {
            biased;
            waited = place.wait_until_first() => waited,
            error = self.wait_until_lost(&place) => Err(error),
        };
        waited.map_err(|error| to_status(&error))
    }

    async fn wait_until_lost(&self, place: &QueuePlace<'_>) -> Error {
        loop {
            rt::sleep(OWN_KEY_DELAY).await;
            self.record_token_use();
            let mut answer = match place.client.get(place.key).keys_only().await {
                Ok(answer) => answer,
                Err(Error::Unavailable { .. }) => continue,
                Err(error) => return error,
            };
            let Some(own) = answer.kvs.pop().filter(|kv| kv.create_revision == place.created) else {
                return place.lost();
            };
            let deleted = place.wait_until_deleted(own, answer.header.unwrap_or_default().revision + 1);
            let _next_read_decides = rt::timeout(OWN_KEY_WATCH_TIME, deleted).await;
        }
    }
}

fn to_status(error: &Error) -> Status {
    match (error, error.reason()) {
        (Error::LockLost { .. }, _) => Reason::SessionExpired.to_status(),
        // Clients compare the whole text of these, and log in again.
        (_, Some(reason)) if TOKEN_REASONS.contains(&reason) || reason == Reason::PermissionDenied => {
            reason.to_status()
        }
        (Error::LockBlocked { .. } | Error::WatchCanceled { .. }, _) => {
            Status::failed_precondition(format!("holdfast: {error}"))
        }
        _ => status::from_error(error, &[]),
    }
}

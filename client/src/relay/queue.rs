//! Waits in the queue of a lock or an election for a caller that renews its lease itself.

use std::time::Duration;

use holdfast_proto::etcdserverpb::ResponseHeader;
use tonic::Status;

use super::{Caller, status};
use crate::coordination::lock_queue::queue_prefix;
use crate::coordination::queue_place::QueuePlace;
use crate::{Error, Reason, rt};

/// Between two reads of the waiter's own key, which ends with its lease.
const OWN_KEY_INTERVAL: Duration = Duration::from_secs(1);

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
            error = wait_until_lost(&place) => Err(error),
        };
        waited.map_err(|error| to_status(&error))
    }
}

async fn wait_until_lost(place: &QueuePlace<'_>) -> Error {
    loop {
        rt::sleep(OWN_KEY_INTERVAL).await;
        match place.client.get(place.key).keys_only().await {
            Ok(answer) if !place.is_in(&answer.kvs) => return place.lost(),
            Ok(_) | Err(Error::Unavailable { .. }) => {}
            Err(error) => return error,
        }
    }
}

fn to_status(error: &Error) -> Status {
    let text = error.message();
    let quoted = [Reason::InvalidAuthToken, Reason::OldAuthRevision, Reason::UserEmpty, Reason::PermissionDenied];
    match (error, quoted.into_iter().find(|reason| reason.quote_in(&text).is_some())) {
        (Error::LockLost { .. }, _) => Reason::SessionExpired.to_status(),
        (Error::LockBlocked { .. }, _) => Status::failed_precondition(format!("holdfast: {text}")),
        (_, Some(reason)) => reason.to_status(),
        (Error::WatchCanceled { .. }, None) => Status::failed_precondition(format!("holdfast: {text}")),
        (_, None) => status::from_error(error, &[]),
    }
}

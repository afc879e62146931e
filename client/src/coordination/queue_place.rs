//! The place of a key in the queue of a lock or an election, and the wait until it is the first. It knows no lease, so
//! the relay can wait for a caller that renews its own.

use futures::StreamExt as _;
use holdfast_proto::etcdserverpb::{RangeResponse, ResponseHeader};
use holdfast_proto::mvccpb::KeyValue;
use holdfast_proto::reason::Cause;

use crate::coordination::lock_queue::{RETRY_INTERVAL, require_queue_key};
use crate::{Client, Error, Order, SortBy, Update, rt};

/// How many keys ahead of it a waiter checks for ordinary ones.
const CHECKED_KEYS_MAX: i64 = 1000;

pub(crate) struct QueuePlace<'a> {
    pub(crate) client: &'a Client,
    /// The prefix of the queue's keys.
    pub(crate) queue: &'a [u8],
    pub(crate) key: &'a [u8],
    /// The create revision of the key.
    pub(crate) created: i64,
}

impl QueuePlace<'_> {
    /// Waits until the key is the oldest, through any outage. Returns the header of the read that shows it.
    pub(crate) async fn wait_until_first(&self) -> Result<ResponseHeader, Error> {
        loop {
            let RangeResponse { header, kvs, .. } = match self.read_queue().await {
                Ok(seen) => seen,
                Err(Error::Unavailable { .. }) => {
                    rt::sleep(RETRY_INTERVAL).await;
                    continue;
                }
                Err(error) => return Err(error),
            };
            let header = header.unwrap_or_default();
            if !self.is_in(&kvs) {
                return Err(self.lost());
            }
            let ahead: Vec<_> = kvs.into_iter().filter(|kv| kv.create_revision < self.created).collect();
            ahead.iter().rev().try_for_each(require_queue_key)?;
            match ahead.into_iter().next() {
                Some(predecessor) => self.wait_until_deleted(predecessor, header.revision + 1).await?,
                None => return Ok(header),
            }
        }
    }

    /// The error if the key was deleted.
    pub(crate) fn lost(&self) -> Error {
        Error::LockLost { key: self.key.escape_ascii().to_string() }
    }

    pub(super) fn is_in(&self, kvs: &[KeyValue]) -> bool {
        kvs.iter().any(|kv| kv.key == self.key && kv.create_revision == self.created)
    }

    /// This key and those ahead of it, the newest first, with their leases.
    pub(super) async fn read_queue(&self) -> Result<RangeResponse, Error> {
        let queue = self.client.get(self.queue).prefix().max_create_revision(self.created);
        let queue = queue.sort(SortBy::CreateRevision, Order::Descending).limit(CHECKED_KEYS_MAX);
        let answer = queue.clone().keys_only().await?;
        // etcd 3.7 omits the leases with the values.
        let lacks_leases = answer.kvs.len() > 1 && answer.kvs.iter().all(|kv| kv.lease == 0);
        if lacks_leases { queue.await } else { Ok(answer) }
    }

    /// Waits until the key is deleted, or until the queue must be read again for another reason.
    pub(crate) async fn wait_until_deleted(&self, ahead: KeyValue, from: i64) -> Result<(), Error> {
        let watch = self.client.watch(ahead.key).start_revision(from).without_puts().await;
        let mut updates = match watch {
            Ok(updates) => updates,
            Err(Error::Unavailable { .. } | Error::Compacted { .. }) => return Ok(()),
            Err(error) => return unless_history_is_off(error),
        };
        loop {
            match updates.next().await {
                Some(Ok(Update::Progress { .. })) => {}
                Some(Ok(Update::Events { .. }) | Err(Error::Compacted { .. } | Error::Unavailable { .. })) | None => {
                    return Ok(());
                }
                Some(Err(error)) => return unless_history_is_off(error),
            }
        }
    }
}

/// A waiter needs no history: it can read the queue again, and watch from there.
fn unless_history_is_off(error: Error) -> Result<(), Error> {
    match error {
        Error::WatchCanceled { reason } if Cause::WatchHistorySwitch.is_in(&reason) => Ok(()),
        error => Err(error),
    }
}

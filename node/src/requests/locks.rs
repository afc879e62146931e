//! Waits until a key is first in a queue, for locks and elections.
//!
//! ```text
//!   jobs/7a @12   jobs/9c @15   jobs/31 @19
//!     holder  <--- watches  <--- watches        each waiter watches its predecessor and its own key
//! ```
//!
//! The smallest create revision holds the lock. Waiters watch only their predecessor, so that a release wakes one of
//! them.
//!
//! No quorum round is needed: create revisions only grow, so a key that is first in any state stays first. This
//! member's state suffices, however far it lags.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::rt;
use holdfast_base::types::{RequestClass, Revision};
use holdfast_proto::etcdserverpb::WatchCreateRequest;
use holdfast_proto::etcdserverpb::watch_create_request::FilterType;
use holdfast_store::lock::{self, QueuePosition, QueuedKey};

use super::read_kind;
use super::reads::internal_watch::InternalWatch;
use crate::member::{Deadline, RequestError};
use crate::requests::Reads;

/// Timeout of a read barrier.
const CATCH_UP_MS: u64 = 5_000;
const CATCH_UP_RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long reading the queue may wait for other reads.
const POSITION_TIMEOUT: Duration = Duration::from_secs(60);

/// A key that waits for a lock, and the prefix of all keys of that lock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockWaiter {
    pub prefix: Bytes,
    pub key: Bytes,
    pub created: Revision,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LockOutcome {
    /// First in the queue at this revision.
    Acquired(Revision),
    /// The key was deleted, possibly with its lease.
    KeyDeleted,
    /// This ordinary key is ahead in the queue, and would stay there.
    Blocked(Bytes),
}

impl Reads {
    /// Resolves when the key is first, deleted or blocked. Has no timeout: drop the future to give up.
    pub async fn wait_for_lock(self: &Arc<Self>, waiter: &LockWaiter) -> Result<LockOutcome, RequestError> {
        self.catch_up(waiter.created).await?;
        loop {
            let position = self.position(waiter).await?;
            if !position.exists {
                return Ok(LockOutcome::KeyDeleted);
            }
            if let Some(key) = position.ordinary_key {
                return Ok(LockOutcome::Blocked(key));
            }
            let Some(predecessor) = position.predecessor else { return Ok(LockOutcome::Acquired(position.revision)) };
            let from = position.revision.next();
            let mut follow = InternalWatch::open(
                self,
                vec![deletion_watch(predecessor, from), deletion_watch(waiter.key.clone(), from)],
            )?
            .essential();
            // The queue has changed, or its history was compacted.
            follow.next().await?;
        }
    }

    /// `revision` must be committed.
    async fn catch_up(&self, revision: Revision) -> Result<(), RequestError> {
        while self.member.revision()? < revision {
            match self.read_barrier(Deadline::after_ms(CATCH_UP_MS)).await {
                Ok(()) if self.member.revision()? >= revision => break,
                // This state has diverged. Without a pause, each waiter would flood the leader until the repair.
                Ok(()) => rt::sleep(CATCH_UP_RETRY_INTERVAL).await,
                Err(
                    error @ (RequestError::Removed
                    | RequestError::Stopped(_)
                    | RequestError::LogCorrupt
                    | RequestError::Paused
                    | RequestError::NotPrimary(_)
                    | RequestError::Read(_)),
                ) => {
                    return Err(error);
                }
                Err(
                    RequestError::NoLeader
                    | RequestError::NotLeader { .. }
                    | RequestError::Overloaded
                    | RequestError::RateLimited { .. }
                    | RequestError::SwitchedOff { .. }
                    | RequestError::NoSpace { .. }
                    | RequestError::DeadlineExceeded
                    | RequestError::OutcomeUnknown
                    | RequestError::Member(_),
                ) => rt::sleep(CATCH_UP_RETRY_INTERVAL).await,
            }
        }
        Ok(())
    }

    async fn position(&self, waiter: &LockWaiter) -> Result<QueuePosition, RequestError> {
        let LockWaiter { prefix: queue, key, created } = waiter.clone();
        let (kind, key) = (read_kind(&queue), QueuedKey { key, created });
        self.read(kind, RequestClass::Essential, Deadline::after(POSITION_TIMEOUT), move |view| {
            Ok(lock::position(view, &queue, &key)?)
        })
        .await
    }
}

/// Watches for the deletion of a key.
fn deletion_watch(key: Bytes, from: Revision) -> WatchCreateRequest {
    let filters = vec![FilterType::Noput as i32];
    WatchCreateRequest { key, start_revision: from.0, filters, ..WatchCreateRequest::default() }
}

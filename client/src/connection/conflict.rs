//! Fails requests while the endpoints belong to unrelated primaries, because the client cannot know which one is meant.
//!
//! Only clusters that answer at the same time conflict. So a client goes on with a cluster that was restored at the
//! addresses of a lost one, although it still remembers the lost one at some of them.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use crate::client_core::ClientCore;
use crate::connection::endpoints::{Claim, Connection, Endpoint};
use crate::retry::{self, FailureKind};
use crate::rt;

/// An endpoint that does not confirm its claim in this time is not part of a conflict.
const CONFIRMATION_TIMEOUT: Duration = Duration::from_secs(1);
/// A confirmed conflict fails requests for this long before it is confirmed again.
const CONFLICT_AGE_MAX: Duration = Duration::from_millis(500);
/// Marks the status of a conflict. Never sent.
const CONFLICT: &str = "endpoints-conflict";

/// When the conflict was confirmed last. Locked during a confirmation, so that concurrent requests share it.
#[derive(Default)]
pub(crate) struct ConflictCheck(tokio::sync::Mutex<Option<rt::Instant>>);

pub(crate) fn is_conflict(status: &Status) -> bool {
    status.metadata().contains_key(CONFLICT)
}

impl ClientCore {
    /// Fails if the request for `slot` could reach one of two unrelated primaries. Nothing was sent then.
    pub(crate) async fn check_endpoint(
        self: &Arc<Self>,
        slot: &Endpoint,
        connection: &Connection,
        wait: Duration,
    ) -> Result<(), Status> {
        if self.endpoints.may_be_unrelated(slot)
            && let Err(status) = Box::pin(self.describe(slot, connection, wait)).await
            && retry::classify(&status) == FailureKind::MaybeExecuted
        {
            self.record_failure(slot, connection, &status);
            return Err(retry::after_failed_probe(&status));
        }
        self.require_one_primary().await
    }

    pub(crate) async fn require_one_primary(self: &Arc<Self>) -> Result<(), Status> {
        if self.endpoints.conflict().is_none() {
            return Ok(());
        }
        let mut confirmed_at = self.conflict_check.0.lock().await;
        if self.endpoints.conflict().is_some() && confirmed_at.is_none_or(|at| at.elapsed() >= CONFLICT_AGE_MAX) {
            Box::pin(self.renew_claims()).await;
            *confirmed_at = self.endpoints.conflict().map(|_| rt::Instant::now());
        }
        let Some(endpoints) = self.endpoints.conflict() else { return Ok(()) };
        let [first, second] = endpoints.map(|slot| format!("{:x} at {}", slot.cluster_id().unwrap_or(0), slot.address));
        let message = format!("endpoints of unrelated clusters: {first}, and {second}; use those of only one");
        let mut status = retry::not_sent(Code::FailedPrecondition, message);
        status.metadata_mut().insert(CONFLICT, MetadataValue::from_static("true"));
        Err(status)
    }

    async fn renew_claims(self: &Arc<Self>) {
        let mut slots = self.endpoints.all();
        slots.retain(|slot| matches!(slot.claim(), Claim::Primary { .. } | Claim::Etcd));
        let renewals = slots.iter().map(|slot| async move {
            if rt::timeout(CONFIRMATION_TIMEOUT, self.description_of(slot)).await.is_err() {
                slot.record_claim(Claim::Silent);
            }
        });
        join_all(renewals).await;
    }
}

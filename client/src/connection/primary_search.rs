//! Follows the primary, for a client that has the endpoints of several clusters.
//!
//! The roles come from `Describe`, which needs no login: at the first request, after failures, and periodically. Only
//! the client's own endpoints are queried. The URLs in a rejection are for people, and never get a request.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::time::Duration;

use tonic::{Code, Status};

use crate::client_core::ClientCore;
use crate::connection::endpoints::Endpoint;
use crate::retry::{self, FailureKind};
use crate::rt;

/// Finds a switch that no request notices: watches go on at a demoted primary, and a superseded one may not know it.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Between two queries of one endpoint.
const QUERY_INTERVAL_MIN: Duration = Duration::from_millis(200);

impl ClientCore {
    /// Records the cluster of an answer, and begins to poll the roles if it is the second one.
    pub(crate) fn record_cluster(self: &Arc<Self>, slot: &Endpoint, cluster_id: u64) {
        let has_second = self.endpoints.record_cluster(slot, cluster_id) && self.endpoints.has_several_clusters();
        if has_second && !self.is_polling_roles.swap(true, Ordering::AcqRel) {
            rt::spawn_detached(poll_roles(Arc::downgrade(self)));
        }
    }

    /// Checks whether a switch is the cause of a failure at `slot`. The rejection by a cluster that is not the primary
    /// becomes a passing failure if another endpoint may belong to the primary.
    pub(crate) fn check_for_switch(self: &Arc<Self>, slot: &Endpoint, failure: Status) -> Status {
        if !retry::is_not_primary(&failure) {
            let is_outage = retry::classify(&failure) != FailureKind::Rejected && !retry::is_overload(&failure);
            if is_outage && self.endpoints.has_several_clusters() {
                self.query_roles();
            }
            return failure;
        }
        if !self.endpoints.may_have_partner(slot) {
            return failure;
        }
        self.query_roles();
        slot.record_failure(&failure);
        Status::with_metadata(Code::Unavailable, failure.message(), failure.metadata().clone())
    }

    /// Each endpoint has a task of its own, so that a lost region does not delay the news from the other one.
    fn query_roles(self: &Arc<Self>) {
        for slot in self.endpoints.all() {
            if slot.is_role_query_running.swap(true, Ordering::AcqRel) {
                continue;
            }
            let core = Arc::clone(self);
            rt::spawn_detached(async move {
                let _recorded = core.description_of(&slot).await;
                drop(core);
                rt::sleep(QUERY_INTERVAL_MIN).await;
                slot.is_role_query_running.store(false, Ordering::Release);
            });
        }
    }
}

/// Ends with the client.
async fn poll_roles(core: Weak<ClientCore>) {
    while let Some(core) = core.upgrade() {
        if core.endpoints.has_several_clusters() {
            core.query_roles();
        }
        drop(core);
        rt::sleep(POLL_INTERVAL).await;
    }
}

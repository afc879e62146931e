//! The recovery of a cluster. Holdfast only, and only for root. `holdfastctl recover` shows the order of the calls.

use std::time::Duration;

use holdfast_proto::v1::recovery_client::RecoveryClient;
use holdfast_proto::v1::{
    DiscardRequest, ExecuteRecoveryRequest, ListSetAsideRequest, ListSetAsideResponse, LostWritesRequest,
    LostWritesSummary, RecoveryRequest, RecoveryStatus,
};

use holdfast_client::internal::{Route, Target};
use holdfast_client::retry::{self, RequestKind};
use holdfast_client::{Client, Error};

use crate::LostWritesEvent;
use crate::replication::read_lost_writes;

/// A plan lists the archive, and watches it. A deletion may be large.
pub(crate) const LONG_TIMEOUT: Duration = Duration::from_secs(120);
/// The member answers within four seconds.
pub(crate) const EXECUTE_TIMEOUT: Duration = Duration::from_secs(10);

/// All calls are safe to repeat.
fn route(endpoint: &str, timeout: Duration) -> Route {
    Route { has_fallback: true, fails_early: true, timeout: Some(timeout), ..Route::at(RequestKind::Read, endpoint) }
}

/// Without a leader, a login takes half of its timeout, so it must not get that of a long call.
async fn log_in(client: &Client, endpoint: &str) -> Result<(), Error> {
    let deadline = client.request_deadline();
    let login = async { client.connect_at(endpoint, deadline).await?.log_in(deadline).await };
    login.await.map(drop).map_err(|status| retry::into_error(RequestKind::Read, &status))
}

/// Recoveries, and the data that they set aside.
#[easy_ext::ext(Recovery)]
impl Client {
    /// What the member at `endpoint` would do. Changes nothing.
    ///
    /// # Errors
    /// Rejected if the cluster has a quorum and the request does not go back, or if there is no source.
    pub async fn plan_recovery(&self, endpoint: &str, request: RecoveryRequest) -> Result<RecoveryStatus, Error> {
        let send = |channel, request| async move { RecoveryClient::new(channel).plan(request).await };
        log_in(self, endpoint).await?;
        self.unary(route(endpoint, LONG_TIMEOUT), request, send).await
    }

    /// Executes the plan that this member has made. Repeat it until it is done.
    ///
    /// # Errors
    /// Rejected if the recovery has failed. Then nothing has changed.
    pub async fn execute_recovery(&self, endpoint: &str, fingerprint: u64) -> Result<RecoveryStatus, Error> {
        let send = |channel, request| async move { RecoveryClient::new(channel).execute(request).await };
        self.unary(route(endpoint, EXECUTE_TIMEOUT), ExecuteRecoveryRequest { fingerprint }, send).await
    }

    /// The members, beginning with the one that has set most aside.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no member answers.
    pub async fn list_set_aside(&self) -> Result<ListSetAsideResponse, Error> {
        let send = |channel, request| async move { RecoveryClient::new(channel).list_set_aside(request).await };
        self.unary(Route::read().expensive(Some(LONG_TIMEOUT)), ListSetAsideRequest {}, send).await
    }

    /// The changes of keys that the member at `endpoint` has set aside, and that the recovered cluster lacks.
    ///
    /// # Errors
    /// Rejected if it has set nothing aside.
    pub async fn set_aside_writes(
        &self,
        endpoint: &str,
        on_event: impl FnMut(LostWritesEvent),
    ) -> Result<LostWritesSummary, Error> {
        let bytes_max = self.options().response_bytes_max;
        let send = |channel| async move {
            RecoveryClient::new(channel).max_decoding_message_size(bytes_max).lost_writes(LostWritesRequest {}).await
        };
        read_lost_writes(self.open_stream(&Target::At(endpoint.to_owned()), send).await?, on_event).await
    }

    /// Deletes all that the member at `endpoint` has set aside.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if its cluster has no quorum.
    pub async fn discard_set_aside(&self, endpoint: &str) -> Result<(), Error> {
        let send = |channel, request| async move { RecoveryClient::new(channel).discard(request).await };
        self.unary(route(endpoint, LONG_TIMEOUT), DiscardRequest {}, send).await.map(drop)
    }
}

//! Creates a cluster from empty members that were started with `--join`. Holdfast only; needs the feature `init`.

use std::time::Duration;

use holdfast_proto::peer::bootstrap_client::BootstrapClient;
use holdfast_proto::peer::{Blank, EmptyMember, InitRequest, InitResponse};
use holdfast_proto::v1::{ExecuteRecoveryRequest, RecoveryRequest, RecoveryStatus};

use holdfast_client::internal::Route;
use holdfast_client::retry::RequestKind;
use holdfast_client::{Client, Code, Error};

use crate::recovery::{EXECUTE_TIMEOUT, LONG_TIMEOUT};

const DESCRIBE_TIMEOUT: Duration = Duration::from_secs(2);
/// A restore may take hours.
const INIT_TIMEOUT: Duration = Duration::from_secs(24 * 3600);

/// An empty member has no users.
fn route(kind: RequestKind, url: &str, timeout: Duration) -> Route {
    Route { is_anonymous: true, has_fallback: true, timeout: Some(timeout), ..Route::at(kind, url) }
}

/// The creation of a cluster.
#[easy_ext::ext(Bootstrap)]
impl Client {
    /// What the empty member at `endpoint` waits for. `None` if it belongs to a cluster.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if it cannot be reached, or is opening its data.
    pub async fn empty_member(&self, endpoint: &str) -> Result<Option<EmptyMember>, Error> {
        let send = |channel, request| async move { BootstrapClient::new(channel).describe(request).await };
        match self.unary(route(RequestKind::Read, endpoint, DESCRIBE_TIMEOUT), Blank {}, send).await {
            Err(error) if error.code() == Some(Code::Unimplemented) => Ok(None),
            described => described.map(Some),
        }
    }

    /// Requests a new cluster from the empty member at `peer_url`. With TLS, this client needs a member's certificate.
    /// Safe to repeat: at most one cluster is created.
    ///
    /// # Errors
    /// Rejected if the members' settings differ, if there are signs of earlier data, or if the restore fails.
    pub async fn init(&self, peer_url: &str, request: InitRequest) -> Result<InitResponse, Error> {
        let send = |channel, request| async move { BootstrapClient::new(channel).init(request).await };
        self.unary(route(RequestKind::Write, peer_url, INIT_TIMEOUT), request, send).await
    }

    /// [`plan_recovery`](crate::Recovery::plan_recovery) for the empty member at `peer_url`.
    ///
    /// # Errors
    /// Rejected if there is no source.
    pub async fn plan_recovery_of_empty(
        &self,
        peer_url: &str,
        request: RecoveryRequest,
    ) -> Result<RecoveryStatus, Error> {
        let send = |channel, request| async move { BootstrapClient::new(channel).plan_recovery(request).await };
        self.unary(Route { fails_early: true, ..route(RequestKind::Read, peer_url, LONG_TIMEOUT) }, request, send).await
    }

    /// [`execute_recovery`](crate::Recovery::execute_recovery) for the empty member at `peer_url`.
    ///
    /// # Errors
    /// Rejected if the recovery has failed.
    pub async fn execute_recovery_of_empty(&self, peer_url: &str, fingerprint: u64) -> Result<RecoveryStatus, Error> {
        let send = |channel, request| async move { BootstrapClient::new(channel).execute_recovery(request).await };
        let request = ExecuteRecoveryRequest { fingerprint };
        self.unary(route(RequestKind::Read, peer_url, EXECUTE_TIMEOUT), request, send).await
    }
}

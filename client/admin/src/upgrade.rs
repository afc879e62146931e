//! Upgrades. Holdfast only.

use holdfast_proto::v1::upgrade_client::UpgradeClient;
use holdfast_proto::v1::{FinishUpgradeRequest, FinishUpgradeResponse};

use holdfast_client::internal::Route;
use holdfast_client::{Client, Error};

/// Rolling upgrades.
#[easy_ext::ext(Upgrade)]
impl Client {
    /// Ends a rolling upgrade: from now on the cluster uses the new features, and no member can return to the earlier
    /// version.
    ///
    /// # Errors
    /// Rejected if a member still runs an earlier version, or has not started.
    pub async fn finish_upgrade(&self) -> Result<FinishUpgradeResponse, Error> {
        let send = |channel, request| async move { UpgradeClient::new(channel).finish(request).await };
        self.unary(Route::write(), FinishUpgradeRequest {}, send).await
    }
}

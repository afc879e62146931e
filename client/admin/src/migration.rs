//! The move from a running etcd, or of one prefix out of another Holdfast. See docs/start/migrate.md.
//!
//! All calls go to the new cluster, need the role root, and may be repeated.

use std::time::Duration;

use holdfast_proto::v1::migration_client::MigrationClient;
use holdfast_proto::v1::verify_migration_update::Update;
use holdfast_proto::v1::{
    AbortMigrationRequest, BackupProgress, CutoverRequest, FinishMigrationRequest, MigrationSource, MigrationStatus,
    MigrationStatusRequest, SourceClients, SourceLogin, StartMigrationRequest, VerifyMigrationRequest,
};

use holdfast_client::internal::Route;
use holdfast_client::internal::Target;
use holdfast_client::internal::{interrupted, next_message};
use holdfast_client::{Client, Code, Error};

/// For calls that wait for the source, and for each message of a comparison.
const SOURCE_TIMEOUT: Duration = Duration::from_secs(60);

/// Not repeated after an unknown outcome: the caller can read the status, which is faster than a second timeout.
fn phase_change() -> Route {
    Route { timeout: Some(SOURCE_TIMEOUT), ..Route::write() }
}

/// The move from etcd.
#[easy_ext::ext(Migration)]
impl Client {
    /// Makes an empty cluster copy and then follow `source`. Returns when the members have reached it. With the source
    /// of an earlier call, replaces the settings, and continues after an abort.
    ///
    /// The copy replaces users and roles, so later calls may need one of the source's logins.
    ///
    /// # Errors
    /// Rejected if the cluster has data, or cannot use the source.
    pub async fn start_migration(&self, source: MigrationSource, login: SourceLogin) -> Result<MigrationStatus, Error> {
        let send = |channel, request| async move { MigrationClient::new(channel).start(request).await };
        self.unary(phase_change(), StartMigrationRequest { source: Some(source), login: Some(login) }, send).await
    }

    /// The phase, the lag and the last comparison, confirmed by a quorum.
    pub async fn migration_status(&self) -> Result<MigrationStatus, Error> {
        read_migration_status(self, true).await
    }

    /// Like [`migration_status`](Self::migration_status), as one member knows it. Needs no quorum.
    pub async fn migration_status_serializable(&self) -> Result<MigrationStatus, Error> {
        read_migration_status(self, false).await
    }

    /// Signs of other clients at each endpoint of the source, from its metrics. Takes a second or more. Empty if only a
    /// prefix moves.
    pub async fn migration_source_clients(&self) -> Result<Vec<SourceClients>, Error> {
        const SAMPLE_TIMEOUT: Duration = Duration::from_secs(15);
        let send = |channel, request| async move { MigrationClient::new(channel).status(request).await };
        let route = Route { is_serializable: true, timeout: Some(SAMPLE_TIMEOUT), ..Route::read() };
        Ok(self.unary(route, MigrationStatusRequest { linearizable: false, with_clients: true }, send).await?.clients)
    }

    /// Compares all keys with those of the source. A difference is no error: the status then has the phase `Failed`.
    ///
    /// # Errors
    /// [`Error::Interrupted`] if the comparison has not finished: start it again.
    pub async fn verify_migration(
        &self,
        mut on_progress: impl FnMut(&BackupProgress),
    ) -> Result<MigrationStatus, Error> {
        let send = |channel| async move { MigrationClient::new(channel).verify(VerifyMigrationRequest {}).await };
        let mut updates = self.open_stream(&Target::Leader, send).await?;
        loop {
            match next_message(&mut updates, SOURCE_TIMEOUT).await?.update {
                Some(Update::Progress(progress)) => on_progress(&progress),
                Some(Update::Status(status)) => return Ok(status),
                None => return Err(interrupted("no result")),
            }
        }
    }

    /// Makes one attempt to fence the source, and returns when this cluster decides. Needs a
    /// [comparison](Self::verify_migration) from the last ten minutes.
    ///
    /// # Errors
    /// Rejected with [`Code::Aborted`] if the attempt was undone, and the source decides again. After
    /// [`Error::OutcomeUnknown`], the cluster completes or undoes it by itself: read the status. An etcd with
    /// authentication and a member before 3.5.36 is rejected: see [`Self::cut_over_from_isolated_source`].
    pub async fn cut_over(&self) -> Result<MigrationStatus, Error> {
        request_cutover(self, CutoverRequest::default()).await
    }

    /// Like [`Self::cut_over`], for a source that only this cluster can reach until it is stopped. While an etcd before
    /// 3.5.36 is fenced, any of its clients can turn off its authentication.
    ///
    /// # Errors
    /// As for [`Self::cut_over`], but no version is rejected.
    pub async fn cut_over_from_isolated_source(&self) -> Result<MigrationStatus, Error> {
        request_cutover(self, CutoverRequest { is_source_isolated: true }).await
    }

    /// Stops following and serving keys. Returns when the source has no fence.
    ///
    /// # Errors
    /// Rejected after the cut-over.
    pub async fn abort_migration(&self) -> Result<MigrationStatus, Error> {
        let send = |channel, request| async move { MigrationClient::new(channel).abort(request).await };
        self.unary(phase_change(), AbortMigrationRequest {}, send).await
    }

    /// Confirms that no client uses the source. Leases that are renewed only there expire, and its login is deleted.
    ///
    /// # Errors
    /// Rejected before the cut-over.
    pub async fn finish_migration(&self) -> Result<MigrationStatus, Error> {
        let send = |channel, request| async move { MigrationClient::new(channel).finish(request).await };
        self.unary(Route { is_idempotent: true, ..Route::write() }, FinishMigrationRequest {}, send).await
    }
}

async fn read_migration_status(client: &Client, linearizable: bool) -> Result<MigrationStatus, Error> {
    let send = |channel, request| async move { MigrationClient::new(channel).status(request).await };
    let route = Route { is_serializable: !linearizable, ..Route::read() };
    client.unary(route, MigrationStatusRequest { linearizable, with_clients: false }, send).await
}

async fn request_cutover(client: &Client, request: CutoverRequest) -> Result<MigrationStatus, Error> {
    let send = |channel, request| async move { MigrationClient::new(channel).cutover(request).await };
    client.unary(phase_change(), request, send).await.map_err(|error| match error {
        Error::OutcomeUnknown { code: code @ Code::Aborted, message } => Error::Rejected { code, message },
        other => other,
    })
}

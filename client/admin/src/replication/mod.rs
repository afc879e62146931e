//! Secondary clusters, and switches of the primary. Holdfast only. See docs/operate/regions.md.
//!
//! This module has the single calls. `switchover` combines them, and `plan` decides which one is next.

mod plan;
pub(crate) mod switchover;

use std::time::Duration;

use holdfast_proto::v1::lost_writes_update::Update;
use holdfast_proto::v1::promote_request::{Force, Kind};
use holdfast_proto::v1::replication_client::ReplicationClient;
use holdfast_proto::v1::topology_client::TopologyClient;
use holdfast_proto::v1::{
    BackupProgress, DeclineRequest, DemoteRequest, DescribeRequest, ForgetSecondaryRequest, LostWrite,
    LostWritesRequest, LostWritesSummary, PromoteRequest, ReplicatedCluster, ReplicationStatus,
    ReplicationStatusRequest,
};

use holdfast_client::internal::Route;
use holdfast_client::internal::Target;
use holdfast_client::internal::{interrupted, next_message};
use holdfast_client::retry::RequestKind;
use holdfast_client::{Client, Code, Error};

/// A delayed secondary first applies what it has held back.
const FORCE_TIMEOUT: Duration = Duration::from_secs(600);
/// For each message of the list. The whole list has no time limit.
const UPDATE_TIMEOUT: Duration = Duration::from_secs(60);

/// A change of roles names the epoch that it ends, so a second execution has no effect.
fn role_change() -> Route {
    Route { is_idempotent: true, ..Route::write() }
}

/// What `lost_writes` reports while it runs.
#[derive(Debug)]
pub enum LostWritesEvent {
    /// Of the replay of the old primary's archive.
    Progress(BackupProgress),
    /// The next lost write, in the old primary's order.
    Write(LostWrite),
}

/// Secondaries, and switches of the primary.
#[easy_ext::ext(Replication)]
impl Client {
    /// The cluster's role, its primary and its lag, confirmed by a quorum.
    pub async fn replication_status(&self) -> Result<ReplicationStatus, Error> {
        read_replication_status(self, true).await
    }

    /// Like [`replication_status`](Self::replication_status), as one member knows it. Needs no quorum.
    pub async fn replication_status_serializable(&self) -> Result<ReplicationStatus, Error> {
        read_replication_status(self, false).await
    }

    /// Whether the member at `endpoint` belongs to a cluster that is not a primary. Needs no login and no quorum.
    pub async fn is_secondary(&self, endpoint: &str) -> Result<bool, Error> {
        let send = |channel, request| async move { TopologyClient::new(channel).describe(request).await };
        let route = Route { is_anonymous: true, ..Route::at(RequestKind::Read, endpoint) };
        match self.unary(route, DescribeRequest {}, send).await {
            // etcd has no secondaries.
            Err(error) if error.code() == Some(Code::Unimplemented) => Ok(false),
            described => described.map(|description| description.is_secondary),
        }
    }

    /// Makes the primary stop listing a secondary that is gone for good. `name` may be its id in hexadecimal.
    pub async fn forget_secondary(&self, name: &str) -> Result<ReplicationStatus, Error> {
        let send = |channel, request| async move { ReplicationClient::new(channel).forget(request).await };
        let route = Route { is_idempotent: true, ..Route::write() };
        self.unary(route, ForgetSecondaryRequest { name: name.to_owned() }, send).await
    }

    /// Stops the writes of the primary of `epoch`, and allows `successor` to be promoted.
    /// [`Switchover`](crate::Switchover) first checks that the successor is ready.
    ///
    /// # Errors
    /// Rejected if the cluster is not the primary of `epoch`, or cannot read the successor's archive.
    pub async fn demote(&self, epoch: u64, successor: ReplicatedCluster) -> Result<ReplicationStatus, Error> {
        let send = |channel, request| async move { ReplicationClient::new(channel).demote(request).await };
        self.unary(role_change(), DemoteRequest { epoch, successor: Some(successor) }, send).await
    }

    /// Makes the successor of `epoch` the primary, as soon as it has applied the demotion.
    ///
    /// # Errors
    /// Rejected if the cluster is not the successor, or has declined. Times out if the demotion does not arrive.
    pub async fn promote(&self, epoch: u64) -> Result<ReplicationStatus, Error> {
        send_promotion(self, role_change(), PromoteRequest { epoch, kind: None }).await
    }

    /// Commits that the successor of `epoch` will not be promoted.
    ///
    /// # Errors
    /// Rejected if it has been promoted.
    pub async fn decline_promotion(&self, epoch: u64) -> Result<ReplicationStatus, Error> {
        let send = |channel, request| async move { ReplicationClient::new(channel).decline(request).await };
        self.unary(role_change(), DeclineRequest { epoch }, send).await
    }

    /// Makes the demoted primary of `epoch` the primary again. Call it only after
    /// [`decline_promotion`](Self::decline_promotion) has succeeded on `successor`: otherwise both may accept writes.
    pub async fn promote_back(&self, epoch: u64, successor: &ReplicatedCluster) -> Result<ReplicationStatus, Error> {
        let kind = Some(Kind::DeclinedBy(successor.timeline.clone()));
        send_promotion(self, role_change(), PromoteRequest { epoch, kind }).await
    }

    /// Makes the cluster the primary without the consent of the primary of `epoch`, and loses the writes that have not
    /// arrived. With `dry_run`, changes nothing and returns the fork that it would make.
    pub async fn promote_by_force(&self, epoch: u64, force: Force) -> Result<ReplicationStatus, Error> {
        let route = if force.dry_run { Route::read() } else { role_change() };
        let route = Route { timeout: Some(FORCE_TIMEOUT), ..route };
        send_promotion(self, route, PromoteRequest { epoch, kind: Some(Kind::Force(force)) }).await
    }

    /// Lists the writes that the last forced promotion has lost. The summary shows whether the list is complete.
    /// Dropping the future cancels the operation.
    ///
    /// # Errors
    /// Rejected if there was no forced promotion, or if the old primary's archive cannot be read.
    pub async fn lost_writes(&self, on_event: impl FnMut(LostWritesEvent)) -> Result<LostWritesSummary, Error> {
        let bytes_max = self.options().response_bytes_max;
        let send = |channel| async move {
            ReplicationClient::new(channel).max_decoding_message_size(bytes_max).lost_writes(LostWritesRequest {}).await
        };
        read_lost_writes(self.open_stream(&Target::Any, send).await?, on_event).await
    }
}

pub(crate) async fn read_lost_writes(
    mut updates: tonic::Streaming<holdfast_proto::v1::LostWritesUpdate>,
    mut on_event: impl FnMut(LostWritesEvent),
) -> Result<LostWritesSummary, Error> {
    loop {
        match next_message(&mut updates, UPDATE_TIMEOUT).await?.update {
            Some(Update::Progress(progress)) => on_event(LostWritesEvent::Progress(progress)),
            Some(Update::Writes(batch)) => {
                batch.writes.into_iter().map(LostWritesEvent::Write).for_each(&mut on_event);
            }
            Some(Update::Summary(summary)) => return Ok(summary),
            None => return Err(interrupted("no result")),
        }
    }
}

async fn read_replication_status(client: &Client, linearizable: bool) -> Result<ReplicationStatus, Error> {
    let send = |channel, request| async move { ReplicationClient::new(channel).status(request).await };
    let route = Route { is_point_read: true, is_serializable: !linearizable, ..Route::read() };
    client.unary(route, ReplicationStatusRequest { linearizable }, send).await
}

async fn send_promotion(client: &Client, route: Route, request: PromoteRequest) -> Result<ReplicationStatus, Error> {
    let send = |channel, request| async move { ReplicationClient::new(channel).promote(request).await };
    client.unary(route, request, send).await
}

//! Maintenance: status, hash, alarms, defragmentation, leadership transfer.
//!
//! Most of these calls concern one member, so they take an endpoint and never use another.

use std::time::Duration;

use holdfast_proto::etcdserverpb::alarm_request::AlarmAction;
use holdfast_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use holdfast_proto::etcdserverpb::{
    AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse, HashKvRequest, HashKvResponse,
    HashRequest, HashResponse, MoveLeaderRequest, MoveLeaderResponse, StatusRequest, StatusResponse,
};

use holdfast_client::internal::Route;
use holdfast_client::retry::RequestKind;
use holdfast_client::{Client, Error};

/// Rewriting a whole store takes longer than other requests.
const DEFRAGMENT_TIMEOUT: Duration = Duration::from_secs(600);

/// The status and the upkeep of members.
#[easy_ext::ext(Maintenance)]
impl Client {
    /// The status of the member at `endpoint`.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if it cannot be reached.
    pub async fn status(&self, endpoint: &str) -> Result<StatusResponse, Error> {
        let send = |channel, request| async move { MaintenanceClient::new(channel).status(request).await };
        let route = Route::at(RequestKind::Read, endpoint);
        // Holdfast needs no login, which would need a quorum. Newer versions of etcd need one.
        match self.unary(Route { is_anonymous: true, ..route.clone() }, StatusRequest {}, send).await {
            Err(Error::Rejected { .. }) if self.options().login.is_some() => {
                self.unary(route, StatusRequest {}, send).await
            }
            anonymous => anonymous,
        }
    }

    /// The hash of the keys at `revision` (0: now) on the member at `endpoint`. Members must have the same hash for the
    /// same revision.
    ///
    /// # Errors
    /// Rejected for a compacted or future revision.
    pub async fn hash_kv(&self, endpoint: &str, revision: i64) -> Result<HashKvResponse, Error> {
        let send = |channel, request| async move { MaintenanceClient::new(channel).hash_kv(request).await };
        self.unary(Route::at(RequestKind::Read, endpoint), HashKvRequest { revision }, send).await
    }

    /// The hash of all history on the member at `endpoint`. Members with the same revision and compaction revision must
    /// have the same hash.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if it cannot be reached.
    pub async fn hash(&self, endpoint: &str) -> Result<HashResponse, Error> {
        let send = |channel, request| async move { MaintenanceClient::new(channel).hash(request).await };
        self.unary(Route::at(RequestKind::Read, endpoint), HashRequest {}, send).await
    }

    /// Defragments the member at `endpoint`: returns free space to the file system.
    pub async fn defragment(&self, endpoint: &str) -> Result<DefragmentResponse, Error> {
        let route = Route { timeout: Some(DEFRAGMENT_TIMEOUT), ..Route::at(RequestKind::Write, endpoint) };
        let send = |channel, request| async move { MaintenanceClient::new(channel).defragment(request).await };
        self.unary(route, DefragmentRequest {}, send).await
    }

    /// The active alarms.
    pub async fn alarms(&self) -> Result<AlarmResponse, Error> {
        send_alarm(self, AlarmAction::Get, 0, AlarmType::None).await
    }

    /// Raises an alarm for a member (0: for all).
    pub async fn alarm_raise(&self, member: u64, alarm: AlarmType) -> Result<AlarmResponse, Error> {
        send_alarm(self, AlarmAction::Activate, member, alarm).await
    }

    /// Disarms an alarm. Fix its cause first, or it is raised again.
    pub async fn alarm_disarm(&self, member: u64, alarm: AlarmType) -> Result<AlarmResponse, Error> {
        send_alarm(self, AlarmAction::Deactivate, member, alarm).await
    }

    /// Transfers leadership to another member. Only the leader can do this, so the client finds it first.
    ///
    /// # Errors
    /// Rejected if `target` cannot lead; [`Error::Unavailable`] without a leader, or if no endpoint is the leader's.
    pub async fn move_leader(&self, target: u64) -> Result<MoveLeaderResponse, Error> {
        let leader_id = self.find_leader().await;
        let Some(leader) = self.leader_endpoint() else {
            let endpoints = self.endpoints().join(", ");
            let message = match leader_id {
                Some(id) => format!("leader {id:x} not found at {endpoints}; add its endpoint"),
                None => format!("no leader known to {endpoints}"),
            };
            return Err(Error::Unavailable { code: tonic::Code::Unavailable, message });
        };
        let send = |channel, request| async move { MaintenanceClient::new(channel).move_leader(request).await };
        self.unary(Route::at(RequestKind::Write, &leader), MoveLeaderRequest { target_id: target }, send).await
    }
}

async fn send_alarm(
    client: &Client,
    action: AlarmAction,
    member: u64,
    alarm: AlarmType,
) -> Result<AlarmResponse, Error> {
    let route = if action == AlarmAction::Get { Route::read() } else { Route::write() };
    let request = AlarmRequest { action: action.into(), member_id: member, alarm: alarm.into() };
    let send = |channel, request| async move { MaintenanceClient::new(channel).alarm(request).await };
    client.unary(route, request, send).await
}

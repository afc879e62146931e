//! Answers on the peer port before the node is open: an initial member that waits for the others answers Hello with its
//! identity and status; all other requests are rejected.

use std::sync::Arc;

use axum::extract::Request as HttpRequest;
use axum::response::{IntoResponse, Response as HttpResponse};
use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_proto::peer::peer_server::{Peer, PeerServer};
use holdfast_proto::{peer, status_text};
use parking_lot::RwLock;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::status::StartupStatus;
use crate::api::ClientKind;
use crate::node::data_dir::identity::NodeIdentity;
use crate::raft::{Acknowledged, BootstrapRecord, Incarnation, PeerError};
use crate::{gateway, net};

/// A router whose routes can be replaced while it is served. Cheap to clone.
#[derive(Clone)]
pub struct SwappableRouter {
    routes: Arc<RwLock<net::Handler>>,
}

impl SwappableRouter {
    /// Rejects all requests.
    pub fn closed() -> Self {
        Self::with(axum::Router::new().fallback(reject_early_request))
    }

    pub fn with(routes: axum::Router) -> Self {
        Self { routes: Arc::new(RwLock::new(routes.into())) }
    }

    /// Serves these routes from now on.
    pub fn replace(&self, routes: impl Into<net::Handler>) {
        *self.routes.write() = routes.into();
    }

    /// Rejects all requests from now on.
    pub fn close(&self) {
        self.replace(axum::Router::new().fallback(reject_early_request));
    }

    /// The handler for the server. It always uses the current routes.
    pub fn routes(&self) -> net::Handler {
        let routes = Arc::clone(&self.routes);
        net::Handler::new(move |request| routes.read().handle(request))
    }
}

/// Routes of the peer port of a member that has not started: other members query it to decide whether they may start.
pub fn bootstrap_peer_routes(
    bootstrap_record: Arc<BootstrapRecord>,
    identity: &NodeIdentity,
    acknowledged: &Arc<Acknowledged>,
    replacement: Option<peer::ClusterReplacement>,
) -> axum::Router {
    let acknowledged = Arc::clone(acknowledged);
    let peer =
        PeerServer::new(BootstrapPeer { bootstrap_record, identity: identity.clone(), acknowledged, replacement });
    Routes::new(peer).prepare().into_axum_router().fallback(reject_early_request)
}

/// Rejects any request.
pub async fn reject_early_request(request: HttpRequest) -> HttpResponse {
    reject(&request, &StartupStatus::default(), starting_status())
}

/// Rejects a request in the format of its protocol: gRPC, JSON or text.
pub fn reject(request: &HttpRequest, status: &StartupStatus, rejection: Status) -> HttpResponse {
    if net::is_grpc(request.headers()) {
        let mut response: HttpResponse = rejection.into_http();
        ClientKind::of(request.headers()).make_repeatable(response.headers_mut());
        return response;
    }
    if gateway::is_for(request.uri().path()) {
        return gateway::reject(rejection);
    }
    (http::StatusCode::SERVICE_UNAVAILABLE, format!("{}\n", status.message())).into_response()
}

pub fn starting_status() -> Status {
    PeerError::NotRunning.attach_to(Status::unavailable(StartupStatus::default().message()))
}

/// Implements Hello, the only peer request that is answered before startup is complete.
struct BootstrapPeer {
    bootstrap_record: Arc<BootstrapRecord>,
    identity: NodeIdentity,
    acknowledged: Arc<Acknowledged>,
    /// Set if this member stays stopped because of it.
    replacement: Option<peer::ClusterReplacement>,
}

impl Peer for BootstrapPeer {
    async fn hello(&self, request: Request<peer::HelloRequest>) -> Result<Response<peer::HelloResponse>, Status> {
        let hello_request = request.into_inner();
        let bootstrap_record = Arc::clone(&self.bootstrap_record);
        let recorded = rt::spawn_blocking(move || {
            bootstrap_record
                .record_peer(MemberId(hello_request.initial_member_id), Incarnation(hello_request.incarnation))
        })
        .await
        .and_then(|heard| heard)
        .map_err(|error| Status::unavailable(format!("bootstrap record write failed: {error}")))?;
        Ok(Response::new(peer::HelloResponse {
            cluster_id: self.identity.cluster.0,
            member_id: self.identity.member.0,
            state: status_text::STARTING.to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            is_fresh: recorded.is_fresh,
            recorded_incarnation: recorded.incarnation.0,
            history_id: self.acknowledged.history_id(),
            acknowledged: hello_request.on_disk.and_then(|on_disk| self.acknowledged.compare(&on_disk)),
            replacement: self.replacement.clone(),
            ..Default::default()
        }))
    }

    async fn propose(&self, _: Request<peer::ProposeRequest>) -> Result<Response<peer::ProposeResponse>, Status> {
        Err(starting_status())
    }

    async fn find_outcomes(
        &self,
        _: Request<peer::FindOutcomesRequest>,
    ) -> Result<Response<peer::ProposeResponse>, Status> {
        Err(starting_status())
    }

    async fn read_index(
        &self,
        _: Request<peer::ReadIndexRequest>,
    ) -> Result<Response<peer::ReadIndexResponse>, Status> {
        Err(starting_status())
    }

    async fn saved_term(
        &self,
        _: Request<peer::SavedTermRequest>,
    ) -> Result<Response<peer::SavedTermResponse>, Status> {
        Err(starting_status())
    }

    async fn check_leader(
        &self,
        _: Request<peer::CheckLeaderRequest>,
    ) -> Result<Response<peer::CheckLeaderResponse>, Status> {
        Err(starting_status())
    }

    async fn lease_renew(
        &self,
        _: Request<peer::LeaseRenewRequest>,
    ) -> Result<Response<peer::LeaseRenewResponse>, Status> {
        Err(starting_status())
    }

    async fn lease_remaining(
        &self,
        _: Request<peer::LeaseRemainingRequest>,
    ) -> Result<Response<peer::LeaseRemainingResponse>, Status> {
        Err(starting_status())
    }

    async fn change_members(
        &self,
        _: Request<peer::ChangeMembersRequest>,
    ) -> Result<Response<peer::ChangeMembersResponse>, Status> {
        Err(starting_status())
    }
}

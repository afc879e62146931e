//! The service Bootstrap, which an empty member with `--join` serves until it has a cluster.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::ClusterId;
use holdfast_proto::peer::bootstrap_server::{Bootstrap, BootstrapServer};
use holdfast_proto::peer::init_response::Result as InitResult;
use holdfast_proto::peer::{Blank, EmptyMember, InitRequest, InitResponse, RecoveryStanding, raft_server};
use holdfast_proto::v1::{ExecuteRecoveryRequest, RecoveryRequest, RecoveryStatus};
use parking_lot::Mutex;
use tokio::sync::{mpsc, oneshot};
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use crate::api::{Recover, client_address};
use crate::node::settings::Settings;
use crate::node::startup::router::reject_early_request;
use crate::node::startup::status::StartupStatus;

const REQUEST_BYTES_MAX: usize = 16 * 1024;
/// A leader or a candidate calls each of its voters more often than this.
const CALL_INTERVAL_MAX: Duration = Duration::from_secs(2);

/// A call of Init. The loop of the start executes it, so that it never runs beside a join, and outlasts its caller.
pub struct InitCall {
    pub request: InitRequest,
    pub remote: Option<SocketAddr>,
    pub reply: oneshot::Sender<Result<InitResult, Status>>,
}

/// Cheap to clone; clones share the state.
#[derive(Clone)]
pub struct BootstrapService {
    member: Arc<Mutex<EmptyMember>>,
    status: StartupStatus,
    started: rt::Instant,
    /// Of the last Raft message, which only a member of a cluster sends.
    last_raft_call: Arc<Mutex<Option<rt::Instant>>>,
    /// `None` on the client port.
    init_calls: Option<mpsc::Sender<InitCall>>,
    /// The same.
    recovery: Option<Arc<dyn Recover>>,
}

impl BootstrapService {
    pub fn new(
        settings: &Settings,
        status: &StartupStatus,
        earlier_data: Vec<String>,
    ) -> (Self, mpsc::Receiver<InitCall>) {
        let member = EmptyMember {
            peer_urls: settings.advertise_peer_urls.clone(),
            name: settings.name.clone(),
            cluster_name: settings.cluster_name.clone(),
            join_urls: settings.join_urls.clone(),
            role: settings.role.into(),
            feature_level: settings.feature_level.0,
            earlier_data,
            ..EmptyMember::default()
        };
        let (sender, receiver) = mpsc::channel(1);
        let service = Self {
            member: Arc::new(Mutex::new(member)),
            status: status.clone(),
            started: rt::now(),
            last_raft_call: Arc::default(),
            init_calls: Some(sender),
            recovery: None,
        };
        (service, receiver)
    }

    /// Hello is rejected, because this member has no id.
    pub fn peer_routes(&self, recovery: Arc<dyn Recover>) -> axum::Router {
        let last_raft_call = Arc::clone(&self.last_raft_call);
        let reject = move |request: axum::extract::Request| {
            if request.uri().path().split('/').nth(1) == Some(raft_server::SERVICE_NAME) {
                *last_raft_call.lock() = Some(rt::now());
            }
            reject_early_request(request)
        };
        let service = Self { recovery: Some(recovery), ..self.clone() };
        Routes::new(service.into_server()).prepare().into_axum_router().fallback(reject)
    }

    pub fn for_clients(&self) -> BootstrapServer<Self> {
        Self { init_calls: None, ..self.clone() }.into_server()
    }

    fn into_server(self) -> BootstrapServer<Self> {
        BootstrapServer::new(self).max_decoding_message_size(REQUEST_BYTES_MAX)
    }

    pub fn member(&self) -> EmptyMember {
        // The cluster may live on members that were added after `--join` was written.
        let doubt = match *self.last_raft_call.lock() {
            Some(at) if rt::elapsed_since(at) < CALL_INTERVAL_MAX => {
                "is called by a cluster that exists; add a member of that to its --join, or stop that cluster"
            }
            _ if rt::elapsed_since(self.started) < CALL_INTERVAL_MAX => "has only just started",
            _ => "",
        };
        EmptyMember { step: self.status.step(), doubt: doubt.to_owned(), ..self.member.lock().clone() }
    }

    pub fn set_cluster(&self, found: Option<ClusterId>) {
        self.member.lock().cluster_id = found.map_or(0, |cluster| cluster.0);
    }

    pub fn set_recovery_standing(&self, standing: RecoveryStanding) {
        self.member.lock().recovery = Some(standing);
    }

    fn recovery(&self) -> Result<Arc<dyn Recover>, Status> {
        self.recovery.clone().ok_or_else(only_peers)
    }

    /// `None` when the attempt has failed.
    pub fn set_creating(&self, request: Option<&InitRequest>) {
        let mut member = self.member.lock();
        member.is_creating = request.is_some();
        member.creating = request.map(|request| InitRequest { source: request.source.clone(), ..Default::default() });
    }

    pub fn show_step(&self, step: &str) {
        self.status.set(format!("creating the cluster: {step}"));
    }
}

fn only_peers() -> Status {
    Status::permission_denied("holdfast: this call is served only on the peer port")
}

impl Bootstrap for BootstrapService {
    async fn describe(&self, _: Request<Blank>) -> Result<Response<EmptyMember>, Status> {
        let member = self.member();
        if self.init_calls.is_some() {
            return Ok(Response::new(member));
        }
        let EmptyMember { peer_urls, step, cluster_id, is_creating, .. } = member;
        Ok(Response::new(EmptyMember { peer_urls, step, cluster_id, is_creating, ..EmptyMember::default() }))
    }

    async fn plan_recovery(&self, request: Request<RecoveryRequest>) -> Result<Response<RecoveryStatus>, Status> {
        self.recovery()?.plan(request.into_inner()).await.map(Response::new)
    }

    async fn execute_recovery(
        &self,
        request: Request<ExecuteRecoveryRequest>,
    ) -> Result<Response<RecoveryStatus>, Status> {
        let remote = client_address(request.extensions());
        self.recovery()?.execute(request.into_inner(), remote).await.map(Response::new)
    }

    async fn init(&self, request: Request<InitRequest>) -> Result<Response<InitResponse>, Status> {
        let calls = self.init_calls.as_ref().ok_or_else(only_peers)?;
        let (reply, answer) = oneshot::channel();
        let is_creating = self.member.lock().is_creating;
        let call = InitCall { remote: client_address(request.extensions()), request: request.into_inner(), reply };
        let result = if is_creating || calls.try_send(call).is_err() {
            InitResult::Obstacle("another `init` is running".to_owned())
        } else {
            answer.await.unwrap_or_else(|_| Ok(InitResult::Obstacle("the member has found a cluster".to_owned())))?
        };
        Ok(Response::new(InitResponse { result: Some(result) }))
    }
}

//! Recovery: admits the calls of `holdfastctl recover`. The node executes them, because they end with its restart.

use std::net::SocketAddr;
use std::sync::Arc;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use holdfast_base::metrics::RpcKind::{ServerStream, Unary};
use holdfast_proto::v1::lost_writes_update::Update;
use holdfast_proto::v1::recovery_server::Recovery as RecoveryApi;
use holdfast_proto::v1::{
    DiscardRequest, DiscardResponse, ExecuteRecoveryRequest, ListSetAsideRequest, ListSetAsideResponse, LostWrite,
    LostWrites, LostWritesRequest, LostWritesSummary, LostWritesUpdate, RecoveryRequest, RecoveryStatus,
};
use tonic::{Request, Response, Status};

use super::job::{self, Job, Updates};
use crate::api::ApiOptions;
use crate::api::call::shutdown::TerminationSignal;
use crate::api::call::{ApiContext, CallContext, LearnerPolicy, RpcMethod, Subject};

const SERVICE: &str = "holdfast.v1.Recovery";

pub type Answer<T> = BoxFuture<'static, Result<T, Status>>;
/// Returns whether the client still reads.
pub type SendWrites = Box<dyn Fn(Vec<LostWrite>) -> BoxFuture<'static, bool> + Send + Sync>;

/// The methods of the service, for a caller that is admitted.
pub trait Recover: Send + Sync {
    fn plan(self: Arc<Self>, request: RecoveryRequest) -> Answer<RecoveryStatus>;
    fn execute(self: Arc<Self>, request: ExecuteRecoveryRequest, remote: Option<SocketAddr>) -> Answer<RecoveryStatus>;
    fn list_set_aside(self: Arc<Self>) -> Answer<ListSetAsideResponse>;
    fn lost_writes(self: Arc<Self>, send: SendWrites) -> Answer<LostWritesSummary>;
    fn discard(self: Arc<Self>) -> Answer<()>;
}

pub struct RecoveryService {
    context: ApiContext,
    recovery: Arc<dyn Recover>,
    stopping: TerminationSignal,
    plan: RpcMethod,
    execute: RpcMethod,
    list_set_aside: RpcMethod,
    lost_writes: RpcMethod,
    discard: RpcMethod,
}

impl RecoveryService {
    pub fn new(context: &ApiContext, options: &ApiOptions) -> Self {
        let rpc = |kind, method| context.rpc(kind, SERVICE, method).served_by_learners();
        Self {
            context: context.clone(),
            recovery: Arc::clone(&options.recovery),
            stopping: TerminationSignal::new(context, options),
            plan: rpc(Unary, "Plan"),
            execute: rpc(Unary, "Execute"),
            list_set_aside: rpc(Unary, "ListSetAside"),
            lost_writes: rpc(ServerStream, "LostWrites"),
            discard: rpc(Unary, "Discard"),
        }
    }

    /// Only while the recovered cluster works, because the data may be the last copy.
    async fn answer_discard(&self, call: CallContext) -> Result<DiscardResponse, Status> {
        self.context.read_barrier(&call).await?;
        Arc::clone(&self.recovery).discard().await.map(|()| DiscardResponse {})
    }
}

impl RecoveryApi for RecoveryService {
    async fn plan(&self, request: Request<RecoveryRequest>) -> Result<Response<RecoveryStatus>, Status> {
        self.plan.unary(request, |request, _| Arc::clone(&self.recovery).plan(request)).await
    }

    async fn execute(&self, request: Request<ExecuteRecoveryRequest>) -> Result<Response<RecoveryStatus>, Status> {
        let execute = |request, call: CallContext| Arc::clone(&self.recovery).execute(request, call.client_address);
        self.execute.unary(request, execute).await
    }

    async fn list_set_aside(
        &self,
        request: Request<ListSetAsideRequest>,
    ) -> Result<Response<ListSetAsideResponse>, Status> {
        self.list_set_aside.unary(request, |_, _| Arc::clone(&self.recovery).list_set_aside()).await
    }

    type LostWritesStream = Updates<LostWritesUpdate>;

    async fn lost_writes(
        &self,
        request: Request<LostWritesRequest>,
    ) -> Result<Response<Self::LostWritesStream>, Status> {
        let (call_record, _, _call) =
            self.lost_writes.open_response_stream(LearnerPolicy::Served, Subject::None, request).await?;
        let recovery = Arc::clone(&self.recovery);
        let work = move |job: Arc<Job<Update>>| {
            job.progress.begin("reading the data that was set aside", 0);
            let send = move |writes| {
                let job = Arc::clone(&job);
                async move { job.send(Ok(Update::Writes(LostWrites { writes }))).await }.boxed()
            };
            recovery.lost_writes(Box::new(send)).map(|summary| summary.map(Update::Summary))
        };
        let to_message = |update| LostWritesUpdate { update: Some(update) };
        let call = (self.lost_writes.clone(), call_record);
        Ok(job::stream(call, self.stopping.clone(), (Update::Progress, to_message), work))
    }

    async fn discard(&self, request: Request<DiscardRequest>) -> Result<Response<DiscardResponse>, Status> {
        self.discard.unary(request, |_, call| self.answer_discard(call)).await
    }
}

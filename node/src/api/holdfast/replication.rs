//! Replication: the role of the cluster and its changes, for `holdfastctl replication`.

use std::sync::Arc;

use holdfast_base::metrics::RpcKind::{ServerStream, Unary};
use holdfast_proto::v1::lost_writes_update::Update;
use holdfast_proto::v1::promote_request::Kind;
use holdfast_proto::v1::replication_server::Replication;
use holdfast_proto::v1::{
    DeclineRequest, DemoteRequest, ForgetSecondaryRequest, LostWrites, LostWritesRequest, LostWritesUpdate,
    PromoteRequest, ReplicationStatus, ReplicationStatusRequest,
};
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::job::{self, Job};
use crate::api::call::shutdown::TerminationSignal;
use crate::api::call::{ApiContext, CallContext, LearnerPolicy, RequiredRole, RpcMethod, Subject};
use crate::api::{ApiOptions, grpc_status};
use crate::replication::{ReplicationError, Replicator};

const SERVICE: &str = "holdfast.v1.Replication";

pub struct ReplicationService {
    context: ApiContext,
    replicator: Arc<Replicator>,
    stopping: TerminationSignal,
    /// One listing of lost writes at a time, because each restores a state.
    listing: Arc<Semaphore>,
    status: RpcMethod,
    demote: RpcMethod,
    decline: RpcMethod,
    promote: RpcMethod,
    forget: RpcMethod,
    lost_writes: RpcMethod,
}

impl ReplicationService {
    pub fn new(context: &ApiContext, options: &ApiOptions) -> Self {
        let unary = |method| context.rpc(Unary, SERVICE, method);
        Self {
            context: context.clone(),
            replicator: Arc::clone(&options.replicator),
            stopping: TerminationSignal::new(context, options),
            listing: Arc::new(Semaphore::new(1)),
            status: unary("Status").require_role(RequiredRole::User).served_by_learners(),
            demote: unary("Demote"),
            decline: unary("Decline"),
            promote: unary("Promote"),
            forget: unary("Forget"),
            lost_writes: context.rpc(ServerStream, SERVICE, "LostWrites"),
        }
    }

    fn current(&self) -> Result<ReplicationStatus, Status> {
        Ok(ReplicationStatus { header: Some(self.context.member().header()?), ..self.replicator.status()? })
    }

    /// Decides on the newest role, and answers with the role afterwards.
    async fn change(
        &self,
        call: &CallContext,
        change: impl Future<Output = Result<(), ReplicationError>>,
    ) -> Result<ReplicationStatus, Status> {
        self.context.read_barrier(call).await.map_err(grpc_status::as_not_proposed)?;
        self.stopping.clone().or_stopped(async { Ok(Box::pin(change).await?) }).await?;
        self.context.read_barrier(call).await?;
        self.current()
    }

    async fn answer_promote(&self, request: PromoteRequest, call: CallContext) -> Result<ReplicationStatus, Status> {
        let (replicator, epoch) = (&self.replicator, request.epoch);
        match request.kind {
            None => self.change(&call, replicator.promote(epoch, call.deadline)).await,
            Some(Kind::DeclinedBy(successor)) => {
                self.change(&call, replicator.go_back(epoch, &successor, call.deadline)).await
            }
            Some(Kind::Force(force)) => {
                let mut planned = None;
                let forcing = async {
                    planned = replicator.force(epoch, force, call.long_deadline).await?;
                    Ok(())
                };
                let status =
                    self.change(&CallContext { deadline: call.long_deadline, ..call.clone() }, forcing).await?;
                Ok(match planned {
                    Some((fork, problem)) => ReplicationStatus { fork: Some(fork), problem, ..status },
                    None => status,
                })
            }
        }
    }
}

impl From<ReplicationError> for Status {
    fn from(error: ReplicationError) -> Self {
        match error {
            ReplicationError::Request(error) => error.into(),
            ReplicationError::Rejected(rejection) => grpc_status::from_rejection(&rejection),
            ReplicationError::Archive(error) => super::backup::to_status(error),
        }
    }
}

impl Replication for ReplicationService {
    type LostWritesStream = job::Updates<LostWritesUpdate>;

    async fn status(&self, request: Request<ReplicationStatusRequest>) -> Result<Response<ReplicationStatus>, Status> {
        let answer = async |request: ReplicationStatusRequest, call: CallContext| {
            self.replicator.refresh_secondaries(call.deadline).await;
            if request.linearizable {
                self.context.read_barrier(&call).await?;
            }
            self.current()
        };
        self.status.unary(request, answer).await
    }

    async fn demote(&self, request: Request<DemoteRequest>) -> Result<Response<ReplicationStatus>, Status> {
        let answer = async |DemoteRequest { epoch, successor }, call: CallContext| {
            self.change(&call, self.replicator.demote(epoch, successor.unwrap_or_default(), call.deadline)).await
        };
        let successor = request.get_ref().successor.clone().unwrap_or_default();
        let about = format!("epoch {}, to cluster {} ({:x})", request.get_ref().epoch, successor.name, successor.id);
        self.demote.unary_about(about, request, answer).await
    }

    async fn decline(&self, request: Request<DeclineRequest>) -> Result<Response<ReplicationStatus>, Status> {
        let answer = async |DeclineRequest { epoch }, call: CallContext| {
            self.change(&call, self.replicator.decline(epoch, call.deadline)).await
        };
        self.decline.unary_about(format!("epoch {}", request.get_ref().epoch), request, answer).await
    }

    async fn promote(&self, request: Request<PromoteRequest>) -> Result<Response<ReplicationStatus>, Status> {
        let how = match &request.get_ref().kind {
            Some(Kind::Force(force)) if force.dry_run => "dry run".to_owned(),
            Some(Kind::Force(force)) => format!("forced, at_unix_ms={} revision={}", force.at_unix_ms, force.revision),
            Some(Kind::DeclinedBy(cluster)) => format!("declined by {cluster}"),
            None => "planned".to_owned(),
        };
        let about = format!("epoch {}, {how}", request.get_ref().epoch);
        self.promote.unary_about(about, request, |request, call| self.answer_promote(request, call)).await
    }

    async fn forget(&self, request: Request<ForgetSecondaryRequest>) -> Result<Response<ReplicationStatus>, Status> {
        let answer = async |ForgetSecondaryRequest { name }, call: CallContext| {
            self.change(&call, self.replicator.forget(&name)).await
        };
        self.forget.unary_about(format!("secondary {:?}", request.get_ref().name), request, answer).await
    }

    async fn lost_writes(
        &self,
        request: Request<LostWritesRequest>,
    ) -> Result<Response<Self::LostWritesStream>, Status> {
        let (call_record, _, _call) =
            self.lost_writes.open_response_stream(LearnerPolicy::Served, Subject::None, request).await?;
        let (replicator, permit) = (Arc::clone(&self.replicator), Arc::clone(&self.listing).try_acquire_owned());
        let work = move |job: Arc<Job<Update>>| async move {
            let _permit = permit.map_err(|_| grpc_status::overloaded())?;
            let send = |writes| job.send(Ok(Update::Writes(LostWrites { writes })));
            Ok(Update::Summary(replicator.lost_writes(&job.progress, send).await?))
        };
        let to_message = |update| LostWritesUpdate { update: Some(update) };
        let call = (self.lost_writes.clone(), call_record);
        Ok(job::stream(call, self.stopping.clone(), (Update::Progress, to_message), work))
    }
}

//! Migration: the move from etcd, for `holdfastctl migrate`.

use std::sync::Arc;

use holdfast_base::metrics::RpcKind::{ServerStream, Unary};
use holdfast_proto::log::rejection::Reason;
use holdfast_proto::peer::source_logins_server::{SourceLogins, SourceLoginsServer};
use holdfast_proto::peer::{KeptLogin, ShareLoginRequest};
use holdfast_proto::v1::migration_server::Migration;
use holdfast_proto::v1::verify_migration_update::Update;
use holdfast_proto::v1::{
    AbortMigrationRequest, CutoverRequest, FinishMigrationRequest, MigrationStatus, MigrationStatusRequest,
    StartMigrationRequest, VerifyMigrationRequest, VerifyMigrationUpdate,
};
use holdfast_store::auth::BuiltinRole;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::job::{self, Job};
use crate::api::call::shutdown::TerminationSignal;
use crate::api::call::{ApiContext, CallContext, LearnerPolicy, RpcMethod, Subject};
use crate::api::{ApiOptions, grpc_status};
use crate::replication::{MigrationError, Migrator};

const SERVICE: &str = "holdfast.v1.Migration";
/// Calls that read much of the source. More than one, because the comparison of a client that has left takes a moment
/// to end.
const SOURCE_READS_MAX: usize = 4;

pub struct MigrationService {
    context: ApiContext,
    stopping: TerminationSignal,
    source_reads: Arc<Semaphore>,
    start: RpcMethod,
    status: RpcMethod,
    verify: RpcMethod,
    cutover: RpcMethod,
    abort: RpcMethod,
    finish: RpcMethod,
}

impl MigrationService {
    pub fn new(context: &ApiContext, options: &ApiOptions) -> Self {
        let unary = |method| context.rpc(Unary, SERVICE, method);
        Self {
            context: context.clone(),
            stopping: TerminationSignal::new(context, options),
            source_reads: Arc::new(Semaphore::new(SOURCE_READS_MAX)),
            start: unary("Start"),
            status: unary("Status").for_role(BuiltinRole::Monitor).served_by_learners(),
            verify: context.rpc(ServerStream, SERVICE, "Verify"),
            cutover: unary("Cutover"),
            abort: unary("Abort"),
            finish: unary("Finish"),
        }
    }

    /// Decides on the newest phase, and answers with the phase afterwards.
    async fn change(
        &self,
        call: &CallContext,
        change: impl Future<Output = Result<(), MigrationError>>,
    ) -> Result<MigrationStatus, Status> {
        self.context.read_barrier(call).await.map_err(grpc_status::as_not_proposed)?;
        self.stopping.clone().or_stopped(async { Ok(Box::pin(change).await?) }).await?;
        // Without the check of the caller, because the copy may have replaced the users.
        self.context.reads().read_barrier(call.deadline).await.map_err(|_| grpc_status::outcome_unknown())?;
        Ok(self.context.migrator().status()?)
    }

    async fn answer_status(
        &self,
        request: MigrationStatusRequest,
        call: CallContext,
    ) -> Result<MigrationStatus, Status> {
        if request.linearizable {
            self.context.read_barrier(&call).await?;
        }
        let mut status = self.context.migrator().status()?;
        if request.with_clients {
            // A witness lacks the login.
            if self.context.member().is_witness() {
                return Err(grpc_status::learner());
            }
            let _permit = self.source_reads.try_acquire().map_err(|_| grpc_status::overloaded())?;
            status.clients = Box::pin(self.context.migrator().look_for_clients()).await?;
        }
        Ok(status)
    }
}

/// For the other members, on the peer port.
pub struct SourceLoginsService(Arc<Migrator>);

impl SourceLoginsService {
    pub fn server(context: &ApiContext) -> SourceLoginsServer<Self> {
        SourceLoginsServer::new(Self(Arc::clone(context.migrator())))
    }
}

impl SourceLogins for SourceLoginsService {
    async fn share(&self, request: Request<ShareLoginRequest>) -> Result<Response<KeptLogin>, Status> {
        self.0.answer_share(request.into_inner()).await.map(Response::new)
    }
}

/// For an operator. Clients of keys do not get the details, see `route/rejection.rs`.
impl From<MigrationError> for Status {
    fn from(error: MigrationError) -> Self {
        match error {
            MigrationError::Request(error) => error.into(),
            MigrationError::Rejected(detail) => grpc_status::with_detail(&grpc_status::migration_rejected(), &detail),
            MigrationError::Undone(reason) => grpc_status::with_detail(&grpc_status::cutover_undone(), &reason),
            MigrationError::NotApplied(rejection) if rejection.reason() != Reason::ReplicationRejected => {
                if rejection.reason() == Reason::NotPrimary {
                    grpc_status::lagging()
                } else {
                    grpc_status::from_rejection(&rejection)
                }
            }
            MigrationError::NotApplied(rejection) => {
                grpc_status::with_detail(&grpc_status::migration_rejected(), &rejection.detail)
            }
            MigrationError::Scratch(_)
            | MigrationError::Unreachable(_)
            | MigrationError::Source(_)
            | MigrationError::Differs(_)
            | MigrationError::Gap(_) => {
                grpc_status::with_detail(&grpc_status::source_unavailable(), &error.to_string())
            }
        }
    }
}

impl Migration for MigrationService {
    type VerifyStream = job::Updates<VerifyMigrationUpdate>;

    async fn start(&self, request: Request<StartMigrationRequest>) -> Result<Response<MigrationStatus>, Status> {
        let answer = async |StartMigrationRequest { source, login }, call: CallContext| {
            let (source, login) = (source.unwrap_or_default(), login.unwrap_or_default());
            self.change(&call, self.context.migrator().start(source, login, call.deadline)).await
        };
        let source = request.get_ref().source.clone().unwrap_or_default();
        let about = format!("from {}, prefix \"{}\"", source.endpoints.join(","), source.prefix.escape_ascii());
        self.start.unary_about(about, request, answer).await
    }

    async fn status(&self, request: Request<MigrationStatusRequest>) -> Result<Response<MigrationStatus>, Status> {
        self.status.unary(request, |request, call| self.answer_status(request, call)).await
    }

    async fn verify(&self, request: Request<VerifyMigrationRequest>) -> Result<Response<Self::VerifyStream>, Status> {
        let (call_record, _, _call) =
            self.verify.open_response_stream(LearnerPolicy::Rejected, Subject::None, request).await?;
        let (migrator, permit) =
            (Arc::clone(self.context.migrator()), Arc::clone(&self.source_reads).try_acquire_owned());
        let work = move |job: Arc<Job<Update>>| async move {
            let _permit = permit.map_err(|_| grpc_status::overloaded())?;
            migrator.verify(&job.progress).await?;
            Ok(Update::Status(migrator.status()?))
        };
        let to_message = |update| VerifyMigrationUpdate { update: Some(update) };
        Ok(job::stream((self.verify.clone(), call_record), self.stopping.clone(), (Update::Progress, to_message), work))
    }

    async fn cutover(&self, request: Request<CutoverRequest>) -> Result<Response<MigrationStatus>, Status> {
        let answer = async |request: CutoverRequest, call: CallContext| {
            self.change(&call, self.context.migrator().cut_over(request, call.deadline)).await
        };
        self.cutover.unary(request, answer).await
    }

    async fn abort(&self, request: Request<AbortMigrationRequest>) -> Result<Response<MigrationStatus>, Status> {
        let answer =
            async |_, call: CallContext| self.change(&call, self.context.migrator().abort(call.deadline)).await;
        self.abort.unary(request, answer).await
    }

    async fn finish(&self, request: Request<FinishMigrationRequest>) -> Result<Response<MigrationStatus>, Status> {
        self.finish.unary(request, async |_, call| self.change(&call, self.context.migrator().finish()).await).await
    }
}

//! Backup: the archive, for `holdfastctl backup` and `holdfastctl restore`. Archiver: its part of the peer port.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use holdfast_base::metrics::RpcKind::{ServerStream, Unary};
use holdfast_base::rt;
use holdfast_base::types::FeatureLevel;
use holdfast_proto::archive::archiver_server::Archiver as ArchiverApi;
use holdfast_proto::archive::{ExchangeRequest, FindRequest, FindResponse, MemberState};
use holdfast_proto::utc_text;
use holdfast_proto::v1::backup_server::Backup;
use holdfast_proto::v1::backup_update::Update;
use holdfast_proto::v1::{
    BackupStatusRequest, BackupStatusResponse, BackupUpdate, CreateBaseRequest, DoctorRequest, DrillRequest,
    FindRevisionRequest, FindRevisionResponse, ListArchiveRequest, PruneArchiveRequest, ReadArchivedKeysRequest,
    VerifyArchiveRequest,
};
use holdfast_store::storage::View;
use holdfast_store::{mvcc, state};
use prost::Message;
use tokio::sync::mpsc;
use tonic::{Request, Response, Status};

use crate::api::ApiOptions;
use crate::api::call::shutdown::TerminationSignal;
use crate::api::call::{ApiContext, CallContext, LearnerPolicy, RequiredRole, RpcMethod};
use crate::api::grpc_status::{self, OrStatus as _};
use crate::api::wire::response_stream::streamed;
use crate::archive::{ArchiveError, Archiver, Progress};
use crate::member::Member;

const SERVICE: &str = "holdfast.v1.Backup";
const PROGRESS_INTERVAL: Duration = Duration::from_millis(250);
/// A client must read a message in this time.
const SEND_TIMEOUT: Duration = Duration::from_secs(600);
/// By which a client's clock may be ahead.
const FUTURE_S_MAX: u64 = 5;

type Updates = Pin<Box<dyn Stream<Item = Result<BackupUpdate, Status>> + Send>>;

pub struct BackupService {
    context: ApiContext,
    archiver: Option<Archiver>,
    stopping: TerminationSignal,
    status: RpcMethod,
    find_revision: RpcMethod,
    list: RpcMethod,
    verify: RpcMethod,
    create_base: RpcMethod,
    prune: RpcMethod,
    doctor: RpcMethod,
    drill: RpcMethod,
    read_keys: RpcMethod,
}

/// What the work of one call gets.
struct Job {
    archiver: Archiver,
    progress: Progress,
    updates: mpsc::Sender<Result<Update, Status>>,
}

impl Job {
    /// Returns whether the client has taken it.
    async fn send(&self, update: Result<Update, Status>) -> bool {
        rt::timeout(SEND_TIMEOUT, Box::pin(self.updates.send(update))).await.is_ok_and(|sent| sent.is_ok())
    }
}

/// Ends a job when its client is gone.
struct CancelOnDrop(Progress);

impl Drop for CancelOnDrop {
    fn drop(&mut self) {
        self.0.cancel();
    }
}

impl BackupService {
    pub fn new(context: &ApiContext, options: &ApiOptions) -> Self {
        let stream = |method| context.rpc(ServerStream, SERVICE, method);
        Self {
            context: context.clone(),
            archiver: options.archiver.clone(),
            stopping: TerminationSignal::new(context, options),
            status: context.rpc(Unary, SERVICE, "Status").served_by_learners(),
            find_revision: context.rpc(Unary, SERVICE, "FindRevision").require_role(RequiredRole::User),
            list: stream("List"),
            verify: stream("Verify"),
            create_base: stream("CreateBase"),
            prune: stream("Prune"),
            doctor: stream("Doctor"),
            drill: stream("Drill"),
            read_keys: stream("ReadKeys"),
        }
    }

    async fn answer_status(&self) -> Result<BackupStatusResponse, Status> {
        let status = self.archiver.as_ref().map(Archiver::status).unwrap_or_default();
        Ok(BackupStatusResponse { header: Some(self.context.member().header()?), ..status })
    }

    async fn answer_find_revision(&self, unix_s: u64, call: CallContext) -> Result<FindRevisionResponse, Status> {
        let now = self.context.member().peers().wall_clocks().cluster_unix_ms();
        let time = utc_text(unix_s.saturating_mul(1000));
        if unix_s > now / 1000 + FUTURE_S_MAX {
            return Err(Status::invalid_argument(format!(
                "holdfast: {time} is in the future: it is {}",
                utc_text(now)
            )));
        }
        self.context.read_barrier(&call).await?;
        let context = &self.context;
        let find = move |view: &dyn View| -> Result<_, Status> {
            let compacted = mvcc::compacted(view).or_status()?;
            Ok(state::revision_at(view, unix_s).or_status()?.filter(|(revision, _)| *revision >= compacted))
        };
        match context.reads().lookup(call.class, call.deadline, find).await?? {
            Some((revision, next_unix_s)) => {
                ArchiveError::check_clock(revision, next_unix_s.saturating_mul(1000), now).map_err(to_status)?;
                Ok(FindRevisionResponse {
                    header: Some(context.member().header_at(context.member().revision()?)),
                    revision: revision.0,
                })
            }
            None if context.member().feature_level()? < FeatureLevel::TIME_INDEX => {
                Err(Status::out_of_range("holdfast: the cluster records no times until `upgrade finish` has run"))
            }
            None => Err(Status::out_of_range(format!("holdfast: the cluster's history begins after {time}"))),
        }
    }

    /// Runs `work` as a task of its own, which cleans up also if the client leaves. Sends its progress meanwhile.
    async fn stream<Q, F>(
        &self,
        rpc: &RpcMethod,
        request: Request<Q>,
        work: impl FnOnce(Q, std::sync::Arc<Job>) -> F + Send + 'static,
    ) -> Result<Response<Updates>, Status>
    where
        Q: Message + 'static,
        F: Future<Output = Result<Update, ArchiveError>> + Send,
    {
        let (call_record, request, _call) = rpc.open_response_stream(LearnerPolicy::Served, request).await?;
        let no_archive = || Status::failed_precondition("holdfast: this member has no --archive-url");
        let admitted = self
            .archiver
            .clone()
            .ok_or_else(no_archive)
            .and_then(|archiver| Ok((archiver.request_permit().ok_or_else(grpc_status::overloaded)?, archiver)));
        let (permit, archiver) = match admitted {
            Ok(admitted) => admitted,
            Err(status) => {
                call_record.finish(Some(&status));
                return Err(status);
            }
        };
        let ((updates, mut received), progress) = (mpsc::channel(1), CancelOnDrop(Progress::default()));
        let job = std::sync::Arc::new(Job { archiver, progress: progress.0.clone(), updates });
        rt::spawn(async move {
            let result = work(request, job.clone()).await;
            drop(permit);
            job.send(result.map_err(to_status)).await;
        });
        let (rpc, mut stopping) = (rpc.clone(), self.stopping.clone());
        Ok(streamed(async_stream::stream! {
            loop {
                let next = tokio::select! {
                    biased;
                    stopped = stopping.shutdown_requested() => Some(Err(stopped)),
                    next = received.recv() => next,
                    () = rt::sleep(PROGRESS_INTERVAL) => Some(Ok(Update::Progress(progress.0.now()))),
                };
                match next {
                    Some(Ok(update)) => {
                        let update = BackupUpdate { update: Some(update) };
                        rpc.record_response(&update);
                        yield Ok(update);
                    }
                    Some(Err(status)) => {
                        call_record.finish(Some(&status));
                        yield Err(status);
                        return;
                    }
                    None => break,
                }
            }
            call_record.finish(None);
            // As a whole, so that the stream owns it.
            drop(progress);
        }))
    }
}

/// Never `Unavailable`: the member works, and clients would report a lost connection.
fn to_status(error: ArchiveError) -> Status {
    let message = format!("holdfast: {error}");
    match error {
        ArchiveError::NotCovered { .. } => Status::out_of_range(message),
        ArchiveError::Damaged { .. } | ArchiveError::ReplayDiffers { .. } => Status::data_loss(message),
        _ => Status::failed_precondition(message),
    }
}

impl Backup for BackupService {
    type ListStream = Updates;
    type VerifyStream = Updates;
    type CreateBaseStream = Updates;
    type PruneStream = Updates;
    type DoctorStream = Updates;
    type DrillStream = Updates;
    type ReadKeysStream = Updates;

    async fn status(&self, request: Request<BackupStatusRequest>) -> Result<Response<BackupStatusResponse>, Status> {
        self.status.unary(request, |BackupStatusRequest {}, _call| self.answer_status()).await
    }

    async fn find_revision(
        &self,
        request: Request<FindRevisionRequest>,
    ) -> Result<Response<FindRevisionResponse>, Status> {
        self.find_revision.unary(request, |request, call| self.answer_find_revision(request.unix_s, call)).await
    }

    async fn list(&self, request: Request<ListArchiveRequest>) -> Result<Response<Updates>, Status> {
        self.stream(
            &self.list,
            request,
            |_, job| async move { job.archiver.list(&job.progress).await.map(Update::Listing) },
        )
        .await
    }

    async fn verify(&self, request: Request<VerifyArchiveRequest>) -> Result<Response<Updates>, Status> {
        self.stream(&self.verify, request, |request, job| async move {
            job.archiver.verify(request.level(), &job.progress).await.map(Update::Verified)
        })
        .await
    }

    async fn create_base(&self, request: Request<CreateBaseRequest>) -> Result<Response<Updates>, Status> {
        self.stream(&self.create_base, request, |_, job| async move {
            job.archiver.create_base(&job.progress).await.map(Update::Base)
        })
        .await
    }

    async fn prune(&self, request: Request<PruneArchiveRequest>) -> Result<Response<Updates>, Status> {
        self.stream(&self.prune, request, |request, job| async move {
            job.archiver.prune(request.dry_run, &job.progress).await.map(Update::Pruned)
        })
        .await
    }

    async fn doctor(&self, request: Request<DoctorRequest>) -> Result<Response<Updates>, Status> {
        self.stream(&self.doctor, request, |_, job| async move {
            job.archiver.doctor(&job.progress).await.map(Update::Doctor)
        })
        .await
    }

    async fn drill(&self, request: Request<DrillRequest>) -> Result<Response<Updates>, Status> {
        self.stream(
            &self.drill,
            request,
            |_, job| async move { job.archiver.drill(&job.progress).await.map(Update::Drill) },
        )
        .await
    }

    async fn read_keys(&self, request: Request<ReadArchivedKeysRequest>) -> Result<Response<Updates>, Status> {
        self.stream(&self.read_keys, request, |request, job| async move {
            let send = |keys| job.send(Ok(Update::Keys(keys)));
            job.archiver.read_keys(request, &job.progress, send).await.map(Update::Keys)
        })
        .await
    }
}

pub struct ArchiverService {
    pub member: Arc<Member>,
    pub archiver: Option<Archiver>,
}

impl ArchiverApi for ArchiverService {
    async fn exchange(&self, request: Request<ExchangeRequest>) -> Result<Response<MemberState>, Status> {
        let ExchangeRequest { envelope, state } = request.into_inner();
        let sender = self.member.peers().check(envelope.as_ref())?;
        let Some(archiver) = &self.archiver else { return Ok(Response::new(MemberState::default())) };
        archiver.receive(sender, state.unwrap_or_default());
        Ok(Response::new(archiver.own_state()))
    }

    async fn find(&self, request: Request<FindRequest>) -> Result<Response<FindResponse>, Status> {
        let FindRequest { envelope, key } = request.into_inner();
        self.member.peers().check(envelope.as_ref())?;
        let archiver = self.archiver.as_ref().ok_or_else(|| Status::failed_precondition("no --archive-url"))?;
        let is_found =
            archiver.has_object(&key).await.map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(Response::new(FindResponse { is_found }))
    }
}

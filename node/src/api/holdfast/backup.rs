//! Backup: the archive, for `holdfastctl backup` and `holdfastctl restore`. Archiver: its part of the peer port.

use std::sync::Arc;
use std::time::Duration;

use holdfast_backup::encryption::Key;
use holdfast_base::metrics::RpcKind::{ServerStream, Unary};
use holdfast_base::rt;
use holdfast_proto::archive::archiver_server::Archiver as ArchiverApi;
use holdfast_proto::archive::{ExchangeRequest, FindRequest, FindResponse, KeysRequest, MemberState};
use holdfast_proto::text::{exact_utc_text, utc_text};
use holdfast_proto::v1::backup_server::Backup;
use holdfast_proto::v1::backup_update::Update;
use holdfast_proto::v1::{
    BackupStatusRequest, BackupStatusResponse, BackupUpdate, CreateBaseRequest, DoctorRequest, DrillRequest,
    FindRevisionRequest, FindRevisionResponse, KeyringRequest, ListArchiveRequest, MemberKeys, PruneArchiveRequest,
    ReadArchivedHistoryRequest, ReadArchivedKeysRequest, RestoreTarget, VerifyArchiveRequest,
};
use holdfast_store::auth::BuiltinRole;
use holdfast_store::storage::View;
use holdfast_store::{mvcc, state};
use prost::Message;
use tonic::{Request, Response, Status};

use super::inspect::history_start;
use super::job::{self, Job};
use crate::api::ApiOptions;
use crate::api::call::audit_log::describe_keys;
use crate::api::call::shutdown::TerminationSignal;
use crate::api::call::{ApiContext, CallContext, LearnerPolicy, RequiredRole, RpcMethod, Subject};
use crate::api::grpc_status::{self, OrStatus as _};
use crate::archive::{ArchiveError, Archiver};
use crate::member::Member;
use crate::replication::Replicator;

const SERVICE: &str = "holdfast.v1.Backup";
/// By which a client's clock may be ahead.
const FUTURE_S_MAX: u64 = 5;
const KEYS_LOGGED_MAX: usize = 16;
const STATE_TIMEOUT: Duration = Duration::from_millis(500);

type Updates = job::Updates<BackupUpdate>;

pub struct BackupService {
    context: ApiContext,
    archiver: Option<Archiver>,
    replicator: Arc<Replicator>,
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
    read_history: RpcMethod,
    keyring: RpcMethod,
}

impl BackupService {
    pub fn new(context: &ApiContext, options: &ApiOptions) -> Self {
        let stream = |method| context.rpc(ServerStream, SERVICE, method);
        Self {
            context: context.clone(),
            archiver: options.archiver.clone(),
            replicator: Arc::clone(&options.replicator),
            stopping: TerminationSignal::new(context, options),
            status: context.rpc(Unary, SERVICE, "Status").for_role(BuiltinRole::Monitor).served_by_learners(),
            find_revision: context.rpc(Unary, SERVICE, "FindRevision").require_role(RequiredRole::User),
            list: stream("List").for_role(BuiltinRole::Monitor),
            verify: stream("Verify").for_role(BuiltinRole::Backup),
            create_base: stream("CreateBase").for_role(BuiltinRole::Backup),
            prune: stream("Prune").for_role(BuiltinRole::Backup),
            doctor: stream("Doctor").for_role(BuiltinRole::Backup),
            drill: stream("Drill").for_role(BuiltinRole::Backup),
            read_keys: stream("ReadKeys"),
            read_history: stream("ReadHistory"),
            keyring: stream("Keyring"),
        }
    }

    async fn answer_status(&self, call: CallContext) -> Result<BackupStatusResponse, Status> {
        let status = match &self.archiver {
            Some(archiver) => archiver.checked_status().await,
            None => BackupStatusResponse::default(),
        };
        // The rest is of use also if the state does not answer.
        let read = self.context.reads().lookup(call.class, call.deadline, history_start);
        let history_start = rt::timeout(STATE_TIMEOUT, Box::pin(read)).await.ok().and_then(|read| read.ok()?.ok());
        Ok(BackupStatusResponse { header: Some(self.context.member().header()?), history_start, ..status })
    }

    async fn answer_find_revision(
        &self,
        request: FindRevisionRequest,
        call: CallContext,
    ) -> Result<FindRevisionResponse, Status> {
        let FindRevisionRequest { unix_s, fraction_ms, or_start } = request;
        let unix_ms = RestoreTarget { fraction_ms, ..RestoreTarget::time(unix_s) }.unix_ms().unwrap_or_default();
        let now = self.context.member().peers().wall_clocks().cluster_unix_ms();
        let time = exact_utc_text(unix_ms);
        if unix_ms / 1000 > now / 1000 + FUTURE_S_MAX {
            return Err(Status::invalid_argument(format!(
                "holdfast: {time} is in the future: it is {}",
                utc_text(now)
            )));
        }
        self.context.read_barrier(&call).await?;
        let context = &self.context;
        let find = move |view: &dyn View| -> Result<_, Status> {
            let compacted = mvcc::compacted(view).or_status()?;
            let found = state::revision_at(view, unix_ms).or_status()?;
            let found = found.filter(|(revision, _)| *revision >= compacted);
            let start = (found.is_none() && or_start).then(|| history_start(view)).transpose().or_status()?;
            Ok((found, start.filter(|start| unix_s < start.unix_s)))
        };
        let (found, start) = context.reads().lookup(call.class, call.deadline, find).await??;
        let revision = match (found, start) {
            (Some((revision, next_unix_s)), _) => {
                ArchiveError::check_clock(revision, next_unix_s.saturating_mul(1000), now).map_err(to_status)?;
                revision.0
            }
            (None, Some(start)) => start.compact_revision.max(1),
            _ => return Err(Status::out_of_range(format!("holdfast: the cluster's history begins after {time}"))),
        };
        let header = Some(context.member().header_at(context.member().revision()?));
        Ok(FindRevisionResponse { header, revision, start })
    }

    async fn stream<Q, F>(
        &self,
        (rpc, subject): (&RpcMethod, Subject),
        request: Request<Q>,
        work: impl FnOnce(Q, Archiver, Arc<Job<Update>>) -> F + Send + 'static,
    ) -> Result<Response<Updates>, Status>
    where
        Q: Message + 'static,
        F: Future<Output = Result<Update, ArchiveError>> + Send,
    {
        let (call_record, request, _call) = rpc.open_response_stream(LearnerPolicy::Served, subject, request).await?;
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
        let work = move |job| async move {
            let _permit = permit;
            work(request, archiver, job).await.map_err(to_status)
        };
        let to_message = |update| BackupUpdate { update: Some(update) };
        Ok(job::stream((rpc.clone(), call_record), self.stopping.clone(), (Update::Progress, to_message), work))
    }
}

/// For the audit log, with the ids of the keys.
fn describe_keyring_request(request: &KeyringRequest) -> String {
    let given =
        request.master_keys.iter().take(KEYS_LOGGED_MAX).filter_map(|key| Some(Key::from_bytes(key)?.id().to_string()));
    let given: Vec<String> = given.collect();
    let forced = if request.force { " forced" } else { "" };
    format!("{} id={:.16} sent_keys={}{forced}", request.action().as_str_name(), request.id, given.join(","))
}

/// Never `Unavailable`: the member works, and clients would report a lost connection.
pub(super) fn to_status(error: ArchiveError) -> Status {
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
    type ReadHistoryStream = Updates;
    type KeyringStream = Updates;

    async fn status(&self, request: Request<BackupStatusRequest>) -> Result<Response<BackupStatusResponse>, Status> {
        self.status.unary(request, |BackupStatusRequest {}, call| self.answer_status(call)).await
    }

    async fn find_revision(
        &self,
        request: Request<FindRevisionRequest>,
    ) -> Result<Response<FindRevisionResponse>, Status> {
        self.find_revision.unary(request, |request, call| self.answer_find_revision(request, call)).await
    }

    async fn list(&self, request: Request<ListArchiveRequest>) -> Result<Response<Updates>, Status> {
        self.stream((&self.list, Subject::None), request, |_, archiver, job| async move {
            archiver.list(&job.progress).await.map(Update::Listing)
        })
        .await
    }

    async fn verify(&self, request: Request<VerifyArchiveRequest>) -> Result<Response<Updates>, Status> {
        self.stream((&self.verify, Subject::None), request, |request, archiver, job| async move {
            archiver.verify(request.level(), &job.progress).await.map(Update::Verified)
        })
        .await
    }

    async fn create_base(&self, request: Request<CreateBaseRequest>) -> Result<Response<Updates>, Status> {
        self.stream((&self.create_base, Subject::None), request, |_, archiver, job| async move {
            archiver.create_base(&job.progress).await.map(Update::Base)
        })
        .await
    }

    async fn prune(&self, request: Request<PruneArchiveRequest>) -> Result<Response<Updates>, Status> {
        let subject = Subject::from(format!("dry_run={}", request.get_ref().dry_run));
        self.stream((&self.prune, subject), request, |request, archiver, job| async move {
            archiver.prune(request.dry_run, &job.progress).await.map(Update::Pruned)
        })
        .await
    }

    async fn doctor(&self, request: Request<DoctorRequest>) -> Result<Response<Updates>, Status> {
        self.stream((&self.doctor, Subject::None), request, |_, archiver, job| async move {
            archiver.doctor(&job.progress).await.map(Update::Doctor)
        })
        .await
    }

    async fn drill(&self, request: Request<DrillRequest>) -> Result<Response<Updates>, Status> {
        self.stream((&self.drill, Subject::None), request, |request, archiver, job| async move {
            match request.as_of_unix_ms {
                0 => archiver.drill(&job.progress).await.map(Update::Drill),
                unix_ms => archiver.drill_as_of(unix_ms, &job.progress).await.map(Update::Drill),
            }
        })
        .await
    }

    async fn read_keys(&self, request: Request<ReadArchivedKeysRequest>) -> Result<Response<Updates>, Status> {
        let ReadArchivedKeysRequest { target, key, range_end, .. } = request.get_ref();
        let subject = Subject::from(format!("{}, at {}", describe_keys(key, range_end), target.unwrap_or_default()));
        self.stream((&self.read_keys, subject), request, |request, archiver, job| async move {
            let send = |keys| job.send(Ok(Update::Keys(keys)));
            archiver.read_keys(request, &job.progress, send).await.map(Update::Keys)
        })
        .await
    }

    async fn read_history(&self, request: Request<ReadArchivedHistoryRequest>) -> Result<Response<Updates>, Status> {
        let subject = Subject::from(describe_keys(&request.get_ref().key, &[]));
        self.stream((&self.read_history, subject), request, |request, archiver, job| async move {
            archiver.read_history(request, &job.progress).await.map(Update::History)
        })
        .await
    }

    async fn keyring(&self, request: Request<KeyringRequest>) -> Result<Response<Updates>, Status> {
        let subject = Subject::from(describe_keyring_request(request.get_ref()));
        let replicator = Arc::clone(&self.replicator);
        self.stream((&self.keyring, subject), request, |request, archiver, job| async move {
            job.progress.begin("reading the keyring", 0);
            Box::pin(replicator.change_keyring(&archiver.archive()?, &request)).await.map(Update::Keyring)
        })
        .await
    }
}

pub struct ArchiverService {
    pub member: Arc<Member>,
    pub archiver: Option<Archiver>,
    pub replicator: Arc<Replicator>,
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

    async fn keys(&self, request: Request<KeysRequest>) -> Result<Response<MemberKeys>, Status> {
        let KeysRequest { envelope, wrapped } = request.into_inner();
        self.member.peers().check(envelope.as_ref())?;
        Ok(Response::new(self.replicator.own_keys(&wrapped).await))
    }
}

//! Maintenance: status, alarms, hashes, defragmentation, snapshots and leadership transfer.

use std::pin::Pin;
use std::sync::Arc;

use futures::Stream;
use holdfast_base::metrics::RpcKind::{ServerStream, Unary};
use holdfast_base::rt;
use holdfast_base::types::{Condition, MemberId, Revision};
use holdfast_proto::etcdserverpb::alarm_request::AlarmAction;
use holdfast_proto::etcdserverpb::downgrade_request::DowngradeAction;
use holdfast_proto::etcdserverpb::maintenance_server::Maintenance;
use holdfast_proto::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, AlarmType, DefragmentRequest, DefragmentResponse, DowngradeInfo,
    DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, HashRequest, HashResponse, MoveLeaderRequest,
    MoveLeaderResponse, SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};
use holdfast_proto::log::outcome::Result as Outcome;
use holdfast_store::auth::BuiltinRole;
use holdfast_store::mvcc::{HashPass, HashScope, HashStep, KvHash};
use holdfast_store::state::command;
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use super::snapshot_resume::{KeptSnapshots, Resume};
use super::snapshot_stream;
use crate::api::call::shutdown::TerminationSignal;
use crate::api::call::{ApiContext, CallContext, RequiredRole, RpcMethod};
use crate::api::grpc_status::{self, OrStatus as _};
use crate::api::wire::response_stream::streamed;
use crate::api::{ApiOptions, ETCD_CLUSTER_VERSION, ETCD_VERSION, route};
use crate::control::{Compaction, LeadershipController, Space};
use crate::etcd_snapshot::STORAGE_VERSION;
use crate::health::SpaceLevel;
use crate::member::RequestError;
use crate::raft::MemberChangeError;

const SERVICE: &str = "etcdserverpb.Maintenance";

/// Rows hashed in one step, which delays other reads.
const HASH_STEP_ROWS: usize = 4096;

/// Concurrent snapshot streams. Each keeps an engine open.
const SNAPSHOTS_MAX: usize = 4;

pub struct MaintenanceService {
    context: ApiContext,
    compaction: Arc<Compaction>,
    space: Arc<Space>,
    leadership: Arc<LeadershipController>,
    stopping: TerminationSignal,
    alarms: RpcMethod,
    alarm: RpcMethod,
    status: RpcMethod,
    defragment: RpcMethod,
    defragment_permit: Arc<Semaphore>,
    hash: RpcMethod,
    hash_kv: RpcMethod,
    snapshot: RpcMethod,
    snapshot_permits: Arc<Semaphore>,
    kept_snapshots: KeptSnapshots<snapshot_stream::SnapshotFile>,
    move_leader: RpcMethod,
    downgrade: RpcMethod,
}

impl MaintenanceService {
    pub fn new(context: &ApiContext, options: &ApiOptions) -> Self {
        let (kept_snapshots, expiry) = KeptSnapshots::new();
        context.member().halt().supervise_job("kept-snapshots", expiry);
        Self {
            context: context.clone(),
            compaction: Arc::clone(&options.components.compaction),
            space: Arc::clone(&options.components.space),
            leadership: Arc::clone(&options.components.leadership),
            stopping: TerminationSignal::new(context, options),
            // Health checks list alarms, so any user may. Changing them requires `root`.
            alarms: context.rpc(Unary, SERVICE, "Alarm").require_role(RequiredRole::User),
            alarm: context.rpc(Unary, SERVICE, "Alarm").for_role(BuiltinRole::Operator),
            status: context.rpc(Unary, SERVICE, "Status").require_role(RequiredRole::Nothing).served_by_learners(),
            defragment: context.rpc(Unary, SERVICE, "Defragment").for_role(BuiltinRole::Operator).served_by_learners(),
            defragment_permit: Arc::new(Semaphore::new(1)),
            // Only for root, because the hashes of two revisions allow to test guesses of a value.
            hash: context.rpc(Unary, SERVICE, "Hash").served_by_learners(),
            hash_kv: context.rpc(Unary, SERVICE, "HashKV").served_by_learners(),
            snapshot: context.rpc(ServerStream, SERVICE, "Snapshot").for_role(BuiltinRole::Backup).served_by_learners(),
            snapshot_permits: Arc::new(Semaphore::new(SNAPSHOTS_MAX)),
            kept_snapshots,
            move_leader: context.rpc(Unary, SERVICE, "MoveLeader").for_role(BuiltinRole::Operator),
            downgrade: context.rpc(Unary, SERVICE, "Downgrade"),
        }
    }

    async fn answer_alarm(&self, request: AlarmRequest, call: CallContext) -> Result<AlarmResponse, Status> {
        let member = self.context.member();
        if request.action() == AlarmAction::Get {
            self.context.read_barrier(&call).await?;
            let mut alarms = member.alarms()?;
            let wanted = request.alarm();
            alarms.retain(|alarm| wanted == AlarmType::None || alarm.alarm() == wanted);
            return Ok(AlarmResponse { header: Some(member.header()?), alarms });
        }
        let mut response = self
            .context
            .propose(command::alarm(request), &call, |outcome| match outcome {
                Outcome::Alarm(alarm) => Some(alarm),
                _ => None,
            })
            .await?;
        for changed in &response.alarms {
            let (alarm, user) = (changed.alarm().as_str_name(), call.caller.name());
            tracing::info!(
                event = "alarm",
                alarm,
                action = request.action().as_str_name(),
                user,
                "alarm changed by a client"
            );
        }
        self.context.complete_header(&mut response.header);
        Ok(response)
    }

    fn answer_status(&self) -> Result<StatusResponse, Status> {
        let context = &self.context;
        let status = context.member().status();
        let usage = context.member().usage().or_status()?;
        let mut errors: Vec<String> = Vec::new();
        if status.leader.is_none() {
            errors.push(grpc_status::no_leader().message().to_owned());
        }
        errors.extend(context.member().alarms()?.iter().map(format_alarm));
        if context.health().has(Condition::Removed) {
            errors.push(format!("holdfast: {}", RequestError::Removed));
        }
        let state = context.health().conditions().state_name();
        if state == Condition::LogCorrupt.state_name() {
            let entries = context.member().applier().corrupt_entries.list().len();
            errors.push(format!("holdfast: {state}: {entries} entries"));
        }
        if state == Condition::StateCorrupt.state_name() {
            errors.push("holdfast: state-corrupt: this member repairs itself from another one".to_owned());
        }
        errors.extend(
            context
                .health()
                .quota_excess()
                .map(|excess| format!("holdfast: {}: {excess}", Condition::SpaceAlarm.state_name())),
        );
        let space = context.health().space();
        if space.level != SpaceLevel::Enough {
            errors.push(format!("holdfast: {state}: {space}"));
        }
        Ok(StatusResponse {
            header: Some(context.member().header()?),
            version: ETCD_VERSION.to_owned(),
            db_size: to_wire_bytes(usage.total_bytes),
            leader: status.leader.map_or(0, |leader| leader.0),
            raft_index: status.committed_index,
            raft_term: status.term,
            raft_applied_index: status.applied_index,
            errors,
            db_size_in_use: to_wire_bytes(usage.live_bytes.min(usage.total_bytes)),
            is_learner: context
                .member()
                .members()
                .get(context.member().member_id())
                .is_some_and(|member| member.is_learner()),
            storage_version: STORAGE_VERSION.to_owned(),
            db_size_quota: to_wire_bytes(context.member().limits().quota_bytes_max),
            // Always empty, but clients of 3.6 expect the message.
            downgrade_info: Some(DowngradeInfo::default()),
        })
    }

    /// One at a time, because each uses a thread that the node needs too.
    async fn answer_defragment(&self, call: CallContext) -> Result<DefragmentResponse, Status> {
        let permit = rt::timeout(call.long_deadline.remaining(), Arc::clone(&self.defragment_permit).acquire_owned());
        let Ok(Ok(permit)) = permit.await else { return Err(grpc_status::timed_out()) };
        let started = rt::now();
        let gc = async { Ok(self.compaction.wait_briefly_for_gc(call.long_deadline).await?) };
        self.stopping.clone().or_stopped(gc).await?;
        self.space.defragment(permit).await.or_status()?;
        self.context.member().state_metrics().defragmentation.observe(rt::elapsed_since(started).as_secs_f64());
        // As in etcd, without a header.
        Ok(DefragmentResponse { header: None })
    }

    /// Hashes the whole history: members need not be equal in anything else.
    async fn answer_hash(&self, call: CallContext) -> Result<HashResponse, Status> {
        let found = self.hash_rows(HashScope::History, Revision(0), call).await?;
        Ok(HashResponse { header: Some(self.context.member().header_at(found.hash_revision)), hash: found.hash })
    }

    /// Hashes the keys at a revision, so that the result is the same before and after its compaction.
    async fn answer_hash_kv(&self, request: HashKvRequest, call: CallContext) -> Result<HashKvResponse, Status> {
        let found = self.hash_rows(HashScope::Keys, Revision(request.revision), call).await?;
        // etcd reports -1 if history was never compacted.
        let compact_revision = if found.compact_revision.0 == 0 { -1 } else { found.compact_revision.0 };
        Ok(HashKvResponse {
            header: Some(self.context.member().header()?),
            hash: found.hash,
            compact_revision,
            hash_revision: found.hash_revision.0,
        })
    }

    async fn hash_rows(&self, scope: HashScope, at: Revision, call: CallContext) -> Result<KvHash, Status> {
        let started = rt::now();
        let hashed = self.hash_in_steps(scope, at, call).await;
        self.context.member().state_metrics().hashing.observe(rt::elapsed_since(started).as_secs_f64());
        hashed
    }

    async fn hash_in_steps(&self, scope: HashScope, at: Revision, call: CallContext) -> Result<KvHash, Status> {
        let store = self.context.member().store();
        let mut pass = HashPass::begin_over(scope, &*store.engine().view(), at).or_status()?;
        loop {
            // Continues in the new state if a snapshot replaced the old one.
            let store = Arc::clone(store);
            let hash = rt::reads().run_step(move || {
                let step = pass.step(&*store.engine().view(), HASH_STEP_ROWS);
                (pass, step)
            });
            let (moved_on, step) = hash.await.map_err(RequestError::from)?;
            pass = moved_on;
            if let HashStep::Done(found) = step.or_status()? {
                return Ok(found);
            }
            if call.long_deadline.is_expired() {
                return Err(grpc_status::timed_out());
            }
        }
    }

    async fn answer_move_leader(
        &self,
        request: MoveLeaderRequest,
        call: CallContext,
    ) -> Result<MoveLeaderResponse, Status> {
        match self.leadership.move_leader(MemberId(request.target_id), call.deadline).await {
            // As in etcd, without a header.
            Ok(leader) if leader.0 == request.target_id => Ok(MoveLeaderResponse { header: None }),
            // Clients do not retry this code: each attempt would pause writes again.
            Ok(leader) => Err(Status::failed_precondition(format!(
                "holdfast: leadership transfer failed: {} was elected instead; check the target's disk and network",
                self.context.member().peers().name_or_id(leader.0)
            ))),
            Err(RequestError::Member(MemberChangeError::NotFound)) => Err(grpc_status::bad_transferee()),
            Err(RequestError::NotLeader { .. }) => Err(grpc_status::not_leader()),
            Err(error) => Err(error.into()),
        }
    }

    /// Rejects every version, with etcd's errors: there is only one on-disk format. As in etcd 3.7, canceling succeeds
    /// without a downgrade too.
    fn answer_downgrade(request: &DowngradeRequest) -> Result<DowngradeResponse, Status> {
        let Ok(action) = DowngradeAction::try_from(request.action) else { return Err(grpc_status::unknown_method()) };
        match action {
            DowngradeAction::Validate | DowngradeAction::Enable => Err(if is_version(&request.version) {
                grpc_status::bad_downgrade_target()
            } else {
                grpc_status::bad_downgrade_version()
            }),
            DowngradeAction::Cancel => {
                let version = ETCD_CLUSTER_VERSION.trim_end_matches(".0").to_owned();
                Ok(DowngradeResponse { header: None, version })
            }
        }
    }
}

/// `X.Y`, or `X.Y.Z` with an optional suffix.
fn is_version(text: &str) -> bool {
    let release = text.split(['-', '+']).next().unwrap_or_default();
    let parts: Vec<&str> = release.split('.').collect();
    let has_suffix = release.len() < text.len();
    let is_number = |part: &&str| part.parse::<u32>().is_ok();
    parts.iter().all(is_number) && (parts.len() == 3 || (parts.len() == 2 && !has_suffix))
}

fn to_wire_bytes(count: u64) -> i64 {
    i64::try_from(count).unwrap_or(i64::MAX)
}

fn format_alarm(alarm: &AlarmMember) -> String {
    // As Go's protobuf text output, which omits default values.
    let member = if alarm.member_id == 0 { String::new() } else { format!("memberID:{} ", alarm.member_id) };
    let kind = match AlarmType::try_from(alarm.alarm) {
        Ok(AlarmType::None) => String::new(),
        Ok(kind) => format!("alarm:{} ", kind.as_str_name()),
        Err(_) => format!("alarm:{} ", alarm.alarm),
    };
    member + &kind
}

impl Maintenance for MaintenanceService {
    async fn alarm(&self, request: Request<AlarmRequest>) -> Result<Response<AlarmResponse>, Status> {
        let rpc = if request.get_ref().action() == AlarmAction::Get { &self.alarms } else { &self.alarm };
        let alarm = request.get_ref();
        let (action, kind) = (alarm.action().as_str_name(), alarm.alarm().as_str_name());
        let about = format!("{action} {kind}, member {:x}", alarm.member_id);
        rpc.unary_about(about, request, |alarm, call| self.answer_alarm(alarm, call)).await
    }

    async fn status(&self, request: Request<StatusRequest>) -> Result<Response<StatusResponse>, Status> {
        self.status.unary(request, |StatusRequest {}, _call| async { self.answer_status() }).await
    }

    async fn defragment(&self, request: Request<DefragmentRequest>) -> Result<Response<DefragmentResponse>, Status> {
        self.defragment.unary(request, |DefragmentRequest {}, call| self.answer_defragment(call)).await
    }

    async fn hash(&self, request: Request<HashRequest>) -> Result<Response<HashResponse>, Status> {
        self.hash.unary(request, |HashRequest {}, call| self.answer_hash(call)).await
    }

    async fn hash_kv(&self, request: Request<HashKvRequest>) -> Result<Response<HashKvResponse>, Status> {
        self.hash_kv.unary(request, |hash, call| self.answer_hash_kv(hash, call)).await
    }

    type SnapshotStream = Pin<Box<dyn Stream<Item = Result<SnapshotResponse, Status>> + Send>>;

    async fn snapshot(&self, request: Request<SnapshotRequest>) -> Result<Response<Self::SnapshotStream>, Status> {
        let (mut call_record, _request) = self.snapshot.open_stream(&request).await?;
        let quorum = snapshot_stream::Quorum::from_metadata(request.metadata());
        if quorum == snapshot_stream::Quorum::Optional {
            call_record.subject = "with --without-quorum".to_owned().into();
        }
        let permit = Arc::clone(&self.snapshot_permits).try_acquire_owned().map_err(|_| grpc_status::overloaded());
        let permit = route::check_keys_visible(self.context.member()).and(permit);
        let (permit, resume) = match permit.and_then(|permit| Ok((permit, Resume::from_metadata(request.metadata())?)))
        {
            Ok(admitted) => admitted,
            Err(rejected) => {
                call_record.finish(Some(&rejected));
                return Err(rejected);
            }
        };
        let (member, stopping, kept) =
            (self.context.member().clone(), self.stopping.clone(), self.kept_snapshots.clone());
        let reads = Arc::clone(self.context.reads());
        let source = snapshot_stream::SnapshotSource { member, reads, quorum, stopping, kept, resume, permit };
        let mut response = streamed(snapshot_stream::blobs(source, self.snapshot.clone(), call_record));
        if let Some(resume) = resume {
            response.metadata_mut().insert(holdfast_proto::metadata::SNAPSHOT_OFFSET, resume.offset.into());
        }
        Ok(response)
    }

    async fn move_leader(&self, request: Request<MoveLeaderRequest>) -> Result<Response<MoveLeaderResponse>, Status> {
        let about = format!("to member {:x}", request.get_ref().target_id);
        self.move_leader.unary_about(about, request, |to, call| self.answer_move_leader(to, call)).await
    }

    async fn downgrade(&self, request: Request<DowngradeRequest>) -> Result<Response<DowngradeResponse>, Status> {
        let answer = |requested, _call| async move {
            let response = Self::answer_downgrade(&requested)?;
            Ok(DowngradeResponse { header: Some(self.context.member().header()?), ..response })
        };
        let about = format!("{} {}", request.get_ref().action().as_str_name(), request.get_ref().version);
        self.downgrade.unary_about(about, request, answer).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn downgrade_is_rejected() {
        let error_for = |action: DowngradeAction, version: &str| {
            let request = DowngradeRequest { action: action as i32, version: version.to_owned() };
            MaintenanceService::answer_downgrade(&request).unwrap_err().message().to_owned()
        };
        assert_eq!(error_for(DowngradeAction::Validate, "3.4"), "etcdserver: invalid downgrade target version");
        assert_eq!(error_for(DowngradeAction::Enable, "3.4.0"), "etcdserver: invalid downgrade target version");
        assert_eq!(error_for(DowngradeAction::Enable, "3.4.0-rc.1"), "etcdserver: invalid downgrade target version");
        assert_eq!(error_for(DowngradeAction::Enable, "3.4.0.1"), "etcdserver: wrong downgrade target version format");
        assert_eq!(error_for(DowngradeAction::Enable, "three"), "etcdserver: wrong downgrade target version format");
        assert_eq!(error_for(DowngradeAction::Enable, ""), "etcdserver: wrong downgrade target version format");
        let cancel = DowngradeRequest { action: DowngradeAction::Cancel as i32, version: String::new() };
        assert_eq!(MaintenanceService::answer_downgrade(&cancel).unwrap().version, "3.7");
        let unknown = DowngradeRequest { action: 3, version: "3.4".to_owned() };
        let rejected = MaintenanceService::answer_downgrade(&unknown).unwrap_err();
        assert_eq!((rejected.code(), rejected.message()), (tonic::Code::Unknown, "etcdserver: unknown method"));
    }

    #[test]
    fn alarm_is_formatted_like_etcd() {
        let alarm = AlarmMember { member_id: 7, alarm: AlarmType::Nospace as i32 };
        assert_eq!(format_alarm(&alarm), "memberID:7 alarm:NOSPACE ");
        assert_eq!(format_alarm(&AlarmMember { member_id: 0, ..alarm }), "alarm:NOSPACE ");
    }
}

//! Operations: the journal, recent traffic, and the faults of a game day. Also the members' side of the monitor.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::metrics::RpcKind::Unary;
use holdfast_base::rt::{self, InjectedFault};
use holdfast_base::tls::PeerPortAccess;
use holdfast_base::types::Revision;
use holdfast_proto::etcdserverpb::ResponseHeader;
use holdfast_proto::peer::monitor_server::Monitor as MonitorApi;
use holdfast_proto::peer::{MemberLoad, MemberLoadRequest, MemberTrafficRequest, NewEventsRequest, NewEventsResponse};
use holdfast_proto::v1::inject_fault_request::Fault;
use holdfast_proto::v1::operations_server::Operations;
use holdfast_proto::v1::{
    EventsRequest, EventsResponse, InjectFaultRequest, InjectFaultResponse, MemberTraffic, RecordEventRequest,
    RecordEventResponse, SecurityCheck, SecurityRequest, SecurityResponse, SettingsRequest, SettingsResponse,
    TrafficRequest, TrafficResponse,
};
use holdfast_store::auth::{self, BuiltinRole, Caller, RequiredAccess};
use tokio::sync::Semaphore;
use tonic::{Request, Response, Status};

use crate::api::call::audit_log::shorten;
use crate::api::call::{ApiContext, CallContext, RequiredRole, RpcMethod};
use crate::api::grpc_status::{self, OrStatus as _};
use crate::api::{ApiOptions, SecurityChecks, SettingsReport};
use crate::journal::Monitor;
use crate::member::RequestError;

pub(crate) const SERVICE: &str = "holdfast.v1.Operations";
const TOOL_KINDS: [&str; 3] = ["restore", "upgrade", "gameday"];
const MESSAGE_BYTES_MAX: usize = 100;
const DETAIL_BYTES_MAX: usize = 2000;
/// How long a fault lasts unless the tool repeats its call.
const FAULT_LEASE: Duration = Duration::from_secs(3);
const FAULT_MS_MAX: u32 = 60_000;
/// Calls that query all other members, on the connections that also carry writes.
const QUERIES_MAX: usize = 32;

pub struct OperationsService {
    context: ApiContext,
    checks: SecurityChecks,
    report: SettingsReport,
    peer_port: PeerPortAccess,
    monitor: Monitor,
    allows_gameday: bool,
    queries: Semaphore,
    events: RpcMethod,
    record_event: RpcMethod,
    traffic: RpcMethod,
    inject_fault: RpcMethod,
    security: RpcMethod,
    settings: RpcMethod,
}

impl OperationsService {
    pub fn new(context: &ApiContext, options: &ApiOptions) -> Self {
        let rpc = |method| context.rpc(Unary, SERVICE, method).served_by_learners();
        Self {
            context: context.clone(),
            checks: options.security.clone(),
            report: options.settings.clone(),
            peer_port: options.peer_port.clone(),
            monitor: options.monitor.clone(),
            allows_gameday: options.allows_gameday,
            queries: Semaphore::new(QUERIES_MAX),
            // Events may name keys and users. The console polls them, so they are not audited.
            events: rpc("Events").require_role(RequiredRole::Builtin(BuiltinRole::Monitor)),
            record_event: rpc("RecordEvent").for_role(BuiltinRole::Operator),
            security: rpc("Security").for_role(BuiltinRole::Monitor),
            settings: rpc("Settings").for_role(BuiltinRole::Operator),
            traffic: rpc("Traffic").require_role(RequiredRole::User),
            inject_fault: rpc("InjectFault").for_role(BuiltinRole::Operator),
        }
    }

    /// Without the revision, so that a damaged state does not fail the call.
    fn header(&self) -> Option<ResponseHeader> {
        Some(self.monitor.member().header_at(Revision(0)))
    }

    async fn answer_events(&self, request: EventsRequest) -> Result<EventsResponse, Status> {
        let _permit = self.queries.try_acquire().map_err(|_busy| RequestError::Overloaded)?;
        let (silent_members, journal) = (self.monitor.fetch_new_events().await, self.monitor.journal());
        let to_unix_ms = if request.to_unix_ms == 0 { u64::MAX } else { request.to_unix_ms };
        let limit = if request.limit == 0 { usize::MAX } else { request.limit as usize };
        let events = journal.between(request.from_unix_ms..to_unix_ms, limit);
        Ok(EventsResponse { header: self.header(), events, silent_members, oldest_unix_ms: journal.oldest_unix_ms() })
    }

    fn answer_record(&self, request: &RecordEventRequest, call: &CallContext) -> Result<RecordEventResponse, Status> {
        let RecordEventRequest { kind, message, detail } = request;
        let is_short = (1..=MESSAGE_BYTES_MAX).contains(&message.len()) && detail.len() <= DETAIL_BYTES_MAX;
        if !is_short || !TOOL_KINDS.contains(&kind.as_str()) {
            return Err(Status::invalid_argument(format!(
                "holdfast: invalid event: need a kind of {TOOL_KINDS:?}, a message of 1 to {MESSAGE_BYTES_MAX} bytes, \
                 and a detail of at most {DETAIL_BYTES_MAX}"
            )));
        }
        let user = Some(call.caller.name()).filter(|user| !user.is_empty());
        tracing::info!(event = kind.as_str(), detail, user, "{message}");
        Ok(RecordEventResponse { header: self.header() })
    }

    async fn answer_traffic(&self, request: TrafficRequest) -> Result<TrafficResponse, Status> {
        let _permit = self.queries.try_acquire().map_err(|_busy| RequestError::Overloaded)?;
        let to = if request.to_unix_s == 0 { rt::wall_unix_ms() / 1000 } else { request.to_unix_s };
        let traffic = self.monitor.traffic(to.saturating_sub(request.seconds.into())..to).await;
        Ok(TrafficResponse { header: self.header(), ..traffic })
    }

    /// etcd's API accepts an empty password for a new user.
    async fn has_empty_root_password(&self) -> Result<bool, Status> {
        let root = auth::user(self.context.member().store().engine().view().as_ref(), "root").or_status()?;
        let Some(root) = root.filter(|root| !root.has_no_password()) else { return Ok(false) };
        let verified = rt::spawn_blocking(move || auth::verify_password("", &root.fields.password)).await;
        verified.map_err(|error| Status::internal(error.to_string()))
    }

    async fn answer_security(&self) -> Result<SecurityResponse, Status> {
        let _permit = self.queries.try_acquire().map_err(|_busy| RequestError::Overloaded)?;
        let is_open = !self.context.member().auth_cache().is_enabled();
        let empty_password = self.has_empty_root_password().await?.then_some("root's password is empty; change it");
        let open = is_open.then_some("off, so every client is root; see docs/operate/users.md");
        let of_state = [("authentication", open.or(empty_password)), ("peer-port", self.peer_port.open_reason())];
        let checks = Arc::clone(&self.checks);
        let of_settings = rt::spawn_blocking(move || checks()).await.map_err(|it| Status::internal(it.to_string()))?;
        let checks = of_state.map(|(name, finding)| (name, finding.map(str::to_owned))).into_iter();
        let checks = checks.chain(of_settings).map(|(name, finding): (&str, _)| SecurityCheck {
            name: name.to_owned(),
            finding: finding.unwrap_or_default(),
        });
        Ok(SecurityResponse { header: self.header(), checks: checks.collect() })
    }

    async fn answer_settings(&self) -> Result<SettingsResponse, Status> {
        let _permit = self.queries.try_acquire().map_err(|_busy| RequestError::Overloaded)?;
        Ok(SettingsResponse { header: self.header(), ..(self.report)().await })
    }

    fn answer_inject(&self, request: InjectFaultRequest) -> Result<InjectFaultResponse, Status> {
        if !self.allows_gameday {
            return Err(Status::failed_precondition("holdfast: game day not allowed: start it with --allow-gameday"));
        }
        let [amount, sync] = [request.ms, request.sync_ms].map(|ms| Duration::from_millis(ms.into()));
        let fault =
            match Fault::try_from(request.fault).ok().filter(|_| request.ms.max(request.sync_ms) <= FAULT_MS_MAX) {
                Some(Fault::None) => None,
                Some(Fault::Isolation) => Some(InjectedFault::Isolation),
                Some(Fault::Latency) => Some(InjectedFault::Latency(amount)),
                Some(Fault::Disk) => Some(InjectedFault::SlowDisk { sync: amount, scan: Duration::ZERO }),
                Some(Fault::Scan) => Some(InjectedFault::SlowDisk { sync, scan: amount }),
                Some(Fault::Clock) => Some(InjectedFault::ClockBehind(amount)),
                None => return Err(Status::invalid_argument("holdfast: unknown fault, or more than a minute")),
            };
        if let Some(fault) = fault.filter(|fault| rt::injected_fault() != Some(*fault)) {
            tracing::warn!(event = "gameday", %fault, doc = "docs/operate/gameday.md#ending-a-fault", "fault injected");
        }
        rt::inject_fault(fault, FAULT_LEASE);
        Ok(InjectFaultResponse { header: self.header() })
    }
}

impl Operations for OperationsService {
    async fn events(&self, request: Request<EventsRequest>) -> Result<Response<EventsResponse>, Status> {
        self.events.unary(request, |request, _| self.answer_events(request)).await
    }

    async fn record_event(
        &self,
        request: Request<RecordEventRequest>,
    ) -> Result<Response<RecordEventResponse>, Status> {
        let RecordEventRequest { kind, message, .. } = request.get_ref();
        let about = format!("{}: {}", shorten(kind), shorten(message));
        let answer = |request, call| async move { self.answer_record(&request, &call) };
        self.record_event.unary_about(about, request, answer).await
    }

    async fn traffic(&self, request: Request<TrafficRequest>) -> Result<Response<TrafficResponse>, Status> {
        self.traffic.unary(request, |request, _| self.answer_traffic(request)).await
    }

    async fn settings(&self, request: Request<SettingsRequest>) -> Result<Response<SettingsResponse>, Status> {
        self.settings.unary(request, |SettingsRequest {}, _| self.answer_settings()).await
    }

    async fn security(&self, request: Request<SecurityRequest>) -> Result<Response<SecurityResponse>, Status> {
        self.security.unary(request, |SecurityRequest {}, _| self.answer_security()).await
    }

    async fn inject_fault(
        &self,
        request: Request<InjectFaultRequest>,
    ) -> Result<Response<InjectFaultResponse>, Status> {
        let fault = request.get_ref();
        let about = format!("{} ms={} sync_ms={}", fault.fault().as_str_name(), fault.ms, fault.sync_ms);
        self.inject_fault.unary_about(about, request, |fault, _| async move { self.answer_inject(fault) }).await
    }
}

pub struct MonitorService(pub Monitor);

impl MonitorApi for MonitorService {
    async fn new_events(&self, request: Request<NewEventsRequest>) -> Result<Response<NewEventsResponse>, Status> {
        let NewEventsRequest { envelope, after } = request.into_inner();
        self.0.member().peers().check(envelope.as_ref())?;
        Ok(Response::new(self.0.journal().after(after.unwrap_or_default())))
    }

    async fn traffic(&self, request: Request<MemberTrafficRequest>) -> Result<Response<MemberTraffic>, Status> {
        let MemberTrafficRequest { envelope, from_unix_s, to_unix_s } = request.into_inner();
        self.0.member().peers().check(envelope.as_ref())?;
        Ok(Response::new(self.0.own_traffic(&(from_unix_s..to_unix_s))))
    }

    async fn load(&self, request: Request<MemberLoadRequest>) -> Result<Response<MemberLoad>, Status> {
        self.0.member().peers().check(request.get_ref().envelope.as_ref())?;
        let MemberLoadRequest { user, caller, .. } = request.get_ref();
        let (member, needs) = (self.0.member(), [RequiredAccess::Role(BuiltinRole::Monitor)]);
        let is_monitor =
            || auth::is_permitted(&*member.store().engine().view(), &Caller::from_wire(caller.as_ref()), &needs);
        if user.is_none() && member.auth_cache().is_enabled() && !is_monitor().or_status()? {
            return Err(grpc_status::permission_denied());
        }
        Ok(Response::new(self.0.own_load(request.into_inner()).await?))
    }
}

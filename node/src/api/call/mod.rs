//! Entry point of every API call: deadline, learner and leader checks, authentication, metrics, request ID, audit log.
//!
//! Every API call goes through [`RpcMethod::serve`], [`RpcMethod::open_response_stream`] or [`RpcMethod::open_stream`].
//! Checks for all requests belong here only.
//! A method needs the role root, and is not served by learners, unless it declares otherwise.

pub(super) mod audit_files;
pub(super) mod audit_log;
pub(super) mod authenticator;
mod barrier;
pub(super) mod client_kind;
mod compressed;
mod context;
pub(super) mod guards;
mod idempotency;
mod login_queues;
mod member_policy;
mod options;
mod overload_sample;
mod passwords;
mod record;
mod request_head;
mod required_role;
pub(super) mod shutdown;
mod stream_caller;

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::metrics::{MethodMetrics, ReplicationMetrics, RpcKind};
use holdfast_base::rt;
use holdfast_base::types::{Priority, RequestClass};
use holdfast_proto::metadata::REQUIRE_LEADER;
use holdfast_store::auth::{BuiltinRole, Caller};
use prost::Message;
use tonic::metadata::MetadataMap;
use tonic::{Extensions, Request, Response, Status};
use tracing::Instrument;

use super::wire::large_response::Reply;
use super::wire::response_memory::BudgetUsedUp;
use super::write::deferred_ranges::LargeTxns;
use super::{ApiOptions, ClientKind, grpc_status, proxy, route};
use crate::api::Components;
use crate::health::Health;
use crate::member::{Deadline, Member};
use crate::net;
use crate::replication::Migrator;
use crate::requests::{Admission, Reads, Writes};
use authenticator::{Authenticator, Credentials};

pub use context::CallContext;
use idempotency::KeyedCall;
pub use options::staleness_max;
pub use record::{CallRecord, Subject};
use record::{CallSource, Recorder};
pub use request_head::RequestHead;
pub use required_role::RequiredRole;
pub use stream_caller::StreamCaller;

/// Whether learners, whose state may lag far behind, serve the method.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LearnerPolicy {
    Rejected,
    Served,
}

/// Which of Holdfast's metadata a method reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MethodClass {
    /// None: it always has P0.
    Essential,
    /// The priority.
    Read,
    /// The priority and the idempotency key.
    Write,
}

#[derive(Clone)]
pub struct RpcMethod {
    context: ApiContext,
    service: &'static str,
    method: &'static str,
    learner_policy: LearnerPolicy,
    required_role: RequiredRole,
    class: MethodClass,
    /// Whether every call is written to the audit log.
    is_audited: bool,
    /// Shared, because each call has a copy of the method.
    metrics: Arc<MethodMetrics>,
}

/// Context shared by all services. Cheap to clone.
#[derive(Clone)]
pub struct ApiContext {
    inner: Arc<Inner>,
}

struct Inner {
    member: Arc<Member>,
    health: Arc<Health>,
    admission: Arc<Admission>,
    reads: Arc<Reads>,
    writes: Arc<Writes>,
    migrator: Arc<Migrator>,
    authenticator: Authenticator,
    recorder: Recorder,
    raft_metrics: ReplicationMetrics,
    allows_gameday: bool,
    large_txns: LargeTxns,
}

impl ApiContext {
    pub fn start(options: &ApiOptions) -> Self {
        let Components { member, health, admission, reads, writes, .. } = options.components.clone();
        let inner = Inner {
            member,
            health,
            admission,
            reads,
            writes,
            migrator: Arc::clone(options.replicator.migrator()),
            authenticator: Authenticator::new(&options.components, options.tokens.clone(), options.hash_cost),
            recorder: Recorder::start(options),
            raft_metrics: options.metrics.raft.clone(),
            allows_gameday: options.allows_gameday,
            large_txns: LargeTxns::new(),
        };
        Self { inner: Arc::new(inner) }
    }

    pub fn member(&self) -> &Arc<Member> {
        &self.inner.member
    }

    pub fn health(&self) -> &Arc<Health> {
        &self.inner.health
    }

    pub fn admission(&self) -> &Arc<Admission> {
        &self.inner.admission
    }

    pub fn reads(&self) -> &Arc<Reads> {
        &self.inner.reads
    }

    pub fn writes(&self) -> &Arc<Writes> {
        &self.inner.writes
    }

    pub fn migrator(&self) -> &Arc<Migrator> {
        &self.inner.migrator
    }

    pub fn raft_metrics(&self) -> &ReplicationMetrics {
        &self.inner.raft_metrics
    }

    pub(super) fn large_txns(&self) -> &LargeTxns {
        &self.inner.large_txns
    }

    pub fn authenticator(&self) -> &Authenticator {
        &self.inner.authenticator
    }

    /// A method for `root`, on voters only. Change this with the builder methods of [`RpcMethod`].
    pub fn rpc(&self, kind: RpcKind, service: &'static str, method: &'static str) -> RpcMethod {
        let metrics = Arc::new(self.inner.recorder.grpc_metrics.method(kind, service, method));
        RpcMethod {
            context: self.clone(),
            service,
            method,
            learner_policy: LearnerPolicy::Rejected,
            required_role: RequiredRole::Root,
            class: MethodClass::Essential,
            is_audited: true,
            metrics,
        }
    }
}

impl RpcMethod {
    /// Also served by learners.
    #[must_use]
    pub fn served_by_learners(mut self) -> Self {
        self.learner_policy = LearnerPolicy::Served;
        self
    }

    /// Requires less than `root`.
    #[must_use]
    pub fn require_role(self, required_role: RequiredRole) -> Self {
        Self { required_role, is_audited: false, ..self }
    }

    /// Also for a role below `root`.
    #[must_use]
    pub fn for_role(self, role: BuiltinRole) -> Self {
        Self { required_role: RequiredRole::Builtin(role), ..self }
    }

    /// A read of data, for any user, which is rejected under overload.
    #[must_use]
    pub fn data_read(self) -> Self {
        Self { class: MethodClass::Read, ..self.require_role(RequiredRole::User) }
    }

    /// The same for a write, which may have an idempotency key.
    #[must_use]
    pub fn data_write(self) -> Self {
        Self { class: MethodClass::Write, ..self.data_read() }
    }

    /// Writes every call to the audit log.
    #[must_use]
    pub fn audited(self) -> Self {
        Self { is_audited: true, ..self }
    }

    pub async fn unary<Q, R, A, F>(
        &self,
        request: Request<Q>,
        work: impl FnOnce(Q, CallContext) -> F,
    ) -> Result<Response<A>, Status>
    where
        Q: Message,
        R: Into<Reply<A>>,
        A: Message + Default,
        F: Future<Output = Result<R, Status>>,
    {
        self.unary_about(Subject::None, request, work).await
    }

    pub async fn unary_about<Q, R, A, F>(
        &self,
        subject: impl Into<Subject>,
        request: Request<Q>,
        work: impl FnOnce(Q, CallContext) -> F,
    ) -> Result<Response<A>, Status>
    where
        Q: Message,
        R: Into<Reply<A>>,
        A: Message + Default,
        F: Future<Output = Result<R, Status>>,
    {
        let (head, request) = RequestHead::split(request);
        self.serve(self.learner_policy, subject.into(), &head, request, work).await.map(Reply::into_response)
    }

    /// Admits a unary call, runs `work`, and records the result.
    pub async fn serve<Q, R, A, F>(
        &self,
        learner_policy: LearnerPolicy,
        subject: Subject,
        head: &RequestHead,
        request: Q,
        work: impl FnOnce(Q, CallContext) -> F,
    ) -> Result<Reply<A>, Status>
    where
        Q: Message,
        R: Into<Reply<A>>,
        A: Message + Default,
        F: Future<Output = Result<R, Status>>,
    {
        let (mut call_record, call) = self.admit_request(learner_policy, subject, head, &request).await?;
        let (callers_end, keyed, class) = (call.client_deadline(), call.idempotency.clone(), call.class);
        let mut result = tokio::select! {
            biased;
            result = work(request, call).instrument(call_record.span.clone()) => result.map(R::into),
            status = self.wait_until_cut_off() => Err(status),
        };
        // Afterwards, because the import may have begun while the read waited. Not for a write, which the source
        // of a migration may have executed.
        if self.class == MethodClass::Read {
            result = route::check_keys_visible(self.context.member()).and(result);
        }
        if result.as_ref().is_err_and(BudgetUsedUp::is_cause_of) {
            result = Err(self.context.admission().reject_by_overload(class.priority()).into());
        }
        if result.is_err() && callers_end.is_some_and(Deadline::is_expired) {
            result = result.map_err(grpc_status::as_deadline_exceeded);
        }
        if let Ok(reply) = &mut result {
            reply.replay = keyed.and_then(|keyed| keyed.replay.get().copied()).unwrap_or_default();
            call_record.record_response_bytes(reply.message_bytes());
        }
        call_record.finish(result.as_ref().err());
        result
    }

    /// Opens a response stream for one request. Finish the record when the stream ends.
    pub async fn open_response_stream<Q: Message>(
        &self,
        learner_policy: LearnerPolicy,
        subject: Subject,
        request: Request<Q>,
    ) -> Result<(CallRecord, Q, CallContext), Status> {
        let (head, request) = RequestHead::split(request);
        let (call_record, call) = self.admit_request(learner_policy, subject, &head, &request).await?;
        Ok((call_record, request, call))
    }

    /// Finishes the record of a request that is rejected.
    async fn admit_request(
        &self,
        learner_policy: LearnerPolicy,
        subject: Subject,
        head: &RequestHead,
        request: &impl Message,
    ) -> Result<(CallRecord, CallContext), Status> {
        let RequestHead { metadata, extensions, received_at } = head;
        let mut call_record = self.start(subject, CallSource::of(extensions));
        let mut call = self.call(metadata, *received_at, request.encoded_len());
        (call.required_role, call.client_address) = (self.required_role, call_record.source.client);
        call_record.bytes = call.request_bytes;
        call_record.decompressed = compressed::count_memory(head, call.request_bytes);
        let proxied = extensions.get::<proxy::Proxied>();
        call.served_revision = proxied.map(|proxied| proxied.served_revision);
        if let Some(deadline_ms) = proxied.and_then(|proxied| proxied.deadline_ms) {
            call.long_deadline = self.context.member().clocks().own_deadline(deadline_ms, call.long_deadline);
            call.deadline = call.deadline.min(call.long_deadline);
        }
        call_record.timed_out_from = call.timed_out_from(*received_at);
        if let Some(tracer) = &self.context.inner.recorder.tracer {
            call.trace = tracer.begin(self.service, self.method, metadata.as_ref());
            call_record.trace.clone_from(&call.trace);
        }
        self.record_request_bytes(call.request_bytes);
        let credentials = Credentials::from_request(metadata, extensions);
        let checked = self.check_member_policy(learner_policy, call.client_kind).await;
        let checked = checked.and_then(|()| self.require_leader_now(metadata));
        let checked = checked.and_then(|()| self.check_compressed(head, call.request_bytes));
        let admitted = match checked.and_then(|()| self.with_options(call, metadata, request)) {
            Ok(call) if credentials == Credentials::None && !self.context.member().auth_cache().is_enabled() => {
                Ok(call)
            }
            // Boxed, because its future is larger than all the rest of a call.
            Ok(call) => Box::pin(self.authenticate(credentials, call, &mut call_record)).await,
            Err(status) => Err(status),
        };
        match admitted {
            Ok(call) => {
                call_record.is_admin_action = self.required_role.is_for_changes();
                Ok((call_record, call))
            }
            Err(status) => {
                call_record.finish(Some(&status));
                Err(status)
            }
        }
    }

    fn with_options(
        &self,
        mut call: CallContext,
        metadata: &MetadataMap,
        request: &impl Message,
    ) -> Result<CallContext, Status> {
        if self.class != MethodClass::Essential {
            let chosen = options::priority(metadata)?;
            call.class = RequestClass::Data(chosen.unwrap_or(Priority::P1));
            call.has_default_priority = chosen.is_none();
        }
        if self.class == MethodClass::Write {
            call.idempotency = KeyedCall::parse(metadata, self.method, request)?.map(Arc::new);
        }
        Ok(call)
    }

    /// Opens a stream. Finish the record when the stream ends. Use the [`StreamCaller`] to authorize the requests on
    /// the stream.
    pub async fn open_stream<Q>(&self, request: &Request<Q>) -> Result<(CallRecord, StreamCaller), Status> {
        let (metadata, extensions): (&MetadataMap, &Extensions) = (request.metadata(), request.extensions());
        let source = CallSource::of(extensions);
        let mut call_record = self.start(Subject::None, source);
        let credentials = Credentials::from_request(metadata, extensions);
        let rotations = self.context.member().auth_cache().rotations();
        let admitted = self.check_stream_policy(metadata).await;
        let identified = match admitted {
            Ok(()) => self.authenticate(credentials.clone(), self.call(metadata, rt::now(), 0), &mut call_record).await,
            Err(status) => Err(status),
        };
        match identified {
            Ok(call) => {
                call_record.is_admin_action = self.required_role.is_for_changes();
                let (rpc, user, load_seed) = (self.clone(), call.caller.user().cloned(), call_record.id << 32);
                Ok((call_record, StreamCaller { rpc, credentials, source, rotations, user, load_seed }))
            }
            Err(status) => {
                call_record.finish(Some(&status));
                Err(status)
            }
        }
    }

    /// Authenticates the caller and checks its role.
    async fn authenticate(
        &self,
        credentials: Credentials,
        call: CallContext,
        call_record: &mut CallRecord,
    ) -> Result<CallContext, Status> {
        let authenticator = &self.context.inner.authenticator;
        let caller = match self.required_role {
            // An expired token must not fail a method that needs none.
            RequiredRole::Nothing => {
                // Nor must a new one wait for a state that does not catch up.
                let deadline = if self.context.health().is_degraded() { Deadline::after_ms(0) } else { call.deadline };
                authenticator.identify(&credentials, deadline).await.unwrap_or_default()
            }
            RequiredRole::User | RequiredRole::Builtin(_) | RequiredRole::Root => {
                // A token may be newer than the state.
                let identified = authenticator.identify(&credentials, call.deadline);
                self.context.unless_leaderless(call.client_kind, identified).await??
            }
        };
        call_record.caller = caller.clone();
        if let Some(need) = self.required_role.administration() {
            // The role may have been revoked long ago. Without upstreams, a survivor's snapshot must be saved.
            let context = &self.context;
            if context.member().auth_cache().is_enabled() && !Box::pin(context.health().upstreams()).await.is_empty() {
                context.read_barrier(&CallContext { caller: caller.clone(), ..call.clone() }).await?;
            }
            authenticator.authorize(&caller, &[need], call.deadline).await?;
        } else if self.required_role == RequiredRole::User {
            // A write checks its user later, where a missing leader has an error of its own.
            if self.class != MethodClass::Write || !matches!(caller, Caller::User(_)) {
                authenticator.require_user(&caller, call.deadline).await?;
            }
        }
        Ok(CallContext { caller, ..call })
    }

    /// Context of one request on a stream.
    pub fn stream_call(&self, request_bytes: usize) -> CallContext {
        self.record_request_bytes(request_bytes);
        self.call(&MetadataMap::new(), rt::now(), request_bytes)
    }

    fn call(&self, metadata: &MetadataMap, received_at: rt::Instant, request_bytes: usize) -> CallContext {
        let usual = Duration::from_millis(self.context.inner.member.limits().request_deadline_ms);
        let call = CallContext::new(net::timeout_of(metadata.as_ref()), usual, received_at, request_bytes);
        CallContext { client_kind: ClientKind::of(metadata.as_ref()), ..call }
    }

    fn require_leader_now(&self, metadata: &MetadataMap) -> Result<(), Status> {
        if requires_leader(metadata) && self.context.inner.member.replica().live_leader().is_none() {
            return Err(grpc_status::no_leader());
        }
        Ok(())
    }
}

/// Whether the client requires a leader.
pub fn requires_leader(metadata: &MetadataMap) -> bool {
    metadata.get(REQUIRE_LEADER).is_some_and(|value| value.as_encoded_bytes() == b"true")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_value_true_requires_a_leader() {
        let with = |value: Option<&'static str>| {
            let mut metadata = MetadataMap::new();
            if let Some(value) = value {
                metadata.insert(REQUIRE_LEADER, value.parse().unwrap());
            }
            requires_leader(&metadata)
        };
        assert!(with(Some("true")));
        assert!(!with(Some("false")) && !with(Some("")) && !with(None));
    }
}

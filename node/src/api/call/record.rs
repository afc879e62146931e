//! What is recorded when a call ends: metrics, the sample of the load, a log line for errors, and the audit log.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::memory::Reservation;
use holdfast_base::metrics::{GrpcMetrics, SERVER_ERROR_CODES, status_name};
use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_store::auth::{AuthState, Caller};
use parking_lot::Mutex;
use prost::Message;
use tonic::{Code, Extensions, Status};

use super::overload_sample::{OverloadSample, Rejected};
use super::{ApiContext, MethodClass, RpcMethod};
use crate::api::call::audit_log::{AuditKind, AuditLog, AuditRecord};
use crate::api::wire::transport;
use crate::api::{ApiOptions, grpc_status, proxy};
use crate::journal::{Call, LoadSampler};
use crate::raft::MemberChangeError;

/// Minimum interval between log lines about failed requests.
const FAILURE_LOG_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum interval between events about overload, which would displace all others in the journal.
const OVERLOAD_EVENT_INTERVAL: Duration = Duration::from_secs(60);

/// Where the records of all calls go.
pub(super) struct Recorder {
    pub grpc_metrics: GrpcMetrics,
    pub tracer: Option<rt::Tracer>,
    pub load: Arc<LoadSampler>,
    audit_log: AuditLog,
    /// Request counter, for request IDs in the log.
    request_count: AtomicU64,
    failure_log_limit: rt::LogLimit,
    overload_sample: Mutex<OverloadSample>,
    overload_event_limit: rt::LogLimit,
}

impl Recorder {
    pub fn start(options: &ApiOptions) -> Self {
        let member = &options.components.member;
        let member_id = member.member_id().to_string();
        let metrics = &options.metrics.grpc;
        Self {
            grpc_metrics: metrics.clone(),
            tracer: options.tracer.clone(),
            load: Arc::clone(options.monitor.load_sampler()),
            audit_log: AuditLog::start(&options.audit, member_id, &options.disk, member.halt(), metrics.clone()),
            request_count: AtomicU64::new(0),
            failure_log_limit: rt::LogLimit::new(FAILURE_LOG_INTERVAL),
            overload_sample: Mutex::default(),
            overload_event_limit: rt::LogLimit::new(OVERLOAD_EVENT_INTERVAL),
        }
    }
}

/// What a call is about.
pub enum Subject {
    None,
    /// A description for the audit log. No secrets.
    Resource(String),
    /// The first key of a read or a write.
    Key(Bytes),
}

impl From<String> for Subject {
    fn from(resource: String) -> Self {
        Self::Resource(resource)
    }
}

impl From<Option<Bytes>> for Subject {
    fn from(key: Option<Bytes>) -> Self {
        key.map_or(Self::None, Self::Key)
    }
}

/// Where a call comes from.
#[derive(Clone, Copy)]
pub(super) struct CallSource {
    pub client: Option<SocketAddr>,
    /// The member that has passed the call on.
    via: Option<MemberId>,
}

impl CallSource {
    pub fn of(extensions: &Extensions) -> Self {
        let via = extensions.get::<proxy::Proxied>().map(|proxied| proxied.sender);
        Self { client: proxy::client_address(extensions), via }
    }
}

/// Records metrics, log and audit lines when a call ends. A dropped record counts as canceled, or as timed out.
pub struct CallRecord {
    pub(super) rpc: RpcMethod,
    /// Request ID for log lines.
    pub(super) id: u64,
    pub subject: Subject,
    /// Of the request and the responses.
    pub(super) bytes: usize,
    pub(super) source: CallSource,
    pub(super) caller: Caller,
    /// The method needs the role root, and the caller has it.
    pub(super) is_admin_action: bool,
    /// What a compressed request takes beyond its size on the wire.
    pub(super) decompressed: Reservation,
    pub(super) span: tracing::Span,
    pub(super) trace: Option<rt::Trace>,
    pub(super) started: rt::Instant,
    /// A client that leaves from then on has timed out.
    pub(super) timed_out_from: Option<rt::Instant>,
    pub(super) is_finished: bool,
}

impl CallRecord {
    pub fn finish(mut self, error: Option<&Status>) {
        let code = error.map_or(Code::Ok, Status::code);
        self.is_finished = true;
        self.count(code);
        if let Some(trace) = &self.trace {
            trace.end(status_name(code as i32), SERVER_ERROR_CODES.contains(&(code as usize)));
        }
        if let Some(status) = error {
            self.rpc.context.record_damage(status);
            self.span.in_scope(|| self.log(status));
            if grpc_status::is_overloaded(status) {
                self.sample_overload();
            } else if grpc_status::is_switched_off(status) {
                self.rpc.context.inner.recorder.grpc_metrics.switched_off.inc();
            }
        }
        self.audit(code, error);
    }

    /// Counts a response.
    pub fn record_response_bytes(&mut self, bytes: usize) {
        self.bytes += bytes;
        self.rpc.record_response_bytes(bytes);
    }

    fn count(&self, code: Code) {
        let time = rt::elapsed_since(self.started);
        self.rpc.metrics.finish(code as i32, time.as_secs_f64());
        // Otherwise anyone could make the prefix of another tenant look like the cause of a load.
        let is_unchecked = matches!(code, Code::Unauthenticated | Code::PermissionDenied | Code::InvalidArgument);
        let call = Call {
            method: self.rpc.method,
            user: self.caller.user(),
            client: self.source.client.map(|client| client.ip()),
            key: if is_unchecked { &[] } else { self.key() },
            bytes: self.bytes as u64,
            // The others may wait by design, as for a lock.
            time_us: if self.rpc.class == MethodClass::Essential { 0 } else { time.as_micros() as u64 },
            is_on_stream: false,
        };
        self.rpc.context.inner.recorder.load.record(self.id, &call);
    }

    fn key(&self) -> &[u8] {
        if let Subject::Key(key) = &self.subject { key } else { &[] }
    }

    /// Logs client errors at debug level, errors of this member at error level. Rate-limited, as clients retry.
    fn log(&self, status: &Status) {
        let recorder = &self.rpc.context.inner.recorder;
        let request_id = self.id;
        let code = status.code();
        let is_unreadable = transport::is_unreadable(status);
        if is_unreadable {
            recorder.grpc_metrics.unreadable.inc();
        }
        // etcd's lock and election recipes reject requests with `Unknown`, so it is no error of this member.
        if is_unreadable || !matches!(code, Code::Internal | Code::DataLoss) {
            tracing::debug!(request_id, ?code, reason = grpc_status::full_text(status), "request rejected");
        } else if let Some(suppressed) = recorder.failure_log_limit.admit(rt::now()) {
            tracing::error!(request_id, ?code, reason = grpc_status::full_text(status), suppressed, "request failed");
        }
    }

    fn sample_overload(&self) {
        self.rpc.context.health().record_overload();
        let client = self.source.client.map(|client| client.ip());
        let rejected = Rejected { method: self.rpc.method, user: self.caller.name(), client, key: self.key() };
        let sources = self.rpc.context.inner.recorder.overload_sample.lock().add(&rejected, rt::now());
        if let Some([method, user, client, prefix]) = sources {
            let doc = "docs/operate/overload.md#requests-are-rejected";
            if self.rpc.context.inner.recorder.overload_event_limit.admit(rt::now()).is_some() {
                return tracing::warn!(event = "overload", method, user, client, prefix, doc, "member overloaded");
            }
            tracing::warn!(method, user, client, prefix, doc, "member overloaded");
        }
    }

    fn audit(&self, code: Code, error: Option<&Status>) {
        let context = &self.rpc.context.inner;
        let is_turned_away = error.is_some_and(grpc_status::is_auth_failure);
        if !context.recorder.audit_log.is_enabled() || !(self.rpc.is_audited || is_turned_away) {
            return;
        }
        let engine = context.member.store().engine();
        let auth = AuthState::load(engine.view().as_ref()).unwrap_or_default();
        let is_admin_action = self.is_admin_action && !is_turned_away;
        context.recorder.audit_log.record(AuditRecord {
            kind: if is_admin_action { AuditKind::AdminAction } else { AuditKind::Access },
            request: self.id,
            remote: self.source.client,
            via: self.source.via,
            user: self.caller.name().to_owned(),
            service: self.rpc.service,
            method: self.rpc.method,
            resource: if let Subject::Resource(resource) = &self.subject { resource.clone() } else { String::new() },
            code,
            reason: error.map_or(String::new(), |status| status.message().to_owned()),
            revision: context.member.revision().map_or(0, |revision| revision.0),
            auth_revision: auth.revision,
        });
    }
}

impl Drop for CallRecord {
    fn drop(&mut self) {
        if !self.is_finished {
            let has_timed_out = self.timed_out_from.is_some_and(|from| from <= rt::now());
            let code = if has_timed_out { Code::DeadlineExceeded } else { Code::Cancelled };
            self.count(code);
            if self.rpc.is_audited {
                self.audit(code, Some(&Status::new(code, "caller left before the answer")));
            }
        }
    }
}

/// The audit line of a member that joins, written when this is dropped. The change outlasts a canceled call.
pub struct JoinAudit {
    context: ApiContext,
    about: String,
    remote: Option<SocketAddr>,
    /// `None` if nothing has changed.
    code: Option<Code>,
}

impl JoinAudit {
    /// A rejection has no line, because the joiner repeats its request several times a second.
    pub fn finish(mut self, error: Option<&MemberChangeError>) {
        match error {
            None => self.code = Some(Code::Ok),
            Some(MemberChangeError::Unknown | MemberChangeError::Stopped(_)) => {}
            Some(_) => self.code = None,
        }
    }
}

impl Drop for JoinAudit {
    fn drop(&mut self) {
        let context = &self.context.inner;
        let Some(code) = self.code.filter(|_| context.recorder.audit_log.is_enabled()) else { return };
        let auth = AuthState::load(context.member.store().engine().view().as_ref()).unwrap_or_default();
        context.recorder.audit_log.record(AuditRecord {
            kind: AuditKind::AdminAction,
            request: context.recorder.request_count.fetch_add(1, Ordering::Relaxed),
            remote: self.remote,
            via: None,
            user: String::new(),
            service: "holdfast.peer.v1.Peer",
            method: "ChangeMembers",
            resource: std::mem::take(&mut self.about),
            code,
            reason: String::new(),
            revision: context.member.revision().map_or(0, |revision| revision.0),
            auth_revision: auth.revision,
        });
    }
}

impl ApiContext {
    pub fn audit_join(&self, about: String, remote: Option<SocketAddr>) -> JoinAudit {
        JoinAudit { context: self.clone(), about, remote, code: Some(Code::Unavailable) }
    }
}

impl RpcMethod {
    /// Counts a request.
    pub fn record_request_bytes(&self, bytes: usize) {
        self.metrics.messages_received.inc();
        self.context.inner.recorder.grpc_metrics.received_bytes.inc_by(bytes as u64);
    }

    /// Counts a response.
    pub fn record_response(&self, answer: &impl Message) {
        self.record_response_bytes(answer.encoded_len());
    }

    pub(super) fn record_response_bytes(&self, bytes: usize) {
        self.metrics.messages_sent.inc();
        self.context.inner.recorder.grpc_metrics.sent_bytes.inc_by(bytes as u64);
    }

    pub(super) fn start(&self, subject: Subject, source: CallSource) -> CallRecord {
        self.metrics.start();
        let id = self.context.inner.recorder.request_count.fetch_add(1, Ordering::Relaxed);
        let span = tracing::debug_span!("rpc", request_id = id, service = self.service, method = self.method);
        let (rpc, caller) = (self.clone(), Caller::Anonymous);
        CallRecord {
            rpc,
            id,
            subject,
            bytes: 0,
            source,
            caller,
            is_admin_action: false,
            decompressed: Reservation::default(),
            span,
            trace: None,
            started: rt::now(),
            timed_out_from: None,
            is_finished: false,
        }
    }
}

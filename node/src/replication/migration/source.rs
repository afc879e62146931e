//! Connections to the source of a migration, which speaks etcd's API.
//!
//! Another cluster, or an older state of the same one, may answer at the source's addresses at any time. So a
//! connection is used only shortly after a probe: a linearizable read that shows the cluster's ID, and compares the key
//! that has changed last here.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use holdfast_base::env::mutant_active;
use holdfast_base::rt;
use holdfast_base::tls::{self, PeerTls};
use holdfast_proto::etcdserverpb::auth_client::AuthClient;
use holdfast_proto::etcdserverpb::cluster_client::ClusterClient;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use holdfast_proto::etcdserverpb::{self as pb, RangeRequest, ResponseHeader};
use holdfast_proto::metadata::{CLIENT_API_VERSION, MIGRATION_API_VERSION, NOT_PROPOSED, REQUIRE_LEADER};
use holdfast_proto::mvccpb::KeyValue;
use holdfast_proto::reason::{Cause, Origin, Reason};
use holdfast_proto::v1::policy_client::PolicyClient;
use holdfast_proto::v1::{self, MigrationPhase, MigrationSource, SourceLogin};
use holdfast_store::storage::View;
use holdfast_store::{mvcc, state};
use tokio::sync::Mutex;
use tonic::metadata::{AsciiMetadataValue, MetadataValue};
use tonic::{Code, Request, Response, Status};

use super::{MigrationError, read_state};
use crate::member::{Deadline, Member, RequestError, with_timeout};
use crate::net::{self, Channel, Dialer, NotConnected, Traffic};

const RESPONSE_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Includes the hash of a password.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// For the first attempt of a read, which leaves time for another member.
const READ_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_BACKOFF: rt::Backoff = rt::Backoff::new(Duration::from_millis(20), Duration::from_millis(250));
/// How long the result of a probe, or of an attempt to connect, serves other calls.
const PROBE_AGE_MAX: Duration = Duration::from_millis(250);
/// The head start of the other members before one at which calls fail.
const SUSPECT_DELAY: Duration = Duration::from_millis(500);
/// A larger value is not part of a probe.
const PROBE_VALUE_BYTES_MAX: usize = 4096;
/// Errors that concern the migration's login, and not the request.
const LOGIN_ERRORS: [Reason; 4] =
    [Reason::InvalidAuthToken, Reason::OldAuthRevision, Reason::UserEmpty, Reason::PermissionDenied];

/// What an operator should check if the source cannot be reached.
const LOGIN_HINTS: [(Cause, &str); 4] = [
    (Cause::Error(Reason::AuthFailed), " (check --from-user and its password)"),
    (Cause::Error(Reason::UserEmpty), " (give --from-user)"),
    (Cause::ServerCertificateInvalid, " (check --from-cacert)"),
    (Cause::AnyTlsAlert, " (check --from-cert)"),
];

/// A request with one response.
pub(super) trait Call: Clone + Send + Sync + 'static {
    type Response: Send;
    fn send(channel: Channel, request: Request<Self>) -> BoxFuture<'static, Result<Self::Response, Status>>;
    fn header(response: &Self::Response) -> Option<ResponseHeader>;
}

macro_rules! calls {
    ($($client:ident.$method:ident($request:ty) -> $response:ty;)*) => {
        $(impl Call for $request {
            type Response = $response;

            fn send(channel: Channel, request: Request<Self>) -> BoxFuture<'static, Result<$response, Status>> {
                let mut client = $client::new(channel).max_decoding_message_size(RESPONSE_BYTES_MAX);
                async move { client.$method(request).await.map(Response::into_inner) }.boxed()
            }

            fn header(response: &$response) -> Option<ResponseHeader> {
                response.header
            }
        })*
    };
}

calls! {
    KvClient.range(RangeRequest) -> pb::RangeResponse;
    KvClient.put(pb::PutRequest) -> pb::PutResponse;
    KvClient.delete_range(pb::DeleteRangeRequest) -> pb::DeleteRangeResponse;
    KvClient.txn(pb::TxnRequest) -> pb::TxnResponse;
    KvClient.compact(pb::CompactionRequest) -> pb::CompactionResponse;
    LeaseClient.lease_grant(pb::LeaseGrantRequest) -> pb::LeaseGrantResponse;
    LeaseClient.lease_revoke(pb::LeaseRevokeRequest) -> pb::LeaseRevokeResponse;
    LeaseClient.lease_time_to_live(pb::LeaseTimeToLiveRequest) -> pb::LeaseTimeToLiveResponse;
    LeaseClient.lease_leases(pb::LeaseLeasesRequest) -> pb::LeaseLeasesResponse;
    ClusterClient.member_list(pb::MemberListRequest) -> pb::MemberListResponse;
    MaintenanceClient.alarm(pb::AlarmRequest) -> pb::AlarmResponse;
    MaintenanceClient.status(pb::StatusRequest) -> pb::StatusResponse;
    AuthClient.authenticate(pb::AuthenticateRequest) -> pb::AuthenticateResponse;
    AuthClient.auth_status(pb::AuthStatusRequest) -> pb::AuthStatusResponse;
    AuthClient.user_list(pb::AuthUserListRequest) -> pb::AuthUserListResponse;
    AuthClient.user_get(pb::AuthUserGetRequest) -> pb::AuthUserGetResponse;
    AuthClient.role_list(pb::AuthRoleListRequest) -> pb::AuthRoleListResponse;
    AuthClient.role_get(pb::AuthRoleGetRequest) -> pb::AuthRoleGetResponse;
    PolicyClient.get(v1::GetPolicyRequest) -> v1::PolicyResponse;
    PolicyClient.set_switch(v1::SetSwitchRequest) -> v1::PolicyResponse;
}

/// To one member. Cheap to clone.
#[derive(Clone)]
pub(super) struct Connection {
    pub endpoint: Arc<str>,
    pub channel: Channel,
    /// 0 before the first probe of a new migration.
    pub cluster_id: u64,
    token: Option<AsciiMetadataValue>,
    needs_probe: Arc<AtomicBool>,
}

impl Connection {
    pub fn request<Q>(&self, mut request: Request<Q>) -> Request<Q> {
        let metadata = request.metadata_mut();
        metadata.insert(REQUIRE_LEADER, MetadataValue::from_static("true"));
        metadata.insert(CLIENT_API_VERSION, MetadataValue::from_static(MIGRATION_API_VERSION));
        self.token.clone().map(|token| metadata.insert("token", token));
        request
    }

    /// One attempt.
    pub async fn call<Q: Call>(&self, request: Q, deadline: Deadline) -> Result<Q::Response, Status> {
        let response = within(deadline, Q::send(self.channel.clone(), self.request(with_timeout(request, deadline))));
        let response = response.await?;
        self.check_cluster(Q::header(&response)).map(|()| response)
    }

    pub fn check_cluster(&self, header: Option<ResponseHeader>) -> Result<(), Status> {
        match (header.map_or(0, |header| header.cluster_id), self.cluster_id) {
            (found, expected) if found == expected || found == 0 || expected == 0 => Ok(()),
            (found, expected) => Err(Status::unavailable(format!("it is of cluster {found:x}, not {expected:x}"))),
        }
    }

    /// Afterwards the member has applied all writes that the source had acknowledged before.
    pub async fn read_barrier(&self, deadline: Deadline) -> Result<ResponseHeader, Status> {
        Ok(self.call(any_key(0), deadline).await?.header.unwrap_or_default())
    }
}

/// A linearizable read with a short response.
pub(super) fn any_key(revision: i64) -> RangeRequest {
    RangeRequest { key: Bytes::from_static(b"\0"), revision, count_only: true, ..RangeRequest::default() }
}

pub(super) async fn within<T>(deadline: Deadline, call: impl Future<Output = Result<T, Status>>) -> Result<T, Status> {
    rt::timeout(deadline.remaining(), call).await.unwrap_or_else(|_| Err(Status::unavailable("no answer in time")))
}

fn is_login_error(status: &Status) -> bool {
    Reason::of(status).is_some_and(|reason| LOGIN_ERRORS.contains(&reason))
}

/// Whether the source has decided on the request, as each of its members would.
pub(super) fn is_answer(status: &Status) -> bool {
    match status.code() {
        Code::Unimplemented => true,
        Code::Unavailable | Code::Unknown | Code::Internal | Code::DeadlineExceeded | Code::Cancelled => false,
        // This member's own gRPC library uses such codes too.
        _ => {
            matches!(Origin::of(status.message()), Origin::Etcd | Origin::Holdfast | Origin::GrpcGo)
                && !is_login_error(status)
        }
    }
}

fn was_not_executed(status: &Status) -> bool {
    net::was_never_sent(status)
        || is_login_error(status)
        || Reason::NoLeader.is_whole_text(status.message())
        || status.metadata().contains_key(NOT_PROPOSED)
}

/// What the source must have, because this cluster has copied it.
#[derive(Clone, Default)]
struct Anchor {
    /// 0 once the cluster no longer follows: a fence must be lifted whatever the source has.
    revision: i64,
    /// The key that has changed last, and its version at that revision. `None` during a copy.
    key: Option<(Bytes, Vec<KeyValue>)>,
}

impl Anchor {
    fn load(view: &dyn View) -> Result<Self, RequestError> {
        let row = state::replication(view)?;
        let is_running = row.forwards() || row.migration_phase() == MigrationPhase::Copying;
        let revision = if is_running && !mutant_active!(SourceNotProbed) { mvcc::revision(view)?.0 } else { 0 };
        let key = if revision == 0 || row.is_importing() { None } else { mvcc::last_changed_key(view)? };
        let Some(key) = key else { return Ok(Self { revision, key: None }) };
        let kvs = mvcc::range(view, &RangeRequest { key: key.clone(), ..RangeRequest::default() })?.kvs;
        Ok(Self { revision, key: Some((key, kvs)) })
    }

    /// Returns the source's header.
    async fn compare(self, connection: &Connection, deadline: Deadline) -> Result<ResponseHeader, MigrationError> {
        let revision = self.revision;
        if let Some((key, own)) = self.key {
            let keys_only = own.iter().any(|kv| kv.value.len() > PROBE_VALUE_BYTES_MAX);
            let compared = |kv: KeyValue| (kv.mod_revision, kv.version, (!keys_only).then_some(kv.value));
            let request = RangeRequest { key: key.clone(), revision, keys_only, ..RangeRequest::default() };
            match connection.call(request, deadline).await {
                Ok(response) if response.kvs.iter().cloned().map(compared).eq(own.into_iter().map(compared)) => {
                    return Ok(response.header.unwrap_or_default());
                }
                Ok(_) => return Err(MigrationError::differs(&key, revision)),
                // The revision is compacted, or in the future. An error does not show which cluster has answered.
                Err(status) if status.code() == Code::OutOfRange => {}
                Err(status) => return Err(status.into()),
            }
        }
        let header = connection.read_barrier(deadline).await?;
        if header.revision < revision {
            let found = header.revision;
            return Err(MigrationError::Differs(format!(
                "the source has gone back from revision {revision} to {found}"
            )));
        }
        Ok(header)
    }
}

/// A result that is shared for a short time.
type Recent<T> = Mutex<Option<(T, rt::Instant)>>;

pub(super) struct Source {
    pub member: Arc<Member>,
    pub settings: MigrationSource,
    login: SourceLogin,
    /// 0 if any is accepted.
    cluster_id: u64,
    pub dialer: Dialer,
    shared: Arc<Recent<Result<Connection, Unreachable>>>,
    anchor: Recent<Anchor>,
    /// An endpoint at which a call has failed twice. It may still pass probes, such as with a disk that hangs.
    suspect: parking_lot::Mutex<Option<Arc<str>>>,
}

/// No member has answered. Nothing was executed.
#[derive(Clone, Debug, thiserror::Error)]
#[error("no member of the source can be used: {causes}")]
pub struct Unreachable {
    causes: String,
    /// Whether the machines run, and nothing listens at the endpoints.
    pub are_ports_closed: bool,
}

impl Unreachable {
    fn of(endpoint: &str, status: &Status) -> Self {
        let not_connected = NotConnected::in_causes_of(status);
        let cause = not_connected.map_or_else(|| status.message().to_owned(), ToString::to_string);
        let hint = LOGIN_HINTS.iter().find(|(known, _)| known.is_in(&cause)).map_or("", |(_, hint)| hint);
        let are_ports_closed = not_connected.is_some_and(NotConnected::is_port_closed);
        Self { causes: format!("{endpoint}: {cause}{hint}"), are_ports_closed }
    }
}

impl Source {
    pub fn new(
        member: Arc<Member>,
        settings: MigrationSource,
        login: SourceLogin,
        cluster_id: u64,
    ) -> Result<Self, MigrationError> {
        let tls = match settings.endpoints.iter().any(|url| url.starts_with("https:")) {
            true => tls::dial_with(&login.trusted_ca, &login.certificate, &login.private_key)
                .map_err(|error| MigrationError::Rejected(error.to_string()))?,
            false => PeerTls::default(),
        };
        let (dialer, shared, anchor) = (Dialer::new(tls), Arc::default(), Mutex::default());
        Ok(Self { member, settings, login, cluster_id, dialer, shared, anchor, suspect: Default::default() })
    }

    /// A connection of its own, to the member that answers first.
    pub async fn connect(&self) -> Result<Connection, MigrationError> {
        self.connect_avoiding(None).await
    }

    async fn connect_avoiding(&self, suspect: Option<&str>) -> Result<Connection, MigrationError> {
        let attempt = |endpoint| async move {
            if suspect == Some(endpoint) && self.settings.endpoints.len() > 1 {
                rt::sleep(SUSPECT_DELAY).await;
            }
            (endpoint, self.connect_to(endpoint).await)
        };
        let mut attempts: FuturesUnordered<_> =
            self.settings.endpoints.iter().map(String::as_str).map(attempt).collect();
        let (mut failures, mut other_error) = (Vec::new(), None);
        while let Some((endpoint, result)) = attempts.next().await {
            match result {
                Ok(connection) => return Ok(connection),
                Err(MigrationError::Source(status)) => failures.push(Unreachable::of(endpoint, &status)),
                Err(error) => other_error = Some(error),
            }
        }
        let are_ports_closed = failures.iter().all(|failure| failure.are_ports_closed);
        let mut causes: Vec<_> = failures.into_iter().map(|failure| failure.causes).collect();
        causes.sort();
        Err(other_error.unwrap_or_else(|| Unreachable { causes: causes.join("; "), are_ports_closed }.into()))
    }

    pub async fn connect_to(&self, endpoint: &str) -> Result<Connection, MigrationError> {
        let (channel, deadline) =
            (net::connect_for(Traffic::Source, endpoint, &self.dialer)?, Deadline::after(CONNECT_TIMEOUT));
        let (endpoint, cluster_id, needs_probe) = (endpoint.into(), self.cluster_id, Arc::default());
        let mut connection = Connection { endpoint, channel, cluster_id, token: None, needs_probe };
        if !self.login.user.is_empty() {
            let token = self.log_in(&connection, deadline).await?;
            connection.token = token.map(|it| it.parse()).transpose().map_err(|_| Status::unknown("invalid token"))?;
        }
        connection.cluster_id = self.probe(&connection, deadline).await?.cluster_id;
        Ok(connection)
    }

    /// `None` if the source has no authentication.
    pub async fn log_in(&self, connection: &Connection, deadline: Deadline) -> Result<Option<String>, Status> {
        let request = pb::AuthenticateRequest { name: self.login.user.clone(), password: self.login.password.clone() };
        match connection.call(request, deadline).await {
            Err(status) if Reason::of(&status) == Some(Reason::AuthNotEnabled) => Ok(None),
            response => Ok(Some(response?.token)),
        }
    }

    /// Returns the source's header, with its present revision.
    pub async fn probe(&self, connection: &Connection, deadline: Deadline) -> Result<ResponseHeader, MigrationError> {
        let anchor = {
            let mut recent = self.anchor.lock().await;
            match recent.as_ref().filter(|(_, at)| rt::elapsed_since(*at) < PROBE_AGE_MAX) {
                Some((anchor, _)) => anchor.clone(),
                None => recent.insert((read_state(&self.member, Anchor::load).await?, rt::now())).0.clone(),
            }
        };
        anchor.compare(connection, deadline).await
    }

    /// The connection that short calls share.
    async fn shared_connection(self: &Arc<Self>) -> Result<Connection, MigrationError> {
        let mut shared = Arc::clone(&self.shared).lock_owned().await;
        if let Some((result, _)) = shared.as_ref().filter(|(_, at)| rt::elapsed_since(*at) < PROBE_AGE_MAX)
            && !result.as_ref().is_ok_and(|it| it.needs_probe.swap(false, Ordering::Relaxed))
        {
            return Ok(result.clone()?);
        }
        let source = Arc::clone(self);
        // In a task, so that a client with a short timeout cannot make the others begin again.
        let renewing = rt::spawn(async move {
            let suspect = source.suspect.lock().take();
            let is_trusted = |old: &Connection| suspect.as_ref() != Some(&old.endpoint);
            let result = match shared.take().filter(|(old, _)| old.as_ref().is_ok_and(is_trusted)) {
                Some((Ok(old), _)) if source.probe(&old, Deadline::after(READ_TIMEOUT)).await.is_ok() => Ok(old),
                _ => match source.connect_avoiding(suspect.as_deref()).await {
                    Err(MigrationError::Unreachable(failure)) => Err(failure),
                    other => Ok(other?),
                },
            };
            Ok(shared.insert((result, rt::now())).0.clone()?)
        });
        renewing.await.map_err(|_| RequestError::Stopped("a task has ended".to_owned()))?
    }

    /// Repeats `call` until some member answers it. Each attempt gets its own deadline.
    pub async fn read_with<T, F: Future<Output = Result<T, MigrationError>>>(
        self: &Arc<Self>,
        deadline: Deadline,
        call: impl Fn(Connection, Deadline) -> F,
    ) -> Result<T, MigrationError> {
        let mut timeouts = rt::Backoff::new(READ_TIMEOUT, Duration::MAX);
        let attempt = |connection| call(connection, deadline.min(Deadline::after(timeouts.next_delay())));
        self.repeat(deadline, |_| true, attempt).await
    }

    /// Also for a write that may be executed twice.
    pub async fn read<Q: Call>(
        self: &Arc<Self>,
        request: Q,
        deadline: Deadline,
    ) -> Result<Q::Response, MigrationError> {
        let request = &request;
        self.read_with(deadline, |connection, by| async move { Ok(connection.call(request.clone(), by).await?) }).await
    }

    /// Executes it at most once. The outcome is unknown after a [`MigrationError::Source`] that is no
    /// [answer](is_answer).
    pub async fn write<Q: Call>(
        self: &Arc<Self>,
        request: &Q,
        deadline: Deadline,
    ) -> Result<Q::Response, MigrationError> {
        let attempt = |connection: Connection| async move { Ok(connection.call(request.clone(), deadline).await?) };
        self.repeat(deadline, was_not_executed, attempt).await
    }

    /// The source has acknowledged no later one before this call.
    pub async fn revision(self: &Arc<Self>, deadline: Deadline) -> Result<i64, MigrationError> {
        Ok(self.read_with(deadline, |connection, by| async move { self.probe(&connection, by).await }).await?.revision)
    }

    pub async fn is_holdfast(self: &Arc<Self>, deadline: Deadline) -> Result<bool, MigrationError> {
        match self.read(v1::GetPolicyRequest::default(), deadline).await {
            Err(error) if error.answer().is_some_and(|it| it.code() == Code::Unimplemented) => Ok(false),
            policy => policy.map(|_| true),
        }
    }

    async fn repeat<T, F: Future<Output = Result<T, MigrationError>>>(
        self: &Arc<Self>,
        deadline: Deadline,
        may_repeat: fn(&Status) -> bool,
        mut attempt: impl FnMut(Connection) -> F,
    ) -> Result<T, MigrationError> {
        let (mut backoff, mut failed_at) = (RETRY_BACKOFF, None);
        let mut failure = Unreachable { causes: "no answer in time".to_owned(), are_ports_closed: false };
        while let Ok(connected) = rt::timeout(deadline.remaining(), Box::pin(self.shared_connection())).await {
            failure = match connected {
                Ok(connection) => match attempt(connection.clone()).await {
                    Err(MigrationError::Source(status)) if !is_answer(&status) => {
                        if failed_at.replace(Arc::clone(&connection.endpoint)).as_ref() == Some(&connection.endpoint) {
                            *self.suspect.lock() = Some(Arc::clone(&connection.endpoint));
                        }
                        connection.needs_probe.store(true, Ordering::Relaxed);
                        if !may_repeat(&status) {
                            return Err(status.into());
                        }
                        Unreachable::of(&connection.endpoint, &status)
                    }
                    answered => return answered,
                },
                Err(MigrationError::Unreachable(failure)) => failure,
                Err(error) => return Err(error),
            };
            let delay = backoff.next_delay();
            if deadline.remaining() <= delay {
                break;
            }
            rt::sleep(delay).await;
        }
        Err(failure.into())
    }
}

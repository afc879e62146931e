//! One request with its retries: pick an endpoint, connect, send, classify the failure, back off, repeat.

use std::future::Future;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use holdfast_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use holdfast_proto::etcdserverpb::{self as pb, ResponseHeader, StatusRequest, StatusResponse};
use holdfast_proto::v1::{BackupStatusResponse, FindRevisionResponse, FinishUpgradeResponse, LastAuditResponse};
use parking_lot::Mutex;
use tonic::{Code, Response, Status};

use crate::auth::Identity;
use crate::connect::{Channel, Connector, NO_LOGIN, not_connected, request_timeout_text};
use crate::endpoints::{Connection, Endpoint, Endpoints, Target, TermChange};
use crate::leader_search::LeaderSearch;
use crate::retry::{self, Backoff, RequestKind};
use crate::{Error, Options, rt};

/// Longest backoff between two attempts of one request.
const BACKOFF_MAX: Duration = Duration::from_secs(1);
/// How often one request may be repeated with a new token. Each repeat means that users changed in between.
const TOKEN_RENEWALS_MAX: u32 = 3;
/// Other requests skip an endpoint that has not answered by then: it may hang or be partitioned. Longer than a busy
/// server takes, shorter than two elections.
const SLOW_ENDPOINT_AFTER: Duration = Duration::from_millis(750);
/// How long a request for one given endpoint keeps trying to connect to it.
const CONNECT_RETRY_MAX: Duration = Duration::from_secs(1);
/// Timeout of one search for the leader, and the minimum interval before the next.
const LEADER_SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
const LEADER_SEARCH_INTERVAL: Duration = Duration::from_millis(200);

/// A response with a header, which names the member that sent it.
pub(crate) trait HasHeader {
    fn header(&self) -> Option<&ResponseHeader>;
}

macro_rules! answers {
    ($($answer:ty),* $(,)?) => {
        $(impl HasHeader for $answer {
            fn header(&self) -> Option<&ResponseHeader> {
                self.header.as_ref()
            }
        })*
    };
}

answers!(
    pb::RangeResponse,
    pb::PutResponse,
    pb::DeleteRangeResponse,
    pb::TxnResponse,
    pb::CompactionResponse,
    pb::LeaseGrantResponse,
    pb::LeaseRevokeResponse,
    pb::LeaseTimeToLiveResponse,
    pb::LeaseLeasesResponse,
    pb::MemberAddResponse,
    pb::MemberRemoveResponse,
    pb::MemberUpdateResponse,
    pb::MemberListResponse,
    pb::MemberPromoteResponse,
    pb::AlarmResponse,
    pb::StatusResponse,
    pb::DefragmentResponse,
    pb::HashKvResponse,
    pb::MoveLeaderResponse,
    pb::AuthEnableResponse,
    pb::AuthDisableResponse,
    pb::AuthStatusResponse,
    pb::AuthUserAddResponse,
    pb::AuthUserGetResponse,
    pb::AuthUserListResponse,
    pb::AuthUserDeleteResponse,
    pb::AuthUserChangePasswordResponse,
    pb::AuthUserGrantRoleResponse,
    pb::AuthUserRevokeRoleResponse,
    pb::AuthRoleAddResponse,
    pb::AuthRoleGetResponse,
    pb::AuthRoleListResponse,
    pb::AuthRoleDeleteResponse,
    pb::AuthRoleGrantPermissionResponse,
    pb::AuthRoleRevokePermissionResponse,
    FinishUpgradeResponse,
    LastAuditResponse,
    BackupStatusResponse,
    FindRevisionResponse,
);

async fn with_timeout<T>(time_limit: Duration, answer: impl Future<Output = T>) -> Option<T> {
    rt::timeout(time_limit, answer).await.ok()
}

/// Where a request goes, what repeating it would mean, and how long it may take.
#[derive(Clone, Debug)]
pub(crate) struct Route {
    pub(crate) request_kind: RequestKind,
    pub(crate) target: Target,
    /// Overrides the client's `request_timeout`: defragmentation can take much longer.
    pub(crate) timeout: Option<Duration>,
    /// Sent without a token. Tokens cannot be issued without a quorum, and such requests must still work.
    pub(crate) is_anonymous: bool,
}

impl Route {
    pub(crate) fn read() -> Self {
        Self { request_kind: RequestKind::Read, target: Target::Any, timeout: None, is_anonymous: false }
    }

    pub(crate) fn write() -> Self {
        Self { request_kind: RequestKind::Write, target: Target::Leader, timeout: None, is_anonymous: false }
    }

    pub(crate) fn at(intent: RequestKind, address: &str) -> Self {
        Self { request_kind: intent, target: Target::At(address.to_owned()), timeout: None, is_anonymous: false }
    }
}

pub(crate) struct ClientCore {
    pub(crate) endpoints: Endpoints,
    pub(crate) options: Options,
    pub(crate) connector: Arc<dyn Connector>,
    identity: Option<Identity>,
    /// A search for the leader is running.
    is_searching_leader: AtomicBool,
    last_search: Mutex<Option<LeaderSearch>>,
}

impl ClientCore {
    pub(crate) fn new(endpoints: Endpoints, options: Options, connector: Arc<dyn Connector>) -> Self {
        let identity = options.login.clone().map(Identity::new);
        let (is_searching_leader, last_search) = (AtomicBool::new(false), Mutex::default());
        Self { endpoints, options, connector, identity, is_searching_leader, last_search }
    }

    /// Sends `request`, and repeats it as `route` and the deadline allow.
    pub(crate) async fn unary<Q, R, F>(
        self: &Arc<Self>,
        route: Route,
        request: Q,
        send: impl Fn(Channel, tonic::Request<Q>) -> F,
    ) -> Result<R, Error>
    where
        Q: Clone,
        R: HasHeader,
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let begun = rt::Instant::now();
        let deadline = begun + route.timeout.unwrap_or(self.options.request_timeout);
        let mut backoff = Backoff::new(BACKOFF_MAX);
        let mut renewals = 0;
        let mut failed = None;
        if route.target == Target::Leader && !self.endpoints.knows_leader() {
            self.start_leader_search();
        }
        loop {
            let slot = self.endpoints.pick(&route.target);
            let status = match self.attempt(&slot, &route, deadline, request.clone(), &send).await {
                Ok(answer) => return Ok(answer),
                // The failure before the deadline explains more than the deadline itself.
                Err(status) if crate::connect::is_connect_deadline_exceeded(&status) => failed.take().unwrap_or(status),
                Err(status) => status,
            };
            if renewals < TOKEN_RENEWALS_MAX && self.is_token_error(status.message()) {
                renewals += 1;
                continue;
            }
            let failure_kind = retry::classify(&status);
            tracing::debug!(endpoint = slot.address, ?failure_kind, %status, "attempt failed");
            if !retry::can_retry(route.request_kind, failure_kind) {
                return Err(self.final_error(route.request_kind, &status, begun));
            }
            // A request for one given endpoint cannot go to another.
            let is_at_an_end = matches!(route.target, Target::At(_))
                && crate::connect::is_not_connected(&status)
                && begun.elapsed() >= CONNECT_RETRY_MAX;
            let pause = backoff.step().max(retry::retry_after(&status));
            if is_at_an_end || rt::Instant::now() + pause >= deadline {
                return Err(self.final_error(route.request_kind, &status, begun));
            }
            failed = Some(status);
            rt::sleep(pause).await;
        }
    }

    /// Opens the response stream of a read. Tries one endpoint after the other.
    pub(crate) async fn open_stream<S, F>(
        self: &Arc<Self>,
        target: &Target,
        send: impl Fn(Channel) -> F,
    ) -> Result<S, Error>
    where
        F: Future<Output = Result<Response<S>, Status>>,
    {
        let deadline = rt::Instant::now() + self.options.request_timeout;
        let mut attempts_left = self.endpoints.addresses().len().max(1);
        loop {
            attempts_left -= 1;
            let slot = self.endpoints.pick(target);
            let status = match self.quick_connection(&slot, deadline).await {
                Ok(connection) => {
                    let late = || Err(Status::deadline_exceeded(request_timeout_text(&slot.address)));
                    let opening =
                        self.await_response(&slot, self.options.request_timeout, send(connection.channel.clone()));
                    match opening.await.unwrap_or_else(late) {
                        Ok(stream) => return Ok(stream.into_inner()),
                        Err(status) => {
                            self.record_failure(&slot, &connection, &status).await;
                            status
                        }
                    }
                }
                Err(status) => status,
            };
            if attempts_left == 0 || !retry::can_retry(RequestKind::Read, retry::classify(&status)) {
                return Err(retry::into_error(RequestKind::Read, &status));
            }
        }
    }

    /// The error of a request that began at `begun`. If no server gave a reason, adds what is known about the leader.
    fn final_error(&self, request_kind: RequestKind, status: &Status, begun: rt::Instant) -> Error {
        let mut error = retry::into_error(request_kind, status);
        if let Error::Unavailable { message, .. } | Error::OutcomeUnknown { message, .. } = &mut error
            && !retry::is_server_text(message)
            && let Some(search) = self.last_search.lock().as_ref().filter(|search| search.is_since(begun))
        {
            message.push_str(&search.missing_leader());
        }
        error
    }

    async fn attempt<Q, R, F>(
        self: &Arc<Self>,
        slot: &Endpoint,
        route: &Route,
        deadline: rt::Instant,
        request: Q,
        send: &impl Fn(Channel, tonic::Request<Q>) -> F,
    ) -> Result<R, Status>
    where
        R: HasHeader,
        F: Future<Output = Result<Response<R>, Status>>,
    {
        let connection = match route.target {
            Target::At(_) if route.is_anonymous => self.open(slot, deadline).await?,
            Target::At(_) => self.connection(slot, deadline).await?,
            Target::Leader | Target::Any => self.quick_connection(slot, deadline).await?,
        };
        let mut time_limit = deadline.saturating_duration_since(rt::Instant::now());
        let has_choice = route.timeout.is_none() && !matches!(route.target, Target::At(_));
        if route.request_kind == RequestKind::Read && has_choice {
            time_limit = time_limit.min(self.options.read_attempt_timeout);
        }
        let mut request = tonic::Request::new(request);
        request.set_timeout(time_limit);
        let answer = send(connection.channel.clone(), request);
        let outcome = if has_choice {
            self.await_response(slot, time_limit, answer).await
        } else {
            with_timeout(time_limit, answer).await
        };
        let late = || Err(Status::new(Code::DeadlineExceeded, request_timeout_text(&slot.address)));
        let outcome = outcome.unwrap_or_else(late);
        match outcome {
            Ok(response) => {
                let answer = response.into_inner();
                self.update_topology(slot, answer.header());
                Ok(answer)
            }
            Err(status) => {
                self.record_failure(slot, &connection, &status).await;
                Err(status)
            }
        }
    }

    /// Waits for an answer. When it is overdue, other requests avoid this endpoint.
    async fn await_response<T>(
        self: &Arc<Self>,
        slot: &Endpoint,
        time_limit: Duration,
        answer: impl Future<Output = T>,
    ) -> Option<T> {
        futures::pin_mut!(answer);
        if let Some(outcome) = with_timeout(time_limit.min(SLOW_ENDPOINT_AFTER), answer.as_mut()).await {
            return Some(outcome);
        }
        if slot.mark_slow() {
            // Also with a single endpoint: it may have no leader.
            self.search_in_background();
        }
        with_timeout(time_limit.saturating_sub(SLOW_ENDPOINT_AFTER), answer).await
    }

    /// A connection to `slot` with the client's token. A failure makes the slot back off.
    pub(crate) async fn connection(&self, slot: &Endpoint, deadline: rt::Instant) -> Result<Connection, Status> {
        let connection = self.open(slot, deadline).await?;
        self.authenticate_connection(slot, connection, deadline).await
    }

    /// Like [`connection`](Self::connection), with a short timeout if there are other endpoints. The attempt goes on in
    /// the background, so slow endpoints are reached in the end.
    pub(crate) async fn quick_connection(&self, slot: &Endpoint, deadline: rt::Instant) -> Result<Connection, Status> {
        let soon = rt::Instant::now() + SLOW_ENDPOINT_AFTER;
        if !self.endpoints.has_several() || deadline <= soon {
            return self.connection(slot, deadline).await;
        }
        let late = |status| {
            let is_late = crate::connect::is_connect_deadline_exceeded(&status);
            if is_late {
                not_connected(format_args!("no response: {}, {SLOW_ENDPOINT_AFTER:?}", slot.address))
            } else {
                status
            }
        };
        let connection = self.open(slot, soon).await.map_err(late)?;
        self.authenticate_connection(slot, connection, deadline).await
    }

    /// A connection without a token.
    pub(crate) async fn open(&self, slot: &Endpoint, deadline: rt::Instant) -> Result<Connection, Status> {
        let left = deadline.saturating_duration_since(rt::Instant::now());
        let connect = slot.connection(self.connector.as_ref(), self.options.connect_timeout);
        let connected = match rt::timeout(left, connect).await {
            Ok(connected) => connected,
            Err(_) => Err(crate::connect::connect_deadline_exceeded(&slot.address)),
        };
        connected.inspect_err(|_| slot.back_off())
    }

    /// Adds the client's token to the connection, if it has a login. On failure, the caller's request was not sent.
    pub(crate) async fn authenticate_connection(
        &self,
        slot: &Endpoint,
        mut connection: Connection,
        deadline: rt::Instant,
    ) -> Result<Connection, Status> {
        let Some(identity) = &self.identity else { return Ok(connection) };
        let left = deadline.saturating_duration_since(rt::Instant::now());
        match identity.authenticate(connection.channel.clone(), left).await {
            Ok(channel) => {
                connection.channel = channel;
                Ok(connection)
            }
            Err(status) if retry::classify(&status) == retry::FailureKind::MaybeExecuted => {
                if retry::is_transport_error(&status) {
                    slot.disconnect(&connection).await;
                }
                slot.back_off();
                Err(not_connected(format_args!("{NO_LOGIN}: {}: {}", slot.address, status.message())))
            }
            Err(status) => Err(status),
        }
    }

    pub(crate) fn has_identity(&self) -> bool {
        self.identity.is_some()
    }

    /// Whether the failure calls for a new token, which the next connection fetches. The request was not executed.
    pub(crate) fn is_token_error(&self, text: &str) -> bool {
        self.identity.as_ref().is_some_and(|identity| identity.is_token_error(text))
    }

    /// Updates endpoint health and term from the header of an answer.
    pub(crate) fn update_topology(self: &Arc<Self>, slot: &Endpoint, header: Option<&ResponseHeader>) {
        slot.record_response(header.map(|header| header.member_id).filter(|&member| member != 0));
        let term = header.map_or(0, |header| header.raft_term);
        if self.endpoints.update_term(term) == TermChange::NewTerm {
            self.start_leader_search();
        }
    }

    /// Records a failure: updates the endpoint's health, its connection and the known leader.
    pub(crate) async fn record_failure(self: &Arc<Self>, slot: &Endpoint, connection: &Connection, status: &Status) {
        let about_leadership = retry::is_leadership_error(status);
        if about_leadership {
            self.endpoints.set_leader(None);
            self.start_leader_search();
        }
        let transport = retry::is_transport_error(status);
        if transport {
            slot.disconnect(connection).await;
        }
        let turned_away = retry::classify(status) != retry::FailureKind::Rejected;
        if turned_away && (transport || !about_leadership || status.message().contains("no leader")) {
            slot.back_off();
        }
    }

    /// Searches for the leader, if there is a choice.
    pub(crate) fn start_leader_search(self: &Arc<Self>) {
        if self.endpoints.has_several() {
            self.search_in_background();
        }
    }

    /// Queries every endpoint for the leader. At most one such search runs at a time.
    fn search_in_background(self: &Arc<Self>) {
        if self.is_searching_leader.swap(true, Ordering::AcqRel) {
            return;
        }
        let core = Arc::clone(self);
        rt::spawn_detached(async move {
            core.find_leader().await;
            rt::sleep(LEADER_SEARCH_INTERVAL).await;
            core.is_searching_leader.store(false, Ordering::Release);
        });
    }

    /// Queries every endpoint for the leader. The highest term wins, unless a later one was seen meanwhile.
    pub(crate) async fn find_leader(self: &Arc<Self>) -> Option<u64> {
        let slots = self.endpoints.all();
        let answers = join_all(slots.iter().map(|slot| self.status_of(slot))).await;
        let named = answers.iter().map(|answer| answer.as_ref().map(|status| status.leader));
        let endpoints = slots.iter().map(|slot| slot.address.clone());
        *self.last_search.lock() = Some(LeaderSearch::new(endpoints.zip(named)));
        let newest = answers.into_iter().flatten().filter(|status| status.leader != 0).max_by_key(|s| s.raft_term);
        let leader = newest.filter(|status| status.raft_term >= self.endpoints.term()).map(|status| status.leader);
        self.endpoints.set_leader(leader);
        leader
    }

    async fn status_of(&self, slot: &Endpoint) -> Option<StatusResponse> {
        let connection = self.open(slot, rt::Instant::now() + LEADER_SEARCH_TIMEOUT).await.ok()?;
        let mut stub = MaintenanceClient::new(connection.channel);
        let answer = rt::timeout(LEADER_SEARCH_TIMEOUT, stub.status(StatusRequest {})).await.ok()?.ok()?.into_inner();
        let header = answer.header.as_ref()?;
        slot.record_member_id(header.member_id);
        self.endpoints.update_term(header.raft_term);
        Some(answer)
    }
}

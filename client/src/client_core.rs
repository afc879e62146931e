//! What the clones of a client share: connections, the health of endpoints, the known leader, and all limits.

use std::future::Future;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use futures::future::join_all;
use holdfast_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use holdfast_proto::etcdserverpb::{ResponseHeader, StatusRequest, StatusResponse};
use holdfast_proto::reason::{Cause, Reason};
use holdfast_proto::status_text::NO_LOGIN;
use parking_lot::Mutex;
use tonic::Status;

use crate::auth::Identity;
use crate::call::Latencies;
use crate::call::budget::RetryBudget;
use crate::call::idempotency::KeySource;
use crate::call::priority::InFlightLimits;
use crate::connection::conflict::ConflictCheck;
use crate::connection::connect::{Connector, not_connected, request_timeout_text};
use crate::connection::discovery::Discovery;
use crate::connection::endpoints::{Connection, Endpoint, Endpoints, TermChange};
use crate::connection::leader_search::LeaderSearch;
use crate::connection::silence::{self, Wait};
use crate::coordination::lease::KeptLeases;
use crate::retry::{self, FailureKind};
use crate::stats::Counters;
use crate::{Options, rt};

/// Other requests skip an endpoint that has not answered by then, even if it answers pings: its disk may hang. Longer
/// than a busy server takes, shorter than two election timeouts.
const SLOW_ENDPOINT_AFTER: Duration = Duration::from_millis(750);
/// The part of a request's time that one endpoint may use if the request can go to another.
pub(crate) const ATTEMPT_SHARE: f64 = 0.4;
/// A shorter wait may fail on every endpoint, so its timeout does not open a circuit breaker.
pub(crate) const WAIT_MIN: Duration = Duration::from_millis(50);
/// Timeout of one search for the leader, and the minimum interval before the next.
const LEADER_SEARCH_TIMEOUT: Duration = Duration::from_secs(1);
const LEADER_SEARCH_INTERVAL: Duration = Duration::from_millis(200);

pub(crate) struct ClientCore {
    pub(crate) endpoints: Endpoints,
    pub(crate) options: Options,
    pub(crate) connector: Arc<dyn Connector>,
    pub(crate) budget: RetryBudget,
    pub(crate) in_flight: InFlightLimits,
    pub(crate) discovery: Discovery,
    pub(crate) conflict_check: ConflictCheck,
    pub(crate) keys: KeySource,
    pub(crate) latencies: Latencies,
    pub(crate) counters: Counters,
    pub(crate) kept_leases: KeptLeases,
    identity: Option<Identity>,
    /// A search for the leader is running.
    is_searching_leader: AtomicBool,
    pub(crate) is_polling_roles: AtomicBool,
    last_search: Mutex<Option<LeaderSearch>>,
}

impl ClientCore {
    pub(crate) fn new(endpoints: Endpoints, options: Options, connector: Arc<dyn Connector>) -> Self {
        Self {
            endpoints,
            connector,
            budget: RetryBudget::new(),
            in_flight: InFlightLimits::new(options.concurrency),
            discovery: Discovery::default(),
            conflict_check: ConflictCheck::default(),
            keys: KeySource::default(),
            latencies: Latencies::default(),
            counters: Counters::default(),
            kept_leases: KeptLeases::default(),
            identity: options.login.clone().map(Identity::new),
            is_searching_leader: AtomicBool::new(false),
            is_polling_roles: AtomicBool::new(false),
            last_search: Mutex::default(),
            options,
        }
    }

    /// Text for an error if a search after `begun` found no leader, else empty.
    pub(crate) fn missing_leader_since(&self, begun: rt::Instant) -> String {
        let search = self.last_search.lock();
        search.as_ref().filter(|search| search.is_since(begun)).map(LeaderSearch::missing_leader).unwrap_or_default()
    }

    /// Waits for an answer. When it is overdue, other requests avoid this endpoint.
    pub(crate) async fn await_response<T>(
        self: &Arc<Self>,
        slot: &Endpoint,
        time_limit: Duration,
        answer: impl Future<Output = T>,
    ) -> Option<T> {
        futures::pin_mut!(answer);
        if let Ok(outcome) = rt::timeout(time_limit.min(SLOW_ENDPOINT_AFTER), answer.as_mut()).await {
            return Some(outcome);
        }
        if time_limit >= WAIT_MIN && slot.mark_slow() {
            // Also with a single endpoint: it may have no leader.
            self.search_in_background();
        }
        rt::timeout(time_limit.saturating_sub(SLOW_ENDPOINT_AFTER), answer).await.ok()
    }

    /// A connection to `slot` with the client's token. A failure opens the circuit breaker.
    pub(crate) async fn connection(&self, slot: &Endpoint, deadline: rt::Instant) -> Result<Connection, Status> {
        let connection = self.open(slot, deadline).await?;
        self.authenticate_connection(slot, connection, deadline).await
    }

    /// Like [`connection`](Self::connection), but gives up early if there are other endpoints. The attempt goes on in
    /// the background, so slow endpoints are reached in the end. Fails if the endpoints belong to unrelated primaries.
    pub(crate) async fn quick_connection(
        self: &Arc<Self>,
        slot: &Arc<Endpoint>,
        deadline: rt::Instant,
    ) -> Result<Connection, Status> {
        if !self.endpoints.has_several() {
            return self.connection(slot, deadline).await;
        }
        self.unless_left(slot, Wait::Answer, pin!(self.checked_connection(slot, deadline))).await
    }

    async fn checked_connection(
        self: &Arc<Self>,
        slot: &Endpoint,
        deadline: rt::Instant,
    ) -> Result<Connection, Status> {
        let wait = rt::time_until(deadline).mul_f64(ATTEMPT_SHARE).min(SLOW_ENDPOINT_AFTER);
        let late = |status| {
            let is_late = crate::connection::connect::is_connect_deadline_exceeded(&status);
            if is_late { not_connected(format_args!("no response: {}, {wait:.0?}", slot.address)) } else { status }
        };
        let connection = if wait < WAIT_MIN {
            self.open(slot, deadline).await?
        } else {
            self.open(slot, rt::Instant::now() + wait).await.map_err(late)?
        };
        let checked = rt::timeout_at(deadline, self.check_endpoint(slot, &connection, wait.max(WAIT_MIN))).await;
        checked.unwrap_or_else(|_| Err(crate::connection::connect::connect_deadline_exceeded(&slot.address)))?;
        self.authenticate_connection(slot, connection, deadline).await
    }

    /// A connection without a token.
    pub(crate) async fn open(&self, slot: &Endpoint, deadline: rt::Instant) -> Result<Connection, Status> {
        if let Some(connection) = slot.established() {
            return Ok(connection);
        }
        let left = deadline.saturating_duration_since(rt::Instant::now());
        let connect = Box::pin(slot.connection(self.connector.as_ref(), &self.options));
        let connected = match rt::timeout(left, connect).await {
            Ok(connected) => connected,
            Err(_) if left < WAIT_MIN => {
                return Err(crate::connection::connect::connect_deadline_exceeded(&slot.address));
            }
            Err(_) => Err(crate::connection::connect::connect_deadline_exceeded(&slot.address)),
        };
        connected.inspect_err(|status| slot.record_failure(status))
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
            Err(status) if retry::classify(&status) == FailureKind::MaybeExecuted => {
                if retry::is_transport_error(&status) {
                    slot.disconnect(&connection);
                }
                let status = not_connected(format_args!("{NO_LOGIN}: {}: {}", slot.address, status.message()));
                slot.record_failure(&status);
                Err(status)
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
        self.endpoints.close_breaker(slot);
        if let Some(header) = header {
            self.record_header(slot, header);
        }
    }

    /// Records the cluster and the leader of an answer. Searches for a new leader only if the header does not name it,
    /// or if its endpoint is unknown and no probe is about to find it.
    pub(crate) fn record_header(self: &Arc<Self>, slot: &Endpoint, header: &ResponseHeader) {
        self.record_cluster(slot, header.cluster_id);
        if self.endpoints.record_leader(header) == TermChange::Unchanged {
            return;
        }
        if header.leader_id == 0 || self.endpoints.leader_address().is_none() && !self.discovery.is_probing() {
            self.start_leader_search();
        }
    }

    /// Records a failure: updates the endpoint's health, its connection and the known leader.
    pub(crate) fn record_failure(self: &Arc<Self>, slot: &Endpoint, connection: &Connection, status: &Status) {
        if silence::is_left(status) {
            return;
        }
        let about_leadership = retry::is_leadership_error(status);
        if about_leadership {
            self.endpoints.forget_leader();
            self.start_leader_search();
        }
        let transport = retry::is_transport_error(status);
        if transport {
            slot.disconnect(connection);
        }
        // An overloaded member works: it may reject only one priority or one user.
        if retry::classify(status) == FailureKind::Rejected
            || retry::is_overload(status)
            || retry::is_size_error(status)
        {
            self.endpoints.close_breaker(slot);
        } else if transport || !about_leadership || Cause::Error(Reason::NoLeader).is_in(status.message()) {
            slot.record_failure(status);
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
        let mut slots = self.endpoints.all();
        slots.retain(|slot| !slot.is_excluded());
        let answers = join_all(slots.iter().map(|slot| self.status_of(slot).map(Result::ok))).await;
        let named = answers.iter().map(|answer| answer.as_ref().map(|status| status.leader));
        let endpoints = slots.iter().map(|slot| slot.address.clone());
        *self.last_search.lock() = Some(LeaderSearch::new(endpoints.zip(named)));
        // The roles may have become known meanwhile.
        let answers = slots.iter().zip(answers).filter(|(slot, _)| !slot.is_excluded()).filter_map(|(_, it)| it);
        let newest = answers.filter(|status| status.leader != 0).max_by_key(|status| status.raft_term);
        let term = |status: &StatusResponse| self.endpoints.term(status.header.unwrap_or_default().cluster_id);
        let leader = newest.filter(|status| status.raft_term >= term(status)).map(|status| status.leader);
        if leader.is_none() {
            self.endpoints.forget_leader();
        }
        leader
    }

    /// Records the endpoint's member and the leader at once, so that an endpoint that hangs does not delay the news.
    pub(crate) async fn status_of(self: &Arc<Self>, slot: &Endpoint) -> Result<StatusResponse, Status> {
        let connection = self.open(slot, rt::Instant::now() + LEADER_SEARCH_TIMEOUT).await?;
        let mut stub = MaintenanceClient::new(connection.channel);
        let sent = rt::Instant::now();
        let answer = rt::timeout(LEADER_SEARCH_TIMEOUT, stub.status(StatusRequest {})).await;
        let answer = answer.map_err(|_| Status::deadline_exceeded(request_timeout_text(&slot.address)))??.into_inner();
        slot.record_round_trip(sent);
        let header = answer.header.ok_or_else(|| Status::internal("status without a header"))?;
        slot.record_member_id(header.member_id);
        if answer.leader != 0 {
            self.endpoints.close_breaker(slot);
        }
        self.record_header(slot, &ResponseHeader { leader_id: answer.leader, ..header });
        Ok(answer)
    }
}

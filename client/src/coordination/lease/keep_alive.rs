//! Keeps a lease alive across failures of endpoints and leaders.
//!
//! One task per lease renews it at a third of the TTL, so two renewals may fail before the lease is at risk. Renewals
//! are idempotent: after a failure, or when the endpoint is silent, the next one is tried.
//!
//! A lease is certain for its TTL, counted from when the last acknowledged renewal was sent. A client that is cut off
//! knows that moment without the cluster, and reports the loss just before it. A reported loss is final, and ends the
//! renewals. Until then they go on: the lease may outlive an outage, and a holder that has no report still works.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::client_core::ClientCore;
use crate::connection::conflict::is_conflict;
use crate::connection::endpoints::{Connection, Endpoint, Target};
use crate::connection::silence::{self, Wait};
use crate::retry::{self, Backoff, FailureKind, RequestKind};
use crate::{Error, Priority, rt};

/// Longest backoff between two attempts to reach a server.
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// Shortest interval between two renewals, whatever the TTL.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_millis(200);
/// The loss is reported this long before the lease can expire, because a timer fires late.
const TIMER_MARGIN: Duration = Duration::from_millis(200);
/// And earlier by this part of the TTL, because the leader's clock may run faster.
const CLOCK_MARGIN_DIVISOR: u32 = 100;

/// Keeps one lease alive as long as this handle exists.
#[derive(Debug)]
pub struct KeepAlive {
    id: i64,
    shared: Arc<Shared>,
    /// Renewals already returned by [`renewed`](Self::renewed).
    renewals_returned: u64,
    _task: rt::Task,
}

#[derive(Debug)]
struct Shared {
    id: i64,
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Clone, Debug)]
struct State {
    renewals: u64,
    last: LeaseKeepAliveResponse,
    /// From [`certain_until`].
    valid_until: rt::Instant,
    end: Option<Error>,
}

/// The leases that one client keeps alive, so that their holders learn of a revocation before it is sent.
#[derive(Debug, Default)]
pub(crate) struct KeptLeases {
    by_id: Mutex<BTreeMap<i64, Vec<Weak<Shared>>>>,
    #[cfg(madsim)]
    counts_from_response: std::sync::atomic::AtomicBool,
}

impl KeptLeases {
    fn add(&self, shared: &Arc<Shared>) {
        self.by_id.lock().entry(shared.id).or_default().push(Arc::downgrade(shared));
    }

    fn remove(&self, shared: &Arc<Shared>) {
        let mut by_id = self.by_id.lock();
        let Some(keepers) = by_id.get_mut(&shared.id) else { return };
        keepers.retain(|keeper| keeper.as_ptr() != Arc::as_ptr(shared));
        if keepers.is_empty() {
            by_id.remove(&shared.id);
        }
    }

    pub(super) fn end(&self, id: i64) {
        let keepers = self.by_id.lock().remove(&id).unwrap_or_default();
        keepers.iter().filter_map(Weak::upgrade).for_each(|keeper| keeper.end(Error::LeaseGone { id }));
    }
}

#[cfg(madsim)]
impl crate::Client {
    /// Plants a bug for tests: the TTL of a lease counts from the response to its renewal.
    pub fn count_leases_from_response(&self) {
        self.core.kept_leases.counts_from_response.store(true, std::sync::atomic::Ordering::Relaxed);
    }
}

/// A renewal that the cluster has acknowledged.
pub(super) struct Renewal {
    sent: rt::Instant,
    pub(super) answer: LeaseKeepAliveResponse,
}

/// The server counts the TTL from when it gets the renewal, which is later than `sent`.
fn certain_until(sent: rt::Instant, ttl_s: i64) -> rt::Instant {
    let ttl = seconds(ttl_s);
    sent + ttl.saturating_sub(TIMER_MARGIN + ttl / CLOCK_MARGIN_DIVISOR)
}

impl KeepAlive {
    pub(super) async fn begin(core: Arc<ClientCore>, id: i64, deadline: rt::Instant) -> Result<Self, Error> {
        let Renewal { sent, answer } = renew_once(&core, id, deadline).await?;
        let state = State { renewals: 1, valid_until: certain_until(sent, answer.ttl), last: answer, end: None };
        let shared = Arc::new(Shared { id, state: Mutex::new(state), changed: Notify::new() });
        core.kept_leases.add(&shared);
        let keeper = KeepAliveTask { core, id, shared: Arc::clone(&shared), backoff: Backoff::new(BACKOFF_MAX) };
        Ok(Self { id, shared, renewals_returned: 0, _task: rt::spawn(keeper.run(sent)) })
    }

    /// The lease ID.
    #[must_use]
    pub fn id(&self) -> i64 {
        self.id
    }

    /// How long the lease certainly lasts. Zero means that it may be gone: the holder of a lock on this lease must then
    /// stop acting on it.
    #[must_use]
    pub fn remaining(&self) -> Duration {
        let state = self.shared.state.lock();
        if state.end.is_some() {
            return Duration::ZERO;
        }
        state.valid_until.saturating_duration_since(rt::Instant::now())
    }

    /// Waits for the next renewal; the first call returns the initial one. Renewals since the last call are merged into
    /// one.
    ///
    /// # Errors
    /// Those of [`lost`](Self::lost).
    pub async fn renewed(&mut self) -> Result<LeaseKeepAliveResponse, Error> {
        let reported = self.renewals_returned;
        let state = tokio::select! {
            biased;
            why = self.lost() => return Err(why),
            state = self.shared.wait(|state| state.renewals > reported) => state,
        };
        self.renewals_returned = state.renewals;
        Ok(state.last)
    }

    /// Waits until the lease is lost or about to expire, and returns the reason. The lease is not renewed afterwards.
    ///
    /// - [`Error::LeaseNotRenewed`]: no renewal was acknowledged in time. This needs no answer of the cluster, and
    ///   comes a little before the lease can expire, when [`remaining`](Self::remaining) reaches zero.
    /// - [`Error::LeaseGone`]: it was revoked or has expired. The next renewal shows a revocation by another client.
    /// - [`Error::Rejected`]: a renewal was rejected, for example for lack of a permission.
    pub async fn lost(&self) -> Error {
        loop {
            let changed = self.shared.changed.notified();
            let valid_until = match self.shared.end_if_expired() {
                Ok(valid_until) => valid_until,
                Err(why) => return why,
            };
            let _changed_or_due = rt::timeout_at(valid_until, changed).await;
        }
    }

    /// Like [`lost`](Self::lost), but waits through an outage of any length. For callers that hold nothing.
    pub(crate) async fn ended(&self) -> Error {
        let state = self.shared.wait(|state| state.end.is_some()).await;
        state.end.unwrap_or(Error::LeaseGone { id: self.id })
    }

    /// Whether the last renewal still counts, even if the lease is being revoked.
    pub(crate) fn is_within_ttl(&self) -> bool {
        rt::Instant::now() < self.shared.state.lock().valid_until
    }

    pub(crate) fn renewal_interval(&self) -> Duration {
        self.shared.state.lock().renewal_interval()
    }

    /// Whether a recent renewal leaves the time to begin some work.
    pub(crate) fn is_fresh(&self) -> bool {
        self.shared.state.lock().is_fresh()
    }

    pub(crate) async fn wait_until_fresh(&self) {
        self.shared.wait(State::is_fresh).await;
    }
}

impl State {
    fn renewal_interval(&self) -> Duration {
        (seconds(self.last.ttl) / 3).max(RENEWAL_INTERVAL_MIN)
    }

    fn is_fresh(&self) -> bool {
        self.end.is_none() && rt::time_until(self.valid_until) >= self.renewal_interval()
    }
}

impl Shared {
    async fn wait(&self, until: impl Fn(&State) -> bool) -> State {
        loop {
            let changed = self.changed.notified();
            {
                let state = self.state.lock();
                if until(&state) {
                    return state.clone();
                }
            }
            changed.await;
        }
    }

    fn update(&self, change: impl FnOnce(&mut State)) {
        change(&mut self.state.lock());
        self.changed.notify_waiters();
    }

    /// The first reason stays.
    fn end(&self, why: Error) {
        self.update(|state| state.end = state.end.take().or(Some(why)));
    }

    /// Returns until when the lease is certain, or why it has ended.
    fn end_if_expired(&self) -> Result<rt::Instant, Error> {
        let mut state = self.state.lock();
        if state.end.is_none() && state.valid_until <= rt::Instant::now() {
            state.end = Some(Error::LeaseNotRenewed { id: self.id });
            self.changed.notify_waiters();
        }
        state.end.clone().map_or(Ok(state.valid_until), Err)
    }
}

struct KeepAliveTask {
    core: Arc<ClientCore>,
    id: i64,
    shared: Arc<Shared>,
    backoff: Backoff,
}

impl Drop for KeepAliveTask {
    fn drop(&mut self) {
        self.core.kept_leases.remove(&self.shared);
    }
}

impl KeepAliveTask {
    async fn run(mut self, first_sent: rt::Instant) {
        let mut session: Option<Session> = None;
        let mut pause = self.renewal_interval().saturating_sub(first_sent.elapsed());
        loop {
            rt::sleep(pause).await;
            if self.shared.state.lock().end.is_some() {
                return;
            }
            let sent = rt::Instant::now();
            match renew(&self.core, &mut session, self.id, self.attempt_timeout()).await {
                Ok(answer) if answer.ttl > 0 => {
                    self.record(Renewal { sent, answer });
                    self.backoff.reset();
                    pause = self.renewal_interval().saturating_sub(sent.elapsed());
                }
                Ok(_) => return self.shared.end(Error::LeaseGone { id: self.id }),
                Err(status) if retry::classify(&status) == FailureKind::Rejected => {
                    return self.shared.end(retry::into_error(RequestKind::Read, &status));
                }
                Err(status) => {
                    tracing::debug!(lease = self.id, %status, "lease keepalive failed, retrying");
                    pause = retry_delay(&mut self.backoff, &status);
                }
            }
        }
    }

    fn record(&self, Renewal { sent, answer }: Renewal) {
        #[cfg(madsim)]
        let sent = match self.core.kept_leases.counts_from_response.load(std::sync::atomic::Ordering::Relaxed) {
            true => rt::Instant::now(),
            false => sent,
        };
        self.shared.update(|state| {
            state.renewals += 1;
            state.valid_until = certain_until(sent, answer.ttl);
            state.last = answer;
        });
    }

    fn renewal_interval(&self) -> Duration {
        self.shared.state.lock().renewal_interval()
    }

    /// Timeout of one attempt: an endpoint that exceeds it is replaced by another.
    fn attempt_timeout(&self) -> Duration {
        self.renewal_interval().min(self.core.options.read_attempt_timeout)
    }
}

/// Renews before `deadline`, on as many endpoints as needed.
pub(super) async fn renew_once(core: &Arc<ClientCore>, id: i64, deadline: rt::Instant) -> Result<Renewal, Error> {
    core.learn_roles(deadline).await;
    let mut backoff = Backoff::new(BACKOFF_MAX);
    let mut session = None;
    loop {
        let left = deadline.saturating_duration_since(rt::Instant::now());
        let timeout = core.options.read_attempt_timeout.min(left);
        let sent = rt::Instant::now();
        let status = match renew(core, &mut session, id, timeout).await {
            Ok(answer) if answer.ttl > 0 => return Ok(Renewal { sent, answer }),
            Ok(_) => return Err(Error::LeaseGone { id }),
            Err(status) => status,
        };
        let pause = retry_delay(&mut backoff, &status);
        let is_final = retry::classify(&status) == FailureKind::Rejected || is_conflict(&status);
        if is_final || rt::Instant::now() + pause >= deadline {
            return Err(retry::into_error(RequestKind::Read, &status));
        }
        rt::sleep(pause).await;
    }
}

/// One stream of renewals to one endpoint.
struct Session {
    slot: Arc<Endpoint>,
    connection: Connection,
    requests: mpsc::Sender<LeaseKeepAliveRequest>,
    answers: Streaming<LeaseKeepAliveResponse>,
}

/// One renewal, on the present session or a new one. A failure drops the session.
async fn renew(
    core: &Arc<ClientCore>,
    session: &mut Option<Session>,
    id: i64,
    timeout: Duration,
) -> Result<LeaseKeepAliveResponse, Status> {
    let deadline = rt::Instant::now() + timeout;
    let mut current = match session.take().filter(|current| !core.endpoints.should_leave(&current.slot)) {
        Some(current) => {
            // The channel holds one request: a request still queued there means that the stream is stuck.
            current.requests.try_send(LeaseKeepAliveRequest { id }).map_err(|_| no_response_error(&current.slot))?;
            current
        }
        None => open(core, id, deadline).await?,
    };
    let left = deadline.saturating_duration_since(rt::Instant::now());
    let answer = core.unless_left(&current.slot, Wait::Answer, current.answers.message());
    let received = match rt::timeout(left, answer).await {
        Ok(Ok(Some(answer))) => Ok(answer),
        Ok(Ok(None)) => Err(Status::unavailable(format!("stream closed: {}", current.slot.address))),
        Ok(Err(status)) => Err(status),
        Err(_) => Err(no_response_error(&current.slot)),
    };
    match received {
        Ok(answer) => {
            core.update_topology(&current.slot, answer.header.as_ref());
            *session = Some(current);
            Ok(answer)
        }
        Err(status) => Err(on_failure(core, &current.slot, &current.connection, status)),
    }
}

async fn open(core: &Arc<ClientCore>, id: i64, deadline: rt::Instant) -> Result<Session, Status> {
    let slot = core.endpoints.pick(&Target::Leader);
    let connection = core.quick_connection(&slot, deadline).await.map_err(|it| core.check_for_switch(&slot, it))?;
    let (requests, receiver) = mpsc::channel(1);
    // Queued before the stream is opened: servers answer the call only once it has a request.
    let _ = requests.try_send(LeaseKeepAliveRequest { id });
    let mut stub = LeaseClient::new(connection.channel.clone());
    let left = deadline.saturating_duration_since(rt::Instant::now());
    let mut request = tonic::Request::new(ReceiverStream::new(receiver));
    Priority::P0.insert_into(request.metadata_mut());
    let opened = match rt::timeout(left, core.unless_left(&slot, Wait::Answer, stub.lease_keep_alive(request))).await {
        Ok(opened) => opened,
        Err(_) => Err(no_response_error(&slot)),
    };
    match opened {
        Ok(response) => Ok(Session { slot, connection, requests, answers: response.into_inner() }),
        Err(status) => Err(on_failure(core, &slot, &connection, status)),
    }
}

/// Servers check the token for each renewal. One that has ended is replaced, and the renewal is repeated.
fn on_failure(core: &Arc<ClientCore>, slot: &Endpoint, connection: &Connection, status: Status) -> Status {
    if core.is_token_error(status.message()) {
        return Status::unavailable(format!("token rejected: {}: {}", slot.address, status.message()));
    }
    core.record_failure(slot, connection, &status);
    core.check_for_switch(slot, status)
}

fn retry_delay(backoff: &mut Backoff, failure: &Status) -> Duration {
    if silence::is_left(failure) { Duration::ZERO } else { backoff.step().max(retry::retry_after(failure)) }
}

fn no_response_error(slot: &Endpoint) -> Status {
    Status::new(Code::DeadlineExceeded, format!("keepalive timeout: {}", slot.address))
}

/// A TTL of the protocol in seconds; negative values become 0.
fn seconds(ttl: i64) -> Duration {
    Duration::from_secs(u64::try_from(ttl).unwrap_or(0))
}

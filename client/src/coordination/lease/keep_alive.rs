//! Keeps a lease alive across failures of endpoints and leaders.
//!
//! One task per lease renews it at a third of the TTL, so two renewals may fail before the lease is at risk. Renewals
//! are idempotent: after a failure, the next endpoint is tried.

use std::sync::Arc;
use std::time::Duration;

use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::{LeaseKeepAliveRequest, LeaseKeepAliveResponse};
use parking_lot::Mutex;
use tokio::sync::{Notify, mpsc};
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::client_core::ClientCore;
use crate::connection::endpoints::{Connection, Endpoint, Target};
use crate::retry::{self, Backoff, FailureKind, RequestKind};
use crate::{Error, Priority, rt};

/// Longest backoff between two attempts to reach a server.
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// Shortest interval between two renewals, whatever the TTL.
const RENEWAL_INTERVAL_MIN: Duration = Duration::from_millis(200);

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
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Clone, Debug)]
struct State {
    renewals: u64,
    last: LeaseKeepAliveResponse,
    /// Counted from when the last successful renewal was sent, so it never exceeds the server's expiry time.
    valid_until: rt::Instant,
    end: Option<Error>,
}

impl KeepAlive {
    pub(super) async fn begin(core: Arc<ClientCore>, id: i64, deadline: rt::Instant) -> Result<Self, Error> {
        let sent = rt::Instant::now();
        let last = renew_once(&core, id, deadline).await?;
        let valid_until = sent + seconds(last.ttl);
        let shared = Arc::new(Shared {
            state: Mutex::new(State { renewals: 1, last, valid_until, end: None }),
            changed: Notify::new(),
        });
        let keeper = KeepAliveTask { core, id, shared: Arc::clone(&shared), backoff: Backoff::new(BACKOFF_MAX) };
        Ok(Self { id, shared, renewals_returned: 0, _task: rt::spawn(keeper.run()) })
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
    /// [`Error::LeaseGone`] when the server reports that the lease does not exist.
    pub async fn renewed(&mut self) -> Result<LeaseKeepAliveResponse, Error> {
        let reported = self.renewals_returned;
        let state = self.shared.wait(|state| state.end.is_some() || state.renewals > reported).await;
        match state.end {
            Some(end) => Err(end),
            None => {
                self.renewals_returned = state.renewals;
                Ok(state.last)
            }
        }
    }

    /// Waits until the lease is lost and returns the reason. Never returns while the lease can be renewed.
    pub async fn lost(&self) -> Error {
        let state = self.shared.wait(|state| state.end.is_some()).await;
        state.end.unwrap_or(Error::LeaseGone { id: self.id })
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
}

struct KeepAliveTask {
    core: Arc<ClientCore>,
    id: i64,
    shared: Arc<Shared>,
    backoff: Backoff,
}

impl KeepAliveTask {
    async fn run(mut self) {
        let mut session: Option<Session> = None;
        let mut pause = self.renewal_interval();
        loop {
            rt::sleep(pause).await;
            let sent = rt::Instant::now();
            match renew(&self.core, &mut session, self.id, self.attempt_timeout()).await {
                Ok(answer) if answer.ttl > 0 => {
                    self.shared.update(|state| {
                        state.renewals += 1;
                        state.valid_until = sent + seconds(answer.ttl);
                        state.last = answer;
                    });
                    self.backoff.reset();
                    pause = self.renewal_interval().saturating_sub(sent.elapsed());
                }
                Ok(_) => return self.end(Error::LeaseGone { id: self.id }),
                Err(status) if retry::classify(&status) == FailureKind::Rejected => {
                    return self.end(retry::into_error(RequestKind::Read, &status));
                }
                Err(status) => {
                    tracing::debug!(lease = self.id, %status, "lease keepalive failed, retrying");
                    pause = self.backoff.step().max(retry::retry_after(&status));
                }
            }
        }
    }

    fn end(&self, why: Error) {
        self.shared.update(|state| state.end = Some(why));
    }

    fn renewal_interval(&self) -> Duration {
        (seconds(self.shared.state.lock().last.ttl) / 3).max(RENEWAL_INTERVAL_MIN)
    }

    /// Timeout of one attempt: an endpoint that exceeds it is replaced by another.
    fn attempt_timeout(&self) -> Duration {
        self.renewal_interval().min(self.core.options.read_attempt_timeout)
    }
}

/// Renews before `deadline`, on as many endpoints as needed.
pub(super) async fn renew_once(
    core: &Arc<ClientCore>,
    id: i64,
    deadline: rt::Instant,
) -> Result<LeaseKeepAliveResponse, Error> {
    core.learn_roles(deadline).await;
    let mut backoff = Backoff::new(BACKOFF_MAX);
    let mut session = None;
    loop {
        let left = deadline.saturating_duration_since(rt::Instant::now());
        let timeout = core.options.read_attempt_timeout.min(left);
        let status = match renew(core, &mut session, id, timeout).await {
            Ok(answer) if answer.ttl > 0 => return Ok(answer),
            Ok(_) => return Err(Error::LeaseGone { id }),
            Err(status) => status,
        };
        let pause = backoff.step().max(retry::retry_after(&status));
        if retry::classify(&status) == FailureKind::Rejected || rt::Instant::now() + pause >= deadline {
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
    let mut current = match session.take().filter(|current| !current.slot.is_excluded()) {
        Some(current) => {
            // The channel holds one request: a request still queued there means that the stream is stuck.
            current.requests.try_send(LeaseKeepAliveRequest { id }).map_err(|_| no_response_error(&current.slot))?;
            current
        }
        None => open(core, id, deadline).await?,
    };
    let left = deadline.saturating_duration_since(rt::Instant::now());
    let received = match rt::timeout(left, current.answers.message()).await {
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
    let opened = match rt::timeout(left, stub.lease_keep_alive(request)).await {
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

fn no_response_error(slot: &Endpoint) -> Status {
    Status::new(Code::DeadlineExceeded, format!("keepalive timeout: {}", slot.address))
}

/// A TTL of the protocol in seconds; negative values become 0.
fn seconds(ttl: i64) -> Duration {
    Duration::from_secs(u64::try_from(ttl).unwrap_or(0))
}

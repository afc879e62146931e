//! Watches: a stream of changes, without gaps or duplicates, across any number of reconnections.
//!
//! ```text
//! Watch (Stream) -- Driver -- Session          one gRPC stream to one endpoint; many over the life of a watch
//!                     `------ WatchPosition    what was delivered, and so where the next session must begin
//! ```
//!
//! A watch resumes at the first revision it has not delivered. That is exact, because revisions are delivered whole:
//! fragments of a revision are buffered until the last one arrives. There is no background task: an unread watch only
//! falls behind on the server. While it is read, it leaves an endpoint that is silent.

pub(crate) mod position;

use std::collections::VecDeque;
use std::future::IntoFuture;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{BoxStream, Stream, StreamExt};
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_create_request::FilterType;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{
    ResponseHeader, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use holdfast_proto::mvccpb::Event;
use holdfast_proto::reason::Reason;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status, Streaming};

use crate::client::RequestSettings;
use crate::client_core::ClientCore;
use crate::connection::conflict::is_conflict;
use crate::connection::endpoints::{Claim, Connection, Endpoint, Target};
use crate::connection::silence::{self, Wait};
use crate::keys::kv::bytes;
use crate::keys::range::range_setters;
use crate::retry::{self, Backoff, FailureKind, RequestKind};
use crate::{Client, Error, Revision, rt};
use position::{BROADCAST_WATCH_ID, Step, WatchPosition};

/// Longest backoff between two attempts to resume.
const BACKOFF_MAX: Duration = Duration::from_secs(2);
/// Queue length for outgoing requests of one watch: its creation and progress requests.
const REQUESTS_MAX: usize = 16;
/// A watch without events requests its progress this often. Otherwise its position would be compacted in the end, and
/// it could not move to another endpoint.
const POSITION_AGE_MAX: Duration = Duration::from_secs(30);

/// An item of a watch.
#[derive(Clone, Debug, PartialEq)]
pub enum Update {
    /// Events of one or more whole revisions, in order. `header.revision` is the server's at the time of sending, which
    /// may be later than that of the last event.
    Events {
        /// The header of the response.
        header: ResponseHeader,
        /// The changes.
        events: Vec<Event>,
    },
    /// All events up to `header.revision` have been delivered.
    Progress {
        /// The header of the response.
        header: ResponseHeader,
    },
}

/// Options of a watch. Awaiting it returns once a server has created the watch.
#[derive(Clone, Debug)]
#[must_use = "a watch does not begin until it is awaited"]
pub struct WatchBuilder {
    request: WatchCreateRequest,
    client: Client,
}

impl WatchBuilder {
    range_setters!();

    /// The first revision to deliver, in the past or in the future. Default: from now on.
    pub fn start_revision(mut self, revision: impl Into<Revision>) -> Self {
        self.request.start_revision = revision.into().0;
        self
    }

    /// Adds the previous key-value pair to each event, unless it is compacted.
    pub fn prev_kv(mut self) -> Self {
        self.request.prev_kv = true;
        self
    }

    /// Sends [`Update::Progress`] periodically while there are no events.
    pub fn progress_notify(mut self) -> Self {
        self.request.progress_notify = true;
        self
    }

    /// Omits puts.
    pub fn without_puts(mut self) -> Self {
        self.request.filters.push(FilterType::Noput.into());
        self
    }

    /// Omits deletions.
    pub fn without_deletes(mut self) -> Self {
        self.request.filters.push(FilterType::Nodelete.into());
        self
    }
}

impl IntoFuture for WatchBuilder {
    type Output = Result<Watch, Error>;
    type IntoFuture = BoxFuture<'static, Self::Output>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(async move {
            let progress_requests = Arc::default();
            let mut driver = Driver::new(&self.client, self.request, Arc::clone(&progress_requests));
            driver.begin(self.client.request_deadline()).await?;
            let next_revision = driver.position.next_revision().unwrap_or_default();
            let updates = futures::stream::unfold(driver, |mut driver| async move {
                let item = driver.next().await?;
                Some((item, driver))
            });
            Ok(Watch { updates: updates.boxed(), progress_requests, start_revision: next_revision })
        })
    }
}

/// A stream of updates. It resumes on other endpoints as needed, until it is dropped or a server rejects it for good:
/// then the last item is the error. [`Error::Compacted`] contains the oldest revision available.
#[must_use = "a watch is a stream: read it"]
pub struct Watch {
    updates: BoxStream<'static, Result<Update, Error>>,
    progress_requests: Arc<Mutex<ProgressRequests>>,
    start_revision: i64,
}

/// The progress requests of the present session.
#[derive(Default)]
struct ProgressRequests {
    sender: Option<mpsc::Sender<WatchRequest>>,
    /// The caller waits for an answer.
    is_wanted: bool,
    /// The last request was the watch's own. The caller does not get its answers, of which there may be several.
    is_refreshing: bool,
}

impl ProgressRequests {
    fn send(&self) {
        let request = WatchRequest { request_union: Some(RequestUnion::ProgressRequest(WatchProgressRequest {})) };
        if let Some(sender) = &self.sender {
            // A full queue already contains progress requests.
            let _ = sender.try_send(request);
        }
    }

    /// Records an answer. Returns whether the caller gets it.
    fn record_answer(&mut self) -> bool {
        std::mem::take(&mut self.is_wanted) || !self.is_refreshing
    }
}

impl std::fmt::Debug for Watch {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Watch").field("start_revision", &self.start_revision).finish_non_exhaustive()
    }
}

impl Watch {
    /// The first revision this watch delivers: the requested one, or the one after the server's at its creation.
    #[must_use]
    pub fn start_revision(&self) -> i64 {
        self.start_revision
    }

    /// Requests a progress report, which arrives as [`Update::Progress`] among the updates. A request made while the
    /// connection is down is lost: repeat it.
    pub fn request_progress(&self) {
        let mut requests = self.progress_requests.lock();
        requests.is_wanted = true;
        requests.is_refreshing = false;
        requests.send();
    }
}

impl Stream for Watch {
    type Item = Result<Update, Error>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.updates.poll_next_unpin(cx)
    }
}

impl Client {
    /// Watches `key`, or a range that begins there.
    pub fn watch(&self, key: impl Into<Vec<u8>>) -> WatchBuilder {
        // Allows the server to split a revision that is too large for one message; the position joins the fragments.
        let request = WatchCreateRequest { key: bytes(key), fragment: true, ..Default::default() };
        WatchBuilder { request, client: self.clone() }
    }
}

struct Session {
    slot: Arc<Endpoint>,
    connection: Connection,
    responses: Streaming<WatchResponse>,
    created: bool,
}

impl Session {
    /// Whether the answer to a progress request follows all earlier events. Some versions of etcd send it ahead.
    fn has_ordered_progress(&self) -> bool {
        matches!(self.slot.claim(), Claim::Primary { .. })
    }

    /// The next response. Fails if the client leaves the endpoint.
    async fn receive(
        &mut self,
        core: &Arc<ClientCore>,
        progress_requests: &Mutex<ProgressRequests>,
    ) -> Result<Option<WatchResponse>, Status> {
        // Creating a watch needs no quorum: a server that is slow at it is unhealthy.
        if !self.created {
            let answer = core.unless_left(&self.slot, Wait::Answer, self.responses.message());
            let answer = rt::timeout(core.options.read_attempt_timeout, answer).await;
            return answer.unwrap_or_else(|_| Err(Status::new(Code::DeadlineExceeded, "watch creation timeout")));
        }
        loop {
            let event = core.unless_left(&self.slot, Wait::Event, self.responses.message());
            if let Ok(received) = rt::timeout(POSITION_AGE_MAX, event).await {
                return received;
            }
            if self.has_ordered_progress() {
                let mut requests = progress_requests.lock();
                requests.is_refreshing = true;
                requests.send();
            }
        }
    }
}

struct Driver {
    core: Arc<ClientCore>,
    settings: RequestSettings,
    request: WatchCreateRequest,
    position: WatchPosition,
    session: Option<Session>,
    /// The session at a silent endpoint, until its successor has moved the position.
    left: Option<(Session, ProgressRequests)>,
    progress_requests: Arc<Mutex<ProgressRequests>>,
    ready: VecDeque<Update>,
    /// A new token was requested since the watch was last created.
    has_new_token: bool,
    /// Why the watch ended; delivered after all of `ready`.
    end: Option<Error>,
    ended: bool,
    backoff: Backoff,
}

impl Driver {
    fn new(client: &Client, request: WatchCreateRequest, progress_requests: Arc<Mutex<ProgressRequests>>) -> Self {
        let position = WatchPosition::new(request.start_revision);
        Self {
            core: Arc::clone(&client.core),
            settings: client.settings.clone(),
            request,
            position,
            session: None,
            left: None,
            progress_requests,
            ready: VecDeque::new(),
            has_new_token: false,
            end: None,
            ended: false,
            backoff: Backoff::new(BACKOFF_MAX),
        }
    }

    /// Returns once a server has created or rejected the watch, or `deadline` has passed.
    async fn begin(&mut self, deadline: rt::Instant) -> Result<(), Error> {
        self.core.learn_roles(deadline).await;
        let mut last = Status::new(Code::DeadlineExceeded, "no endpoint answered in time");
        let created = rt::timeout_at(deadline, async {
            while !self.session.as_ref().is_some_and(|session| session.created) && self.end.is_none() {
                if let Err(status) = self.advance().await {
                    if is_conflict(&status) {
                        self.end = Some(retry::into_error(RequestKind::Read, &status));
                    }
                    last = status;
                }
            }
        })
        .await;
        if created.is_err() {
            return Err(retry::into_error(RequestKind::Read, &last));
        }
        match self.end.take() {
            // Delivered as an item of the stream, like a later compaction.
            Some(compacted @ Error::Compacted { .. }) => self.end = Some(compacted),
            Some(error) => return Err(error),
            None => {}
        }
        Ok(())
    }

    async fn next(&mut self) -> Option<Result<Update, Error>> {
        loop {
            if let Some(update) = self.ready.pop_front() {
                return Some(Ok(update));
            }
            if let Some(error) = self.end.take() {
                self.ended = true;
                return Some(Err(error));
            }
            if self.ended {
                return None;
            }
            if let Err(status) = self.advance().await {
                tracing::debug!(%status, "watch interrupted, reconnecting");
            }
        }
    }

    /// One step: opens a session if there is none, else reads one response. Errors are already handled and are returned
    /// only for the message.
    async fn advance(&mut self) -> Result<(), Status> {
        let Some(session) = &mut self.session else {
            let slot = self.core.endpoints.pick(&Target::Any);
            return match self.open(Arc::clone(&slot)).await {
                Ok(session) => {
                    self.session = Some(session);
                    Ok(())
                }
                Err(status) => Err(self.handle_failure(self.core.check_for_switch(&slot, status)).await),
            };
        };
        let mut response = match session.receive(&self.core, &self.progress_requests).await {
            Ok(Some(response)) => response,
            Ok(None) => return Err(self.handle_failure(Status::unavailable("stream closed by server")).await),
            Err(status) if silence::is_left(&status) && session.created && self.position.is_between_revisions() => {
                let requests = std::mem::take(&mut *self.progress_requests.lock());
                self.left = self.left.take().or(self.session.take().map(|session| (session, requests)));
                return Err(status);
            }
            Err(status) => return Err(self.handle_failure(status).await),
        };
        self.core.update_topology(&session.slot, response.header.as_ref());
        let is_progress_answer = response.watch_id == BROADCAST_WATCH_ID && !response.created && !response.canceled;
        let is_delivered = !is_progress_answer || self.progress_requests.lock().record_answer();
        if is_progress_answer && session.has_ordered_progress() {
            // As for this watch alone, which moves the position.
            response.watch_id = 0;
        }
        match self.position.handle_response(response) {
            Step::Created => {
                session.created = true;
                self.has_new_token = false;
                self.backoff.reset();
            }
            Step::Deliver(update) => {
                self.left = None;
                self.ready.extend(is_delivered.then_some(update));
            }
            Step::Wait => {}
            Step::Reopen(reason) => return Err(self.handle_failure(Status::unavailable(reason)).await),
            Step::End(Error::WatchCanceled { reason }) if !self.has_new_token && self.core.is_token_error(&reason) => {
                self.has_new_token = true;
                return Err(self.handle_failure(Status::unavailable(reason)).await);
            }
            Step::End(Error::WatchCanceled { reason }) if Reason::NotPrimary.quote_in(&reason).is_some() => {
                let text = Reason::NotPrimary.quote_in(&reason).unwrap_or_default();
                return Err(self.handle_failure(Status::failed_precondition(text)).await);
            }
            Step::End(error) => {
                self.drop_session();
                self.end = self.return_to_left_session().await.is_none().then_some(error);
            }
        }
        Ok(())
    }

    /// Another member may be unable to resume the watch, for example after a compaction. If the silence was only a
    /// pause, the session that was left can still go on.
    async fn return_to_left_session(&mut self) -> Option<()> {
        let (session, requests) = self.left.take().filter(|(session, _)| !session.slot.is_excluded())?;
        let endpoints = &self.core.endpoints;
        let slot = &session.slot;
        let is_back = endpoints.wait_until(|| !endpoints.should_leave(slot));
        rt::timeout(self.core.options.read_attempt_timeout, is_back).await.ok()?;
        *self.progress_requests.lock() = requests;
        self.session = Some(session);
        Some(())
    }

    async fn open(&self, slot: Arc<Endpoint>) -> Result<Session, Status> {
        let timeout = self.core.options.read_attempt_timeout;
        let connection = self.core.quick_connection(&slot, rt::Instant::now() + timeout).await?;
        let mut create = self.request.clone();
        create.start_revision = self.position.next_revision().unwrap_or_default();
        let (sender, receiver) = mpsc::channel(REQUESTS_MAX);
        let first = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
        // The new channel has space. The first request must be queued before the stream is opened, because servers
        // answer the call only once it has a request.
        let _ = sender.try_send(first);
        let mut request = tonic::Request::new(ReceiverStream::new(receiver));
        // Otherwise the watch would stay silent during a partition.
        request
            .metadata_mut()
            .insert(holdfast_proto::metadata::REQUIRE_LEADER, tonic::metadata::MetadataValue::from_static("true"));
        self.settings.insert_into(request.metadata_mut());
        let mut stub = WatchClient::new(connection.channel.clone())
            .max_decoding_message_size(self.core.options.response_bytes_max);
        let opened = match rt::timeout(timeout, self.core.unless_left(&slot, Wait::Answer, stub.watch(request))).await {
            Ok(opened) => opened,
            Err(_) => Err(Status::new(Code::DeadlineExceeded, format!("stream open timeout: {}", slot.address))),
        };
        match opened {
            Ok(response) => {
                self.progress_requests.lock().sender = Some(sender);
                Ok(Session { slot, connection, responses: response.into_inner(), created: false })
            }
            Err(status) => {
                self.core.record_failure(&slot, &connection, &status);
                Err(status)
            }
        }
    }

    /// Ends the session and decides whether the watch resumes; if so, waits for the backoff.
    async fn handle_failure(&mut self, mut status: Status) -> Status {
        if let Some(session) = self.drop_session() {
            self.core.record_failure(&session.slot, &session.connection, &status);
            status = self.core.check_for_switch(&session.slot, status);
        }
        if retry::classify(&status) == FailureKind::Rejected {
            self.end = Some(retry::into_error(RequestKind::Read, &status));
        } else if !silence::is_left(&status) {
            rt::sleep(self.backoff.step().max(retry::retry_after(&status))).await;
        }
        status
    }

    fn drop_session(&mut self) -> Option<Session> {
        self.position.discard_incomplete();
        *self.progress_requests.lock() = ProgressRequests::default();
        self.session.take()
    }
}

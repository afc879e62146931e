//! Watch: each stream of an application has one stream to a member, which is replaced when it breaks.
//!
//! ```text
//!   application --requests--> task: Watchers --requests--> member
//!               <--queue-----      (pure)    <--responses-
//! ```
//!
//! The queue is bounded. If it stays full, the stream to the member is closed until the application reads again: its
//! unread responses would otherwise use up the flow control window that all calls to that member share.

#[cfg(test)]
mod tests;
mod watchers;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _};
use holdfast_client::Reason;
use holdfast_client::relay::{self, Expect, ReadKind, Resumption, StreamKind, Upstream, rt};
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{WatchRequest, WatchResponse};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_stream::wrappers::UnboundedReceiverStream;
use tonic::{Status, Streaming};

use self::watchers::{STREAM_ID, Watchers};
use crate::limits::{Reservation, Resource};
use crate::methods::STATUS;
use crate::mutants::Mutant;
use crate::service::{AgentCall, request_failure};
use crate::{Messages, decode, encode};

/// Responses that wait for the application. A larger one waits alone.
const QUEUE_BYTES_MAX: usize = 1024 * 1024;
/// Counted for each response in addition to its bytes.
const RESPONSE_OVERHEAD_BYTES: usize = 128;
/// How long the queue may be full before the stream to the member is closed.
const FULL_QUEUE_TIMEOUT: Duration = Duration::from_secs(1);

struct QueuedResponse {
    message: Bytes,
    _space: OwnedSemaphorePermit,
    _memory: Reservation,
}

/// The stream to one member.
struct MemberStream {
    /// Holds at most a creation and a cancellation for each watch, and progress requests, which have an interval.
    requests: mpsc::UnboundedSender<Bytes>,
    responses: Upstream,
}

struct WatchTask {
    call: AgentCall,
    watchers: Watchers,
    requests: BoxStream<'static, Result<Bytes, Status>>,
    queue: mpsc::UnboundedSender<Result<QueuedResponse, Status>>,
    queue_space: Arc<Semaphore>,
    member: Option<MemberStream>,
    resumption: Resumption,
    progress_requested_at: rt::Instant,
}

pub(crate) fn serve(call: &AgentCall, requests: Streaming<Bytes>) -> Messages {
    let (queue, queued) = mpsc::unbounded_channel();
    let mut task = WatchTask {
        call: call.clone(),
        watchers: Watchers::new(Arc::clone(&call.agent.limits)),
        // An application that has closed its side may still receive.
        requests: requests.chain(stream::pending()).boxed(),
        queue,
        queue_space: Arc::new(Semaphore::new(QUEUE_BYTES_MAX)),
        member: None,
        resumption: call.caller.resumption(),
        progress_requested_at: rt::Instant::now(),
    };
    let running = rt::spawn(async move {
        let status = loop {
            if let Err(status) = task.step().await {
                break status;
            }
        };
        let _application_gone = task.queue.send(Err(status));
    });
    // The task and its stream to the member end with this stream.
    let deliver = move |queued: Result<QueuedResponse, Status>| {
        let _task = &running;
        queued.map(|queued| queued.message)
    };
    UnboundedReceiverStream::new(queued).map(deliver).boxed()
}

impl WatchTask {
    /// Fails with the status that ends the application's stream.
    async fn step(&mut self) -> Result<(), Status> {
        self.flush().await;
        let Some(member) = &mut self.member else { return self.step_without_member().await };
        let expect = if self.watchers.expects_answer() { Expect::Answer } else { Expect::Event };
        let progress_due = self.progress_requested_at + self.watchers.progress_interval();
        tokio::select! {
            biased;
            () = rt::sleep_until(progress_due) => {
                self.progress_requested_at = rt::Instant::now();
                self.watchers.request_progress();
                // The next member must accept the token.
                self.call.caller.record_token_use();
                Ok(())
            }
            Some(request) = self.requests.next(), if self.watchers.accepts_requests() => {
                self.handle_request(request).await
            }
            response = member.responses.next(expect) => {
                let handled = response.and_then(|response| {
                    let response: WatchResponse = decode(response.ok_or_else(|| Reason::UpstreamLost.to_status())?)?;
                    member.responses.record_header(response.header.as_ref());
                    self.watchers.has_ordered_progress = member.responses.has_ordered_progress();
                    self.watchers.handle_response(response).map_err(|failure| member.responses.record_failure(failure))
                });
                match handled {
                    Ok(()) if self.watchers.is_resuming() => Ok(()),
                    Ok(()) => {
                        self.resumption.reset();
                        Ok(())
                    }
                    Err(failure) => self.prepare_retry(&failure).await,
                }
            }
        }
    }

    async fn step_without_member(&mut self) -> Result<(), Status> {
        let request = if self.watchers.is_empty() {
            // etcd would answer a stream only after its first watch.
            self.watchers.restart();
            self.resumption.reset();
            self.flush().await;
            self.requests.next().await
        } else if self.watchers.accepts_requests() {
            self.requests.next().now_or_never().flatten()
        } else {
            None
        };
        if let Some(request) = request {
            return self.handle_request(request).await;
        }
        self.watchers.restart();
        let first = stream::iter(std::mem::take(&mut self.watchers.to_member)).map(|request| encode(&request));
        let (requests, later) = mpsc::unbounded_channel();
        let all = first.chain(UnboundedReceiverStream::new(later));
        match self.call.caller.open(&self.call.path, StreamKind::Subscription, all).await {
            Ok(responses) => {
                self.member = Some(MemberStream { requests, responses });
                Ok(())
            }
            Err(failure) => self.prepare_retry(&failure).await,
        }
    }

    async fn handle_request(&mut self, request: Result<Bytes, Status>) -> Result<(), Status> {
        let request: WatchRequest = decode(request.map_err(request_failure)?)?;
        if matches!(request.request_union, Some(RequestUnion::ProgressRequest(_))) {
            if Mutant::ProgressOvertakesEvent.is_active() {
                return Box::pin(self.report_progress_early()).await;
            }
            if !self.watchers.expects_answer() {
                self.progress_requested_at = rt::Instant::now();
            }
        }
        self.watchers.handle_request(request, self.call.caller.revision_floor());
        Ok(())
    }

    /// The planted bug.
    async fn report_progress_early(&mut self) -> Result<(), Status> {
        let header = self.call.caller.read(&STATUS, ReadKind::Serializable, Bytes::new()).await?.header;
        self.watchers.to_caller.push(WatchResponse { header, watch_id: STREAM_ID, ..WatchResponse::default() });
        Ok(())
    }

    /// Waits for the next attempt, or fails with the status for the application.
    async fn prepare_retry(&mut self, failure: &Status) -> Result<(), Status> {
        self.member = None;
        if relay::is_token_error(failure.message()) && self.watchers.has_active() {
            // A member would have kept these watches. After `Unavailable`, clients log in and resume them.
            return Err(Status::unavailable("holdfast: token no longer valid; open the stream again"));
        }
        if !relay::is_passing(failure) {
            return Err(relay::for_caller(failure));
        }
        if self.resumption.is_overdue() && self.call.caller.requires_leader() {
            return Err(Reason::NoLeader.to_status());
        }
        self.call.agent.limits.count_resumption(failure);
        self.resumption.back_off(failure).await;
        Ok(())
    }

    /// Sends what the watchers have decided.
    async fn flush(&mut self) {
        for request in self.watchers.to_member.drain(..) {
            if let Some(member) = &self.member {
                // If the stream is broken, its responses report that.
                let _broken = member.requests.send(encode(&request));
            }
        }
        for response in std::mem::take(&mut self.watchers.to_caller) {
            let message = encode(&response);
            drop(response);
            let _memory = self.call.agent.limits.reserve(Resource::WatchQueueBytes, message.len());
            let _space = self.wait_for_space(message.len()).await;
            let _application_gone = self.queue.send(Ok(QueuedResponse { message, _space, _memory }));
        }
    }

    async fn wait_for_space(&mut self, bytes: usize) -> OwnedSemaphorePermit {
        let is_short = self.call.agent.limits.is_exhausted(Resource::WatchQueueBytes);
        let needed = if is_short { QUEUE_BYTES_MAX } else { (bytes + RESPONSE_OVERHEAD_BYTES).min(QUEUE_BYTES_MAX) };
        let mut space = std::pin::pin!(Arc::clone(&self.queue_space).acquire_many_owned(needed as u32));
        let space = match rt::timeout(FULL_QUEUE_TIMEOUT, space.as_mut()).await {
            Ok(space) => space,
            Err(_elapsed) => {
                self.member = None;
                space.await
            }
        };
        space.expect("the semaphore is never closed")
    }
}

//! Sends calls that wait together in one message (`holdfast/batch.proto`).
//!
//! ```text
//!   few calls in flight --> alone, at once
//!   otherwise ------------> the open batch --> other ready tasks run once --> one gRPC call --> an answer for each
//! ```
//!
//! Most of the cost of a small request is its gRPC call. This is a layer of the channel, so each call keeps its own
//! metadata, and attempts, hedges and keys work as without it. No call waits for a timer or for another call's answer.
//!
//! An empty batch shows whether the server takes batches. etcd does not.

mod answers;
#[cfg(test)]
mod tests;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use bytes::Bytes;
use holdfast_proto::BytesCodec;
use holdfast_proto::batch::{self, Call, Calls};
use http::uri::PathAndQuery;
use http::{Request, Response};
use http_body_util::{BodyExt as _, Full};
use parking_lot::Mutex;
use prost::Message as _;
use tokio::sync::oneshot;
use tonic::body::Body;
use tonic::{Status, Streaming};
use tower::ServiceExt as _;

use self::answers::{Caller, Unanswered};
use super::connect::{Channel, not_connected};
use crate::retry::{self, FailureKind};
use crate::rt;

/// A call goes alone while fewer others are in flight, because a small batch saves less than it costs.
const IN_FLIGHT_MIN: usize = 4;
/// A larger call goes alone.
pub(crate) const CALL_BYTES_MAX: usize = 16 * 1024;
/// The tags and lengths of an encoded call.
const CALL_OVERHEAD_BYTES: usize = 16;
/// All answers of a batch share one window of flow control. After more than this, calls go alone for a while.
const ANSWERS_BYTES_MAX: usize = 1024 * 1024;
const PAUSE: Duration = Duration::from_secs(1);
/// For the empty batch, and for the end of a stream whose calls are all answered.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);

/// Marks a request with one message that may travel in a batch.
#[derive(Clone, Copy)]
pub(crate) struct Batchable;

/// The pieces of a response are dropped beyond `response_bytes_max`.
pub(super) fn batching(channel: Channel, response_bytes_max: usize) -> Channel {
    let state = Mutex::new(State { support: Support::Unknown(rt::Instant::now()), open: Weak::new() });
    let batcher = Arc::new(Batcher { channel, response_bytes_max, in_flight: AtomicUsize::new(0), state });
    Channel::new(tower::service_fn(move |request| Arc::clone(&batcher).call(request)))
}

struct Batcher {
    channel: Channel,
    response_bytes_max: usize,
    /// Calls that are [`Batchable`].
    in_flight: AtomicUsize,
    state: Mutex<State>,
}

struct State {
    support: Support,
    open: Weak<Batch>,
}

#[derive(Clone, Copy)]
enum Support {
    /// The server may be queried from this time on.
    Unknown(rt::Instant),
    /// Batches may be sent from this time on.
    Yes(rt::Instant),
    No,
}

/// Its callers own it, so its stream ends when the last one leaves.
struct Batch {
    /// `None` once it is sent.
    gathered: Mutex<Option<Gathered>>,
    _has_callers: oneshot::Sender<()>,
}

struct Gathered {
    calls: Vec<(Call, Caller)>,
    bytes: usize,
}

struct InFlight<'a>(&'a AtomicUsize);

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}

impl Batcher {
    async fn call(self: Arc<Self>, request: Request<Body>) -> Result<Response<Body>, Status> {
        let method = batch::METHODS.iter().position(|path| *path == request.uri().path());
        let Some(method) = method.filter(|_| request.extensions().get::<Batchable>().is_some()) else {
            return self.channel.clone().oneshot(request).await;
        };
        let others = self.in_flight.fetch_add(1, Ordering::Relaxed);
        let _in_flight = InFlight(&self.in_flight);
        if others < IN_FLIGHT_MIN || request.headers().len() > batch::HEADERS_MAX || !self.may_batch() {
            return self.channel.clone().oneshot(request).await;
        }
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let mut metadata = Vec::with_capacity(256);
        batch::encode_metadata(&head.headers, &mut metadata);
        if metadata.len() + body.len() <= CALL_BYTES_MAX {
            let call = Call { method: method as u32, metadata: metadata.into(), body: body.clone() };
            let (caller, outcome) = oneshot::channel();
            let _batch = self.join(call, caller);
            if let Some(result) = outcome.await.map_err(|_| Status::unavailable("batch ended without an answer"))? {
                return result;
            }
        }
        self.channel.clone().oneshot(Request::from_parts(head, Body::new(Full::new(body)))).await
    }

    /// Queries the server in the background if that is unknown.
    fn may_batch(self: &Arc<Self>) -> bool {
        let now = rt::Instant::now();
        let mut state = self.state.lock();
        match state.support {
            Support::Yes(from) => return now >= from,
            Support::Unknown(from) if now >= from => state.support = Support::Unknown(now + IDLE_TIMEOUT),
            Support::Unknown(_) | Support::No => return false,
        }
        drop(state);
        let batcher = Arc::clone(self);
        rt::spawn_detached(async move {
            let query = async { batcher.open(Vec::new()).await?.message().await };
            if let Ok(Ok(None)) = rt::timeout(IDLE_TIMEOUT, query).await {
                batcher.state.lock().support = Support::Yes(now);
            }
        });
        false
    }

    /// Adds a call to the open batch, or to a new one.
    fn join(self: &Arc<Self>, call: Call, caller: Caller) -> Arc<Batch> {
        let bytes = call.metadata.len() + call.body.len() + CALL_OVERHEAD_BYTES;
        let mut state = self.state.lock();
        if let Some(open) = state.open.upgrade()
            && let Some(gathered) = &mut *open.gathered.lock()
            && gathered.calls.len() < batch::CALLS_MAX
            && gathered.bytes + bytes <= batch::BYTES_MAX
        {
            gathered.calls.push((call, caller));
            gathered.bytes += bytes;
            return Arc::clone(&open);
        }
        let (_has_callers, callers_left) = oneshot::channel();
        let gathered = Mutex::new(Some(Gathered { calls: vec![(call, caller)], bytes }));
        let batch = Arc::new(Batch { gathered, _has_callers });
        state.open = Arc::downgrade(&batch);
        drop(state);
        rt::spawn_detached(Arc::clone(self).send(Arc::downgrade(&batch), callers_left));
        batch
    }

    async fn send(self: Arc<Self>, batch: Weak<Batch>, callers_left: oneshot::Receiver<()>) {
        rt::yield_now().await;
        let Some(mut gathered) = batch.upgrade().and_then(|batch| batch.gathered.lock().take()) else { return };
        gathered.calls.retain(|(_, caller)| !caller.is_closed());
        let (calls, callers): (Vec<_>, Vec<_>) = gathered.calls.into_iter().unzip();
        let unanswered = Unanswered::new(callers, self.response_bytes_max);
        if calls.len() <= 1 {
            return unanswered.finish(None);
        }
        let answered = tokio::select! {
            biased;
            answered = self.exchange(calls, unanswered) => answered,
            _ = callers_left => None,
        };
        // Dropping the stream before its end would reset it.
        if let Some(mut answers) = answered {
            let _end = rt::timeout(IDLE_TIMEOUT, answers.message()).await;
        }
    }

    /// Returns the stream if it has answered all callers.
    async fn exchange(&self, calls: Vec<Call>, mut unanswered: Unanswered) -> Option<Streaming<Bytes>> {
        let mut answers = match self.open(calls).await {
            Ok(answers) => answers,
            Err(status) => {
                unanswered.finish(Some(&status).filter(|status| retry::classify(status) != FailureKind::Rejected));
                return None;
            }
        };
        while !unanswered.is_empty() {
            match answers.message().await {
                Ok(message) => unanswered.receive(message?)?,
                Err(mut status) => {
                    // The server has the calls, so no failure of the stream proves that they were not executed.
                    if retry::classify(&status) != FailureKind::MaybeExecuted {
                        status = Status::unavailable(format!("batch failed: {}", status.code()));
                    }
                    unanswered.finish(Some(&status));
                    return None;
                }
            }
        }
        if unanswered.received_bytes > ANSWERS_BYTES_MAX {
            self.state.lock().support = Support::Yes(rt::Instant::now() + PAUSE);
        }
        Some(answers)
    }

    async fn open(&self, calls: Vec<Call>) -> Result<Streaming<Bytes>, Status> {
        let mut grpc = tonic::client::Grpc::new(self.channel.clone()).max_decoding_message_size(usize::MAX);
        grpc.ready().await.map_err(|status| not_connected(status.message()))?;
        let request = tonic::Request::new(Bytes::from(Calls { calls }.encode_to_vec()));
        let opened = grpc.server_streaming(request, PathAndQuery::from_static(batch::PATH), BytesCodec).await;
        if opened.as_ref().is_err_and(|status| retry::classify(status) == FailureKind::Rejected) {
            self.state.lock().support = Support::No;
        }
        Ok(opened?.into_inner())
    }
}

//! Passes the requests of a connection to its handler, counts its active calls and streams, and enforces timeouts.

use std::convert::Infallible;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures::future::BoxFuture;
use holdfast_base::memory::Reservation;
use holdfast_base::rt;
use holdfast_proto::batch;
use holdfast_proto::metadata::PRIMARY;
use http_body::{Body as _, Frame, SizeHint};
use hyper::body::Incoming;
use pin_project_lite::pin_project;
use tonic::Status;
use tonic::body::Body;

use super::connection::ConnectionInfo;
use crate::net::limits::connections::Call;
use crate::net::limits::partial::IncomingMessage;
use crate::net::limits::run_queue::RunQueue;
use crate::net::{Handler, PROXIED_CALL, deadline_exceeded, handler, is_grpc, timeout_of};

/// Approximate memory of a header besides its name and value.
const HEADER_BYTES: usize = 128;
const PRIMARY_HEADER: http::HeaderName = http::HeaderName::from_static(PRIMARY);

/// A request is active until its response was sent completely or dropped.
pub struct ConnectionService {
    pub handler: Handler,
    pub info: ConnectionInfo,
    pub queue: RunQueue,
    pub is_peer_port: bool,
}

impl ConnectionService {
    /// Web pages can send any bytes over HTTP/1 to any port without TLS, but not over HTTP/2. The rules for them
    /// (`gateway/access.rs`) cover neither gRPC nor the peer port.
    fn needs_http2(&self, head: &http::request::Parts) -> bool {
        is_grpc(&head.headers) || (self.is_peer_port && !head.method.is_safe())
    }
}

fn version_not_supported() -> handler::ResponseFuture {
    let mut response = http::Response::new(Body::new(String::from("gRPC requires HTTP/2\n")));
    *response.status_mut() = http::StatusCode::HTTP_VERSION_NOT_SUPPORTED;
    Box::pin(std::future::ready(Ok(response)))
}

impl hyper::service::Service<http::Request<Incoming>> for ConnectionService {
    type Response = http::Response<ResponseBody>;
    type Error = Infallible;
    type Future = ResponseFuture;

    fn call(&self, request: http::Request<Incoming>) -> ResponseFuture {
        let (mut head, body) = request.into_parts();
        // Members pass calls on over a connection of their own, so Raft's messages never wait for a turn.
        if !self.queue.is_for_clients() && head.headers.contains_key(PROXIED_CALL) {
            self.queue.set_for_clients();
        }
        head.extensions.insert(self.info.tcp.clone());
        if let Some(certificate) = &self.info.certificate {
            head.extensions.insert(certificate.clone());
        }
        let is_batch = head.uri.path() == batch::PATH;
        if is_batch {
            head.extensions.insert(self.queue.clone());
        }
        let call = Arc::new(Call::new(Arc::clone(&self.info.connection), head_bytes(&head)));
        let body = if body.is_end_stream() {
            call.set_under_way();
            Body::empty()
        } else {
            head.extensions.insert(RequestCall(Arc::downgrade(&call)));
            let arriving = call.partial_memory().map(|share| IncomingMessage::new(share, is_grpc(&head.headers)));
            Body::new(RequestBody { body, call: Arc::clone(&call), arriving, decompressed: None })
        };
        let timeout = timeout_of(&head.headers).map(rt::sleep);
        let response = if head.version != http::Version::HTTP_2 && self.needs_http2(&head) {
            version_not_supported()
        } else {
            self.handler.handle(http::Request::from_parts(head, body))
        };
        ResponseFuture { response, timeout, call, is_batch }
    }
}

fn head_bytes(head: &http::request::Parts) -> usize {
    let headers = head.headers.iter().map(|(name, value)| HEADER_BYTES + name.as_str().len() + value.len());
    head.uri.path_and_query().map_or(0, |path| path.as_str().len()) + headers.sum::<usize>()
}

/// The call of a request that has a body.
#[derive(Clone, Debug)]
struct RequestCall(Weak<Call>);

fn call_of(extensions: &http::Extensions) -> Option<Arc<Call>> {
    extensions.get::<RequestCall>()?.0.upgrade()
}

/// For memory that a handler holds on behalf of this request. Without a connection or a body, nothing is counted.
pub fn call_memory(extensions: &http::Extensions) -> Reservation {
    call_of(extensions).map(|call| call.further_memory()).unwrap_or_default()
}

/// Counts a part of a response that waits in its handler, until the result is dropped. Fails on a closed connection.
pub fn count_until_sent(extensions: &http::Extensions, data: Bytes) -> Result<Bytes, Status> {
    match call_of(extensions) {
        Some(call) => call.count_until_sent(data),
        None => Ok(data),
    }
}

/// Marks a call as active before its body is read. For handlers that wait first, because connections without an active
/// call may be closed for new ones.
pub fn set_call_under_way(extensions: &http::Extensions) {
    if let Some(call) = call_of(extensions) {
        call.set_under_way();
    }
}

/// Starts a task for a batch. It takes turns like the other tasks of its connection.
pub fn spawn_for_call(extensions: &http::Extensions, task: BoxFuture<'static, ()>) {
    extensions.get().cloned().unwrap_or_else(RunQueue::for_clients).spawn(task);
}

pin_project! {
    /// The pending response headers.
    pub struct ResponseFuture {
        response: handler::ResponseFuture,
        #[pin]
        timeout: Option<rt::Sleep>,
        call: Arc<Call>,
        is_batch: bool,
    }
}

impl Future for ResponseFuture {
    type Output = Result<http::Response<ResponseBody>, Infallible>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        ready!(poll_turn(this.call, context));
        let response = match (this.response.as_mut().poll(context), this.timeout.as_pin_mut()) {
            (Poll::Ready(Ok(response)), _) => response,
            (Poll::Pending, None) => return Poll::Pending,
            (Poll::Pending, Some(timeout)) => {
                ready!(timeout.poll(context));
                deadline_exceeded().into_http()
            }
        };
        this.call.set_under_way();
        drain_if_not_primary(this.call, response.headers());
        let (call, is_batch) = (Arc::clone(this.call), *this.is_batch);
        Poll::Ready(Ok(response.map(|body| ResponseBody { body, call, has_begun: false, is_batch })))
    }
}

/// `headers` are those of a response, or its trailers.
fn drain_if_not_primary(call: &Call, headers: &http::HeaderMap) {
    if headers.contains_key(PRIMARY_HEADER) {
        call.drain_connection();
    }
}

/// Lets closed connections free their memory before `call` produces more. See [`Call::must_yield`].
fn poll_turn(call: &Call, context: &Context<'_>) -> Poll<()> {
    // The call is dropped with its connection. Until then its work would only take more memory.
    if call.is_closed() {
        return Poll::Pending;
    }
    if !call.must_yield() {
        return Poll::Ready(());
    }
    // The tasks of the closed connections are ready, and run before this one runs again.
    context.waker().wake_by_ref();
    Poll::Pending
}

/// Detects when the request is complete, and limits partially received messages.
struct RequestBody {
    body: Incoming,
    call: Arc<Call>,
    arriving: Option<IncomingMessage>,
    /// The gRPC library keeps its buffer for decompression as long as this body.
    decompressed: Option<Reservation>,
}

impl http_body::Body for RequestBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let this = self.get_mut();
        let Poll::Ready(frame) = Pin::new(&mut this.body).poll_frame(context) else {
            let Some(arriving) = &mut this.arriving else { return Poll::Pending };
            return arriving.poll_timeout(context).map(|status| Some(Err(status)));
        };
        let Some(frame) = frame else {
            this.call.set_under_way();
            this.call.memory.add(this.arriving.take().map_or(0, |arriving| arriving.held_bytes()));
            return Poll::Ready(None);
        };
        // After the response has begun, a text is a stream of JSON values, and the gateway counts its buffers.
        if this.call.is_under_way() && this.arriving.as_ref().is_some_and(IncomingMessage::is_text) {
            this.arriving = None;
        }
        if let (Some(arriving), Ok(frame)) = (&mut this.arriving, &frame)
            && let Some(data) = frame.data_ref()
        {
            let largest_before = arriving.largest_message_bytes();
            arriving.receive(data)?;
            // The gRPC library keeps a buffer of that size until the call ends.
            this.call.memory.add(arriving.largest_message_bytes() - largest_before);
            // Only for streams. A few hundred small unary requests would reach the limit with this estimate.
            if let Some(bytes) = arriving.decompressed_bytes_max().filter(|_| this.call.is_under_way()) {
                this.decompressed.get_or_insert_with(|| this.call.further_memory()).raise_to(bytes);
            }
        }
        Poll::Ready(Some(frame.map_err(|error| Status::from_error(error.into()))))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Marks a call as a stream when its response waits for more data, and counts its data until that is sent.
pub struct ResponseBody {
    body: Body,
    call: Arc<Call>,
    has_begun: bool,
    /// Its calls end soon and cannot be resumed, so it is no stream.
    is_batch: bool,
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        // The first frame is in memory already. If it waited, nothing would count it.
        if std::mem::replace(&mut self.has_begun, true) {
            ready!(poll_turn(&self.call, context));
        }
        let frame = Pin::new(&mut self.body).poll_frame(context);
        if frame.is_pending() && !self.is_batch {
            self.call.set_stream();
        }
        let count = |frame: Frame<Bytes>| match frame.into_data() {
            Ok(data) => self.call.count_until_sent(data).map(Frame::data),
            Err(frame) => {
                frame.trailers_ref().inspect(|trailers| drain_if_not_primary(&self.call, trailers));
                Ok(frame)
            }
        };
        frame.map(|frame| frame.map(|frame| frame.and_then(count)))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

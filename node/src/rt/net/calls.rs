//! Counts the active calls and streams of each connection.

use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http_body::{Body as _, Frame, SizeHint};
use pin_project_lite::pin_project;
use tonic::Status;
use tonic::body::Body;
use tower_service::Service;

use super::connections::Call;
use super::partial::{IncomingMessage, PartialMessages};
use super::server_connection::ConnectionInfo;

/// Wraps a service in [`CountedCalls`].
#[derive(Clone, Debug)]
pub struct CountCallsLayer {
    partial: PartialMessages,
}

impl CountCallsLayer {
    pub fn new(partial_bytes_max: Option<usize>) -> Self {
        Self { partial: PartialMessages::new(partial_bytes_max) }
    }
}

impl<S> tower::Layer<S> for CountCallsLayer {
    type Service = CountedCalls<S>;

    fn layer(&self, inner: S) -> CountedCalls<S> {
        CountedCalls { inner, partial: self.partial.clone() }
    }
}

/// A request is active until its response was sent completely or dropped.
#[derive(Clone, Debug)]
pub struct CountedCalls<S> {
    inner: S,
    partial: PartialMessages,
}

impl<S> Service<http::Request<Body>> for CountedCalls<S>
where
    S: Service<http::Request<Body>, Response = http::Response<Body>>,
{
    type Response = http::Response<Body>;
    type Error = S::Error;
    type Future = ResponseFuture<S::Future>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, mut request: http::Request<Body>) -> Self::Future {
        let call = ConnectionInfo::insert_extensions(request.extensions_mut())
            .map(|connection| Arc::new(Call::new(connection)));
        if let Some(call) = &call {
            if request.body().is_end_stream() {
                call.set_under_way();
            } else {
                request.extensions_mut().insert(UnreadCall(Arc::downgrade(call)));
                let arriving = self.partial.of_request(super::is_grpc(request.headers()));
                request = request.map(|body| Body::new(RequestBody { body, call: Arc::clone(call), arriving }));
            }
        }
        ResponseFuture { future: self.inner.call(request), call }
    }
}

/// The call of a request whose body was not read completely.
#[derive(Clone, Debug)]
struct UnreadCall(Weak<Call>);

/// Marks a call as active before its body is read. For handlers that wait first, because connections without an active
/// call may be closed for new ones.
pub fn set_call_under_way(extensions: &http::Extensions) {
    if let Some(call) = extensions.get::<UnreadCall>().and_then(|unread| unread.0.upgrade()) {
        call.set_under_way();
    }
}

pin_project! {
    /// The pending response headers.
    pub struct ResponseFuture<F> {
        #[pin]
        future: F,
        call: Option<Arc<Call>>,
    }
}

impl<F, E> Future for ResponseFuture<F>
where
    F: Future<Output = Result<http::Response<Body>, E>>,
{
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.project();
        let response = ready!(this.future.poll(context))?;
        let call = this.call.take();
        if let Some(call) = &call {
            call.set_under_way();
        }
        Poll::Ready(Ok(response.map(|body| Body::new(ResponseBody { body, call }))))
    }
}

/// Detects when the request is complete, and limits partially received messages.
struct RequestBody {
    body: Body,
    call: Arc<Call>,
    arriving: Option<IncomingMessage>,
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
            this.arriving = None;
            return Poll::Ready(None);
        };
        // After the response has begun, a text is a stream of JSON values, and the gateway buffers one at a time.
        if this.call.is_under_way() && this.arriving.as_ref().is_some_and(IncomingMessage::is_text) {
            this.arriving = None;
        }
        if let (Some(arriving), Ok(frame)) = (&mut this.arriving, &frame)
            && let Some(data) = frame.data_ref()
        {
            arriving.receive(data)?;
        }
        Poll::Ready(Some(frame))
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

/// Marks a call as a stream when its response waits for more data.
struct ResponseBody {
    body: Body,
    call: Option<Arc<Call>>,
}

impl http_body::Body for ResponseBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let frame = Pin::new(&mut self.body).poll_frame(context);
        if let (Poll::Pending, Some(call)) = (&frame, &self.call) {
            call.set_stream();
        }
        frame
    }

    fn is_end_stream(&self) -> bool {
        self.body.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.body.size_hint()
    }
}

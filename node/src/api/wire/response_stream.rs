//! Encodes the responses of streams without the gRPC library.
//!
//! The library's buffer never shrinks, so each watch stream would keep the memory of its largest response until it
//! ends. Here each frame has an allocation of its own, which is freed when it is sent.
//!
//! Nothing is compressed: a large value for a hundred watchers would block the async threads that Raft needs.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::stream::{self, BoxStream};
use futures::{Stream, StreamExt as _};
use holdfast_base::rt;
use http::{HeaderMap, Response};
use http_body::Frame;
use parking_lot::Mutex;
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use super::transport::encode_message;
use crate::api::grpc_status::as_deadline_exceeded;
use crate::member::Deadline;
use crate::net;

/// Responses that are ready together share a frame, until it has this size.
const FRAME_BYTES: usize = 32 * 1024;

type Messages<T> = BoxStream<'static, Result<T, Status>>;
type IntoBody = Box<dyn FnOnce(Option<Deadline>) -> Body + Send>;

/// Carries a body through the library. Extensions must be `Clone` and `Sync`.
#[derive(Clone)]
struct StreamedBody(Arc<Mutex<Option<IntoBody>>>);

/// The response of a streaming call. The library gets an empty stream, which [`with_streamed_body`] replaces.
pub fn streamed<T: Message + 'static>(
    messages: impl Stream<Item = Result<T, Status>> + Send + 'static,
) -> tonic::Response<Messages<T>> {
    let messages = messages.boxed();
    let into_body: IntoBody = Box::new(|deadline| Body::new(MessageBody::Open(until(deadline, messages))));
    let mut response = tonic::Response::new(stream::empty().boxed());
    response.extensions_mut().insert(StreamedBody(Arc::new(Mutex::new(Some(into_body)))));
    response
}

/// The stream ends at the client's `deadline`. Most libraries cancel it then, but a proxy may not pass that on.
pub fn with_streamed_body(mut response: Response<Body>, deadline: Option<Deadline>) -> Response<Body> {
    if let Some(into_body) = response.extensions_mut().remove().and_then(|StreamedBody(body)| body.lock().take()) {
        *response.body_mut() = into_body(deadline);
    }
    response
}

/// Checks the deadline first, because a busy stream always has a message.
fn until<T: 'static>(deadline: Option<Deadline>, mut messages: Messages<T>) -> Messages<T> {
    let Some(deadline) = deadline else { return messages };
    let mut timeout = Box::pin(rt::sleep(deadline.remaining()));
    // A stream with its own check of the deadline may fail before this timer fires.
    let on_error = move |status| if deadline.is_expired() { as_deadline_exceeded(status) } else { status };
    Box::pin(stream::poll_fn(move |context| match timeout.as_mut().poll(context) {
        Poll::Ready(()) => Poll::Ready(Some(Err(net::deadline_exceeded()))),
        Poll::Pending => messages.poll_next_unpin(context).map_err(on_error),
    }))
}

enum MessageBody<T> {
    Open(Messages<T>),
    /// With the status for the trailers, until those are sent.
    Ended(Option<Status>),
}

impl<T: Message> http_body::Body for MessageBody<T> {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let (body, mut data) = (self.get_mut(), Vec::new());
        while data.len() < FRAME_BYTES
            && let Self::Open(messages) = body
            && let Poll::Ready(next) = messages.poll_next_unpin(context)
        {
            match next.map(|message| encode_message(&message?, &mut data)) {
                Some(Ok(())) => {}
                Some(Err(status)) => *body = Self::Ended(Some(status)),
                None => *body = Self::Ended(Some(Status::ok(""))),
            }
        }
        match body {
            _ if !data.is_empty() => Poll::Ready(Some(Ok(Frame::data(data.into())))),
            Self::Open(_) => Poll::Pending,
            Self::Ended(status) => Poll::Ready(status.take().as_ref().map(trailers)),
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Self::Ended(None))
    }
}

/// The last frame of a response.
pub fn trailers(status: &Status) -> Result<Frame<Bytes>, Status> {
    let mut trailers = HeaderMap::new();
    status.add_header(&mut trailers).map(|()| Frame::trailers(trailers))
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use http_body_util::BodyExt as _;

    use super::*;

    #[test]
    fn open_stream_keeps_no_memory_of_its_frames() {
        let messages = [1, FRAME_BYTES, 1].map(|bytes| Ok("x".repeat(bytes)));
        let mut body = MessageBody::Open(stream::iter(messages).chain(stream::pending()).boxed());
        let ready = std::iter::from_fn(|| body.frame().now_or_never().flatten());
        let frames: Vec<_> = ready.map(|frame| frame.unwrap().into_data().unwrap()).collect();
        assert_eq!(frames.iter().map(Bytes::is_unique).collect::<Vec<_>>(), [true, true]);
        assert_eq!(frames[1], b"\0\0\0\0\x03\x0a\x01x"[..]);
    }

    #[tokio::test]
    async fn status_follows_the_messages_before_it() {
        for (second, bytes, code) in [(Ok(()), 15, "0"), (Err(Status::unavailable("gone")), 5, "14")] {
            let sent = MessageBody::Open(stream::iter([Ok(()), second, Ok(())]).boxed()).collect().await.unwrap();
            assert_eq!(sent.trailers().unwrap()[Status::GRPC_STATUS], code);
            assert_eq!(sent.to_bytes().len(), bytes);
        }
    }

    #[tokio::test]
    async fn busy_stream_ends_at_its_deadline() {
        let mut messages = until(Some(Deadline::after_ms(1)), stream::repeat(Ok(())).boxed());
        rt::sleep(std::time::Duration::from_millis(10)).await;
        assert_eq!(messages.next().await.unwrap().unwrap_err().code(), tonic::Code::DeadlineExceeded);
    }

    #[tokio::test]
    async fn own_timeout_of_a_stream_is_reported_as_its_deadline() {
        let deadline = Deadline::after_ms(5);
        let fail_at_deadline = stream::repeat_with(move || {
            while !deadline.is_expired() {}
            Err::<(), _>(crate::api::grpc_status::timed_out())
        });
        let ended = until(Some(deadline), fail_at_deadline.boxed()).next().await.unwrap();
        assert_eq!(ended.unwrap_err().code(), tonic::Code::DeadlineExceeded);
    }
}

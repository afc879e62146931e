//! Large unary responses: encoded outside the async threads, and sent in pieces.
//!
//! The gRPC library encodes a response on an async thread. For a million keys that takes a tenth of a second, in which
//! Raft cannot run. So a [`Reply`] with many rows is encoded before, and [`with_encoded_body`] replaces the body of the
//! library's response.
//!
//! The encoded bytes count for a budget until they are sent (`response_memory.rs`). So a client that stops reading
//! loses its response.
//!
//! At full speed, a million keys keep an async thread and the network busy for tens of milliseconds, which delays P0.
//! So while long reads are overloaded, their responses pause between pieces.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll, ready};
use std::time::Duration;

use axum::body::Body;
use bytes::Bytes;
use futures::future::BoxFuture;
use futures::{StreamExt as _, stream};
use holdfast_base::env::mutant_active;
use holdfast_base::memory::Reservation;
use holdfast_base::rt::{self, ResponseKind};
use holdfast_proto::etcdserverpb::{
    DeleteRangeResponse, LeaseLeasesResponse, LeaseTimeToLiveResponse, PutResponse, RangeResponse, TxnResponse,
    response_op,
};
use holdfast_proto::log::Replay;
use holdfast_proto::metadata::{REPLAYED, REPLAYED_HEADER, REPLAYED_WHOLE};
use holdfast_store::storage::CountedView;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, HeaderValue, Response};
use http_body::Frame;
use http_body_util::StreamBody;
use parking_lot::Mutex;
use prost::Message;
use tokio::sync::oneshot;
use tonic::Status;
use tonic::metadata::{GRPC_CONTENT_TYPE, MetadataValue};

use super::pieces::{PIECE_BYTES, pieces_of};
use super::response_memory::{PROGRESS_INTERVAL, Progress, check_memory, reserve_small};
use super::transport::{COMPRESSED_BYTES_MAX, encode_message, message_prefix};
use crate::api::grpc_status::OrStatus as _;
use crate::member::RequestError;

/// Responses with fewer rows are encoded by the library, unless they are long.
const INLINE_ROWS_MAX: usize = 1000;
/// Between the pieces of a paced response.
const PIECE_INTERVAL: Duration = Duration::from_millis(1);
/// The JSON gateway has no flow control, and would copy a whole response without letting Raft run.
const PIECES_PER_YIELD: usize = 16;

/// The response of a unary call.
pub struct Reply<A> {
    body: ReplyBody<A>,
    /// Whether it is the stored outcome of an earlier write.
    pub replay: Replay,
}

enum ReplyBody<A> {
    Message(A, Reservation),
    Encoded(EncodedResponse),
}

impl<A> From<A> for Reply<A> {
    fn from(message: A) -> Self {
        Self { body: ReplyBody::Message(message, Reservation::default()), replay: Replay::First }
    }
}

impl<A> Reply<A> {
    fn of_encoded(encoded: EncodedResponse) -> Self {
        Self { body: ReplyBody::Encoded(encoded), replay: Replay::First }
    }

    /// The value of the metadata [`REPLAYED`].
    fn replayed(&self) -> Option<&'static str> {
        match self.replay {
            Replay::First => None,
            Replay::Whole => Some(REPLAYED_WHOLE),
            Replay::Header => Some(REPLAYED_HEADER),
        }
    }
}

impl<A: Message + Default> Reply<A> {
    pub fn message_bytes(&self) -> usize {
        match &self.body {
            ReplyBody::Message(message, _) => message.encoded_len(),
            ReplyBody::Encoded(encoded) => encoded.message_bytes,
        }
    }

    /// See [`with_encoded_body`].
    pub fn into_response(self) -> tonic::Response<A> {
        let replayed = self.replayed();
        let mut response = match self.body {
            ReplyBody::Message(message, _until_encoded) => {
                let is_large = message.encoded_len() > COMPRESSED_BYTES_MAX;
                let mut response = tonic::Response::new(message);
                if is_large {
                    response.disable_compression();
                }
                response
            }
            ReplyBody::Encoded(encoded) => {
                let mut response = tonic::Response::new(A::default());
                response.extensions_mut().insert(encoded);
                response
            }
        };
        if let Some(replayed) = replayed {
            response.metadata_mut().insert(REPLAYED, MetadataValue::from_static(replayed));
        }
        response
    }

    /// The whole gRPC response, not compressed.
    pub fn into_http(self) -> Result<Response<tonic::body::Body>, Status> {
        let replayed = self.replayed();
        let mut response = match self.body {
            ReplyBody::Message(message, _until_encoded) => {
                let mut encoded = Vec::new();
                encode_message(&message, &mut encoded)?;
                let frames = [Frame::data(Bytes::from(encoded)), Frame::trailers(ok_trailers())];
                Response::new(tonic::body::Body::new(StreamBody::new(stream::iter(frames).map(Ok::<_, Status>))))
            }
            ReplyBody::Encoded(encoded) => encoded.send_in(Response::new(())),
        };
        response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
        if let Some(replayed) = replayed {
            response.headers_mut().insert(REPLAYED, HeaderValue::from_static(replayed));
        }
        Ok(response)
    }
}

fn ok_trailers() -> HeaderMap {
    HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))])
}

impl<A: LargeResponse> Reply<A> {
    /// For the response of a read, on the thread of the read.
    pub fn of_read(response: A, view: &CountedView<'_>) -> Result<Self, Status> {
        let kind = if view.is_short() { ResponseKind::ShortRead } else { ResponseKind::LongRead };
        Self::of_kind(response, kind, &mut || view.count_bytes(PIECE_BYTES).or_status())
    }

    /// For the response of a read of one key, or of one page.
    pub fn of_key(response: A) -> Result<Self, Status> {
        Self::of_kind(response, ResponseKind::ShortRead, &mut || Ok(()))
    }

    fn of_kind(response: A, kind: ResponseKind, pause: &mut Pause<'_>) -> Result<Self, Status> {
        let Some(bytes) = small_bytes(&response) else { return Self::encode(response, kind, pause) };
        Ok(Self { body: ReplyBody::Message(response, reserve_small(kind, bytes)?), replay: Replay::First })
    }

    /// For the response of a write.
    pub async fn of_write(response: A) -> Result<Self, Status> {
        if small_bytes(&response).is_some() {
            return Ok(response.into());
        }
        match rt::conversions().run_step(move || Self::encode(response, ResponseKind::Write, &mut || Ok(()))).await {
            Ok(Ok(reply)) => Ok(reply),
            // The write was executed, and clients repeat one that was rejected for overload.
            Ok(Err(_)) | Err(_) => Err(RequestError::OutcomeUnknown.into()),
        }
    }

    fn encode(response: A, kind: ResponseKind, pause: &mut Pause<'_>) -> Result<Self, Status> {
        check_memory(kind)?;
        EncodedResponse::new(response.into_pieces(pause)?, kind).map(Self::of_encoded)
    }
}

/// The size of a response that is left to the library.
fn small_bytes(response: &impl LargeResponse) -> Option<usize> {
    (response.rows() <= INLINE_ROWS_MAX).then(|| response.encoded_len()).filter(|bytes| *bytes <= COMPRESSED_BYTES_MAX)
}

type Pause<'p> = dyn FnMut() -> Result<(), Status> + 'p;

/// A response with any number of rows.
pub trait LargeResponse: Message + Default + 'static {
    /// Without counting bytes, so that it is cheap.
    fn rows(&self) -> usize;

    /// The encoded message. Calls `pause` after each piece.
    fn into_pieces(self, _pause: &mut Pause<'_>) -> Result<VecDeque<Bytes>, Status> {
        Ok(pieces_of(&self.encode_to_vec()))
    }
}

impl LargeResponse for RangeResponse {
    fn rows(&self) -> usize {
        self.kvs.len()
    }

    /// Messages with some fields each, which are one message when they are joined. Frees the keys on the way.
    fn into_pieces(self, pause: &mut Pause<'_>) -> Result<VecDeque<Bytes>, Status> {
        let Self { header, kvs, more, count } = self;
        let mut pieces = VecDeque::new();
        let mut add = |part: Self| pieces.push_back(Bytes::from(part.encode_to_vec()));
        add(Self { header, ..Self::default() });
        let (mut part, mut bytes) = (Self::default(), 0);
        for kv in kvs {
            bytes += kv.key.len() + kv.value.len();
            part.kvs.push(kv);
            if bytes + part.kvs.len() * size_of::<u64>() >= PIECE_BYTES {
                add(std::mem::take(&mut part));
                bytes = 0;
                pause()?;
            }
        }
        add(part);
        add(Self { more, count, ..Self::default() });
        Ok(pieces)
    }
}

impl LargeResponse for TxnResponse {
    fn rows(&self) -> usize {
        let rows = |response: &response_op::Response| match response {
            response_op::Response::ResponseRange(range) => range.rows(),
            response_op::Response::ResponsePut(_) => 1,
            response_op::Response::ResponseDeleteRange(deleted) => deleted.rows(),
            response_op::Response::ResponseTxn(txn) => txn.rows(),
        };
        self.responses.iter().filter_map(|op| op.response.as_ref()).map(rows).sum()
    }
}

impl LargeResponse for PutResponse {
    fn rows(&self) -> usize {
        1
    }
}

impl LargeResponse for DeleteRangeResponse {
    fn rows(&self) -> usize {
        self.prev_kvs.len()
    }
}

impl LargeResponse for LeaseTimeToLiveResponse {
    fn rows(&self) -> usize {
        self.keys.len()
    }
}

impl LargeResponse for LeaseLeasesResponse {
    fn rows(&self) -> usize {
        self.leases.len()
    }
}

/// The responses of Inspect are pages, so only their bytes count.
macro_rules! pages {
    ($($page:ident),*) => {$(
        impl LargeResponse for holdfast_proto::v1::$page {
            fn rows(&self) -> usize {
                0
            }
        }
    )*};
}

pages!(ListResponse, UsageResponse, HistoryResponse, DiffResponse, LocksResponse, ListLeasesResponse);

/// A response that is sent in pieces. Cheap to clone; clones share it.
#[derive(Clone)]
pub struct EncodedResponse {
    message_bytes: usize,
    kind: ResponseKind,
    /// Whether it pauses between pieces while long reads are overloaded.
    may_pause: bool,
    /// `None` after the client stopped reading.
    unsent: Arc<Mutex<Option<Unsent>>>,
}

struct Unsent {
    pieces: VecDeque<Bytes>,
    trailers: Option<HeaderMap>,
    _held: Reservation,
}

impl EncodedResponse {
    /// A gRPC message.
    fn new(mut pieces: VecDeque<Bytes>, kind: ResponseKind) -> Result<Self, Status> {
        pieces.retain(|piece| !piece.is_empty());
        let message_bytes = pieces.iter().map(Bytes::len).sum();
        pieces.push_front(Bytes::copy_from_slice(&message_prefix(message_bytes)?));
        let may_pause = kind == ResponseKind::LongRead;
        Ok(Self { may_pause, ..Self::of_pieces(message_bytes, pieces, Some(ok_trailers()), kind) })
    }

    fn of_pieces(
        message_bytes: usize,
        pieces: VecDeque<Bytes>,
        trailers: Option<HeaderMap>,
        kind: ResponseKind,
    ) -> Self {
        let _held =
            rt::response_memory(kind).reserve(if mutant_active!(UnsentResponseNotCounted) { 0 } else { message_bytes });
        let unsent = Arc::new(Mutex::new(Some(Unsent { pieces, trailers, _held })));
        Self { message_bytes, kind, may_pause: false, unsent }
    }

    /// For a response that is not gRPC. It never pauses, because the read behind it was paced already.
    pub fn of_text(pieces: VecDeque<Bytes>, kind: ResponseKind) -> Self {
        Self::of_pieces(pieces.iter().map(Bytes::len).sum(), pieces, None, kind)
    }

    /// Replaces the body. The JSON gateway finds the [`ResponseKind`] in the extensions.
    fn send_in<B>(self, mut response: Response<B>) -> Response<tonic::body::Body> {
        response.extensions_mut().insert(self.kind);
        response.map(|_empty| tonic::body::Body::new(self.into_body()))
    }

    /// Starts a task, so it must run on an async thread.
    pub fn into_body(self) -> Body {
        Body::new(EncodedBody::new(&self, PROGRESS_INTERVAL))
    }
}

/// Replaces the empty body of a response that has an [`EncodedResponse`] in its extensions.
pub fn with_encoded_body(mut response: Response<tonic::body::Body>) -> Response<tonic::body::Body> {
    match response.extensions_mut().remove::<EncodedResponse>() {
        Some(encoded) => encoded.send_in(response),
        None => response,
    }
}

struct EncodedBody {
    unsent: Arc<Mutex<Option<Unsent>>>,
    /// Ends [`drop_unread`] when this is dropped.
    #[expect(dead_code, reason = "it is held, and nothing more")]
    sending: oneshot::Sender<()>,
    is_paced: fn() -> bool,
    pause: Option<BoxFuture<'static, ()>>,
}

impl EncodedBody {
    fn new(response: &EncodedResponse, interval: Duration) -> Self {
        let ((sending, sent), mut progress) = (oneshot::channel(), Progress::new());
        let memory = rt::response_memory(response.kind);
        let is_read = move |unsent: &Unsent| progress.is_enough(unsent.pieces.len(), memory.is_full());
        // A task of its own, because a body is not polled while the client does not read.
        rt::spawn(drop_unread(Arc::downgrade(&response.unsent), sent, interval, is_read));
        let is_paced = if response.may_pause { || rt::reads().may_send_slowly() } else { || false };
        Self { unsent: Arc::clone(&response.unsent), sending, is_paced, pause: None }
    }
}

/// Frees the response if its client makes no progress. `is_read` is called after each `timeout`.
pub async fn drop_unread<T>(
    response: Weak<Mutex<Option<T>>>,
    mut sent: oneshot::Receiver<()>,
    timeout: Duration,
    mut is_read: impl FnMut(&T) -> bool,
) {
    while rt::timeout(timeout, &mut sent).await.is_err() {
        let Some(response) = response.upgrade() else { return };
        let mut unsent = response.lock();
        if !unsent.as_ref().is_some_and(&mut is_read) {
            *unsent = None;
            return;
        }
    }
}

impl http_body::Body for EncodedBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let body = self.get_mut();
        if let Some(pause) = &mut body.pause {
            ready!(pause.as_mut().poll(context));
            body.pause = None;
        }
        let mut unsent = body.unsent.lock();
        let Some(unsent) = unsent.as_mut() else {
            return Poll::Ready(Some(Err(Status::deadline_exceeded("holdfast: client stopped reading the response"))));
        };
        let piece = unsent.pieces.pop_front().map(Frame::data);
        body.pause = match unsent.pieces.len() {
            0 => None,
            _ if (body.is_paced)() => Some(Box::pin(rt::sleep(PIECE_INTERVAL))),
            left if left % PIECES_PER_YIELD == 0 => Some(Box::pin(rt::yield_now())),
            _ => None,
        };
        Poll::Ready(piece.or_else(|| unsent.trailers.take().map(Frame::trailers)).map(Ok))
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::mvccpb::KeyValue;
    use http_body_util::BodyExt as _;

    use super::*;
    use crate::api::grpc_status::is_outcome_unknown;
    use crate::api::wire::transport::PREFIX_BYTES;

    /// Held by the tests that use the budget for writes, which the process has once.
    static WRITE_BUDGET: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());

    fn response(keys: usize) -> RangeResponse {
        let value = Bytes::from(vec![7; 100]);
        let kv =
            |number: usize| KeyValue { key: format!("k{number}").into(), value: value.clone(), ..KeyValue::default() };
        let header = Some(holdfast_proto::etcdserverpb::ResponseHeader { revision: 9, ..Default::default() });
        RangeResponse { header, kvs: (0..keys).map(kv).collect(), more: true, count: 5000 }
    }

    async fn body_of<A: Message + Default>(reply: Reply<A>) -> (Bytes, Option<HeaderMap>) {
        let response = reply.into_response();
        let http = Response::new(tonic::body::Body::empty());
        let (mut parts, empty) = http.into_parts();
        parts.extensions = response.into_parts().2;
        let sent = with_encoded_body(Response::from_parts(parts, empty)).into_body().collect().await.unwrap();
        let trailers = sent.trailers().cloned();
        (sent.to_bytes(), trailers)
    }

    #[tokio::test]
    async fn large_response_is_sent_as_one_grpc_message() {
        let (expected, _budget) = (response(5000), WRITE_BUDGET.lock().await);
        let reply = Reply::of_write(expected.clone()).await.unwrap();
        assert!(matches!(reply.body, ReplyBody::Encoded(_)));
        assert_eq!(reply.message_bytes(), expected.encoded_len());
        let (sent, trailers) = body_of(reply).await;
        assert_eq!(sent[..5], [&[0][..], &(expected.encoded_len() as u32).to_be_bytes()].concat());
        assert_eq!(sent[5..], expected.encode_to_vec(), "the same bytes as without pieces");
        assert_eq!(trailers.unwrap()[Status::GRPC_STATUS], "0");
    }

    #[tokio::test]
    async fn small_response_is_left_to_the_library() {
        let reply = Reply::of_write(response(10)).await.unwrap();
        assert!(matches!(&reply.body, ReplyBody::Message(message, _) if message.kvs.len() == 10));
        assert_eq!(body_of(reply).await, (Bytes::new(), None));
    }

    #[tokio::test]
    async fn executed_write_is_never_reported_as_rejected() {
        let _budget = WRITE_BUDGET.lock().await;
        let unread = rt::response_memory(ResponseKind::Write).reserve(usize::MAX / 2);
        let Err(status) = Reply::of_write(response(5000)).await else { panic!("the budget was ignored") };
        assert!(is_outcome_unknown(&status), "{status:?}");
        assert!(Reply::of_write(response(10)).await.is_ok(), "small responses need no budget");
        assert!(Reply::of_key(response(5000)).is_ok(), "reads have their own");
        drop(unread);
        assert!(Reply::of_write(response(5000)).await.is_ok());
    }

    #[tokio::test]
    async fn small_responses_count_until_they_are_encoded_and_may_exceed_the_budget() {
        let (_budget, memory) = (WRITE_BUDGET.lock().await, rt::response_memory(ResponseKind::Write));
        let reply = |keys| Reply::of_kind(response(keys), ResponseKind::Write, &mut || Ok(()));
        let _unread = memory.reserve(2 * memory.bytes_max() - 100_000);
        let waiting = reply(1000).expect("below twice the budget");
        assert!(reply(1000).is_err() && reply(10).is_ok());
        let _sent = waiting.into_http().unwrap();
        assert!(reply(1000).is_ok());
    }

    #[tokio::test]
    async fn paced_response_pauses_between_its_pieces() {
        let (text, started) = (vec![b' '; 51 * PIECE_BYTES], rt::now());
        let response = EncodedResponse::new(pieces_of(&text), ResponseKind::LongRead).unwrap();
        let body = EncodedBody::new(&response, PROGRESS_INTERVAL);
        assert_eq!(EncodedBody { is_paced: || true, ..body }.collect().await.unwrap().to_bytes()[PREFIX_BYTES..], text);
        assert!(rt::now() - started >= 50 * PIECE_INTERVAL);
    }

    #[tokio::test]
    async fn response_is_dropped_when_its_client_stops_reading() {
        let text = vec![b' '; 100 * PIECE_BYTES];
        let response = || EncodedResponse::of_text(pieces_of(&text), ResponseKind::LongRead);
        let mut body = EncodedBody::new(&response(), Duration::from_millis(5));
        assert_eq!(body.frame().await.unwrap().unwrap().into_data().unwrap().len(), PIECE_BYTES);
        rt::sleep(Duration::from_millis(500)).await;
        assert!(body.frame().await.unwrap().unwrap_err().message().contains("stopped reading"));
        let read = response().into_body().collect().await.unwrap();
        assert_eq!(read.to_bytes(), text);
    }

    #[tokio::test]
    async fn reader_without_flow_control_must_yield() {
        let mut body =
            EncodedResponse::of_text(pieces_of(&vec![b' '; 100 * PIECE_BYTES]), ResponseKind::LongRead).into_body();
        let at_once = std::iter::from_fn(|| futures::FutureExt::now_or_never(body.frame())?).count();
        assert!(at_once <= PIECES_PER_YIELD, "{at_once} pieces");
        assert_eq!(body.collect().await.unwrap().to_bytes().len(), (100 - at_once) * PIECE_BYTES);
    }

    #[tokio::test]
    async fn response_names_its_budget() {
        let sent = Reply::of_key(response(5000)).unwrap().into_http().unwrap();
        assert_eq!(sent.extensions().get(), Some(&ResponseKind::ShortRead));
    }
}

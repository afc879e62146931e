//! Hands the answers of a batch to its callers, as the responses that they would have got alone.

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use holdfast_proto::batch::{self, Answer, Answers};
use http::header::{CONTENT_TYPE, Entry};
use http::{HeaderMap, Response};
use http_body::Frame;
use http_body_util::StreamBody;
use prost::Message as _;
use tokio::sync::oneshot;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::GRPC_CONTENT_TYPE;

use crate::connection::connect::with_detail;

/// The flag for compression and the length, before each gRPC message.
const PREFIX_BYTES: usize = 5;

/// Gets `None` if it must send its call itself.
pub(super) type Caller = oneshot::Sender<Option<Result<Response<Body>, Status>>>;

/// The callers of a batch, by their position.
pub(super) struct Unanswered {
    calls: Vec<Option<Waiting>>,
    response_bytes_max: usize,
    pub received_bytes: usize,
}

struct Waiting {
    caller: Caller,
    pieces: Vec<Bytes>,
    bytes: usize,
}

impl Unanswered {
    pub fn new(callers: Vec<Caller>, response_bytes_max: usize) -> Self {
        let calls = callers.into_iter().map(|caller| Some(Waiting { caller, pieces: Vec::new(), bytes: 0 })).collect();
        Self { calls, response_bytes_max, received_bytes: 0 }
    }

    pub fn is_empty(&self) -> bool {
        self.calls.iter().all(Option::is_none)
    }

    /// `None` if the message is invalid.
    pub fn receive(&mut self, message: Bytes) -> Option<()> {
        self.received_bytes += message.len();
        Answers::decode(message).ok()?.answers.into_iter().try_for_each(|answer| self.add(answer))
    }

    fn add(&mut self, Answer { call, body, metadata }: Answer) -> Option<()> {
        let slot = self.calls.get_mut(call as usize)?;
        let waiting = slot.as_mut()?;
        // The caller's decoder rejects a larger response at its prefix.
        if waiting.bytes <= self.response_bytes_max.saturating_add(PREFIX_BYTES) {
            waiting.bytes += body.len();
            waiting.pieces.push(body);
        }
        let Some(metadata) = metadata else { return Some(()) };
        let mut headers = batch::decode_metadata(&metadata)?;
        headers.insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
        let Waiting { caller, pieces, .. } = slot.take()?;
        let mut frames: Vec<_> = pieces.into_iter().map(Frame::data).collect();
        // With a status in the headers, the gRPC library would apply its own limit to the size of the message.
        if let Entry::Occupied(status) = headers.entry(Status::GRPC_STATUS)
            && status.get() == "0"
        {
            frames.push(Frame::trailers(HeaderMap::from_iter([status.remove_entry()])));
        }
        let frames = stream::iter(frames).map(Ok::<_, Status>);
        let mut response = Response::new(Body::new(StreamBody::new(frames)));
        *response.headers_mut() = headers;
        let _has_left = caller.send(Some(Ok(with_detail(response))));
        Some(())
    }

    /// Without a failure, each caller sends its call itself.
    pub fn finish(self, failure: Option<&Status>) {
        for Waiting { caller, .. } in self.calls.into_iter().flatten() {
            let _has_left = caller.send(failure.cloned().map(Err));
        }
    }
}

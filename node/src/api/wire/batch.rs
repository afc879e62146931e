//! Unpacks calls that have travelled together (`holdfast/batch.proto`), and sends their answers as they come.
//!
//! Each call goes to the same handler as one that came alone, so nothing behind this file knows of batches. The calls
//! run in a task of their own: a client that stops reading must not stop calls that hold a turn or a permit.

use bytes::Bytes;
use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use holdfast_base::env::sometimes;
use holdfast_base::memory::Reservation;
use holdfast_base::rt;
use holdfast_proto::batch::{self, Answer, Answers, Call, Calls};
use holdfast_proto::metadata::PRIMARY;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use http::{Extensions, HeaderMap, HeaderValue, Request, Response, Uri};
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, Limited, StreamBody};
use prost::Message as _;
use prost::encoding::{DecodeContext, decode_key};
use tokio::sync::mpsc;
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::GRPC_CONTENT_TYPE;

use super::transport::{PREFIX_BYTES, encode_message, message_prefix};
use crate::net;

/// Approximate memory of a call with a small response, and of each header.
const CALL_BYTES: usize = 4 * 1024;
const HEADER_BYTES: usize = 128;
/// Answers are sent when they have this size, or when no further one is ready.
const MESSAGE_BYTES: usize = 64 * 1024;

/// A call whose response waits for the client.
struct Ended {
    /// Its position.
    call: u32,
    headers: HeaderMap,
    /// A small response is in memory as a whole, so it counts for the connection. A large one has its own budget.
    first_frame: Option<Result<Frame<Bytes>, Status>>,
    rest: Body,
}

/// Serves batches, and passes their calls and all others to `services`.
pub fn wrap(services: net::Handler) -> net::Handler {
    net::Handler::new(move |request| {
        if request.uri().path() != batch::PATH {
            return services.handle(request);
        }
        Box::pin(start(request, services.clone()).map(|started| Ok(started.unwrap_or_else(Status::into_http))))
    })
}

/// An error means that no call was started.
async fn start(request: Request<Body>, services: net::Handler) -> Result<Response<Body>, Status> {
    let (head, body) = request.into_parts();
    let calls = read_calls(body).await?;
    let requests: Option<Vec<_>> = calls.into_iter().map(|call| to_request(&head, call)).collect();
    let requests = requests.ok_or_else(|| invalid("unknown method, or invalid metadata"))?;
    let memory = net::call_memory(&head.extensions);
    memory.add(requests.iter().map(|request| CALL_BYTES + request.headers().len() * HEADER_BYTES).sum());
    if requests.len() > 1 {
        sometimes!(CallsBatched);
    }
    let (sender, ended) = mpsc::channel(batch::CALLS_MAX);
    let extensions = head.extensions.clone();
    let running = async move {
        let mut calls: FuturesUnordered<_> =
            (0..).zip(requests).map(|call| serve(call, &services, &extensions)).collect();
        let forward = async {
            while let Some(call) = calls.next().await {
                let _client_has_left = sender.try_send(call);
            }
        };
        tokio::select! {
            biased;
            () = sender.closed() => {}
            () = forward => {}
        }
    };
    net::spawn_for_call(&head.extensions, Box::pin(running));
    let mut response = Response::new(answers(ended, memory));
    response.headers_mut().insert(CONTENT_TYPE, GRPC_CONTENT_TYPE);
    Ok(response)
}

fn invalid(why: impl std::fmt::Display) -> Status {
    Status::invalid_argument(format!("holdfast: invalid batch: {why}"))
}

async fn read_calls(body: Body) -> Result<Vec<Call>, Status> {
    let read = Limited::new(body, PREFIX_BYTES + batch::BYTES_MAX).collect().await;
    let mut prefix =
        read.map_err(|error| error.downcast::<Status>().map_or_else(invalid, |status| *status))?.to_bytes();
    let mut message = prefix.split_off(PREFIX_BYTES.min(prefix.len()));
    if prefix[..] != message_prefix(message.len())? {
        return Err(invalid("not one uncompressed message"));
    }
    // Field by field, because empty calls take 36 times their size once they are decoded.
    let mut decoded = Calls::default();
    while !message.is_empty() {
        let (tag, wire_type) = decode_key(&mut message).map_err(invalid)?;
        decoded.merge_field(tag, wire_type, &mut message, DecodeContext::default()).map_err(invalid)?;
        if decoded.calls.len() > batch::CALLS_MAX {
            return Err(invalid(format_args!("more than {} calls", batch::CALLS_MAX)));
        }
    }
    Ok(decoded.calls)
}

/// A call has the connection of its batch, and those headers of it that it lacks.
fn to_request(batch: &Parts, Call { method, metadata, body }: Call) -> Option<Request<Body>> {
    let (mut head, ()) = Request::new(()).into_parts();
    head.uri = Uri::from_static(batch::METHODS.get(method as usize)?);
    head.method = batch.method.clone();
    head.version = batch.version;
    head.extensions = batch.extensions.clone();
    head.headers = batch::decode_metadata(&metadata).filter(|_| batch.headers.len() <= batch::HEADERS_MAX)?;
    for (name, value) in &batch.headers {
        head.headers.entry(name).or_insert_with(|| value.clone());
    }
    Some(Request::from_parts(head, Body::new(Full::new(body))))
}

async fn serve((call, request): (u32, Request<Body>), services: &net::Handler, batch: &Extensions) -> Ended {
    let timeout = net::timeout_of(request.headers());
    let response = services.handle(request).map(|Ok(response)| response);
    let response = match timeout {
        Some(timeout) => rt::timeout(timeout, response).await.unwrap_or_else(|_| net::deadline_exceeded().into_http()),
        None => response.await,
    };
    let (head, mut rest) = response.into_parts();
    let count = |frame: Frame<Bytes>| match frame.data_ref().filter(|data| data.len() > CALL_BYTES) {
        Some(data) => net::count_until_sent(batch, data.clone()).map(Frame::data),
        None => Ok(frame),
    };
    let first_frame = rest.frame().await.map(|frame| frame.and_then(count));
    Ended { call, headers: head.headers, first_frame, rest }
}

/// Reads a response only as fast as the client does, so a large one stays in its budget until it is sent.
fn answers(mut ended: mpsc::Receiver<Ended>, memory: Reservation) -> Body {
    Body::new(StreamBody::new(async_stream::stream! {
        let _until_sent = memory;
        let mut trailers = HeaderMap::from_iter([(Status::GRPC_STATUS, HeaderValue::from_static("0"))]);
        let mut unsent = Unsent::default();
        while let Some(Ended { call, headers, first_frame, mut rest }) = ended.recv().await {
            // Makes the server drain the connection, as after a call that came alone.
            if let Some(primary) = headers.get(PRIMARY) {
                trailers.insert(PRIMARY, primary.clone());
            }
            let mut metadata = Vec::new();
            batch::encode_metadata(&headers, &mut metadata);
            let mut frame = first_frame;
            let last_headers = loop {
                match frame.map(|frame| frame.map(Frame::into_data)) {
                    Some(Ok(Ok(piece))) => unsent.push(call, piece),
                    Some(Ok(Err(last))) => break last.into_trailers().unwrap_or_default(),
                    Some(Err(status)) => break status.into_http::<()>().into_parts().0.headers,
                    None => break HeaderMap::new(),
                }
                if unsent.bytes >= MESSAGE_BYTES {
                    yield unsent.take();
                }
                frame = rest.frame().await;
            };
            batch::encode_metadata(&last_headers, &mut metadata);
            unsent.finish(call, metadata.into());
            if ended.is_empty() {
                yield unsent.take();
            }
        }
        yield Ok(Frame::trailers(trailers));
    }))
}

#[derive(Default)]
struct Unsent {
    answers: Vec<Answer>,
    bytes: usize,
}

impl Unsent {
    fn push(&mut self, call: u32, body: Bytes) {
        self.bytes += body.len();
        self.answers.push(Answer { call, body, metadata: None });
    }

    fn finish(&mut self, call: u32, metadata: Bytes) {
        match self.answers.last_mut() {
            Some(last) if last.call == call => last.metadata = Some(metadata),
            _ => self.answers.push(Answer { call, body: Bytes::new(), metadata: Some(metadata) }),
        }
    }

    fn take(&mut self) -> Result<Frame<Bytes>, Status> {
        let mut encoded = Vec::new();
        encode_message(&Answers { answers: std::mem::take(self).answers }, &mut encoded)?;
        Ok(Frame::data(encoded.into()))
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use super::*;

    /// Answers with the body and the token of the request, unless that body is `hang`.
    fn echo() -> net::Handler {
        wrap(net::Handler::new(|request| {
            Box::pin(async move {
                let token = request.headers()["token"].clone();
                let body = request.collect().await.unwrap().to_bytes();
                if body == "hang" {
                    std::future::pending::<()>().await;
                }
                Ok(Response::builder().header("token", token).body(Body::new(Full::new(body))).unwrap())
            })
        }))
    }

    async fn send(calls: Vec<Call>) -> Response<Body> {
        let mut body = Vec::new();
        encode_message(&Calls { calls }, &mut body).unwrap();
        let request = Request::post(batch::PATH).header("token", "of the batch");
        let Ok(response) = echo().handle(request.body(Body::new(Full::new(Bytes::from(body)))).unwrap()).await;
        response
    }

    fn call(metadata: &'static str, body: &'static str) -> Call {
        Call { method: 0, metadata: metadata.into(), body: body.into() }
    }

    #[tokio::test]
    async fn each_call_has_its_own_metadata_and_deadline() {
        let calls = vec![call("grpc-timeout:20m\n", "hang"), call("token:own\n", "one"), call("", "two")];
        let mut body = send(calls).await.into_body();
        let mut answers = Vec::new();
        while let Ok(message) = body.frame().await.unwrap().unwrap().into_data() {
            answers.extend(Answers::decode(message.slice(PREFIX_BYTES..)).unwrap().answers);
        }
        answers.sort_by_key(|answer| answer.call);
        let answer = |call, body: &'static str, metadata: &'static str| Answer {
            call,
            body: body.into(),
            metadata: Some(metadata.into()),
        };
        assert_eq!(answers[1..], [answer(1, "one", "token:own\n"), answer(2, "two", "token:of the batch\n")]);
        let late = batch::decode_metadata(answers[0].metadata.as_ref().unwrap()).unwrap();
        assert_eq!(Status::from_header_map(&late).unwrap().code(), net::deadline_exceeded().code());
    }

    #[tokio::test]
    async fn invalid_batch_is_rejected_as_a_whole() {
        let unknown = Call { method: batch::METHODS.len() as u32, ..call("", "") };
        let large = Call { body: vec![0; batch::BYTES_MAX].into(), ..call("", "") };
        let many = vec![call("", ""); batch::CALLS_MAX + 1];
        for calls in [vec![call("", ""), unknown], vec![call("no header", "")], vec![large], many] {
            let status = Status::from_header_map(send(calls).await.headers()).unwrap();
            assert!(status.message().starts_with("holdfast: invalid batch"), "{status}");
        }
    }
}

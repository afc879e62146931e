//! Forwards requests to the gRPC routes within the process, so all checks of gRPC calls apply.

use std::future::Future;
use std::sync::Arc;
use std::time::Duration;

use axum::body::Body;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures::{Stream, StreamExt};
use holdfast_base::memory::Reservation;
use holdfast_base::rt::{self, ResponseKind};
use holdfast_proto::BytesCodec;
use holdfast_proto::metadata::REPLAYED;
use http::request::Parts;
use http::{HeaderMap, header};
use prost::Message;
use prost_reflect::MessageDescriptor;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tonic::codec::Streaming;
use tonic::metadata::{AsciiMetadataKey, AsciiMetadataValue, MetadataMap};
use tonic::{Code, Request, Status};

use super::error::HttpError;
use super::methods::{MethodTypes, StreamingKind};
use super::request_body::{BodyLimits, BodyMessages, read_message};
use super::{CONVERTED_INLINE_MAX, convert, json};
use crate::api::{EncodedResponse, FromGateway, PieceWriter};
use crate::member::{Deadline, RequestError};
use crate::net::{self, TIMEOUT_HEADER, parse_timeout, timeout_of};

/// Prefix of headers for gRPC metadata.
const METADATA_PREFIX: &str = "grpc-metadata-";
/// Prevents overflow of the clock.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);
const TOKEN: &str = "token";
const BEARER: &[u8] = b"bearer ";

/// Limits concurrent calls. In etcd they share a gRPC connection with its stream limit.
#[derive(Clone)]
pub struct StreamLimit(Option<Arc<Semaphore>>);

/// Released at the end of the response, or if the client disconnects.
pub type StreamPermit = Option<OwnedSemaphorePermit>;

impl StreamLimit {
    pub fn new(streams_max: Option<u32>) -> Self {
        let stream_limit = |max: u32| usize::try_from(max).unwrap_or(usize::MAX).min(Semaphore::MAX_PERMITS);
        Self(streams_max.map(|max| Arc::new(Semaphore::new(stream_limit(max)))))
    }

    pub async fn acquire(self) -> Result<StreamPermit, HttpError> {
        match self.0 {
            None => Ok(None),
            Some(stream_limit) => match stream_limit.acquire_owned().await {
                Ok(permit) => Ok(Some(permit)),
                Err(closed) => Err(HttpError::new(Code::Unavailable, format!("holdfast: {closed}"))),
            },
        }
    }
}

pub async fn answer(
    grpc: net::Handler,
    types: &MethodTypes,
    limits: BodyLimits,
    stream_limit: StreamLimit,
    request: http::Request<Body>,
) -> Response {
    let (parts, body) = request.into_parts();
    match call_grpc(grpc, types, limits, stream_limit, parts, body).await {
        Ok(response) => response,
        Err(CallError::Unary(error)) => error.into_http_response(),
        Err(CallError::Stream(rejection)) => {
            (rejection.http_status(), rejection.http_headers(), rejection.into_line()).into_response()
        }
    }
}

enum CallError {
    /// For unary calls, and for errors before a stream starts.
    Unary(HttpError),
    Stream(HttpError),
}

impl<T: Into<HttpError>> From<T> for CallError {
    fn from(error: T) -> Self {
        CallError::Unary(error.into())
    }
}

async fn call_grpc(
    grpc: net::Handler,
    types: &MethodTypes,
    limits: BodyLimits,
    stream_limit: StreamLimit,
    parts: Parts,
    body: Body,
) -> Result<Response, CallError> {
    let metadata = metadata(&parts.headers)?;
    let timeout = ClientTimeout::of(&metadata);
    let permit = timeout.run(stream_limit.acquire()).await?;
    // The client's address and certificate.
    let mut extensions = parts.extensions;
    extensions.insert(FromGateway);
    let memory = net::call_memory(&extensions);
    let mut client = tonic::client::Grpc::new(grpc).max_decoding_message_size(usize::MAX);
    // The messages are encoded already, because converting them may take long.
    let codec = BytesCodec;
    let path = types.path.clone();
    match types.streaming {
        StreamingKind::Unary => {
            let message = timeout.run(read_message(body, &types.input, limits)).await?;
            let call = client.unary(Request::from_parts(metadata, extensions, message), path, codec);
            let (metadata, answer, extensions) = timeout.run(call).await?.into_parts();
            let body = timeout.run(json_body(&types.output, answer, extensions.get().copied(), memory)).await?;
            let replayed = metadata.into_headers().remove(REPLAYED);
            let replayed = replayed.map(|value| [(format!("{METADATA_PREFIX}{REPLAYED}"), value)]);
            Ok(([(header::CONTENT_TYPE, "application/json")], replayed, body).into_response())
        }
        StreamingKind::ServerStream => {
            let message = timeout.run(read_message(body, &types.input, limits)).await?;
            let call = client.server_streaming(Request::from_parts(metadata, extensions, message), path, codec);
            let answers = timeout.run(call).await.map_err(CallError::Stream)?.into_inner();
            stream(answers, &types.output, timeout, permit, memory).await
        }
        StreamingKind::BidiStream => {
            let mut messages = BodyMessages::new(body, types.input.clone(), limits, net::call_memory(&extensions));
            let first = timeout.run(messages.next()).await?;
            let messages = messages.into_stream(first).map(|message| Bytes::from(message.encode_to_vec()));
            let call = client.streaming(Request::from_parts(metadata, extensions, messages), path, codec);
            let answers = timeout.run(call).await.map_err(CallError::Stream)?.into_inner();
            stream(answers, &types.output, timeout, permit, memory).await
        }
    }
}

/// The client's timeout less 10 %, to end before the gRPC layer's. That would respond in gRPC's format, which looks
/// empty to a JSON client.
#[derive(Clone, Copy)]
pub struct ClientTimeout(Option<Deadline>);

impl ClientTimeout {
    pub fn of(metadata: &MetadataMap) -> Self {
        let timeout = timeout_of(metadata.as_ref());
        Self(timeout.map(|timeout| Deadline::after(timeout.min(TIMEOUT_MAX) * 9 / 10)))
    }

    pub async fn run<T, E: Into<HttpError>>(self, work: impl Future<Output = Result<T, E>>) -> Result<T, HttpError> {
        let Some(deadline) = self.0 else { return work.await.map_err(E::into) };
        match rt::timeout(deadline.remaining(), work).await {
            Ok(done) => done.map_err(E::into),
            Err(_elapsed) => Err(net::deadline_exceeded().into()),
        }
    }
}

/// One JSON object per line. The first response comes before the HTTP status, because it may be an error.
async fn stream(
    mut answers: Streaming<Bytes>,
    kind: &MessageDescriptor,
    timeout: ClientTimeout,
    permit: StreamPermit,
    memory: Reservation,
) -> Result<Response, CallError> {
    let first = timeout.run(answers.message()).await.map_err(CallError::Stream)?;
    let lines = lines(first, answers, kind.clone(), timeout, permit, memory);
    let body = Body::from_stream(lines.map(Ok::<_, std::convert::Infallible>));
    Ok(([(header::CONTENT_TYPE, "application/json")], body).into_response())
}

fn lines(
    first: Option<Bytes>,
    mut answers: Streaming<Bytes>,
    kind: MessageDescriptor,
    timeout: ClientTimeout,
    permit: StreamPermit,
    memory: Reservation,
) -> impl Stream<Item = Bytes> + Send + 'static {
    async_stream::stream! {
        let _permit = permit;
        let mut next = Ok(first);
        loop {
            let line = match next {
                Ok(Some(answer)) => {
                    // The gRPC library keeps a buffer of that size.
                    memory.raise_to(answer.len());
                    line(&kind, answer).await
                }
                Ok(None) => return,
                Err(rejection) => Err(rejection),
            };
            match line {
                Ok(line) => yield line,
                Err(rejection) => {
                    yield Bytes::from(rejection.into_line());
                    return;
                }
            }
            next = timeout.run(answers.message()).await;
        }
    }
}

async fn line(kind: &MessageDescriptor, answer: Bytes) -> Result<Bytes, HttpError> {
    let (kind, bytes) = (kind.clone(), answer.len());
    let to_line = move || {
        let mut text = br#"{"result":"#.to_vec();
        json::write(&kind, answer, &mut text)
            .map_err(|error| HttpError::new(Code::Internal, format!("holdfast: JSON encoding failed: {error}")))?;
        text.extend_from_slice(b"}\n");
        Ok(text.into())
    };
    convert(bytes, to_line).await
}

/// A large answer counts for its `budget` until it is sent. Otherwise reads would pile up before their slower
/// conversion. Answers up to 256 KiB and those of other members come without one, and count for the `memory` of their
/// call.
async fn json_body(
    kind: &MessageDescriptor,
    answer: Bytes,
    budget: Option<ResponseKind>,
    memory: Reservation,
) -> Result<Body, HttpError> {
    let (kind, bytes) = (kind.clone(), answer.len());
    let body = if let Some(budget) = budget.filter(|_| bytes > CONVERTED_INLINE_MAX) {
        let pool = if budget == ResponseKind::LongRead { rt::long_conversions() } else { rt::conversions() };
        let held = rt::response_memory(budget).reserve(bytes);
        let encoded = pool.run_step(move || {
            let (_until_converted, mut text) = (held, PieceWriter::default());
            json::write(&kind, answer, &mut text).ok().map(|()| EncodedResponse::of_text(text.finish(), budget))
        });
        encoded.await.ok().flatten().map(EncodedResponse::into_body)
    } else {
        // The answer and its text.
        memory.raise_to(2 * bytes);
        let text = convert(bytes, move || {
            let mut text = Vec::new();
            Ok(json::write(&kind, answer, &mut text).ok().map(|()| text))
        });
        text.await.ok().flatten().map(Body::from)
    };
    // The request was executed, and clients repeat one that was rejected for overload.
    body.ok_or_else(|| Status::from(RequestError::OutcomeUnknown).into())
}

pub fn metadata(headers: &HeaderMap) -> Result<MetadataMap, HttpError> {
    let mut metadata = MetadataMap::new();
    for (name, value) in headers {
        let Ok(value) = AsciiMetadataValue::try_from(value.as_bytes()) else { continue };
        if let Some(name) = name.as_str().strip_prefix(METADATA_PREFIX) {
            // Binary metadata is not supported. As in etcd, only the header below sets a timeout.
            if let Ok(key) = AsciiMetadataKey::from_bytes(name.as_bytes())
                && name != TIMEOUT_HEADER
            {
                metadata.append(key, value);
            }
        } else if name == header::AUTHORIZATION {
            metadata.append("authorization", value);
        } else if name == TIMEOUT_HEADER {
            if parse_timeout(value.as_encoded_bytes()).is_none() {
                let given = String::from_utf8_lossy(value.as_encoded_bytes()).into_owned();
                return Err(HttpError::new(Code::InvalidArgument, format!("invalid grpc-timeout: {given}")));
            }
            metadata.insert(TIMEOUT_HEADER, value);
        }
    }
    if let Some(token) = metadata.get("authorization").map(token).filter(|_| !metadata.contains_key(TOKEN)) {
        metadata.insert(TOKEN, token);
    }
    Ok(metadata)
}

/// Bare, as in etcd, or after `Bearer`.
fn token(authorization: &AsciiMetadataValue) -> AsciiMetadataValue {
    let bytes = authorization.as_encoded_bytes();
    let bare = match bytes.split_at_checked(BEARER.len()) {
        Some((word, rest)) if word.eq_ignore_ascii_case(BEARER) => rest,
        _ => bytes,
    };
    AsciiMetadataValue::try_from(bare.trim_ascii()).unwrap_or_else(|_| authorization.clone())
}

#[cfg(test)]
mod tests {
    use holdfast_proto::mvccpb::KeyValue;
    use prost_reflect::DescriptorPool;

    use super::*;

    fn of(headers: &[(&'static str, &'static str)]) -> Result<MetadataMap, HttpError> {
        metadata(&headers.iter().map(|(name, value)| (name.parse().unwrap(), value.parse().unwrap())).collect())
    }

    fn token_of(headers: &[(&'static str, &'static str)]) -> Option<String> {
        of(headers).unwrap().get("token").map(|value| value.to_str().unwrap().to_owned())
    }

    #[tokio::test]
    async fn executed_request_is_never_reported_as_rejected() {
        let pool = DescriptorPool::decode(holdfast_proto::CLIENT_DESCRIPTORS).unwrap();
        let kind = pool.get_message_by_name("etcdserverpb.TxnResponse").unwrap();
        let error =
            json_body(&kind, Bytes::from_static(b"not a message"), None, Reservation::default()).await.unwrap_err();
        assert_eq!(error, Status::from(RequestError::OutcomeUnknown).into());
    }

    #[tokio::test]
    async fn scan_that_waits_for_its_conversion_holds_up_scans_but_no_writes() {
        let pool = DescriptorPool::decode(holdfast_proto::CLIENT_DESCRIPTORS).unwrap();
        let kind = pool.get_message_by_name("mvccpb.KeyValue").unwrap();
        let gate = Arc::new(tokio::sync::RwLock::new(()));
        let closed = gate.write().await;
        let occupy =
            |gate: Arc<tokio::sync::RwLock<()>>| rt::long_conversions().run_step(move || drop(gate.blocking_read()));
        let mut all_threads = futures::future::join_all(std::iter::repeat_n(Arc::clone(&gate), 8).map(occupy));
        let mut scan =
            Box::pin(json_body(&kind, vec![0; 256 << 20].into(), Some(ResponseKind::LongRead), Reservation::default()));
        assert!(futures::poll!(&mut all_threads).is_pending() && futures::poll!(&mut scan).is_pending());

        let written = KeyValue { value: vec![0; CONVERTED_INLINE_MAX].into(), ..KeyValue::default() };
        let write = json_body(&kind, written.encode_to_vec().into(), Some(ResponseKind::Write), Reservation::default());
        rt::timeout(Duration::from_secs(10), write).await.unwrap().map(drop).unwrap();
        assert!(rt::response_memory(ResponseKind::LongRead).is_full());
        drop(closed);
        scan.await.expect_err("zeros are no message");
        assert!(!rt::response_memory(ResponseKind::LongRead).is_full());
    }

    #[test]
    fn token_is_accepted_with_and_without_bearer() {
        assert_eq!(token_of(&[("authorization", "abc.7")]).as_deref(), Some("abc.7"));
        assert_eq!(token_of(&[("authorization", "Bearer abc.7")]).as_deref(), Some("abc.7"));
        assert_eq!(token_of(&[("authorization", "bearer  abc.7")]).as_deref(), Some("abc.7"));
        assert_eq!(token_of(&[("grpc-metadata-token", "x"), ("authorization", "y")]).as_deref(), Some("x"));
        assert_eq!(token_of(&[("cookie", "token=abc.7")]), None);
    }

    #[test]
    fn only_grpc_metadata_headers_are_forwarded() {
        let metadata = of(&[
            ("grpc-metadata-hasleader", "true"),
            ("grpc-timeout", "500m"),
            ("content-type", "application/x-www-form-urlencoded"),
            ("user-agent", "curl"),
        ])
        .unwrap();
        assert_eq!(metadata.get("hasleader").unwrap(), "true");
        assert_eq!(metadata.get("grpc-timeout").unwrap(), "500m");
        assert_eq!(metadata.len(), 2);
        assert!(of(&[("grpc-metadata-grpc-timeout", "1S")]).unwrap().is_empty());
        assert_eq!(of(&[("grpc-timeout", "soon")]).unwrap_err().message, "invalid grpc-timeout: soon");
    }
}

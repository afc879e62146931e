//! Reads request bodies: one JSON value, or a stream of them.

use std::time::Duration;

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures::{Stream, TryStreamExt as _};
use holdfast_base::memory::Reservation;
use holdfast_base::rt;
use http_body_util::{BodyExt, LengthLimitError, Limited};
use prost::Message;
use prost_reflect::{DynamicMessage, MessageDescriptor};
use tonic::Code;

use super::convert;
use super::error::HttpError;
use super::json::{self, ValueScanner};

/// For a single request.
const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// JSON text may be longer than the message by this factor: base64, field names, whitespace.
const JSON_EXPANSION_MAX: usize = 4;
/// Buffers that keep the size of the largest request of a stream: its text, and its message on both sides of gRPC.
const STREAM_BUFFERS: usize = 3;

#[derive(Clone, Copy, Debug)]
pub struct BodyLimits {
    pub message_bytes_max: usize,
    pub values_max: usize,
}

impl BodyLimits {
    fn text_bytes_max(self) -> usize {
        self.message_bytes_max.saturating_mul(JSON_EXPANSION_MAX)
    }

    /// With the error text of grpc-go, as in etcd.
    fn check(self, message: DynamicMessage) -> Result<DynamicMessage, HttpError> {
        let length = message.encoded_len();
        if length <= self.message_bytes_max {
            return Ok(message);
        }
        let limit = self.message_bytes_max;
        let text = format!("grpc: received message larger than max ({length} vs. {limit})");
        Err(tonic::Status::resource_exhausted(text).into())
    }

    fn too_long(self) -> HttpError {
        let text = format!("holdfast: request too large: more than {} bytes of JSON", self.text_bytes_max());
        tonic::Status::resource_exhausted(text).into()
    }
}

/// Returns the encoded message.
pub async fn read_message(body: Body, kind: &MessageDescriptor, limits: BodyLimits) -> Result<Bytes, HttpError> {
    let text = read_whole(body, limits.text_bytes_max()).await?.ok_or_else(|| limits.too_long())?;
    let kind = kind.clone();
    convert(text.len(), move || Ok(limits.check(json::read(&text, &kind, limits.values_max)?)?.encode_to_vec().into()))
        .await
}

/// `None` if the body is longer than `bytes_max`.
pub async fn read_whole(body: Body, bytes_max: usize) -> Result<Option<Bytes>, HttpError> {
    // Copied, because each frame would keep a whole buffer of the connection.
    let whole = Limited::new(body, bytes_max).into_data_stream().try_collect::<BytesMut>();
    match rt::timeout(BODY_TIMEOUT, whole).await {
        Ok(Ok(collected)) => Ok(Some(collected.freeze())),
        Ok(Err(error)) if error.is::<LengthLimitError>() => Ok(None),
        Ok(Err(error)) => Err(truncated_body(&error)),
        Err(_elapsed) => {
            let text = format!("holdfast: request not complete within {} s", BODY_TIMEOUT.as_secs());
            Err(HttpError::new(Code::DeadlineExceeded, text))
        }
    }
}

fn truncated_body(error: &dyn std::fmt::Display) -> HttpError {
    HttpError::new(Code::InvalidArgument, format!("holdfast: reading the request failed: {error}"))
}

/// A streamed body.
pub struct BodyMessages {
    body: Body,
    kind: MessageDescriptor,
    limits: BodyLimits,
    /// Received, not parsed yet.
    text: BytesMut,
    memory: Reservation,
    scanner: ValueScanner,
    is_at_end: bool,
}

impl BodyMessages {
    pub fn new(body: Body, kind: MessageDescriptor, limits: BodyLimits, memory: Reservation) -> Self {
        Self { body, kind, limits, text: BytesMut::new(), memory, scanner: ValueScanner::default(), is_at_end: false }
    }

    /// `None` at the end.
    pub async fn next(&mut self) -> Result<Option<DynamicMessage>, HttpError> {
        loop {
            if let Some(length) = self.scanner.end_of_value(&self.text) {
                return self.take_message(length).await.map(Some);
            }
            if self.is_at_end {
                if self.text.iter().all(u8::is_ascii_whitespace) {
                    return Ok(None);
                }
                return self.take_message(self.text.len()).await.map(Some);
            }
            if self.text.len() > self.limits.text_bytes_max() {
                return Err(self.limits.too_long());
            }
            match self.next_chunk().await? {
                Some(bytes) => self.text.extend_from_slice(&bytes),
                None => self.is_at_end = true,
            }
            self.memory.raise_to(STREAM_BUFFERS * self.text.len());
        }
    }

    async fn take_message(&mut self, length: usize) -> Result<DynamicMessage, HttpError> {
        self.scanner = ValueScanner::default();
        let (text, kind, limits) = (self.text.split_to(length).freeze(), self.kind.clone(), self.limits);
        convert(length, move || limits.check(json::read(&text, &kind, limits.values_max)?)).await
    }

    async fn next_chunk(&mut self) -> Result<Option<Bytes>, HttpError> {
        match self.body.frame().await {
            None => Ok(None),
            // Ignore trailers.
            Some(Ok(frame)) => Ok(Some(frame.into_data().unwrap_or_default())),
            Some(Err(error)) => Err(truncated_body(&error)),
        }
    }

    /// As in etcd, an invalid message ends the request stream, but earlier requests are still answered.
    pub fn into_stream(mut self, first: Option<DynamicMessage>) -> impl Stream<Item = DynamicMessage> + Send + 'static {
        async_stream::stream! {
            let mut next = first;
            while let Some(message) = next {
                yield message;
                next = match self.next().await {
                    Ok(next) => next,
                    Err(rejection) => {
                        tracing::debug!(reason = rejection.message, "request stream rejected");
                        None
                    }
                };
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::CLIENT_DESCRIPTORS;
    use prost_reflect::DescriptorPool;

    use super::*;

    fn renewals(chunks: &[&'static str]) -> BodyMessages {
        let pool = DescriptorPool::decode(CLIENT_DESCRIPTORS).unwrap();
        let kind = pool.get_message_by_name("etcdserverpb.LeaseKeepAliveRequest").unwrap();
        let chunks: Vec<Result<&'static str, std::io::Error>> = chunks.iter().map(|chunk| Ok(*chunk)).collect();
        let body = Body::from_stream(futures::stream::iter(chunks));
        BodyMessages::new(body, kind, BodyLimits { message_bytes_max: 100, values_max: 100 }, Reservation::default())
    }

    fn id(message: &DynamicMessage) -> i64 {
        message.get_field_by_name("ID").and_then(|value| value.as_i64()).unwrap_or(0)
    }

    #[tokio::test]
    async fn values_are_parsed_across_chunk_boundaries() {
        let mut messages = renewals(&["{\"ID\"", ":1}{\"ID", "\":\"2\"} \n", "{\"ID\":3}", "\n"]);
        for expected in 1..=3 {
            assert_eq!(messages.next().await.unwrap().map(|message| id(&message)), Some(expected));
        }
        assert_eq!(messages.next().await, Ok(None));
        assert_eq!(messages.next().await, Ok(None));
    }

    /// Parsing all text again with each chunk would take hours.
    #[tokio::test]
    async fn long_values_are_parsed_once() {
        let chunks =
            std::iter::once("{\"ID\":1,\"unknown\":[1").chain(std::iter::repeat_n(",1", 500_000)).chain(["]}"]);
        let mut messages = renewals(&chunks.collect::<Vec<_>>());
        messages.limits = BodyLimits { message_bytes_max: 1024 * 1024, values_max: 1024 * 1024 };
        assert_eq!(messages.next().await.unwrap().map(|message| id(&message)), Some(1));
    }

    #[tokio::test]
    async fn invalid_and_oversized_bodies_are_rejected() {
        assert_eq!(renewals(&["bad"]).next().await.unwrap_err().code, Code::InvalidArgument);
        assert_eq!(renewals(&["{\"ID\":"]).next().await.unwrap_err().code, Code::InvalidArgument);
        let endless = ["{\"ID\":\"", "11111111111111111111111111111111111111111111111111111"];
        let endless: Vec<&'static str> = endless.into_iter().chain(std::iter::repeat_n(endless[1], 20)).collect();
        assert_eq!(renewals(&endless).next().await.unwrap_err().code, Code::ResourceExhausted);
    }
}

//! A request with one message, read completely so that it can be sent more than once.

use bytes::{Bytes, BytesMut};
use futures::stream;
use holdfast_base::rt;
use http::{Method, Request, Uri, Version};
use http_body::Frame;
use http_body_util::{BodyExt as _, Full, StreamBody};
use tonic::Status;
use tonic::body::Body;
use tonic::metadata::MetadataMap;

use crate::api::call::RequestHead;
use crate::api::wire::transport::{PREFIX_BYTES, REQUEST_ENCODING};
use crate::net::{TIMEOUT_HEADER, parse_timeout};

/// The header has at most eight digits.
const TIMEOUT_MS_MAX: u128 = 99_999_999;

pub(super) struct ReplayableRequest {
    pub uri: Uri,
    pub head: RequestHead,
    method: Method,
    version: Version,
    body: Bytes,
}

impl ReplayableRequest {
    /// If the body fails or its message is over `bytes_max`, returns a request that its service will reject.
    ///
    /// That request ends with an error. A service would otherwise keep the decompressed message, which no limit counts
    /// yet, for as long as the client keeps the body open.
    #[expect(clippy::result_large_err, reason = "the other variant is as large")]
    pub async fn read(request: Request<Body>, bytes_max: usize) -> Result<Self, Request<Body>> {
        let received_at = rt::now();
        let (head, mut rest) = request.into_parts();
        // Copied, because each frame would keep a whole buffer of the connection.
        let mut read = BytesMut::new();
        let error = loop {
            match rest.frame().await {
                None => {
                    let http::request::Parts { uri, method, version, headers, extensions, .. } = head;
                    let head = RequestHead { metadata: MetadataMap::from_headers(headers), extensions, received_at };
                    return Ok(Self { uri, head, method, version, body: read.freeze() });
                }
                Some(Ok(frame)) => read.extend_from_slice(frame.data_ref().map_or(&[], |data| data)),
                Some(Err(error)) => break error,
            }
            if message_bytes(&read).is_some_and(|bytes| bytes > bytes_max || read.len() > PREFIX_BYTES + bytes) {
                break Status::invalid_argument("holdfast: more than one request message");
            }
        };
        let frames = [Ok(Frame::data(read.freeze())), Err(error)];
        Err(Request::from_parts(head, Body::new(StreamBody::new(stream::iter(frames)))))
    }

    /// The encoded message, unless it is compressed or incomplete.
    pub fn message(&self) -> Option<Bytes> {
        let is_complete = message_bytes(&self.body).is_some_and(|bytes| self.body.len() - PREFIX_BYTES == bytes);
        (is_complete && self.body[0] == 0).then(|| self.body.slice(PREFIX_BYTES..))
    }

    /// Whether the client names a compression. Its response is then compressed too.
    pub fn has_encoding(&self) -> bool {
        self.head.metadata.as_ref().contains_key(REQUEST_ENCODING)
    }

    /// A copy, with the time that the client has left.
    pub fn to_request(&self) -> Request<Body> {
        let (mut head, ()) = Request::new(()).into_parts();
        let RequestHead { metadata, extensions, received_at } = self.head.clone();
        (head.uri, head.method, head.version) = (self.uri.clone(), self.method.clone(), self.version);
        (head.headers, head.extensions) = (metadata.into_headers(), extensions);
        let spent = rt::elapsed_since(received_at);
        if spent.as_millis() > 0
            && let Some(timeout) = head.headers.get_mut(TIMEOUT_HEADER)
            && let Some(left_ms) = parse_timeout(timeout.as_bytes()).map(|all| all.saturating_sub(spent).as_millis())
            && left_ms < TIMEOUT_MS_MAX
        {
            // Rounded up, so that the client's own timer ends first.
            *timeout = format!("{}m", left_ms + 1).try_into().expect("digits and a letter are a valid header");
        }
        Request::from_parts(head, Body::new(Full::new(self.body.clone())))
    }
}

/// The length that the prefix announces, once it is complete.
fn message_bytes(body: &[u8]) -> Option<usize> {
    let [_flag, length @ ..] = *body.first_chunk::<PREFIX_BYTES>()?;
    usize::try_from(u32::from_be_bytes(length)).ok()
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// One byte in each frame.
    fn request(body: &'static [u8]) -> Request<Body> {
        let frames = body.chunks(1).map(|byte| Ok::<_, tonic::Status>(Frame::data(Bytes::from_static(byte))));
        Request::builder().header(TIMEOUT_HEADER, "60S").body(Body::new(StreamBody::new(stream::iter(frames)))).unwrap()
    }

    #[tokio::test]
    async fn copy_has_the_message_and_the_remaining_time() {
        let read = ReplayableRequest::read(request(b"\0\0\0\0\x02ab"), 2).await.unwrap();
        assert_eq!(read.message().unwrap(), "ab");
        rt::sleep(Duration::from_millis(20)).await;
        let copy = read.to_request();
        assert!(parse_timeout(copy.headers()[TIMEOUT_HEADER].as_bytes()).unwrap() < Duration::from_millis(59_990));
        assert_eq!(copy.collect().await.unwrap().to_bytes(), "\0\0\0\0\x02ab");
    }

    #[tokio::test]
    async fn incomplete_or_compressed_body_has_no_message() {
        for body in [&b""[..], b"\0\0\0", b"\0\0\0\0\x02a", b"\x01\0\0\0\x02ab"] {
            assert_eq!(ReplayableRequest::read(request(body), 2).await.unwrap().message(), None, "{body:?}");
        }
    }

    #[tokio::test]
    async fn oversized_body_ends_with_an_error() {
        for body in [&b"\0\0\0\0\x03abc"[..], b"\0\0\0\0\x01abc"] {
            let Err(mut same) = ReplayableRequest::read(request(body), 2).await else {
                panic!("{body:?} was buffered")
            };
            assert!(body.starts_with(same.frame().await.unwrap().unwrap().data_ref().unwrap()));
            same.frame().await.unwrap().unwrap_err();
        }
    }
}

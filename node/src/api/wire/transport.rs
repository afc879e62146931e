//! Makes the gRPC library behave like grpc-go, which etcd clients expect.
//!
//! - Undecodable requests never reach a service. They are counted, but not logged, as any client can send them.
//! - A response is compressed only if its request was.
//! - Large responses are encoded outside the async threads (`large_response.rs`).
//! - Streams keep no buffer of their responses, and end at their deadline (`response_stream.rs`).

use futures::TryFutureExt as _;
use holdfast_base::metrics::GrpcMetrics;
use holdfast_proto::reason::{Origin, Reason};
use http::{HeaderValue, Request, Response};
use prost::Message;
use tonic::body::Body;
use tonic::codec::CompressionEncoding;
use tonic::{Code, Status};

use super::large_response::with_encoded_body;
use super::response_stream::with_streamed_body;
use crate::member::Deadline;
use crate::net;

/// The prefix of a gRPC message: compression flag and length.
pub const PREFIX_BYTES: usize = 5;

/// The only compression that etcd supports.
pub const COMPRESSION: CompressionEncoding = CompressionEncoding::Gzip;
/// Larger responses are not compressed: it takes 30 ms per MiB on an async thread.
pub const COMPRESSED_BYTES_MAX: usize = 256 * 1024;

const GZIP: &str = "gzip";
pub const REQUEST_ENCODING: &str = "grpc-encoding";
const RESPONSE_ENCODINGS: &str = "grpc-accept-encoding";

/// The start of a gRPC message: not compressed, and its length.
pub fn message_prefix(message_bytes: usize) -> Result<[u8; PREFIX_BYTES], Status> {
    let Ok(length) = u32::try_from(message_bytes) else {
        return Err(Status::resource_exhausted(format!(
            "holdfast: response too large: {message_bytes} bytes; request fewer keys"
        )));
    };
    let mut prefix = [0; PREFIX_BYTES];
    prefix[1..].copy_from_slice(&length.to_be_bytes());
    Ok(prefix)
}

/// Appends a message with its prefix.
pub fn encode_message(message: &impl Message, out: &mut Vec<u8>) -> Result<(), Status> {
    let message_bytes = message.encoded_len();
    let prefix = message_prefix(message_bytes)?;
    out.reserve(PREFIX_BYTES + message_bytes);
    out.extend_from_slice(&prefix);
    message.encode(out).expect("a vector grows");
    Ok(())
}

pub fn wrap(services: net::Handler, metrics: &GrpcMetrics) -> net::Handler {
    let unreadable = metrics.unreadable.clone();
    let on_response = move |response: Response<Body>, deadline| {
        let Some(status) = response.extensions().get::<Status>().filter(|status| is_unreadable(status)) else {
            return with_streamed_body(with_encoded_body(response), deadline);
        };
        unreadable.inc();
        with_grpc_go_text(status.clone()).into_http()
    };
    net::Handler::new(move |request| {
        let (deadline, on_response) = (net::timeout_of(request.headers()).map(Deadline::after), on_response.clone());
        Box::pin(services.handle(choose_compression(request)).map_ok(move |response| on_response(response, deadline)))
    })
}

/// By default the library compresses whenever the client accepts it, which Go clients always do.
fn choose_compression(mut request: Request<Body>) -> Request<Body> {
    let headers = request.headers_mut();
    if headers.get(REQUEST_ENCODING).is_some_and(|encoding| encoding == GZIP) {
        headers.insert(RESPONSE_ENCODINGS, HeaderValue::from_static(GZIP));
    } else {
        headers.remove(RESPONSE_ENCODINGS);
    }
    request
}

/// Whether the library could not decode a message. Holdfast's own internal errors start with `holdfast: `.
pub fn is_unreadable(status: &Status) -> bool {
    match status.code() {
        Code::Internal => Origin::of(status.message()) != Origin::Holdfast,
        _ => too_large_text(status).is_some(),
    }
}

/// Reports messages that are too large like grpc-go.
pub fn with_grpc_go_text(status: Status) -> Status {
    too_large_text(&status).map_or(status, Status::resource_exhausted)
}

fn too_large_text(status: &Status) -> Option<String> {
    let text = status.message();
    let mut numbers = text.split(|letter: char| !letter.is_ascii_digit()).filter(|part| !part.is_empty());
    if status.code() == Code::OutOfRange && text.starts_with("Error, decoded message length too large") {
        let (found, limit) = (numbers.next()?, numbers.next()?);
        return Some(format!("{} ({found} vs. {limit})", Reason::MessageTooLarge.text()));
    }
    if status.code() == Code::ResourceExhausted && text.starts_with("Error decompressing: size limit") {
        return Some(format!("grpc: received message after decompression larger than max {}", numbers.next()?));
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn oversized_message_errors_match_grpc_go() {
        let cases = [
            (
                Status::out_of_range(
                    "Error, decoded message length too large: found 3000 bytes, the limit is: 20 bytes",
                ),
                "grpc: received message larger than max (3000 vs. 20)",
            ),
            (
                Status::resource_exhausted(
                    "Error decompressing: size limit, of 20 bytes, exceeded while decompressing message",
                ),
                "grpc: received message after decompression larger than max 20",
            ),
        ];
        for (status, expected) in cases {
            assert!(is_unreadable(&status));
            let mapped = with_grpc_go_text(status);
            assert_eq!((mapped.code(), mapped.message()), (Code::ResourceExhausted, expected));
        }
    }

    #[test]
    fn own_errors_are_not_decoding_errors() {
        assert!(!is_unreadable(&Status::internal("holdfast: the disk is gone")));
        assert!(!is_unreadable(&Status::resource_exhausted("etcdserver: too many requests")));
        assert!(!is_unreadable(&Status::out_of_range("etcdserver: mvcc: required revision has been compacted")));
        assert!(is_unreadable(&Status::internal("protocol error: received message with invalid compression flag: 7")));
    }
}

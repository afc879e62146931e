//! Unary calls that travel together: one [`Calls`] to [`PATH`], and a stream of [`Answers`].
//!
//! This is a transport, and no service: it has no permissions, metrics or audit records of its own.

use prost::bytes::Bytes;
use tonic::codegen::http::header::{CONTENT_TYPE, TE};
use tonic::codegen::http::{HeaderMap, HeaderName, HeaderValue};

tonic::include_proto!("holdfast.batch.v1");

pub const PATH: &str = "/holdfast.batch.v1.Batch/Call";
/// The methods of a batch. Their positions are on the wire, so a further one needs a new [`PATH`].
pub const METHODS: [&str; 10] = [
    "/etcdserverpb.KV/Range",
    "/etcdserverpb.KV/Put",
    "/etcdserverpb.KV/DeleteRange",
    "/etcdserverpb.KV/Txn",
    "/etcdserverpb.Lease/LeaseGrant",
    "/etcdserverpb.Lease/LeaseRevoke",
    "/holdfast.v1.GuardedKv/Put",
    "/holdfast.v1.GuardedKv/DeleteRange",
    "/holdfast.v1.GuardedKv/Txn",
    "/holdfast.v1.GuardedKv/ExtendedTxn",
];
/// More would save little, and one task serves them all.
pub const CALLS_MAX: usize = 64;
/// Of the encoded [`Calls`].
pub const BYTES_MAX: usize = 128 * 1024;
/// Of one call or answer.
pub const HEADERS_MAX: usize = 32;

/// Leaves out the headers that all gRPC messages have.
pub fn encode_metadata(headers: &HeaderMap, out: &mut Vec<u8>) {
    for (name, value) in headers.iter().filter(|(name, _)| *name != CONTENT_TYPE && *name != TE) {
        for part in [name.as_str().as_bytes(), b":", value.as_bytes(), b"\n"] {
            out.extend_from_slice(part);
        }
    }
}

/// `None` if a line is no header, or if there are too many.
pub fn decode_metadata(encoded: &Bytes) -> Option<HeaderMap> {
    let mut headers = HeaderMap::with_capacity(8);
    for line in encoded.split_inclusive(|byte| *byte == b'\n') {
        let line = line.strip_suffix(b"\n").filter(|_| headers.len() < HEADERS_MAX)?;
        let (name, value) = line.split_at(line.iter().position(|byte| *byte == b':')?);
        let value = HeaderValue::from_maybe_shared(encoded.slice_ref(&value[1..])).ok()?;
        headers.append(HeaderName::from_bytes(name).ok()?, value);
    }
    Some(headers)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_keeps_repeated_and_empty_values() {
        let mut headers = HeaderMap::new();
        for (name, value) in [("token", "a:b"), ("token", ""), ("grpc-timeout", "5S")] {
            headers.append(name, HeaderValue::from_static(value));
        }
        let mut encoded = Vec::new();
        encode_metadata(&headers, &mut encoded);
        assert_eq!(decode_metadata(&encoded.into()), Some(headers));
    }

    #[test]
    fn invalid_or_endless_metadata_is_rejected() {
        for encoded in ["a:b", "a\n", ":b\n", "a b:c\n", "a:\0\n", &"a:b\n".repeat(HEADERS_MAX + 1)] {
            assert_eq!(decode_metadata(&encoded.to_owned().into()), None, "{encoded:?}");
        }
    }
}

//! Bounds the depth and the number of parts of a transaction before it is decoded.
//!
//! Decoding precedes authentication, and 2 MB of empty operations would take 140 MB. `state/validate.rs` has etcd's
//! rules for what is decoded.
//!
//! `proxy/` checks the messages that it can read. Compressed ones and those of other members reach the gRPC library,
//! where [`add_routes`] checks them.

use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Buf as _;
use holdfast_base::types::Limits;
use holdfast_proto::etcdserverpb::TxnResponse;
use holdfast_proto::etcdserverpb::kv_server::Kv;
use holdfast_proto::v1::guarded_kv_server::GuardedKv;
use holdfast_store::state::validate::{InvalidRequest, TXN_DEPTH_MAX};
use prost::encoding::{self, DecodeContext, WireType};
use prost::{DecodeError, Message};
use tonic::codec::{BufferSettings, Codec, DecodeBuf, Decoder};
use tonic::service::Routes;
use tonic::{Request, Response, Status};
use tonic_prost::ProstEncoder;

use super::transport::COMPRESSION;
use crate::api::grpc_status::OrStatus as _;
use crate::api::message_bytes_max;

const TXN: &str = "/etcdserverpb.KV/Txn";
const GUARDED_TXN: &str = "/holdfast.v1.GuardedKv/Txn";
const EXTENDED_TXN: &str = "/holdfast.v1.GuardedKv/ExtendedTxn";

/// Takes the methods with a transaction from the generated servers, whose decoder cannot be replaced.
pub fn add_routes(routes: Routes, kv: Arc<impl Kv>, guarded: Arc<impl GuardedKv>, limits: &Limits) -> Routes {
    let txn = route(TXN, limits, move |request| {
        let kv = Arc::clone(&kv);
        async move { kv.txn(request).await }
    });
    let extended = Arc::clone(&guarded);
    let extended_txn = route(EXTENDED_TXN, limits, move |request| {
        let extended = Arc::clone(&extended);
        async move { extended.extended_txn(request).await }
    });
    let guarded_txn = route(GUARDED_TXN, limits, move |request| {
        let guarded = Arc::clone(&guarded);
        async move { guarded.txn(request).await }
    });
    routes.into_axum_router().route(TXN, txn).route(GUARDED_TXN, guarded_txn).route(EXTENDED_TXN, extended_txn).into()
}

fn route<Q, F>(
    path: &'static str,
    limits: &Limits,
    serve: impl Fn(Request<Q>) -> F + Clone + Send + Sync + 'static,
) -> axum::routing::MethodRouter
where
    Q: Message + Default + 'static,
    F: Future<Output = Result<Response<TxnResponse>, Status>> + Send + 'static,
{
    let (bytes_max, parts_max) = (message_bytes_max(limits), limits.request_parts_max());
    axum::routing::any(move |request: axum::extract::Request| async move {
        let grpc = tonic::server::Grpc::new(CheckingCodec { path, parts_max, request: PhantomData });
        let grpc = grpc.accept_compressed(COMPRESSION).send_compressed(COMPRESSION);
        grpc.max_decoding_message_size(bytes_max).unary(tower::service_fn(serve), request).await
    })
}

struct CheckingCodec<Q> {
    path: &'static str,
    parts_max: usize,
    request: PhantomData<Q>,
}

impl<Q: Message + Default + 'static> Codec for CheckingCodec<Q> {
    type Encode = TxnResponse;
    type Decode = Q;
    type Encoder = ProstEncoder<TxnResponse>;
    type Decoder = Self;

    fn encoder(&mut self) -> Self::Encoder {
        ProstEncoder::new(BufferSettings::default())
    }

    fn decoder(&mut self) -> Self {
        Self { ..*self }
    }
}

impl<Q: Message + Default> Decoder for CheckingCodec<Q> {
    type Item = Q;
    type Error = Status;

    fn decode(&mut self, message: &mut DecodeBuf<'_>) -> Result<Option<Q>, Status> {
        let message = message.copy_to_bytes(message.remaining());
        check(self.path, &message, self.parts_max)?;
        Q::decode(message).map(Some).map_err(undecodable)
    }
}

/// As the gRPC library reports it.
fn undecodable(error: DecodeError) -> Status {
    Status::internal(error.to_string())
}

/// The messages through which transactions nest.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    GuardedTxn,
    Txn,
    Operation,
}

impl Kind {
    /// The kind of the field with this number.
    fn of_field(self, tag: u32) -> Option<Self> {
        match (self, tag) {
            (Self::GuardedTxn, 2) | (Self::Operation, 4) => Some(Self::Txn),
            (Self::Txn, 2 | 3) => Some(Self::Operation),
            _ => None,
        }
    }
}

/// Checks the encoded request of the method at `path`, if that takes a transaction.
pub fn check(path: &str, message: &[u8], mut parts_max: usize) -> Result<(), Status> {
    let kind = match path {
        TXN => Kind::Txn,
        GUARDED_TXN | EXTENDED_TXN => Kind::GuardedTxn,
        _ => return Ok(()),
    };
    walk(kind, message, TXN_DEPTH_MAX, &mut parts_max)
}

fn walk(kind: Kind, mut message: &[u8], depth_left: usize, parts_left: &mut usize) -> Result<(), Status> {
    let is_txn = usize::from(kind == Kind::Txn);
    let depth_left = depth_left.checked_sub(is_txn).ok_or(InvalidRequest::TooDeep).or_status()?;
    while !message.is_empty() {
        *parts_left = parts_left.checked_sub(is_txn).ok_or(InvalidRequest::TooManyOperations).or_status()?;
        // Not left to the decoder, which notices a wrong length only after it has decoded what follows.
        let (tag, content) = next_field(&mut message).map_err(undecodable)?;
        if let Some(inner) = kind.of_field(tag) {
            walk(inner, content, depth_left, parts_left)?;
        }
    }
    Ok(())
}

/// Removes the first field. Returns its number, and its content if it has a length.
fn next_field<'m>(message: &mut &'m [u8]) -> Result<(u32, &'m [u8]), DecodeError> {
    let (tag, wire_type) = encoding::decode_key(message)?;
    let start = *message;
    encoding::skip_field(wire_type, tag, message, DecodeContext::default())?;
    if wire_type != WireType::LengthDelimited {
        return Ok((tag, &[]));
    }
    let mut content = &start[..start.len() - message.len()];
    prost::decode_length_delimiter(&mut content)?;
    Ok((tag, content))
}

#[cfg(test)]
mod tests {
    use holdfast_proto::etcdserverpb::request_op::Request as Op;
    use holdfast_proto::etcdserverpb::{Compare, RequestOp, TxnRequest};
    use holdfast_proto::v1::GuardedTxnRequest;
    use tonic::Code;

    use super::*;

    fn around(inner: TxnRequest) -> TxnRequest {
        TxnRequest { failure: vec![RequestOp { request: Some(Op::RequestTxn(inner)) }], ..TxnRequest::default() }
    }

    /// The same for both methods.
    fn code_of(txn: TxnRequest, parts_max: usize) -> Option<Code> {
        let code = |path, message: Vec<u8>| check(path, &message, parts_max).err().map(|status| status.code());
        let plain = code(TXN, txn.encode_to_vec());
        let guarded = GuardedTxnRequest { guard: None, txn: Some(txn) };
        assert_eq!(code(GUARDED_TXN, guarded.encode_to_vec()), plain);
        plain
    }

    #[test]
    fn depth_and_parts_of_all_levels_are_limited() {
        let of_depth = |depth| (1..depth).fold(TxnRequest::default(), |inner, _| around(inner));
        assert_eq!(code_of(of_depth(TXN_DEPTH_MAX), 1000), None);
        assert_eq!(code_of(of_depth(TXN_DEPTH_MAX + 1), 1000), Some(Code::InvalidArgument));
        let (compare, success) = (vec![Compare::default(); 4], vec![RequestOp::default(); 5]);
        let ten_parts = around(TxnRequest { compare, success, failure: Vec::new() });
        assert_eq!([10, 9].map(|max| code_of(ten_parts.clone(), max)), [None, Some(Code::InvalidArgument)]);
    }

    #[test]
    fn field_that_is_longer_than_its_message_is_rejected() {
        // An operation of two bytes, whose transaction claims the two operations after it.
        let message = b"\x12\x02\x22\x04\x12\x00\x12\x00";
        assert_eq!(check(TXN, message, 1000).unwrap_err().code(), Code::Internal);
    }
}

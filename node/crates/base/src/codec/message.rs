//! Decodes replicated messages: without unknown fields, and with more levels than any request can have.
//!
//! prost decodes at most 100 levels of messages. A request of 100 has 102 inside a log entry, which no member could
//! read. So the decoders here start counting anew below each wrapper. New requests are far less deep
//! (`state/validate.rs`), but the logs and states of earlier versions may have such ones.

use std::io;

use bytes::Bytes;
use holdfast_proto::etcdserverpb::{ResponseOp, TxnRequest, TxnResponse};
use holdfast_proto::log::command::Request;
use holdfast_proto::log::{Batch, Command, IdempotencyRecord, Outcome, outcome};
use prost::encoding::{self, DecodeContext};
use prost::{DecodeError, Message};

/// The numbers of the fields that lead to a transaction.
const BATCH_COMMANDS: u32 = 2;
const COMMAND_TXN: u32 = 3;
const RECORD_OUTCOME: u32 = 2;
const OUTCOME_TXN: u32 = 4;
const TXN_RESPONSES: u32 = 3;

/// Decodes a message of the log. Fails if it has a field that this version does not know: a member that ignored it
/// would get another state than the others.
///
/// The message must have been encoded by prost. For bytes that a client encoded, the result means nothing.
pub fn decode_all_fields<M: Message + Default>(encoded: Bytes) -> io::Result<M> {
    require_all_fields(encoded.len(), M::decode(encoded))
}

/// [`decode_all_fields`] for the commands of a log entry.
pub fn decode_batch(encoded: Bytes) -> io::Result<Batch> {
    let txn = |command: &mut Command, txn| TxnRequest::decode(txn).map(|txn| command.request = Some(Request::Txn(txn)));
    let command =
        |batch: &mut Batch, command| decode_wrapper(command, COMMAND_TXN, txn).map(|it| batch.commands.push(it));
    require_all_fields(encoded.len(), decode_wrapper(encoded, BATCH_COMMANDS, command))
}

/// Decodes the stored outcome of a write with an idempotency key.
pub fn decode_record(encoded: Bytes) -> Result<IdempotencyRecord, DecodeError> {
    // A response is a level deeper than its request, because it has a header.
    let response = |txn: &mut TxnResponse, response| ResponseOp::decode(response).map(|it| txn.responses.push(it));
    let txn = |outcome: &mut Outcome, txn| {
        decode_wrapper(txn, TXN_RESPONSES, response).map(|txn| outcome.result = Some(outcome::Result::Txn(txn)))
    };
    decode_wrapper(encoded, RECORD_OUTCOME, |record: &mut IdempotencyRecord, outcome| {
        decode_wrapper(outcome, OUTCOME_TXN, txn).map(|outcome| record.outcome = Some(outcome))
    })
}

/// Decodes a message, but passes each occurrence of the field `content_tag` to `add_content`, still encoded.
fn decode_wrapper<M: Message + Default>(
    mut encoded: Bytes,
    content_tag: u32,
    add_content: impl Fn(&mut M, Bytes) -> Result<(), DecodeError>,
) -> Result<M, DecodeError> {
    let mut message = M::default();
    while !encoded.is_empty() {
        let (tag, wire_type) = encoding::decode_key(&mut encoded)?;
        if tag == content_tag {
            let mut content = Bytes::new();
            encoding::bytes::merge(wire_type, &mut content, &mut encoded, DecodeContext::default())?;
            add_content(&mut message, content)?;
        } else {
            message.merge_field(tag, wire_type, &mut encoded, DecodeContext::default())?;
        }
    }
    Ok(message)
}

fn require_all_fields<M: Message>(length: usize, decoded: Result<M, DecodeError>) -> io::Result<M> {
    let invalid = |detail: String| io::Error::new(io::ErrorKind::InvalidData, detail);
    let message = decoded.map_err(|error| invalid(error.to_string()))?;
    // prost drops unknown fields silently, at every depth, and encodes equal messages to equal bytes.
    let unknown = length.abs_diff(message.encoded_len());
    if unknown == 0 {
        return Ok(message);
    }
    Err(invalid(format!("{unknown} bytes of unknown fields; run the version that wrote it, or a newer one")))
}

#[cfg(test)]
mod tests {
    use holdfast_proto::etcdserverpb::request_op::Request as Op;
    use holdfast_proto::etcdserverpb::{PutRequest, RequestOp};
    use holdfast_proto::log::{AuthEnable, Part};
    use prost::encoding::{encode_key, encode_varint};

    use super::*;

    fn put(key: &str) -> PutRequest {
        PutRequest { key: key.to_owned().into(), value: vec![7; 200].into(), lease: -1, ..Default::default() }
    }

    /// Appends the field `tag` with the payload `bytes`.
    fn append_field(to: &mut Vec<u8>, tag: u32, bytes: &[u8]) {
        encode_key(tag, prost::encoding::WireType::LengthDelimited, to);
        encode_varint(bytes.len() as u64, to);
        to.extend_from_slice(bytes);
    }

    #[test]
    fn every_known_batch_is_decoded() {
        let nested = TxnRequest {
            success: vec![RequestOp { request: Some(Op::RequestPut(put("b"))) }],
            failure: vec![RequestOp { request: Some(Op::RequestTxn(TxnRequest::default())) }],
            ..Default::default()
        };
        let secret = AuthEnable { token_secret: vec![1; 32].into() };
        let change =
            holdfast_proto::log::AuthChange { change: Some(holdfast_proto::log::auth_change::Change::Enable(secret)) };
        let requests = [Request::Put(put("a")), Request::Txn(nested), Request::AuthChange(change)];
        let commands = requests.map(|request| Command { request: Some(request), ..Command::default() }).to_vec();
        let batch = Batch { leader_unix_ms: 1 << 40, commands, parts: vec![Part { sequence: 7, ..Part::default() }] };
        assert_eq!(decode_batch(batch.encode_to_vec().into()).unwrap(), batch);
        assert_eq!(decode_batch(Bytes::new()).unwrap(), Batch::default());
    }

    #[test]
    fn unknown_field_is_an_error_at_every_depth() {
        const NEW_FIELD: u32 = 900;
        let known = put("a").encode_to_vec();
        let mut put = known.clone();
        append_field(&mut put, NEW_FIELD, b"");
        for (what, request) in [("a field of a put", put), ("nothing", known)] {
            let (mut command, mut batch) = (Vec::new(), Vec::new());
            append_field(&mut command, 1, &request);
            append_field(&mut batch, 2, &command);
            assert_eq!(decode_batch(batch.clone().into()).is_err(), what != "nothing", "{what}");
            append_field(&mut command, NEW_FIELD, b"new");
            let mut with_command_field = Vec::new();
            append_field(&mut with_command_field, 2, &command);
            assert!(decode_batch(with_command_field.into()).is_err(), "a field of a command, and {what}");
            append_field(&mut batch, NEW_FIELD, b"new");
            assert!(decode_batch(batch.into()).is_err(), "a field of a batch, and {what}");
        }
        let mut unknown_command = Vec::new();
        append_field(&mut unknown_command, 2, &[]);
        append_field(&mut unknown_command, NEW_FIELD, b"");
        let error = decode_batch(unknown_command.into()).unwrap_err().to_string();
        assert!(error.contains("unknown fields; run the version that wrote it"), "{error}");
    }
}

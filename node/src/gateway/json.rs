//! Protobuf's JSON mapping (`prost-reflect`) with etcd's options:
//!
//! - output: field names of the `.proto` file, 64-bit numbers as strings, enums by name, bytes in base64, no default
//!   values;
//! - input: field names also in camel case, numbers also as strings, enums also by number; unknown fields and
//!   everything after the first value are ignored.
//!
//! If the library ignores unknown fields, it also ignores unknown enum names: `"sort_order": "DOWN"` would mean no
//! order. So unknown fields are removed first.

use std::io::{self, Write};

use bytes::Bytes;
use prost::encoding::{DecodeContext, decode_key, skip_field};
use prost_reflect::{DeserializeOptions, DynamicMessage, FieldDescriptor, Kind, MessageDescriptor, SerializeOptions};
use serde_json::Value;

/// Larger messages are decoded in parts, because a decoded key takes about a kilobyte.
const DECODED_BYTES_MAX: usize = 64 * 1024;

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum JsonError {
    #[error("{0}")]
    NotJson(String),
    #[error("{message}: {detail}")]
    InvalidMessage { message: String, detail: String },
    #[error("holdfast: request too large: more than {0} JSON values; split it")]
    TooManyValues(usize),
}

/// An empty text or null is an empty message. Values are counted first, because one of three bytes takes hundreds.
pub fn read(text: &[u8], kind: &MessageDescriptor, values_max: usize) -> Result<DynamicMessage, JsonError> {
    // Each value takes a byte at least.
    if text.len() > values_max {
        let mut scanner = ValueScanner::default();
        scanner.end_of_value(text);
        if scanner.inner_values > values_max {
            return Err(JsonError::TooManyValues(values_max));
        }
    }
    match serde_json::Deserializer::from_slice(text).into_iter::<Value>().next() {
        None => Ok(DynamicMessage::new(kind.clone())),
        Some(Ok(value)) => message(value, kind),
        Some(Err(error)) => Err(JsonError::NotJson(error.to_string())),
    }
}

/// Finds the end of the first value in a text that grows. Reads each byte once.
#[derive(Debug, Default)]
pub struct ValueScanner {
    scanned: usize,
    /// Open braces and brackets.
    depth: usize,
    in_string: bool,
    is_escaped: bool,
    /// After a character outside of strings.
    has_started: bool,
    /// Values inside objects and arrays, and one for each of these that is empty.
    inner_values: usize,
}

impl ValueScanner {
    /// `text` must begin with that of the last call. `None` if the value is incomplete. The text before the end may
    /// still be invalid.
    pub fn end_of_value(&mut self, text: &[u8]) -> Option<usize> {
        for byte in &text[self.scanned..] {
            self.scanned += 1;
            let may_end = match byte {
                _ if self.is_escaped => {
                    self.is_escaped = false;
                    false
                }
                b'\\' if self.in_string => {
                    self.is_escaped = true;
                    false
                }
                b'"' => {
                    self.in_string = !self.in_string;
                    !self.in_string
                }
                _ if self.in_string => false,
                b'{' | b'[' => {
                    self.depth += 1;
                    self.inner_values += 1;
                    false
                }
                b',' if self.depth > 0 => {
                    self.inner_values += 1;
                    false
                }
                b'}' | b']' => {
                    self.depth = self.depth.saturating_sub(1);
                    true
                }
                _ if byte.is_ascii_whitespace() => self.has_started,
                _ => {
                    self.has_started = true;
                    false
                }
            };
            if may_end && self.depth == 0 {
                return Some(self.scanned);
            }
        }
        None
    }
}

fn message(mut value: Value, kind: &MessageDescriptor) -> Result<DynamicMessage, JsonError> {
    if value.is_null() {
        return Ok(DynamicMessage::new(kind.clone()));
    }
    drop_unknown(&mut value, kind);
    let options = DeserializeOptions::new().deny_unknown_fields(true);
    DynamicMessage::deserialize_with_options(kind.clone(), value, &options)
        .map_err(|error| JsonError::InvalidMessage { message: kind.full_name().to_owned(), detail: error.to_string() })
}

fn drop_unknown(value: &mut Value, kind: &MessageDescriptor) {
    let Value::Object(fields) = value else { return };
    fields.retain(|name, value| {
        let Some(field) = kind.get_field_by_json_name(name).or_else(|| kind.get_field_by_name(name)) else {
            return false;
        };
        if let Kind::Message(inner) = field.kind() {
            match value {
                Value::Array(items) => items.iter_mut().for_each(|item| drop_unknown(item, &inner)),
                other => drop_unknown(other, &inner),
            }
        }
        true
    });
}

/// Converts a message that a member has encoded.
pub fn write(kind: &MessageDescriptor, encoded: Bytes, text: &mut impl Write) -> io::Result<()> {
    if encoded.len() <= DECODED_BYTES_MAX {
        return write_whole(kind, encoded, text);
    }
    text.write_all(b"{")?;
    let mut separator = "";
    for field in kind.fields() {
        let mut records = records_of(&field, encoded.clone()).peekable();
        match field.kind() {
            _ if records.peek().is_none() => continue,
            Kind::Message(inner) if !field.is_map() => {
                let (open, close) = if field.is_list() { ("[", "]") } else { ("", "") };
                write!(text, r#"{separator}"{}":{open}"#, field.name())?;
                write_nested(&inner, records, text)?;
                text.write_all(close.as_bytes())?;
            }
            // The library converts a message with only this field.
            _ => {
                let mut object = Vec::new();
                write_whole(kind, records.collect::<io::Result<Vec<_>>>()?.concat().into(), &mut object)?;
                if object == b"{}" {
                    continue;
                }
                text.write_all(separator.as_bytes())?;
                text.write_all(&object[1..object.len() - 1])?;
            }
        }
        separator = ",";
    }
    text.write_all(b"}")
}

/// Each occurrence of a field in a message, with its tag.
fn records_of(field: &FieldDescriptor, encoded: Bytes) -> impl Iterator<Item = io::Result<Bytes>> {
    let (wanted, mut end) = (field.number(), 0);
    let mut next = move || {
        while end < encoded.len() {
            let (start, mut rest) = (end, &encoded[end..]);
            let (number, wire_type) = decode_key(&mut rest)?;
            skip_field(wire_type, number, &mut rest, DecodeContext::default())?;
            end = encoded.len() - rest.len();
            if number == wanted {
                return Ok(Some(encoded.slice(start..end)));
            }
        }
        Ok(None)
    };
    std::iter::from_fn(move || next().transpose())
}

/// Writes the messages in these records, separated by commas.
fn write_nested(
    kind: &MessageDescriptor,
    records: impl Iterator<Item = io::Result<Bytes>>,
    text: &mut impl Write,
) -> io::Result<()> {
    for (position, record) in records.enumerate() {
        let mut message = record?;
        decode_key(&mut message)?;
        prost::decode_length_delimiter(&mut message)?;
        text.write_all(if position == 0 { b"" } else { b"," })?;
        write(kind, message, text)?;
    }
    Ok(())
}

fn write_whole(kind: &MessageDescriptor, encoded: Bytes, text: &mut impl Write) -> io::Result<()> {
    let options = SerializeOptions::new()
        .use_proto_field_name(true)
        .stringify_64_bit_integers(true)
        .use_enum_numbers(false)
        .skip_default_fields(true);
    let message = DynamicMessage::decode(kind.clone(), encoded)?;
    Ok(message.serialize_with_options(&mut serde_json::Serializer::new(text), &options)?)
}

#[cfg(test)]
mod tests {
    use holdfast_proto::etcdserverpb::{
        CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, MemberAddRequest, RangeRequest, RangeResponse,
        ResponseHeader, StatusResponse, TxnRequest, WatchRequest, request_op, watch_request,
    };
    use holdfast_proto::mvccpb::{Event, KeyValue, event::EventType};
    use holdfast_proto::{CLIENT_DESCRIPTORS, etcdserverpb as pb};
    use prost::Message;
    use prost_reflect::DescriptorPool;

    use super::*;

    fn kind(name: &str) -> MessageDescriptor {
        DescriptorPool::decode(CLIENT_DESCRIPTORS).unwrap().get_message_by_name(name).unwrap()
    }

    fn parse<M: Message + Default>(name: &str, text: &str) -> Result<M, JsonError> {
        let dynamic = read(text.as_bytes(), &kind(&format!("etcdserverpb.{name}")), 100)?;
        Ok(M::decode(dynamic.encode_to_vec().as_slice()).unwrap())
    }

    fn show(name: &str, message: &impl Message) -> String {
        let mut text = Vec::new();
        write(&kind(name), message.encode_to_vec().into(), &mut text).unwrap();
        String::from_utf8(text).unwrap()
    }

    #[test]
    fn values_are_counted_before_they_are_parsed() {
        let operations = |count| format!(r#"{{"success":[{}]}}"#, vec!["{}"; count].join(","));
        assert_eq!(parse::<TxnRequest>("TxnRequest", &operations(49)).unwrap().success.len(), 49);
        assert_eq!(parse::<TxnRequest>("TxnRequest", &operations(50)), Err(JsonError::TooManyValues(100)));
        let in_a_string = format!(r#"{{"unknown":"{}"}}"#, "[,".repeat(100));
        assert_eq!(parse::<TxnRequest>("TxnRequest", &in_a_string), Ok(TxnRequest::default()));
    }

    #[test]
    fn field_names_are_accepted_in_both_cases() {
        let expected = RangeRequest { key: "foo".into(), range_end: "fop".into(), sort_order: 1, ..Default::default() };
        for text in [
            r#"{"key":"Zm9v","range_end":"Zm9w","sort_order":"ASCEND"}"#,
            r#"{"key":"Zm9v","rangeEnd":"Zm9w","sortOrder":1}"#,
        ] {
            assert_eq!(parse::<RangeRequest>("RangeRequest", text), Ok(expected.clone()), "{text}");
        }
        let member = parse::<MemberAddRequest>("MemberAddRequest", r#"{"peerURLs":["http://a:1"],"isLearner":true}"#);
        assert_eq!(member, Ok(MemberAddRequest { peer_ur_ls: vec!["http://a:1".to_owned()], is_learner: true }));
        let grant = parse::<LeaseGrantRequest>("LeaseGrantRequest", r#"{"TTL":5,"ID":"77"}"#);
        assert_eq!(grant, Ok(LeaseGrantRequest { ttl: 5, id: 77 }));
    }

    #[test]
    fn numbers_are_accepted_as_numbers_and_strings() {
        for text in [r#"{"revision":9007199254740993}"#, r#"{"revision":"9007199254740993"}"#] {
            let expected = CompactionRequest { revision: 9_007_199_254_740_993, physical: false };
            assert_eq!(parse::<CompactionRequest>("CompactionRequest", text), Ok(expected), "{text}");
        }
        for text in [r#"{"revision":1.5}"#, r#"{"revision":"abc"}"#, r#"{"revision":"99999999999999999999"}"#] {
            assert!(parse::<CompactionRequest>("CompactionRequest", text).is_err(), "{text}");
        }
    }

    #[test]
    fn unknown_fields_are_ignored_but_unknown_enum_values_rejected() {
        let text = r#"{"bogus":[1],"success":[{"request_delete_range":{"key":"YQ==","x":{"y":1}},"z":null}]}"#;
        let txn = parse::<TxnRequest>("TxnRequest", text).unwrap();
        let delete = DeleteRangeRequest { key: "a".into(), ..Default::default() };
        assert_eq!(txn.success[0].request, Some(request_op::Request::RequestDeleteRange(delete)));
        let wrong = parse::<RangeRequest>("RangeRequest", r#"{"key":"YQ==","sort_order":"DOWN"}"#).unwrap_err();
        assert!(wrong.to_string().contains("'DOWN'"), "{wrong}");
        let wrong = parse::<WatchRequest>("WatchRequest", r#"{"create_request":{"filters":["NOPUTS"]}}"#);
        assert!(wrong.is_err(), "{wrong:?}");
    }

    #[test]
    fn url_safe_base64_and_exponents_are_accepted() {
        let expected = RangeRequest { key: vec![0xfb, 0xff].into(), limit: 100, ..Default::default() };
        for text in [r#"{"key":"+/8","limit":1e2}"#, r#"{"key":"-_8=","limit":100.0}"#] {
            assert_eq!(parse::<RangeRequest>("RangeRequest", text), Ok(expected.clone()), "{text}");
        }
    }

    #[test]
    fn conflicting_oneof_fields_are_rejected() {
        let text = r#"{"compare":[{"key":"YQ==","version":"1","value":"YQ=="}]}"#;
        let rejected = parse::<TxnRequest>("TxnRequest", text).unwrap_err().to_string();
        assert!(rejected.contains("target_union"), "{rejected}");
    }

    #[test]
    fn empty_text_and_null_are_empty_messages() {
        for text in ["", "  ", "null", "{}", r#"{"key":null}"#, r#"{} and what follows"#] {
            assert_eq!(parse::<RangeRequest>("RangeRequest", text), Ok(RangeRequest::default()), "{text:?}");
        }
        let watch = parse::<WatchRequest>("WatchRequest", r#"{"create_request":{"filters":[]}}"#).unwrap();
        assert!(matches!(watch.request_union, Some(watch_request::RequestUnion::CreateRequest(_))));
    }

    #[test]
    fn invalid_messages_are_rejected() {
        for text in ["not json", "[]", "7", r#"{"key":7}"#, r#"{"key":"?"}"#, r#"{"key":"#, r#"{"limit":"#] {
            assert!(parse::<RangeRequest>("RangeRequest", text).is_err(), "{text}");
        }
        let deep = format!("{}{}", r#"{"success":[{"request_txn":"#.repeat(1000), "}]}".repeat(1000));
        assert!(parse::<TxnRequest>("TxnRequest", &deep).is_err(), "a stack is finite");
    }

    #[test]
    fn responses_are_encoded_like_etcd() {
        let header = ResponseHeader { cluster_id: u64::MAX, member_id: 2, revision: 3, raft_term: 4, leader_id: 5 };
        let key_value = KeyValue {
            key: "foo".into(),
            create_revision: 2,
            mod_revision: 3,
            version: 1,
            value: "b?>".into(),
            lease: 0,
        };
        let range = RangeResponse { header: Some(header), kvs: vec![key_value.clone()], more: false, count: 1 };
        assert_eq!(
            show("etcdserverpb.RangeResponse", &range),
            concat!(
                r#"{"header":{"cluster_id":"18446744073709551615","member_id":"2","revision":"3","raft_term":"4","#,
                r#""leader_id":"5"},"#,
                r#""kvs":[{"key":"Zm9v","create_revision":"2","mod_revision":"3","version":"1","value":"Yj8+"}],"#,
                r#""count":"1"}"#
            )
        );
        let status = StatusResponse { db_size: 5, raft_index: 6, is_learner: true, ..Default::default() };
        assert_eq!(show("etcdserverpb.StatusResponse", &status), r#"{"dbSize":"5","raftIndex":"6","isLearner":true}"#);
        let event = Event { r#type: EventType::Delete.into(), kv: None, prev_kv: Some(key_value) };
        assert!(show("mvccpb.Event", &event).starts_with(r#"{"type":"DELETE","prev_kv":{"key":"#));
        let hash = pb::HashKvResponse { hash: 4_000_000_000, compact_revision: -1, ..Default::default() };
        assert_eq!(show("etcdserverpb.HashKVResponse", &hash), r#"{"hash":4000000000,"compact_revision":"-1"}"#);
        // Empty messages are included.
        let nested = pb::TxnResponse { header: Some(ResponseHeader::default()), ..Default::default() };
        assert_eq!(show("etcdserverpb.TxnResponse", &nested), r#"{"header":{}}"#);
    }

    #[test]
    fn first_stream_value_is_found_once_complete() {
        let values = [r#" {"ID":1}"#, "\nnull ", r#"[{"a":"}\"]\\"},{}]"#, r#""{""#, "}", r#" {"a" : {"b": [1 , 2]}}"#];
        for value in values {
            let text = format!("{value}{{}}");
            let mut scanner = ValueScanner::default();
            for length in 0..value.len() {
                assert_eq!(scanner.end_of_value(&text.as_bytes()[..length]), None, "{}", &text[..length]);
            }
            assert_eq!(scanner.end_of_value(text.as_bytes()), Some(value.len()), "{text}");
        }
    }

    fn large_range() -> RangeResponse {
        let of_length =
            |bytes| KeyValue { key: "k".into(), value: vec![7; bytes].into(), lease: -1, ..Default::default() };
        let kvs = vec![of_length(0), KeyValue::default(), of_length(DECODED_BYTES_MAX), of_length(5)];
        RangeResponse { header: Some(ResponseHeader::default()), kvs, more: true, count: 9 }
    }

    #[test]
    fn large_messages_have_the_text_of_the_library() {
        use pb::response_op::Response::{ResponseRange, ResponseTxn};
        let txn_of = |response| pb::TxnResponse {
            responses: vec![pb::ResponseOp { response: Some(response) }; 2],
            ..Default::default()
        };
        let event = Event { r#type: EventType::Delete.into(), kv: None, prev_kv: Some(large_range().kvs.remove(2)) };
        let watch = pb::WatchResponse { events: vec![event], cancel_reason: "\"}".into(), ..Default::default() };
        let lease = pb::LeaseTimeToLiveResponse { id: 1, keys: vec!["key".into(); 20_000], ..Default::default() };
        let (more_is_false, unknown_field) = (vec![0x18, 0], vec![0x78, 1]);
        for (name, encoded) in [
            ("RangeResponse", [large_range().encode_to_vec(), more_is_false, unknown_field].concat()),
            ("TxnResponse", txn_of(ResponseTxn(txn_of(ResponseRange(large_range())))).encode_to_vec()),
            ("WatchResponse", watch.encode_to_vec()),
            ("LeaseTimeToLiveResponse", lease.encode_to_vec()),
        ] {
            assert!(encoded.len() > DECODED_BYTES_MAX);
            let (kind, mut whole, mut in_parts) = (kind(&format!("etcdserverpb.{name}")), Vec::new(), Vec::new());
            write_whole(&kind, encoded.clone().into(), &mut whole).unwrap();
            write(&kind, encoded.clone().into(), &mut in_parts).unwrap();
            assert!(in_parts == whole, "{name}");
            write(&kind, Bytes::copy_from_slice(&encoded[..encoded.len() - 1]), &mut Vec::new()).unwrap_err();
        }
    }

    #[test]
    fn keys_of_a_large_range_are_decoded_one_by_one() {
        let (invalid_key, mut text) = (vec![0x12, 1, 0], Vec::new());
        let encoded = [large_range().encode_to_vec(), invalid_key].concat();
        write(&kind("etcdserverpb.RangeResponse"), encoded.into(), &mut text).unwrap_err();
        assert!(text.len() > DECODED_BYTES_MAX, "the keys before it were written");
    }
}

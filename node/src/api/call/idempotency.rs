//! Parses idempotency keys from metadata. `state/idempotency/` stores the outcomes.

use std::sync::OnceLock;

use bytes::Bytes;
use holdfast_proto::log::{Guard, Idempotency, Replay};
use holdfast_proto::metadata::{
    IDEMPOTENCY_KEY, IDEMPOTENCY_KEY_BYTES_MAX, IDEMPOTENCY_TTL, IDEMPOTENCY_TTL_S, IDEMPOTENCY_TTL_S_MAX,
    IDEMPOTENCY_UNANSWERED,
};
use prost::Message;
use sha2::{Digest as _, Sha256};
use tonic::Status;
use tonic::metadata::MetadataMap;

use super::options::{invalid, number};

const DIGEST_BYTES: usize = 16;

/// The key of one call.
#[derive(Debug)]
pub struct KeyedCall {
    /// Without the digest.
    key: Idempotency,
    /// Of the request as the client sent it, before the server chose a lease ID.
    request_hasher: Sha256,
    /// Set if the outcome came from a record.
    pub replay: OnceLock<Replay>,
}

impl KeyedCall {
    /// `None` if the call has no key.
    pub fn parse(metadata: &MetadataMap, method: &str, request: &impl Message) -> Result<Option<Self>, Status> {
        let Some(text) = metadata.get(IDEMPOTENCY_KEY) else { return Ok(None) };
        let key = parse_key(text.as_encoded_bytes(), metadata)?;
        let request_hasher = Sha256::new_with_prefix(method).chain_update(request.encode_length_delimited_to_vec());
        Ok(Some(Self { key, request_hasher, replay: OnceLock::new() }))
    }

    /// For the command. The guard may be metadata, and is part of the request all the same.
    pub fn to_wire(&self, guard: Option<&Guard>) -> Idempotency {
        let digest = self.request_hasher.clone().chain_update(guard.map(Message::encode_to_vec).unwrap_or_default());
        Idempotency { request_digest: Bytes::copy_from_slice(&digest.finalize()[..DIGEST_BYTES]), ..self.key.clone() }
    }
}

fn parse_key(text: &[u8], metadata: &MetadataMap) -> Result<Idempotency, Status> {
    if text.is_empty() || text.len() > IDEMPOTENCY_KEY_BYTES_MAX || metadata.get_all(IDEMPOTENCY_KEY).iter().count() > 1
    {
        return Err(invalid(IDEMPOTENCY_KEY, &format!("one value of 1 to {IDEMPOTENCY_KEY_BYTES_MAX} bytes")));
    }
    let ttl_s = number(metadata, IDEMPOTENCY_TTL, 1..=u64::from(IDEMPOTENCY_TTL_S_MAX))?;
    let ttl_s = ttl_s.map_or(IDEMPOTENCY_TTL_S, |ttl_s| ttl_s as u32);
    let Some(unanswered) = number(metadata, IDEMPOTENCY_UNANSWERED, 1..=u64::MAX / 2)? else {
        return Ok(Idempotency { key: Bytes::copy_from_slice(text), ttl_s, ..Idempotency::default() });
    };
    let parts = std::str::from_utf8(text).ok().and_then(|text| text.rsplit_once('/'));
    match parts.and_then(|(session, number)| Some((session, number.parse::<u64>().ok()?))) {
        Some((session, number)) if (unanswered..=u64::MAX / 2).contains(&number) => {
            let key = Bytes::copy_from_slice(session.as_bytes());
            // All clients share the space for sessions, so none may keep it longer.
            Ok(Idempotency { key, number, unanswered, ttl_s: ttl_s.min(IDEMPOTENCY_TTL_S), ..Idempotency::default() })
        }
        Some(_) | None => Err(invalid(
            IDEMPOTENCY_KEY,
            &format!("<session>/<number>, with a number from {IDEMPOTENCY_UNANSWERED} on"),
        )),
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::etcdserverpb::PutRequest;

    use super::*;

    fn parse(pairs: &[(&'static str, &str)], method: &str, key: &'static str) -> Result<Idempotency, Status> {
        let mut metadata = MetadataMap::new();
        pairs.iter().for_each(|(name, value)| _ = metadata.append(*name, value.parse().unwrap()));
        let request = PutRequest { key: key.into(), ..PutRequest::default() };
        Ok(KeyedCall::parse(&metadata, method, &request)?.unwrap().to_wire(None))
    }

    #[test]
    fn only_a_key_with_an_unanswered_number_belongs_to_a_session() {
        let fields = |pairs: &[_]| parse(pairs, "Put", "k").map(|key| (key.key, key.number, key.unanswered, key.ttl_s));
        assert_eq!(fields(&[(IDEMPOTENCY_KEY, "order/17")]).unwrap(), ("order/17".into(), 0, 0, 900));
        assert_eq!(fields(&[(IDEMPOTENCY_KEY, "a"), (IDEMPOTENCY_TTL, "86400")]).unwrap(), ("a".into(), 0, 0, 86400));
        let of_session =
            fields(&[(IDEMPOTENCY_KEY, "a/b/17"), (IDEMPOTENCY_UNANSWERED, "5"), (IDEMPOTENCY_TTL, "901")]);
        assert_eq!(of_session.unwrap(), ("a/b".into(), 17, 5, 900));
    }

    #[test]
    fn invalid_keys_are_rejected() {
        let long = "k".repeat(IDEMPOTENCY_KEY_BYTES_MAX + 1);
        let invalid: [&[_]; 8] = [
            &[(IDEMPOTENCY_KEY, "")],
            &[(IDEMPOTENCY_KEY, &long)],
            &[(IDEMPOTENCY_KEY, "a"), (IDEMPOTENCY_KEY, "b")],
            &[(IDEMPOTENCY_KEY, "a"), (IDEMPOTENCY_TTL, "86401")],
            &[(IDEMPOTENCY_KEY, "a"), (IDEMPOTENCY_TTL, "15m")],
            &[(IDEMPOTENCY_KEY, "a"), (IDEMPOTENCY_UNANSWERED, "1")],
            &[(IDEMPOTENCY_KEY, "a/4"), (IDEMPOTENCY_UNANSWERED, "5")],
            &[(IDEMPOTENCY_KEY, "a/0"), (IDEMPOTENCY_UNANSWERED, "0")],
        ];
        for pairs in invalid {
            assert_eq!(parse(pairs, "Put", "k").unwrap_err().code(), tonic::Code::InvalidArgument, "{pairs:?}");
        }
    }

    #[test]
    fn digest_covers_method_and_request() {
        let digest = |method, key| parse(&[(IDEMPOTENCY_KEY, "a")], method, key).unwrap().request_digest;
        assert_eq!(digest("Put", "k"), digest("Put", "k"));
        assert!(digest("Put", "k") != digest("Put", "l") && digest("Put", "k") != digest("DeleteRange", "k"));
    }
}

//! How far a `RangeStream` has got, so that another member can send the rest at the same revision. Pure.

use bytes::Bytes;
use holdfast_proto::etcdserverpb::{RangeRequest, RangeResponse};

pub(crate) struct RangePosition {
    request: RangeRequest,
    /// The revision that the agent has chosen for a request without one. Only the last chunk would name it.
    pinned: Option<i64>,
    last_key: Option<Bytes>,
    delivered: i64,
}

impl RangePosition {
    pub(crate) fn new(request: RangeRequest) -> Self {
        Self { request, pinned: None, last_key: None, delivered: 0 }
    }

    /// A read whose header has the revision for [`pin`](Self::pin). `None` if the revision cannot change any more.
    pub(crate) fn pinning_read(&self) -> Option<RangeRequest> {
        let RangeRequest { key, serializable, revision, .. } = self.request.clone();
        let read = RangeRequest { key, serializable, count_only: true, ..RangeRequest::default() };
        (revision <= 0 && self.delivered == 0).then_some(read)
    }

    pub(crate) fn pin(&mut self, revision: i64) {
        self.pinned = Some(revision);
    }

    pub(crate) fn is_pinned(&self) -> bool {
        self.pinned.is_some()
    }

    /// The request for the keys that were not delivered.
    pub(crate) fn remainder(&self) -> RangeRequest {
        let mut request = self.request.clone();
        request.revision = self.pinned.unwrap_or(request.revision);
        if let Some(last_key) = &self.last_key {
            request.key = [last_key.as_ref(), &[0]].concat().into();
            if request.range_end.is_empty() {
                // The only key was delivered, so the rest is an empty range.
                request.range_end = request.key.clone();
            }
            request.limit = (request.limit - self.delivered).max(0);
            request.count_only = self.is_limit_reached();
        }
        request
    }

    fn is_limit_reached(&self) -> bool {
        (1..=self.delivered).contains(&self.request.limit)
    }

    /// Turns a chunk of `remainder`, which skips `skipped` keys, into one of the whole range.
    pub(crate) fn deliver(&mut self, chunk: &mut RangeResponse, skipped: i64) {
        if let Some(header) = &mut chunk.header {
            header.revision = self.pinned.unwrap_or(header.revision);
            chunk.count += skipped;
            chunk.more |= self.is_limit_reached() && chunk.count > self.delivered;
        }
        self.last_key = chunk.kvs.last().map(|kv| Bytes::copy_from_slice(&kv.key)).or(self.last_key.take());
        self.delivered += chunk.kvs.len() as i64;
    }

    /// The number of keys that [`remainder`](Self::remainder) skips.
    pub(crate) fn delivered(&self) -> i64 {
        self.delivered
    }
}

#[cfg(test)]
mod tests {
    use holdfast_proto::etcdserverpb::ResponseHeader;
    use holdfast_proto::mvccpb::KeyValue;

    use super::*;

    fn chunk(keys: &[&'static str]) -> RangeResponse {
        let kvs = keys.iter().map(|&key| KeyValue { key: key.into(), ..KeyValue::default() }).collect();
        RangeResponse { kvs, ..RangeResponse::default() }
    }

    fn after_two_keys(limit: i64) -> RangePosition {
        let mut position =
            RangePosition::new(RangeRequest { key: "a".into(), range_end: "z".into(), limit, ..Default::default() });
        assert!(position.pinning_read().is_some());
        position.pin(7);
        position.deliver(&mut chunk(&["a", "b"]), 0);
        assert!(position.pinning_read().is_none());
        position
    }

    fn finish(mut position: RangePosition, keys: &[&'static str], count: i64) -> (i64, i64, bool) {
        let header = Some(ResponseHeader { revision: 9, ..ResponseHeader::default() });
        let mut last = RangeResponse { header, count, ..chunk(keys) };
        position.deliver(&mut last, 2);
        (last.header.unwrap().revision, last.count, last.more)
    }

    #[test]
    fn rest_is_read_after_the_last_key_at_the_same_revision() {
        for (limit, rest) in [(0, 0), (5, 3)] {
            let position = after_two_keys(limit);
            let remainder = position.remainder();
            assert_eq!((remainder.key, remainder.revision, remainder.limit), ("b\0".into(), 7, rest));
            assert_eq!(finish(position, &["c"], 1), (7, 3, false));
        }
    }

    #[test]
    fn rest_is_only_counted_once_the_limit_is_reached() {
        assert!(after_two_keys(2).remainder().count_only);
        assert_eq!(finish(after_two_keys(2), &[], 4), (7, 6, true));
        assert_eq!(finish(after_two_keys(2), &[], 0), (7, 2, false));
    }
}

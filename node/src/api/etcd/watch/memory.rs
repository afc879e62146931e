//! Estimates the memory of a client's watch stream, for the share of calls.
//!
//! Watchers are counted from requests and responses. So they count on an upstream too, which does not know the
//! connection of their client.

use std::collections::{BTreeMap, VecDeque};

use holdfast_base::memory::Reservation;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion::CreateRequest;
use holdfast_proto::etcdserverpb::{WatchRequest, WatchResponse};
use prost::Message as _;

/// The state of a watcher, and its entries in the indexes of the hub and the stream.
const WATCHER_BYTES: usize = 1024;
/// One in the hub, and one for permission checks.
const KEY_COPIES: usize = 2;

#[derive(Default)]
pub(super) struct WatcherMemory {
    /// Bytes for each create request without a reply. Replies have the same order.
    requested: VecDeque<usize>,
    by_id: BTreeMap<i64, usize>,
    /// The sum of both.
    bytes: usize,
    counted: Reservation,
}

impl WatcherMemory {
    pub fn new(counted: Reservation) -> Self {
        Self { counted, ..Self::default() }
    }

    pub fn record_request(&mut self, request: &WatchRequest) {
        if let Some(CreateRequest(create)) = &request.request_union {
            let bytes = WATCHER_BYTES + KEY_COPIES * (create.key.len() + create.range_end.len());
            self.requested.push_back(bytes);
            self.bytes += bytes;
            self.counted.set(self.bytes);
        }
    }

    /// A rejection is both `created` and `canceled`.
    pub fn record_response(&mut self, response: &WatchResponse) {
        if response.created {
            *self.by_id.entry(response.watch_id).or_default() += self.requested.pop_front().unwrap_or(0);
        }
        if response.canceled {
            self.bytes -= self.by_id.remove(&response.watch_id).unwrap_or(0);
            self.counted.set(self.bytes);
        }
    }
}

/// The memory of a response that is not encoded yet.
pub(super) fn response_bytes(response: &WatchResponse) -> usize {
    size_of_val(response) + size_of_val(&*response.events) + response.encoded_len()
}

#[cfg(test)]
mod tests {
    use holdfast_proto::etcdserverpb::WatchCreateRequest;

    use super::*;

    #[test]
    fn watcher_counts_from_its_request_until_it_is_rejected_or_canceled() {
        let mut memory = WatcherMemory::default();
        for key in ["a", "bb", "cccc"] {
            let create = WatchCreateRequest { key: key.into(), ..WatchCreateRequest::default() };
            memory.record_request(&WatchRequest { request_union: Some(CreateRequest(create)) });
        }
        let responses = [(0, true, false), (-1, true, true), (1, true, false), (0, false, true), (0, false, true)];
        let watchers_and_key_bytes = responses.map(|(watch_id, created, canceled)| {
            memory.record_response(&WatchResponse { watch_id, created, canceled, ..WatchResponse::default() });
            (memory.bytes / WATCHER_BYTES, memory.bytes % WATCHER_BYTES / KEY_COPIES)
        });
        assert_eq!(watchers_and_key_bytes, [(3, 7), (2, 5), (2, 5), (1, 4), (1, 4)]);
    }
}

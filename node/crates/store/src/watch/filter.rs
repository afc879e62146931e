//! Key range and event types of a watcher.

use bytes::Bytes;
use holdfast_base::types::KeyRange;
use holdfast_proto::etcdserverpb::WatchCreateRequest;
use holdfast_proto::etcdserverpb::watch_create_request::FilterType;

use crate::mvcc::EventKind;

/// The key range of a watch request. The permission check must use it too: parsing twice is how a watch on one key
/// became one on all following keys (the class of CVE-2026-33343).
pub fn watched_range(request: &WatchCreateRequest) -> KeyRange {
    // The lowest key is a single zero byte in requests.
    let key: &[u8] = if request.key.is_empty() { b"\0" } else { &request.key };
    // Copied, because a watcher would otherwise keep the whole buffer in which its request arrived.
    KeyRange::from_wire(Bytes::copy_from_slice(key), Bytes::copy_from_slice(&request.range_end))
}

/// Event types left after the request's filters.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum EventTypes {
    All,
    Puts,
    Deletes,
    /// Only progress notices.
    Nothing,
}

impl EventTypes {
    /// As in etcd, unknown filters are ignored.
    pub fn after_filters(filters: &[i32]) -> EventTypes {
        let has = |filter: FilterType| filters.contains(&(filter as i32));
        match (has(FilterType::Noput), has(FilterType::Nodelete)) {
            (false, false) => EventTypes::All,
            (false, true) => EventTypes::Puts,
            (true, false) => EventTypes::Deletes,
            (true, true) => EventTypes::Nothing,
        }
    }

    pub fn to_filters(self) -> Vec<i32> {
        let filters = [(EventKind::Put, FilterType::Noput), (EventKind::Delete, FilterType::Nodelete)];
        filters.into_iter().filter(|(kind, _)| !self.include(*kind)).map(|(_, filter)| filter as i32).collect()
    }

    pub fn include(self, kind: EventKind) -> bool {
        match self {
            EventTypes::All => true,
            EventTypes::Puts => kind == EventKind::Put,
            EventTypes::Deletes => kind == EventKind::Delete,
            EventTypes::Nothing => false,
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct WatchFilter {
    pub range: KeyRange,
    pub event_types: EventTypes,
}

impl WatchFilter {
    pub fn of(request: &WatchCreateRequest) -> Self {
        Self { range: watched_range(request), event_types: EventTypes::after_filters(&request.filters) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_does_not_keep_the_buffer_of_its_request() {
        let buffer = Bytes::from(vec![b'k'; 8192]);
        let _range = watched_range(&WatchCreateRequest {
            key: buffer.slice(..1),
            range_end: buffer.slice(..2),
            ..Default::default()
        });
        assert!(buffer.is_unique());
    }
}

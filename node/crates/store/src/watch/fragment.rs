//! Splits large responses, for clients that support it.

use holdfast_proto::etcdserverpb::WatchResponse;
use prost::Message;

/// Maximum encoded size of a header, as the sender fills in most fields later.
const HEADER_BYTES_MAX: usize = 54;

/// Splits `response` into messages smaller than `bytes_max`. A larger event gets a message of its own.
pub(super) fn fragments(response: WatchResponse, bytes_max: usize) -> Vec<WatchResponse> {
    let header_bytes = response.header.as_ref().map_or(0, |header| header.encoded_len());
    let whole_bytes = response.encoded_len() - header_bytes + HEADER_BYTES_MAX;
    if whole_bytes < bytes_max || response.events.len() < 2 {
        return vec![response];
    }
    let WatchResponse { events, .. } = response;
    let empty = WatchResponse { fragment: true, events: Vec::new(), ..response };
    let empty_bytes = empty.encoded_len() - header_bytes + HEADER_BYTES_MAX;

    let mut cut = vec![empty.clone()];
    let mut bytes = empty_bytes;
    for event in events {
        let length = event.encoded_len();
        let event_bytes = 1 + prost::length_delimiter_len(length) + length;
        let last = cut.last_mut().expect("there is always one");
        if last.events.is_empty() || bytes + event_bytes < bytes_max {
            bytes += event_bytes;
            last.events.push(event);
        } else {
            bytes = empty_bytes + event_bytes;
            cut.push(WatchResponse { events: vec![event], ..empty.clone() });
        }
    }
    cut.last_mut().expect("there is always one").fragment = false;
    cut
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use holdfast_proto::etcdserverpb::ResponseHeader;
    use holdfast_proto::mvccpb::{Event, KeyValue};

    use super::*;

    fn response(value_bytes: &[usize]) -> WatchResponse {
        let event = |length: &usize| Event {
            kv: Some(KeyValue { value: Bytes::from(vec![b'v'; *length]), ..KeyValue::default() }),
            ..Event::default()
        };
        let header = Some(ResponseHeader { revision: 7, ..ResponseHeader::default() });
        WatchResponse { header, watch_id: 3, events: value_bytes.iter().map(event).collect(), ..Default::default() }
    }

    fn filled(mut response: WatchResponse) -> WatchResponse {
        let id = u64::MAX;
        response.header = Some(ResponseHeader {
            cluster_id: id,
            member_id: id,
            revision: i64::MAX,
            raft_term: u64::MAX,
            leader_id: id,
        });
        response
    }

    #[test]
    fn fragments_fit_the_limit_and_lose_no_events() {
        for bytes_max in 60..400 {
            let whole = response(&[100, 1, 0, 50, 128, 127, 30, 300, 5, 5]);
            let cut = fragments(whole.clone(), bytes_max);
            let rejoined: Vec<Event> = cut.iter().flat_map(|part| part.events.clone()).collect();
            assert_eq!(rejoined, whole.events, "{bytes_max}");
            for (at, part) in cut.iter().enumerate() {
                assert_eq!(part.fragment, at + 1 < cut.len(), "{bytes_max}");
                assert_eq!((part.watch_id, &part.header), (3, &whole.header));
                let fits = filled(part.clone()).encoded_len() < bytes_max;
                assert!(fits || part.events.len() == 1, "{bytes_max}: {}", filled(part.clone()).encoded_len());
            }
        }
    }

    #[test]
    fn header_size_limit_is_that_of_a_full_header() {
        let full = filled(response(&[])).header.expect("it was filled");
        assert_eq!(full.encoded_len(), HEADER_BYTES_MAX);
    }

    #[test]
    fn response_within_the_limit_is_not_split() {
        assert_eq!(fragments(response(&[10, 10]), 1000), vec![response(&[10, 10])]);
    }
}

//! Moves a stream to another hub, such as that of another member.

use std::time::Duration;

use holdfast_base::env::mutant_active;
use holdfast_base::types::Revision;
use holdfast_proto::etcdserverpb::WatchCreateRequest;
use holdfast_proto::peer::{WatchPosition, watch_position};

use super::hub::WatchClient;
use super::response::{FragmentLimit, PrevKvOption};
use super::stream::{WatchStream, Watcher};
use super::watch_id::WatchId;

impl WatchStream {
    /// Where each watcher continues after the responses returned so far. The callers are left empty.
    pub fn position(&self) -> WatchPosition {
        // Read first: the queues are complete up to this revision.
        let published = self.hub.published();
        let watchers = self.watchers.iter().map(|(id, watcher)| watch_position::Watcher {
            request: Some(watcher.to_request(*id, self.queues.next_revision(*id, published))),
            caller: None,
        });
        WatchPosition {
            watchers: watchers.collect(),
            next_watch_id: self.next_id.0,
            newest_sent: self.newest_sent.0,
            is_progress_requested: self.progress_request.is_some(),
        }
    }

    /// Replaces all watchers by those of `position`, without responses. This hub may be behind or ahead of it.
    pub fn resume(&mut self, position: &WatchPosition, now: Duration) {
        self.clear();
        for request in position.watchers.iter().filter_map(|watcher| watcher.request.as_ref()) {
            let (id, mut from) = (WatchId(request.watch_id), Revision(request.start_revision));
            if mutant_active!(WatchGapAtMove) {
                from = from.max(self.hub.published().next());
            }
            if !self.watchers.contains_key(&id) {
                self.insert(id, request, from, now);
            }
        }
        self.next_id = WatchId(position.next_watch_id);
        self.record_sent(Revision(position.newest_sent));
        if position.is_progress_requested {
            self.request_progress();
        }
    }

    /// For [`super::WatchHub::lagging`]. Only the first call counts.
    pub fn set_client(&self, client: WatchClient) {
        self.queues.client.get_or_init(|| client);
    }

    /// Removes all watchers, without responses.
    pub fn clear(&mut self) {
        while let Some(id) = self.watchers.keys().next().copied() {
            self.remove(id);
        }
        (self.history, self.progress_request) = (None, None);
    }
}

impl Watcher {
    fn to_request(&self, id: WatchId, from: Revision) -> WatchCreateRequest {
        let filter = &self.subscription.filter;
        let (key, range_end) = filter.range.clone().into_wire();
        WatchCreateRequest {
            key,
            range_end,
            start_revision: from.0,
            progress_notify: self.progress_timer.is_some(),
            filters: filter.event_types.to_filters(),
            prev_kv: matches!(self.prev_kv, PrevKvOption::Attach),
            watch_id: id.0,
            fragment: matches!(self.fragment_limit, FragmentLimit::At { .. }),
        }
    }
}

//! The position of a watch: what was delivered, and where to resume. Pure: responses in, steps out.

use holdfast_proto::etcdserverpb::{ResponseHeader, WatchResponse};
use holdfast_proto::mvccpb::Event;
use holdfast_proto::reason::{Cause, Reason};

use super::Update;
use crate::Error;

/// The watch ID of progress responses that cover all watches of a stream.
pub(super) const BROADCAST_WATCH_ID: i64 = -1;

/// How the watch reacts to a response.
#[derive(Debug)]
pub(crate) enum Step {
    Created,
    Deliver(Update),
    /// Nothing to do until the next response.
    Wait,
    /// The server ended the watch, but it can resume on another endpoint or later.
    Reopen(String),
    End(Error),
}

/// The position of one watch in the history.
#[derive(Debug)]
pub(super) struct WatchPosition {
    /// The first revision not delivered yet. `None` for a watch from now on, until a server has created it.
    next: Option<i64>,
    /// Events of a revision that is not complete yet.
    incomplete: Vec<Event>,
}

impl WatchPosition {
    /// `start_revision` as in the protocol: 0 means from now on.
    pub(super) fn new(start_revision: i64) -> Self {
        Self { next: (start_revision != 0).then_some(start_revision), incomplete: Vec::new() }
    }

    pub(super) fn next_revision(&self) -> Option<i64> {
        self.next
    }

    pub(super) fn is_between_revisions(&self) -> bool {
        self.incomplete.is_empty()
    }

    /// Drops the incomplete revision; the next session sends it again from its start.
    pub(super) fn discard_incomplete(&mut self) {
        self.incomplete.clear();
    }

    pub(super) fn handle_response(&mut self, response: WatchResponse) -> Step {
        if response.canceled {
            return canceled(&response);
        }
        let header = response.header.unwrap_or_default();
        if response.created {
            // Fixes "now" to a revision, so that a later session resumes there instead of at its own present.
            self.next.get_or_insert(header.revision + 1);
            return Step::Created;
        }
        if response.events.is_empty() && !response.fragment {
            return self.progress(header, response.watch_id);
        }
        self.incomplete.extend(response.events);
        let complete = if response.fragment { self.complete_event_count() } else { self.incomplete.len() };
        let events: Vec<Event> = self.incomplete.drain(..complete).collect();
        self.deliver(header, events)
    }

    fn progress(&mut self, header: ResponseHeader, watch_id: i64) -> Step {
        // A progress response for the whole stream can overtake events (etcd #15220), so it does not move the position.
        if watch_id != BROADCAST_WATCH_ID {
            let next = self.next.unwrap_or_default();
            self.next = Some(next.max(header.revision + 1));
        }
        Step::Deliver(Update::Progress { header })
    }

    /// Number of held events that belong to complete revisions: all but those of the last revision.
    fn complete_event_count(&self) -> usize {
        let last = self.incomplete.last().map(revision_of);
        self.incomplete.iter().take_while(|event| Some(revision_of(event)) != last).count()
    }

    fn deliver(&mut self, header: ResponseHeader, mut events: Vec<Event>) -> Step {
        let next = self.next.unwrap_or_default();
        let received = events.len();
        events.retain(|event| revision_of(event) >= next);
        if events.len() < received {
            tracing::warn!(next, count = received - events.len(), "duplicate watch events dropped");
        }
        let Some(last) = events.last().map(revision_of) else { return Step::Wait };
        self.next = Some(last + 1);
        Step::Deliver(Update::Events { header, events })
    }
}

pub(crate) fn canceled(response: &WatchResponse) -> Step {
    let reason = &response.cancel_reason;
    if response.compact_revision > 0 {
        return Step::End(Error::Compacted { compact_revision: response.compact_revision });
    }
    if let Some(overload) = Reason::TooManyRequests.quote_in(reason) {
        // Without the code in front, so that it counts as overload and not as a failure of the endpoint.
        return Step::Reopen(overload.to_owned());
    }
    let passing = [Reason::NoLeader, Reason::Stopped, Reason::LeaderChanged].map(Cause::Error);
    if passing.iter().any(|cause| cause.is_in(reason)) || reason.is_empty() {
        return Step::Reopen(if reason.is_empty() { "canceled without a reason".into() } else { reason.clone() });
    }
    Step::End(Error::WatchCanceled { reason: reason.clone() })
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

#[cfg(test)]
mod tests {
    use holdfast_proto::mvccpb::KeyValue;

    use super::*;

    fn header(revision: i64) -> Option<ResponseHeader> {
        Some(ResponseHeader { revision, ..Default::default() })
    }

    fn created(revision: i64) -> WatchResponse {
        WatchResponse { header: header(revision), created: true, ..Default::default() }
    }

    fn events(revisions: &[i64]) -> WatchResponse {
        let event = |&mod_revision: &i64| Event {
            kv: Some(KeyValue { mod_revision, ..Default::default() }),
            ..Default::default()
        };
        WatchResponse { header: header(100), events: revisions.iter().map(event).collect(), ..Default::default() }
    }

    fn fragment(revisions: &[i64]) -> WatchResponse {
        WatchResponse { fragment: true, ..events(revisions) }
    }

    /// Revisions delivered by a response.
    fn take(position: &mut WatchPosition, response: WatchResponse) -> Vec<i64> {
        match position.handle_response(response) {
            Step::Deliver(Update::Events { events, .. }) => events.iter().map(revision_of).collect(),
            Step::Wait => Vec::new(),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn watch_from_now_keeps_first_server_revision() {
        let mut position = WatchPosition::new(0);
        assert_eq!(position.next_revision(), None);
        assert!(matches!(position.handle_response(created(7)), Step::Created));
        assert_eq!(position.next_revision(), Some(8));
        // Nothing was delivered, the connection broke, the store advanced to 20: the watch still begins at 8.
        position.discard_incomplete();
        assert!(matches!(position.handle_response(created(20)), Step::Created));
        assert_eq!(position.next_revision(), Some(8));
    }

    #[test]
    fn watch_resumes_after_last_event_not_header_revision() {
        let mut position = WatchPosition::new(3);
        assert_eq!(take(&mut position, events(&[3, 3, 5])), [3, 3, 5]);
        assert_eq!(position.next_revision(), Some(6), "the header had revision 100");
    }

    #[test]
    fn duplicate_events_are_dropped() {
        let mut position = WatchPosition::new(3);
        take(&mut position, events(&[3, 4]));
        assert_eq!(take(&mut position, events(&[3, 4, 5])), [5]);
        assert_eq!(take(&mut position, events(&[5])), [] as [i64; 0]);
        assert_eq!(position.next_revision(), Some(6));
    }

    #[test]
    fn fragmented_revision_is_delivered_atomically() {
        let mut position = WatchPosition::new(3);
        assert_eq!(take(&mut position, fragment(&[3, 4, 4])), [3], "of 4, more may follow");
        assert_eq!(position.next_revision(), Some(4));
        assert_eq!(take(&mut position, fragment(&[4])), [] as [i64; 0]);
        assert_eq!(take(&mut position, events(&[4, 5])), [4, 4, 4, 4, 5]);
        assert_eq!(position.next_revision(), Some(6));
    }

    #[test]
    fn disconnect_between_fragments_rereads_whole_revision() {
        let mut position = WatchPosition::new(3);
        assert_eq!(take(&mut position, fragment(&[3, 4])), [3]);
        position.discard_incomplete();
        assert_eq!(position.next_revision(), Some(4));
        assert_eq!(take(&mut position, fragment(&[4])), [] as [i64; 0]);
        assert_eq!(take(&mut position, events(&[4])), [4, 4]);
    }

    #[test]
    fn progress_advances_position_unless_broadcast() {
        let mut position = WatchPosition::new(50);
        let progress = |revision, watch_id| WatchResponse { header: header(revision), watch_id, ..Default::default() };
        assert!(matches!(position.handle_response(progress(10, 0)), Step::Deliver(Update::Progress { .. })));
        assert_eq!(position.next_revision(), Some(50), "a watch of the future waits for it");
        position.handle_response(progress(60, 0));
        assert_eq!(position.next_revision(), Some(61));
        position.handle_response(progress(90, BROADCAST_WATCH_ID));
        assert_eq!(position.next_revision(), Some(61));
    }

    #[test]
    fn cancellation_decides_between_reopen_and_error() {
        let canceled = |compact_revision, reason: &str| {
            let mut position = WatchPosition::new(1);
            position.handle_response(WatchResponse {
                canceled: true,
                compact_revision,
                cancel_reason: reason.into(),
                ..Default::default()
            })
        };
        assert!(matches!(canceled(9, ""), Step::End(Error::Compacted { compact_revision: 9 })));
        assert!(matches!(canceled(0, "etcdserver: permission denied"), Step::End(Error::WatchCanceled { .. })));
        assert!(matches!(canceled(0, "etcdserver: no leader"), Step::Reopen(_)));
        assert!(matches!(canceled(0, ""), Step::Reopen(_)));
    }
}

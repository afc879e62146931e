//! The watches of a stream over changes of the member, as short transcripts.

use holdfast_client::Reason;
use holdfast_client::relay::RevisionFloor;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{
    ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use holdfast_proto::mvccpb::{Event, KeyValue};

use super::watchers::{STREAM_ID, Watchers};
use crate::AgentOptions;
use crate::limits::Limits;

struct Stream {
    watchers: Watchers,
    floor: RevisionFloor,
}

impl Stream {
    fn new(watches_max: usize) -> Self {
        let limits = Limits::new(&AgentOptions { watches_max, ..AgentOptions::default() });
        Self { watchers: Watchers::new(limits), floor: RevisionFloor::default() }
    }

    /// With the watch 0, from revision 11.
    fn with_one_watch() -> Self {
        let mut stream = Self::new(10);
        stream.create(0, 0);
        assert_eq!(stream.receive([created(0, 10)]), ["0 created @10"]);
        stream
    }

    fn request(&mut self, request: RequestUnion) {
        self.watchers.handle_request(WatchRequest { request_union: Some(request) }, self.floor);
    }

    fn create(&mut self, watch_id: i64, start_revision: i64) {
        self.request(RequestUnion::CreateRequest(WatchCreateRequest {
            watch_id,
            start_revision,
            ..Default::default()
        }));
    }

    fn cancel(&mut self, watch_id: i64) {
        self.request(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }));
    }

    fn request_progress(&mut self) {
        self.request(RequestUnion::ProgressRequest(WatchProgressRequest {}));
    }

    /// What the next member gets.
    fn fail_over(&mut self) -> Vec<String> {
        self.watchers.restart();
        let describe = |request: WatchRequest| match request.request_union.unwrap() {
            RequestUnion::CreateRequest(create) => format!("{} from {}", create.watch_id, create.start_revision),
            RequestUnion::CancelRequest(cancel) => format!("cancel {}", cancel.watch_id),
            RequestUnion::ProgressRequest(_) => "progress".to_owned(),
        };
        self.watchers.to_member.drain(..).map(describe).collect()
    }

    /// What the application has got after these responses.
    fn receive(&mut self, responses: impl IntoIterator<Item = WatchResponse>) -> Vec<String> {
        responses.into_iter().for_each(|response| self.watchers.handle_response(response).unwrap());
        let describe = |response: WatchResponse| {
            let revisions: Vec<_> = response.events.iter().map(|it| it.kv.as_ref().unwrap().mod_revision).collect();
            let what = match (response.created, response.canceled) {
                (true, true) => "rejected".to_owned(),
                (false, true) => "canceled".to_owned(),
                (true, false) => format!("created @{}", response.header.unwrap().revision),
                _ if revisions.is_empty() => format!("progress @{}", response.header.unwrap().revision),
                _ => format!("{revisions:?}{}", if response.fragment { " and more" } else { "" }),
            };
            format!("{} {what}", response.watch_id)
        };
        self.watchers.to_caller.drain(..).map(describe).collect()
    }
}

const NOTHING: [&str; 0] = [];

fn progress(watch_id: i64, revision: i64) -> WatchResponse {
    let header = Some(ResponseHeader { revision, ..ResponseHeader::default() });
    WatchResponse { header, watch_id, ..WatchResponse::default() }
}

fn created(watch_id: i64, revision: i64) -> WatchResponse {
    WatchResponse { created: true, ..progress(watch_id, revision) }
}

fn canceled(watch_id: i64, reason: &str) -> WatchResponse {
    WatchResponse { canceled: true, cancel_reason: reason.to_owned(), ..progress(watch_id, 1) }
}

fn rejected(reason: Reason) -> WatchResponse {
    WatchResponse { created: true, ..canceled(STREAM_ID, &format!("rpc error: desc = {}", reason.text())) }
}

fn events(watch_id: i64, revisions: &[i64]) -> WatchResponse {
    let event = |&mod_revision| Event { kv: Some(KeyValue { mod_revision, ..Default::default() }), ..Event::default() };
    WatchResponse { events: revisions.iter().map(event).collect(), ..progress(watch_id, *revisions.last().unwrap()) }
}

fn fragment(watch_id: i64, revisions: &[i64]) -> WatchResponse {
    WatchResponse { fragment: true, ..events(watch_id, revisions) }
}

#[test]
fn watches_continue_under_their_ids_after_their_last_events() {
    let mut stream = Stream::with_one_watch();
    stream.create(1, 3);
    stream.create(0, 50);
    stream.receive([created(1, 12), created(2, 12), events(1, &[3, 5])]);
    assert_eq!(stream.fail_over(), ["0 from 11", "1 from 6", "2 from 50"]);
    assert_eq!(stream.receive([created(0, 20), created(1, 20), created(2, 20), events(1, &[6])]), ["1 [6]"]);
}

#[test]
fn revision_in_fragments_is_delivered_whole_or_not_at_all() {
    let mut stream = Stream::with_one_watch();
    assert_eq!(stream.receive([fragment(0, &[11, 12])]), NOTHING);
    assert_eq!(stream.fail_over(), ["0 from 11"]);
    let delivered = stream.receive([created(0, 12), fragment(0, &[11, 12]), events(0, &[12])]);
    assert_eq!(delivered, ["0 [11, 12] and more", "0 [12]"]);
    assert_eq!(stream.fail_over(), ["0 from 13"]);
}

#[test]
fn progress_of_a_member_that_lacks_a_watch_is_dropped() {
    let mut stream = Stream::with_one_watch();
    stream.create(0, 5);
    stream.receive([created(1, 10)]);
    stream.request_progress();
    assert_eq!(stream.fail_over(), ["0 from 11", "1 from 5", "progress"]);
    assert_eq!(stream.receive([created(0, 20), progress(STREAM_ID, 20)]), NOTHING);
    let delivered = stream.receive([created(1, 20), events(1, &[7]), progress(STREAM_ID, 20)]);
    assert_eq!(delivered, ["1 [7]", "-1 progress @20"]);
}

#[test]
fn progress_that_the_application_has_not_requested_only_moves_the_watches() {
    let mut stream = Stream::with_one_watch();
    stream.create(0, 100);
    stream.receive([created(1, 10)]);
    assert_eq!(stream.receive([progress(STREAM_ID, 50)]), NOTHING);
    stream.watchers.has_ordered_progress = true;
    assert_eq!(stream.receive([progress(STREAM_ID, 40)]), NOTHING);
    assert_eq!(stream.fail_over(), ["0 from 41", "1 from 100"]);
}

#[test]
fn further_progress_reaches_an_application_that_wants_it() {
    let mut stream = Stream::new(10);
    stream.watchers.has_ordered_progress = true;
    stream.request(RequestUnion::CreateRequest(WatchCreateRequest { progress_notify: true, ..Default::default() }));
    assert_eq!(stream.receive([created(0, 10), progress(STREAM_ID, 11)]), ["0 created @10"]);
    stream.request_progress();
    let notices = [12, 12, 13].map(|revision| progress(STREAM_ID, revision));
    assert_eq!(stream.receive(notices), ["-1 progress @12", "-1 progress @13"]);
    stream.watchers.request_progress();
    assert_eq!(stream.receive([progress(STREAM_ID, 14)]), NOTHING, "after the agent's own request");
    stream.request_progress();
    assert_eq!(stream.receive([progress(STREAM_ID, 15)]), ["-1 progress @15"]);
    stream.create(1, 0);
    let delivered = stream.receive([progress(STREAM_ID, 16), created(1, 16), progress(STREAM_ID, 17)]);
    assert_eq!(delivered, ["1 created @16"]);
}

#[test]
fn progress_covers_earlier_creations_and_never_goes_back() {
    let mut stream = Stream::with_one_watch();
    stream.create(0, 0);
    stream.request_progress();
    assert_eq!(stream.receive([progress(STREAM_ID, 12), created(1, 15)]), ["1 created @15"]);
    assert_eq!(stream.receive([progress(STREAM_ID, 14), progress(0, 14)]), NOTHING);
    assert_eq!(stream.receive([progress(STREAM_ID, 15), progress(0, 15)]), ["-1 progress @15", "0 progress @15"]);
}

#[test]
fn lagging_member_shows_no_write_from_before_the_request() {
    let mut stream = Stream::new(10);
    stream.floor.revision = 12;
    stream.create(0, 0);
    assert_eq!(stream.receive([created(0, 10), events(0, &[11]), events(0, &[12, 13])]), ["0 created @12", "0 [13]"]);
    stream.floor.revision = 15;
    stream.request_progress();
    assert_eq!(stream.receive([progress(STREAM_ID, 14), progress(STREAM_ID, 15)]), ["-1 progress @15"]);
}

#[test]
fn cancellation_is_answered_once_and_frees_the_id() {
    let mut stream = Stream::with_one_watch();
    stream.create(7, 0);
    stream.cancel(7);
    stream.create(7, 3);
    stream.cancel(0);
    assert_eq!(stream.receive([events(0, &[11])]), ["0 canceled"]);
    assert_eq!(stream.fail_over(), ["7 from 0", "cancel 7", "7 from 3"]);
    let delivered =
        stream.receive([created(7, 11), events(7, &[12]), canceled(7, ""), created(7, 12), events(7, &[3])]);
    assert_eq!(delivered, ["7 created @11", "7 canceled", "7 created @12", "7 [3]"]);
}

#[test]
fn compaction_and_lost_permission_end_only_their_watch() {
    let mut stream = Stream::with_one_watch();
    (0..2).for_each(|_| stream.create(0, 2));
    let compacted = WatchResponse { compact_revision: 9, ..canceled(1, "") };
    assert_eq!(stream.receive([created(1, 10), created(2, 10), compacted])[2], "1 canceled");
    assert_eq!(stream.fail_over(), ["0 from 11", "2 from 2"]);
    assert_eq!(stream.receive([rejected(Reason::PermissionDenied), created(2, 10)]), ["0 canceled"]);
    assert_eq!(stream.fail_over(), ["2 from 2"]);
}

#[test]
fn passing_failure_or_expired_token_cancels_no_watch() {
    let mut stream = Stream::with_one_watch();
    for response in
        [canceled(0, Reason::NoLeader.text()), rejected(Reason::InvalidAuthToken), rejected(Reason::NoLeader)]
    {
        assert!(stream.watchers.handle_response(response).is_err());
        assert_eq!(stream.fail_over(), ["0 from 11"]);
    }
    assert_eq!(stream.receive([]), NOTHING);
}

#[test]
fn watch_over_the_limit_is_rejected_in_its_place() {
    let mut stream = Stream::new(1);
    stream.create(0, 0);
    stream.create(0, 0);
    assert!(!stream.watchers.accepts_requests());
    assert_eq!(stream.receive([created(0, 10)]), ["0 created @10", "-1 rejected"]);
    stream.cancel(0);
    stream.create(0, 0);
    assert_eq!(stream.fail_over(), ["1 from 0"]);
}

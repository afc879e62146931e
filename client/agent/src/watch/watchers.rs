//! The watches of one stream, and where each continues. Pure: requests and responses in, requests and responses out.
//!
//! - A watch has the same ID at the member as for the application. The agent chooses it if the application does not.
//! - A member answers creations in order, and a rejection has no ID, so answers are matched by their order.
//! - A watch continues after its last event or progress notification. Fragments are held until the last one arrives, so
//!   only whole revisions are delivered.
//! - The agent makes no progress notification. It passes on a member's, in its place among the events, and only if that
//!   member has all watches of the stream.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_client::relay::{self, RevisionFloor};
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{
    ResponseHeader, WatchCancelRequest, WatchCreateRequest, WatchProgressRequest, WatchRequest, WatchResponse,
};
use holdfast_proto::mvccpb::Event;
use prost::Message as _;
use tonic::Status;

use crate::limits::{Limits, Reservation, Resource};

/// The ID in responses that belong to no watch: rejected creations, and progress of the whole stream.
pub(super) const STREAM_ID: i64 = -1;
/// Counted for each watch in addition to its request.
const WATCHER_OVERHEAD_BYTES: usize = 256;
/// Between the agent's own progress requests. Without them, a watch of keys that rarely change would continue at an old
/// revision, which may be compacted.
const IDLE_PROGRESS_INTERVAL: Duration = Duration::from_secs(5);
/// While the application waits for progress. etcd drops a request that it cannot answer at once.
const UNANSWERED_PROGRESS_INTERVAL: Duration = Duration::from_millis(100);
/// After an answer of a member that has not applied the application's last write.
const LAGGING_PROGRESS_INTERVAL: Duration = Duration::from_millis(2);

pub(super) struct Watchers {
    pub(super) to_member: Vec<WatchRequest>,
    pub(super) to_caller: Vec<WatchResponse>,
    /// In old versions of etcd, the progress of a stream can overtake events. A watch must not continue from there.
    pub(super) has_ordered_progress: bool,
    limits: Arc<Limits>,
    /// The watches that the application knows as created.
    active: BTreeMap<i64, Box<Watcher>>,
    /// In the order of their requests. Resumed watches come first.
    unanswered: VecDeque<Creation>,
    /// The IDs that the application has chosen for unanswered creations.
    chosen_ids: BTreeSet<i64>,
    next_id: i64,
    progress: Option<AwaitedProgress>,
    /// Whether the last progress request was the application's, and not the agent's own.
    has_requested_progress: bool,
    /// The header with the highest revision that the application has got.
    newest: ResponseHeader,
}

struct Watcher {
    /// Its start revision is the first one that was not delivered.
    request: WatchCreateRequest,
    /// Earlier events are from before the watch, and come only from a member that lagged at its creation.
    first_revision: i64,
    fragments: Vec<WatchResponse>,
    _reservations: [Reservation; 2],
}

enum Creation {
    Resumed(i64),
    New {
        watcher: Box<Watcher>,
        floor: RevisionFloor,
        is_canceled: bool,
    },
    /// Over a limit of the agent. No member gets it, but its answer keeps its place.
    OverLimit,
}

/// The application's progress requests since the last notification.
struct AwaitedProgress {
    floor: RevisionFloor,
    /// The notification must cover the watches that were requested before it.
    unanswered_creations: usize,
    is_member_lagging: bool,
}

impl Watchers {
    pub(super) fn new(limits: Arc<Limits>) -> Self {
        Self {
            to_member: Vec::new(),
            to_caller: Vec::new(),
            has_ordered_progress: false,
            limits,
            active: BTreeMap::new(),
            unanswered: VecDeque::new(),
            chosen_ids: BTreeSet::new(),
            next_id: 0,
            progress: None,
            has_requested_progress: false,
            newest: ResponseHeader::default(),
        }
    }

    pub(super) fn has_active(&self) -> bool {
        !self.active.is_empty()
    }

    pub(super) fn is_empty(&self) -> bool {
        self.active.is_empty() && !self.unanswered.iter().any(Creation::is_new)
    }

    /// False while a rejection waits for its place, because rejections have no limit of their own.
    pub(super) fn accepts_requests(&self) -> bool {
        !matches!(self.unanswered.back(), Some(Creation::OverLimit))
    }

    /// Whether the member lacks a watch that the application knows as created.
    pub(super) fn is_resuming(&self) -> bool {
        matches!(self.unanswered.front(), Some(Creation::Resumed(_)))
    }

    pub(super) fn expects_answer(&self) -> bool {
        !self.unanswered.is_empty() || self.progress.is_some()
    }

    /// The time from one progress request to the next.
    pub(super) fn progress_interval(&self) -> Duration {
        match &self.progress {
            Some(progress) if progress.is_member_lagging => LAGGING_PROGRESS_INTERVAL,
            Some(_) => UNANSWERED_PROGRESS_INTERVAL,
            None => IDLE_PROGRESS_INTERVAL,
        }
    }

    pub(super) fn request_progress(&mut self) {
        // As in etcd, a stream without watches gets no notification.
        if self.is_empty() {
            self.progress = None;
            return;
        }
        self.has_requested_progress = self.progress.is_some();
        if let Some(progress) = &mut self.progress {
            progress.is_member_lagging = false;
        }
        self.to_member.push(request(RequestUnion::ProgressRequest(WatchProgressRequest {})));
    }

    /// Makes the first requests for a new stream to a member.
    pub(super) fn restart(&mut self) {
        self.to_member.clear();
        self.unanswered.retain(|creation| !matches!(creation, Creation::Resumed(_)));
        for (&id, watcher) in self.active.iter_mut().rev() {
            watcher.fragments.clear();
            self.unanswered.push_front(Creation::Resumed(id));
        }
        for creation in &self.unanswered {
            let (watcher, is_canceled) = match creation {
                Creation::Resumed(id) => (&self.active[id], false),
                Creation::New { watcher, is_canceled, .. } => (watcher, *is_canceled),
                Creation::OverLimit => continue,
            };
            self.to_member.push(request(RequestUnion::CreateRequest(watcher.request.clone())));
            self.to_member.extend(is_canceled.then(|| cancellation(watcher.request.watch_id)));
        }
        self.answer_over_limit();
        if self.progress.is_some() {
            self.request_progress();
        }
    }

    /// `floor` is the newest revision that the application may know.
    pub(super) fn handle_request(&mut self, request: WatchRequest, floor: RevisionFloor) {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create, floor),
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id),
            Some(RequestUnion::ProgressRequest(_)) => {
                let unanswered_creations = self.unanswered.iter().filter(|creation| creation.is_new()).count();
                let awaited = AwaitedProgress { floor, unanswered_creations, is_member_lagging: false };
                if self.progress.replace(awaited).is_none() {
                    self.request_progress();
                }
            }
            None => {}
        }
    }

    fn create(&mut self, mut create: WatchCreateRequest, floor: RevisionFloor) {
        let admitted = self.limits.check(Resource::WatchBytes).and_then(|()| self.limits.admit(Resource::Watches));
        let Ok(permit) = admitted else {
            self.unanswered.push_back(Creation::OverLimit);
            return self.answer_over_limit();
        };
        if create.watch_id == 0 {
            // The ID 0 cannot be requested. But it is the first that a member assigns, and no other is left to it.
            while self.active.contains_key(&self.next_id) || self.chosen_ids.contains(&self.next_id) {
                self.next_id += 1;
            }
            create.watch_id = self.next_id;
            self.next_id += 1;
        } else {
            self.chosen_ids.insert(create.watch_id);
        }
        // Otherwise the keys would keep the whole buffer that they have arrived in.
        create.key = Bytes::copy_from_slice(&create.key);
        create.range_end = Bytes::copy_from_slice(&create.range_end);
        let memory = self.limits.reserve(Resource::WatchBytes, create.encoded_len() + WATCHER_OVERHEAD_BYTES);
        self.to_member.push(request(RequestUnion::CreateRequest(create.clone())));
        let watcher =
            Watcher { request: create, first_revision: 0, fragments: Vec::new(), _reservations: [permit, memory] };
        self.unanswered.push_back(Creation::New { watcher: Box::new(watcher), floor, is_canceled: false });
    }

    /// The member's answer is dropped, because it would be lost with its stream.
    fn cancel(&mut self, id: i64) {
        if self.active.remove(&id).is_some() {
            self.to_member.push(cancellation(id));
            return self.deliver(self.canceled(id));
        }
        let unanswered = self.unanswered.iter_mut().find_map(|creation| match creation {
            Creation::New { watcher, is_canceled, .. } if watcher.request.watch_id == id && !*is_canceled => {
                Some(is_canceled)
            }
            _ => None,
        });
        if let Some(is_canceled) = unanswered {
            *is_canceled = true;
            self.to_member.push(cancellation(id));
        }
    }

    fn canceled(&self, watch_id: i64) -> WatchResponse {
        WatchResponse { header: Some(self.newest), watch_id, canceled: true, ..WatchResponse::default() }
    }

    fn answer_over_limit(&mut self) {
        while self.unanswered.pop_front_if(|creation| matches!(creation, Creation::OverLimit)).is_some() {
            let cancel_reason = "holdfast: the agent has reached its limit of watches; cancel some".to_owned();
            self.deliver(WatchResponse { created: true, cancel_reason, ..self.canceled(STREAM_ID) });
        }
    }

    /// Fails if the watches must continue on another stream.
    pub(super) fn handle_response(&mut self, mut response: WatchResponse) -> Result<(), Status> {
        let id = response.watch_id;
        if response.created {
            return self.handle_creation(response);
        }
        if id == STREAM_ID {
            self.handle_stream_progress(response);
            return Ok(());
        }
        let Some(watcher) = self.active.get_mut(&id) else { return Ok(()) };
        if response.canceled {
            relay::passing_cancellation(&response).map_or(Ok(()), Err)?;
            self.active.remove(&id);
            self.deliver(response);
        } else if response.events.is_empty() && !response.fragment && watcher.fragments.is_empty() {
            let revision = response.header.unwrap_or_default().revision;
            watcher.advance_to(revision);
            // A member that lags would make the progress go back.
            if revision >= self.newest.revision {
                self.deliver(response);
            }
        } else {
            response.events.retain(|event| revision_of(event) >= watcher.first_revision);
            for response in watcher.accept_events(response) {
                self.deliver(response);
            }
        }
        Ok(())
    }

    fn handle_creation(&mut self, mut response: WatchResponse) -> Result<(), Status> {
        if response.canceled {
            relay::passing_cancellation(&response).map_or(Ok(()), Err)?;
        }
        match self.unanswered.pop_front() {
            Some(Creation::Resumed(id)) if response.canceled && self.active.contains_key(&id) => {
                if relay::is_token_error(&response.cancel_reason) {
                    return Err(Status::unauthenticated(response.cancel_reason));
                }
                self.active.remove(&id);
                self.deliver(WatchResponse { watch_id: id, created: false, ..response });
            }
            Some(Creation::New { mut watcher, floor, is_canceled }) => {
                let (id, is_created) = (watcher.request.watch_id, !response.canceled);
                self.chosen_ids.remove(&id);
                if let Some(progress) = &mut self.progress {
                    progress.unanswered_creations = progress.unanswered_creations.saturating_sub(1);
                }
                if is_created && watcher.request.start_revision == 0 {
                    let header = response.header.get_or_insert_default();
                    header.revision = floor.raise(header);
                    watcher.first_revision = header.revision + 1;
                    watcher.request.start_revision = watcher.first_revision;
                }
                self.deliver(response);
                match (is_created, is_canceled) {
                    (true, false) => drop(self.active.insert(id, watcher)),
                    (true, true) => self.deliver(self.canceled(id)),
                    (false, _) => {}
                }
            }
            Some(Creation::Resumed(_) | Creation::OverLimit) | None => {}
        }
        self.answer_over_limit();
        Ok(())
    }

    fn handle_stream_progress(&mut self, response: WatchResponse) {
        if response.canceled || self.is_resuming() {
            return;
        }
        let header = response.header.unwrap_or_default();
        if self.has_ordered_progress {
            self.active.values_mut().for_each(|watcher| watcher.advance_to(header.revision));
        }
        if self.progress.is_none() && self.wants_further_progress() && header.revision > self.newest.revision {
            return self.deliver(response);
        }
        let Some(progress) = self.progress.as_mut().filter(|progress| progress.unanswered_creations == 0) else {
            return;
        };
        progress.is_member_lagging = header.revision < progress.floor.raise(&header).max(self.newest.revision);
        if !progress.is_member_lagging {
            self.progress = None;
            self.deliver(response);
        }
    }

    /// Whether the application gets the notifications that a member sends after the answer to a request.
    fn wants_further_progress(&self) -> bool {
        self.has_requested_progress
            && self.has_ordered_progress
            && self.unanswered.is_empty()
            && self.active.values().all(|watcher| watcher.request.progress_notify)
    }

    fn deliver(&mut self, response: WatchResponse) {
        self.newest = response.header.filter(|header| header.revision >= self.newest.revision).unwrap_or(self.newest);
        self.to_caller.push(response);
    }
}

impl Creation {
    fn is_new(&self) -> bool {
        matches!(self, Self::New { .. })
    }
}

impl Watcher {
    /// Records that all events up to `revision` were delivered.
    fn advance_to(&mut self, revision: i64) {
        self.request.start_revision = self.request.start_revision.max(revision + 1);
    }

    /// Returns the responses that can be delivered now.
    fn accept_events(&mut self, response: WatchResponse) -> Vec<WatchResponse> {
        let is_last = !response.fragment;
        self.fragments.extend(Some(response).filter(|response| !response.events.is_empty()));
        let Some(last) = self.fragments.last_mut().filter(|_| is_last) else { return Vec::new() };
        last.fragment = false;
        let revision = last.events.last().map_or(0, revision_of);
        self.advance_to(revision);
        std::mem::take(&mut self.fragments)
    }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}

fn request(request: RequestUnion) -> WatchRequest {
    WatchRequest { request_union: Some(request) }
}

fn cancellation(watch_id: i64) -> WatchRequest {
    request(RequestUnion::CancelRequest(WatchCancelRequest { watch_id }))
}

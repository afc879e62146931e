//! Builds responses, with a size limit per step.
//!
//! The sender completes the headers, which contain only the revision.

use holdfast_base::env::mutant_active;
use holdfast_base::types::Revision;
use holdfast_proto::etcdserverpb::{ResponseHeader, WatchResponse};
use holdfast_proto::mvccpb;
use holdfast_proto::mvccpb::event::EventType;
use holdfast_proto::reason::Reason;

use super::WatchError;
use super::fragment::fragments;
use super::state_source::StateSource;
use super::watch_id::WatchId;
use super::watcher_queue::event_bytes;
use crate::mvcc::{Event, EventKind, RevisionBounds, prev_kv};
use crate::storage::View;

/// As in etcd.
pub(super) const COMPACTED: &str = Reason::Compacted.text();

/// Estimated size without events, in bytes.
const ANSWER_OVERHEAD_BYTES: usize = 128;

fn answer(id: WatchId, revision: Revision) -> WatchResponse {
    let header = ResponseHeader { revision: revision.0, ..ResponseHeader::default() };
    WatchResponse { header: Some(header), watch_id: id.0, ..WatchResponse::default() }
}

pub(super) fn created(id: WatchId, revision: Revision) -> WatchResponse {
    WatchResponse { created: true, ..answer(id, revision) }
}

/// Response to a rejected create request.
pub(super) fn rejected(revision: Revision, reason: String) -> WatchResponse {
    WatchResponse { created: true, canceled: true, cancel_reason: reason, ..answer(WatchId::STREAM, revision) }
}

/// Response to a cancel request.
pub(super) fn canceled(id: WatchId, revision: Revision) -> WatchResponse {
    WatchResponse { canceled: true, ..answer(id, revision) }
}

/// Cancels a watcher whose next revision was compacted. As in etcd, the header has no revision, or clients that resume
/// from it would skip events.
pub(super) fn canceled_by_compaction(id: WatchId, compacted: Revision) -> WatchResponse {
    WatchResponse {
        canceled: true,
        compact_revision: compacted.0,
        cancel_reason: COMPACTED.to_owned(),
        ..answer(id, Revision(0))
    }
}

/// All events up to `revision` were sent, for one watcher or the stream.
pub(super) fn progress(id: WatchId, revision: Revision) -> WatchResponse {
    answer(id, revision)
}

/// Responses of one step. Each phase has a byte budget, which it may exceed by one response.
#[derive(Debug, Default)]
pub(super) struct ResponseBuffer {
    responses: Vec<WatchResponse>,
    bytes: usize,
    bytes_max: usize,
    /// The highest revision in a header.
    newest: Revision,
}

impl ResponseBuffer {
    /// Starts a phase with this budget.
    pub fn set_budget(&mut self, bytes: usize) {
        self.bytes_max = self.bytes + bytes;
    }

    pub fn free_bytes(&self) -> usize {
        self.bytes_max.saturating_sub(self.bytes)
    }

    pub fn has_space(&self) -> bool {
        self.free_bytes() > 0
    }

    pub fn push(&mut self, response: WatchResponse) {
        self.bytes += ANSWER_OVERHEAD_BYTES;
        self.newest = self.newest.max(Revision(response.header.as_ref().map_or(0, |header| header.revision)));
        self.responses.push(response);
    }

    pub fn newest(&self) -> Revision {
        self.newest
    }

    pub fn into_responses(self) -> Vec<WatchResponse> {
        self.responses
    }
}

/// Opened on first use.
pub(super) struct LazyView<'e> {
    state: &'e dyn StateSource,
    opened: Option<(Box<dyn View + 'e>, RevisionBounds)>,
}

impl<'e> LazyView<'e> {
    pub fn new(state: &'e dyn StateSource) -> Self {
        Self { state, opened: None }
    }

    pub fn open(&mut self) -> Result<(&dyn View, &RevisionBounds), WatchError> {
        if self.opened.is_none() {
            let view = self.state.view();
            let bounds = RevisionBounds::load(&*view)?;
            self.opened = Some((view, bounds));
        }
        let (view, horizon) = self.opened.as_ref().expect("just opened if it was not");
        Ok((&**view, horizon))
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PrevKvOption {
    Attach,
    Omit,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FragmentLimit {
    /// The client does not support fragments.
    Never,
    At {
        bytes_max: usize,
    },
}

/// Collects events for one response.
pub(super) struct ResponseBuilder {
    prev_kv: PrevKvOption,
    events: Vec<mvccpb::Event>,
    bytes: usize,
}

impl ResponseBuilder {
    pub fn new(previous: PrevKvOption) -> Self {
        Self { prev_kv: previous, events: Vec::new(), bytes: 0 }
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn add(&mut self, event: &Event, view: &mut LazyView<'_>) -> Result<(), WatchError> {
        let prev_kv = match (self.prev_kv, event.prev) {
            (PrevKvOption::Attach, Some(_)) => {
                let (view, bounds) = view.open()?;
                if mutant_active!(PrevKvWrong) { Some(event.to_key_value()) } else { prev_kv(view, bounds, event)? }
            }
            _ => None,
        };
        let kind = match event.kind {
            EventKind::Put => EventType::Put,
            EventKind::Delete => EventType::Delete,
        };
        self.bytes += event_bytes(event) + prev_kv.as_ref().map_or(0, |kv| kv.key.len() + kv.value.len());
        self.events.push(mvccpb::Event { r#type: kind as i32, kv: Some(event.to_key_value()), prev_kv });
        Ok(())
    }

    /// `through` is the revision up to which the watcher is complete.
    pub fn send(self, id: WatchId, through: Revision, fragment_limit: FragmentLimit, out: &mut ResponseBuffer) -> Sent {
        if self.events.is_empty() {
            return Sent::Nothing;
        }
        out.bytes += self.bytes;
        let whole = WatchResponse { events: self.events, ..answer(id, through) };
        match fragment_limit {
            FragmentLimit::Never => out.push(whole),
            FragmentLimit::At { bytes_max } => fragments(whole, bytes_max).into_iter().for_each(|part| out.push(part)),
        }
        Sent::Events
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Sent {
    Events,
    Nothing,
}

//! Builds a revision from puts and deletions.

use bytes::Bytes;
use holdfast_base::types::{LeaseId, Revision, value_checksum};

use super::event::{Event, RevisionEvents};
use super::overlay::Overlay;
use super::rows::{EventKind, EventRevision, EventRows, HistoryRow, KeyMeta};
use crate::storage::Column;

#[derive(Clone, Copy, Debug)]
pub struct NewValue<'a> {
    pub value: &'a [u8],
    /// Computed when the request was received.
    pub checksum: u32,
    pub lease: Option<LeaseId>,
}

/// Created by the first write; a command without writes has no revision.
#[derive(Debug)]
pub struct RevisionWriter<'a> {
    base: Revision,
    author: Option<&'a [u8]>,
    events: Vec<Event>,
}

impl<'a> RevisionWriter<'a> {
    /// `author` is from [`super::author::encode`], or `None` if the feature level has no authors.
    pub fn new(base: Revision, author: Option<&'a [u8]>) -> Self {
        Self { base, author, events: Vec::new() }
    }

    /// As seen inside the command.
    pub fn revision(&self) -> Revision {
        if self.events.is_empty() { self.base } else { self.base.next() }
    }

    /// `prev_kv` is the current metadata.
    pub fn put(&mut self, overlay: &mut Overlay<'_>, key: &[u8], new: NewValue<'_>, previous: Option<&KeyMeta>) {
        let mod_rev = self.next_rev();
        let meta = KeyMeta {
            mod_rev,
            create_revision: previous.map_or(mod_rev.main, |previous| previous.create_revision),
            version: previous.map_or(0, |previous| previous.version) + 1,
            lease: new.lease,
        };
        let prev = previous.map(|previous| previous.mod_rev);
        let (NewValue { value, checksum, .. }, author) = (new, self.author);
        self.record(overlay, &HistoryRow { kind: EventKind::Put, meta, prev, checksum, author, key, value });
    }

    /// `prev_kv` is the current metadata.
    pub fn delete(&mut self, overlay: &mut Overlay<'_>, key: &[u8], previous: &KeyMeta) {
        let mod_rev = self.next_rev();
        let meta = KeyMeta { mod_rev, create_revision: Revision(0), version: 0, lease: None };
        let (prev, checksum, author) = (Some(previous.mod_rev), value_checksum(key, b""), self.author);
        self.record(overlay, &HistoryRow { kind: EventKind::Delete, meta, prev, checksum, author, key, value: b"" });
    }

    /// The revision, if anything was written.
    pub fn finish(self) -> Option<RevisionEvents> {
        let revision = self.revision();
        (revision != self.base).then_some(RevisionEvents { revision, events: self.events })
    }

    /// The position of the next event.
    pub fn next_rev(&self) -> EventRevision {
        EventRevision { main: self.base.next(), sub: self.events.len() as u64 }
    }

    fn record(&mut self, overlay: &mut Overlay<'_>, row: &HistoryRow<'_>) {
        let encoded = store_event(overlay, row);
        if self.events.is_empty() {
            // Most revisions have one event, and `push` would allocate four.
            self.events.reserve_exact(1);
        }
        self.events.push(Event::of_row(row, &encoded));
    }
}

/// Writes the rows of an event. Returns that of History.
pub(super) fn store_event(overlay: &mut Overlay<'_>, event: &HistoryRow<'_>) -> Bytes {
    let EventRows { history, versions, current } = EventRows::encode(event);
    // A slice of the row, because the request's own bytes would keep a whole log entry in memory.
    let (key, _) = event.key_and_value_in(&history.1);
    let encoded = history.1.clone();
    overlay.put(Column::History, history.0, history.1);
    overlay.put(Column::Versions, versions.0, versions.1);
    match event.kind {
        EventKind::Put => overlay.put(Column::Current, key, current),
        EventKind::Delete => overlay.delete(Column::Current, key),
    }
    encoded
}

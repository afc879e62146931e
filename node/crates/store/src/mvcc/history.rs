//! Reads events in revision order.

use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::types::Revision;

use super::error::ReadError;
use super::event::Event;
use super::revision_bounds::RevisionBounds;
use super::rows::{EventKind, EventRevision, VersionRow, corrupt_row, version_key};
use super::value::decode_verified;
use crate::storage::{Column, Scan, View, try_scan};

/// Visits all events on disk from `from` on, compacted or not, until `visit` breaks. Verifies checksums.
pub fn scan_events(
    view: &dyn View,
    from: EventRevision,
    visit: &mut dyn FnMut(Event) -> ControlFlow<()>,
) -> Result<(), ReadError> {
    let first = from.encode();
    let scan = Scan { from: &first, to: None, backwards: false };
    try_scan(view, Column::History, scan, &mut |rev_key, row| {
        let rev = EventRevision::decode(rev_key).ok_or_else(|| corrupt_row(Column::History, rev_key))?;
        let encoded = Bytes::copy_from_slice(row);
        Ok::<_, ReadError>(visit(Event::of_row(&decode_verified(rev, &encoded)?, &encoded)))
    })
}

/// The key of the newest event on disk.
pub fn last_changed_key(view: &dyn View) -> Result<Option<Bytes>, ReadError> {
    let mut key = None;
    try_scan(view, Column::History, Scan { from: &[], to: None, backwards: true }, &mut |rev_key, row| {
        let rev = EventRevision::decode(rev_key).ok_or_else(|| corrupt_row(Column::History, rev_key))?;
        key = Some(Bytes::copy_from_slice(decode_verified(rev, &Bytes::copy_from_slice(row))?.key));
        Ok::<_, ReadError>(ControlFlow::Break(()))
    })?;
    Ok(key)
}

/// The newest revision from which on the events have more than `bytes`. `None` unless a compaction there would remove
/// something. Reads that many bytes.
pub fn revision_before_bytes(view: &dyn View, bytes: u64) -> Result<Option<Revision>, ReadError> {
    let from = EventRevision::start_of(RevisionBounds::load(view)?.oldest().next()).encode();
    let (mut later_bytes, mut found) = (0, None);
    try_scan(view, Column::History, Scan { from: &from, to: None, backwards: true }, &mut |rev_key, row| {
        later_bytes += (row.len() + EVENT_BYTES) as u64;
        if later_bytes <= bytes {
            return Ok::<_, ReadError>(ControlFlow::Continue(()));
        }
        found = Some(EventRevision::decode(rev_key).ok_or_else(|| corrupt_row(Column::History, rev_key))?.main);
        Ok(ControlFlow::Break(()))
    })?;
    Ok(found)
}

/// Charged per event in addition to its row, so that deletions count too.
const EVENT_BYTES: usize = 128;

/// Complete revisions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HistoryChunk {
    pub events: Vec<Event>,
    /// The first revision not read.
    pub next: Revision,
    /// Charged size.
    pub bytes: usize,
}

/// Reads the revisions from `from` to `upto`, inclusive. Stops before `limit_bytes` is exceeded, but reads at least one
/// revision. `next` is at most one past the newest.
///
/// `from` may be the compacted revision, whose events are kept.
pub fn history(view: &dyn View, from: Revision, upto: Revision, limit_bytes: usize) -> Result<HistoryChunk, ReadError> {
    let mut reading = HistoryReader::begin(view, from, upto, limit_bytes)?;
    let (first, last) = (EventRevision::start_of(from).encode(), EventRevision::start_of(reading.end).encode());
    let scan = Scan { from: &first, to: Some(&last), backwards: false };
    try_scan(view, Column::History, scan, &mut |rev_key, row| {
        let rev = EventRevision::decode(rev_key).ok_or_else(|| corrupt_row(Column::History, rev_key))?;
        if reading.charge(rev, row.len()).is_break() {
            return Ok(ControlFlow::Break(()));
        }
        let encoded = Bytes::copy_from_slice(row);
        reading.events.push(Event::of_row(&decode_verified(rev, &encoded)?, &encoded));
        Ok::<_, ReadError>(ControlFlow::Continue(()))
    })?;
    Ok(reading.finish())
}

/// Same for one key, at the cost of its events only. Reads values only for the event types selected by `includes`.
pub fn history_of_key(
    view: &dyn View,
    key: &[u8],
    includes: &dyn Fn(EventKind) -> bool,
    from: Revision,
    upto: Revision,
    limit_bytes: usize,
) -> Result<HistoryChunk, ReadError> {
    let mut reading = HistoryReader::begin(view, from, upto, limit_bytes)?;
    let (first, last) =
        (version_key(key, EventRevision::start_of(from)), version_key(key, EventRevision::start_of(reading.end)));
    let scan = Scan { from: &first, to: Some(&last), backwards: false };
    try_scan(view, Column::Versions, scan, &mut |row_key, row| {
        let VersionRow { kind, meta, .. } = VersionRow::decode(row_key, row)?;
        let rev = meta.mod_rev;
        if !includes(kind) {
            return Ok(reading.charge(rev, 0));
        }
        let encoded = view.get(Column::History, &rev.encode())?;
        let encoded = encoded.ok_or_else(|| corrupt_row(Column::History, &rev.encode()))?;
        let flow = reading.charge(rev, encoded.len());
        if flow.is_continue() {
            reading.events.push(Event::of_row(&decode_verified(rev, &encoded)?, &encoded));
        }
        Ok::<_, ReadError>(flow)
    })?;
    Ok(reading.finish())
}

struct HistoryReader {
    events: Vec<Event>,
    /// Exclusive.
    end: Revision,
    /// The first revision that exceeded the limit.
    truncated_at: Option<Revision>,
    /// The current revision, and the index of its first event.
    revision: Revision,
    revision_starts_at: usize,
    revisions: usize,
    bytes: usize,
    limit_bytes: usize,
}

impl HistoryReader {
    fn begin(view: &dyn View, from: Revision, upto: Revision, limit_bytes: usize) -> Result<Self, ReadError> {
        let bounds = RevisionBounds::load(view)?;
        if from < bounds.oldest() {
            return Err(ReadError::Compacted { requested: from, compacted: bounds.oldest() });
        }
        let end = upto.min(bounds.revision).next().max(from);
        let (events, revision) = (Vec::new(), Revision(0));
        Ok(Self {
            events,
            end,
            truncated_at: None,
            revision,
            revision_starts_at: 0,
            revisions: 0,
            bytes: 0,
            limit_bytes,
        })
    }

    /// Breaks if the event's revision exceeds the limit, and removes its earlier events.
    fn charge(&mut self, rev: EventRevision, row_bytes: usize) -> ControlFlow<()> {
        if rev.main != self.revision {
            (self.revision, self.revision_starts_at) = (rev.main, self.events.len());
            self.revisions += 1;
        }
        self.bytes += row_bytes + EVENT_BYTES;
        if self.bytes > self.limit_bytes && self.revisions > 1 {
            self.events.truncate(self.revision_starts_at);
            self.truncated_at = Some(rev.main);
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }

    fn finish(self) -> HistoryChunk {
        HistoryChunk { events: self.events, next: self.truncated_at.unwrap_or(self.end), bytes: self.bytes }
    }
}

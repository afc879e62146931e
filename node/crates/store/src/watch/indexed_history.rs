//! A chunk of history, indexed by key because many watchers search it.

use holdfast_base::types::{KeyRange, RangeEnd, Revision};

use crate::mvcc::{Event, HistoryChunk};

pub(super) struct IndexedHistory {
    /// First revision (inclusive) and end (exclusive).
    pub from: Revision,
    pub end: Revision,
    /// Size as charged by `history`.
    pub bytes: usize,
    events: Vec<Event>,
    /// Indexes into `events`, sorted by key.
    by_key: Vec<usize>,
}

impl IndexedHistory {
    pub fn new(from: Revision, read: HistoryChunk) -> Self {
        assert!(read.next > from, "history from {from} on reads at least that revision, not up to {}", read.next);
        let HistoryChunk { events, next, bytes } = read;
        let mut by_key: Vec<usize> = (0..events.len()).collect();
        by_key.sort_by(|a, b| events[*a].key.cmp(&events[*b].key));
        Self { from, end: next, bytes, events, by_key }
    }

    /// In order of occurrence.
    pub fn within(&self, range: &KeyRange) -> impl Iterator<Item = &Event> + '_ {
        let start = self.by_key.partition_point(|at| self.events[*at].key < range.start);
        let rest = &self.by_key[start..];
        let length = match &range.end {
            RangeEnd::Single => rest.partition_point(|at| self.events[*at].key == range.start),
            RangeEnd::Before(end) => rest.partition_point(|at| self.events[*at].key < *end),
            RangeEnd::Unbounded => rest.len(),
        };
        let mut positions = rest[..length].to_vec();
        positions.sort_unstable();
        positions.into_iter().map(|at| &self.events[at])
    }
}

//! Index from keys to watchers.
//!
//! ```text
//!   event's key --+--> exact:  hash map   key   -> Group     100,000 watchers of other keys cost nothing
//!                 +--> ranges: interval   range -> Group     visits only the ranges that contain the key
//!
//!   Group = all watchers of the same key or range. Their events are selected once for the group.
//! ```

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use bytes::Bytes;
use holdfast_base::memory::MemoryShare;
use holdfast_base::types::RangeEnd;

use super::filter::{EventTypes, WatchFilter};
use super::interval::{IntervalTree, Span, SpanEnd};
use super::stream_queues::StreamQueues;
use super::watch_id::WatchId;
use super::watcher_queue::EventBatch;
use crate::mvcc::{Event, RevisionEvents};

/// Determines the order within a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct SubscriptionId(pub u64);

pub(super) struct Subscription {
    pub id: SubscriptionId,
    pub watch_id: WatchId,
    pub filter: WatchFilter,
    pub queues: Arc<StreamQueues>,
}

struct Group {
    /// Makes the delivery order deterministic.
    id: u64,
    members: BTreeMap<SubscriptionId, Arc<Subscription>>,
}

pub(super) struct WatcherIndex {
    /// Only for lookups, so its order does not matter.
    exact: HashMap<Bytes, Group>,
    ranges: IntervalTree<Group>,
    groups: u64,
    /// Counts all events in queues.
    memory: Arc<MemoryShare>,
}

enum IndexKey {
    Exact(Bytes),
    Range(Span),
}

fn index_key(filter: &WatchFilter) -> IndexKey {
    let start = filter.range.start.clone();
    match &filter.range.end {
        RangeEnd::Single => IndexKey::Exact(start),
        RangeEnd::Before(end) => IndexKey::Range(Span { start, end: SpanEnd::Before(end.clone()) }),
        RangeEnd::Unbounded => IndexKey::Range(Span { start, end: SpanEnd::Never }),
    }
}

impl WatcherIndex {
    pub fn new(memory: Arc<MemoryShare>) -> Self {
        Self { exact: HashMap::new(), ranges: IntervalTree::new(), groups: 0, memory }
    }

    pub fn insert(&mut self, subscription: Arc<Subscription>) {
        self.groups += 1;
        let fresh = Group { id: self.groups, members: BTreeMap::new() };
        let group = match index_key(&subscription.filter) {
            IndexKey::Exact(key) => self.exact.entry(key).or_insert(fresh),
            IndexKey::Range(span) => {
                if self.ranges.get_mut(&span).is_none() {
                    self.ranges.insert(span.clone(), fresh);
                }
                self.ranges.get_mut(&span).expect("just put there if it was missing")
            }
        };
        group.members.insert(subscription.id, subscription);
    }

    pub fn remove(&mut self, subscription: &Subscription) {
        match index_key(&subscription.filter) {
            IndexKey::Exact(key) => {
                let Some(group) = self.exact.get_mut(&key) else { return };
                group.members.remove(&subscription.id);
                if group.members.is_empty() {
                    self.exact.remove(&key);
                }
            }
            IndexKey::Range(span) => {
                let Some(group) = self.ranges.get_mut(&span) else { return };
                group.members.remove(&subscription.id);
                if group.members.is_empty() {
                    self.ranges.remove(&span);
                }
            }
        }
    }

    /// Calls `deliver` once for each watcher with events in this revision. A batch of more than `events_max` events
    /// fits into no queue and may be incomplete: copying a million would keep the hub locked.
    pub fn route(
        &self,
        revision_events: &RevisionEvents,
        events_max: usize,
        deliver: &mut dyn FnMut(&Subscription, &EventBatch),
    ) {
        let mut picked: BTreeMap<u64, GroupMatch<'_>> = BTreeMap::new();
        for (position, event) in revision_events.events.iter().enumerate() {
            self.visit(&event.key, &mut |group| {
                let fresh = || GroupMatch { group, positions: Vec::new(), counts: [0; 2] };
                let GroupMatch { positions, counts, .. } = picked.entry(group.id).or_insert_with(fresh);
                if counts[event.kind as usize] <= events_max {
                    counts[event.kind as usize] += 1;
                    positions.push(position);
                }
            });
        }
        for GroupMatch { group, positions, .. } in picked.values() {
            let memory = &self.memory;
            let mut parcels = EventBatches { revision_events, positions, memory, built: [const { None }; 3] };
            for subscription in group.members.values() {
                if let Some(batch) = parcels.of(subscription.filter.event_types) {
                    deliver(subscription, batch);
                }
            }
        }
    }

    fn visit<'a>(&'a self, key: &[u8], visit: &mut dyn FnMut(&'a Group)) {
        if let Some(group) = self.exact.get(key) {
            visit(group);
        }
        self.ranges.visit(key, visit);
    }
}

struct GroupMatch<'a> {
    group: &'a Group,
    positions: Vec<usize>,
    /// Of puts and of deletions, because a watcher may want only one kind.
    counts: [usize; 2],
}

/// Events for a group, built once per event type.
struct EventBatches<'a> {
    revision_events: &'a RevisionEvents,
    positions: &'a [usize],
    memory: &'a Arc<MemoryShare>,
    /// Outer `None`: not built yet. Inner `None`: empty.
    built: [Option<Option<EventBatch>>; 3],
}

impl EventBatches<'_> {
    fn of(&mut self, kinds: EventTypes) -> Option<&EventBatch> {
        let slot = match kinds {
            EventTypes::All => 0,
            EventTypes::Puts => 1,
            EventTypes::Deletes => 2,
            EventTypes::Nothing => return None,
        };
        if self.built[slot].is_none() {
            self.built[slot] = Some(self.build(kinds));
        }
        self.built[slot].as_ref()?.as_ref()
    }

    /// Copies the list of events, but not keys and values. So a queue does not keep other events of a large transaction
    /// in memory.
    fn build(&self, kinds: EventTypes) -> Option<EventBatch> {
        let of_group = self.positions.iter().map(|position| &self.revision_events.events[*position]);
        let events: Vec<Event> = of_group.filter(|event| kinds.include(event.kind)).cloned().collect();
        let revision = self.revision_events.revision;
        if events.is_empty() { None } else { Some(EventBatch::new(revision, events, self.memory)) }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_base::types::{KeyRange, Revision};

    use super::*;
    use crate::mvcc::{EventKind, EventRevision};

    #[test]
    fn batch_for_no_queue_is_cut_but_the_other_kind_is_complete() {
        let (mut index, revision) = (WatcherIndex::new(MemoryShare::new(usize::MAX)), Revision(2));
        let queues = Arc::new(StreamQueues::new(Arc::new(|| ())));
        for (id, event_types) in [(0, EventTypes::Deletes), (1, EventTypes::Puts), (2, EventTypes::All)] {
            let filter = WatchFilter { range: KeyRange::from_wire("k".into(), "l".into()), event_types };
            let (id, watch_id, queues) = (SubscriptionId(id), WatchId(id as i64), Arc::clone(&queues));
            index.insert(Arc::new(Subscription { id, watch_id, filter, queues }));
        }
        let event = |sub| Event {
            rev: EventRevision { main: revision, sub },
            kind: if sub < 997 { EventKind::Delete } else { EventKind::Put },
            key: format!("k{sub}").into(),
            value: Bytes::new(),
            create_revision: revision,
            version: 1,
            lease: None,
            prev: None,
        };
        let (events, mut lengths) = ((0..1000).map(event).collect(), Vec::new());
        index.route(&RevisionEvents { revision, events }, 10, &mut |_, batch| lengths.push(batch.events.len()));
        assert_eq!(lengths, [11, 3, 14]);
    }
}

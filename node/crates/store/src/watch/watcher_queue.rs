//! A watcher's queue between the hub and its stream.
//!
//! ```text
//!            queue full, all queues too large, or reset
//!   Synced        ------------------------->  Unsynced
//!   { from, queue }                           { next }  <--+
//!      ^                                         |   |     |  history moves `next` on
//!      |     next > published, seen under        |   +-----+
//!      +---------- the hub's lock ---------------+
//! ```
//!
//! Invariant while the hub's lock is free:
//! - `Synced`: the queue has all matching events of `from..=published` that were not taken, in order. An empty queue
//!   means that everything was taken.
//! - `Unsynced`: all matching events before `next` were taken, none from `next` on.

use std::collections::VecDeque;
use std::ops::Deref;
use std::sync::Arc;

use holdfast_base::env::mutant_active;
use holdfast_base::memory::{Account as _, MemoryShare};
use holdfast_base::types::{Limits, Revision};

use crate::mvcc::Event;

/// Estimated size of an event's fixed fields in bytes.
pub(super) const EVENT_OVERHEAD_BYTES: usize = 128;
/// Bytes charged for a batch in each queue. Its events count only once, but it may wait in a million queues.
const SLOT_BYTES: usize = size_of::<EventBatch>();
/// Slots that an empty queue keeps.
const IDLE_SLOTS_MAX: usize = 16;

/// Bytes charged for an event.
pub(super) fn event_bytes(event: &Event) -> usize {
    event.key.len() + event.value.len() + EVENT_OVERHEAD_BYTES
}

/// A watcher's events of one revision.
#[derive(Clone, Debug)]
pub(super) struct EventBatch {
    pub revision: Revision,
    pub events: Arc<QueuedEvents>,
}

/// Shared by the queues of all watchers of the same range.
#[derive(Debug)]
pub(super) struct QueuedEvents {
    events: Vec<Event>,
    bytes: usize,
    /// Counts these until they are dropped. No reservation, because each queue also counts its slots there.
    memory: Arc<MemoryShare>,
}

impl EventBatch {
    pub fn new(revision: Revision, events: Vec<Event>, memory: &Arc<MemoryShare>) -> Self {
        let bytes = events.iter().map(event_bytes).sum();
        memory.add(bytes);
        Self { revision, events: Arc::new(QueuedEvents { events, bytes, memory: memory.clone() }) }
    }
}

impl Deref for QueuedEvents {
    type Target = [Event];

    fn deref(&self) -> &[Event] {
        &self.events
    }
}

impl Drop for QueuedEvents {
    fn drop(&mut self) {
        self.memory.subtract(self.bytes);
    }
}

/// Oldest first.
#[derive(Debug, Default)]
pub(super) struct EventQueue {
    batches: VecDeque<EventBatch>,
    events: usize,
    bytes: usize,
}

impl EventQueue {
    fn has_space(&self, batch: &EventBatch, limits: &Limits) -> bool {
        self.events + batch.events.len() <= limits.watcher_events_max
            && self.bytes + batch.events.bytes <= limits.watcher_bytes_max
    }

    fn push(&mut self, batch: EventBatch) {
        self.events += batch.events.len();
        self.bytes += batch.events.bytes;
        batch.events.memory.add(SLOT_BYTES);
        self.batches.push_back(batch);
    }

    fn push_front(&mut self, batch: EventBatch) {
        self.push(batch);
        self.batches.rotate_right(1);
    }

    fn pop(&mut self) -> Option<EventBatch> {
        let batch = self.batches.pop_front()?;
        self.events -= batch.events.len();
        self.bytes -= batch.events.bytes;
        batch.events.memory.subtract(SLOT_BYTES);
        if self.batches.is_empty() {
            self.batches.shrink_to(IDLE_SLOTS_MAX);
        }
        Some(batch)
    }

    fn front(&self) -> Option<Revision> {
        self.batches.front().map(|batch| batch.revision)
    }
}

impl Drop for EventQueue {
    fn drop(&mut self) {
        if let Some(batch) = self.batches.front() {
            batch.events.memory.subtract(self.batches.len() * SLOT_BYTES);
        }
    }
}

#[derive(Debug)]
pub(super) enum WatcherQueue {
    Synced {
        /// In the future if the watch starts there.
        from: Revision,
        queue: EventQueue,
    },
    Unsynced {
        /// First revision not taken.
        next: Revision,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PushResult {
    Queued,
    /// The full queue was dropped. The watcher reads history from its first revision on.
    FellBehind,
    /// Too old, or still to be read from history.
    PassedOver,
}

impl WatcherQueue {
    pub fn synced(from: Revision) -> Self {
        WatcherQueue::Synced { from, queue: EventQueue::default() }
    }

    pub fn events(&self) -> usize {
        match self {
            WatcherQueue::Synced { queue, .. } => queue.events,
            WatcherQueue::Unsynced { .. } => 0,
        }
    }

    /// The oldest queued revision.
    pub fn front(&self) -> Option<Revision> {
        match self {
            WatcherQueue::Synced { queue, .. } => queue.front(),
            WatcherQueue::Unsynced { .. } => None,
        }
    }

    pub fn push(&mut self, batch: &EventBatch, limits: &Limits) -> PushResult {
        let WatcherQueue::Synced { from, queue } = self else { return PushResult::PassedOver };
        if batch.revision < *from {
            return PushResult::PassedOver;
        }
        if queue.has_space(batch, limits) {
            queue.push(batch.clone());
            return PushResult::Queued;
        }
        *self = WatcherQueue::Unsynced { next: queue.front().unwrap_or(batch.revision) };
        PushResult::FellBehind
    }

    /// Drops a queue that begins before `revision`. Returns whether it did.
    pub fn drop_older(&mut self, revision: Revision) -> bool {
        let Some(next) = self.front().filter(|front| *front < revision) else { return false };
        *self = WatcherQueue::Unsynced { next };
        true
    }

    /// Takes the oldest entry, if not newer than `upto`.
    pub fn pop(&mut self, upto: Revision) -> Option<EventBatch> {
        let WatcherQueue::Synced { queue, .. } = self else { return None };
        if queue.front()? > upto { None } else { queue.pop() }
    }

    /// Undoes the last [`pop`](Self::pop). The hub may have filled or dropped the queue since then.
    pub fn put_back(&mut self, batch: EventBatch, limits: &Limits) {
        match self {
            WatcherQueue::Synced { queue, .. } if queue.has_space(&batch, limits) => queue.push_front(batch),
            _ => *self = WatcherQueue::Unsynced { next: batch.revision },
        }
    }

    /// The first revision that was not taken, if the queue is complete through `published`.
    pub fn next_revision(&self, published: Revision) -> Revision {
        match self {
            WatcherQueue::Synced { from, queue } => queue.front().unwrap_or_else(|| published.next().max(*from)),
            WatcherQueue::Unsynced { next } => *next,
        }
    }

    /// A snapshot skipped the events between `before` and `revision`.
    pub fn reset(&mut self, before: Revision, revision: Revision) {
        let WatcherQueue::Synced { .. } = self else { return };
        let next = self.next_revision(before);
        *self = if next <= revision && !mutant_active!(WatchGapAtSnapshot) {
            WatcherQueue::Unsynced { next }
        } else {
            WatcherQueue::synced(next)
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_count_while_they_are_used_and_are_freed_afterwards() {
        let memory = MemoryShare::new(usize::MAX);
        let batch = EventBatch::new(Revision(2), Vec::new(), &memory);
        let mut queues: [EventQueue; 2] = Default::default();
        (0..1000).for_each(|number| queues[number % 2].push(batch.clone()));
        assert_eq!(memory.used_bytes(), 1000 * SLOT_BYTES);
        let [mut drained, dropped] = queues;
        drop(dropped);
        while drained.pop().is_some() {}
        assert_eq!((memory.used_bytes(), drained.batches.capacity()), (0, IDLE_SLOTS_MAX));
    }
}

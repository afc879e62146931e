//! Shared between a stream and the hub: the queues of its watchers, and its wakeup.
//!
//! Lock order: hub, then queues. No callbacks run under the lock of the queues.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::ops::Bound;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::types::{Limits, Revision};
use parking_lot::Mutex;

use super::hub::WatchClient;
use super::watch_id::WatchId;
use super::watcher_queue::{EventBatch, PushResult, WatcherQueue};

/// Called when a stream may have work. Must not block or call the hub. If the stream is awake, its next sleep must end
/// at once, as with `tokio::sync::Notify::notify_one`.
pub type Wake = Arc<dyn Fn() + Send + Sync>;

pub(super) struct StreamQueues {
    wake: Wake,
    pub client: OnceLock<WatchClient>,
    queues: Mutex<QueueMap>,
}

#[derive(Default)]
struct QueueMap {
    by_id: BTreeMap<WatchId, WatcherQueue>,
    /// The first key that each watcher covers.
    first_keys: BTreeMap<WatchId, Bytes>,
    /// Watchers with queued events.
    ready: BTreeSet<WatchId>,
    /// Unsynced watchers.
    unsynced: BTreeSet<WatchId>,
    pending_events: usize,
    /// The last publish with events for this stream, to wake it once per publish.
    last_publish: u64,
}

pub(super) enum PopResult {
    Batch(EventBatch),
    /// Nothing up to the requested revision.
    Drained,
    FellBehind,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct UnsyncedWatcher {
    pub id: WatchId,
    pub next: Revision,
}

/// Progress of a stream.
pub(super) enum StreamProgress {
    /// Some watchers are unsynced.
    CatchingUp,
    /// All events through `revision` were taken, and all watchers start by `start`.
    Through { revision: Revision, start: Revision },
}

/// A stream's share of [`super::WatchCounts`].
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct StreamCounts {
    pub watchers: usize,
    pub slow_watchers: usize,
    pub pending_events: usize,
}

impl fmt::Debug for StreamQueues {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("StreamQueues").field("counts", &self.counts()).finish_non_exhaustive()
    }
}

impl StreamQueues {
    pub fn new(wake: Wake) -> Self {
        Self { wake, client: OnceLock::new(), queues: Mutex::default() }
    }

    pub fn wake(&self) {
        (self.wake)();
    }

    pub fn counts(&self) -> StreamCounts {
        let queues = self.queues.lock();
        StreamCounts {
            watchers: queues.by_id.len(),
            slow_watchers: queues.unsynced.len(),
            pending_events: queues.pending_events,
        }
    }

    /// The oldest revision that a watcher has yet to take, and the first key of that watcher.
    pub fn furthest_behind(&self, published: Revision) -> Option<(Revision, Bytes)> {
        let queues = self.queues.lock();
        let behind = queues.ready.iter().chain(&queues.unsynced);
        let (next, id) = behind.map(|id| (queues.by_id[id].next_revision(published), id)).min()?;
        Some((next, queues.first_keys[id].clone()))
    }

    // ---- Called by the hub, under its lock ----

    pub fn add(&self, id: WatchId, first_key: Bytes, queue: WatcherQueue) {
        let mut queues = self.queues.lock();
        queues.first_keys.insert(id, first_key);
        if matches!(queue, WatcherQueue::Unsynced { .. }) {
            queues.unsynced.insert(id);
        }
        let replaced = queues.by_id.insert(id, queue);
        assert!(replaced.is_none(), "duplicate watch id: {id}");
    }

    pub fn remove(&self, id: WatchId) {
        let queues = &mut *self.queues.lock();
        let Some(queue) = queues.by_id.remove(&id) else { return };
        queues.pending_events -= queue.events();
        queues.first_keys.remove(&id);
        queues.ready.remove(&id);
        queues.unsynced.remove(&id);
    }

    /// Queues events as part of publish number `publish`. Returns whether to wake the stream, at most once per publish.
    pub fn push(&self, id: WatchId, batch: &EventBatch, limits: &Limits, publish: u64) -> bool {
        let queues = &mut *self.queues.lock();
        let queue = queues.by_id.get_mut(&id).expect("a watcher in the index has a queue");
        let before = queue.events();
        match queue.push(batch, limits) {
            PushResult::PassedOver => return false,
            PushResult::Queued => {
                queues.pending_events += batch.events.len();
                queues.ready.insert(id);
            }
            PushResult::FellBehind => {
                sometimes!(WatcherFellBehind);
                queues.pending_events -= before;
                queues.ready.remove(&id);
                queues.unsynced.insert(id);
            }
        }
        let first = queues.last_publish != publish;
        queues.last_publish = publish;
        first
    }

    /// Drops all queues that begin before `revision`: their watchers read history. Returns whether there were any.
    pub fn drop_older(&self, revision: Revision) -> bool {
        let QueueMap { by_id, ready, unsynced, pending_events, .. } = &mut *self.queues.lock();
        let ready_before = ready.len();
        ready.retain(|id| {
            let queue = by_id.get_mut(id).expect("a ready watcher has a queue");
            let events = queue.events();
            let is_dropped = queue.drop_older(revision);
            if is_dropped {
                *pending_events -= events;
                unsynced.insert(*id);
            }
            !is_dropped
        });
        ready.len() < ready_before
    }

    /// Marks watchers as synced that have read everything published.
    pub fn mark_synced(&self, ids: &[WatchId], published: Revision) {
        let queues = &mut *self.queues.lock();
        for id in ids {
            let queue = queues.by_id.get_mut(id).expect("the stream names its own watchers");
            if let WatcherQueue::Unsynced { next } = *queue
                && next > published
            {
                *queue = WatcherQueue::synced(next);
                queues.unsynced.remove(id);
                sometimes!(WatcherCaughtUp);
            }
        }
    }

    pub fn reset(&self, before: Revision, revision: Revision) {
        let queues = &mut *self.queues.lock();
        queues.ready.clear();
        queues.pending_events = 0;
        for (id, queue) in &mut queues.by_id {
            sometimes!(WatcherSawSnapshot);
            queue.reset(before, revision);
            if matches!(queue, WatcherQueue::Unsynced { .. }) {
                queues.unsynced.insert(*id);
            }
        }
    }

    // ---- Called by the stream ----

    /// Up to `max` watchers with events not newer than `upto`, round-robin after `after`.
    pub fn ready(&self, after: Option<WatchId>, upto: Revision, max: usize) -> Vec<WatchId> {
        let queues = self.queues.lock();
        let due = |id: &WatchId| queues.by_id[id].front().is_some_and(|front| front <= upto);
        round_robin(&queues.ready, after).filter(due).take(max).collect()
    }

    pub fn pop(&self, id: WatchId, upto: Revision) -> PopResult {
        let queues = &mut *self.queues.lock();
        let queue = queues.by_id.get_mut(&id).expect("the stream names its own watchers");
        match queue.pop(upto) {
            Some(batch) => {
                queues.pending_events -= batch.events.len();
                if queue.events() == 0 {
                    queues.ready.remove(&id);
                }
                PopResult::Batch(batch)
            }
            None if matches!(queue, WatcherQueue::Unsynced { .. }) => PopResult::FellBehind,
            None => PopResult::Drained,
        }
    }

    /// Undoes the calls of [`pop`](Self::pop) that returned `batches`, at least one.
    pub fn put_back(&self, id: WatchId, batches: Vec<EventBatch>, limits: &Limits) {
        let queues = &mut *self.queues.lock();
        let queue = queues.by_id.get_mut(&id).expect("the stream names its own watchers");
        queues.pending_events -= queue.events();
        batches.into_iter().rev().for_each(|batch| queue.put_back(batch, limits));
        queues.pending_events += queue.events();
        if matches!(queue, WatcherQueue::Unsynced { .. }) {
            queues.ready.remove(&id);
            queues.unsynced.insert(id);
        } else {
            queues.ready.insert(id);
        }
    }

    /// The first revision that the watcher has not taken. `published` must have been read before this call.
    pub fn next_revision(&self, id: WatchId, published: Revision) -> Revision {
        self.queues.lock().by_id[&id].next_revision(published)
    }

    /// Up to `max` unsynced watchers, round-robin after `after`. Only the stream itself changes them.
    pub fn unsynced_watchers(&self, after: Option<WatchId>, max: usize) -> Vec<UnsyncedWatcher> {
        let queues = self.queues.lock();
        let reader = |id: WatchId| match queues.by_id[&id] {
            WatcherQueue::Unsynced { next } => Some(UnsyncedWatcher { id, next }),
            WatcherQueue::Synced { .. } => None,
        };
        round_robin(&queues.unsynced, after).filter_map(reader).take(max).collect()
    }

    pub fn has_unsynced(&self) -> bool {
        !self.queues.lock().unsynced.is_empty()
    }

    /// Advances an unsynced watcher after reading history.
    pub fn advance(&self, id: WatchId, to: Revision) {
        let mut queues = self.queues.lock();
        let queue = queues.by_id.get_mut(&id).expect("the stream names its own watchers");
        match queue {
            WatcherQueue::Unsynced { next } if *next <= to => *next = to,
            _ => panic!("watcher {id} moves from {queue:?} to {to}: only a lagging one moves, and only forward"),
        }
    }

    /// `published` must have been read before this call.
    pub fn progress(&self, published: Revision) -> StreamProgress {
        let queues = self.queues.lock();
        if !queues.unsynced.is_empty() {
            return StreamProgress::CatchingUp;
        }
        let mut revision = published;
        let mut start = Revision::FIRST;
        for queue in queues.by_id.values() {
            if let WatcherQueue::Synced { from, .. } = queue {
                start = start.max(*from);
            }
            if let Some(front) = queue.front().filter(|_| !mutant_active!(WatchProgressTooFar)) {
                revision = revision.min(Revision(front.0 - 1));
            }
        }
        StreamProgress::Through { revision, start }
    }

    /// Whether everything through `published` was taken, and the watcher has started.
    pub fn is_up_to_date(&self, id: WatchId, published: Revision) -> bool {
        match self.queues.lock().by_id.get(&id) {
            Some(queue @ WatcherQueue::Synced { from, .. }) => {
                *from <= published.next() && queue.front().is_none_or(|front| front > published)
            }
            Some(WatcherQueue::Unsynced { .. }) | None => false,
        }
    }
}

fn round_robin(ids: &BTreeSet<WatchId>, after: Option<WatchId>) -> impl Iterator<Item = WatchId> + '_ {
    let behind = after.map_or(Bound::Unbounded, Bound::Excluded);
    let rest = after.map(|after| ids.range(..=after)).into_iter().flatten();
    ids.range((behind, Bound::Unbounded)).chain(rest).copied()
}

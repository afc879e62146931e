//! Distributes committed events to the watchers of a node.

use std::collections::BTreeMap;
use std::fmt;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicI64, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use holdfast_base::memory::Share;
use holdfast_base::types::{Limits, Revision};
use parking_lot::Mutex;

use super::filter::WatchFilter;
use super::index::{Subscription, SubscriptionId, WatcherIndex};
use super::shared_history::SharedHistory;
use super::stream::{StreamOptions, WatchStream};
use super::stream_queues::{StreamQueues, Wake};
use super::watch_id::WatchId;
use super::watcher_queue::WatcherQueue;
use crate::mvcc::RevisionEvents;

/// See the module for the invariants.
pub struct WatchHub {
    limits: Limits,
    /// The newest revision whose events are all queued. Written under the registry lock, after the queues, so all
    /// events up to it are found in a queue read afterwards.
    published: AtomicI64,
    registry: Mutex<Registry>,
    /// Dropped when all streams are synced.
    history: Mutex<Weak<SharedHistory>>,
}

struct Registry {
    index: WatcherIndex,
    streams: BTreeMap<StreamId, Arc<StreamQueues>>,
    /// Streams to wake at a revision, at most one entry each.
    revision_wakeups: BTreeMap<(Revision, StreamId), Arc<StreamQueues>>,
    streams_opened: u64,
    watchers_created: u64,
    publishes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct StreamId(u64);

/// For metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct WatchCounts {
    pub streams: usize,
    pub watchers: usize,
    pub slow_watchers: usize,
    pub pending_events: usize,
}

/// Who reads a stream.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WatchClient {
    pub user: Option<Arc<str>>,
    pub address: Option<SocketAddr>,
}

/// The watcher of a stream that is furthest behind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatcherLag {
    pub client: WatchClient,
    pub first_key: Bytes,
    /// Published revisions that it has yet to pass.
    pub revisions: i64,
}

impl fmt::Debug for WatchHub {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Hub").field("published", &self.published()).finish_non_exhaustive()
    }
}

impl WatchHub {
    /// `revision` is that of the state.
    pub fn new(revision: Revision, limits: Limits) -> Arc<Self> {
        let registry = Registry {
            index: WatcherIndex::new(Arc::clone(limits.memory.share(Share::WatchQueues))),
            streams: BTreeMap::new(),
            revision_wakeups: BTreeMap::new(),
            streams_opened: 0,
            watchers_created: 0,
            publishes: 0,
        };
        Arc::new(Self {
            limits,
            published: AtomicI64::new(revision.0),
            registry: Mutex::new(registry),
            history: Mutex::default(),
        })
    }

    /// `wake` is called when the stream must call [`WatchStream::next`].
    pub fn open(self: &Arc<Self>, options: StreamOptions, wake: Wake) -> WatchStream {
        let queues = Arc::new(StreamQueues::new(wake));
        let mut registry = self.registry.lock();
        registry.streams_opened += 1;
        let id = StreamId(registry.streams_opened);
        registry.streams.insert(id, queues.clone());
        drop(registry);
        WatchStream::new(self.clone(), id, queues, options)
    }

    /// Distributes committed events, in order. Call it after writing to the engine and before responding to the
    /// writers.
    ///
    /// Never waits for a watcher, and memory is bounded: a full queue is dropped, and its watcher reads history. So are
    /// the older ones if all queues together are too large.
    pub fn publish(&self, committed: &[RevisionEvents]) {
        let mut guard = self.registry.lock();
        let registry = &mut *guard;
        registry.publishes += 1;
        let publish = registry.publishes;
        let mut newest = self.published();
        let mut to_wake = Vec::new();
        for revision_events in committed {
            assert!(revision_events.revision > newest, "{} is published after {newest}", revision_events.revision);
            newest = revision_events.revision;
            registry.index.route(revision_events, self.limits.watcher_events_max, &mut |subscription, batch| {
                let queues = &subscription.queues;
                if queues.push(subscription.watch_id, batch, &self.limits, publish) {
                    to_wake.push(queues.clone());
                }
            });
        }
        if let Some(first) = committed.first()
            && self.limits.memory.share(Share::WatchQueues).is_exceeded()
        {
            let behind = registry.streams.values().filter(|queues| queues.drop_older(first.revision));
            to_wake.extend(behind.cloned());
        }
        self.published.store(newest.0, Ordering::Release);
        to_wake.append(&mut registry.due_wakeups(newest));
        drop(guard);
        to_wake.iter().for_each(|queues| queues.wake());
    }

    /// Call this after a snapshot replaced the state by one at `revision`, once the new state is readable.
    ///
    /// Watchers behind `revision` re-read history, or are canceled if it was compacted.
    pub fn reset(&self, revision: Revision) {
        let mut registry = self.registry.lock();
        let before = self.published();
        for queues in registry.streams.values() {
            queues.reset(before, revision);
        }
        self.published.store(revision.0, Ordering::Release);
        let _ = registry.due_wakeups(revision);
        let to_wake: Vec<Arc<StreamQueues>> = registry.streams.values().cloned().collect();
        drop(registry);
        to_wake.iter().for_each(|queues| queues.wake());
    }

    /// Makes all streams check whether their watchers may go on.
    pub fn wake_all(&self) {
        let to_wake: Vec<Arc<StreamQueues>> = self.registry.lock().streams.values().cloned().collect();
        to_wake.iter().for_each(|queues| queues.wake());
    }

    /// The newest revision available to watchers.
    pub fn published(&self) -> Revision {
        Revision(self.published.load(Ordering::Acquire))
    }

    /// A copy, so that a report on them does not delay publishing.
    fn all_queues(&self) -> Vec<Arc<StreamQueues>> {
        self.registry.lock().streams.values().cloned().collect()
    }

    /// The streams with a watcher that has yet to take `revision` or an earlier one.
    pub fn lagging(&self, revision: Revision) -> impl Iterator<Item = WatcherLag> {
        let published = self.published();
        self.all_queues().into_iter().filter_map(move |queues| {
            let (next, first_key) = queues.furthest_behind(published).filter(|(next, _)| *next <= revision)?;
            let client = queues.client.get().cloned().unwrap_or_default();
            Some(WatcherLag { client, first_key, revisions: published.next().0 - next.0 })
        })
    }

    pub fn counts(&self) -> WatchCounts {
        let all_queues = self.all_queues();
        let mut counts = WatchCounts { streams: all_queues.len(), ..WatchCounts::default() };
        for total in all_queues.iter().map(|queues| queues.counts()) {
            counts.watchers += total.watchers;
            counts.slow_watchers += total.slow_watchers;
            counts.pending_events += total.pending_events;
        }
        counts
    }

    // ---- Called by streams ----

    /// History shared by unsynced streams. A stream keeps it until it is synced.
    pub(super) fn shared_history(&self) -> Arc<SharedHistory> {
        let mut history = self.history.lock();
        history.upgrade().unwrap_or_else(|| {
            let fresh = Arc::default();
            *history = Arc::downgrade(&fresh);
            fresh
        })
    }

    pub(super) fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Adds a watcher for events from revision `from` on.
    pub(super) fn subscribe(
        &self,
        queues: &Arc<StreamQueues>,
        watch_id: WatchId,
        filter: WatchFilter,
        from: Revision,
    ) -> Arc<Subscription> {
        let mut registry = self.registry.lock();
        registry.watchers_created += 1;
        let id = SubscriptionId(registry.watchers_created);
        let subscription = Arc::new(Subscription { id, watch_id, filter, queues: queues.clone() });
        // Under the lock there is no partial publish: older events are in history, later ones will be queued.
        let queue =
            if from > self.published() { WatcherQueue::synced(from) } else { WatcherQueue::Unsynced { next: from } };
        queues.add(watch_id, subscription.filter.range.start.clone(), queue);
        registry.index.insert(subscription.clone());
        subscription
    }

    /// Nothing is delivered to the watcher afterwards.
    pub(super) fn unsubscribe(&self, subscription: &Subscription) {
        let mut registry = self.registry.lock();
        registry.index.remove(subscription);
        subscription.queues.remove(subscription.watch_id);
    }

    /// Marks watchers as synced if they have read everything published.
    pub(super) fn mark_synced(&self, queues: &StreamQueues, watch_ids: &[WatchId]) {
        // A concurrent publish may have passed this stream already, but not be counted as published. Its events would
        // be lost.
        let _no_publish_is_half_way = self.registry.lock();
        queues.mark_synced(watch_ids, self.published());
    }

    /// Wakes the stream at `revision`, or at once if it was published. Replaces its previous entry.
    pub(super) fn wake_at(
        &self,
        revision: Revision,
        stream: StreamId,
        before: Option<Revision>,
        queues: &Arc<StreamQueues>,
    ) {
        let mut registry = self.registry.lock();
        if let Some(before) = before {
            registry.revision_wakeups.remove(&(before, stream));
        }
        if revision > self.published() {
            registry.revision_wakeups.insert((revision, stream), queues.clone());
        } else {
            drop(registry);
            queues.wake();
        }
    }

    pub(super) fn close<'a>(
        &self,
        stream: StreamId,
        wakeup_revision: Option<Revision>,
        subscriptions: impl Iterator<Item = &'a Subscription>,
    ) {
        let mut registry = self.registry.lock();
        for subscription in subscriptions {
            registry.index.remove(subscription);
        }
        registry.streams.remove(&stream);
        if let Some(revision) = wakeup_revision {
            registry.revision_wakeups.remove(&(revision, stream));
        }
    }
}

impl Registry {
    fn due_wakeups(&mut self, published: Revision) -> Vec<Arc<StreamQueues>> {
        let later = self.revision_wakeups.split_off(&(published.next(), StreamId(0)));
        std::mem::replace(&mut self.revision_wakeups, later).into_values().collect()
    }
}

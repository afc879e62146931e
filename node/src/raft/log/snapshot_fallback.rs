//! Log entries that became unreadable but are covered by the state: followers get a snapshot instead.
//!
//! ```text
//!   a follower needs the entry --> the read finds it corrupt --> noted --> nothing is sent, the stream ends
//!                                                                 |
//!                                                                 +----> a snapshot; the log is purged up to there
//!   next stream to the follower: openraft sees that the log starts after the needed entry, and sends the snapshot
//! ```
//!
//! This member does not need the entry. Entries that were purged early, on a full disk, are treated alike. Entries that
//! the state does not cover must be restored first; until then nothing is sent either.
//!
//! The purge waits for a leader. Its messages detect a member that has lost writes too, and that member replaces itself
//! only if its log still shows damage (`node/log_damage.rs`).

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::rt::watch::WatchReceiver as _;
use holdfast_base::types::LogId;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::apply::CorruptEntries;
use crate::raft::Replica;
use crate::raft::election::leadership::find_live_leader;

/// Delay before the next request to openraft.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(5);

/// Whether a state whose last entry is `applied` certainly has `entry`. Index 0 also means that nothing is applied yet.
pub fn is_applied(entry: LogId, applied: LogId) -> bool {
    applied.index != 0 && entry.index <= applied.index
}

/// The list of these entries. Cheap to clone; clones share the list.
#[derive(Clone)]
pub struct SnapshotFallback {
    inner: Arc<Inner>,
}

struct Inner {
    /// The last applied entry.
    applied: rt::watch::Receiver<LogId>,
    /// Gets the entries that the state does not cover.
    corrupt_entries: CorruptEntries,
    list: Mutex<BTreeSet<LogId>>,
    /// The log was purged up to here without openraft, whose purged index is still lower.
    purged_early: Mutex<Option<LogId>>,
    added: Notify,
}

impl fmt::Debug for SnapshotFallback {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_tuple("Unreadable").field(&self.inner.list.lock()).finish()
    }
}

impl SnapshotFallback {
    pub fn new(applied: rt::watch::Receiver<LogId>, corrupt_entries: CorruptEntries) -> Self {
        Self {
            inner: Arc::new(Inner {
                applied,
                corrupt_entries,
                list: Mutex::default(),
                purged_early: Mutex::default(),
                added: Notify::new(),
            }),
        }
    }

    /// Adds an entry that could not be read.
    pub fn add(&self, log_id: LogId) {
        if !self.is_covered(log_id) {
            self.inner.corrupt_entries.add(log_id);
            return;
        }
        let mut list = self.inner.list.lock();
        let (is_first, is_new) = (list.is_empty(), list.insert(log_id));
        drop(list);
        // Logs once until the next purge, because one damaged file can have thousands of entries.
        if is_first {
            let doc = "docs/runbooks/corruption.md#raft-log";
            tracing::error!(event = "damage", %log_id, doc, "applied log entry unreadable");
        }
        if is_new {
            self.inner.added.notify_one();
        }
    }

    /// Whether this member's state has the entry.
    pub fn is_covered(&self, log_id: LogId) -> bool {
        is_applied(log_id, *self.inner.applied.borrow_watched())
    }

    /// Whether the entry after `prev` is corrupt, or was purged early.
    pub fn is_next(&self, prev: Option<u64>) -> bool {
        let next = prev.map_or(0, |prev| prev + 1);
        let is_purged = self.inner.purged_early.lock().is_some_and(|upto| next <= upto.index);
        is_purged
            || self.inner.list.lock().iter().any(|log_id| log_id.index == next)
            || self.inner.corrupt_entries.list().iter().any(|log_id| log_id.index == next)
    }

    /// Whether a follower waits for a snapshot because of such entries.
    pub fn is_active(&self) -> bool {
        self.newest().is_some()
    }

    /// Ascending.
    pub(crate) fn list(&self) -> Vec<LogId> {
        self.inner.list.lock().iter().copied().collect()
    }

    pub(crate) fn remove_restored(&self, log_id: LogId) {
        self.inner.list.lock().remove(&log_id);
    }

    pub fn count(&self) -> usize {
        self.inner.list.lock().len()
    }

    /// Call when the log is purged up to an entry that a checkpoint covers, without a request from openraft.
    pub fn purged_early(&self, upto: LogId) {
        *self.inner.purged_early.lock() = Some(upto);
        self.inner.added.notify_one();
    }

    fn newest(&self) -> Option<LogId> {
        let purged = *self.inner.purged_early.lock();
        self.inner.list.lock().last().copied().max(purged)
    }

    /// Removes entries up to `upto`, where the log was purged.
    fn remove_purged(&self, upto: u64) {
        self.inner.list.lock().retain(|log_id| log_id.index > upto);
        self.inner.purged_early.lock().take_if(|purged| purged.index <= upto);
    }
}

impl Replica {
    /// Replaces unreadable entries by snapshots, until Raft stops. A witness cannot send one: `witness_keeps` restores
    /// what it can, and returns whether the rest must stay.
    pub async fn run_snapshot_fallback<F: Future<Output = bool>>(self, witness_keeps: impl Fn() -> F) {
        let Self { raft, mut status_changes, snapshot_fallback: unreadable, peers, leader_timeout, .. } = self;
        let mut retry = rt::Backoff::new(RETRY_INTERVAL, RETRY_INTERVAL_MAX);
        loop {
            let Some(newest) = unreadable.newest() else {
                retry.reset();
                drop(status_changes.borrow_and_update());
                tokio::select! {
                    biased;
                    () = unreadable.inner.added.notified() => {}
                    // Only detects that Raft has stopped.
                    changed = status_changes.changed() => if changed.is_err() { return },
                }
                continue;
            };
            let (snapshot, purged, leader) = {
                let metrics = raft.metrics();
                let metrics = metrics.borrow_watched();
                let index_of = |id: &Option<crate::raft::types::OpenraftLogId>| id.as_ref().map(|id| id.index);
                (
                    index_of(&metrics.snapshot),
                    index_of(&metrics.purged),
                    find_live_leader(&metrics, &peers, leader_timeout),
                )
            };
            if let Some(upto) = purged.filter(|purged| *purged >= newest.index) {
                tracing::info!(upto, reason = "entries unavailable", "raft log purged");
                unreadable.remove_purged(upto);
                continue;
            }
            let may_keep = unreadable.inner.purged_early.lock().is_none();
            let is_kept = match peers.is_witness() {
                true if may_keep => witness_keeps().await || leader.is_none(),
                // Without a backoff, because the first commit of a new leader may need the snapshot.
                false if may_keep && leader.is_none() => {
                    match rt::timeout(RETRY_INTERVAL, status_changes.changed()).await {
                        Ok(Err(_stopped)) => return,
                        Ok(Ok(())) | Err(_) => continue,
                    }
                }
                _ => false,
            };
            let result = if is_kept {
                Ok(())
            } else if snapshot < Some(newest.index) {
                raft.trigger().snapshot().await
            } else {
                // Delayed by openraft while it sends these entries.
                raft.trigger().purge_log(newest.index).await
            };
            if result.is_err() {
                return;
            }
            retry.wait().await;
        }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_base::rt::watch::WatchSender as _;

    use super::*;

    fn at(index: u64) -> LogId {
        LogId { term: 1, index }
    }

    #[test]
    fn only_entries_covered_by_the_state_are_added() {
        let (state, applied) = rt::watch::channel(LogId::default());
        let corrupt_entries = CorruptEntries::default();
        let snapshot_fallback = SnapshotFallback::new(applied, corrupt_entries.clone());
        snapshot_fallback.add(at(0));
        assert_eq!((snapshot_fallback.count(), corrupt_entries.list()), (0, vec![at(0)]), "nothing is applied yet");
        corrupt_entries.remove(at(0));
        state.send(at(5)).unwrap();
        [6, 5, 3, 3].into_iter().for_each(|index| snapshot_fallback.add(at(index)));
        assert!(corrupt_entries.list() == [at(6)] && snapshot_fallback.is_next(Some(5)));
        corrupt_entries.remove(at(6));
        assert_eq!((snapshot_fallback.count(), snapshot_fallback.newest()), (2, Some(at(5))));
        assert!(snapshot_fallback.is_next(Some(2)) && snapshot_fallback.is_next(Some(4)));
        assert!(!snapshot_fallback.is_next(Some(3)) && !snapshot_fallback.is_next(None));
        snapshot_fallback.remove_purged(4);
        assert_eq!((snapshot_fallback.count(), snapshot_fallback.is_next(Some(2))), (1, false));
        snapshot_fallback.remove_purged(5);
        assert_eq!(snapshot_fallback.newest(), None);
    }
}

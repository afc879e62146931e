//! The corrupt entries of this member's log.
//!
//! Nothing from the first of them on is applied or acknowledged, and the member cannot lead. An entry leaves the list
//! when it is restored from another member's log, when a snapshot covers it, or when it is truncated as uncommitted.

use std::sync::Arc;

use holdfast_base::rt;
use holdfast_base::rt::watch::{WatchReceiver as _, WatchSender as _};
use holdfast_base::types::LogId;

/// Cheap to clone; clones share the list.
#[derive(Clone)]
pub struct CorruptEntries {
    /// Ascending.
    list: Arc<rt::watch::Sender<Vec<LogId>>>,
}

impl std::fmt::Debug for CorruptEntries {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("CorruptEntries").field(&self.list()).finish()
    }
}

impl Default for CorruptEntries {
    fn default() -> Self {
        Self::new(Vec::new())
    }
}

impl CorruptEntries {
    /// `list` is ascending.
    pub fn new(list: Vec<LogId>) -> Self {
        Self { list: Arc::new(rt::watch::channel(list).0) }
    }

    pub fn first(&self) -> Option<LogId> {
        self.list.borrow_watched().first().copied()
    }

    pub fn is_empty(&self) -> bool {
        self.list.borrow_watched().is_empty()
    }

    pub fn list(&self) -> Vec<LogId> {
        self.list.borrow_watched().clone()
    }

    /// Notified of each change.
    pub fn changes(&self) -> rt::watch::Receiver<Vec<LogId>> {
        self.list.subscribe()
    }

    /// Resolves when no entry up to `index` is corrupt. An acknowledgement waits for this, because it commits all
    /// entries before it too, and a corrupt copy must not count (CTRL, FAST'18).
    pub async fn wait_whole_through(&self, index: u64) {
        if self.is_empty() {
            return;
        }
        let mut changes = self.changes();
        while self.first().is_some_and(|first| first.index <= index) {
            // Fails only without a sender, which `self` has.
            let _changed = changes.changed().await;
        }
    }

    /// Adds an entry that a read found corrupt.
    pub fn add(&self, log_id: LogId) {
        self.list.send_if_modified(|list| {
            let position = list.binary_search(&log_id);
            position.is_err_and(|position| {
                list.insert(position, log_id);
                true
            })
        });
    }

    /// Removes an entry that was restored.
    pub fn remove(&self, log_id: LogId) {
        self.retain(|corrupt_entry| *corrupt_entry != log_id);
    }

    /// Removes entries that the state covers.
    pub fn remove_covered(&self, applied: u64) {
        self.retain(|corrupt_entry| corrupt_entry.index > applied);
    }

    /// Removes entries after `last`, where the log was truncated.
    pub fn remove_truncated(&self, last: Option<u64>) {
        self.retain(|corrupt_entry| last.is_some_and(|last| corrupt_entry.index <= last));
    }

    fn retain(&self, keep: impl Fn(&LogId) -> bool) {
        self.list.send_if_modified(|list| {
            let before = list.len();
            list.retain(keep);
            list.len() != before
        });
    }
}

#[cfg(test)]
mod tests {
    use holdfast_base::rt::Rt;
    use openraft_rt::AsyncRuntime as _;

    use super::*;

    fn at(index: u64) -> LogId {
        LogId { term: 1, index }
    }

    #[test]
    fn corrupt_entries_are_removed_when_restored_covered_or_truncated() {
        let corrupt_entries = CorruptEntries::new(vec![at(3), at(5), at(9)]);
        let mut changes = corrupt_entries.changes();
        corrupt_entries.add(at(4));
        corrupt_entries.add(at(4));
        corrupt_entries.remove_truncated(Some(8));
        assert_eq!(corrupt_entries.list(), [at(3), at(4), at(5)]);
        corrupt_entries.remove_covered(3);
        corrupt_entries.remove(at(4));
        assert_eq!(corrupt_entries.first(), Some(at(5)));
        corrupt_entries.remove_truncated(Some(4));
        Rt::run(async move {
            changes.changed().await.unwrap();
            assert!(changes.borrow_and_update().is_empty());
        });
    }

    #[tokio::test]
    async fn acknowledgement_waits_for_all_entries_before_it() {
        let corrupt_entries = CorruptEntries::new(vec![at(3), at(5), at(9)]);
        corrupt_entries.wait_whole_through(2).await;
        let mut waiting = std::pin::pin!(corrupt_entries.wait_whole_through(8));
        for index in [3, 5] {
            assert!(futures::poll!(&mut waiting).is_pending());
            corrupt_entries.remove(at(index));
        }
        assert!(futures::poll!(&mut waiting).is_ready());
    }

    #[test]
    fn full_truncation_clears_corrupt_entries() {
        let corrupt_entries = CorruptEntries::new(vec![at(0)]);
        corrupt_entries.remove_truncated(None);
        assert!(corrupt_entries.is_empty());
    }
}

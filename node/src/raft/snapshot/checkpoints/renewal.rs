//! Frees the files that the state has deleted, and that only Raft's checkpoints still link to.

use std::io;
use std::sync::Arc;

use holdfast_base::rt;
use holdfast_base::types::LogId;
use holdfast_store::storage::PinnedFiles;

use super::{Inner, Snapshot, position};
use crate::raft::snapshot::SnapshotFiles;
use crate::raft::{Replica, convert};

impl Replica {
    /// Removes replaced checkpoints whose transfers have ended, and what failed installs have left. Returns what the
    /// remaining checkpoints keep. Call it regularly, because an idle member makes no further checkpoint.
    pub async fn prune_checkpoints(&self) -> io::Result<PinnedFiles> {
        let inner = Arc::clone(&self.checkpoints.inner);
        let prune = move || {
            inner.remove_retired();
            // The install has logged the first failure.
            let _retried_later = inner.store.remove_abandoned();
            inner.pinned_files()
        };
        rt::spawn_blocking(prune).await?
    }

    /// Replaces the newest checkpoint, if there is one. This flushes the state.
    pub async fn renew_checkpoint(&self) -> io::Result<()> {
        let (inner, committed) = (Arc::clone(&self.checkpoints.inner), self.committed.clone());
        rt::spawn_blocking(move || inner.renew(|applied| committed.includes(applied))).await?
    }

    /// Removes the files of the newest checkpoint, on a disk that is too full for a flush. This member sends no
    /// snapshot until it has renewed it. Recovery is not affected: it uses the state, which is at least as new on disk.
    pub async fn release_checkpoint(&self) -> io::Result<()> {
        let inner = Arc::clone(&self.checkpoints.inner);
        rt::spawn_blocking(move || inner.release()).await
    }

    pub fn is_checkpoint_released(&self) -> bool {
        self.checkpoints.inner.list.lock().newest.as_ref().is_some_and(|newest| newest.snapshot.is_released())
    }
}

impl Inner {
    /// Without Raft's checkpoints that are being made or removed, which would look like a backup for a moment.
    pub(super) fn pinned_files(&self) -> io::Result<PinnedFiles> {
        let list = self.list.lock();
        let newest = list.newest.as_ref().map(|newest| newest.snapshot.dir.clone());
        let sent = list.retired.iter().map(|retired| &retired.snapshot).filter(|files| files.is_in_use());
        let kept: Vec<_> = sent.map(|files| files.dir.clone()).chain(newest.clone()).collect();
        drop(list);
        // Only Raft's names begin with a number.
        let is_of_raft = |name: &str| name.starts_with(|first: char| first.is_ascii_digit());
        let counts = |name: &str| !is_of_raft(name) || kept.iter().any(|dir| dir.ends_with(name));
        self.store.pinned_files(newest.as_deref(), counts)
    }

    pub(super) fn renew(&self, is_committed: impl FnOnce(LogId) -> bool) -> io::Result<()> {
        let digests = self.changing.lock();
        let (applied, _) = position(self.store.engine().view().as_ref())?;
        let Some(newest) = self.list.lock().newest.as_ref().map(|it| it.meta.last_log_id) else { return Ok(()) };
        // A restarted member of an idle cluster sees no commit.
        let is_unchanged = newest == applied.map(convert::raft_log_id);
        // The state is ahead after a repair, which then makes a checkpoint itself.
        if !is_unchanged && !applied.is_some_and(is_committed) {
            return Ok(());
        }
        self.list.lock().is_outdated = true;
        self.replace_newest(&digests).map(drop)
    }

    /// Keeps the position, because openraft stops if it gets no snapshot.
    pub(super) fn release(&self) {
        let mut list = self.list.lock();
        let Some(newest) = list.newest.take_if(|newest| !newest.snapshot.is_released()) else { return };
        let snapshot = SnapshotFiles::new(Arc::clone(&self.disk), Default::default(), Vec::new());
        (list.newest, list.is_outdated) = (Some(Snapshot { meta: newest.meta.clone(), snapshot }), true);
        list.retired.push(newest);
        drop(list);
        self.remove_retired();
    }
}

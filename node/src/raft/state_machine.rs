//! openraft's state machine: announces committed entries to `apply/`. `snapshot/` makes and installs snapshots.

use std::io;
use std::sync::Arc;

use futures::{Stream, StreamExt};
use holdfast_base::metrics::DiskMetrics;
use holdfast_base::rt;
use holdfast_base::types::LogId;
use holdfast_store::storage::is_no_space;
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{OptionalSend, RaftSnapshotBuilder};

use super::convert;
use super::snapshot::SnapshotFiles;
use super::snapshot::checkpoints::{self, Checkpoints, Snapshot};
use super::types::{OpenraftLogId, SnapshotMeta, StoredMembership, TypeConfig};
use crate::apply::{Applier, CommitIndex};

/// A state that is further behind the committed entries would soon need another checkpoint. So it gets one only if the
/// log is large.
const CHECKPOINT_LAG_MAX: u64 = 1000;

/// Cheap to clone; clones share the state.
#[derive(Clone)]
pub struct StateMachineAdapter {
    applier: Arc<Applier>,
    committed: CommitIndex,
    checkpoints: Checkpoints,
    metrics: DiskMetrics,
}

impl StateMachineAdapter {
    pub fn new(applier: Arc<Applier>, committed: CommitIndex, checkpoints: Checkpoints, metrics: DiskMetrics) -> Self {
        Self { applier, committed, checkpoints, metrics }
    }

    /// The last applied entry, and the membership as of then.
    fn position(&self) -> io::Result<(Option<LogId>, StoredMembership)> {
        checkpoints::position(self.applier.store.engine().view().as_ref())
    }

    /// Halts the node on any state error: a replica must not skip entries.
    fn halt_on_error<T>(&self, what: &str, result: io::Result<T>) -> io::Result<T> {
        if let Err(error) = &result {
            self.applier.halt.trigger(&format!("{what}: {error}"));
        }
        result
    }

    /// The same for a step of an install, but restarts the node if the disk stays full. openraft cannot cancel an
    /// install, and a start frees the received files and its reserve, so the member votes again.
    fn end_on_install_error<T>(&self, what: &str, result: io::Result<T>) -> io::Result<T> {
        match &result {
            Err(error) if is_no_space(error) => {
                let reason = format!("no space to install a snapshot: {error}");
                self.applier.halt.restart(&reason, "docs/runbooks/disk-full.md");
                result
            }
            Ok(_) | Err(_) => self.halt_on_error(what, result),
        }
    }
}

impl RaftSnapshotBuilder<TypeConfig> for StateMachineAdapter {
    type SnapshotData = SnapshotFiles;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let started = rt::now();
        let built = self.checkpoints.make().await;
        self.metrics.checkpoint.observe(rt::elapsed_since(started).as_secs_f64());
        let built = self.halt_on_error("checkpoint failed", built)?;
        // A repair may have brought a state that is ahead of the commit index. openraft would never apply again.
        if let Some(last) = built.meta.last_log_id.filter(|_| self.checkpoints.is_started()) {
            self.committed.wait_includes(convert::log_id(&last)).await;
        }
        Ok(built)
    }
}

impl RaftStateMachine<TypeConfig> for StateMachineAdapter {
    type SnapshotData = SnapshotFiles;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<OpenraftLogId>, StoredMembership)> {
        let (applied, membership) = self.position()?;
        Ok((applied.map(convert::raft_log_id), membership))
    }

    /// Only announces the entries: openraft's next commands, such as installing a snapshot, wait for this call. To
    /// openraft "applied" therefore means committed.
    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut end = 0;
        while let Some(entry) = entries.next().await {
            let (entry, responder) = self.halt_on_error("committed entry unreadable", entry)?;
            end = entry.log_id.index + 1;
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        self.committed.advance_to(end);
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, force: bool) -> Option<Self> {
        // openraft retries after another snapshot interval.
        let is_useful = || self.committed.lag(&self.applier) <= CHECKPOINT_LAG_MAX || self.checkpoints.is_due();
        let may_build = || self.committed.covers(&self.applier) && is_useful() && self.checkpoints.may_make();
        (force || may_build()).then(|| self.clone())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotFiles) -> io::Result<()> {
        let installing = self.checkpoints.install(Snapshot { meta: meta.clone(), snapshot }, Arc::clone(&self.applier));
        let is_installed = self.end_on_install_error("snapshot install failed", installing.await)?;
        self.committed.advance_to(meta.last_log_id.map_or(0, |last| last.index + 1));
        if !is_installed {
            return Ok(());
        }
        // Entries after the snapshot may be waiting behind a corrupt one that it covers.
        self.committed.recheck();
        // openraft purges the log up to here, so this member needs its own snapshot to send.
        let checkpoint = self.checkpoints.make_after_install().await;
        self.end_on_install_error("checkpoint failed", checkpoint).map(drop)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        self.checkpoints.renew_if_damaged().await;
        Ok(self.checkpoints.newest())
    }
}

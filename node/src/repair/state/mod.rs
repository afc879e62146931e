//! Repairs a damaged state, and a log with corrupt entries, while the member runs.
//!
//! ```text
//!   corrupt log entries (wal/recovery) --+--> entries from the logs of peers (entries/), or dropped if they were
//!                                        |    never committed (entries/inquiry.rs)
//!                                        | if the peers have purged them
//!   damage (storage/store/damage.rs) ----+--> the log has every entry: it is applied into an empty state
//!                                        +--> else a snapshot from a peer that covers all that is missing here
//!                                        '--> else the readable parts of all members' states (merge/)
//!
//!   apply pauses --> the new state is verified and installed --> apply continues
//! ```
//!
//! Meanwhile the member keeps its vote, applies entries as long as it can, and serves what it can read. A peer verifies
//! its own state before it sends a snapshot, so damage does not spread. If a part is whole on no member, this one
//! stays as it is and tries again.

pub(super) mod at_start;
pub(super) mod attempts;
pub(super) mod merge;

use std::convert::Infallible;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::sometimes;
use holdfast_base::rt;
use holdfast_base::rt::watch::{WatchReceiver as _, WatchSender as _};
use holdfast_base::types::{Condition, MemberId};
use holdfast_store::storage::Engine;

use super::entries::inquiry::EntryInquiry;
use super::entries::restore_from;
use crate::health::Health;
use crate::member::Member;
use crate::raft::{FetchError, IncomingSnapshot, Replica, SnapshotFiles, fetch_snapshot};
use crate::repair::state::attempts::{Attempts, try_each_peer};
use merge::MergeError;

/// Time for the others to elect a leader, whose log then decides about corrupt entries.
const ELECTION_WAIT: Duration = Duration::from_secs(2);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// After a failed merge, the next one waits this many times as long as it took, because it may copy all data again.
const MERGE_BACKOFF_FACTOR: u32 = 4;

pub struct StateRepair {
    member: Arc<Member>,
    health: Arc<Health>,
}

#[derive(Debug, thiserror::Error)]
enum RepairError {
    #[error("no other member")]
    NoPeer,
    #[error("{0}")]
    Peers(String),
    #[error(transparent)]
    Disk(#[from] io::Error),
    #[error(transparent)]
    Merge(#[from] MergeError),
}

struct FailedMerge {
    error: RepairError,
    retry_at: rt::Instant,
}

impl StateRepair {
    pub fn new(member: Arc<Member>, health: Arc<Health>) -> Self {
        Self { member, health }
    }

    fn replica(&self) -> &Replica {
        self.member.replica()
    }

    /// Runs as long as the node.
    pub async fn run(self) {
        loop {
            if !self.is_needed() {
                self.wait_needed().await;
            }
            self.replica().candidacy().update();
            let started = rt::now();
            let (mut attempts, mut failed_merge) = (Attempts::default(), None);
            while self.is_needed() {
                let repaired = tokio::select! {
                    biased;
                    repaired = self.repair(&mut failed_merge) => repaired,
                    never = self.track_candidacy() => match never {},
                };
                // Apply was paused, or may continue now.
                self.replica().committed().recheck();
                self.replica().candidacy().update();
                let Err(error) = repaired else { continue };
                if self.must_halt(&error) {
                    return self
                        .member
                        .halt()
                        .trigger("apply failed: state corrupt, and no other member to repair it from");
                }
                if self.has_only_copy() {
                    return self.member.halt().restart(
                        "raft log corrupt on the leader, and no other member has the entry",
                        "docs/runbooks/corruption.md#raft-log",
                    );
                }
                let mut error = error.to_string();
                if rt::elapsed_since(started) >= ELECTION_WAIT
                    && let Some(waiting_for) = self.inquiry().run().await
                {
                    error = format!("{waiting_for}; {error}");
                }
                attempts.wait(error).await;
            }
            // Also if a snapshot of the leader has replaced the state.
            self.replica().candidacy().update();
            tracing::info!(
                event = "repair",
                took_ms = rt::elapsed_since(started).as_millis(),
                "state and raft log healthy again"
            );
            if self.replica().candidacy().needs_restart() {
                return self.member.halt().restart(
                    "a membership change in the raft log was corrupt at startup",
                    "docs/runbooks/corruption.md#raft-log",
                );
            }
            self.replace_checkpoint();
        }
    }

    /// Apply may come upon the damage at any time of a long repair. From then on this member must not lead.
    async fn track_candidacy(&self) -> Infallible {
        loop {
            rt::sleep(POLL_INTERVAL).await;
            self.replica().candidacy().update();
        }
    }

    async fn wait_needed(&self) {
        let mut corrupt_entries = self.member.applier().corrupt_entries.changes();
        if self.is_needed() {
            return;
        }
        tokio::select! {
            biased;
            () = self.health.wait_for(Condition::StateCorrupt) => {}
            // Only fails if the list is gone, which this task holds.
            _changed = corrupt_entries.changed() => {}
        }
    }

    fn is_needed(&self) -> bool {
        self.health.has(Condition::StateCorrupt) || self.health.has(Condition::LogCorrupt)
    }

    /// A lone member whose state cannot take the next entry is of no use to clients, who would wait.
    fn must_halt(&self, error: &RepairError) -> bool {
        matches!(error, RepairError::NoPeer) && self.health.has(Condition::ApplyBlocked)
    }

    /// A leader cannot replicate an entry that is corrupt here. If no other member has it, it is not committed, and the
    /// next leader discards it. This member does not lead after a restart.
    fn has_only_copy(&self) -> bool {
        !self.member.applier().corrupt_entries.is_empty() && self.replica().is_leader()
    }

    async fn repair(&self, failed_merge: &mut Option<FailedMerge>) -> Result<(), RepairError> {
        if !self.member.applier().corrupt_entries.is_empty() {
            self.restore_entries().await;
            if !self.is_needed() {
                return Ok(());
            }
        }
        // After a comparison of members, only verified ones are sources.
        let sources = self.member.store().repair_sources();
        if sources.is_none() && self.member.applier().can_replay(self.replica().log()) {
            return self.rebuild("raft log", |_| async { Ok(()) }).await;
        }
        let members = self.without_unreachable(possible_sources(self.member.peers().others(), sources.as_deref()));
        if members.is_empty() {
            return Err(RepairError::NoPeer);
        }
        let Err(reasons) = try_each_peer(self.member.peers(), members, |member| self.repair_from_peer(member)).await
        else {
            return Ok(());
        };
        // A state that differs from the majority's has no part that can be trusted.
        let can_merge =
            sources.is_none() && self.member.store().damage().is_some() && !self.member.peers().is_witness();
        if !can_merge || self.replica().snapshot_receiver().is_leader_sending() {
            return Err(RepairError::Peers(reasons));
        }
        if failed_merge.as_ref().is_none_or(|failed| rt::now() >= failed.retry_at) {
            let started = rt::now();
            // A peer that was whole at the last attempt has failed to send a snapshot since.
            let last_error = failed_merge.as_ref().map(|failed| &failed.error);
            let prefers_snapshot = !matches!(last_error, Some(RepairError::Merge(MergeError::WholePeer(_))));
            let error = self.repair_by_merge(prefers_snapshot).await.err();
            let retry_at = rt::now() + rt::elapsed_since(started) * MERGE_BACKOFF_FACTOR;
            *failed_merge = error.map(|error| FailedMerge { error, retry_at });
        }
        match failed_merge {
            Some(failed) => Err(RepairError::Peers(format!("merge: {}; snapshot: {reasons}", failed.error))),
            None => Ok(()),
        }
    }

    /// Each call to a frozen member would take a whole timeout. If all seem unreachable, all are tried.
    fn without_unreachable(&self, members: Vec<u64>) -> Vec<u64> {
        let unreachable = self.member.peers().unreachable();
        let reachable: Vec<u64> = members.iter().copied().filter(|member| !unreachable.contains(member)).collect();
        if reachable.is_empty() { members } else { reachable }
    }

    async fn repair_by_merge(&self, prefers_snapshot: bool) -> Result<(), RepairError> {
        let store = self.member.store();
        // An earlier attempt may have failed to remove its state, which takes the space for this one.
        self.remove_rebuilt().await?;
        let (engine, receiver) = (store.engine(), self.replica().snapshot_receiver().clone());
        let check_space = move || receiver.check_space_for(engine.usage().map_err(io::Error::other)?.total_bytes);
        rt::spawn_blocking(check_space).await??;
        let merge = |target| async move {
            merge::merge(store, self.member.peers(), &self.member.metrics().repair, &target, prefers_snapshot).await?;
            Ok(self.mark_unconfirmed().await?)
        };
        self.rebuild("merge", merge).await?;
        sometimes!(StatesMerged);
        Ok(())
    }

    fn inquiry(&self) -> EntryInquiry<'_> {
        let (replica, applier) = (self.replica(), self.member.applier());
        EntryInquiry { replica, peers: replica.peers(), applier, log: replica.log() }
    }

    /// What no member has may be covered by a snapshot.
    async fn restore_entries(&self) {
        for member in self.member.peers().others() {
            let corrupt_entries = &self.member.applier().corrupt_entries;
            if corrupt_entries.is_empty() {
                break;
            }
            if let Err(error) = restore_from(
                self.member.peers(),
                member,
                self.replica().log(),
                corrupt_entries,
                &self.member.metrics().repair,
            )
            .await
            {
                tracing::debug!(peer_id = %MemberId(member), %error, "log entries not fetched");
            }
        }
    }

    /// Lets `fill` write into an empty state, applies the rest of the log to it, and installs it.
    async fn rebuild<F>(&self, source: &str, fill: impl FnOnce(Arc<dyn Engine>) -> F) -> Result<(), RepairError>
    where
        F: Future<Output = Result<(), MergeError>>,
    {
        self.remove_rebuilt().await?;
        let rebuilt = self.build_and_install(source, fill).await;
        if rebuilt.is_err() {
            // The first error has the cause, and the next attempt repeats the removal.
            let _still_there = self.remove_rebuilt().await;
        }
        rebuilt
    }

    /// May leave the new state behind after an error.
    async fn build_and_install<F>(
        &self,
        source: &str,
        fill: impl FnOnce(Arc<dyn Engine>) -> F,
    ) -> Result<(), RepairError>
    where
        F: Future<Output = Result<(), MergeError>>,
    {
        let (dir, _kept_log) =
            (self.replica().snapshot_receiver().rebuilt_dir(), self.replica().checkpoints().keep_log());
        let (store, to) = (Arc::clone(self.member.store()), dir.clone());
        let engine = rt::spawn_blocking(move || store.create_empty(&to)).await?.map_err(io::Error::other)?;
        let build = async {
            fill(Arc::clone(&engine)).await?;
            // Twice, so that apply pauses only for the entries that arrived during the first time.
            self.replay_into(&engine).await?;
            let pause = self.member.applier().pause().await?;
            self.replay_into(&engine).await?;
            Ok::<_, RepairError>(pause)
        };
        let built = build.await;
        // Closing waits for the disk.
        rt::spawn_blocking(move || drop(engine)).await?;
        let _pause = built?;
        self.replace_state(dir, source).await
    }

    async fn replay_into(&self, engine: &Arc<dyn Engine>) -> io::Result<()> {
        let (applier, log, engine) =
            (Arc::clone(self.member.applier()), Arc::clone(self.replica().log()), Arc::clone(engine));
        let replay = move || {
            applier.replay(&log, engine.as_ref())?;
            engine.flush().map_err(io::Error::other)
        };
        rt::spawn_blocking(replay).await?
    }

    async fn remove_rebuilt(&self) -> io::Result<()> {
        let (disk, dir) = (Arc::clone(self.member.disk()), self.replica().snapshot_receiver().rebuilt_dir());
        rt::spawn_blocking(move || if disk.exists(&dir)? { disk.remove_dir_all(&dir) } else { Ok(()) }).await?
    }

    /// Fetches a snapshot while entries are applied, and then, with apply paused, only what has changed since.
    async fn repair_from_peer(&self, member: u64) -> Result<(), FetchError> {
        let mut transfer = self.fetch(member).await?;
        if !self.member.store().is_different() {
            self.mark_unconfirmed().await?;
        }
        let _pause = self.member.applier().pause().await?;
        if transfer.meta.last_log_id.as_ref().is_none_or(|last| last.index < self.needed_index()) {
            transfer = self.fetch(member).await?;
        }
        let (receiver, complete) = (self.replica().snapshot_receiver().clone(), transfer.clone());
        let files = rt::spawn_blocking(move || receiver.finish(&complete)).await??;
        let replaced = self.replace_state(files.dir.clone(), &self.member.peers().name_or_id(member)).await;
        let (receiver, done) = (self.replica().snapshot_receiver().clone(), transfer);
        // Left to the next start if that fails.
        let _removed = rt::spawn_blocking(move || receiver.discard(&done)).await;
        replaced.map_err(|error| FetchError::Disk(io::Error::other(error.to_string())))
    }

    async fn mark_unconfirmed(&self) -> io::Result<()> {
        let store = Arc::clone(self.member.store());
        rt::spawn_blocking(move || store.set_unconfirmed(true)).await?
    }

    async fn fetch(&self, member: u64) -> Result<IncomingSnapshot, FetchError> {
        // The leader's snapshot replaces the state too, and the two transfers would remove each other's files.
        if self.replica().snapshot_receiver().is_leader_sending() {
            return Err(FetchError::LeaderSending);
        }
        fetch_snapshot(
            self.member.peers(),
            member,
            self.needed_index(),
            self.replica().snapshot_receiver(),
            &self.member.metrics().repair,
        )
        .await
    }

    /// The new state must cover all entries that were applied, purged or are corrupt here.
    fn needed_index(&self) -> u64 {
        let corrupt = self.member.applier().corrupt_entries.list().last().map(|log_id| log_id.index);
        let purged = self.replica().log().purged().map(|log_id| log_id.index);
        self.member.applier().applied.borrow_watched().index.max(corrupt.unwrap_or(0)).max(purged.unwrap_or(0))
    }

    /// Apply is paused.
    async fn replace_state(&self, dir: PathBuf, source: &str) -> Result<(), RepairError> {
        let files = SnapshotFiles::new(Arc::clone(self.member.disk()), dir, Vec::new());
        self.replica().checkpoints().replace_damaged(files, Arc::clone(self.member.applier())).await?;
        sometimes!(StateRepaired);
        self.member.metrics().repair.states.inc();
        let applied_index = self.member.applier().applied.borrow_watched().index;
        tracing::warn!(
            event = "repair",
            source,
            applied_index,
            doc = "docs/runbooks/corruption.md#state",
            "state repaired"
        );
        Ok(())
    }

    /// The last checkpoint shares files with the damaged state.
    fn replace_checkpoint(&self) {
        let (checkpoints, committed, applier) = (
            self.replica().checkpoints().clone(),
            self.replica().committed().clone(),
            Arc::clone(self.member.applier()),
        );
        self.member.halt().supervise_job("repaired-checkpoint", async move {
            // openraft must not see a snapshot of entries that it does not know to be committed.
            while !committed.covers(&applier) {
                rt::sleep(POLL_INTERVAL).await;
            }
            if let Err(error) = checkpoints.make().await {
                tracing::warn!(%error, doc = "docs/runbooks/bad-disk.md#failed-writes", "checkpoint failed");
            }
        });
    }
}

/// The members that may send a snapshot: the verified ones, unless all of them have left the cluster.
fn possible_sources(others: Vec<u64>, verified: Option<&[u64]>) -> Vec<u64> {
    let is_verified = |member: &u64| verified.is_some_and(|verified| verified.contains(member));
    if others.iter().any(is_verified) { others.into_iter().filter(is_verified).collect() } else { others }
}

#[cfg(test)]
mod tests {
    use super::possible_sources;

    #[test]
    fn only_verified_members_repair_one_that_differs() {
        let others = || vec![2, 3, 4];
        assert_eq!(possible_sources(others(), Some(&[1, 3])), [3]);
        assert_eq!(possible_sources(others(), None), others(), "damage that the member found itself");
        assert_eq!(possible_sources(others(), Some(&[7])), others(), "the verified member was replaced");
    }
}

//! Keeps the records of promotions in the archives (`archive/epochs/`), and stops a primary that finds the mark of a
//! forced one. Stops a member that finds the mark of a restore there (`archive/epochs/lineage.rs`).

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join, join_all, try_join_all};
use holdfast_base::rt;
use holdfast_base::types::FeatureLevel;
use holdfast_proto::log::replication_change::Change;
use holdfast_proto::log::{Epoch, Replication};
use holdfast_proto::v1::{Fork, ReplicatedCluster};

use super::{PROPOSAL_TIMEOUT, ReplicationError, Replicator, STORE_TIMEOUT, within};
use crate::archive::{Archive, ArchiveError, Archiver, EpochEntry, SignalReader};
use crate::member::Deadline;

const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// Until the first check has ended, for which clients wait.
const FIRST_INTERVAL: Duration = Duration::from_millis(100);
/// Longer than an operator waits, so that a slow store gets the records in the end.
const BACKGROUND_TIMEOUT: Duration = Duration::from_secs(10);
const ERROR_LOG_INTERVAL: Duration = Duration::from_secs(600);
/// Clusters that one forced promotion marks.
const MARKED_MAX: usize = 16;
/// Then the old archive counts as lost for good.
const MARKING_MS_MAX: u64 = 30 * 24 * 3600 * 1000;

/// Runs as long as the node.
pub(super) async fn run(replicator: Arc<Replicator>) {
    let check = async {
        let (role, mut checks) = (&replicator.member().applier().role, Checks::default());
        loop {
            if role.is_in_doubt() {
                // Otherwise there is a mark, and no quorum yet. The archiver reports errors of the store.
                if !matches!(replicator.check_records(STORE_TIMEOUT).await, Err(ReplicationError::Request(_))) {
                    role.set_in_doubt(false);
                }
            } else if let Some(archive) = replicator.own_archive() {
                let _reported_by_archiver = Box::pin(checks.run(&replicator, &archive)).await;
            }
            rt::sleep(rt::periodic_pause(if role.is_in_doubt() { FIRST_INTERVAL } else { POLL_INTERVAL })).await;
        }
    };
    // Beside it, because the old primary's store may hang for days.
    let (marker, error_lines) = (Arc::clone(&replicator), rt::LogLimit::new(ERROR_LOG_INTERVAL));
    let mark = rt::every(POLL_INTERVAL, async move || {
        if marker.member().replica().is_leader()
            && let Err(error) = marker.mark_old_primaries(BACKGROUND_TIMEOUT).await
            && error_lines.admit(rt::now()).is_some()
        {
            tracing::warn!(%error, doc = "docs/runbooks/region-lost.md", "old primary not marked, retrying");
        }
    });
    join(check, mark).await;
}

/// Lists the records only after a signal, or a change of the leader or the role.
#[derive(Default)]
struct Checks {
    signals: SignalReader,
    /// The last one in which this member has checked as the leader.
    checked: Option<Situation>,
}

/// What [`Replicator::check_records`] acts on, besides the records.
#[derive(PartialEq)]
struct Situation {
    term: u64,
    epoch: Option<Epoch>,
    successor: Option<ReplicatedCluster>,
    is_primary: bool,
}

impl Checks {
    async fn run(&mut self, replicator: &Replicator, archive: &Archive) -> Result<(), ReplicationError> {
        let (member, checked) = (replicator.member(), self.checked.take());
        let is_leader = member.replica().is_leader();
        // Without a leader, this member still answers serializable reads.
        if !is_leader && member.replica().live_leader().is_some() {
            return Ok(());
        }
        // If the store fails only this call, the listing may still find a mark.
        let is_due = within(BACKGROUND_TIMEOUT, self.signals.poll(archive)).await.unwrap_or(true);
        if !is_leader {
            if is_due {
                replicator.list_unless_replaced(archive, BACKGROUND_TIMEOUT).await?;
                self.signals.record_listing();
            }
            return Ok(());
        }
        if self.signals.is_signaled() {
            replicator.deps.archiver.iter().for_each(Archiver::show_life);
        }
        let row = member.replication();
        let situation = Situation {
            term: member.replica().term(),
            epoch: row.epoch.clone(),
            successor: row.successor().cloned(),
            is_primary: row.is_primary(),
        };
        if is_due || checked.as_ref() != Some(&situation) {
            replicator.check_records(BACKGROUND_TIMEOUT).await?;
            self.signals.record_listing();
            replicator.request_reports();
            if replicator.deps.archiver.as_ref().is_some_and(Archiver::has_signals) {
                within(BACKGROUND_TIMEOUT, self.signals.begin_signals(archive)).await?;
            }
        }
        self.checked = Some(situation);
        Ok(())
    }
}

/// The fork whose mark this primary has yet to write.
pub(super) fn unmarked_fork(row: &Replication, now_unix_ms: u64) -> Option<&Fork> {
    let is_unmarked = row.is_primary() && row.marked_jump != row.last_jump();
    row.fork().filter(|fork| is_unmarked && now_unix_ms.saturating_sub(fork.unix_ms) < MARKING_MS_MAX)
}

pub(super) fn log_superseded(by: &Epoch) {
    let primary = by.primary.clone().unwrap_or_default();
    tracing::error!(event = "replication", %primary, doc = "docs/runbooks/region-lost.md", "cluster superseded");
}

impl Replicator {
    pub(super) fn own_archive(&self) -> Option<Archive> {
        Some(self.deps.archiver.as_ref()?.archive().ok()?.without_retries())
    }

    /// The epochs in this cluster's archive. Stops the member if a restore has replaced its cluster.
    async fn list_unless_replaced(&self, own: &Archive, timeout: Duration) -> Result<Vec<EpochEntry>, ArchiveError> {
        match within(timeout, own.list_epochs_and_replacement()).await? {
            (_, Some(replacement)) => self.member().stop_as_replaced(&replacement).await,
            (listed, None) => Ok(listed),
        }
    }

    /// Records the present epoch in this cluster's archive. If that has a later forced promotion, a primary stops, and
    /// another cluster passes the mark on.
    pub(super) async fn check_records(&self, timeout: Duration) -> Result<(), ReplicationError> {
        let Some(archive) = self.own_archive() else { return Ok(()) };
        let listed = self.list_unless_replaced(&archive, timeout).await?;
        // Such a state may be far behind its log, and then does not show the role of the cluster.
        if self.member().feature_level()? < FeatureLevel::REPLICATION {
            return Ok(());
        }
        let row = self.member().replication();
        // Not `last_jump`, because a superseded cluster may still have to pass the mark on.
        let applied_jump = row.fork().map_or(0, |fork| fork.first_revision);
        let mark = within(timeout, archive.last_forced(listed.clone(), applied_jump, &self.origin())).await?;
        // A secondary finds it in its primary's archive.
        if let Some(mark) = mark.clone().filter(|_| row.is_primary()) {
            return self.supersede(row.epoch_number(), mark).await;
        }
        if let Some(epoch) = row.epoch.as_ref().filter(|epoch| epoch.number > 0)
            && !listed.iter().any(|entry| entry.is_of(epoch))
        {
            within(timeout, archive.put_epoch(epoch)).await?;
        }
        // A planned switch may have overtaken the mark, whose author then knows nothing of the next primary.
        let next_primary = row.successor().or(row.primary()).filter(|it| it.timeline != archive.timeline());
        if let Some((mark, cluster)) = mark.zip(next_primary) {
            within(timeout, self.mark(cluster, &mark)).await?;
        }
        Ok(())
    }

    /// Puts the mark of the last forced promotion into the old primary's archive, and into those of the clusters that
    /// its records name: a secondary that is behind does not know the present primary.
    pub(super) async fn mark_old_primaries(&self, timeout: Duration) -> Result<(), ReplicationError> {
        let row = self.member().replication();
        let Some((epoch, fork)) = row.epoch.as_ref().zip(unmarked_fork(&row, rt::wall_unix_ms())) else {
            return Ok(());
        };
        let mark = match epoch.is_forced {
            true => epoch.clone(),
            // No secondary of the old primary can continue with a later epoch.
            false => Epoch { is_forced: true, previous_timeline: String::new(), ..epoch.clone() },
        };
        let mut seen = BTreeSet::from([self.cluster()?.timeline]);
        let (mut next, mut result) =
            (Vec::from_iter(fork.old_primary.iter().chain(&fork.old_successor).cloned()), Ok(()));
        while !next.is_empty() {
            next.retain(|cluster| seen.len() <= MARKED_MAX && seen.insert(cluster.timeline.clone()));
            let marked = join_all(next.iter().map(|cluster| within(timeout, self.mark(cluster, &mark)))).await;
            next.clear();
            for record in marked.into_iter().flat_map(|it| it.map_err(|error| result = Err(error)).unwrap_or_default())
            {
                // Both were promoted while this archive was away, and the other one never learns of this one.
                if record.jump() > mark.jump() {
                    return self.supersede(epoch.number, record).await;
                }
                let fork = record.fork.unwrap_or_default();
                next.extend([record.primary, fork.old_primary, fork.old_successor].into_iter().flatten());
            }
        }
        result?;
        self.propose(epoch.number, Change::MarkedJump(mark.jump()), Deadline::after(timeout)).await?;
        tracing::info!(event = "replication", "old primary marked");
        Ok(())
    }

    async fn supersede(&self, epoch: u64, by: Epoch) -> Result<(), ReplicationError> {
        self.propose(epoch, Change::Supersede(by.clone()), Deadline::after(PROPOSAL_TIMEOUT)).await?;
        log_superseded(&by);
        Ok(())
    }

    /// Returns the newest epoch, and the last forced ones, of the others that the cluster's archive has.
    async fn mark(&self, cluster: &ReplicatedCluster, mark: &Epoch) -> Result<Vec<Epoch>, ArchiveError> {
        // A promoted cluster without an archive cannot be reached.
        if cluster.archive_url.is_empty() {
            return Ok(Vec::new());
        }
        let archive = self.archive_of(cluster)?;
        let mut listed = archive.list_epochs().await?;
        let same = listed.iter().filter(|entry| entry.jump == mark.jump()).take(MARKED_MAX);
        let signal = (cluster.timeline.clone(), mark.jump());
        if try_join_all(same.map(|entry| archive.get_whole_epoch(entry, &mark.origin)))
            .await?
            .iter()
            .all(Option::is_none)
        {
            archive.put_epoch(mark).await?;
            // So that of two clusters that do this at once, at least one sees the other.
            listed = archive.list_epochs().await?;
        } else if !self.signaled_marks.lock().contains(&signal) {
            // An earlier attempt may have stored the mark, and no signal.
            archive.signal().await?;
        }
        self.signaled_marks.lock().insert(signal);
        listed.retain(|entry| entry.jump != mark.jump());
        let newest = listed.last().cloned();
        listed.retain(|entry| entry.jump > 0);
        listed.sort_by_key(|entry| entry.jump);
        let others = newest.iter().chain(listed.iter().rev().take(MARKED_MAX));
        Ok(try_join_all(others.map(|entry| archive.get_whole_epoch(entry, &mark.origin)))
            .await?
            .into_iter()
            .flatten()
            .collect())
    }
}

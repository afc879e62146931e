//! What an operator requests: the steps of a planned switch, and a forced promotion. The caller has passed a read
//! barrier. Each step succeeds if it was done before.

use std::time::Duration;

use futures::future::join;
use holdfast_base::rt;
use holdfast_base::types::Revision;
use holdfast_proto::log::replication_change::Change;
use holdfast_proto::log::{Decline, Demote, Promote, Replication};
use holdfast_proto::utc_text;
use holdfast_proto::v1::promote_request::Force;
use holdfast_proto::v1::{Fork, ReplicatedCluster};
use holdfast_store::mvcc;
use holdfast_store::state::{self, RevisionJump};

use super::archive_source::ArchiveSource;
use super::follower::Next;
use super::{ReplicationError, Replicator, STORE_TIMEOUT, within};
use crate::archive::ArchiveError;
use crate::member::{Deadline, RequestError};

/// While the successor waits for the demotion, and clients for the successor.
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// A forced promotion goes on without the rest of an archive that answers, but yields nothing for this long.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
/// Of the step that an operator may choose, so that most revisions are left.
const JUMP_REVISIONS_MAX: i64 = i64::MAX / 64;

type Done = Result<(), ReplicationError>;

fn reject<T>(detail: impl Into<String>) -> Result<T, ReplicationError> {
    Err(ReplicationError::rejected(detail))
}

fn check_epoch(row: &Replication, epoch: u64) -> Done {
    match row.epoch_number() {
        number if number == epoch => Ok(()),
        number => reject(format!("the cluster is in epoch {number}, not {epoch}")),
    }
}

/// Whether the promotion that ends `epoch` was this cluster's.
fn is_promoted(row: &Replication, epoch: u64) -> bool {
    row.is_primary() && row.epoch_number() > epoch
}

impl Replicator {
    /// Stops no write unless both clusters can go on through the archives.
    pub async fn demote(&self, epoch: u64, successor: ReplicatedCluster, deadline: Deadline) -> Done {
        let (row, cluster) = (self.member().replication(), self.cluster()?);
        let Some(archiver) = &self.deps.archiver else { return reject("this member has no --archive-url") };
        check_epoch(&row, epoch)?;
        match row.successor().filter(|_| row.primary().is_some_and(|it| it.timeline == cluster.timeline)) {
            Some(named) if named.timeline == successor.timeline => {}
            Some(named) => return reject(format!("the cluster is demoted already, for {named}")),
            None if !row.is_primary() => return reject("the cluster is not the primary"),
            None if successor.timeline == cluster.timeline => return reject("the successor is this cluster"),
            None => {
                let timeout = deadline.remaining() / 2;
                let (readable, recorded) =
                    join(self.check_readable(&successor, timeout), self.check_records(timeout)).await;
                readable.and(recorded)?;
                within(timeout, archiver.flush()).await?;
                let demote = Demote { cluster: Some(cluster), successor: Some(successor.clone()) };
                let is_done = |row: &Replication| row.successor().is_some_and(|it| it.timeline == successor.timeline);
                match self.propose(epoch, Change::Demote(demote), deadline).await {
                    Ok(()) => {
                        let doc = "docs/operate/regions.md";
                        tracing::warn!(event = "replication", %successor, doc, "cluster demoted");
                    }
                    // A repetition of this call has come first.
                    Err(_) if is_done(&self.member().replication()) => {}
                    Err(error) => return Err(error),
                }
            }
        }
        let _uploaded_later = within(STORE_TIMEOUT.min(deadline.remaining() / 2), archiver.flush()).await;
        Ok(())
    }

    async fn check_readable(&self, successor: &ReplicatedCluster, timeout: Duration) -> Done {
        let end = Deadline::after(timeout);
        let problem = match within(timeout, async { self.archive_of(successor)?.list_bases().await }).await {
            Ok(bases) if bases.is_empty() => "it has no base there".to_owned(),
            Ok(_) => return self.check_keys(successor, end.remaining()).await,
            Err(error) => error.to_string(),
        };
        reject(format!("this cluster could not follow {successor} at {:?}: {problem}", successor.archive_url))
    }

    async fn check_keys(&self, successor: &ReplicatedCluster, timeout: Duration) -> Done {
        within(timeout, self.check_keys_for_switch(successor)).await.or_else(|error| {
            reject(format!("this cluster and {successor} could not read each other's archive: {error}"))
        })
    }

    pub async fn decline(&self, epoch: u64, deadline: Deadline) -> Done {
        // An epoch that no primary has reached would keep this cluster from all promotions.
        if epoch > self.member().replication().epoch_number().saturating_add(1) {
            return check_epoch(&self.member().replication(), epoch);
        }
        self.propose(epoch, Change::Decline(Decline {}), deadline).await?;
        tracing::info!(event = "replication", epoch, "promotion declined");
        Ok(())
    }

    /// Reads the archive itself, because the leader's next poll would keep the clients waiting.
    pub async fn promote(&self, epoch: u64, deadline: Deadline) -> Done {
        let (mut source, mut obstacle) = (ArchiveSource::new(self), None);
        // Leaves time for the answer.
        let end = Deadline::after(deadline.remaining().mul_f64(0.8));
        while !end.is_expired() {
            let row = self.member().replication();
            if is_promoted(&row, epoch) {
                return Ok(());
            }
            check_epoch(&row, epoch)?;
            if row.is_primary() || row.superseded_by().is_some() || row.successor().is_some() {
                return self.begin_epoch(&row, Promote::default(), deadline).await;
            }
            let until = super::due_before(row.delay_ms(), rt::wall_unix_ms());
            obstacle = match self.advance(&mut source, &row, until, end.remaining()).await {
                Ok(Next::Change(_)) => continue,
                Ok(Next::Wait(_)) => None,
                Ok(Next::Gap(reason)) => Some(reason),
                Err(_) if end.is_expired() => obstacle,
                Err(error) => Some(error.to_string()),
            };
            rt::sleep(POLL_INTERVAL).await;
        }
        reject(obstacle.unwrap_or_else(|| "the primary's archive has no demotion".to_owned()))
    }

    /// `declined_by` is the timeline of the cluster that has declined.
    pub async fn go_back(&self, epoch: u64, declined_by: &str, deadline: Deadline) -> Done {
        let row = self.member().replication();
        if is_promoted(&row, epoch) {
            return Ok(());
        }
        check_epoch(&row, epoch)?;
        match row.successor() {
            Some(successor) if successor.timeline != declined_by => reject(format!("the successor is {successor}")),
            _ => self.begin_epoch(&row, Promote { is_declined: true, ..Promote::default() }, deadline).await,
        }
    }

    async fn begin_epoch(&self, row: &Replication, promote: Promote, deadline: Deadline) -> Done {
        let (epoch, first_revision) = (row.epoch_number(), promote.fork.as_ref().map(|fork| fork.first_revision));
        let promote = Promote { cluster: Some(self.cluster()?), after_index: row.index(), ..promote };
        match self.propose(epoch, Change::Promote(promote), deadline).await {
            Ok(()) => {
                let (epoch, old_primary) = (epoch + 1, row.primary().map(ToString::to_string));
                tracing::info!(event = "replication", epoch, old_primary, first_revision, "cluster promoted");
            }
            Err(_) if is_promoted(&self.member().replication(), epoch) => {}
            Err(error) => return Err(error),
        }
        let timeout = STORE_TIMEOUT.min(deadline.remaining() / 3);
        let _repeated_by_the_leader = join(self.check_records(timeout), self.mark_old_primaries(timeout)).await;
        Ok(())
    }

    /// A dry run returns the fork that it would make, and why the archive may have more.
    pub async fn force(
        &self,
        epoch: u64,
        force: Force,
        deadline: Deadline,
    ) -> Result<Option<(Fork, String)>, ReplicationError> {
        let before = self.member().replication();
        if is_promoted(&before, epoch) {
            return Ok(None);
        }
        check_epoch(&before, epoch)?;
        let until = Some(force.at_unix_ms).filter(|at| *at > 0).unwrap_or(u64::MAX);
        self.plan_fork(&before, &force, 0)?;
        self.check_not_replaced(&before).await?;
        // A dry run must not end the delay.
        let is_preview = force.dry_run && before.delay_ms() > 0;
        let (complete_unix_ms, problem) = self.drain(until, is_preview, deadline).await?;
        loop {
            let (row, mut fork) = self.plan_fork(&before, &force, complete_unix_ms)?;
            if !problem.is_empty() && fork.complete_unix_ms < force.complete_unix_ms {
                let (reached, confirmed) = (utc_text(fork.complete_unix_ms), utc_text(force.complete_unix_ms));
                return reject(format!(
                    "the archive was read only up to {reached}, not {confirmed}: {problem}; run the command again"
                ));
            }
            if force.dry_run {
                // Only the replay would show it.
                fork.last_revision = if is_preview && problem.is_empty() { 0 } else { fork.last_revision };
                return Ok(Some((fork, problem)));
            }
            match self.begin_epoch(&row, Promote { fork: Some(fork), ..Promote::default() }, deadline).await {
                // The leader has followed further.
                Err(ReplicationError::Rejected(_)) if self.member().replication().index() != row.index() => {}
                promoted => return promoted.map(|()| None),
            }
        }
    }

    /// A restored cluster that continues the primary's history would not find the mark of this promotion.
    async fn check_not_replaced(&self, row: &Replication) -> Done {
        let Some(archive) = row.primary().and_then(|primary| self.archive_of(primary).ok()) else { return Ok(()) };
        let Ok(Some(by)) = super::within(STORE_TIMEOUT, archive.find_replacement()).await else { return Ok(()) };
        reject(format!(
            "the primary was replaced by the restored cluster {by}; if that is lost too, restore a snapshot of this \
             cluster with --new-primary"
        ))
    }

    /// Applies the writes from before `until` that the primary's archive has. Returns the time before which it has all,
    /// if the archive shows one, and why it has not reached the end.
    async fn drain(&self, until: u64, is_preview: bool, deadline: Deadline) -> Result<(u64, String), ReplicationError> {
        let (mut source, mut advanced_at) = (ArchiveSource::new(self), rt::now());
        let row = self.member().replication();
        if row.superseded_by().is_some() {
            return Ok((0, String::new()));
        }
        let primary = row.primary().cloned().unwrap_or_default();
        if let Err(error) = within(STORE_TIMEOUT, async { self.archive_of(&primary)?.list_epochs().await }).await {
            return Ok((0, error.to_string()));
        }
        if is_preview {
            if let Some(alarm) = self.member().alarms()?.first() {
                return Ok((
                    0,
                    format!("the alarm {} keeps this cluster from reading it", alarm.alarm().as_str_name()),
                ));
            }
            let end = within(DRAIN_TIMEOUT, source.find_end(&row)).await;
            return Ok(end.map_or_else(|error| (0, error.to_string()), |unix_ms| (unix_ms.min(until), String::new())));
        }
        while !deadline.is_expired() {
            let row = self.member().replication();
            match self.advance(&mut source, &row, until, DRAIN_TIMEOUT).await {
                _ if row.is_primary() || row.superseded_by().is_some() => return Ok((0, String::new())),
                Ok(Next::Change(_)) => advanced_at = rt::now(),
                Ok(Next::Wait(progress)) => return Ok((progress.complete_unix_ms, progress.problem)),
                Ok(Next::Gap(reason)) => return Ok((0, format!("gap in the primary's archive: {reason}"))),
                Err(_) if self.member().replication().index() != row.index() => advanced_at = rt::now(),
                // The successor's archive has no writes of this epoch.
                Err(error) if row.successor().is_some() => return Ok((0, error.to_string())),
                Err(error) if rt::elapsed_since(advanced_at) > DRAIN_TIMEOUT => return Ok((0, error.to_string())),
                Err(error @ ReplicationError::Rejected(_)) if !error.is_transient() => {
                    return Ok((0, error.to_string()));
                }
                Err(_) => rt::sleep(POLL_INTERVAL).await,
            }
        }
        Err(RequestError::DeadlineExceeded.into())
    }

    /// The fork at the applied state, and the role in that.
    fn plan_fork(
        &self,
        before: &Replication,
        force: &Force,
        complete_unix_ms: u64,
    ) -> Result<(Replication, Fork), ReplicationError> {
        let engine = self.member().store().engine();
        let view = engine.view();
        let read = || {
            Ok::<_, ArchiveError>((
                state::replication(&*view)?,
                mvcc::revision(&*view)?,
                state::leader_unix_ms(&*view)?,
            ))
        };
        let (row, revision, written_unix_ms) = read()?;
        let Some(following) = &row.following else { return reject("the cluster is the primary") };
        let progress = following.progress.clone().unwrap_or_default();
        if following.seeding.is_some() {
            return reject("the cluster is importing a base; wait for that, or restore the primary's archive");
        }
        if row.last_jump() != before.last_jump() {
            return reject("another cluster was promoted by force; see `holdfastctl replication status`");
        }
        if (1..=written_unix_ms.min(progress.complete_unix_ms)).contains(&force.at_unix_ms) {
            let written = utc_text(written_unix_ms);
            return reject(format!("the cluster has applied writes up to {written}; for an earlier time, restore"));
        }
        let unix_ms = self.member().peers().wall_clocks().cluster_unix_ms();
        let issued = Revision(revision.0.max(progress.source_revision).max(row.last_jump()));
        let revision_max = issued.0.saturating_add(JUMP_REVISIONS_MAX);
        if force.revision > revision_max {
            return reject(format!(
                "revision {} is too high; give the last one that the old primary has issued, or leave --revision out",
                force.revision
            ));
        }
        let jump = RevisionJump { issued, at_least: Revision(force.revision) }.target(unix_ms);
        let advise = |behind: state::ClockBehind| {
            let (time, issued) = (utc_text(behind.unix_ms), behind.issued);
            reject(format!("{time} gives no revision above {issued}; correct the clock, or give a higher --revision"))
        };
        let mut fork = Fork {
            unix_ms,
            old_primary: row.primary().cloned(),
            old_successor: following.successor.clone(),
            last_index: row.index(),
            last_revision: revision.0,
            complete_unix_ms: progress.complete_unix_ms.max(complete_unix_ms),
            first_revision: jump.or_else(advise)?.0,
        };
        // Then all that the other cluster has written is lost.
        if let Some(by) = &following.superseded_by {
            (fork.old_primary, fork.old_successor) = (by.primary.clone(), row.primary().cloned());
            (fork.last_index, fork.complete_unix_ms) = (by.start.as_ref().map_or(0, |it| it.index), by.unix_ms);
        }
        Ok((row, fork))
    }
}

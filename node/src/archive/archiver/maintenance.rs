//! Regular work on the archive: listings, bases, merges, retention and drills.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::env::sometimes;
use holdfast_base::rt;
use holdfast_proto::archive::{Damage, Summary};
use holdfast_proto::v1::{ArchiveInspection, ArchivedBase, PruneReport};

use super::knowledge::{ArchiveState, FIRST_DELAY, Failure, link_of};
use super::{ArchiveSettings, Archiver};
use crate::archive::{Archive, ArchiveError, BaseSource, Catalog, Progress, Verified, is_future};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Limits of a [`rt::Backoff`]. A base reads the whole state, so it is not repeated often.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
const RETRY_INTERVAL_MAX: Duration = Duration::from_secs(300);
/// A failed drill is repeated after this time, if the schedule is longer.
const DRILL_RETRY_INTERVAL: Duration = Duration::from_secs(3600);
/// Of the check that the newest base still exists, so that an emptied or separate store shows before the next
/// listing.
const BASE_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// Of a listing that lacks objects of the newest state.
const RELISTINGS_MAX: usize = 2;
const RELISTING_DELAY: Duration = Duration::from_millis(1500);
const APPLY_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Task {
    /// A listing, merges and retention.
    Upkeep,
    Base,
    Drill,
}

/// Runs as long as the node.
pub(super) async fn run(archiver: Archiver) {
    // A task that is still due after it has run must neither spin nor keep the others from running.
    let mut backoffs = [const { rt::Backoff::new(RETRY_INTERVAL, RETRY_INTERVAL_MAX) }; 3];
    let (mut checked_base, mut checked_at) = (None, rt::now());
    rt::sleep(FIRST_DELAY).await;
    rt::every(POLL_INTERVAL, async move || {
        let has_resumed = std::mem::take(&mut archiver.inner.knowledge.lock().has_resumed);
        let base = archiver.summary().base.map(|base| base.key);
        let has_failed = archiver.inner.knowledge.lock().read_error().is_some();
        let interval = if has_failed { RETRY_INTERVAL } else { BASE_CHECK_INTERVAL };
        if has_resumed || base != checked_base || rt::elapsed_since(checked_at) > interval {
            // Other members may know only a base that has expired since.
            if let Some(key) = &base
                && let Some(damage) = archiver.check_base(key).await
                && (has_resumed || archiver.roles().maintains())
            {
                archiver.mark_damaged(key.clone(), damage);
            }
            (checked_base, checked_at) = (base, rt::now());
        }
        let due = archiver.due_tasks();
        let is_ready = |task: &Task| backoffs[*task as usize].is_due();
        let Some(task) = due.into_iter().find(is_ready).filter(|_| archiver.roles().maintains()) else { return };
        archiver.run_task(task).await;
        let backoff = &mut backoffs[task as usize];
        if archiver.due_tasks().contains(&task) { backoff.postpone() } else { backoff.reset() }
    })
    .await;
}

fn has_passed(interval: Duration, since_unix_ms: u64) -> bool {
    Duration::from_millis(rt::wall_unix_ms().saturating_sub(since_unix_ms)) >= interval || is_future(since_unix_ms)
}

/// In the order in which they run. `applied` is this member's last entry.
fn due_tasks(knowledge: &ArchiveState, settings: &ArchiveSettings, applied: u64) -> Vec<Task> {
    let summary = &knowledge.summary;
    if knowledge.link().is_none() {
        return Vec::new();
    }
    // Before the first listing, the bases in the store are unknown.
    if summary.inspection.is_none() {
        return vec![Task::Upkeep];
    }
    // Another base at the same index would get a later date still.
    let is_old = |base: &ArchivedBase| {
        has_passed(settings.base_interval, base.created_unix_ms)
            && (applied > base.index || !is_future(base.created_unix_ms))
    };
    let needs_drill = |interval: Duration| match &summary.drill {
        Some(last) if last.has_passed => has_passed(interval, last.started_unix_ms),
        last => last.as_ref().is_none_or(|last| has_passed(interval.min(DRILL_RETRY_INTERVAL), last.started_unix_ms)),
    };
    let tasks = [
        (Task::Base, !knowledge.is_restorable() || summary.base.as_ref().is_some_and(is_old)),
        (Task::Upkeep, has_passed(settings.maintenance_interval, summary.upkeep_unix_ms)),
        (Task::Drill, knowledge.is_restorable() && settings.drill_interval.is_some_and(needs_drill)),
    ];
    tasks.into_iter().filter_map(|(task, is_due)| is_due.then_some(task)).collect()
}

impl Archiver {
    fn due_tasks(&self) -> Vec<Task> {
        if self.switched_off().is_some() || self.member().replication().is_importing() {
            return Vec::new();
        }
        let applied = self.member().replica().applied().index;
        due_tasks(&self.inner.knowledge.lock(), self.settings(), applied)
    }

    async fn run_task(&self, task: Task) {
        self.inner.knowledge.lock().is_maintaining = true;
        let progress = Progress::default();
        let result = match task {
            Task::Upkeep => self.upkeep(&progress).await,
            Task::Base => self.create_base(&progress).await.map(drop),
            Task::Drill => self.drill(&progress).await.map(drop),
        };
        let mut knowledge = self.inner.knowledge.lock();
        knowledge.is_maintaining = false;
        let Err(error) = result else {
            // A base that fails must stay visible between successful listings.
            if knowledge.is_restorable() && !due_tasks(&knowledge, self.settings(), 0).contains(&Task::Base) {
                knowledge.maintenance_error = None;
            }
            return;
        };
        self.metrics().maintenance_failures.inc();
        tracing::error!(?task, %error, doc = "docs/runbooks/archive.md#maintenance", "archive maintenance failed");
        knowledge.maintenance_error = Some(Failure::new(&error, 2 * RETRY_INTERVAL_MAX));
    }

    /// Lists the archive, and compares it with what the members have uploaded.
    pub(super) async fn inspect(&self, archive: &Archive, progress: &Progress) -> Result<Inspected, ArchiveError> {
        progress.begin("listing the archive", 0);
        // First, so that all of it must be in the listing.
        let before = self.summary();
        let (mut inspection, mut inspected) = list_and_check(archive, &before).await?;
        // Some stores list a new object only after a moment. Damage costs a whole base, so it must be certain.
        for _ in 0..RELISTINGS_MAX {
            if inspected.verified.latest_problem.is_none() || self.inner.knowledge.lock().is_base_damaged() {
                break;
            }
            rt::sleep(RELISTING_DELAY).await;
            (inspection, inspected) = list_and_check(archive, &before).await?;
        }
        let (drill, drill_passed_unix_ms) = archive.last_drill(&inspected.catalog).await?;
        let base = inspected.catalog.bases.last().map(|base| base.info.clone());
        self.learn(Summary { base, drill, drill_passed_unix_ms, ..Summary::default() });
        self.record_damage(&inspected);
        self.learn(Summary { inspection: Some(inspection), ..Summary::default() });
        Ok(inspected)
    }

    /// Has a new base made if the newest one cannot be restored to the end of the log.
    pub(super) fn record_damage(&self, inspected: &Inspected) {
        let listed = inspected.catalog.bases.last().map(|base| base.info.key.clone());
        // Keys sort by index and time.
        let Some(base) = listed.max(inspected.known_base.clone()) else { return };
        if let Some(detail) = &inspected.verified.latest_problem {
            self.mark_damaged(base, detail.clone());
        }
    }

    /// Reads the manifest, and keeps the result for the status.
    pub(super) async fn read_base(&self, key: &str) -> Result<(), ArchiveError> {
        let read = self.archive()?.without_retries().get_base(key).await.map(drop);
        // A wrong key is a fault of this member, and has its own warning.
        let error = read.as_ref().err().filter(|error| !matches!(error, ArchiveError::Key(_)));
        self.inner.knowledge.lock().unreadable_base = error.map(|error| (key.to_owned(), error.to_string()));
        read
    }

    /// Returns the damage of the manifest, unless only this member's store lacks it. Uploads report other errors of the
    /// store.
    async fn check_base(&self, key: &str) -> Option<String> {
        let damage = match self.read_base(key).await {
            Ok(()) => None,
            Err(error) if error.is_damage() => Some(error.to_string()),
            // Otherwise a follower with a wrong key would be noticed only when it becomes the leader.
            Err(error @ ArchiveError::Key(_)) => {
                self.inner.knowledge.lock().maintenance_error = Some(Failure::new(&error, 2 * BASE_CHECK_INTERVAL));
                return None;
            }
            Err(_) => return None,
        };
        let is_separate = damage.is_some() && self.is_only_elsewhere(key).await;
        let was_separate = std::mem::replace(&mut self.inner.knowledge.lock().is_separate, is_separate);
        if is_separate && !was_separate {
            tracing::error!(event = "archive", doc = "docs/runbooks/archive.md#not-shared", "archive not shared");
        }
        damage.filter(|_| !is_separate)
    }

    /// `base` is the key of its manifest.
    fn mark_damaged(&self, base: String, detail: String) {
        let mut knowledge = self.inner.knowledge.lock();
        if knowledge.is_base_damaged() {
            return;
        }
        sometimes!(ArchiveDamageFound);
        tracing::error!(event = "archive", detail, doc = "docs/runbooks/archive.md#gap", "archive damaged");
        // It must replace the damage before, even if that member's clock is ahead.
        let earlier = knowledge.summary.damage.as_ref().map(|damage| damage.unix_ms).filter(|it| !is_future(*it));
        let unix_ms = rt::wall_unix_ms().max(earlier.map_or(0, |earlier| earlier + 1));
        knowledge.merge(Summary { damage: Some(Damage { unix_ms, base, detail }), ..Summary::default() });
    }

    async fn upkeep(&self, progress: &Progress) -> Result<(), ArchiveError> {
        let archive = self.archive()?;
        let mut inspected = self.inspect(&archive, progress).await?;
        // First, because a full store takes no merged segment.
        let pruned = self.prune_listed(&archive, &mut inspected, false, progress).await;
        // Retention may have deleted segments of this listing.
        let Inspected { catalog, verified, .. } = &mut inspected;
        let merged = match pruned.as_ref().is_ok_and(|pruned| pruned.objects == 0) {
            true => archive.merge_segments(catalog, self.summary().merged_index, verified, progress).await,
            false => {
                archive.merge_segments(&archive.catalog().await?, self.summary().merged_index, verified, progress).await
            }
        };
        self.record_damage(&inspected);
        let merged_index = *merged.as_ref().unwrap_or(&0);
        self.learn(Summary { merged_index, ..Summary::default() });
        merged?;
        // Also after a failed deletion: a store may reject all of them, and each attempt lists the whole archive.
        self.learn(Summary { upkeep_unix_ms: rt::wall_unix_ms(), ..Summary::default() });
        let kept_because = pruned?.kept_because;
        // After damage to the newest state a base follows, and the next run catches up.
        if kept_because.is_empty() || inspected.verified.latest_problem.is_some() {
            return Ok(());
        }
        Err(ArchiveError::Local(format!("old objects are kept, because {kept_because}")))
    }

    pub(super) async fn prune_listed(
        &self,
        archive: &Archive,
        inspected: &mut Inspected,
        is_dry_run: bool,
        progress: &Progress,
    ) -> Result<PruneReport, ArchiveError> {
        progress.begin("waiting for a base or another prune", 0);
        let _changing = self.inner.changing.acquire().await;
        let Inspected { catalog, verified, .. } = inspected;
        let report = archive.prune(catalog, &self.retention(), is_dry_run, verified, progress).await?;
        self.record_damage(inspected);
        if !is_dry_run && report.objects > 0 {
            sometimes!(ArchivePruned);
            tracing::info!(bases = report.bases, objects = report.objects, bytes = report.bytes, "archive pruned");
        }
        Ok(report)
    }

    /// Uploads this member's state.
    pub async fn create_base(&self, progress: &Progress) -> Result<ArchivedBase, ArchiveError> {
        progress.begin("waiting for another base or a prune", 0);
        let _changing = self.inner.changing.acquire().await;
        let (archive, member) = (self.archive()?, self.member());
        if self.summary().inspection.is_none() {
            self.inspect(&archive, progress).await?;
        }
        let (summary, is_previous_damaged) = (self.summary(), self.inner.knowledge.lock().is_base_damaged());
        let Some(link) = link_of(&summary) else {
            return Err(ArchiveError::Local(
                "the log is not archived yet; `holdfastctl backup status` shows why".to_owned(),
            ));
        };
        // The base must lie after any gap, and after the base before.
        self.wait_applied(link.index.max(summary.base.as_ref().map_or(0, |base| base.index))).await?;
        if let Some(detail) = member.store().damage() {
            return Err(ArchiveError::Local(format!("this member's state is damaged: {detail}")));
        }
        let source = BaseSource {
            store: Arc::clone(member.store()),
            disk: Arc::clone(member.disk()),
            member: member.member_id(),
            member_name: self.member_name(),
            cluster_name: self.inner.deps.cluster_name.clone(),
            previous: summary.base,
            is_previous_damaged,
            upload_id: self.inner.knowledge.lock().upload_id,
        };
        let (started, created) = (rt::now(), archive.create_base(&source, progress).await);
        if !matches!(created, Err(ArchiveError::Store { .. } | ArchiveError::Canceled)) {
            self.inner.knowledge.lock().upload_id = rt::random_u64();
        }
        let base = created?;
        let (revision, bytes, uploaded_bytes, took_ms) =
            (base.revision, base.bytes, base.uploaded_bytes, rt::elapsed_since(started).as_millis());
        tracing::info!(event = "archive", revision, bytes, uploaded_bytes, took_ms, "base archived");
        self.learn(Summary { base: Some(base.clone()), ..Summary::default() });
        // Otherwise a listing shows the base apart from the log.
        let _not_yet = self.flush().await;
        // For the size and the gaps. The next listing catches up after an error.
        let _stale = self.inspect(&archive, progress).await;
        Ok(base)
    }

    pub(super) async fn wait_applied(&self, index: u64) -> Result<(), ArchiveError> {
        match rt::timeout(APPLY_TIMEOUT, Box::pin(self.member().replica().wait_applied(index))).await {
            Ok(Ok(())) => Ok(()),
            _ => Err(ArchiveError::Local(format!("this member is behind: entry {index} is not applied"))),
        }
    }
}

async fn list_and_check(archive: &Archive, known: &Summary) -> Result<(ArchiveInspection, Inspected), ArchiveError> {
    let (archived, catalog) = (link_of(known).map_or(0, |link| link.index), archive.catalog().await?);
    let known_base = known.base.as_ref().map(|base| base.key.clone());
    let checking = rt::spawn_blocking(move || {
        let verified = Verified::of_listing(&catalog, archived, known_base.as_deref());
        (catalog.inspection(archived), Inspected { catalog, verified, archived, known_base })
    });
    Ok(checking.await?)
}

/// A listing, and the problems that it shows.
pub(super) struct Inspected {
    pub catalog: Catalog,
    pub verified: Verified,
    /// The last entry and the last base that were known to be archived before.
    pub archived: u64,
    known_base: Option<String>,
}

#[cfg(test)]
mod tests {
    use holdfast_proto::archive::{Link, Position};

    use super::*;
    use crate::archive::StoreLocation;

    const HOUR_MS: u64 = 3_600_000;

    /// Just after a listing, with a base at entry 5.
    fn due(base_unix_ms: u64, upkeep_unix_ms: u64, applied: u64) -> Vec<Task> {
        let mut knowledge = ArchiveState::new();
        knowledge.summary = Summary {
            position: Some(Position { link: Some(Link::default()), ..Position::default() }),
            base: Some(ArchivedBase { index: 5, created_unix_ms: base_unix_ms, ..ArchivedBase::default() }),
            inspection: Some(ArchiveInspection { unix_ms: rt::wall_unix_ms(), ..ArchiveInspection::default() }),
            upkeep_unix_ms,
            ..Summary::default()
        };
        let location = StoreLocation::new("");
        due_tasks(&knowledge, &ArchiveSettings::new(location), applied)
    }

    #[test]
    fn listings_and_bases_do_not_postpone_retention() {
        let now = rt::wall_unix_ms();
        assert_eq!(due(now, now, 9), []);
        assert_eq!(due(now, now - HOUR_MS, 9), [Task::Upkeep]);
        assert_eq!(due(now - 24 * HOUR_MS, now - HOUR_MS, 9), [Task::Base, Task::Upkeep]);
    }

    #[test]
    fn base_from_the_future_is_replaced_after_the_next_write() {
        let now = rt::wall_unix_ms();
        assert_eq!((due(now + 99 * HOUR_MS, now, 5), due(now + 99 * HOUR_MS, now, 6)), (vec![], vec![Task::Base]));
    }
}

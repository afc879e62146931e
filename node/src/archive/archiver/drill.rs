//! Restore drills: the newest archived revision and a random one are restored, and compared with this member's state.

use std::sync::Arc;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::Revision;
use holdfast_proto::archive::Summary;
use holdfast_proto::v1::{DrillReport, DrillRestore, RestoreTarget};
use holdfast_store::mvcc;

use super::Archiver;
use crate::archive::{
    Archive, ArchiveError, ArchiveStore, Catalog, EarlierStore, OBSERVATION_TIME, Progress, Verified, hash_keys,
};

/// A recovery lists the archive for its plan, for the highest revision, and for the restore.
const LISTINGS: u32 = 3;
/// For the restart of the member, its election, and the jump of the revision.
const SWITCH_TIME: Duration = Duration::from_secs(2);

impl Archiver {
    /// Fails only if it is canceled or cannot begin: any other error is the result of the drill.
    pub async fn drill(&self, progress: &Progress) -> Result<DrillReport, ArchiveError> {
        let archive = self.archive()?;
        // What a follower knows of the archive is up to a second old, and would hide the newest writes.
        self.exchange_with_all().await;
        let mut report = DrillReport {
            started_unix_ms: rt::wall_unix_ms(),
            member_name: self.member_name(),
            recovery_point_ms: self.lag_ms(),
            ..DrillReport::default()
        };
        let compacted = || mvcc::compacted(&*self.member().store().engine().view()).ok();
        let (compacted_before, blank) = (compacted(), report.clone());
        let mut result = self.run_drill(&archive, &mut report, progress).await;
        // The cluster may have compacted the chosen revision before it was hashed.
        if matches!(result, Err(ArchiveError::Local(_))) && compacted() != compacted_before {
            report = blank;
            result = self.run_drill(&archive, &mut report, progress).await;
        }
        match result {
            Ok(()) => report.has_passed = report.restores.iter().all(|restore| restore.is_equal),
            Err(ArchiveError::Canceled) => return Err(ArchiveError::Canceled),
            Err(error) => report.problems.push(error.to_string()),
        }
        if report.has_passed {
            tracing::info!(
                event = "archive",
                took_ms = report.restores.first().map(|it| it.recovery_time_ms),
                "restore drill passed"
            );
        } else {
            let detail = report.problems.last().map_or("a restored state differs", String::as_str);
            tracing::error!(
                event = "archive",
                detail,
                doc = "docs/runbooks/archive.md#drill-failed",
                "restore drill failed"
            );
        }
        let drill_passed_unix_ms = if report.has_passed { report.started_unix_ms } else { 0 };
        self.learn(Summary { drill: Some(report.clone()), drill_passed_unix_ms, ..Summary::default() });
        if let Err(error) = archive.without_retries().put_drill(&report).await {
            tracing::warn!(%error, "drill report not archived");
        }
        Ok(report)
    }

    async fn run_drill(
        &self,
        archive: &Archive,
        report: &mut DrillReport,
        progress: &Progress,
    ) -> Result<(), ArchiveError> {
        let position = self.summary().position.unwrap_or_default();
        report.problems.extend(archive.verify_keyring().await?);
        let started = rt::now();
        let mut inspected = self.inspect(archive, progress).await?;
        let listing_time = rt::elapsed_since(started);
        report.gaps = inspected.catalog.inspection(inspected.archived).gaps;
        let no_base = || ArchiveError::Local("the archive has no base".to_owned());
        let base = inspected.catalog.bases.last().ok_or_else(no_base)?.info.clone();
        self.wait_applied(inspected.archived.max(base.index)).await?;
        let newest = position.revision.max(base.revision);
        let listed = (&inspected.catalog, &mut inspected.verified);
        let restored = self.restore_and_compare(archive, listed, newest, report, progress).await;
        self.record_damage(&inspected);
        report.whole_recovery_ms =
            (OBSERVATION_TIME + listing_time * LISTINGS + restored? + SWITCH_TIME).as_millis() as u64;

        // The cluster can compare only what it has not compacted, and the archive restore only what follows a gap.
        let compacted = mvcc::compacted(&*self.member().store().engine().view())?.0;
        let oldest = inspected.catalog.first_revision_after_gaps().unwrap_or(newest).max(compacted);
        if let Ok(span) = u64::try_from(newest - oldest) {
            let random = oldest + (rt::random_u64() % span.max(1)) as i64;
            let listed = (&inspected.catalog, &mut inspected.verified);
            self.restore_and_compare(archive, listed, random, report, progress).await?;
        }
        Ok(())
    }

    /// Restores the newest state that a bucket with versions had at a time. The operator has chosen that time, so the
    /// result is neither kept nor taken for damage of today's archive.
    pub async fn drill_as_of(&self, as_of_unix_ms: u64, progress: &Progress) -> Result<DrillReport, ArchiveError> {
        let earlier = EarlierStore::new(Arc::clone(&self.inner.deps.store.objects), as_of_unix_ms);
        let store = ArchiveStore::new(Arc::new(earlier), &self.settings().location.keys, self.member().disk());
        let archive = Archive::new(&store, self.archive()?.timeline());
        let mut report = DrillReport {
            started_unix_ms: rt::wall_unix_ms(),
            member_name: self.member_name(),
            as_of_unix_ms,
            ..DrillReport::default()
        };
        match Box::pin(self.run_drill_as_of(&archive, &mut report, progress)).await {
            Ok(()) => report.has_passed = report.restores.iter().all(|restore| restore.is_equal),
            Err(ArchiveError::Canceled) => return Err(ArchiveError::Canceled),
            Err(error) => report.problems.push(error.to_string()),
        }
        Ok(report)
    }

    async fn run_drill_as_of(
        &self,
        archive: &Archive,
        report: &mut DrillReport,
        progress: &Progress,
    ) -> Result<(), ArchiveError> {
        let started = rt::now();
        let catalog = archive.catalog_for(Some(RestoreTarget::LATEST), progress).await?;
        let listing_ms = rt::elapsed_since(started).as_millis() as u64;
        let no_base = || ArchiveError::Local("the archive had no base at that time".to_owned());
        let base = &catalog.bases.last().ok_or_else(no_base)?.info;
        if archive.lacks_versions() {
            return Err(ArchiveError::Local("the bucket kept no versions at that time; turn versioning on".to_owned()));
        }
        let reached = catalog.reach(base.index);
        if reached < catalog.last_index() {
            report.gaps = 1;
            return Err(ArchiveError::Local(format!("the log had a gap after entry {reached} at that time")));
        }
        let ranges = archive.listing(&catalog, catalog.recorded_end).await?.ranges;
        let revision = ranges.last().map_or(0, |range| range.last_revision).max(base.revision);
        self.wait_applied(reached).await?;
        if revision < mvcc::compacted(&*self.member().store().engine().view())?.0 {
            return Err(ArchiveError::Local(format!(
                "nothing to compare with: the cluster has compacted revision {revision}; use --as-of now"
            )));
        }
        let mut verified = Verified::default();
        self.restore_and_compare(archive, (&catalog, &mut verified), revision, report, progress).await?;
        report.restores.iter_mut().for_each(|restore| restore.recovery_time_ms += listing_ms);
        Ok(())
    }

    /// Returns the time until the state was on disk.
    async fn restore_and_compare(
        &self,
        archive: &Archive,
        (catalog, verified): (&Catalog, &mut Verified),
        revision: i64,
        report: &mut DrillReport,
        progress: &Progress,
    ) -> Result<Duration, ArchiveError> {
        // First, because the cluster may compact the revision during the restore.
        progress.begin("hashing the cluster's keys", 0);
        let (store, hashing) = (Arc::clone(self.member().store()), progress.clone());
        let live =
            rt::spawn_blocking(move || hash_keys(&*store.engine().view(), Revision(revision), &hashing)).await??;
        let started = rt::now();
        let (workspace, mut written_after) = (self.new_workspace(), Duration::ZERO);
        let restoring = workspace.remove_after(async {
            let restored =
                archive.restore_keys(catalog, RestoreTarget::revision(revision), &workspace, progress).await?;
            let recovery_time_ms = rt::elapsed_since(started).as_millis() as u64;
            let engine = Arc::clone(&restored.engine);
            rt::spawn_blocking(move || engine.flush()).await??;
            written_after = rt::elapsed_since(started);
            progress.begin("hashing the restored keys", 0);
            let (hashing, downloaded_bytes) = (progress.clone(), restored.downloaded_bytes);
            let comparing = rt::spawn_blocking(move || {
                let own = hash_keys(&*restored.engine.view(), Revision(revision), &hashing)?;
                let result = DrillRestore {
                    revision,
                    recovery_time_ms,
                    downloaded_bytes,
                    keys: own.keys,
                    is_equal: own == live,
                };
                Ok((result, restored.base, restored.problems))
            });
            comparing.await?
        });
        let restored = restoring.await;
        let newest = catalog.bases.last().filter(|newest| newest.info.revision <= revision);
        let problem = match &restored {
            Ok((result, ..)) if !result.is_equal => Some("the restored state differs from the cluster".to_owned()),
            Ok((_, base, problems)) if newest.is_some_and(|newest| newest.info != *base) => problems.last().cloned(),
            Err(error @ (ArchiveError::NotCovered { .. } | ArchiveError::ReplayDiffers { .. })) => {
                Some(error.to_string())
            }
            _ => None,
        };
        if let Some(problem) = problem.filter(|_| newest.is_some()) {
            verified.latest_problem.get_or_insert(problem);
        }
        let (result, _, problems) = restored?;
        report.restores.push(result);
        report.problems.extend(problems.into_iter().take(PROBLEMS_MAX));
        Ok(written_after)
    }
}

/// Members exchange the last report every second.
const PROBLEMS_MAX: usize = 5;

//! Retention: full history for a period, and before that the first base of some weeks and months.
//!
//! An object is deleted only if it has existed for a day, and what replaces it was read and verified just before. The
//! day lets bases and restores that are under way finish.
//!
//! A store may reject deletions, as of objects that it has locked for longer than retention keeps them. A run goes on
//! with the others, and a later run deletes them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use holdfast_base::rt;
use holdfast_proto::archive::Pruned;
use holdfast_proto::v1::PruneReport;
use jiff::Timestamp;
use jiff::tz::Offset;

use super::base::chunk_key;
use super::catalog::log_end_in;
use super::error::split_damage;
use super::log_reader::fetch;
use super::objects::{BASES, LOG, PRUNED, UNKNOWN_DATA_KEY, store_error};
use super::segment::is_fork;
use super::{Archive, ArchiveError, Base, Catalog, ObjectInfo, Progress, Segment, SegmentEntry, StoreError, Verified};

const DAY_MS: u64 = 24 * 3600 * 1000;
const DRILLS_KEPT: usize = 100;
const DELETIONS_MAX: usize = 8;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retention {
    /// Every revision and second of this period can be restored.
    pub history: Duration,
    /// Numbers of calendar weeks and months, in UTC, including the current ones.
    pub weeks: u64,
    pub months: u64,
    /// Younger objects are never deleted.
    pub object_age_min: Duration,
}

impl Default for Retention {
    fn default() -> Self {
        let day = Duration::from_millis(DAY_MS);
        Self { history: 7 * day, weeks: 4, months: 6, object_age_min: day }
    }
}

/// Weeks begin on Monday. 1970 began on a Thursday.
fn week_of(unix_ms: u64) -> u64 {
    (unix_ms / DAY_MS + 3) / 7
}

fn month_of(unix_ms: u64) -> u64 {
    let time = Offset::UTC.to_datetime(Timestamp::from_millisecond(unix_ms.cast_signed()).unwrap_or_default());
    u64::from(time.year().unsigned_abs()) * 12 + u64::from(time.month().unsigned_abs()) - 1
}

impl Retention {
    /// Returns the position of the base from which the full history is kept, and those of the expired ones. `times` are
    /// those of the bases in the order of the log, by the member's clock and by the store's.
    pub(super) fn select(&self, times: &[(u64, u64)], now_unix_ms: u64) -> (usize, Vec<usize>) {
        let cutoff = now_unix_ms.saturating_sub(u64::try_from(self.history.as_millis()).unwrap_or(u64::MAX));
        // A member's clock may have been wrong. A copy of the archive has later times, and only keeps more.
        let first = times.iter().take_while(|(_, stored)| *stored <= cutoff).count().saturating_sub(1);
        let created: Vec<u64> = times.iter().map(|(created, stored)| *created.min(stored)).collect();
        let is_point = |position: usize, period_of: fn(u64) -> u64, periods: u64| {
            let period = period_of(created[position]);
            period.saturating_add(periods) > period_of(now_unix_ms)
                && created[..position].iter().all(|earlier| period_of(*earlier) != period)
        };
        let is_kept =
            |position: usize| is_point(position, week_of, self.weeks) || is_point(position, month_of, self.months);
        (first, (0..first).filter(|position| !is_kept(*position)).collect())
    }
}

/// What one run deletes.
struct Plan<'a> {
    catalog: &'a Catalog,
    /// Objects from after this time stay.
    written_before_unix_ms: u64,
    /// What is gone afterwards.
    pruned: Pruned,
    kept: Vec<&'a Base>,
}

impl<'a> Plan<'a> {
    fn is_old(&self, object: &ObjectInfo) -> bool {
        object.modified_unix_ms <= self.written_before_unix_ms
    }

    /// Segments whose entries are all in an old, larger one; by the key of that.
    fn merged_segments(&self) -> BTreeMap<&'a str, Vec<&'a SegmentEntry>> {
        let mut segments: Vec<&SegmentEntry> = self.catalog.segments.iter().collect();
        segments.retain(|entry| entry.last > self.pruned.log_index && self.is_old(&entry.object));
        segments.sort_by_key(|entry| (entry.first, std::cmp::Reverse(entry.last)));
        let (mut merged, mut furthest) = (BTreeMap::<_, Vec<_>>::new(), None::<&SegmentEntry>);
        for entry in segments {
            match furthest.filter(|furthest| furthest.last >= entry.last) {
                Some(larger) => merged.entry(larger.object.key.as_str()).or_default().push(entry),
                None => furthest = Some(entry),
            }
        }
        merged
    }

    fn unused_objects(&self) -> Vec<&'a ObjectInfo> {
        let catalog = self.catalog;
        let is_pruned = |object: &&ObjectInfo| self.pruned.bases.contains(&object.key);
        let mut unused: Vec<&ObjectInfo> = catalog.manifests.iter().filter(is_pruned).collect();
        // The chunks of a manifest that cannot be read are unknown, and an operator may still repair it.
        if catalog.manifests.len() == unused.len() + self.kept.len() {
            let used: BTreeSet<String> = self.kept.iter().flat_map(|base| base.chunks()).map(chunk_key).collect();
            unused.extend(catalog.files.values().filter(|object| !used.contains(&object.key)));
        }
        let expired = catalog.segments.iter().filter(|entry| entry.last <= self.pruned.log_index);
        unused.extend(expired.map(|entry| &entry.object));
        let last_passed = catalog.last_passed_drill().map(|(_, object)| object);
        unused.extend(catalog.drills.iter().rev().skip(DRILLS_KEPT).filter(|drill| Some(*drill) != last_passed));
        unused.extend(catalog.probes.iter().chain(catalog.outdated_reports()));
        let newest_end = Some([catalog.recorded_end, catalog.recorded_unix_ms]);
        unused.extend(catalog.ends.iter().filter(|end| log_end_in(&end.key) < newest_end));
        unused.retain(|object| self.is_old(object));
        unused
    }
}

/// The deletions of one run.
struct Deletions<'a> {
    archive: &'a Archive,
    progress: &'a Progress,
    report: PruneReport,
    /// The first one that was not caused by a lock.
    error: Option<ArchiveError>,
}

impl Deletions<'_> {
    /// Oldest first, because their locks end first.
    async fn delete_all(&mut self, mut objects: Vec<&ObjectInfo>) -> Result<(), ArchiveError> {
        objects.sort_by_key(|object| object.modified_unix_ms);
        let mut sampling = Sampling::default();
        for batch in objects.chunks(DELETIONS_MAX) {
            if sampling.skips() {
                self.report.locked_objects += batch.len() as u64;
            } else {
                let deleted = self.delete_batch(batch).await?;
                sampling.record(deleted);
            }
        }
        Ok(())
    }

    /// Returns how many are deleted. Fails only if the run is canceled.
    async fn delete_batch(&mut self, batch: &[&ObjectInfo]) -> Result<usize, ArchiveError> {
        let mut calls = Vec::new();
        for object in batch.iter().filter(|_| !self.report.dry_run) {
            calls.push(self.archive.try_delete(&object.key));
        }
        let (mut results, mut deleted) = (join_all(calls).await.into_iter(), 0);
        for object in batch {
            match results.next().unwrap_or(Ok(())) {
                Ok(()) => {
                    deleted += 1;
                    self.report.objects += 1;
                    self.report.bytes += object.bytes;
                }
                Err(StoreError::Locked(_)) => self.report.locked_objects += 1,
                Err(error) => drop(self.error.get_or_insert_with(|| store_error("delete", &object.key, &error))),
            }
            self.progress.advance(object.bytes)?;
        }
        Ok(deleted)
    }
}

/// Skips more and more batches while the store rejects all, so that millions of locked objects cost few requests in
/// each run. The steps are random, so that objects that stay locked hide no others from all runs.
#[derive(Default)]
struct Sampling {
    /// Batches in a row of which nothing was deleted.
    rejections: u32,
    to_skip: u64,
}

impl Sampling {
    fn skips(&mut self) -> bool {
        let skips = self.to_skip > 0;
        self.to_skip = self.to_skip.saturating_sub(1);
        skips
    }

    fn record(&mut self, deleted: usize) {
        self.rejections = if deleted == 0 { self.rejections + 1 } else { 0 };
        if self.rejections > 0 {
            self.to_skip = rt::random_u64() % 2u64.saturating_pow(self.rejections);
        }
    }
}

impl Archive {
    /// Deletes what has expired or was merged. `is_dry_run` only counts it. `verified` has the problems of the listing,
    /// and gets the damage that this finds. A deletion that fails for another reason than a lock fails the run, at its
    /// end.
    pub async fn prune(
        &self,
        catalog: &Catalog,
        retention: &Retention,
        is_dry_run: bool,
        verified: &mut Verified,
        progress: &Progress,
    ) -> Result<PruneReport, ArchiveError> {
        // The earlier of two clocks, so that one that is ahead deletes nothing.
        let now = rt::wall_unix_ms().min(catalog.newest_unix_ms);
        let written_before_unix_ms = now.saturating_sub(retention.object_age_min.as_millis() as u64);
        let kept = catalog.bases.iter().collect();
        let mut plan = Plan { catalog, written_before_unix_ms, pruned: catalog.pruned.clone(), kept };
        let mut report = PruneReport { dry_run: is_dry_run, ..PruneReport::default() };
        if let Some((_, problem)) = catalog.unreadable.iter().find(|(_, problem)| problem.ends_with(UNKNOWN_DATA_KEY)) {
            return Ok(PruneReport { kept_because: format!("the keyring may be outdated: {problem}"), ..report });
        }
        let older_problem = match verified.retention_problem() {
            None => self.expire(&mut plan, retention.select(&catalog.base_times(), now), verified, progress).await?,
            Some(_) => None,
        };
        if let Some(problem) = verified.retention_problem() {
            return Ok(PruneReport {
                kept_because: format!("the newest state cannot be restored: {problem}"),
                ..report
            });
        }
        report.kept_because =
            older_problem.map(|it| format!("the base that replaces them is damaged: {it}")).unwrap_or_default();
        report.bases = (catalog.bases.len() - plan.kept.len()) as u64;
        let mut deletions = Deletions { archive: self, progress, report, error: None };
        self.prune_merged(&plan, &mut deletions).await?;
        let unused = plan.unused_objects();
        progress.begin("deleting", unused.iter().map(|object| object.bytes).sum());
        let (segments, others): (Vec<_>, Vec<_>) = unused.into_iter().partition(|it| it.key.starts_with(LOG));
        let (manifests, others): (Vec<_>, Vec<_>) = others.into_iter().partition(|it| it.key.starts_with(BASES));
        // A full store takes the record only after the first deletions.
        let is_recorded =
            is_dry_run || plan.pruned == catalog.pruned || self.replace_prune_records(&plan).await.is_ok();
        deletions.delete_all(segments).await?;
        if !is_recorded {
            self.replace_prune_records(&plan).await?;
        }
        // Before their chunks. The record hides a manifest that stays.
        deletions.delete_all(manifests).await?;
        deletions.delete_all(others).await?;
        deletions.error.map_or(Ok(deletions.report), Err)
    }

    /// Tries a few segments of each merged one first, so that a store that rejects deletions costs few downloads.
    async fn prune_merged(&self, plan: &Plan<'_>, deletions: &mut Deletions<'_>) -> Result<(), ArchiveError> {
        let (progress, mut sampling) = (deletions.progress, Sampling::default());
        progress.begin("verifying merged segments", 0);
        for (larger, mut smaller) in plan.merged_segments() {
            if sampling.skips() {
                deletions.report.locked_objects += smaller.len() as u64;
                continue;
            }
            let larger = match split_damage(self.get_segment(larger).await)? {
                Ok(larger) => larger,
                Err(problem) => {
                    deletions.report.kept_because = format!("a merged segment is damaged: {problem}");
                    continue;
                }
            };
            // From anywhere, so that segments that stay locked hide no others.
            let start = rt::random_u64() as usize % smaller.len().saturating_sub(DELETIONS_MAX - 1).max(1);
            let tried: Vec<_> = smaller.drain(start..smaller.len().min(start + DELETIONS_MAX)).collect();
            let tried = self.contained_in(&larger, tried, progress).await?;
            let deleted = deletions.delete_batch(&tried).await?;
            if deleted == 0 && !tried.is_empty() {
                sampling.record(0);
                deletions.report.locked_objects += smaller.len() as u64;
                continue;
            }
            sampling = Sampling::default();
            let rest = self.contained_in(&larger, smaller, progress).await?;
            deletions.delete_all(rest).await?;
        }
        Ok(())
    }

    /// Leaves out segments of another history, whose only copy they may be.
    async fn contained_in<'a>(
        &'a self,
        larger: &Segment,
        smaller: Vec<&'a SegmentEntry>,
        progress: &Progress,
    ) -> Result<Vec<&'a ObjectInfo>, ArchiveError> {
        let (mut fetched, mut contained) = (fetch(self, smaller), Vec::new());
        while let Some((entry, segment)) = fetched.next().await {
            progress.advance(entry.object.bytes)?;
            let links = split_damage(segment)?.ok().map(|segment| segment.last()).zip(larger.link_at(entry.last));
            if !links.is_some_and(|(own, larger)| is_fork(&own, &larger)) {
                contained.push(&entry.object);
            }
        }
        Ok(contained)
    }

    /// Adds the expired bases and entries to the plan, unless the bases that replace them are damaged. Returns the
    /// damage of the oldest one that stays.
    async fn expire(
        &self,
        plan: &mut Plan<'_>,
        (first, expired): (usize, Vec<usize>),
        verified: &mut Verified,
        progress: &Progress,
    ) -> Result<Option<String>, ArchiveError> {
        let (catalog, bases) = (plan.catalog, &plan.catalog.bases);
        let (Some(oldest), Some(newest)) = (bases.get(first).filter(|_| first > 0), bases.last()) else {
            return Ok(None);
        };
        let is_before = |key: &&String| **key < oldest.info.key && !plan.pruned.bases.contains(key);
        let is_kept = |key: &String| {
            bases[..first].iter().enumerate().any(|(at, base)| base.info.key == *key && !expired.contains(&at))
        };
        // Also manifests that cannot be read.
        let old_manifests = catalog.manifests.iter().filter(|object| plan.is_old(object)).map(|object| &object.key);
        let removed: Vec<String> = old_manifests.filter(is_before).filter(|key| !is_kept(key)).cloned().collect();
        if removed.is_empty() && oldest.info.index <= plan.pruned.log_index {
            return Ok(None);
        }
        if let Some(problem) = self.damage_from_base(catalog, newest, progress).await? {
            verified.add(problem, true);
            return Ok(None);
        }
        if let Some(problem) = self.damage_in_base(oldest, progress).await? {
            return Ok(Some(problem));
        }
        plan.kept.retain(|base| !removed.contains(&base.info.key));
        plan.pruned.bases.extend(removed);
        plan.pruned.log_index = plan.pruned.log_index.max(oldest.info.index);
        Ok(None)
    }

    /// Before the deletions, so that an interrupted run leaves nothing that looks lost.
    async fn replace_prune_records(&self, plan: &Plan<'_>) -> Result<(), ArchiveError> {
        let (catalog, mut pruned, kept) = (plan.catalog, plan.pruned.clone(), &plan.kept);
        pruned.timeline = self.timeline().to_owned();
        pruned.bases.sort();
        pruned.bases.dedup();
        pruned.bases.retain(|key| {
            kept.iter().any(|base| base.manifest.previous == *key) || catalog.manifests.iter().any(|it| it.key == *key)
        });
        let key = self.put_message(PRUNED, &[pruned.log_index], pruned).await?;
        for old in &catalog.prune_records {
            if old.key != key {
                // Records add up, so one that stays does no harm. The next replacement tries again.
                let _stays = self.try_delete(&old.key).await;
            }
        }
        Ok(())
    }
}

//! What an archive contains, from one listing and the manifests.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_base::rt;
use holdfast_base::types::{LogId, Revision};
use holdfast_proto::archive::{Drill, LogEnd, Pruned};
use holdfast_proto::v1::{ArchiveInspection, ArchiveListing, DrillReport, RestorableRange};

use super::error::split_damage;
use super::objects::{BASES, DRILLS, ENDS, EPOCHS, FILES, LOG, PROBES, PRUNED, SECONDARIES, numbers_in};
use super::store::signals::{RESUMED, SIGNALS};
use super::{Archive, ArchiveError, Base, ObjectInfo};

/// The newest records of the log's end that are tried, until one is whole.
pub(super) const ENDS_READ_MAX: usize = 4;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentEntry {
    pub first: u64,
    pub last: u64,
    pub object: ObjectInfo,
}

#[derive(Debug, Default)]
pub struct Catalog {
    /// Oldest first. Without those that retention has begun to remove.
    pub bases: Vec<Base>,
    /// By their first entry.
    pub segments: Vec<SegmentEntry>,
    /// The log was archived at least up to this entry.
    pub recorded_end: u64,
    /// No later entry was committed before this time; 0 if that is unknown.
    pub recorded_unix_ms: u64,
    /// The records of that, oldest first.
    pub(super) ends: Vec<ObjectInfo>,
    /// Manifests and other records that cannot be read, and objects with unknown names.
    pub(super) unreadable: Vec<(ObjectInfo, String)>,
    /// The chunks of bases, by key.
    pub(super) files: BTreeMap<String, ObjectInfo>,
    pub(super) manifests: Vec<ObjectInfo>,
    pub(super) prune_records: Vec<ObjectInfo>,
    pub(super) drills: Vec<ObjectInfo>,
    pub(super) probes: Vec<ObjectInfo>,
    pub(super) epochs: Vec<ObjectInfo>,
    /// Of secondaries, oldest first.
    pub(super) reports: Vec<ObjectInfo>,
    /// The sum of all prune records.
    pub(super) pruned: Pruned,
    objects: u64,
    bytes: u64,
    /// A lower bound of the store's clock.
    pub(super) newest_unix_ms: u64,
}

/// How far a restore of the newest state gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ArchiveEnd {
    pub last: LogId,
    /// 0 if only a replay can determine it.
    pub revision: Revision,
    /// Of the last write.
    pub unix_ms: u64,
}

/// Log entries that a restore from the base before them would need.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Gap {
    pub first: u64,
    pub last: u64,
    /// No base follows it.
    pub is_open: bool,
}

/// Index and time in the key of a record of the log's end.
pub(super) fn log_end_in(key: &str) -> Option<[u64; 2]> {
    numbers_in(key, ENDS).or_else(|| numbers_in(key, ENDS).map(|[index]| [index, 0]))
}

impl Catalog {
    pub(super) fn sort(objects: Vec<ObjectInfo>) -> Self {
        let mut catalog = Self::default();
        for object in objects {
            (catalog.objects, catalog.bytes) = (catalog.objects + 1, catalog.bytes + object.bytes);
            catalog.newest_unix_ms = catalog.newest_unix_ms.max(object.modified_unix_ms);
            let key = object.key.as_str();
            if let Some([first, last]) = numbers_in(key, LOG).filter(|[first, last]| (1..=*last).contains(first)) {
                catalog.segments.push(SegmentEntry { first, last, object });
            } else if numbers_in::<1>(key, FILES).is_some() {
                catalog.files.insert(object.key.clone(), object);
            } else if numbers_in::<2>(key, BASES).is_some() {
                catalog.manifests.push(object);
            } else if numbers_in::<1>(key, PRUNED).is_some() {
                catalog.prune_records.push(object);
            } else if numbers_in::<2>(key, DRILLS).is_some() {
                catalog.drills.push(object);
            } else if log_end_in(key).is_some() {
                catalog.ends.push(object);
            } else if [PROBES, RESUMED].iter().any(|dir| numbers_in::<1>(key, dir).is_some()) {
                catalog.probes.push(object);
            } else if numbers_in::<1>(key, SIGNALS).is_some() {
                // Retention keeps them, because readers count them from 0.
            } else if numbers_in::<2>(key, EPOCHS).is_some() || numbers_in::<1>(key, EPOCHS).is_some() {
                catalog.epochs.push(object);
            } else if numbers_in::<2>(key, SECONDARIES).is_some() {
                catalog.reports.push(object);
            } else {
                let problem = format!("{key}: not an object of this archive");
                catalog.unreadable.push((object, problem));
            }
        }
        catalog.ends.sort_by_cached_key(|object| log_end_in(&object.key));
        catalog
    }

    /// Of the objects that retention may delete.
    pub(super) fn prunable_keys(&self) -> BTreeSet<&str> {
        let records =
            [&self.manifests, &self.prune_records, &self.drills, &self.ends, &self.reports].into_iter().flatten();
        let objects = self.segments.iter().map(|entry| &entry.object).chain(self.files.values()).chain(records);
        objects.map(|object| object.key.as_str()).collect()
    }

    /// The segments that continue the log after `index` furthest, up to the first gap.
    pub(super) fn cover(&self, mut index: u64, excluded: &BTreeSet<String>) -> Vec<&SegmentEntry> {
        let mut rest = self.segments.iter().filter(|segment| !excluded.contains(&segment.object.key)).peekable();
        let mut cover = Vec::new();
        loop {
            let adjacent = std::iter::from_fn(|| rest.next_if(|segment| segment.first - 1 <= index));
            let Some(best) = adjacent.max_by_key(|segment| segment.last).filter(|best| best.last > index) else {
                return cover;
            };
            index = best.last;
            cover.push(best);
        }
    }

    /// The last entry that follows `index` without a gap.
    pub(super) fn reach(&self, index: u64) -> u64 {
        self.cover(index, &BTreeSet::new()).last().map_or(index, |segment| segment.last)
    }

    /// The last entry that any object names, whole or not.
    pub fn last_index(&self) -> u64 {
        let manifests = self.manifests.iter().filter_map(|object| numbers_in(&object.key, BASES));
        let segments = self.segments.iter().map(|segment| segment.last);
        manifests.map(|[index, _created]| index).chain(segments).fold(self.recorded_end, u64::max)
    }

    /// A cluster uploads a segment before its first base, so this is a part of an archive, unless retention has run.
    pub fn missing_log(&self) -> Option<&'static str> {
        let is_missing = self.segments.is_empty() && self.pruned.log_index == 0 && !self.bases.is_empty();
        is_missing
            .then_some("the archive has no log: the members did not share this directory, or it is a partial copy")
    }

    /// When each base was made, by the clock of its member and by that of the store.
    pub(super) fn base_times(&self) -> Vec<(u64, u64)> {
        let stored =
            |base: &Base| self.manifests.iter().find(|it| it.key == base.info.key).map(|it| it.modified_unix_ms);
        self.bases.iter().map(|base| (base.info.created_unix_ms, stored(base).unwrap_or(u64::MAX))).collect()
    }

    /// The bases that the store had before this time, newest first.
    pub fn bases_stored_before(&self, unix_ms: u64) -> Vec<&Base> {
        let dated = self.bases.iter().zip(self.base_times()).rev();
        dated.filter(|(_, (created, stored))| *created.min(stored) < unix_ms).map(|(base, _)| base).collect()
    }

    /// Bases whose log has not expired.
    pub(super) fn bases_with_log(&self) -> &[Base] {
        &self.bases[self.bases.partition_point(|base| base.info.index < self.pruned.log_index)..]
    }

    /// `archived` is the last entry that the cluster knows to be archived.
    pub(super) fn gaps(&self, archived: u64) -> Vec<Gap> {
        let bases = self.bases_with_log();
        // A new base may be ahead of the log for a moment.
        let end = self.segments.iter().map(|segment| segment.last).fold(archived, u64::max);
        let ends = bases.iter().skip(1).map(|next| (next.info.index.min(end), false)).chain([(end, true)]);
        let gaps = bases.iter().zip(ends).map(|(base, (last, is_open))| Gap {
            first: self.reach(base.info.index).saturating_add(1),
            last,
            is_open,
        });
        gaps.filter(|gap| gap.first <= gap.last).collect()
    }

    /// The revision from which on all can be restored.
    pub fn first_revision_after_gaps(&self) -> Option<i64> {
        let after = self.gaps(0).last().map_or(0, |gap| gap.last);
        self.bases_with_log().iter().find(|base| base.info.index >= after).map(|base| base.info.revision)
    }

    /// With the time of its start.
    pub(super) fn last_passed_drill(&self) -> Option<(u64, &ObjectInfo)> {
        self.drills.iter().rev().find_map(|object| match numbers_in(&object.key, DRILLS)? {
            [unix_ms, 1] => Some((unix_ms, object)),
            _ => None,
        })
    }

    pub fn inspection(&self, archived: u64) -> ArchiveInspection {
        let gaps = u32::try_from(self.gaps(archived).len()).unwrap_or(u32::MAX);
        ArchiveInspection { unix_ms: rt::wall_unix_ms(), objects: self.objects, bytes: self.bytes, gaps }
    }
}

impl Archive {
    pub async fn catalog(&self) -> Result<Catalog, ArchiveError> {
        let objects = self.list("").await?;
        let mut catalog = rt::spawn_blocking(move || Catalog::sort(objects)).await?;
        for object in &catalog.prune_records {
            match split_damage(self.get_message(&object.key, |record: &Pruned| &record.timeline).await)? {
                Ok(record) if numbers_in(&object.key, PRUNED) == Some([record.log_index]) => {
                    catalog.pruned.log_index = catalog.pruned.log_index.max(record.log_index);
                    catalog.pruned.bases.extend(record.bases);
                }
                Ok(_) => catalog.unreadable.push((object.clone(), format!("{}: name does not match", object.key))),
                Err(problem) => catalog.unreadable.push((object.clone(), problem)),
            }
        }
        for object in catalog.ends.iter().rev().take(ENDS_READ_MAX) {
            match split_damage(self.get_message(&object.key, |end: &LogEnd| &end.timeline).await)? {
                Ok(end) if log_end_in(&object.key) == Some([end.index, end.unix_ms]) => {
                    (catalog.recorded_end, catalog.recorded_unix_ms) = (end.index, end.unix_ms);
                    break;
                }
                Ok(_) => catalog.unreadable.push((object.clone(), format!("{}: name does not match", object.key))),
                Err(problem) => catalog.unreadable.push((object.clone(), problem)),
            }
        }
        for object in &catalog.manifests {
            if catalog.pruned.bases.contains(&object.key) {
                continue;
            }
            match split_damage(self.get_base(&object.key).await)? {
                Ok(base) => catalog.bases.push(base),
                Err(problem) => catalog.unreadable.push((object.clone(), problem)),
            }
        }
        Ok(catalog)
    }

    /// Index and key of each base, oldest first. Reads no manifest.
    pub async fn list_bases(&self) -> Result<Vec<(u64, String)>, ArchiveError> {
        let with_index = |object: ObjectInfo| numbers_in(&object.key, BASES).map(|[index, _]| (index, object.key));
        Ok(self.list(BASES).await?.into_iter().filter_map(with_index).collect())
    }

    /// Only the segments, by their first entry.
    pub async fn list_segments(&self) -> Result<Vec<SegmentEntry>, ArchiveError> {
        let objects = self.list(LOG).await?;
        Ok(rt::spawn_blocking(move || Catalog::sort(objects).segments).await?)
    }

    /// `None` without a base. Reads the last segment.
    pub async fn end(&self, catalog: &Catalog) -> Result<Option<ArchiveEnd>, ArchiveError> {
        let Some(base) = catalog.bases.last() else { return Ok(None) };
        let Some(entry) = catalog.cover(base.info.index, &BTreeSet::new()).pop() else {
            let (revision, unix_ms) = (Revision(base.info.revision), base.leader_unix_ms());
            return Ok(Some(ArchiveEnd { last: base.log_id(), revision, unix_ms }));
        };
        let segment = self.get_segment(&entry.object.key).await?;
        Ok(Some(ArchiveEnd {
            last: LogId { term: segment.last().term, index: segment.last().index },
            revision: segment.revision.unwrap_or_default(),
            unix_ms: segment.leader_unix_ms().unwrap_or(entry.object.modified_unix_ms),
        }))
    }

    /// The bases, and what can be restored from them. Reads the last segment of each range.
    pub async fn listing(&self, catalog: &Catalog, archived: u64) -> Result<ArchiveListing, ArchiveError> {
        let (mut ranges, mut reached) = (Vec::<RestorableRange>::new(), None);
        for base in &catalog.bases {
            if reached.is_some_and(|reached| base.info.index <= reached) {
                continue;
            }
            let (revision, unix_ms) = (base.info.revision, base.leader_unix_ms());
            let mut range = RestorableRange {
                first_revision: revision,
                first_unix_ms: unix_ms,
                last_revision: revision,
                last_unix_ms: unix_ms,
            };
            let last = catalog.cover(base.info.index, &BTreeSet::new()).pop();
            if let Some(last) = last {
                let segment = split_damage(self.get_segment(&last.object.key).await)?.ok();
                range.last_revision = segment.as_ref().and_then(|segment| segment.revision).map_or(0, |last| last.0);
                let stamped = segment.and_then(|segment| segment.leader_unix_ms());
                range.last_unix_ms = stamped.unwrap_or(last.object.modified_unix_ms).max(unix_ms);
            }
            reached = Some(last.map_or(base.info.index, |last| last.last));
            if reached >= Some(catalog.recorded_end) {
                range.last_unix_ms = range.last_unix_ms.max(catalog.recorded_unix_ms);
            }
            ranges.push(range);
        }
        let bases = catalog.bases.iter().map(|base| base.info.clone()).collect();
        let inspection = Some(catalog.inspection(archived));
        let cluster = catalog.bases.last().and_then(|base| base.manifest.cluster.clone());
        Ok(ArchiveListing { timeline: self.timeline().to_owned(), bases, ranges, inspection, cluster })
    }

    /// Call it after the segment with this entry is stored. No later entry was committed before `unix_ms`.
    pub async fn put_log_end(&self, index: u64, unix_ms: Option<u64>) -> Result<(), ArchiveError> {
        let numbers: Vec<u64> = std::iter::once(index).chain(unix_ms).collect();
        let end = LogEnd { timeline: self.timeline().to_owned(), index, unix_ms: unix_ms.unwrap_or(0) };
        self.put_message(ENDS, &numbers, end).await.map(drop)
    }

    /// The key shows whether the drill has passed, so that a listing finds the last success.
    pub async fn put_drill(&self, report: &DrillReport) -> Result<(), ArchiveError> {
        let drill = Drill { timeline: self.timeline().to_owned(), report: Some(report.clone()) };
        self.put_message(DRILLS, &[report.started_unix_ms, report.has_passed.into()], drill).await.map(drop)
    }

    /// The last report, and the start of the last drill that has passed (0: none).
    pub async fn last_drill(&self, catalog: &Catalog) -> Result<(Option<DrillReport>, u64), ArchiveError> {
        let passed_unix_ms = catalog.last_passed_drill().map_or(0, |(unix_ms, _)| unix_ms);
        let Some(last) = catalog.drills.last() else { return Ok((None, 0)) };
        let drill = split_damage(self.get_message(&last.key, |drill: &Drill| &drill.timeline).await)?;
        Ok((drill.ok().and_then(|drill| drill.report), passed_unix_ms))
    }
}

//! Verifies an archive: by its listing, by the content of all objects, or by replaying the log from base to base.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{StreamExt as _, stream};
use holdfast_proto::archive::{Drill, Link};
use holdfast_proto::v1::VerifyReport;
use holdfast_proto::v1::verify_archive_request::Level;

use super::base::{DOWNLOADS_MAX, chunk_key};
use super::error::split_damage;
use super::log_reader::{LogReader, fetch};
use super::objects::{BASES, DRILLS, MISSING, numbers_in};
use super::replay::Stop;
use super::segment::is_fork;
use super::state_hash::hash_state;
use super::{Archive, ArchiveError, Base, Catalog, Progress, Restored, SegmentEntry, Workspace};

const PROBLEMS_SHOWN: usize = 100;

#[derive(Debug, Default)]
pub struct Verified {
    pub problems: Vec<String>,
    /// A problem that keeps the newest base from being restored to the end of the log.
    pub latest_problem: Option<String>,
    /// That problem is a gap in the log. Older bases do not help with it, so they may expire.
    is_gap_only: bool,
}

impl Verified {
    pub fn report(&self, level: Level, catalog: &Catalog, archived: u64) -> VerifyReport {
        VerifyReport {
            level: level.into(),
            inspection: Some(catalog.inspection(archived)),
            problems: self.problems.iter().take(PROBLEMS_SHOWN).cloned().collect(),
            problem_count: self.problems.len() as u64,
            is_latest_restorable: self.latest_problem.is_none(),
        }
    }

    /// Why nothing may expire.
    pub(super) fn retention_problem(&self) -> Option<&str> {
        self.latest_problem.as_deref().filter(|_| !self.is_gap_only)
    }

    pub(super) fn add(&mut self, problem: String, affects_latest: bool) {
        if affects_latest {
            self.is_gap_only = false;
            self.latest_problem.get_or_insert_with(|| problem.clone());
        }
        self.problems.push(problem);
    }

    /// Forgets the objects that were deleted between two listings, because retention may run during a verification.
    /// Those that are still needed come back with the problems of the later listing.
    pub fn forget_pruned(&mut self, earlier: &Catalog, later: &Catalog, of_later: Self) {
        let deleted = &earlier.prunable_keys() - &later.prunable_keys();
        let is_deleted = |problem: &str| {
            problem.split_once(": ").is_some_and(|(key, detail)| detail == MISSING && deleted.contains(key))
        };
        self.problems.retain(|problem| !is_deleted(problem));
        let known: BTreeSet<String> = self.problems.iter().cloned().collect();
        self.problems.extend(of_later.problems.into_iter().filter(|problem| !known.contains(problem)));
        self.latest_problem = self.latest_problem.take().or(of_later.latest_problem);
    }

    /// Finds what is missing, from the listing alone. Only the cluster knows whether the newest objects are gone:
    /// `archived` is its last archived entry, and `newest_base` the key of its last manifest.
    pub fn of_listing(catalog: &Catalog, archived: u64, newest_base: Option<&str>) -> Self {
        let mut verified = Self::default();
        let is_known = |key: &str| {
            catalog.manifests.iter().any(|object| object.key == key) || catalog.pruned.bases.iter().any(|it| it == key)
        };
        for (object, problem) in &catalog.unreadable {
            verified.add(problem.clone(), Some(object.key.as_str()) == newest_base);
        }
        if let Some(key) = newest_base.filter(|key| !is_known(key)) {
            verified.add(format!("{key}: missing"), true);
        } else if catalog.bases.is_empty() {
            verified.add(format!("{BASES}/: no whole base"), true);
        }
        for (number, base) in catalog.bases.iter().enumerate() {
            let previous = &base.manifest.previous;
            if !previous.is_empty() && !is_known(previous) {
                verified.add(format!("{previous}: missing"), false);
            }
            for chunk in base.chunks() {
                let key = chunk_key(chunk);
                let detail = match catalog.files.get(&key).map(|object| object.bytes) {
                    Some(bytes) if bytes == chunk.stored_bytes => continue,
                    Some(bytes) => format!("{bytes} bytes instead of {}", chunk.stored_bytes),
                    None => "missing".to_owned(),
                };
                let problem = format!("{key}: {detail}, in the base of revision {}", base.info.revision);
                verified.add(problem, number + 1 == catalog.bases.len());
            }
        }
        let is_gap_only = verified.latest_problem.is_none();
        for gap in catalog.gaps(archived) {
            // A segment beyond what the cluster has archived is not its own, and no base would close that gap.
            let end = if gap.is_open { "the last entry" } else { "the next base, at entry" };
            verified.add(
                format!("gap in the log from entry {}, before {end} {}", gap.first, gap.last),
                gap.is_open && (archived == 0 || gap.first <= archived),
            );
        }
        Self { is_gap_only, ..verified }
    }
}

impl Archive {
    /// Adds the results of downloading every object.
    pub async fn verify_checksums(
        &self,
        catalog: &Catalog,
        verified: &mut Verified,
        progress: &Progress,
    ) -> Result<(), ArchiveError> {
        self.verify_keyring().await?.into_iter().for_each(|problem| verified.add(problem, false));
        let newest: BTreeSet<String> = catalog.bases.last().into_iter().flat_map(Base::chunks).map(chunk_key).collect();
        // The listing has shown which are missing.
        let files = catalog
            .files
            .values()
            .chain(&catalog.ends)
            .chain(&catalog.epochs)
            .map(|object| (object.key.clone(), object.bytes))
            .collect();
        for (key, problem) in self.damaged_objects(files, progress).await? {
            verified.add(problem, newest.contains(&key));
        }
        for object in &catalog.drills {
            let drill = split_damage(self.get_message(&object.key, |drill: &Drill| &drill.timeline).await)?;
            let names = drill.map(|drill| drill.report.map(|it| [it.started_unix_ms, it.has_passed.into()]));
            match names {
                Ok(names) if names == numbers_in(&object.key, DRILLS) => {}
                Ok(_) => verified.add(format!("{}: content does not match the name", object.key), false),
                Err(problem) => verified.add(problem, false),
            }
        }
        let damaged = self.verify_segments(catalog, verified, progress).await?;
        if let Some(newest) = catalog.bases.last() {
            let reach = catalog.cover(newest.info.index, &damaged).last().map_or(newest.info.index, |last| last.last);
            if reach < catalog.reach(newest.info.index) {
                verified.latest_problem.get_or_insert_with(|| format!("the log is damaged after entry {reach}"));
            }
        }
        Ok(())
    }

    /// Downloads the objects, which are given with their sizes. Returns the key and the problem of damaged ones.
    async fn damaged_objects(
        &self,
        objects: BTreeMap<String, u64>,
        progress: &Progress,
    ) -> Result<Vec<(String, String)>, ArchiveError> {
        progress.begin("verifying bases", objects.values().sum());
        let reads = stream::iter(objects).map(|(key, bytes)| async move {
            let read = split_damage(self.get(&key, |_| Ok(())).await)?;
            progress.advance(bytes).map(|()| read.err().map(|problem| (key, problem)))
        });
        let (mut reads, mut damaged) = (reads.buffered(DOWNLOADS_MAX), Vec::new());
        while let Some(read) = reads.next().await {
            damaged.extend(read?);
        }
        Ok(damaged)
    }

    /// Compares each segment with the bases and the other segments that end within it. Returns the damaged ones.
    async fn verify_segments(
        &self,
        catalog: &Catalog,
        verified: &mut Verified,
        progress: &Progress,
    ) -> Result<BTreeSet<String>, ArchiveError> {
        let mut segments: Vec<&SegmentEntry> = catalog.segments.iter().collect();
        segments.sort_by_key(|entry| entry.last);
        progress.begin("verifying the log", segments.iter().map(|entry| entry.object.bytes).sum());
        let of_base = |base: &Base| Link { term: base.log_id().term, index: base.info.index, ..Link::default() };
        let mut ends: BTreeMap<u64, Link> = catalog.bases.iter().map(|base| (base.info.index, of_base(base))).collect();
        let (mut fetched, mut damaged) = (fetch(self, segments), BTreeSet::new());
        while let Some((entry, segment)) = fetched.next().await {
            progress.advance(entry.object.bytes)?;
            let key = &entry.object.key;
            let checked = split_damage(segment)?.and_then(|segment| {
                let differs = |end: &&Link| segment.link_at(end.index).is_some_and(|link| is_fork(&link, end));
                match ends.range(entry.first - 1..=entry.last).map(|(_, end)| end).find(differs) {
                    Some(end) => Err(format!("{key}: differs from other objects at entry {}", end.index)),
                    None => Ok(segment.last()),
                }
            });
            match checked {
                Ok(last) => drop(ends.insert(entry.last, last)),
                Err(problem) => {
                    verified.add(problem, false);
                    damaged.insert(key.clone());
                }
            }
        }
        Ok(damaged)
    }

    /// The first damage in the chunks of a base.
    pub(super) async fn damage_in_base(
        &self,
        base: &Base,
        progress: &Progress,
    ) -> Result<Option<String>, ArchiveError> {
        let chunks = base.chunks().map(|chunk| (chunk_key(chunk), chunk.stored_bytes)).collect();
        Ok(self.damaged_objects(chunks, progress).await?.into_iter().next().map(|(_, problem)| problem))
    }

    /// The first damage in a base, or in the log that follows it.
    pub(super) async fn damage_from_base(
        &self,
        catalog: &Catalog,
        base: &Base,
        progress: &Progress,
    ) -> Result<Option<String>, ArchiveError> {
        if let Some(problem) = self.damage_in_base(base, progress).await? {
            return Ok(Some(problem));
        }
        progress.begin("verifying the log", 0);
        let (mut reader, mut reached) = (LogReader::new(self, catalog, base.log_id()), base.info.index);
        while let Some((entry, _)) = reader.next().await? {
            progress.advance(entry.object.bytes)?;
            reached = entry.last;
        }
        Ok(reader.problems.pop().filter(|_| reached < catalog.reach(base.info.index)))
    }

    /// Adds the results of replaying the whole log. The state must have the hash of each base that it passes. The
    /// caller clears the workspace.
    pub async fn verify_replay(
        &self,
        catalog: &Catalog,
        verified: &mut Verified,
        workspace: &Workspace,
        progress: &Progress,
    ) -> Result<(), ArchiveError> {
        let mut state: Option<Restored> = None;
        for (number, base) in catalog.bases.iter().enumerate() {
            let is_newest = number + 1 == catalog.bases.len();
            // After a gap, and for the newest base, on which most restores depend.
            if state.as_ref().is_none_or(|state| state.applied != base.log_id()) || is_newest {
                if let Some(state) = state.as_ref().filter(|state| state.applied == base.log_id()) {
                    compare(state, base, verified, workspace, progress).await?;
                }
                workspace.clear(state.take()).await?;
                // Damaged objects are reported already.
                state = split_damage(self.restore_base(base, workspace, progress).await)?.ok();
            }
            let Some(restored) = &mut state else { continue };
            let is_equal = compare(restored, base, verified, workspace, progress).await?;
            let stop = catalog.bases.get(number + 1).map_or(Stop::End, |next| Stop::Index(next.info.index));
            let problem = match self.replay_log(catalog, restored, stop, workspace, progress).await {
                Err(error @ ArchiveError::ReplayDiffers { .. }) => Some(error.to_string()),
                replayed => replayed.map(|_| None)?,
            };
            if is_newest && (!is_equal || problem.is_some()) {
                verified.latest_problem.get_or_insert_with(|| "the newest base or its log fails the replay".to_owned());
            }
            if !is_equal || problem.is_some() {
                verified.problems.extend(problem);
                workspace.clear(state.take()).await?;
            }
        }
        workspace.clear(state).await
    }
}

/// Returns whether the state has the hash of the base.
async fn compare(
    state: &Restored,
    base: &Base,
    verified: &mut Verified,
    workspace: &Workspace,
    progress: &Progress,
) -> Result<bool, ArchiveError> {
    progress.begin("hashing the state", 0);
    let (engine, hashing) = (Arc::clone(&state.engine), progress.clone());
    let is_equal = workspace.run(move |_| hash_state(&*engine.view(), &hashing)).await? == base.manifest.state_hash;
    if !is_equal {
        let from = state.base.revision;
        verified.add(format!("{}: differs from the state restored from revision {from}", base.info.key), false);
    }
    Ok(is_equal)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::archive::tests::{Cluster, TIMELINE};

    #[tokio::test]
    async fn deletion_during_a_verification_is_damage_unless_it_is_by_retention() {
        for is_chunk_lost in [false, true] {
            let cluster = Cluster::new(TIMELINE, 6, 3).await;
            let (earlier, mut verified) = (cluster.archive.catalog().await.unwrap(), Verified::default());
            assert_eq!(cluster.prune(Duration::ZERO).await.bases, 2);
            if is_chunk_lost {
                let chunk = cluster.keys("/files/").remove(0);
                cluster.objects.objects.lock().remove(&chunk);
            }
            cluster.archive.verify_checksums(&earlier, &mut verified, &Progress::default()).await.unwrap();
            assert!(verified.problems.len() > 1);
            let later = cluster.archive.catalog().await.unwrap();
            verified.forget_pruned(&earlier, &later, Verified::of_listing(&later, 0, None));
            assert_eq!(verified.problems.len(), usize::from(is_chunk_lost), "{:?}", verified.problems);
            assert_eq!(verified.latest_problem.is_some(), is_chunk_lost);
        }
    }
}

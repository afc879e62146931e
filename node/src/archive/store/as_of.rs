//! Lists only what a restore needs of an earlier state of a bucket.
//!
//! A busy cluster leaves millions of versions, nearly all in `log/` and `ends/`. Their keys sort by the index, so a
//! listing begins at a base, and ends at the next one or where the uploads from after the time begin.

use std::ops::RangeInclusive;

use holdfast_proto::v1::RestoreTarget;

use super::versions::{EarlierStore, Listing};
use super::{ObjectInfo, StoreError};
use crate::archive::objects::{BASES, ENDS, EPOCHS, FILES, LOG, PROBES, PRUNED, key_of, numbers_in};
use crate::archive::{Archive, ArchiveError, Base, Catalog, Progress, Restored, Stop, Workspace};

/// Entries before a base in which the search for its segment begins.
const FIRST_WINDOW_ENTRIES: u64 = 64;

/// The entries from the last base before the target to the next one. Without a target, all that retention has kept.
fn needed_entries(catalog: &Catalog, target: Option<RestoreTarget>) -> RangeInclusive<u64> {
    let Some(target) = target else { return catalog.pruned.log_index..=u64::MAX };
    let is_before = |base: &Base| match Stop::from(target) {
        Stop::End => true,
        Stop::Index(index) => base.info.index <= index,
        Stop::Revision(revision) => base.info.revision < revision.0,
        Stop::UnixMs(unix_ms) => base.leader_unix_ms() < unix_ms,
    };
    let (earlier, later) = catalog.bases.split_at(catalog.bases.iter().rposition(is_before).map_or(0, |at| at + 1));
    let first = earlier.last().map_or(0, |base| base.info.index).max(catalog.pruned.log_index);
    first..=later.first().map_or(u64::MAX, |base| base.info.index)
}

impl Archive {
    /// Whether this is a bucket as it was at a time, whose listings may take minutes.
    pub fn is_earlier_state(&self) -> bool {
        self.store().as_earlier().is_some()
    }

    /// After a listing of an earlier state: whether the bucket would keep nothing of an object that is deleted.
    pub fn lacks_versions(&self) -> bool {
        self.store().as_earlier().is_some_and(EarlierStore::lacks_versions)
    }

    /// Like [`Archive::catalog`]. Of an earlier state it has the log that leads to the target, or without one all of
    /// it, whereas that function has only the log after the newest base.
    pub async fn catalog_for(
        &self,
        target: Option<RestoreTarget>,
        progress: &Progress,
    ) -> Result<Catalog, ArchiveError> {
        progress.begin("listing the archive", 0);
        let Some(earlier) = self.store().as_earlier() else { return self.catalog().await };
        *earlier.progress.lock() = progress.clone();
        let listing = async {
            let entries = needed_entries(&self.catalog().await?, target);
            self.with_listed_entries(entries).catalog().await
        };
        let listed = listing.await;
        progress.advance(0).and(listed)
    }

    /// Lists the archive, and restores the target.
    pub async fn list_and_restore(
        &self,
        target: RestoreTarget,
        workspace: &Workspace,
        progress: &Progress,
    ) -> Result<Restored, ArchiveError> {
        let catalog = self.catalog_for(Some(target), progress).await?;
        self.restore_listed(catalog, target, workspace, progress).await
    }

    /// Like [`Archive::restore`], but lists more of an earlier state if the catalog is not enough.
    pub async fn restore_listed(
        &self,
        catalog: Catalog,
        target: RestoreTarget,
        workspace: &Workspace,
        progress: &Progress,
    ) -> Result<Restored, ArchiveError> {
        let restored = Box::pin(self.restore(&catalog, target, workspace, progress)).await;
        // The way around damage may lead through an older base, or a merged segment that begins earlier.
        let has_met_damage = match &restored {
            Ok(restored) => !restored.is_complete && restored.applied.index < catalog.last_index(),
            Err(error) => matches!(error, ArchiveError::NotCovered { .. }),
        };
        if !has_met_damage || !self.is_earlier_state() {
            return restored;
        }
        workspace.clear(restored.ok()).await?;
        let catalog = self.catalog_for(None, progress).await?;
        Box::pin(self.restore(&catalog, target, workspace, progress)).await
    }
}

/// One timeline of an earlier state. Keys include the timeline.
pub(in crate::archive) struct EarlierTimeline<'a> {
    pub archive: &'a Archive,
    pub store: &'a EarlierStore,
}

type Listed = Result<Vec<ObjectInfo>, StoreError>;

impl EarlierTimeline<'_> {
    /// The objects in `dir`, or if that is empty those that restores need. `entries` are those of the log that must be
    /// listed; by default those after the newest base.
    pub async fn list(&self, dir: &str, entries: Option<RangeInclusive<u64>>) -> Listed {
        if !["", ENDS, PROBES, LOG].contains(&dir) {
            return self.scan(dir, &[], &|_| false).await;
        }
        let mut objects = self.scan(BASES, &[], &|_| false).await?;
        let bases: Vec<[u64; 2]> = objects.iter().filter_map(|object| self.numbers_in(object, BASES)).collect();
        let [index, created_unix_ms] = bases.last().copied().unwrap_or_default();
        let entries = entries.unwrap_or(index..=u64::MAX);
        match dir {
            ENDS => self.newest_ends(&bases).await,
            PROBES => self.until_time(PROBES, &[created_unix_ms]).await,
            LOG => self.log(entries).await,
            _ => {
                for dir in [FILES, EPOCHS, PRUNED] {
                    objects.extend(self.scan(dir, &[], &|_| false).await?);
                }
                objects.extend(self.newest_ends(&bases).await?);
                objects.extend(self.log(entries).await?);
                Ok(objects)
            }
        }
    }

    /// Those after the newest base, which may have none yet.
    async fn newest_ends(&self, bases: &[[u64; 2]]) -> Listed {
        for base in bases.iter().rev().take(2) {
            let ends = self.until_time(ENDS, base).await?;
            if !ends.is_empty() {
                return Ok(ends);
            }
        }
        self.until_time(ENDS, &[]).await
    }

    /// For a directory whose keys sort by their time.
    async fn until_time(&self, dir: &str, from: &[u64]) -> Listed {
        let name = self.start_of(dir, from);
        if let Some(known) = self.known(&name) {
            return Ok(known);
        }
        let objects = self.scan(dir, from, &|listing| listing.is_past_time).await?;
        Ok(self.keep(name, objects))
    }

    async fn log(&self, entries: RangeInclusive<u64>) -> Listed {
        let name = format!("{}{entries:?}", self.start_of(LOG, &[]));
        if let Some(known) = self.known(&name) {
            return Ok(known);
        }
        let (index, last) = entries.into_inner();
        let mut segments = self.segments_at(index).await?;
        let reached = self.last_entry(segments.iter()).max(index);
        let is_after =
            |listing: &Listing, first: u64| listing.last_key > self.start_of(LOG, &[first.saturating_add(1)]);
        // A page of later uploads is not enough, because an attacker can put them anywhere.
        let is_done = |listing: &Listing| {
            let next = || self.last_entry(listing.objects()).max(reached).saturating_add(1);
            is_after(listing, last) || (listing.is_past_time && is_after(listing, next()))
        };
        segments.extend(self.scan(LOG, &[index.saturating_add(2)], &is_done).await?);
        Ok(self.keep(name, segments))
    }

    /// The last segments that begin with the entry after `index`, or earlier. A merged one may begin far earlier.
    async fn segments_at(&self, index: u64) -> Listed {
        let (mut end, mut window) = (index.saturating_add(2), FIRST_WINDOW_ENTRIES);
        loop {
            let (start, end_key) = (end.saturating_sub(window), self.start_of(LOG, &[end]));
            let mut segments = self.scan(LOG, &[start], &|listing| listing.last_key > end_key).await?;
            segments.retain(|segment| segment.key < end_key);
            if !segments.is_empty() || start == 0 {
                return Ok(segments);
            }
            (end, window) = (start, window.saturating_mul(4));
        }
    }

    /// Begins at the names with these numbers.
    async fn scan(&self, dir: &str, from: &[u64], is_done: &(dyn Fn(&Listing) -> bool + Sync)) -> Listed {
        let progress = self.store.progress.lock().clone();
        let is_canceled = || progress.advance(0).is_err();
        let after_page = |listing: &Listing| {
            progress.begin(&format!("listing versions in {dir}/, {} pages so far", self.store.pages()), 0);
            is_canceled() || is_done(listing)
        };
        let after = if from.is_empty() { String::new() } else { self.start_of(dir, from) };
        let objects = self.store.scan(self.start_of(dir, &[]), after, &after_page).await?;
        if is_canceled() { Err(StoreError::Failed("canceled".to_owned())) } else { Ok(objects) }
    }

    /// Sorts before all keys that begin with these numbers.
    fn start_of(&self, dir: &str, numbers: &[u64]) -> String {
        self.archive.path(&key_of(dir, numbers, &[]))
    }

    fn numbers_in(&self, object: &ObjectInfo, dir: &str) -> Option<[u64; 2]> {
        numbers_in(object.key.get(self.archive.timeline().len() + 1..)?, dir)
    }

    fn last_entry<'a>(&self, segments: impl Iterator<Item = &'a ObjectInfo>) -> u64 {
        segments.filter_map(|segment| self.numbers_in(segment, LOG)).map(|[_, last]| last).max().unwrap_or(0)
    }

    fn known(&self, name: &str) -> Option<Vec<ObjectInfo>> {
        self.store.listed.lock().get(name).cloned()
    }

    /// A restore reads the catalog several times.
    fn keep(&self, name: String, objects: Vec<ObjectInfo>) -> Vec<ObjectInfo> {
        self.store.listed.lock().insert(name, objects.clone());
        objects
    }
}

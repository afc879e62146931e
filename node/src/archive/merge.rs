//! Merges small segments. Two objects a second would make listings slow, and restores wait for the store's latency.
//!
//! The merged segment has the same entries and so the same chain. Retention removes the small ones later.

use std::collections::BTreeSet;

use futures::StreamExt as _;
use holdfast_base::env::sometimes;
use holdfast_base::rt;

use super::error::split_damage;
use super::log_reader::fetch;
use super::segment::is_fork;
use super::{Archive, ArchiveError, Catalog, Progress, SEGMENT_BYTES, Segment, SegmentEntry, Verified};

const SMALL_BYTES: u64 = 1024 * 1024;
/// Fewer are not worth another object.
const MERGED_MIN: usize = 16;

impl Archive {
    /// Merges segments after the entry `merged`, and returns that of the next call. Adds the damage that it meets.
    pub async fn merge_segments(
        &self,
        catalog: &Catalog,
        mut merged: u64,
        verified: &mut Verified,
        progress: &Progress,
    ) -> Result<u64, ArchiveError> {
        progress.begin("merging segments", 0);
        let (mut reached, newest) = (merged, catalog.bases.last().map_or(0, |base| base.info.index));
        for base in catalog.bases_with_log() {
            let cover = catalog.cover(base.info.index.max(reached), &BTreeSet::new());
            reached = cover.last().map_or(reached, |last| last.last);
            let mut runs: Vec<&[&SegmentEntry]> = cover.split(|entry| entry.object.bytes >= SMALL_BYTES).collect();
            runs.retain(|run| run.len() >= MERGED_MIN);
            for run in runs {
                for (entry, problem) in self.merge_run(run.to_vec(), progress).await? {
                    verified.add(problem, entry.last > newest);
                }
                merged = run.last().map_or(merged, |last| last.last);
            }
        }
        Ok(merged)
    }

    /// Returns the damaged segments. Each of them ends a group.
    async fn merge_run<'a>(
        &'a self,
        run: Vec<&'a SegmentEntry>,
        progress: &Progress,
    ) -> Result<Vec<(&'a SegmentEntry, String)>, ArchiveError> {
        let (mut fetched, mut damaged) = (fetch(self, run), Vec::new());
        let (mut parts, mut bytes) = (Vec::<Segment>::new(), 0);
        while let Some((entry, segment)) = fetched.next().await {
            progress.advance(entry.object.bytes)?;
            let segment = split_damage(segment)?.map_err(|problem| damaged.push((entry, problem))).ok();
            let continues = parts.last().map(Segment::last).zip(segment.as_ref()).is_some_and(|(last, next)| {
                next.link_at(last.index)
                    .is_some_and(|link| link.chain_start == last.chain_start && !is_fork(&link, &last))
            });
            if !continues || bytes >= SEGMENT_BYTES {
                self.put_merged(std::mem::take(&mut parts)).await?;
                bytes = 0;
            }
            bytes += segment.iter().flat_map(Segment::entries).map(|entry| entry.payload.len()).sum::<usize>();
            parts.extend(segment);
        }
        self.put_merged(parts).await.map(|()| damaged)
    }

    async fn put_merged(&self, parts: Vec<Segment>) -> Result<(), ArchiveError> {
        let [first, .., last] = parts.as_slice() else { return Ok(()) };
        sometimes!(SegmentsMerged);
        let (previous, revision) = (first.previous().clone(), last.revision);
        let merging = rt::spawn_blocking(move || {
            let mut entries = Vec::new();
            for part in &parts {
                entries.extend_from_slice(part.entries_after(previous.index + entries.len() as u64));
            }
            Segment::new(previous, entries, revision)
        });
        self.put_segment(&merging.await?).await.map(drop)
    }
}

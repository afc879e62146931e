//! Reads the archived log in order, and proves that it continues a position.

use std::collections::BTreeSet;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use holdfast_base::types::LogId;
use holdfast_proto::archive::Link;

use super::error::split_damage;
use super::segment::is_fork;
use super::{Archive, ArchiveError, Catalog, Segment, SegmentEntry};

/// Segments that are fetched ahead. Most are small, so the store's latency limits a replay.
const PREFETCH_MAX: usize = 12;

type Fetched<'a> = (&'a SegmentEntry, Result<Segment, ArchiveError>);

pub(super) struct LogReader<'a> {
    archive: &'a Archive,
    catalog: &'a Catalog,
    /// The last entry that was returned.
    position: Link,
    fetched: BoxStream<'a, Fetched<'a>>,
    damaged: BTreeSet<String>,
    /// About the damaged segments.
    pub problems: Vec<String>,
}

/// Downloads the segments in order.
pub(super) fn fetch<'a>(archive: &'a Archive, segments: Vec<&'a SegmentEntry>) -> BoxStream<'a, Fetched<'a>> {
    let download = move |entry: &'a SegmentEntry| async move { (entry, archive.get_segment(&entry.object.key).await) };
    stream::iter(segments).map(download).buffered(PREFETCH_MAX).boxed()
}

impl<'a> LogReader<'a> {
    pub fn new(archive: &'a Archive, catalog: &'a Catalog, after: LogId) -> Self {
        let position = Link { term: after.term, index: after.index, ..Link::default() };
        let fetched = fetch(archive, catalog.cover(after.index, &BTreeSet::new()));
        Self { archive, catalog, position, fetched, damaged: BTreeSet::new(), problems: Vec::new() }
    }

    /// The next segment, which may begin with entries that were returned before. `None` at the end or at a gap.
    /// Replaces a damaged segment by others with the same entries, if there are any.
    pub async fn next(&mut self) -> Result<Option<(&'a SegmentEntry, Segment)>, ArchiveError> {
        while let Some((entry, segment)) = self.fetched.next().await {
            let key = &entry.object.key;
            let continues = |segment: &Segment| {
                segment.link_at(self.position.index).is_some_and(|link| !is_fork(&link, &self.position))
            };
            let problem = match split_damage(segment)? {
                Ok(segment) if continues(&segment) => {
                    self.position = segment.last();
                    return Ok(Some((entry, segment)));
                }
                Ok(_) => format!("{key}: does not continue entry {} of this history", self.position.index),
                Err(problem) => problem,
            };
            self.problems.push(problem);
            self.damaged.insert(key.clone());
            self.fetched = fetch(self.archive, self.catalog.cover(self.position.index, &self.damaged));
        }
        Ok(None)
    }
}

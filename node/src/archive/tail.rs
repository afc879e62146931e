//! Reads the log of an archive while it grows.
//!
//! A day has over 100,000 segments, so a listing begins at the newest one that is known. Only if that leaves entries
//! out does it begin further back: a segment's key sorts by its first entry, and another member may have uploaded a
//! longer one.
//!
//! A reader that polls for good is *paced*: it lists once in each poll, and waits for a signal while the log is quiet.

use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;

use futures::future::join_all;
use holdfast_base::rt;
use holdfast_base::types::LogId;
use holdfast_proto::archive::Link;

use super::catalog::{ENDS_READ_MAX, log_end_in};
use super::error::split_damage;
use super::objects::{ENDS, LOG};
use super::segment::is_fork;
use super::store::signals::{LISTING_INTERVAL_MAX, QUIET_TIME};
use super::{
    Archive, ArchiveError, Catalog, FOLLOWED_LOG_END_INTERVAL, LOG_END_INTERVAL, SEGMENT_BYTES, Segment, SegmentEntry,
    is_future,
};

/// Entries before the position at which the listings of a search begin.
const SEARCH_DISTANCES: [u64; 3] = [1 << 8, 1 << 16, u64::MAX];
/// Between searches that find nothing.
const SEARCH_BACKOFF: rt::Backoff = rt::Backoff::new(Duration::from_millis(500), Duration::from_secs(30));
/// Segments that are fetched at once, unless they are large.
const FETCHED_MAX: usize = 12;
/// Between two listings of a paced reader. A little less than the time between two segments.
const LISTING_INTERVAL_MIN: Duration = Duration::from_millis(400);

pub struct LogTail {
    archive: Archive,
    /// Only segments: those from the position on, and the newest one.
    listed: Catalog,
    fetched: VecDeque<(SegmentEntry, Segment)>,
    /// The end of the last segment that was passed.
    passed: Option<Link>,
    damaged: BTreeSet<String>,
    /// About the last of them.
    damage: Option<String>,
    search: rt::Backoff,
    end: SourceEnd,
    is_paced: bool,
    listed_at: Option<rt::Instant>,
    /// When a listing last had a new segment, or a signal announced one.
    grown_at: rt::Instant,
}

/// How far the archive reaches.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SourceEnd {
    /// The newest revision, and the leader's time, in the segments that were read.
    pub revision: i64,
    pub written_unix_ms: u64,
    /// From the newest record of the log's end: no entry after `index` was committed before `unix_ms`.
    pub index: u64,
    pub unix_ms: u64,
}

impl LogTail {
    pub fn new(archive: Archive) -> Self {
        let (listed, fetched, passed, damaged, damage, end) = Default::default();
        let (search, grown_at) = (SEARCH_BACKOFF, rt::now());
        Self {
            archive,
            listed,
            fetched,
            passed,
            damaged,
            damage,
            search,
            end,
            is_paced: false,
            listed_at: None,
            grown_at,
        }
    }

    /// Only for a log whose cluster writes signals.
    pub fn set_paced(&mut self, is_paced: bool) {
        self.is_paced = is_paced;
    }

    fn is_quiet(&self) -> bool {
        self.is_paced && rt::elapsed_since(self.grown_at) >= QUIET_TIME
    }

    /// The time between two records of the log's end.
    pub fn end_interval(&self) -> Duration {
        if self.is_quiet() { FOLLOWED_LOG_END_INTERVAL } else { LOG_END_INTERVAL }
    }

    /// Whether a paced reader has found a new segment within this time.
    pub fn has_grown_within(&self, time: Duration) -> bool {
        self.is_paced && rt::elapsed_since(self.grown_at) < time
    }

    pub fn archive(&self) -> &Archive {
        &self.archive
    }

    pub fn end(&self) -> SourceEnd {
        self.end
    }

    /// Why the entry after `index` cannot be read although the archive had it. `None` at the end of the log.
    pub fn gap_after(&self, index: u64) -> Option<String> {
        let missing = || format!("entry {} is missing", index.saturating_add(1));
        (self.last_index() > index).then(|| self.damage.clone().unwrap_or_else(missing))
    }

    fn last_index(&self) -> u64 {
        self.listed.last_index().max(self.end.index)
    }

    /// The segment with the entry after `position`, and when the store got it. `None` at the end, or at a gap.
    pub async fn segment_after(&mut self, position: LogId) -> Result<Option<(&Segment, u64)>, ArchiveError> {
        let mut is_listed = false;
        while !self.advance_to(position) {
            if !self.fetch_after(position.index).await? {
                if std::mem::replace(&mut is_listed, true) {
                    return Ok(None);
                }
                self.list_after(position.index).await?;
            }
        }
        self.damage = None;
        self.search.reset();
        Ok(self.fetched.front().map(|(entry, segment)| (segment, entry.object.modified_unix_ms)))
    }

    /// Returns whether the first fetched segment continues the position.
    fn advance_to(&mut self, LogId { term, index }: LogId) -> bool {
        let passed = self.fetched.iter().take_while(|(entry, _)| entry.last <= index).count();
        if let Some((_, segment)) = self.fetched.drain(..passed).next_back() {
            self.passed = Some(segment.last());
        }
        let Some((entry, segment)) = self.fetched.front() else { return false };
        // After a change of leaders only the term is known.
        let known = self.passed.clone().filter(|link| link.index == index);
        let known = known.unwrap_or(Link { term, index, ..Link::default() });
        if segment.link_at(index).is_some_and(|link| !is_fork(&link, &known)) {
            return true;
        }
        self.damage = Some(format!("{}: does not continue entry {index} of this history", entry.object.key));
        self.damaged.insert(entry.object.key.clone());
        self.fetched.clear();
        false
    }

    /// Returns whether the listing had a segment to try.
    async fn fetch_after(&mut self, index: u64) -> Result<bool, ArchiveError> {
        let newest = self.listed.segments.last().map(|entry| entry.first);
        self.listed.segments.retain(|entry| entry.last >= index || Some(entry.first) == newest);
        let (mut wanted, mut bytes) = (Vec::new(), 0);
        for entry in self.listed.cover(index, &self.damaged).into_iter().take(FETCHED_MAX) {
            wanted.push(entry.clone());
            bytes += entry.object.bytes;
            if bytes >= SEGMENT_BYTES as u64 / 2 {
                break;
            }
        }
        let segments = join_all(wanted.iter().map(|entry| self.archive.get_segment(&entry.object.key))).await;
        let has_tried = !wanted.is_empty();
        for (entry, segment) in wanted.into_iter().zip(segments) {
            match split_damage(segment)? {
                Ok(segment) => {
                    self.note_end(&segment);
                    self.fetched.push_back((entry, segment));
                }
                Err(problem) => {
                    self.damage = Some(problem);
                    self.damaged.insert(entry.object.key);
                    break;
                }
            }
        }
        Ok(has_tried)
    }

    fn note_end(&mut self, segment: &Segment) {
        self.end.revision = self.end.revision.max(segment.revision.map_or(0, |revision| revision.0));
        self.end.written_unix_ms = segment.leader_unix_ms().unwrap_or(self.end.written_unix_ms);
    }

    async fn list_after(&mut self, index: u64) -> Result<(), ArchiveError> {
        if !self.is_listing_due(index).await? {
            return Ok(());
        }
        let started = rt::now();
        self.list_new().await?;
        self.listed_at = Some(started);
        if self.reaches(index) || !self.search.is_due() {
            return Ok(());
        }
        for first in SEARCH_DISTANCES.map(|distance| index.saturating_sub(distance)) {
            self.listed = Catalog::sort(self.archive.list_from(LOG, &[first]).await?);
            if self.reaches(index) || first == 0 {
                break;
            }
        }
        // An operator may have put a copy back.
        self.damaged.clear();
        self.search.postpone();
        Ok(())
    }

    async fn is_listing_due(&mut self, index: u64) -> Result<bool, ArchiveError> {
        let age = self.listed_at.filter(|_| self.is_paced && self.reaches(index)).map(rt::elapsed_since);
        match age {
            Some(age) if age < LISTING_INTERVAL_MIN => Ok(false),
            Some(age) if age < LISTING_INTERVAL_MAX && self.is_quiet() => {
                let has_resumed = self.archive.has_resumed(index).await?;
                if has_resumed {
                    self.grown_at = rt::now();
                }
                Ok(has_resumed)
            }
            _ => Ok(true),
        }
    }

    /// Whether the listing has the entry after `index`, or shows that the log ends there.
    fn reaches(&self, index: u64) -> bool {
        let is_end = self.last_index() == index && !self.listed.segments.is_empty();
        is_end || !self.listed.cover(index, &self.damaged).is_empty()
    }

    async fn list_new(&mut self) -> Result<(), ArchiveError> {
        let Some(newest) = self.listed.segments.last().map(|entry| entry.first) else { return Ok(()) };
        let new = Catalog::sort(self.archive.list_from(LOG, &[newest]).await?).segments;
        if new.iter().map(|entry| entry.last).max() > Some(self.listed.last_index()) {
            self.grown_at = rt::now();
        }
        if !new.is_empty() {
            self.listed.segments.retain(|entry| entry.first < newest);
            self.listed.segments.extend(new);
        }
        Ok(())
    }

    /// Updates [`LogTail::end`], for a reader that has all entries up to `index`, and all writes before `unix_ms`.
    pub async fn find_end(&mut self, index: u64, unix_ms: u64) -> Result<(), ArchiveError> {
        let from = (self.end.index, self.end.unix_ms).max((index, 0));
        let from = if from == (index, 0) && !is_future(unix_ms) { (index, unix_ms) } else { from };
        let ends = self.archive.list_from(ENDS, &[from.0, from.1]).await?;
        let ends = ends.iter().filter_map(|object| Some((log_end_in(&object.key)?, &object.key)));
        let mut ends: Vec<_> = ends.filter(|([_, unix_ms], _)| !is_future(*unix_ms)).collect();
        ends.sort_unstable();
        // Only its content proves that the cluster has written a name.
        for ([index, unix_ms], key) in ends.into_iter().rev().take(ENDS_READ_MAX) {
            let is_known = (index, unix_ms) == (self.end.index, self.end.unix_ms);
            if is_known || split_damage(self.archive.get(key, |_| Ok(())).await)?.is_ok() {
                (self.end.index, self.end.unix_ms) = (index, unix_ms);
                break;
            }
        }
        // A reader that keeps up reads the newest segment anyway.
        if self.listed.last_index() > index {
            self.list_new().await?;
            if let Some(newest) = self.listed.segments.last()
                && let Ok(segment) = split_damage(self.archive.get_segment(&newest.object.key).await)?
            {
                self.note_end(&segment);
            }
        }
        Ok(())
    }
}

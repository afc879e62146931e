//! Counts the keys of a range without visiting them.
//!
//! The keys are divided into *segments* of a few hundred, each with its exact count. A range is the sum of the segments
//! inside it, and two short scans at its ends:
//!
//! ```text
//!   segments   |  260  |  301  |  256  |  412  |  270  |
//!   range          [-scan-|------ 969 -------|-scan-)
//! ```
//!
//! Apply keeps the counts current, and logs the last keys that it has created and deleted. For an older revision, the
//! changes since then are subtracted. Those before the log are read from History, unless a scan of the range is
//! cheaper.
//!
//! A segment that has grown too large is *due*, and [`RangeCounts::split_next`] divides it in the background. A new
//! state is one due segment. So this is only a cache: it is not stored, and apply never reads it.
//!
//! Every response to `Range` has the count of the whole range, and Holdfast has no index of all keys in memory, as etcd
//! has. Transactions use the counts only outside of apply, whose limits must be the same on all members.

use std::collections::VecDeque;
use std::ops::{AddAssign, ControlFlow, SubAssign};

use bytes::Bytes;
use holdfast_base::env::{mutant_active, sometimes};
use holdfast_base::types::{KeyRange, Revision, deletion_weight};
use parking_lot::{RwLock, RwLockWriteGuard};

use super::scan::{AsOf, scan_keys};
use crate::mvcc::event::RevisionEvents;
use crate::mvcc::revision_bounds::RevisionBounds;
use crate::mvcc::rows::{EventKind, EventRevision, HistoryRow};
use crate::storage::{Column, EngineError, Scan, View, try_scan};

/// The keys of a new segment. It is due at twice as many, and joins a neighbor if both together have half as many.
const SEGMENT_KEYS: i64 = if cfg!(test) { 2 } else { 256 };
/// New segments of one split, so that it holds its view only briefly.
const SPLIT_SEGMENTS_MAX: usize = if cfg!(test) { 3 } else { 64 };
/// Keys with a longer common prefix stay in one segment, which limits the memory to a few bytes for each key.
const START_BYTES_MAX: usize = if cfg!(test) { 3 } else { 1024 };
/// About 30,000 keys of Kubernetes.
const LOG_BYTES_MAX: usize = if cfg!(test) { 512 } else { 3 * 1024 * 1024 };
/// Changes that apply records at once, so that readers wait only briefly.
const LOCKED_CHANGES_MAX: usize = if cfg!(test) { 2 } else { 1024 };
/// An event in History costs a scan as much as one key, and one more for this many bytes.
const HISTORY_BYTES_PER_KEY: usize = 128;

/// A number of keys, and their [`deletion_weight`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct KeyTotal {
    pub keys: i64,
    pub weight: i64,
}

impl KeyTotal {
    fn of(key: &[u8], keys: i64) -> Self {
        Self { keys, weight: keys * deletion_weight(key) as i64 }
    }
}

impl AddAssign for KeyTotal {
    fn add_assign(&mut self, other: Self) {
        (self.keys, self.weight) = (self.keys + other.keys, self.weight + other.weight);
    }
}

impl SubAssign for KeyTotal {
    fn sub_assign(&mut self, other: Self) {
        (self.keys, self.weight) = (self.keys - other.keys, self.weight - other.weight);
    }
}

/// The keys from `start` to the start of the next one.
#[derive(Debug)]
struct Segment {
    start: Box<[u8]>,
    total: KeyTotal,
    /// `None` if it is due.
    keys_max: Option<i64>,
}

/// A key that was created (1) or deleted (-1).
#[derive(Debug)]
struct Change {
    revision: Revision,
    key: Box<[u8]>,
    keys: i64,
}

impl Change {
    fn bytes(&self) -> usize {
        size_of::<Self>() + self.key.len()
    }
}

/// The change of the number of keys by one event.
fn keys_added(kind: EventKind, prev: Option<EventRevision>) -> i64 {
    match kind {
        EventKind::Put => i64::from(prev.is_none()),
        EventKind::Delete => -1,
    }
}

/// The result of [`RangeCounts::split_next`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Split {
    Done,
    NoneDue,
    /// The log does not reach the revision of the view. Try again later.
    Missed,
}

/// For one state. By default it knows nothing, and scans.
#[derive(Debug, Default)]
pub struct RangeCounts(RwLock<Index>);

#[derive(Debug)]
struct Index {
    /// In order, and never empty. They include all changes in the log.
    segments: Vec<Segment>,
    total: KeyTotal,
    /// Until then, the total of the last segment is unknown.
    is_complete: bool,
    /// All changes after `oldest` up to `newest`, and perhaps some of those that apply is recording.
    log: VecDeque<Change>,
    log_bytes: usize,
    oldest: Revision,
    newest: Revision,
}

impl Default for Index {
    fn default() -> Self {
        Self {
            segments: vec![Segment { start: Box::default(), total: KeyTotal::default(), keys_max: None }],
            total: KeyTotal::default(),
            is_complete: false,
            log: VecDeque::new(),
            log_bytes: 0,
            oldest: Revision(0),
            newest: Revision(0),
        }
    }
}

impl RangeCounts {
    /// `None` until all keys were counted once.
    pub fn total(&self) -> Option<KeyTotal> {
        let index = self.0.read();
        index.is_complete.then_some(index.total)
    }

    #[cfg(test)]
    pub(crate) fn segment_count(&self) -> usize {
        self.0.read().segments.len()
    }

    /// After the write of these events, which has led to the revision `newest`. Returns whether a segment became due.
    pub fn record(&self, revisions: &[RevisionEvents], newest: Revision) -> bool {
        let events = revisions.iter().flat_map(|revision| &revision.events);
        let mut changes = events.filter(|event| keys_added(event.kind, event.prev) != 0).peekable();
        let (mut index, mut has_due) = (self.0.write(), false);
        loop {
            for event in changes.by_ref().take(LOCKED_CHANGES_MAX) {
                let keys = keys_added(event.kind, event.prev);
                has_due |= index.record(Change { revision: event.rev.main, key: event.key[..].into(), keys });
            }
            if changes.peek().is_none() {
                index.newest = index.newest.max(newest);
                return has_due;
            }
            // Lets waiting readers in. After a plain unlock, this thread would take the lock again before they wake.
            RwLockWriteGuard::bump(&mut index);
        }
    }

    /// Counts the first segment that is due, and divides it. Only one thread may call this.
    pub fn split_next(&self, view: &dyn View) -> Result<Split, EngineError> {
        let Some(keys) = self.0.read().first_due() else { return Ok(Split::NoneDue) };
        let revision = RevisionBounds::load(view)?.revision;
        let (parts, rest) = divide(view, &keys)?;
        Ok(self.0.write().split(parts, rest, revision))
    }

    /// The number of keys that a scan would visit. `view` must show committed revisions only.
    pub fn count(&self, view: &dyn View, keys: &KeyRange, at: AsOf) -> Result<i64, EngineError> {
        let bounds = RevisionBounds::load(view)?;
        let before = match at {
            AsOf::Newest => EventRevision::start_of(bounds.revision.next()),
            AsOf::Revision(revision) => EventRevision::start_of(revision.next()),
            AsOf::Before(event) => event,
        };
        let inner = self.0.read().sum_inside(keys, Revision(before.main.0 - 1));
        // History has only the events between these bounds.
        let inner = inner.filter(|(_, _, known)| (bounds.oldest()..=bounds.revision).contains(known));
        let Some((inner, sum, known)) = inner else { return count_by_scan(view, keys, at) };
        let Some(added) = keys_added_between(view, &inner, EventRevision::start_of(known.next()), before, sum)? else {
            return count_by_scan(view, keys, at);
        };
        sometimes!(RangeCountedBySegments);
        let before = KeyRange::between(keys.start.clone(), Some(inner.start.clone()));
        let after = KeyRange::between(inner.excluded_end().unwrap_or_default(), keys.excluded_end());
        Ok(count_by_scan(view, &before, at)? + sum + added + count_by_scan(view, &after, at)?)
    }
}

impl Index {
    /// The position of the segment with this key.
    fn find(&self, key: &[u8]) -> usize {
        self.segments.partition_point(|segment| *segment.start <= *key) - 1
    }

    fn start_of(&self, position: usize) -> Option<Bytes> {
        self.segments.get(position).map(|segment| Bytes::copy_from_slice(&segment.start))
    }

    fn changes_after(&self, revision: Revision) -> impl Iterator<Item = &Change> {
        self.log.iter().rev().take_while(move |change| change.revision > revision)
    }

    /// Returns whether a segment became due.
    fn record(&mut self, change: Change) -> bool {
        // The first split has seen it already.
        if change.revision <= self.newest {
            return false;
        }
        let (position, added) = (self.find(&change.key), KeyTotal::of(&change.key, change.keys));
        self.total += added;
        let segment = &mut self.segments[position];
        segment.total += added;
        let became_due = segment.keys_max.take_if(|keys_max| segment.total.keys > *keys_max).is_some();
        if change.keys < 0 {
            self.join_if_small(position + 1);
            self.join_if_small(position);
        }
        self.log_bytes += change.bytes();
        self.log.push_back(change);
        while self.log_bytes > LOG_BYTES_MAX
            && let Some(first) = self.log.pop_front()
        {
            self.log_bytes -= first.bytes();
            self.oldest = self.oldest.max(first.revision);
        }
        became_due
    }

    /// Joins a segment with the one before it. Not if either is due, because it may be being split.
    fn join_if_small(&mut self, position: usize) {
        let Some([before, segment]) = self.segments.get_mut(position.wrapping_sub(1)..position + 1) else { return };
        let is_due = before.keys_max.is_none() || segment.keys_max.is_none();
        if !is_due && before.total.keys + segment.total.keys <= SEGMENT_KEYS / 2 {
            before.total += segment.total;
            before.keys_max = Some(2 * SEGMENT_KEYS);
            self.segments.remove(position);
        }
    }

    fn first_due(&self) -> Option<KeyRange> {
        let position = self.segments.iter().position(|segment| segment.keys_max.is_none())?;
        Some(KeyRange::between(self.start_of(position)?, self.start_of(position + 1)))
    }

    /// Replaces a due segment by the result of [`divide`] at `revision`.
    fn split(&mut self, mut parts: Vec<Segment>, rest: Option<Bytes>, revision: Revision) -> Split {
        if !self.is_complete && self.segments.len() == 1 {
            // The first split: the log lacks what the state had at its start, and apply may not have recorded the view.
            (self.oldest, self.newest) = (self.oldest.max(revision), self.newest.max(revision));
        }
        if !(self.oldest..=self.newest).contains(&revision) {
            return Split::Missed;
        }
        let position = self.find(&parts[0].start);
        let end = rest.as_deref().or(self.segments.get(position + 1).map(|next| &*next.start));
        for change in self.changes_after(revision).filter(|change| end.is_none_or(|end| *change.key < *end)) {
            if let Some(part) = parts.iter_mut().rfind(|part| part.start <= change.key) {
                part.total += KeyTotal::of(&change.key, change.keys);
            }
        }
        self.is_complete |= end.is_none();
        let mut remainder = self.segments[position].total;
        for part in &mut parts {
            remainder -= part.total;
            part.keys_max = part.keys_max.filter(|keys_max| part.total.keys <= *keys_max);
        }
        match rest {
            Some(start) => parts.push(Segment { start: start[..].into(), total: remainder, keys_max: None }),
            // Zero, unless the total of the segment was unknown.
            None => self.total -= remainder,
        }
        self.segments.splice(position..=position, parts);
        Split::Done
    }

    /// The part of a range that whole segments cover, and its keys at the known revision that is nearest to `revision`.
    fn sum_inside(&self, keys: &KeyRange, revision: Revision) -> Option<(KeyRange, i64, Revision)> {
        let first = self.segments.partition_point(|segment| *segment.start < *keys.start);
        let end = keys.excluded_end().map_or(self.segments.len() - 1, |end| self.find(&end));
        if first >= end || self.oldest > self.newest {
            return None;
        }
        let inner = KeyRange::between(self.start_of(first)?, self.start_of(end));
        let known = revision.clamp(self.oldest, self.newest);
        let sum: i64 = self.segments[first..end].iter().map(|segment| segment.total.keys).sum();
        let later = self.changes_after(known).filter(|change| inner.contains(&change.key));
        let added: i64 = later.filter(|_| !mutant_active!(CountIgnoresRevision)).map(|change| change.keys).sum();
        Some((inner, sum - added, known))
    }
}

/// The first segments for the keys of a range, at least one, and where the keys begin that they do not have.
fn divide(view: &dyn View, keys: &KeyRange) -> Result<(Vec<Segment>, Option<Bytes>), EngineError> {
    let segment = |start, total: KeyTotal| Segment { start, total, keys_max: Some(2 * total.keys.max(SEGMENT_KEYS)) };
    let (mut parts, mut start, mut total) = (Vec::new(), Box::from(&keys.start[..]), KeyTotal::default());
    let (end, mut last_key) = (keys.excluded_end(), Vec::new());
    view.scan(Column::Current, Scan { from: &keys.start, to: end.as_deref(), backwards: false }, &mut |key, _| {
        if total.keys >= SEGMENT_KEYS {
            // The shortest prefix of this key that is after the last one.
            let bytes = std::iter::zip(&last_key, key).take_while(|(a, b)| a == b).count() + 1;
            if bytes <= START_BYTES_MAX {
                parts.push(segment(std::mem::replace(&mut start, key[..bytes].into()), std::mem::take(&mut total)));
            }
        }
        total += KeyTotal::of(key, 1);
        last_key.clear();
        last_key.extend_from_slice(&key[..key.len().min(START_BYTES_MAX)]);
        if parts.len() == SPLIT_SEGMENTS_MAX { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    if parts.len() == SPLIT_SEGMENTS_MAX {
        return Ok((parts, Some(start.into())));
    }
    parts.push(segment(start, total));
    Ok((parts, None))
}

pub(super) fn count_by_scan(view: &dyn View, keys: &KeyRange, at: AsOf) -> Result<i64, EngineError> {
    let mut count = 0;
    scan_keys(view, keys, at, &mut |_, _| {
        count += 1;
        Ok::<_, EngineError>(ControlFlow::Continue(()))
    })?;
    Ok(count)
}

/// How many more keys the range has before the event `to` than before `from`, which may be the later one. `None` if
/// that costs more than a scan of `cost_max` keys.
fn keys_added_between(
    view: &dyn View,
    keys: &KeyRange,
    from: EventRevision,
    to: EventRevision,
    cost_max: i64,
) -> Result<Option<i64>, EngineError> {
    if from == to {
        return Ok(Some(0));
    }
    let [first, end] = [from.min(to), from.max(to)].map(|event| event.encode());
    let (mut added, mut cost) = (0, 0);
    let scan = Scan { from: &first, to: Some(&end), backwards: false };
    try_scan::<EngineError>(view, Column::History, scan, &mut |rev_key, row| {
        let event = HistoryRow::decode(rev_key, row)?;
        added += if keys.contains(event.key) { keys_added(event.kind, event.prev) } else { 0 };
        cost += 1 + (row.len() / HISTORY_BYTES_PER_KEY) as i64;
        Ok(if cost > cost_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    Ok((cost <= cost_max).then_some(if from < to { added } else { -added }))
}

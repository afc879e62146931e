//! The writes of an outbox in memory, and which of them may be sent. No I/O.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use holdfast_proto::etcdserverpb::request_op::Request;

use super::store::Record;
use super::{Entry, OutboxStats, Write, now_unix_ms};
use crate::keys::range::RANGE_END_UNBOUNDED;
use crate::retry::Backoff;
use crate::rt::Instant;

/// Longest interval between two attempts of one write.
const BACKOFF_MAX: Duration = Duration::from_secs(10);

/// The keys from `start` to before `end`. `None` is after all keys.
#[derive(Debug)]
struct KeyRange {
    start: Bytes,
    end: Option<Bytes>,
}

impl KeyRange {
    /// From the two fields of the protocol. A reversed range counts as its first key.
    fn new(key: &Bytes, range_end: &Bytes) -> Self {
        let end = if range_end > key { range_end.clone() } else { [key.as_ref(), &[0]].concat().into() };
        Self { start: key.clone(), end: (*range_end != RANGE_END_UNBOUNDED).then_some(end) }
    }

    fn is_before(&self, other: &Self) -> bool {
        self.end.as_ref().is_some_and(|end| *end <= other.start)
    }
}

/// The keys that a write changes, reads or compares: sorted ranges that do not overlap.
#[derive(Debug)]
pub(super) struct KeyRanges(Vec<KeyRange>);

impl KeyRanges {
    pub(super) fn of(write: &Write) -> Self {
        let mut ranges = Vec::new();
        collect_ranges(&write.to_request(), &mut ranges);
        ranges.sort_by(|a, b| a.start.cmp(&b.start));
        ranges.dedup_by(|next, kept| {
            let is_overlapping = !kept.is_before(next);
            if is_overlapping {
                kept.end = kept.end.take().zip(next.end.take()).map(|(a, b)| a.max(b));
            }
            is_overlapping
        });
        Self(ranges)
    }

    fn all() -> Self {
        Self(vec![KeyRange { start: Bytes::new(), end: None }])
    }

    pub(super) fn first_key(&self) -> Bytes {
        self.0.first().map(|range| range.start.clone()).unwrap_or_default()
    }

    fn overlaps(&self, other: &Self) -> bool {
        let (mut ours, mut theirs) = (self.0.as_slice(), other.0.as_slice());
        while let Some(range) = ours.first() {
            theirs = &theirs[theirs.partition_point(|their| their.is_before(range))..];
            if theirs.first().is_some_and(|their| !range.is_before(their)) {
                return true;
            }
            (ours, theirs) = (theirs, ours);
        }
        false
    }
}

fn collect_ranges(request: &Request, ranges: &mut Vec<KeyRange>) {
    match request {
        Request::RequestPut(put) => ranges.push(KeyRange::new(&put.key, &Bytes::new())),
        Request::RequestRange(get) => ranges.push(KeyRange::new(&get.key, &get.range_end)),
        Request::RequestDeleteRange(delete) => ranges.push(KeyRange::new(&delete.key, &delete.range_end)),
        Request::RequestTxn(txn) => {
            ranges.extend(txn.compare.iter().map(|compare| KeyRange::new(&compare.key, &compare.range_end)));
            for inner in txn.success.iter().chain(&txn.failure).filter_map(|op| op.request.as_ref()) {
                collect_ranges(inner, ranges);
            }
        }
    }
}

struct QueuedWrite {
    record: Record,
    bytes: u64,
    keys: KeyRanges,
    waits_for: Option<u64>,
    /// The earliest time of the next attempt. `None` during an attempt.
    due: Option<Instant>,
    backoff: Backoff,
    last_error: Option<String>,
}

impl QueuedWrite {
    fn is_deliverable(&self) -> bool {
        self.waits_for.is_none() && self.record.dead_letter.is_none()
    }
}

/// Operations scan all writes, whose number is limited.
#[derive(Default)]
pub(super) struct Queue {
    writes: BTreeMap<u64, QueuedWrite>,
    last_id: u64,
}

impl Queue {
    /// `records` are in the order of their IDs.
    pub(super) fn new(records: Vec<Record>) -> Self {
        let mut queue = Self::default();
        records.into_iter().for_each(|record| queue.push(record));
        queue
    }

    /// At least the time in milliseconds, so that IDs do not begin again when an empty outbox is opened.
    pub(super) fn next_id(&mut self) -> u64 {
        self.last_id = now_unix_ms().max(self.last_id + 1);
        self.last_id
    }

    /// The number of writes and their bytes, if `record` were added.
    pub(super) fn size_with(&self, record: &Record) -> (usize, u64) {
        (self.writes.len() + 1, self.stats().bytes + record.file_bytes())
    }

    pub(super) fn push(&mut self, record: Record) {
        let keys = record.write.as_ref().map_or_else(KeyRanges::all, KeyRanges::of);
        self.last_id = self.last_id.max(record.id);
        let write = QueuedWrite {
            bytes: record.file_bytes(),
            waits_for: self.latest_overlapping(record.id, &keys),
            record,
            keys,
            due: Some(Instant::now()),
            backoff: Backoff::new(BACKOFF_MAX),
            last_error: None,
        };
        self.writes.insert(write.record.id, write);
    }

    pub(super) fn remove(&mut self, id: u64) {
        self.writes.remove(&id);
        // A write that waited for this one overlaps none of the writes between them.
        let waiting = self.writes.range(id..).filter(|(_, write)| write.waits_for == Some(id));
        let next: Vec<_> = waiting.map(|(&waiter, write)| (waiter, self.latest_overlapping(id, &write.keys))).collect();
        for (waiter, waits_for) in next {
            self.writes.entry(waiter).and_modify(|write| write.waits_for = waits_for);
        }
    }

    fn latest_overlapping(&self, before_id: u64, keys: &KeyRanges) -> Option<u64> {
        self.writes.range(..before_id).rev().find(|(_, earlier)| earlier.keys.overlaps(keys)).map(|(&id, _)| id)
    }

    pub(super) fn record(&self, id: u64) -> Option<&Record> {
        self.writes.get(&id).map(|write| &write.record)
    }

    /// Stores a write that has become a dead letter, or pending again.
    pub(super) fn replace(&mut self, record: Record) {
        self.writes.entry(record.id).and_modify(|write| {
            (write.bytes, write.due, write.last_error) = (record.file_bytes(), Some(Instant::now()), None);
            write.record = record;
            write.backoff.reset();
        });
    }

    pub(super) fn set_sent_mark(&mut self, id: u64, sent_unix_ms: Option<u64>) {
        self.writes.entry(id).and_modify(|write| write.record.sent_unix_ms = sent_unix_ms);
    }

    /// The time and the ID of the write to send next. The earliest time wins, so that failing writes starve no others.
    pub(super) fn next_due(&self) -> Option<(Instant, u64)> {
        let deliverable = self.writes.values().filter(|write| write.is_deliverable());
        deliverable.filter_map(|write| Some((write.due?, write.record.id))).min()
    }

    /// Begins an attempt of the next write, if it is due. The attempt ends with `remove`, `replace` or `back_off`.
    pub(super) fn begin_attempt(&mut self) -> Option<Record> {
        let (_, id) = self.next_due().filter(|(due, _)| *due <= Instant::now())?;
        let write = self.writes.get_mut(&id)?;
        write.due = None;
        Some(write.record.clone())
    }

    /// Returns whether the error differs from the last one.
    pub(super) fn back_off(&mut self, id: u64, error: String) -> bool {
        let Some(write) = self.writes.get_mut(&id) else { return false };
        write.due = Some(Instant::now() + write.backoff.step());
        write.last_error.replace(error) != write.last_error
    }

    pub(super) fn has_deliverable(&self) -> bool {
        self.writes.values().any(QueuedWrite::is_deliverable)
    }

    pub(super) fn entries(&self) -> Vec<Entry> {
        let entry = |write: &QueuedWrite| Entry {
            id: write.record.id,
            write: write.record.write.clone(),
            enqueued_at: UNIX_EPOCH + Duration::from_millis(write.record.enqueued_unix_ms),
            bytes: write.bytes,
            dead_letter: write.record.dead_letter.clone(),
            may_be_executed: write.record.sent_unix_ms.is_some(),
            waits_for: write.waits_for,
            last_error: write.last_error.clone(),
        };
        self.writes.values().map(entry).collect()
    }

    pub(super) fn stats(&self) -> OutboxStats {
        let (mut stats, now) = (OutboxStats::default(), now_unix_ms());
        for QueuedWrite { record, bytes, .. } in self.writes.values() {
            stats.bytes += bytes;
            if record.dead_letter.is_some() {
                stats.dead_letters += 1;
            } else {
                stats.pending += 1;
                let age = Duration::from_millis(now.saturating_sub(record.enqueued_unix_ms));
                stats.oldest_age = stats.oldest_age.max(age);
            }
        }
        stats
    }
}

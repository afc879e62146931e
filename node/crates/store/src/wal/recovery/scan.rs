//! Determines the state of each slot of a segment.
//!
//! No record counts by itself. A frame without an index record must be linked to a neighbour by the chain. A truncated
//! record, or one older than its predecessors, is a leftover and counts as blank. If two neighbours do not match, the
//! first is stale, because the second was written later.

use std::collections::BTreeMap;

use super::rules::{EntryState, IndexRecordState};
use super::segment_image::SegmentImage;
use crate::wal::frame::{self, FRAME_HEAD_BYTES, Frame};
use crate::wal::index_record::{INDEX_RECORD_BYTES, IndexRecord, IndexSlot};
use crate::wal::meta::Meta;
use crate::wal::segment::{HEADER_BYTES, SegmentHeader};

/// The state of one slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct SlotState {
    pub index_record: IndexRecordState,
    pub entry: EntryState,
    /// Stored, or derived from a good entry.
    pub record: Option<IndexRecord>,
}

impl SlotState {
    /// Index record and frame of an entry are lost.
    pub const LOST: SlotState = SlotState { index_record: IndexRecordState::Bad, entry: EntryState::Bad, record: None };
    const BLANK: SlotState =
        SlotState { index_record: IndexRecordState::Blank, entry: EntryState::Blank, record: None };
}

/// The result of scanning a segment.
#[derive(Clone, Debug, Default)]
pub(super) struct SegmentScan {
    /// From slot 0 on.
    pub slot_states: Vec<SlotState>,
    /// The index records as stored on disk.
    pub stored: Vec<IndexSlot>,
    /// Largest term of any valid record, even a leftover: the vote must not be older.
    pub term_max: u64,
    /// Largest meta version of any valid record, even a leftover: the meta record must not be older.
    pub meta_version_max: u64,
    /// The largest durable_before.
    pub durable_before: u64,
    /// One past the last slot with a valid index record, whose batch was synced.
    pub index_records_end: usize,
}

impl SegmentScan {
    /// For a segment that is missing.
    pub fn of_missing(slots: usize) -> Self {
        Self { slot_states: vec![SlotState::LOST; slots], ..Self::default() }
    }

    /// For a segment whose index records are all valid, and whose frames are assumed to match them.
    pub fn of_intact(records: &[IndexRecord]) -> Self {
        let (index_record, entry) = (IndexRecordState::Good, EntryState::Good);
        let max_of = |field: fn(&IndexRecord) -> u64| records.iter().map(field).max().unwrap_or(0);
        Self {
            slot_states: records.iter().map(|it| SlotState { index_record, entry, record: Some(*it) }).collect(),
            stored: records.iter().copied().map(IndexSlot::Good).collect(),
            term_max: max_of(|record| record.head.log_id.term),
            meta_version_max: max_of(|record| record.head.meta_version),
            durable_before: max_of(|record| record.head.durable_before),
            index_records_end: records.len(),
        }
    }

    /// One past the last slot that holds a valid record.
    pub fn valid_end(&self) -> usize {
        self.slot_states.iter().rposition(|slot| slot.record.is_some()).map_or(0, |last| last + 1)
    }
}

/// Scans the first `slots` slots of a segment.
pub(super) fn scan(image: &SegmentImage, header: &SegmentHeader, meta: &Meta, slots: usize) -> SegmentScan {
    let mut scanner = Scanner {
        image,
        header,
        meta,
        index_records_end: 0,
        written_end: image.written_end(),
        unlinked_durable_before: 0,
        nothing_follows: false,
        found: None,
        scan: SegmentScan::default(),
    };
    scanner.read_index_records(slots);
    scanner.read_entries();
    scanner.drop_leftovers();
    scanner.drop_stale();
    let proofs = scanner.scan.slot_states.iter().filter_map(|slot| slot.record);
    let proven = proofs.map(|record| record.head.durable_before).max().unwrap_or(0);
    scanner.scan.durable_before = proven.max(scanner.unlinked_durable_before);
    let is_indexed = |slot: &SlotState| slot.index_record == IndexRecordState::Good;
    scanner.scan.index_records_end = scanner.scan.slot_states.iter().rposition(is_indexed).map_or(0, |last| last + 1);
    scanner.scan
}

struct Scanner<'a> {
    image: &'a SegmentImage,
    header: &'a SegmentHeader,
    meta: &'a Meta,
    /// One past the last slot with a good index record.
    index_records_end: usize,
    /// One past the last byte of the file that is not zero.
    written_end: u64,
    /// The largest durable_before of unlinked frames. These are not kept, but prove that earlier entries were durable.
    unlinked_durable_before: u64,
    /// Whether only zeros follow.
    nothing_follows: bool,
    /// Valid frames at any offset, by index. Built when an entry is not where it should be.
    found: Option<BTreeMap<u64, Vec<u64>>>,
    scan: SegmentScan,
}

impl<'a> Scanner<'a> {
    fn at(&self, offset: u64) -> u64 {
        self.header.geometry.data_start().saturating_add(offset)
    }

    fn frame_at(&self, offset: u64) -> Option<Frame<'a>> {
        frame::parse(self.image.tail(self.at(offset)))
    }

    fn record_versions(&mut self, record: &IndexRecord) {
        self.scan.term_max = self.scan.term_max.max(record.head.log_id.term);
        self.scan.meta_version_max = self.scan.meta_version_max.max(record.head.meta_version);
    }

    fn read_index_records(&mut self, slots: usize) {
        for slot in 0..slots as u64 {
            let bytes = self.image.get(HEADER_BYTES + slot * INDEX_RECORD_BYTES, INDEX_RECORD_BYTES);
            let stored = bytes.map_or(IndexSlot::Bad, |bytes| IndexRecord::decode(bytes, self.header.first + slot));
            if let IndexSlot::Good(record) = stored {
                self.record_versions(&record);
            }
            self.scan.stored.push(stored);
            if matches!(self.slot(slot as usize), IndexSlot::Good(_)) {
                self.index_records_end = slot as usize + 1;
            }
        }
    }

    /// Truncated records count as blank.
    fn slot(&self, slot: usize) -> IndexSlot {
        match self.scan.stored.get(slot) {
            Some(IndexSlot::Good(record)) if self.meta.is_record_truncated(record) => IndexSlot::Blank,
            Some(stored) => *stored,
            None => IndexSlot::Blank,
        }
    }

    fn read_entries(&mut self) {
        let mut cursor = Some(0);
        let mut chain = Some(self.header.previous.map_or(0, |previous| previous.crc));
        for slot in 0..self.scan.stored.len() {
            let slot_state = match self.slot(slot) {
                IndexSlot::Good(record) => self.slot_with_record(record, chain),
                IndexSlot::Blank | IndexSlot::Bad => self.slot_without_record(slot, cursor, chain),
            };
            if let Some(record) = &slot_state.record {
                self.record_versions(record);
            }
            cursor = slot_state.record.and_then(|record| record.end());
            chain = slot_state.record.map(|record| record.chain_crc);
            self.scan.slot_states.push(slot_state);
        }
    }

    fn slot_with_record(&self, record: IndexRecord, chain: Option<u32>) -> SlotState {
        let seen = |entry| SlotState { index_record: IndexRecordState::Good, entry, record: Some(record) };
        let Some(offset) = record.offset else { return seen(EntryState::Bad) };
        let Some(frame) = self.frame_at(offset) else { return seen(self.blank_or_bad(offset)) };
        if record.agrees(&frame) {
            return seen(EntryState::Good);
        }
        let newer = frame.head.log_id.index == record.head.log_id.index
            && frame.head.meta_version > record.head.meta_version
            && chain.is_none_or(|chain| chain == frame.head.prev_crc);
        if newer {
            let record = IndexRecord::of(&frame, offset);
            return SlotState { index_record: IndexRecordState::Bad, entry: EntryState::Good, record: Some(record) };
        }
        seen(EntryState::Other)
    }

    fn slot_without_record(&mut self, slot: usize, cursor: Option<u64>, chain: Option<u32>) -> SlotState {
        let index = self.header.first + slot as u64;
        let index_record = match self.slot(slot) {
            IndexSlot::Blank => IndexRecordState::Blank,
            IndexSlot::Bad | IndexSlot::Good(_) => IndexRecordState::Bad,
        };
        let at_cursor = cursor.and_then(|offset| self.linked_frame(offset, index, chain));
        if let Some(record) = at_cursor.or_else(|| self.search(index, cursor, chain)) {
            return SlotState { index_record, entry: EntryState::Good, record: Some(record) };
        }
        let entry = match cursor {
            Some(offset) if self.frame_at(offset).is_some() => EntryState::Other,
            // Unreadable data alone does not indicate an entry.
            Some(offset) if index_record == IndexRecordState::Blank && self.is_unreadable(offset) => EntryState::Blank,
            Some(offset) => self.blank_or_bad(offset),
            None if index_record == IndexRecordState::Blank => EntryState::Blank,
            None => EntryState::Bad,
        };
        SlotState { index_record, entry, record: None }
    }

    fn blank_or_bad(&self, offset: u64) -> EntryState {
        match self.image.get(self.at(offset), self.header_bytes_available(offset)) {
            Some(bytes) if frame::is_blank(bytes) => EntryState::Blank,
            _ => EntryState::Bad,
        }
    }

    fn is_unreadable(&self, offset: u64) -> bool {
        self.image.is_unreadable(self.at(offset), self.header_bytes_available(offset))
    }

    /// How much of a frame header fits at `offset`, before the end of its area.
    fn header_bytes_available(&self, offset: u64) -> u64 {
        let data_bytes = self.header.geometry.data_bytes;
        let left = if offset <= data_bytes { data_bytes } else { self.image.len().saturating_sub(self.at(0)) };
        left.saturating_sub(offset).min(FRAME_HEAD_BYTES)
    }

    /// The frame at `offset`, if it is that of `index` and linked to a neighbour.
    fn linked_frame(&self, offset: u64, index: u64, chain: Option<u32>) -> Option<IndexRecord> {
        let frame = self.frame_at(offset)?;
        let record = IndexRecord::of(&frame, offset);
        let is_match = frame.head.log_id.index == index && !self.meta.is_record_truncated(&record);
        // Another segment's frame may have an index before this one's first, and then has no neighbours.
        let tied = || chain == Some(frame.head.prev_crc) || self.next_follows(&record);
        (is_match && tied()).then_some(record)
    }

    fn next_follows(&self, record: &IndexRecord) -> bool {
        let next = record.head.log_id.index + 1;
        let slot = (next - self.header.first) as usize;
        if let IndexSlot::Good(follower) = self.slot(slot) {
            return follower.head.prev_crc == record.crc;
        }
        let follower = record.end().and_then(|end| self.frame_at(end));
        follower.is_some_and(|frame| frame.head.log_id.index == next && frame.head.prev_crc == record.crc)
    }

    /// Searches the whole segment for the frame of `index`.
    fn search(&mut self, index: u64, cursor: Option<u64>, chain: Option<u32>) -> Option<IndexRecord> {
        self.nothing_follows |= cursor.is_some_and(|offset| self.at(offset) >= self.written_end);
        let past_the_end = index >= self.header.first + self.index_records_end as u64;
        if self.nothing_follows && past_the_end {
            return None;
        }
        let offsets = self.found().get(&index).cloned().unwrap_or_default();
        let frames = offsets.iter().filter_map(|offset| Some(IndexRecord::of(&self.frame_at(*offset)?, *offset)));
        let is_match: Vec<IndexRecord> = frames.filter(|record| !self.meta.is_record_truncated(record)).collect();
        let tied = is_match.iter().find_map(|record| self.linked_frame(record.offset?, index, chain));
        if tied.is_none() {
            let loose = is_match.iter().map(|record| record.head.durable_before).max().unwrap_or(0);
            self.unlinked_durable_before = self.unlinked_durable_before.max(loose);
        }
        tied
    }

    fn found(&mut self) -> &BTreeMap<u64, Vec<u64>> {
        let indexes = self.header.first..self.header.first + self.scan.stored.len() as u64;
        let (image, start, end) = (self.image, self.at(0), self.written_end);
        self.found.get_or_insert_with(|| {
            let mut found: BTreeMap<u64, Vec<u64>> = BTreeMap::new();
            let area = image.raw(start, end);
            for offset in written_offsets(area) {
                let claimed = frame::claimed_index(&area[offset..]).filter(|index| indexes.contains(index));
                let Some(index) = claimed.filter(|_| !frame::is_blank(&area[offset..])) else { continue };
                if frame::parse(image.tail(start + offset as u64)).is_some() {
                    found.entry(index).or_default().push(offset as u64);
                }
            }
            found
        })
    }

    /// Meta versions never decrease along the log, so records with a lower one are leftovers.
    fn drop_leftovers(&mut self) {
        let mut newest = 0;
        for slot_state in &mut self.scan.slot_states {
            match slot_state.record {
                Some(record) if record.head.meta_version < newest => *slot_state = SlotState::BLANK,
                Some(record) => newest = record.head.meta_version,
                None => {}
            }
        }
    }

    fn drop_stale(&mut self) {
        for slot in 1..self.scan.slot_states.len() {
            let (before, current) = (self.scan.slot_states[slot - 1].record, self.scan.slot_states[slot].record);
            if let (Some(before), Some(here)) = (before, current)
                && before.chain_crc != here.head.prev_crc
            {
                self.scan.slot_states[slot - 1] = SlotState::LOST;
            }
        }
    }
}

/// Offsets at which a frame may begin. Leaves out long stretches of zeros, such as those before the repair area.
pub(super) fn written_offsets(area: &[u8]) -> impl Iterator<Item = usize> {
    const STRIDE: usize = 4096;
    const ZEROS: [u8; STRIDE + FRAME_HEAD_BYTES as usize] = [0; STRIDE + FRAME_HEAD_BYTES as usize];
    let end_of = |start: usize, length: usize| (start + length).min(area.len());
    let strides = (0..area.len()).step_by(STRIDE).filter(move |start| {
        let stride = &area[*start..end_of(*start, ZEROS.len())];
        *stride != ZEROS[..stride.len()]
    });
    strides.flat_map(move |start| start..end_of(start, STRIDE))
}

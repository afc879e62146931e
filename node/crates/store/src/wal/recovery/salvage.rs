//! Reads single entries from the files of a log, for members whose own copies are corrupt.
//!
//! Term and index identify the content of an entry. But a client's value may look like a frame, so a frame counts
//! only if its index record agrees. Without a record, it must be linked to a neighbour, as in `scan.rs`. Any other
//! frame is only a candidate, which the receiver checks against the checksum in its own index record.

use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use holdfast_base::env::{Disk, OpenMode};
use holdfast_base::types::LogId;

use super::scan::written_offsets;
use super::segment_image::SegmentImage;
use crate::wal::index_record::{INDEX_RECORD_BYTES, IndexRecord, IndexSlot};
use crate::wal::segment::{HEADER_BYTES, Segment, first_of};
use crate::wal::{RawEntry, Wal, WalOptions, frame};

/// Frames with a valid checksum.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct SalvagedEntries {
    pub whole: Vec<RawEntry>,
    /// Without an index record and without neighbours. For [`Wal::restore_unlinked_entry`].
    pub unlinked: Vec<RawEntry>,
}

impl Wal {
    /// Searches the files for those of the wanted entries whose location recovery could not prove.
    pub fn find_unlinked(&self, wanted: &[LogId]) -> io::Result<Vec<RawEntry>> {
        let has_no_location = |log_id: &&LogId| {
            let record = self.shared.read().record(log_id.index);
            record.is_some_and(|record| record.head.log_id == **log_id && record.offset.is_none())
        };
        let wanted: Vec<LogId> = wanted.iter().filter(has_no_location).copied().collect();
        if wanted.is_empty() {
            return Ok(Vec::new());
        }
        let SalvagedEntries { whole, unlinked } = salvage_entries(self.disk.as_ref(), &self.dir, &wanted)?;
        Ok([whole, unlinked].concat())
    }
}

/// What is left of the wanted entries in the first segment that has any. Reads whole segments.
pub fn salvage_entries(disk: &dyn Disk, dir: &Path, wanted: &[LogId]) -> io::Result<SalvagedEntries> {
    let mut firsts: Vec<u64> = disk.list(dir)?.iter().filter_map(|name| first_of(name)).collect();
    firsts.sort_unstable();
    for (position, &first) in firsts.iter().enumerate() {
        let indexes = first..firsts.get(position + 1).copied().unwrap_or(u64::MAX);
        let here = wanted.iter().filter(|log_id| indexes.contains(&log_id.index));
        let mut terms: BTreeMap<u64, u64> = here.map(|log_id| (log_id.index, log_id.term)).collect();
        if terms.is_empty() {
            continue;
        }
        let candidates = candidate_indexes(&indexes, &terms);
        let image = SegmentImage::read(disk.open(&Segment::path_in(dir, first), OpenMode::Read)?.as_ref())?;
        let (area, mut found, mut frame_end) = (image.raw(0, image.written_end()), SalvagedEntries::default(), 0);
        for offset in written_offsets(area) {
            let is_candidate = offset >= frame_end && !frame::is_blank(&area[offset..]);
            if !is_candidate || !frame::claimed_index(&area[offset..]).is_some_and(|index| candidates.contains(&index))
            {
                continue;
            }
            let Some(frame) = frame::parse(image.tail(offset as u64)) else { continue };
            let log_id = frame.head.log_id;
            let end = offset + frame.head.frame_bytes() as usize;
            let is_followed =
                || frame::parse(image.tail(end as u64)).is_some_and(|next| next.head.prev_crc == frame.crc);
            let record = index_record(&image, first, log_id.index).filter(|record| record.head.log_id == log_id);
            let is_wanted = terms.get(&log_id.index) == Some(&log_id.term);
            let entry = || RawEntry { log_id, kind: frame.head.kind, payload: Bytes::copy_from_slice(frame.payload) };
            // The offset of a record is unknown if an earlier recovery has written it without finding the frame.
            match record.filter(|record| record.offset.is_some()) {
                Some(record) if !record.agrees(&frame) => {}
                None if offset != frame_end && !is_followed() => found.unlinked.extend(is_wanted.then(entry)),
                Some(_) | None => {
                    frame_end = end;
                    if is_wanted {
                        terms.remove(&log_id.index);
                        found.whole.push(entry());
                    }
                }
            }
        }
        found.unlinked.retain(|entry| terms.contains_key(&entry.log_id.index));
        if found != SalvagedEntries::default() {
            return Ok(found);
        }
    }
    Ok(SalvagedEntries::default())
}

/// The indexes that a frame of this segment may have. Other bytes mostly claim 0 or a huge one, with a length of
/// megabytes, and a checksum for each would take longer than the peer waits.
fn candidate_indexes(segment: &Range<u64>, wanted: &BTreeMap<u64, u64>) -> Range<u64> {
    let last_wanted = wanted.keys().next_back().copied().unwrap_or(segment.start);
    let end = last_wanted.saturating_add(WalOptions::default().slots.into());
    segment.start.max(u64::from(!wanted.contains_key(&0)))..segment.end.min(end)
}

fn index_record(image: &SegmentImage, first: u64, index: u64) -> Option<IndexRecord> {
    let position = (index - first).checked_mul(INDEX_RECORD_BYTES).filter(|position| *position < image.len())?;
    match IndexRecord::decode(image.get(HEADER_BYTES + position, INDEX_RECORD_BYTES)?, index) {
        IndexSlot::Good(record) => Some(record),
        IndexSlot::Blank | IndexSlot::Bad => None,
    }
}

//! Reads single entries from a log that cannot be opened, for members whose own copies are corrupt.
//!
//! Term and index identify the content of an entry. But a client's value may look like a frame, so a frame counts
//! only if its index record agrees. Without a record, it must be linked to a neighbour, as in `scan.rs`.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use bytes::Bytes;

use super::scan::written_offsets;
use super::segment_image::SegmentImage;
use crate::env::{Disk, OpenMode};
use crate::types::LogId;
use crate::wal::index_record::{INDEX_RECORD_BYTES, IndexRecord, IndexSlot};
use crate::wal::segment::{HEADER_BYTES, Segment, first_of};
use crate::wal::{RawEntry, frame};

/// Those of the wanted entries that are whole, from the first segment that has any. Reads whole segments.
pub fn salvage_entries(disk: &dyn Disk, dir: &Path, wanted: &[LogId]) -> io::Result<Vec<RawEntry>> {
    let mut firsts: Vec<u64> = disk.list(dir)?.iter().filter_map(|name| first_of(name)).collect();
    firsts.sort_unstable();
    for (position, &first) in firsts.iter().enumerate() {
        let indexes = first..firsts.get(position + 1).copied().unwrap_or(u64::MAX);
        let here = wanted.iter().filter(|log_id| indexes.contains(&log_id.index));
        let mut terms: BTreeMap<u64, u64> = here.map(|log_id| (log_id.index, log_id.term)).collect();
        if terms.is_empty() {
            continue;
        }
        let image = SegmentImage::read(disk.open(&Segment::path_in(dir, first), OpenMode::Read)?.as_ref())?;
        let (area, mut found, mut frame_end) = (image.raw(0, image.written_end()), Vec::new(), 0);
        for offset in written_offsets(area) {
            let is_candidate = offset >= frame_end && !frame::is_blank(&area[offset..]);
            if !is_candidate || !frame::claimed_index(&area[offset..]).is_some_and(|index| indexes.contains(&index)) {
                continue;
            }
            let Some(frame) = frame::parse(image.tail(offset as u64)) else { continue };
            let log_id = frame.head.log_id;
            let end = offset + frame.head.frame_bytes() as usize;
            let is_followed =
                || frame::parse(image.tail(end as u64)).is_some_and(|next| next.head.prev_crc == frame.crc);
            let record = index_record(&image, first, log_id.index).filter(|record| record.head.log_id == log_id);
            if !record.map_or_else(|| offset == frame_end || is_followed(), |record| record.agrees(&frame)) {
                continue;
            }
            frame_end = end;
            if terms.get(&log_id.index) == Some(&log_id.term) {
                terms.remove(&log_id.index);
                found.push(RawEntry { log_id, kind: frame.head.kind, payload: Bytes::copy_from_slice(frame.payload) });
            }
        }
        if !found.is_empty() {
            return Ok(found);
        }
    }
    Ok(Vec::new())
}

fn index_record(image: &SegmentImage, first: u64, index: u64) -> Option<IndexRecord> {
    let position = (index - first).checked_mul(INDEX_RECORD_BYTES).filter(|position| *position < image.len())?;
    match IndexRecord::decode(image.get(HEADER_BYTES + position, INDEX_RECORD_BYTES)?, index) {
        IndexSlot::Good(record) => Some(record),
        IndexSlot::Blank | IndexSlot::Bad => None,
    }
}

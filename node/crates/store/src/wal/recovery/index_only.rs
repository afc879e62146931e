//! Recovers a full segment from its index records, without reading its frames.
//!
//! Most of a log is kept only for followers, and reading it would take most of a start after a reboot. Every later read
//! of a frame verifies it, so a corrupt one is found just as if the damage had come after the start.

use std::io;
use std::path::Path;

use holdfast_base::env::{Disk, DiskFile, OpenMode};

use super::scan::SegmentScan;
use crate::wal::index_record::{INDEX_RECORD_BYTES, IndexRecord, IndexSlot};
use crate::wal::meta::Meta;
use crate::wal::segment::{HEADER_BYTES, Segment, SegmentHeader};

/// Scans the segment with the entries `first..next`. Returns `None` after any error or sign of damage, and the caller
/// then reads the whole file.
pub(super) fn scan(disk: &dyn Disk, dir: &Path, first: u64, next: u64, meta: &Meta) -> Option<(Segment, SegmentScan)> {
    let path = Segment::path_in(dir, first);
    let file = disk.open(&path, OpenMode::ReadWrite).ok()?;
    let header = SegmentHeader::decode(&read(file.as_ref(), 0, HEADER_BYTES).ok()?).ok()?;
    let is_whole = header.identity == meta.identity
        && header.first == first
        && next - first <= u64::from(header.geometry.slots)
        && file.len().ok()? == header.geometry.file_bytes();
    if !is_whole {
        return None;
    }
    let records = read_records(file.as_ref(), first, next - first)?;
    // A lost write may have left valid records from before a truncation. Their chain does not reach the next segment.
    let next_file = disk.open(&Segment::path_in(dir, next), OpenMode::Read).ok()?;
    let next_record = read_records(next_file.as_ref(), next, 1)?;
    let is_current = |(record, follower): (&IndexRecord, &IndexRecord)| {
        record.crc == follower.head.prev_crc
            && record.end().is_some_and(|end| end <= header.geometry.data_bytes)
            && !meta.is_record_truncated(follower)
    };
    let is_linked = records.iter().zip(records.iter().skip(1).chain(&next_record)).all(is_current);
    is_linked.then(|| (Segment { path, file, header }, SegmentScan::of_intact(&records)))
}

/// The first `count` index records of a segment, if all are valid.
fn read_records(file: &dyn DiskFile, first: u64, count: u64) -> Option<Vec<IndexRecord>> {
    let bytes = read(file, HEADER_BYTES, count * INDEX_RECORD_BYTES).ok()?;
    let decode = |(bytes, index)| match IndexRecord::decode(bytes, index) {
        IndexSlot::Good(record) => Some(record),
        IndexSlot::Blank | IndexSlot::Bad => None,
    };
    bytes.chunks(INDEX_RECORD_BYTES as usize).zip(first..).map(decode).collect()
}

fn read(file: &dyn DiskFile, offset: u64, length: u64) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; length as usize];
    file.read_exact_at(&mut bytes, offset).map(|()| bytes)
}

//! Reads a segment's header, or derives it if it is corrupt.
//!
//! The file name has the first index, and index records match frames only under the right layout.

use holdfast_base::codec::record::RecordError;

use super::rules::{FileSizeState, HeaderState};
use super::segment_image::SegmentImage;
use crate::wal::frame;
use crate::wal::index_record::{INDEX_RECORD_BYTES, IndexRecord, IndexSlot};
use crate::wal::meta::Meta;
use crate::wal::segment::{Geometry, HEADER_BYTES, SegmentHeader};

/// Four times what a member writes.
const SLOTS_OF_SHORT_FILE_MAX: u64 = 64 * 1024;

/// A layout, and how certain it is.
#[derive(Clone, Copy, Debug)]
pub(super) struct SegmentLayout {
    pub header: SegmentHeader,
    pub head: HeaderState,
    pub file: FileSizeState,
}

/// Fails only for a header of a newer format.
pub(super) fn of(
    image: &SegmentImage,
    first: u64,
    meta: &Meta,
    configured: Geometry,
) -> Result<SegmentLayout, RecordError> {
    let decoded = match image.get(0, HEADER_BYTES.min(image.len())).map(SegmentHeader::decode) {
        Some(Err(newer @ RecordError::UnsupportedVersion { .. })) => return Err(newer),
        // Another segment's header counts as missing.
        Some(Ok(header)) if header.first == first && can_have(image, header.geometry.slots) => Some(header),
        Some(Ok(_) | Err(RecordError::Corrupt)) | None => None,
    };
    let layout = match decoded {
        Some(header) => SegmentLayout { header, head: HeaderState::Good, file: FileSizeState::Whole },
        None => derive_layout(image, first, meta, configured),
    };
    let file = match image.len().cmp(&layout.header.geometry.file_bytes()) {
        std::cmp::Ordering::Less => FileSizeState::Short,
        std::cmp::Ordering::Equal => FileSizeState::Whole,
        std::cmp::Ordering::Greater => FileSizeState::Long,
    };
    Ok(SegmentLayout { file, ..layout })
}

/// Recovery takes memory for each slot, so it believes a large number only if the file is long enough for it.
fn can_have(image: &SegmentImage, slots: u32) -> bool {
    u64::from(slots) <= (image.len() / INDEX_RECORD_BYTES).max(SLOTS_OF_SHORT_FILE_MAX)
}

fn derive_layout(image: &SegmentImage, first: u64, meta: &Meta, configured: Geometry) -> SegmentLayout {
    let recorded = if can_have(image, meta.slots) { meta.slots } else { configured.slots };
    let layouts = [recorded, configured.slots].map(|slots| {
        let bare = Geometry { slots, data_bytes: 0 };
        let data_bytes = image.len().saturating_sub(bare.data_start());
        Geometry { slots, data_bytes }
    });
    let never_used = image.written_end() <= HEADER_BYTES;
    let is_proven = |geometry: &Geometry| {
        begins_with_frame(image, first, *geometry) || has_matching_record(image, first, *geometry)
    };
    let proven = layouts.into_iter().find(is_proven);
    let head = if proven.is_some() || never_used { HeaderState::Proven } else { HeaderState::Lost };
    let header = SegmentHeader {
        identity: meta.identity,
        first,
        geometry: proven.unwrap_or(layouts[0]),
        meta_version: 0,
        previous: None,
    };
    SegmentLayout { header, head, file: FileSizeState::Whole }
}

/// Whether the first entry is where the layout expects it.
fn begins_with_frame(image: &SegmentImage, first: u64, geometry: Geometry) -> bool {
    frame::parse(image.tail(geometry.data_start())).is_some_and(|frame| frame.head.log_id.index == first)
}

/// Whether some index record matches its frame, as only happens under the right layout.
fn has_matching_record(image: &SegmentImage, first: u64, geometry: Geometry) -> bool {
    (0..u64::from(geometry.slots)).any(|slot| {
        let bytes = image.get(HEADER_BYTES + slot * INDEX_RECORD_BYTES, INDEX_RECORD_BYTES);
        let Some(IndexSlot::Good(record)) = bytes.map(|bytes| IndexRecord::decode(bytes, first + slot)) else {
            return false;
        };
        let Some(offset) = record.offset else { return false };
        let bytes = image.tail(geometry.data_start().saturating_add(offset));
        frame::parse(bytes).is_some_and(|frame| record.agrees(&frame))
    })
}

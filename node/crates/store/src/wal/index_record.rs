//! The index record of an entry: its log id, checksum and location. Layout: `mod.rs`.

use bytes::{Buf, BufMut};
use holdfast_base::types::LogId;

use super::frame::{FRAME_HEAD_BYTES, Frame, FrameHead};

pub(super) const INDEX_RECORD_BYTES: u64 = 64;
/// Only index and term are known.
const FLAG_OFFSET_UNKNOWN: u8 = 1;

/// Also the elements of the log's index in memory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct IndexRecord {
    /// Header of the frame; length and kind are 0 without an offset.
    pub head: FrameHead,
    /// The frame's crc; 0 without an offset.
    pub crc: u32,
    /// The next entry's previous crc.
    pub chain_crc: u32,
    /// Offset in the data area; none if only index and term are known.
    pub offset: Option<u64>,
}

/// The content of a slot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum IndexSlot {
    Blank,
    Good(IndexRecord),
    /// Neither blank nor a valid record of this index.
    Bad,
}

impl IndexRecord {
    pub fn of(frame: &Frame<'_>, offset: u64) -> Self {
        Self { head: frame.head, crc: frame.crc, chain_crc: frame.crc, offset: Some(offset) }
    }

    /// One byte past the frame.
    pub fn end(&self) -> Option<u64> {
        self.offset.map(|offset| offset.saturating_add(self.head.frame_bytes()))
    }

    pub fn agrees(&self, frame: &Frame<'_>) -> bool {
        self.head == frame.head && self.crc == frame.crc
    }

    pub fn encode(&self) -> [u8; INDEX_RECORD_BYTES as usize] {
        let mut bytes = Vec::with_capacity(INDEX_RECORD_BYTES as usize);
        bytes.put_u64_le(self.head.log_id.index);
        bytes.put_u64_le(self.head.log_id.term);
        bytes.put_u64_le(self.offset.unwrap_or(0));
        bytes.put_u64_le(self.head.durable_before);
        bytes.put_u64_le(self.head.meta_version);
        bytes.put_u32_le(self.head.length);
        bytes.put_u32_le(self.crc);
        bytes.put_u32_le(self.head.prev_crc);
        bytes.put_u32_le(self.chain_crc);
        bytes.put_u8(self.head.kind);
        bytes.put_u8(if self.offset.is_none() { FLAG_OFFSET_UNKNOWN } else { 0 });
        bytes.put_u16_le(self.head.term_run);
        bytes.put_u32_le(crc32fast::hash(&bytes));
        bytes.try_into().expect("the fields above are 64 bytes")
    }

    /// Decodes the slot of `index`.
    pub fn decode(bytes: &[u8], index: u64) -> IndexSlot {
        if bytes.iter().all(|byte| *byte == 0) {
            return IndexSlot::Blank;
        }
        let Some((checked, mut crc)) = bytes.split_at_checked(INDEX_RECORD_BYTES as usize - 4) else {
            return IndexSlot::Bad;
        };
        if crc.remaining() < 4 || crc.get_u32_le() != crc32fast::hash(checked) {
            return IndexSlot::Bad;
        }
        let mut fields = checked;
        let found = fields.get_u64_le();
        let term = fields.get_u64_le();
        let offset = fields.get_u64_le();
        let durable_before = fields.get_u64_le();
        let meta_version = fields.get_u64_le();
        let length = fields.get_u32_le();
        let crc = fields.get_u32_le();
        let prev_crc = fields.get_u32_le();
        let chain_crc = fields.get_u32_le();
        let kind = fields.get_u8();
        let flags = fields.get_u8();
        let term_run = fields.get_u16_le();
        let log_id = LogId { term, index: found };
        let head = FrameHead { log_id, kind, length, durable_before, meta_version, prev_crc, term_run };
        let offset = (flags & FLAG_OFFSET_UNKNOWN == 0).then_some(offset);
        match offset {
            _ if found != index => IndexSlot::Bad,
            Some(offset) if offset.checked_add(FRAME_HEAD_BYTES + u64::from(length)).is_none() => IndexSlot::Bad,
            _ => IndexSlot::Good(IndexRecord { head, crc, chain_crc, offset }),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn test_record() -> IndexRecord {
        let log_id = LogId { term: 3, index: 7 };
        let head =
            FrameHead { log_id, kind: 2, length: 300, durable_before: 5, meta_version: 9, prev_crc: 11, term_run: 4 };
        IndexRecord { head, crc: 12, chain_crc: 12, offset: Some(4096) }
    }

    #[test]
    fn encoding_is_stable() {
        let bytes = test_record().encode();
        let mut expected = Vec::new();
        for field in [7u64, 3, 4096, 5, 9] {
            expected.extend_from_slice(&field.to_le_bytes());
        }
        for field in [300u32, 12, 11, 12] {
            expected.extend_from_slice(&field.to_le_bytes());
        }
        expected.extend_from_slice(&[2, 0, 4, 0]);
        expected.extend_from_slice(&crc32fast::hash(&expected).to_le_bytes());
        assert_eq!(bytes[..], expected);
        assert_eq!(IndexRecord::decode(&bytes, 7), IndexSlot::Good(test_record()));
    }

    #[test]
    fn unknown_offset_differs_from_offset_zero() {
        for offset in [None, Some(0)] {
            let index_record = IndexRecord { offset, ..test_record() };
            assert_eq!(IndexRecord::decode(&index_record.encode(), 7), IndexSlot::Good(index_record));
        }
    }

    #[test]
    fn bit_flips_and_records_of_other_slots_are_bad() {
        let bytes = test_record().encode();
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes;
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(IndexRecord::decode(&flipped, 7), IndexSlot::Bad, "bit {bit}");
        }
        assert_eq!(IndexRecord::decode(&bytes, 8), IndexSlot::Bad);
        assert_eq!(IndexRecord::decode(&[0; 64], 0), IndexSlot::Blank);
    }
}

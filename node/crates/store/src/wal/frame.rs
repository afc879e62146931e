//! The encoding of an entry. Layout: `mod.rs`.

use bytes::{Buf, BufMut};
use holdfast_base::env::mutant_active;
use holdfast_base::types::LogId;

/// Size of the header before the payload.
pub(super) const FRAME_HEAD_BYTES: u64 = 48;
/// Bytes of the header that the checksum covers.
const CHECKED_BYTES: usize = 44;

/// The header of a frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct FrameHead {
    pub log_id: LogId,
    pub kind: u8,
    /// Bytes of payload.
    pub length: u32,
    /// Every index below was synced before.
    pub durable_before: u64,
    /// Version of the meta record at that time.
    pub meta_version: u64,
    /// Chain crc of the entry before; 0 if that was unknown.
    pub prev_crc: u32,
    /// The entry's position in its term, from 1. At most 65,535, also for later ones; 0 if unknown.
    pub term_run: u16,
}

impl FrameHead {
    /// Size of the whole frame.
    pub fn frame_bytes(&self) -> u64 {
        FRAME_HEAD_BYTES + u64::from(self.length)
    }
}

/// A frame with a valid checksum.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Frame<'a> {
    pub head: FrameHead,
    pub crc: u32,
    pub payload: &'a [u8],
}

/// Appends a frame to `out` and returns its crc.
pub(super) fn encode(head: &FrameHead, payload: &[u8], out: &mut Vec<u8>) -> u32 {
    debug_assert_eq!(head.length as usize, payload.len());
    let start = out.len();
    out.put_u32_le(head.length);
    out.put_u8(head.kind);
    out.put_u16_le(head.term_run);
    out.put_u8(0);
    out.put_u64_le(head.log_id.term);
    out.put_u64_le(head.log_id.index);
    out.put_u64_le(head.durable_before);
    out.put_u64_le(head.meta_version);
    out.put_u32_le(head.prev_crc);
    let crc = checksum(&out[start..], payload);
    out.put_u32_le(crc);
    out.put_slice(payload);
    crc
}

fn checksum(head: &[u8], payload: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(head);
    hasher.update(payload);
    hasher.finalize()
}

/// Parses the frame at the start of `bytes`, if it is valid.
pub(super) fn parse(bytes: &[u8]) -> Option<Frame<'_>> {
    let (mut head, rest) = bytes.split_at_checked(FRAME_HEAD_BYTES as usize)?;
    let checked = &head[..CHECKED_BYTES];
    let length = head.get_u32_le();
    let payload = rest.get(..length as usize)?;
    let kind = head.get_u8();
    let term_run = head.get_u16_le();
    head.advance(1);
    let term = head.get_u64_le();
    let index = head.get_u64_le();
    let durable_before = head.get_u64_le();
    let meta_version = head.get_u64_le();
    let prev_crc = head.get_u32_le();
    let crc = head.get_u32_le();
    let log_id = LogId { term, index };
    let head = FrameHead { log_id, kind, length, durable_before, meta_version, prev_crc, term_run };
    (mutant_active!(TornEntryAccepted) || crc == checksum(checked, payload)).then_some(Frame { head, crc, payload })
}

/// The index of a possible frame, unverified: a fast filter.
pub(super) fn claimed_index(bytes: &[u8]) -> Option<u64> {
    let mut fields = bytes.get(16..32)?;
    let (index, durable_before) = (fields.get_u64_le(), fields.get_u64_le());
    // From its offset on, an index record looks like a frame of megabytes. But its crc is then in `durable_before`.
    (bytes[7] == 0 && durable_before <= index.saturating_add(u32::MAX.into())).then_some(index)
}

/// Whether there is no frame, or a truncation erased it.
pub(super) fn is_blank(bytes: &[u8]) -> bool {
    bytes.iter().take(FRAME_HEAD_BYTES as usize).all(|byte| *byte == 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn head(length: u32) -> FrameHead {
        let log_id = LogId { term: 3, index: 7 };
        FrameHead { log_id, kind: 1, length, durable_before: 5, meta_version: 9, prev_crc: 0xdead_beef, term_run: 4 }
    }

    #[test]
    fn encoding_is_stable() {
        let mut bytes = Vec::new();
        let crc = encode(&head(2), b"xy", &mut bytes);
        let mut expected = b"\x02\0\0\0\x01\x04\0\0\x03\0\0\0\0\0\0\0\x07\0\0\0\0\0\0\0".to_vec();
        expected.extend_from_slice(b"\x05\0\0\0\0\0\0\0\x09\0\0\0\0\0\0\0\xef\xbe\xad\xde");
        expected.extend_from_slice(&crc.to_le_bytes());
        expected.extend_from_slice(b"xy");
        assert_eq!(bytes, expected);
        assert_eq!(parse(&bytes), Some(Frame { head: head(2), crc, payload: b"xy" }));
        assert_eq!(claimed_index(&bytes), Some(7));
    }

    #[test]
    fn bit_flips_and_truncations_are_detected() {
        let mut bytes = Vec::new();
        encode(&head(5), b"hello", &mut bytes);
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(parse(&flipped), None, "bit {bit}");
        }
        for length in 0..bytes.len() {
            assert_eq!(parse(&bytes[..length]), None, "cut to {length}");
        }
    }

    #[test]
    fn index_record_is_no_candidate_for_a_long_frame() {
        let offset = Some(4_000_000);
        let record = crate::wal::index_record::IndexRecord { head: head(3000), crc: 0x1234_5678, chain_crc: 1, offset };
        assert_eq!(claimed_index(&record.encode()[16..]), None, "a search would checksum 4 MB for each record");
    }

    #[test]
    fn zeros_are_blank() {
        assert!(is_blank(&[0; 48]) && parse(&[0; 48]).is_none());
        let mut bytes = Vec::new();
        encode(
            &FrameHead {
                log_id: LogId::default(),
                kind: 0,
                length: 0,
                durable_before: 0,
                meta_version: 0,
                prev_crc: 0,
                term_run: 0,
            },
            b"",
            &mut bytes,
        );
        assert!(!is_blank(&bytes) && parse(&bytes).is_some(), "the very first entry has no other field set");
    }
}

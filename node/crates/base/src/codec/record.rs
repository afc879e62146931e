//! A small versioned record with a checksum.
//!
//! ```text
//! magic 8 B | version u16 | zero u16 | payload length u32 | payload | crc u32
//! ```
//!
//! Integers are little-endian. crc is crc32 (IEEE) over everything before it, at the same offset in every version, so
//! that newer records are not taken for corruption.

use bytes::BufMut;
use thiserror::Error;

const HEAD_BYTES: usize = 16;
const CRC_BYTES: usize = 4;

/// A type of record, with its newest known version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordFormat {
    pub magic: [u8; 8],
    pub version: u16,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum RecordError {
    /// Too short, another magic, or a wrong checksum.
    #[error("record corrupt")]
    Corrupt,
    #[error("unsupported format version: {found} > {known}; run the version that wrote it")]
    UnsupportedVersion { found: u16, known: u16 },
}

impl RecordFormat {
    /// Encodes a record of this type.
    pub fn encode(self, payload: &[u8]) -> Vec<u8> {
        let mut record = Vec::with_capacity(HEAD_BYTES + payload.len() + CRC_BYTES);
        record.put_slice(&self.magic);
        record.put_u16_le(self.version);
        record.put_u16_le(0);
        record.put_u32_le(u32::try_from(payload.len()).expect("records are small"));
        record.put_slice(payload);
        record.put_u32_le(crc32fast::hash(&record));
        record
    }

    /// The payload of the record at the start of `bytes`.
    pub fn decode(self, bytes: &[u8]) -> Result<&[u8], RecordError> {
        let head = bytes.get(..HEAD_BYTES).ok_or(RecordError::Corrupt)?;
        let length = u32::from_le_bytes([head[12], head[13], head[14], head[15]]) as usize;
        let end = HEAD_BYTES.saturating_add(length);
        let sealed = bytes.get(..end).ok_or(RecordError::Corrupt)?;
        let crc = bytes.get(end..end.saturating_add(CRC_BYTES)).ok_or(RecordError::Corrupt)?;
        if head[..8] != self.magic || crc != crc32fast::hash(sealed).to_le_bytes() {
            return Err(RecordError::Corrupt);
        }
        match u16::from_le_bytes([head[8], head[9]]) {
            found if found > self.version => Err(RecordError::UnsupportedVersion { found, known: self.version }),
            _ => Ok(&sealed[HEAD_BYTES..]),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KIND: RecordFormat = RecordFormat { magic: *b"HFTEST\0\0", version: 2 };

    #[test]
    fn encoding_is_stable() {
        let record = KIND.encode(b"xy");
        assert_eq!(&record[..18], b"HFTEST\0\0\x02\0\0\0\x02\0\0\0xy");
        assert_eq!(record[18..], crc32fast::hash(&record[..18]).to_le_bytes());
        assert_eq!(KIND.decode(&record), Ok(&b"xy"[..]));
    }

    #[test]
    fn bit_flips_and_truncations_are_corrupt() {
        let record = KIND.encode(b"payload");
        for bit in 0..record.len() * 8 {
            let mut flipped = record.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(KIND.decode(&flipped), Err(RecordError::Corrupt), "bit {bit}");
        }
        for length in 0..record.len() {
            assert_eq!(KIND.decode(&record[..length]), Err(RecordError::Corrupt), "cut to {length}");
        }
        assert_eq!(KIND.decode(&[0; 64]), Err(RecordError::Corrupt));
    }

    #[test]
    fn newer_version_is_unsupported_and_older_one_is_read() {
        let newer = RecordFormat { version: 3, ..KIND }.encode(b"?");
        assert_eq!(KIND.decode(&newer), Err(RecordError::UnsupportedVersion { found: 3, known: 2 }));
        let older = RecordFormat { version: 1, ..KIND }.encode(b"!");
        assert_eq!(KIND.decode(&older), Ok(&b"!"[..]));
        let other = RecordFormat { magic: *b"HFOTHER\0", ..KIND }.encode(b"?");
        assert_eq!(KIND.decode(&other), Err(RecordError::Corrupt));
    }
}

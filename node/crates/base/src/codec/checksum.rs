//! The checksum at the end of small files: crc32 (IEEE) of everything before it, little-endian.

pub const CHECKSUM_BYTES: usize = 4;

/// Appends the checksum of `bytes`.
pub fn append_checksum(bytes: &mut Vec<u8>) {
    let checksum = crc32fast::hash(bytes);
    bytes.extend_from_slice(&checksum.to_le_bytes());
}

/// The bytes before the checksum, if it is right.
pub fn strip_checksum(bytes: &[u8]) -> Option<&[u8]> {
    let (covered, checksum) = bytes.split_last_chunk::<CHECKSUM_BYTES>()?;
    (crc32fast::hash(covered) == u32::from_le_bytes(*checksum)).then_some(covered)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bit_flips_and_truncations_are_detected() {
        let mut bytes = b"content".to_vec();
        append_checksum(&mut bytes);
        assert_eq!(strip_checksum(&bytes), Some(&b"content"[..]));
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(strip_checksum(&flipped), None, "bit {bit}");
        }
        for length in 0..bytes.len() {
            assert_eq!(strip_checksum(&bytes[..length]), None, "cut to {length}");
        }
    }
}

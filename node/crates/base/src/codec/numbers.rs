//! Rows that consist of a fixed number of little-endian `u64`.

pub fn encode_numbers(numbers: &[u64]) -> Vec<u8> {
    numbers.iter().flat_map(|number| number.to_le_bytes()).collect()
}

/// `None` if the row has another length.
pub fn decode_numbers<const N: usize>(row: &[u8]) -> Option<[u64; N]> {
    let (chunks, []) = row.as_chunks() else { return None };
    <&[[u8; 8]; N]>::try_from(chunks).ok().map(|chunks| chunks.map(u64::from_le_bytes))
}

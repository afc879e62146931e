//! The checksum of a value, from the request that writes it to every read.

/// crc32 (IEEE, as in zlib) over the key's length as a little-endian `u32`, the key, and the value.
///
/// The length distinguishes `("ab", "c")` from `("a", "bc")`. Including the key detects a good value under the wrong
/// key.
pub fn value_checksum(key: &[u8], value: &[u8]) -> u32 {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(&u32::try_from(key.len()).unwrap_or(u32::MAX).to_le_bytes());
    hasher.update(key);
    hasher.update(value);
    hasher.finalize()
}

#[cfg(test)]
mod tests {
    use super::value_checksum;

    #[test]
    fn checksum_depends_on_the_boundary_of_key_and_value() {
        assert_ne!(value_checksum(b"ab", b"c"), value_checksum(b"a", b"bc"));
    }
}

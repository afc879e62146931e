//! Memcomparable encoding of keys inside rows.
//!
//! ```text
//! key       61 00 62
//! encoded   61 00 FF 62 00 01        each 00 becomes 00 FF; 00 01 ends the key
//! ```
//!
//! The end mark sorts below any other byte that could follow. So `encode_key(a) < encode_key(b)` if `a < b`, whatever
//! is appended to either.

use thiserror::Error;

const ZERO: u8 = 0x00;
const ESCAPED: u8 = 0xff;
const TERMINATOR: u8 = 0x01;

/// The bytes do not start with an escaped key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("not an escaped key: {}", match self {
    KeyError::Unterminated => "no end mark",
    KeyError::Escape(_) => "zero not followed by FF or 01",
})]
pub enum KeyError {
    Unterminated,
    /// The byte that followed a zero.
    Escape(u8),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DecodedKey<'a> {
    pub key: Vec<u8>,
    pub rest: &'a [u8],
}

/// Appends the escaped `key` and its end mark to `row`.
pub fn encode_key(key: &[u8], row: &mut Vec<u8>) {
    row.reserve(key.len() + 2);
    for &byte in key {
        row.push(byte);
        if byte == ZERO {
            row.push(ESCAPED);
        }
    }
    row.extend_from_slice(&[ZERO, TERMINATOR]);
}

/// Decodes the escaped key at the start of `row`.
pub fn decode_key(row: &[u8]) -> Result<DecodedKey<'_>, KeyError> {
    let mut key = Vec::with_capacity(row.len());
    let mut bytes = row.iter();
    while let Some(&byte) = bytes.next() {
        if byte != ZERO {
            key.push(byte);
            continue;
        }
        match bytes.next() {
            Some(&ESCAPED) => key.push(ZERO),
            Some(&TERMINATOR) => return Ok(DecodedKey { key, rest: bytes.as_slice() }),
            Some(&other) => return Err(KeyError::Escape(other)),
            None => return Err(KeyError::Unterminated),
        }
    }
    Err(KeyError::Unterminated)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn escaped(key: &[u8]) -> Vec<u8> {
        let mut row = Vec::new();
        encode_key(key, &mut row);
        row
    }

    /// All keys of up to four bytes from five: the two special ones, their neighbours, and another.
    fn keys() -> Vec<Vec<u8>> {
        let mut keys = vec![Vec::new()];
        let mut longest = keys.clone();
        for _ in 0..4 {
            longest = longest
                .iter()
                .flat_map(|key| {
                    [0x00, 0x01, 0x02, 0xfe, 0xff].map(|byte| {
                        let mut key = key.clone();
                        key.push(byte);
                        key
                    })
                })
                .collect();
            keys.extend(longest.clone());
        }
        keys.sort();
        keys
    }

    #[test]
    fn encoding_preserves_order_with_any_suffix() {
        for pair in keys().windows(2) {
            let mut low = escaped(&pair[0]);
            let high = escaped(&pair[1]);
            assert!(low < high, "{pair:?}");
            low.extend_from_slice(&[0xff; 16]);
            assert!(low < high, "{pair:?} with a row's tail");
        }
    }

    #[test]
    fn decoding_returns_the_key_and_the_rest() {
        for key in keys() {
            let mut row = escaped(&key);
            row.extend_from_slice(b"\x00tail");
            assert_eq!(decode_key(&row), Ok(DecodedKey { key, rest: b"\x00tail" }));
        }
    }

    #[test]
    fn invalid_encodings_are_rejected() {
        assert_eq!(decode_key(b""), Err(KeyError::Unterminated));
        assert_eq!(decode_key(b"abc"), Err(KeyError::Unterminated));
        assert_eq!(decode_key(b"abc\x00"), Err(KeyError::Unterminated));
        assert_eq!(decode_key(b"abc\x00\x02"), Err(KeyError::Escape(2)));
    }
}

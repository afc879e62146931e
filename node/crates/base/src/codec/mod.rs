//! Encodings on disk: keys inside rows, and checksummed records.
//!
//! - [`memcomparable`]: a key as the prefix of a row, so that rows sort by key, and are never mixed with those of a
//!   longer key.
//! - [`message`]: replicated messages, without unknown fields.
//! - [`record`]: magic, version, length, payload, checksum. Distinguishes corrupt records from newer ones.
//! - [`checksum`]: the checksum at the end of other small files.
//!
//! Plain integers are encoded with `bytes::{Buf, BufMut}`.

pub mod checksum;
pub mod memcomparable;
pub mod message;
mod numbers;
pub mod record;

pub use numbers::{decode_numbers, encode_numbers};

/// Two lower-case digits for each byte.
pub fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

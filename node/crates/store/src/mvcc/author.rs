//! The author of an event or of a lease, as it is stored.
//!
//! ```text
//! cause u8 | Unix milliseconds u64 | address length u8 | address | user
//! ```
//!
//! The address is an IP address (4 or 16 bytes) and a port (2, big-endian), or empty. An author is part of the row of
//! its event, so it is compacted, compared and repaired with that row.
//!
//! A current value thus keeps its author however old it is. An index by revision would lose the author at the next
//! compaction.

use std::net::{IpAddr, SocketAddr};

use holdfast_proto::v1::Author;
use holdfast_proto::v1::author::Cause;

/// Longer names are cut, because a deletion repeats its author for each key.
const USER_BYTES_MAX: usize = 128;
const ADDRESS_BYTES_MAX: usize = 16 + 2;

/// The form of an address in an author and in the log.
pub fn encode_address(address: SocketAddr) -> Vec<u8> {
    let port = address.port().to_be_bytes();
    match address.ip().to_canonical() {
        IpAddr::V4(ip) => [&ip.octets()[..], &port].concat(),
        IpAddr::V6(ip) => [&ip.octets()[..], &port].concat(),
    }
}

fn decode_address(encoded: &[u8]) -> Option<SocketAddr> {
    let (ip, port) = encoded.split_last_chunk()?;
    let ip = <[u8; 4]>::try_from(ip).map(IpAddr::from).or_else(|_| <[u8; 16]>::try_from(ip).map(IpAddr::from));
    Some(SocketAddr::new(ip.ok()?, u16::from_be_bytes(*port)))
}

/// The part of a name that is recorded.
pub fn cut_user(user: &str) -> &str {
    (0..=USER_BYTES_MAX.min(user.len())).rev().find_map(|end| user.get(..end)).unwrap_or_default()
}

/// Replaces the content of `encoded`. `address` is from [`encode_address`].
pub fn encode(encoded: &mut Vec<u8>, cause: Cause, unix_ms: u64, user: &str, address: &[u8]) {
    let address = if address.len() <= ADDRESS_BYTES_MAX { address } else { &[] };
    encoded.clear();
    encoded.push(cause as u8);
    encoded.extend_from_slice(&unix_ms.to_le_bytes());
    encoded.push(address.len() as u8);
    encoded.extend_from_slice(address);
    encoded.extend_from_slice(cut_user(user).as_bytes());
}

/// The same author with another cause. An unknown author stays unknown.
pub fn with_cause(encoded: &[u8], cause: Cause) -> Vec<u8> {
    encoded.split_first().map(|(_, rest)| [&[cause as u8], rest].concat()).unwrap_or_default()
}

pub fn has_cause(encoded: &[u8], cause: Cause) -> bool {
    encoded.first() == Some(&(cause as u8))
}

/// `None` if the author is unknown.
pub fn decode(encoded: &[u8]) -> Option<Author> {
    let (cause, rest) = encoded.split_first()?;
    let (unix_ms, rest) = rest.split_first_chunk()?;
    let (address_bytes, rest) = rest.split_first()?;
    let (address, user) = rest.split_at_checked(usize::from(*address_bytes))?;
    Some(Author {
        unix_ms: u64::from_le_bytes(*unix_ms),
        user: String::from_utf8_lossy(user).into_owned(),
        address: decode_address(address).map(|address| address.to_string()).unwrap_or_default(),
        cause: i32::from(*cause),
    })
}

/// False for a name that may have been cut, because it may be that of another user.
pub fn has_user(encoded: &[u8], user: &str) -> bool {
    user.len() + char::MAX.len_utf8() <= USER_BYTES_MAX && decode(encoded).is_some_and(|author| author.user == user)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round_trip(user: &str, address: &str) -> (String, String) {
        let mut encoded = Vec::new();
        encode(&mut encoded, Cause::Request, 7, user, &address.parse().map(encode_address).unwrap_or_default());
        decode(&encoded).map(|author| (author.user, author.address)).unwrap()
    }

    #[test]
    fn encoding_is_stable() {
        let mut encoded = Vec::new();
        encode(&mut encoded, Cause::LeaseRevoked, 0x0102, "ann", &encode_address("10.0.0.7:258".parse().unwrap()));
        assert_eq!(encoded, b"\x02\x02\x01\0\0\0\0\0\0\x06\x0a\0\0\x07\x01\x02ann");
        assert_eq!(decode(b""), None);
    }

    #[test]
    fn addresses_round_trip_and_long_names_are_cut_between_characters() {
        assert_eq!(round_trip("", ""), (String::new(), String::new()));
        assert_eq!(round_trip("ann", "[fd00::1]:9").1, "[fd00::1]:9");
        assert_eq!(round_trip("ann", "[::ffff:10.0.0.7]:9").1, "10.0.0.7:9");
        assert_eq!(round_trip(&"\u{20ac}".repeat(100), "").0, "\u{20ac}".repeat(42));
    }
}

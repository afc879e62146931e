//! Key names of locks and elections. They are etcd's, so that its clients' recipes share a queue with our services.
//!
//! ```text
//!   name "jobs", lease 0x7a   ->   prefix "jobs/"   ->   waiter key "jobs/7a"
//! ```

use bytes::Bytes;
use holdfast_base::types::{KeyRange, LeaseId, RangeEnd};

/// The prefix of all keys of a lock or an election.
pub fn prefix_of_name(name: &[u8]) -> Vec<u8> {
    [name, b"/"].concat()
}

/// The queue prefix of a waiter key. `None` for other keys.
pub fn prefix_of_key(key: &[u8]) -> Option<&[u8]> {
    let (queue, waiter) = key.split_at(key.iter().rposition(|byte| *byte == b'/')? + 1);
    let digits = waiter.strip_prefix(b"-").unwrap_or(waiter);
    let is_waiter = !digits.is_empty() && digits.iter().all(u8::is_ascii_hexdigit);
    is_waiter.then_some(queue)
}

/// A lease's key in a queue. Negative leases have a sign, as in etcd.
pub fn waiter_key(queue: &[u8], lease: i64) -> Vec<u8> {
    let sign = if lease < 0 { "-" } else { "" };
    [queue, format!("{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat()
}

/// Whether a key with this lease is one of Lock or Campaign.
pub fn is_waiter_key(key: &[u8], lease: Option<LeaseId>) -> bool {
    prefix_of_key(key).zip(lease).is_some_and(|(queue, LeaseId(lease))| waiter_key(queue, lease) == key)
}

/// All keys of a queue.
pub fn queue_range(queue: &[u8]) -> KeyRange {
    // The last byte is the slash, so it can be incremented.
    let mut end = queue.to_vec();
    end.pop();
    end.push(b'/' + 1);
    KeyRange { start: Bytes::copy_from_slice(queue), end: RangeEnd::Before(Bytes::from(end)) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiter_key_contains_its_lease_id() {
        let queue = prefix_of_name(b"a/b");
        assert_eq!(queue, b"a/b/");
        assert_eq!(waiter_key(&queue, 0x694d), b"a/b/694d");
        assert_eq!(waiter_key(&queue, -1), b"a/b/-1");
        assert_eq!(prefix_of_key(b"a/b/694d"), Some(&b"a/b/"[..]));
        assert_eq!(prefix_of_key(b"a/b/-1"), Some(&b"a/b/"[..]));
        assert_eq!([prefix_of_key(b"plain"), prefix_of_key(b"a/leader"), prefix_of_key(b"a/")], [None; 3]);
    }

    #[test]
    fn queue_range_contains_only_its_keys() {
        let range = queue_range(b"jobs/");
        for inside in [&b"jobs/"[..], b"jobs/7a", b"jobs/\xff\xff"] {
            assert!(range.contains(inside), "{}", inside.escape_ascii());
        }
        for outside in [&b"jobs"[..], b"jobs0", b"jobs.x", b"job/7a", b"jobsx/7a"] {
            assert!(!range.contains(outside), "{}", outside.escape_ascii());
        }
    }
}

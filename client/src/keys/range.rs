//! Key ranges of the protocol: a key and an exclusive end.
//!
//! ```text
//! range_end      meaning
//! (empty)        the one key
//! \0             every key from `key` on
//! anything else  key <= k < range_end
//! ```

use bytes::Bytes;

/// The end of an unbounded range.
pub(crate) const RANGE_END_UNBOUNDED: Bytes = Bytes::from_static(b"\0");

/// The end of the range of all keys with this prefix.
#[must_use]
pub fn prefix_end(prefix: &[u8]) -> Bytes {
    let Some(last) = prefix.iter().rposition(|&byte| byte < 0xff) else { return RANGE_END_UNBOUNDED };
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Bytes::from(end)
}

/// Turns `key` into the range of all keys with this prefix. An empty prefix covers all keys.
pub fn make_prefix(key: &mut Bytes, end: &mut Bytes) {
    *end = prefix_end(key);
    first_key_for_empty(key);
}

/// Turns `key` into the range of all keys from `key` on.
pub(crate) fn make_from(key: &mut Bytes, end: &mut Bytes) {
    *end = RANGE_END_UNBOUNDED;
    first_key_for_empty(key);
}

/// The methods of a request builder that turn its key into a range.
macro_rules! range_setters {
    () => {
        /// All keys with the given key as prefix. An empty key: all keys.
        pub fn prefix(mut self) -> Self {
            $crate::keys::range::make_prefix(&mut self.request.key, &mut self.request.range_end);
            self
        }

        /// All keys from the given key on.
        #[expect(clippy::wrong_self_convention, reason = "a setter, named after WithFromKey of etcd's client")]
        pub fn from_key(mut self) -> Self {
            $crate::keys::range::make_from(&mut self.request.key, &mut self.request.range_end);
            self
        }

        /// All keys from the given key up to `end`, exclusive.
        pub fn range(mut self, end: impl Into<Vec<u8>>) -> Self {
            self.request.range_end = $crate::keys::kv::bytes(end);
            self
        }
    };
}

pub(crate) use range_setters;

/// The protocol has no empty key; the smallest possible key replaces it.
fn first_key_for_empty(key: &mut Bytes) {
    if key.is_empty() {
        *key = Bytes::from_static(b"\0");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_end_is_next_key_after_prefix() {
        let cases: [(&[u8], &[u8]); 6] =
            [(b"a", b"b"), (b"ab", b"ac"), (b"a\xff", b"b"), (b"a\xff\xff", b"b"), (b"\xff\xff", b"\0"), (b"", b"\0")];
        for (prefix, end) in cases {
            assert_eq!(prefix_end(prefix), end, "{prefix:?}");
        }
    }

    #[test]
    fn empty_prefix_selects_all_keys() {
        let (mut key, mut end) = (Bytes::new(), Bytes::new());
        make_prefix(&mut key, &mut end);
        assert_eq!((key.as_ref(), end.as_ref()), (b"\0".as_ref(), b"\0".as_ref()));
    }
}

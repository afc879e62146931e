//! Key ranges, with etcd's wire form.

use bytes::Bytes;

/// The end of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RangeEnd {
    /// The range is only the start key.
    Single,
    /// All keys before this one.
    Before(Bytes),
    /// All keys from the start on.
    Unbounded,
}

/// A contiguous set of keys.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyRange {
    pub start: Bytes,
    pub end: RangeEnd,
}

impl KeyRange {
    /// On the wire, an empty end is a single key, and a lone zero byte means "to the last key".
    pub fn from_wire(key: Bytes, range_end: Bytes) -> Self {
        let end = match range_end.as_ref() {
            [] => RangeEnd::Single,
            [0] => RangeEnd::Unbounded,
            _ => RangeEnd::Before(range_end),
        };
        Self { start: key, end }
    }

    /// The keys from `start` and before `end`. `None` is after the last key.
    pub fn between(start: Bytes, end: Option<Bytes>) -> Self {
        let end = match end {
            Some(end) if end.strip_suffix(&[0]) == Some(&start) => RangeEnd::Single,
            Some(end) => RangeEnd::Before(end),
            None => RangeEnd::Unbounded,
        };
        Self { start, end }
    }

    /// The keys that begin with `prefix`.
    pub fn of_prefix(prefix: Bytes) -> Self {
        let end = prefix.iter().rposition(|byte| *byte < u8::MAX);
        let end = end.map(|last| [&prefix[..last], &[prefix[last] + 1]].concat().into());
        Self::between(prefix, end)
    }

    /// The keys that are in both. `None` if there are none.
    pub fn intersection(&self, other: &Self) -> Option<Self> {
        let end = self.excluded_end().into_iter().chain(other.excluded_end()).min();
        Some(Self::between((&self.start).max(&other.start).clone(), end)).filter(|keys| !keys.is_empty())
    }

    /// The end as for [`KeyRange::between`].
    pub fn excluded_end(&self) -> Option<Bytes> {
        match &self.end {
            RangeEnd::Single => Some(key_after(&self.start)),
            RangeEnd::Before(end) => Some(end.clone()),
            RangeEnd::Unbounded => None,
        }
    }

    pub fn into_wire(self) -> (Bytes, Bytes) {
        let end = match self.end {
            RangeEnd::Single => Bytes::new(),
            RangeEnd::Before(end) => end,
            RangeEnd::Unbounded => Bytes::from_static(b"\0"),
        };
        (self.start, end)
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        match &self.end {
            RangeEnd::Single => key == self.start,
            RangeEnd::Before(end) => key >= self.start.as_ref() && key < end.as_ref(),
            RangeEnd::Unbounded => key >= self.start.as_ref(),
        }
    }

    /// Whether the end is not after the start.
    pub fn is_empty(&self) -> bool {
        matches!(&self.end, RangeEnd::Before(end) if end.as_ref() <= self.start.as_ref())
    }
}

/// The smallest key that is greater than `key`.
pub fn key_after(key: &[u8]) -> Bytes {
    [key, &[0]].concat().into()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(key: &'static str, end: &'static [u8]) -> KeyRange {
        KeyRange::from_wire(Bytes::from_static(key.as_bytes()), Bytes::from_static(end))
    }

    #[test]
    fn prefixes_and_intersections_have_the_expected_ends() {
        let of = |prefix: &'static [u8]| KeyRange::of_prefix(Bytes::from_static(prefix));
        assert_eq!([of(b"a/"), of(b"")], [range("a/", b"a0"), range("", b"\0")]);
        assert_eq!([of(b"a\xff").excluded_end(), of(b"\xff").excluded_end()], [Some("b".into()), None]);
        assert_eq!(of(b"a").intersection(&range("ab", b"\0")), Some(range("ab", b"b")));
        assert_eq!(of(b"a").intersection(&range("ab", b"")), Some(range("ab", b"")));
        assert_eq!(of(b"a").intersection(&of(b"b")), None);
    }

    #[test]
    fn wire_ranges_are_parsed() {
        assert!(range("a", b"").contains(b"a") && !range("a", b"").contains(b"a\0"));
        assert!(range("a", b"c").contains(b"b") && !range("a", b"c").contains(b"c"));
        assert!(range("a", b"\0").contains(b"zzz") && !range("b", b"\0").contains(b"a"));
        assert!(range("b", b"a").is_empty() && !range("b", b"a").contains(b"b"));
    }
}

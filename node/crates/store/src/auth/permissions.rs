//! A user's permissions, as sorted disjoint intervals of keys.

use bytes::{BufMut, Bytes, BytesMut};
use holdfast_base::types::{KeyRange, RangeEnd};
use holdfast_proto::authpb;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyPermissions {
    read: KeySet,
    write: KeySet,
}

impl KeyPermissions {
    pub fn of(granted: impl IntoIterator<Item = authpb::Permission>) -> Self {
        let (mut read, mut write) = (Vec::new(), Vec::new());
        for permission in granted {
            // Types of newer versions grant nothing.
            let Ok(kind) = authpb::permission::Type::try_from(permission.perm_type) else { continue };
            let Some(keys) = interval_of(&KeyRange::from_wire(permission.key, permission.range_end)) else { continue };
            match kind {
                authpb::permission::Type::Read => read.push(keys),
                authpb::permission::Type::Write => write.push(keys),
                authpb::permission::Type::Readwrite => {
                    read.push(keys.clone());
                    write.push(keys);
                }
            }
        }
        Self { read: KeySet::of(read), write: KeySet::of(write) }
    }

    pub fn can_read(&self, keys: &KeyRange) -> bool {
        self.read.covers(keys)
    }

    pub fn can_write(&self, keys: &KeyRange) -> bool {
        self.write.covers(keys)
    }

    pub fn into_readable(self) -> KeySet {
        self.read
    }

    pub fn into_writable(self) -> Vec<Interval> {
        self.write.intervals
    }

    /// Intervals without read access.
    pub fn unreadable_gaps(&self) -> impl Iterator<Item = Gap<'_>> {
        self.read.gaps()
    }

    /// Intervals without write access.
    pub fn unwritable_gaps(&self) -> impl Iterator<Item = Gap<'_>> {
        self.write.gaps()
    }
}

/// A gap between intervals: start inclusive, end exclusive, `None` for unbounded.
pub type Gap<'k> = (&'k [u8], Option<&'k [u8]>);

/// Start inclusive, end exclusive, `None` for unbounded.
pub type Interval = (Bytes, Option<Bytes>);

/// Sorted and merged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeySet {
    intervals: Vec<Interval>,
}

impl KeySet {
    pub fn all() -> Self {
        Self { intervals: vec![Interval::default()] }
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.last_before(key).is_some_and(|(_, end)| end.as_ref().is_none_or(|end| key < &end[..]))
    }

    /// The parts of `keys` that are in this set, in order.
    pub fn parts_of<'s>(&'s self, keys: &'s KeyRange) -> impl Iterator<Item = KeyRange> + 's {
        let first = self.intervals.partition_point(|(_, end)| end.as_ref().is_some_and(|end| *end <= keys.start));
        let intervals = self.intervals[first..].iter();
        intervals.map_while(|(start, end)| keys.intersection(&KeyRange::between(start.clone(), end.clone())))
    }

    pub(crate) fn of(mut intervals: Vec<Interval>) -> Self {
        intervals.sort();
        let mut merged: Vec<Interval> = Vec::with_capacity(intervals.len());
        for (start, end) in intervals {
            match merged.last_mut() {
                Some((_, before @ Some(_))) if before.as_ref().is_some_and(|before| *before >= start) => {
                    *before = match (before.take(), end) {
                        (Some(a), Some(b)) => Some(a.max(b)),
                        _ => None,
                    };
                }
                Some((_, None)) => {}
                _ => merged.push((start, end)),
            }
        }
        Self { intervals: merged }
    }

    fn gaps(&self) -> impl Iterator<Item = Gap<'_>> {
        let starts = std::iter::once(Some(&b""[..])).chain(self.intervals.iter().map(|(_, end)| end.as_deref()));
        let ends = self.intervals.iter().map(|(start, _)| Some(start.as_ref())).chain(std::iter::once(None));
        starts.zip(ends).filter_map(|(start, end)| Some((start?, end)))
    }

    /// Since intervals are merged, one of them must contain the range.
    pub fn covers(&self, keys: &KeyRange) -> bool {
        // An empty range requires access to its start key.
        let (start, end) = interval_of(keys).unwrap_or_else(|| single_key(&keys.start));
        let Some((_, own_end)) = self.last_before(&start) else { return false };
        match (own_end, end) {
            (None, _) => true,
            (Some(_), None) => false,
            (Some(own), Some(requested)) => requested <= *own,
        }
    }

    /// The last interval that starts at or before `key`.
    fn last_before(&self, key: &[u8]) -> Option<&Interval> {
        let behind = self.intervals.partition_point(|interval| interval.0.as_ref() <= key);
        self.intervals.get(behind.checked_sub(1)?)
    }
}

/// `None` if the range is empty.
fn interval_of(keys: &KeyRange) -> Option<Interval> {
    match &keys.end {
        RangeEnd::Single => Some(single_key(&keys.start)),
        RangeEnd::Unbounded => Some((keys.start.clone(), None)),
        RangeEnd::Before(_) if keys.is_empty() => None,
        RangeEnd::Before(end) => Some((keys.start.clone(), Some(end.clone()))),
    }
}

/// The next key in order has a zero byte appended.
fn single_key(key: &Bytes) -> Interval {
    let mut end = BytesMut::with_capacity(key.len() + 1);
    end.put_slice(key);
    end.put_u8(0);
    (key.clone(), Some(end.freeze()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn granted(kind: authpb::permission::Type, key: &str, end: &str) -> authpb::Permission {
        authpb::Permission { perm_type: kind as i32, key: key.to_owned().into(), range_end: end.to_owned().into() }
    }

    fn keys(key: &str, end: &str) -> KeyRange {
        KeyRange::from_wire(key.to_owned().into(), end.to_owned().into())
    }

    use authpb::permission::Type::{Read, Readwrite, Write};

    #[test]
    fn single_key_permission_covers_only_that_key() {
        let may = KeyPermissions::of([granted(Read, "a", "")]);
        assert!(may.can_read(&keys("a", "")) && may.can_read(&keys("a", "a\0")));
        for (key, end) in [("a\0", ""), ("a", "b"), ("a", "\0"), ("", ""), ("b", "")] {
            assert!(!may.can_read(&keys(key, end)), "{key:?} {end:?}");
        }
        assert!(!may.can_write(&keys("a", "")));
    }

    #[test]
    fn adjacent_ranges_are_merged() {
        let may = KeyPermissions::of([granted(Read, "c", "e"), granted(Readwrite, "a", "c"), granted(Write, "e", "f")]);
        assert!(may.can_read(&keys("a", "e")) && may.can_read(&keys("b", "d")));
        assert!(!may.can_read(&keys("a", "f")) && !may.can_read(&keys("a", "\0")));
        assert!(!may.can_write(&keys("a", "d")) && may.can_write(&keys("a", "c")) && may.can_write(&keys("e", "")));
    }

    #[test]
    fn unbounded_range_covers_all_following_keys() {
        let may = KeyPermissions::of([granted(Read, "b", "\0"), granted(Read, "c", "d")]);
        assert!(may.can_read(&keys("b", "\0")) && may.can_read(&keys("zzz", "")) && may.can_read(&keys("c", "\0")));
        assert!(!may.can_read(&keys("a", "\0")) && !may.can_read(&keys("\0", "\0")));
        let all = KeyPermissions::of([granted(Read, "\0", "\0")]);
        assert!(all.can_read(&keys("\0", "\0")) && all.can_read(&keys("a", "\0")));
    }

    #[test]
    fn gaps_are_the_keys_without_permission() {
        let gaps = |granted: &[authpb::Permission]| {
            let may = KeyPermissions::of(granted.iter().cloned());
            may.unwritable_gaps().map(|(from, to)| (from.to_vec(), to.map(<[u8]>::to_vec))).collect::<Vec<_>>()
        };
        let gap = |from: &str, to: Option<&str>| (from.as_bytes().to_vec(), to.map(|to| to.as_bytes().to_vec()));
        assert_eq!(gaps(&[]), [gap("", None)]);
        assert_eq!(gaps(&[granted(Read, "a", "b")]), [gap("", None)]);
        assert_eq!(
            gaps(&[granted(Write, "a", "c"), granted(Write, "c", "d"), granted(Write, "f", "")]),
            [gap("", Some("a")), gap("d", Some("f")), gap("f\0", None)]
        );
        assert_eq!(gaps(&[granted(Write, "b", "\0")]), [gap("", Some("b"))]);
    }

    #[test]
    fn empty_range_requires_permission_for_its_start() {
        let may = KeyPermissions::of([granted(Read, "a", "b")]);
        assert!(may.can_read(&keys("a", "a")) && !may.can_read(&keys("x", "c")));
    }

    #[test]
    fn empty_permission_range_grants_nothing() {
        let may = KeyPermissions::of([granted(Read, "b", "a")]);
        assert!(!may.can_read(&keys("b", "")) && !may.can_read(&keys("a", "b")));
    }

    #[test]
    fn unknown_permission_type_grants_nothing() {
        let may = KeyPermissions::of([authpb::Permission { perm_type: 7, ..granted(Read, "a", "") }]);
        assert!(!may.can_read(&keys("a", "")) && !may.can_write(&keys("a", "")));
    }
}

//! Ranges of keys without a live row. A scan that knows them need not pass over their deleted rows.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::Bytes;
use holdfast_base::types::key_after;

/// By their first key. They neither overlap nor touch. The writer must report each row that it puts.
#[derive(Clone, Debug, Default)]
pub struct Gaps(BTreeMap<Bytes, Gap>);

#[derive(Clone, Debug)]
struct Gap {
    /// `None` is after the last key.
    end: Option<Bytes>,
    /// An estimate of what a scan saves.
    deleted_rows: usize,
}

impl Gaps {
    /// Joins the range with the gaps that it touches.
    pub fn insert(&mut self, mut start: Bytes, mut end: Option<Bytes>, mut deleted_rows: usize) {
        if !is_before(&start, end.as_deref()) {
            return;
        }
        loop {
            let up_to_end = (Bound::Unbounded, end.clone().map_or(Bound::Unbounded, Bound::Included));
            let last = self.0.range(up_to_end).next_back();
            let touching = last.filter(|(_, other)| other.end.as_ref().is_none_or(|other_end| *other_end >= start));
            let touching = touching.map(|(other_start, _)| other_start.clone());
            let Some((other_start, other)) = touching.and_then(|key| self.0.remove_entry(&key)) else { break };
            start = start.min(other_start);
            end = end.zip(other.end).map(|(own, other)| own.max(other));
            deleted_rows += other.deleted_rows;
        }
        self.0.insert(start, Gap { end, deleted_rows });
    }

    /// Divides the gap with this key. Drops it instead if each half has fewer deleted rows than `rows_min`.
    pub fn record_put(&mut self, key: &[u8], rows_min: usize) {
        let start = self.gap_at(key).map(|(start, _)| start.clone());
        let Some((start, gap)) = start.and_then(|start| self.0.remove_entry(&start)) else { return };
        let half = gap.deleted_rows / 2;
        if half >= rows_min {
            self.insert(start, Some(Bytes::copy_from_slice(key)), half);
            self.insert(key_after(key), gap.end, half);
        }
    }

    /// Halves the estimates, and drops the gaps that fall below `rows_min`.
    pub fn age(&mut self, rows_min: usize) {
        self.0.retain(|_, gap| {
            gap.deleted_rows /= 2;
            gap.deleted_rows >= rows_min
        });
    }

    /// The first part of a range that is in no gap.
    pub fn first_unknown(&self, from: Bytes, to: Option<&[u8]>) -> Option<(Bytes, Option<Bytes>)> {
        let after_gap = self.gap_at(&from).map(|(_, gap)| gap.end.clone());
        let from = after_gap.unwrap_or(Some(from)).filter(|from| is_before(from, to))?;
        let next_gap = self.0.range(from.clone()..).next().map(|(start, _)| start.clone());
        Some((from, next_gap.filter(|start| is_before(start, to)).or_else(|| to.map(Bytes::copy_from_slice))))
    }

    fn gap_at(&self, key: &[u8]) -> Option<(&Bytes, &Gap)> {
        let last = self.0.range::<[u8], _>((Bound::Unbounded, Bound::Included(key))).next_back();
        last.filter(|(_, gap)| is_before(key, gap.end.as_deref()))
    }
}

/// `None` is after the last key.
pub(super) fn is_before(key: &[u8], end: Option<&[u8]>) -> bool {
    end.is_none_or(|end| key < end)
}

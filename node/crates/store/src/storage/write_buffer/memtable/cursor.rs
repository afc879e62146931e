//! Scans of a memtable.

use std::collections::VecDeque;
use std::ops::Bound;

use bytes::Bytes;

use super::{Index, Memtable, Row};
use crate::storage::{Column, RowChange, RowChangeCursor, Scan};

/// Rows that a cursor reads at once: few at first, because most scans are short.
const CURSOR_ROWS: std::ops::RangeInclusive<usize> = 8..=256;

impl Memtable {
    /// The changes of a scan as of `batch`.
    pub fn cursor(&self, column: Column, scan: Scan<'_>, batch: u64) -> MemtableCursor<'_> {
        let is_untouched = self.columns[column as usize].read().rows.is_empty();
        let to = scan.to.map_or(Bound::Unbounded, |to| Bound::Excluded(Bytes::copy_from_slice(to)));
        MemtableCursor {
            table: self,
            column,
            batch,
            is_backwards: scan.backwards,
            range: (Bound::Included(Bytes::copy_from_slice(scan.from)), to),
            rows: VecDeque::new(),
            next_rows: if is_untouched { 0 } else { *CURSOR_ROWS.start() },
        }
    }
}

/// Reads some rows at a time, so that a slow scan blocks no writer.
pub struct MemtableCursor<'a> {
    table: &'a Memtable,
    column: Column,
    batch: u64,
    is_backwards: bool,
    /// Not read yet.
    range: (Bound<Bytes>, Bound<Bytes>),
    /// Read, but not visited.
    rows: VecDeque<(Bytes, RowChange)>,
    /// How many to read next. 0 at the end.
    next_rows: usize,
}

impl MemtableCursor<'_> {
    fn read_more(&mut self) {
        let wanted = std::mem::take(&mut self.next_rows);
        if wanted == 0 || is_empty(&self.range) {
            return;
        }
        let column = self.table.indexed(self.column, Index::ByKey, self.batch);
        let mut range = column.by_key.range(self.range.clone());
        // Rows that are newer than the view count too: there may be a million.
        let mut visited = 0;
        while let Some((key, &position)) = if self.is_backwards { range.next_back() } else { range.next() } {
            self.rows.extend(column.as_of(position, self.batch).map(Row::key_and_change));
            visited += 1;
            if visited == wanted {
                self.next_rows = (wanted * 2).min(*CURSOR_ROWS.end());
                let read = Bound::Excluded(key.clone());
                let bound = if self.is_backwards { &mut self.range.1 } else { &mut self.range.0 };
                *bound = read;
                return;
            }
        }
    }
}

/// `BTreeMap::range` panics if a range ends before it starts.
fn is_empty(range: &(Bound<Bytes>, Bound<Bytes>)) -> bool {
    match range {
        (Bound::Included(from), Bound::Included(to)) => from > to,
        (Bound::Included(from) | Bound::Excluded(from), Bound::Included(to) | Bound::Excluded(to)) => from >= to,
        (Bound::Unbounded, _) | (_, Bound::Unbounded) => false,
    }
}

impl RowChangeCursor for MemtableCursor<'_> {
    fn peek(&mut self) -> Option<(&[u8], Option<&[u8]>)> {
        while self.rows.is_empty() && self.next_rows > 0 {
            self.read_more();
        }
        self.rows.front().map(|(key, change)| (&**key, change.as_deref()))
    }

    fn advance(&mut self) {
        self.rows.pop_front();
    }

    fn seek(&mut self, to: &[u8]) {
        let is_before = |key: &[u8]| if self.is_backwards { key > to } else { key < to };
        while self.rows.front().is_some_and(|(key, _)| is_before(key)) {
            self.rows.pop_front();
        }
        if !self.rows.is_empty() || self.next_rows == 0 {
            return;
        }
        // Only forward: the range may begin behind `to`.
        let bound = if self.is_backwards { &mut self.range.1 } else { &mut self.range.0 };
        let is_ahead = match bound {
            Bound::Included(at) | Bound::Excluded(at) => {
                if self.is_backwards {
                    to < &**at
                } else {
                    to > &**at
                }
            }
            Bound::Unbounded => true,
        };
        if is_ahead {
            *bound = Bound::Included(Bytes::copy_from_slice(to));
        }
    }
}

//! Recent rows in memory.
//!
//! Rows are found by a hash of their key. They are sorted only when a scan or the flush needs their order, which most
//! writes never pay for.
//!
//! Batches are numbered. A view reads the rows as of its batch, so older versions of a row are kept while a view may
//! need them.

// Only for lookups, as in HashMap: no result depends on the seed.
#![allow(clippy::disallowed_types)]

use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::ops::Bound;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use hashbrown::HashTable;
use parking_lot::{RwLock, RwLockReadGuard};

use crate::storage::{Batch, BatchOp, Change, ChangeCursor, Column, Scan};

/// Approximate memory of a row besides its key and value.
const ROW_BYTES: usize = 128;
/// Rows that are copied or sorted at once, so that readers and writers wait for less than a millisecond.
const LOCKED_ROWS_MAX: usize = 1024;
/// Rows that a cursor reads at once: few at first, because most scans are short.
const CURSOR_ROWS: std::ops::RangeInclusive<usize> = 8..=256;

#[derive(Debug, Default)]
pub(super) struct Memtable {
    rows: RwLock<Rows>,
    /// The newest batch that a view reads.
    newest_view: AtomicU64,
    hasher: RandomState,
}

#[derive(Debug, Default)]
struct Rows {
    /// Number of the last batch.
    batch: u64,
    bytes: usize,
    /// In the order of [`Column::ALL`].
    columns: [ColumnRows; Column::ALL.len()],
}

#[derive(Debug, Default)]
struct ColumnRows {
    /// In the order of their first write.
    rows: Vec<Row>,
    /// Positions in `rows`, by the hash of the key.
    by_key: HashTable<u32>,
    /// The same, by key, of the first rows.
    sorted: BTreeMap<Bytes, u32>,
    deletions: u64,
}

#[derive(Debug)]
struct Row {
    key: Bytes,
    newest: Version,
    /// Versions that views may still read, oldest first.
    older: Vec<Version>,
}

#[derive(Debug)]
struct Version {
    batch: u64,
    change: Change,
}

impl Row {
    /// `None` if it was written later.
    fn as_of(&self, batch: u64) -> Option<&Change> {
        if self.newest.batch <= batch {
            return Some(&self.newest.change);
        }
        self.older.iter().rev().find(|version| version.batch <= batch).map(|version| &version.change)
    }
}

impl ColumnRows {
    fn position(&self, hash: u64, key: &[u8]) -> Option<usize> {
        self.by_key.find(hash, |&row| self.rows[row as usize].key == key).map(|&row| row as usize)
    }

    fn is_sorted(&self) -> bool {
        self.sorted.len() == self.rows.len()
    }

    fn sort_some(&mut self) {
        let first = self.sorted.len();
        let some = self.rows.iter().enumerate().skip(first).take(LOCKED_ROWS_MAX);
        self.sorted.extend(some.map(|(position, row)| (row.key.clone(), position as u32)));
    }

    /// Avoids growing in steps, if this memtable gets as many rows as the last one.
    fn reserve_like(&mut self, last: &Self) {
        self.rows.reserve(last.rows.len());
        // An empty table moves no rows, so it needs no hashes.
        self.by_key.reserve(last.rows.len(), |_| 0);
    }
}

fn bytes_of(change: &Change) -> usize {
    change.as_ref().map_or(0, Bytes::len)
}

impl Memtable {
    /// A memtable that replaces this one. It already has the rows of `resident`.
    pub fn next(&self, resident: Column) -> Self {
        let next = Self::default();
        let last = self.rows.read();
        next.rows.write().columns.iter_mut().zip(&last.columns).for_each(|(column, last)| column.reserve_like(last));
        let live = last.columns[resident as usize].rows.iter();
        next.insert_flushed(resident, live.filter_map(|row| Some((row.key.clone(), row.newest.change.clone()?))));
        next
    }

    /// Inserts rows that the engine below has, before the first batch.
    pub fn insert_flushed(&self, column: Column, rows: impl IntoIterator<Item = (Bytes, Bytes)>) {
        let mut inserted = self.rows.write();
        for (key, value) in rows {
            self.change(&mut inserted, column, key, Some(value));
        }
        inserted.bytes = 0;
    }

    pub fn write(&self, batch: Batch) {
        let mut rows = self.rows.write();
        rows.batch += 1;
        for op in batch.into_ops() {
            match op {
                BatchOp::Put { column, key, value } => self.change(&mut rows, column, key, Some(value)),
                BatchOp::Delete { column, key } => self.change(&mut rows, column, key, None),
            }
        }
    }

    fn change(&self, table: &mut Rows, column: Column, key: Bytes, change: Change) {
        let Rows { batch, bytes, columns } = table;
        let column = &mut columns[column as usize];
        column.deletions += u64::from(change.is_none());
        let newest = Version { batch: *batch, change };
        let hash = self.hasher.hash_one(&*key);
        if let Some(position) = column.position(hash, &key) {
            *bytes += bytes_of(&newest.change);
            let row = &mut column.rows[position];
            let before = std::mem::replace(&mut row.newest, newest);
            if before.batch <= self.newest_view.load(Ordering::Relaxed) && before.batch < *batch {
                *bytes += size_of::<Version>();
                row.older.push(before);
            } else if row.newest.change.is_some() {
                // Not after a deletion: the key stays, and may be a slice of the same allocation as the value.
                *bytes = bytes.saturating_sub(bytes_of(&before.change));
            }
            return;
        }
        *bytes += key.len() + bytes_of(&newest.change) + ROW_BYTES;
        let position = u32::try_from(column.rows.len()).expect("a memtable has far less rows");
        column.rows.push(Row { key, newest, older: Vec::new() });
        let ColumnRows { rows, by_key, .. } = column;
        by_key.insert_unique(hash, position, |&row| self.hasher.hash_one(&*rows[row as usize].key));
    }

    /// The number of the last batch, for a view that will read it.
    pub fn batch_for_view(&self) -> u64 {
        // Locked until the view is registered, so that no writer replaces a version that it needs.
        let rows = self.rows.read();
        self.newest_view.fetch_max(rows.batch, Ordering::Relaxed);
        rows.batch
    }

    /// `None` if the row had not been written here before the end of `batch`.
    pub fn get(&self, column: Column, key: &[u8], batch: u64) -> Option<Change> {
        let rows = self.rows.read();
        let column = &rows.columns[column as usize];
        if column.rows.is_empty() {
            return None;
        }
        column.rows[column.position(self.hasher.hash_one(key), key)?].as_of(batch).cloned()
    }

    pub fn bytes(&self) -> usize {
        self.rows.read().bytes
    }

    pub fn is_written(&self) -> bool {
        self.rows.read().batch > 0
    }

    /// Deletions in the column with the most.
    pub fn deletions(&self) -> u64 {
        let rows = self.rows.read();
        let columns = Column::ALL.into_iter().filter(|column| column.is_slowed_by_deletions());
        columns.map(|column| rows.columns[column as usize].deletions).max().unwrap_or(0)
    }

    /// The newest changes, sorted by column and key. No batch may be written meanwhile.
    pub fn to_batch(&self) -> Batch {
        let mut batch = Batch::default();
        for column in Column::ALL {
            let mut changes: Vec<(Bytes, Change)> = Vec::new();
            loop {
                let table = self.rows.read();
                let rest = &table.columns[column as usize].rows[changes.len()..];
                if rest.is_empty() {
                    break;
                }
                changes.reserve(rest.len());
                let some = rest.iter().take(LOCKED_ROWS_MAX);
                changes.extend(some.map(|row| (row.key.clone(), row.newest.change.clone())));
            }
            changes.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
            for (key, change) in changes {
                match change {
                    Some(value) => batch.put(column, key, value),
                    None => batch.delete(column, key),
                }
            }
        }
        batch
    }

    /// The changes of a scan as of `batch`.
    pub fn cursor(&self, column: Column, scan: Scan<'_>, batch: u64) -> MemtableCursor<'_> {
        let is_untouched = self.rows.read().columns[column as usize].rows.is_empty();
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

    /// Locks the rows, with those of `column` sorted.
    fn sorted(&self, column: Column) -> RwLockReadGuard<'_, Rows> {
        loop {
            let rows = self.rows.read();
            if rows.columns[column as usize].is_sorted() {
                return rows;
            }
            drop(rows);
            self.rows.write().columns[column as usize].sort_some();
        }
    }
}

/// Reads some rows at a time, so that a slow scan blocks no writer.
pub(super) struct MemtableCursor<'a> {
    table: &'a Memtable,
    column: Column,
    batch: u64,
    is_backwards: bool,
    /// Not read yet.
    range: (Bound<Bytes>, Bound<Bytes>),
    /// Read, but not visited.
    rows: VecDeque<(Bytes, Change)>,
    /// How many to read next. 0 at the end.
    next_rows: usize,
}

impl MemtableCursor<'_> {
    fn read_more(&mut self) {
        let wanted = std::mem::take(&mut self.next_rows);
        if wanted == 0 || is_empty(&self.range) {
            return;
        }
        let table = self.table.sorted(self.column);
        let column = &table.columns[self.column as usize];
        let mut range = column.sorted.range(self.range.clone());
        while let Some((key, &position)) = if self.is_backwards { range.next_back() } else { range.next() } {
            let Some(change) = column.rows[position as usize].as_of(self.batch) else { continue };
            self.rows.push_back((key.clone(), change.clone()));
            if self.rows.len() == wanted {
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

impl ChangeCursor for MemtableCursor<'_> {
    fn peek(&mut self) -> Option<(&[u8], Option<&[u8]>)> {
        if self.rows.is_empty() {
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

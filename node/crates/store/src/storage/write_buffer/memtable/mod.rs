//! Recent rows in memory.
//!
//! A write appends its rows, and indexes them by a hash of their key. They are sorted only when a scan or the flush
//! needs their order. Columns that are rarely looked up get their hashes on demand too.
//!
//! Batches are numbered. A view reads the rows as of its batch, and follows their links to older versions.
//!
//! Each column has its own lock, and counters have none. A long read has a low priority, so it may lose its core for
//! tens of milliseconds while it holds a lock. The async threads, which send the heartbeats, should not wait for it.

// Only for lookups, as in HashMap: no result depends on the seed.
#![allow(clippy::disallowed_types)]

mod cursor;

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use parking_lot::Mutex;

pub(super) use self::cursor::MemtableCursor;
use super::column_lock::{ColumnLock, ReadGuard};
use super::key_gaps::{FoundGap, KnownGaps};
use crate::storage::{Batch, BatchOp, Column, EngineError, RowCache, RowChange};

/// Approximate memory of a row besides its key and value, with its share of the indexes.
pub(super) const ROW_BYTES: usize = 128;
/// Rows share allocations of this size, which are freed together after the flush.
const CHUNK_BYTES: usize = 64 * 1024;
/// Larger rows have an allocation of their own, so that little of a chunk stays empty.
const SHARED_ROW_BYTES_MAX: usize = CHUNK_BYTES / 8;
/// Rows that are copied or indexed at once, so that readers and writers wait only briefly.
const LOCKED_ROWS_MAX: usize = 1024;
/// See [`Memtable::try_get`]. Enough for a writer that keeps its core.
const LOCK_WAIT_MAX: Duration = Duration::from_millis(1);
/// A new memtable reserves no more for a column. The last one may have had a batch of millions.
const RESERVED_ROWS_MAX: usize = 128 * 1024;
/// Size of the cache of rows that were read from the engine below.
const EARLIER_ROWS_BYTES_MAX: usize = 12 * 1024 * 1024;

#[derive(Debug)]
pub(super) struct Memtable {
    /// In the order of [`Column::ALL`], like all arrays here.
    columns: [ColumnLock<ColumnRows>; Column::ALL.len()],
    /// Set when all columns have the rows of that batch.
    last_batch: AtomicU64,
    data_bytes: AtomicUsize,
    row_count: AtomicUsize,
    deletions: [AtomicU64; Column::ALL.len()],
    /// The free part of each column's chunk. Only writers lock it, so readers do not wait for a copy.
    chunks: Mutex<[BytesMut; Column::ALL.len()]>,
    /// Rows as they were before the first batch of this memtable. So no write makes them stale.
    pub earlier_rows: RowCache,
}

impl Default for Memtable {
    fn default() -> Self {
        let (columns, last_batch, data_bytes, row_count, deletions, chunks) = Default::default();
        let earlier_rows = RowCache::new(EARLIER_ROWS_BYTES_MAX);
        Self { columns, last_batch, data_bytes, row_count, deletions, chunks, earlier_rows }
    }
}

#[derive(Debug, Default)]
struct ColumnRows {
    /// In the order of their writes.
    rows: Vec<Row>,
    /// The newest position of each key among the first `hashed_rows`.
    by_hash: HashTable<u32>,
    hashed_rows: usize,
    hasher: RandomState,
    /// The same among the first `sorted_rows`.
    by_key: BTreeMap<Bytes, u32>,
    sorted_rows: usize,
    /// Whether a key was not above the one before. New events are in order, so the flush need not read their keys.
    is_unsorted: bool,
    /// Only the column Current has some.
    gaps: KnownGaps,
}

#[derive(Clone, Copy, Debug)]
enum Index {
    ByHash,
    ByKey,
}

/// One version of a row.
#[derive(Debug)]
struct Row {
    /// The key, then the value.
    data: Bytes,
    key_bytes: u32,
    is_deletion: bool,
    batch: u64,
    /// The position of the version before. Set when either index gets this row.
    older: Option<u32>,
    /// Whether an index has got a newer version.
    is_replaced: bool,
}

impl Row {
    /// `None` is a deletion.
    fn copy_into(chunk: &mut BytesMut, key: &[u8], value: Option<&[u8]>) -> Self {
        let parts = [key, value.unwrap_or_default()];
        let bytes = parts[0].len() + parts[1].len();
        let data = if bytes > SHARED_ROW_BYTES_MAX {
            Bytes::from(parts.concat())
        } else {
            if chunk.capacity() < bytes {
                *chunk = BytesMut::with_capacity(CHUNK_BYTES);
            }
            parts.iter().for_each(|part| chunk.extend_from_slice(part));
            chunk.split().freeze()
        };
        let key_bytes = u32::try_from(key.len()).expect("a request is far below 4 GiB");
        Self { data, key_bytes, is_deletion: value.is_none(), batch: 0, older: None, is_replaced: false }
    }

    fn key(&self) -> &[u8] {
        &self.data[..self.key_bytes as usize]
    }

    /// Slices of the chunk, so not for callers that keep them.
    fn key_and_change(&self) -> (Bytes, RowChange) {
        let key_bytes = self.key_bytes as usize;
        (self.data.slice(..key_bytes), (!self.is_deletion).then(|| self.data.slice(key_bytes..)))
    }

    /// Keeps no chunk in memory.
    fn to_change(&self) -> RowChange {
        let value = (!self.is_deletion).then(|| &self.data[self.key_bytes as usize..])?;
        Some(if self.data.len() > SHARED_ROW_BYTES_MAX {
            self.data.slice_ref(value)
        } else {
            Bytes::copy_from_slice(value)
        })
    }
}

fn to_position(row: usize) -> u32 {
    u32::try_from(row).expect("a memtable has far fewer rows")
}

impl ColumnRows {
    fn push(&mut self, row: Row) {
        self.is_unsorted = self.is_unsorted || self.rows.last().is_some_and(|last| last.key() >= row.key());
        if !row.is_deletion {
            self.gaps.record_put(row.key());
        }
        self.rows.push(row);
    }

    /// The version as of `batch`, from the position of a newer one. `None` if the row was first written later.
    fn as_of(&self, position: u32, batch: u64) -> Option<&Row> {
        let row = |position: u32| &self.rows[position as usize];
        std::iter::successors(Some(row(position)), |newer| newer.older.map(row)).find(|row| row.batch <= batch)
    }

    /// The hash index must have the rows of `batch`.
    fn get(&self, key: &[u8], batch: u64) -> Option<RowChange> {
        if self.rows.is_empty() {
            return None;
        }
        let newest = self.by_hash.find(self.hasher.hash_one(key), |&at| self.rows[at as usize].key() == key)?;
        self.as_of(*newest, batch).map(Row::to_change)
    }

    fn is_indexed(&self, index: Index, batch: u64) -> bool {
        let indexed_rows = match index {
            Index::ByHash => self.hashed_rows,
            Index::ByKey => self.sorted_rows,
        };
        self.rows.get(indexed_rows).is_none_or(|next| next.batch > batch)
    }

    fn index_some(&mut self, index: Index) {
        match index {
            Index::ByHash => self.hash_some(),
            Index::ByKey => self.sort_some(),
        }
    }

    fn hash_some(&mut self) {
        let end = self.rows.len().min(self.hashed_rows + LOCKED_ROWS_MAX);
        for newer in std::mem::replace(&mut self.hashed_rows, end)..end {
            let older = self.insert_by_hash(to_position(newer), self.hasher.hash_one(self.rows[newer].key()));
            self.link(newer, older);
        }
    }

    fn sort_some(&mut self) {
        let end = self.rows.len().min(self.sorted_rows + LOCKED_ROWS_MAX);
        for newer in std::mem::replace(&mut self.sorted_rows, end)..end {
            let row = &self.rows[newer];
            let older = self.by_key.insert(row.data.slice_ref(row.key()), to_position(newer));
            self.link(newer, older);
        }
    }

    /// Links a row to the version that it replaces.
    fn link(&mut self, newer: usize, older: Option<u32>) {
        if let Some(older) = older {
            self.rows[newer].older = Some(older);
            self.rows[older as usize].is_replaced = true;
        }
    }

    /// Returns the position that the key had.
    fn insert_by_hash(&mut self, position: u32, hash: u64) -> Option<u32> {
        let key_at = |position: &u32| self.rows[*position as usize].key();
        let (key, hash_at) = (key_at(&position), |position: &u32| self.hasher.hash_one(key_at(position)));
        match self.by_hash.entry(hash, |other| key_at(other) == key, hash_at) {
            Entry::Occupied(mut known) => Some(std::mem::replace(known.get_mut(), position)),
            Entry::Vacant(vacant) => {
                vacant.insert(position);
                None
            }
        }
    }

    fn reserve_hashes(&mut self, rows: usize) {
        self.by_hash.reserve(rows, |&position| self.hasher.hash_one(self.rows[position as usize].key()));
    }

    /// Avoids growing in steps, if this memtable gets about as many rows as the last one.
    fn reserve_like(&mut self, last: &Self) {
        self.rows.reserve((last.rows.len() + last.rows.len() / 8).min(RESERVED_ROWS_MAX));
        self.reserve_hashes(last.by_hash.len().min(RESERVED_ROWS_MAX));
    }
}

impl Memtable {
    /// A memtable that replaces this one. It already has the rows of `resident`. No batch may be written meanwhile.
    pub fn next(&self, resident: &[Column]) -> Self {
        let next = Self::default();
        for (column, last) in next.columns.iter().zip(&self.columns) {
            column.write(|column| {
                let last = last.read();
                column.reserve_like(&last);
                column.gaps = last.gaps.next();
            });
        }
        for &column in resident {
            let last = self.indexed(column, Index::ByHash, u64::MAX);
            let newest = last.rows.iter().filter(|row| !row.is_replaced);
            next.insert_flushed(column, newest.map(Row::key_and_change).filter_map(|(key, value)| Some((key, value?))));
        }
        next
    }

    /// Inserts rows that the engine below has, before the first batch.
    pub fn insert_flushed(&self, column: Column, rows: impl IntoIterator<Item = (Bytes, Bytes)>) {
        let chunk = &mut self.chunks.lock()[column as usize];
        let rows = rows.into_iter().map(|(key, value)| Row::copy_into(chunk, &key, Some(&value)));
        self.columns[column as usize].write(|column| {
            rows.for_each(|row| column.push(row));
            // Otherwise the first lookup would take the write lock.
            while !column.is_indexed(Index::ByHash, 0) {
                column.hash_some();
            }
        });
    }

    /// Views get all rows of the batch at once, with its number. Until then, readers only wait for a piece of it.
    pub fn write(&self, batch: &Batch) {
        let (mut chunks, number) = (self.chunks.lock(), self.last_batch() + 1);
        let mut row_counts = [0; Column::ALL.len()];
        for BatchOp::Put { column, .. } | BatchOp::Delete { column, .. } in batch.ops() {
            row_counts[*column as usize] += 1;
        }
        let mut pieces = row_counts.map(|count: usize| Vec::with_capacity(count.min(LOCKED_ROWS_MAX)));
        for op in batch.ops() {
            let (column, key, value) = match op {
                BatchOp::Put { column, key, value } => (*column, key, Some(&**value)),
                BatchOp::Delete { column, key } => (*column, key, None),
            };
            let (piece, later_rows) = (&mut pieces[column as usize], &mut row_counts[column as usize]);
            piece.push(Row { batch: number, ..Row::copy_into(&mut chunks[column as usize], key, value) });
            *later_rows -= 1;
            if piece.len() == LOCKED_ROWS_MAX || *later_rows == 0 {
                self.append(column, piece, *later_rows);
            }
        }
        self.last_batch.store(number, Ordering::Release);
    }

    /// Empties `piece` into its column. Reserves space for the later rows of the batch too, because growing in steps
    /// would move the rows of a large batch while readers wait.
    fn append(&self, column: Column, piece: &mut Vec<Row>, later_rows: usize) {
        let deletions = piece.iter().filter(|row| row.is_deletion).count();
        self.deletions[column as usize].fetch_add(deletions as u64, Ordering::Relaxed);
        self.data_bytes.fetch_add(piece.iter().map(|row| row.data.len()).sum(), Ordering::Relaxed);
        self.row_count.fetch_add(piece.len(), Ordering::Relaxed);
        let added = piece.len() + later_rows;
        let append = |locked: &mut ColumnRows| {
            locked.rows.reserve(added);
            piece.drain(..).for_each(|row| locked.push(row));
            if !column.is_rarely_looked_up() {
                locked.reserve_hashes(added);
                locked.hash_some();
            }
        };
        let lock = &self.columns[column as usize];
        if later_rows > 0 { lock.write_and_yield(append) } else { lock.write(append) }
    }

    /// For tests that hold a column like a scan that has lost its core.
    #[cfg(test)]
    pub fn column_lock(&self, column: Column) -> &ColumnLock<impl Sized> {
        &self.columns[column as usize]
    }

    /// Writes wait until the result is dropped.
    #[cfg(test)]
    pub fn stall_writes(&self) -> impl Sized {
        self.chunks.lock()
    }

    /// The number of the last batch. 0 before the first.
    pub fn last_batch(&self) -> u64 {
        self.last_batch.load(Ordering::Acquire)
    }

    /// `None` if the row had not been written here before the end of `batch`.
    pub fn get(&self, column: Column, key: &[u8], batch: u64) -> Option<RowChange> {
        self.indexed(column, Index::ByHash, batch).get(key, batch)
    }

    /// Like [`Self::get`], but fails instead of waiting long for the column, or indexing it.
    pub fn try_get(&self, column: Column, key: &[u8], batch: u64) -> Result<Option<RowChange>, EngineError> {
        let locked = self.columns[column as usize].try_overtake_for(LOCK_WAIT_MAX);
        let indexed = locked.filter(|rows| rows.is_indexed(Index::ByHash, batch));
        indexed.map(|rows| rows.get(key, batch)).ok_or(EngineError::NotCached)
    }

    pub fn bytes(&self) -> usize {
        self.data_bytes() + self.row_count.load(Ordering::Relaxed) * ROW_BYTES
    }

    /// Of keys and values only.
    pub fn data_bytes(&self) -> usize {
        self.data_bytes.load(Ordering::Relaxed)
    }

    /// Deletions in the column with the most.
    pub fn deletions(&self) -> u64 {
        let columns = Column::ALL.into_iter().filter(|column| column.is_slowed_by_deletions());
        columns.map(|column| self.deletions[column as usize].load(Ordering::Relaxed)).max().unwrap_or(0)
    }

    /// The newest changes, sorted by column and key. No batch may be written meanwhile.
    pub fn to_batch(&self) -> Batch {
        let mut batch = Batch::with_capacity(self.columns.iter().map(|column| column.read().rows.len()).sum());
        for column in Column::ALL {
            let row_count = self.columns[column as usize].read().rows.len();
            let mut changes: Vec<(Bytes, RowChange)> = Vec::with_capacity(row_count);
            for first in (0..row_count).step_by(LOCKED_ROWS_MAX) {
                let locked = self.columns[column as usize].read();
                let some = locked.rows[first..].iter().take(LOCKED_ROWS_MAX);
                // The engine below has the rows from before the first batch.
                changes.extend(some.filter(|row| row.batch > 0 && !row.is_replaced).map(Row::key_and_change));
            }
            if self.columns[column as usize].read().is_unsorted {
                // The sort is stable, so the newest version of a key is then its first.
                changes.reverse();
                changes.sort_by(|(a, _), (b, _)| a.cmp(b));
                changes.dedup_by(|(a, _), (b, _)| a == b);
            }
            for (key, change) in changes {
                match change {
                    Some(value) => batch.put(column, key, value),
                    None => batch.delete(column, key),
                }
            }
        }
        batch
    }

    /// See [`KnownGaps::first_unknown`].
    pub fn first_unknown(&self, from: Bytes, to: Option<&[u8]>, batch: u64) -> Option<(Bytes, Option<Bytes>)> {
        self.columns[Column::Current as usize].read().gaps.first_unknown(from, to, batch)
    }

    /// For a gap in the view of `batch`. It is dropped if many rows were written since.
    pub fn record_gap(&self, gap: FoundGap, batch: u64) {
        self.columns[Column::Current as usize].write(|column| {
            let later = &column.rows[column.rows.partition_point(|row| row.batch <= batch)..];
            if later.len() <= LOCKED_ROWS_MAX {
                column.gaps.insert(gap, batch, later.iter().filter(|row| !row.is_deletion).map(Row::key));
            }
        });
    }

    /// Locks a column, once `index` has its rows up to the end of `batch`.
    fn indexed(&self, column: Column, index: Index, batch: u64) -> ReadGuard<'_, ColumnRows> {
        loop {
            let rows = self.columns[column as usize].read();
            if rows.is_indexed(index, batch) {
                return rows;
            }
            drop(rows);
            self.columns[column as usize].write_and_yield(|rows| rows.index_some(index));
        }
    }
}

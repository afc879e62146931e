//! A cache of rows, because one hash lookup is much faster than a read from RocksDB. It has two uses:
//!
//! - Applying a put first reads the key's row in `Current`, so the applier caches the rows that it has written there.
//! - Each memtable of the write buffer caches rows that were read from the engine below.
//!
//! Limited in bytes, in two generations: when the younger one is full, the older one is dropped.

// Only for lookups, as in HashMap: no result depends on the seed.
#![allow(clippy::disallowed_types)]

use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;
use hashbrown::HashTable;
use parking_lot::Mutex;

use super::{Batch, BatchOp, Column, EngineError, RowChange, Scan, ScanStep, View};

/// The column that the applier caches.
const COLUMN: Column = Column::Current;
/// Approximate overhead per row.
const ROW_BYTES: usize = 48;
/// Bounds the reads that are wasted if the caller stops early.
const EXPECTED_KEYS_MAX: usize = 2048;

/// The cached rows.
#[derive(Debug)]
pub struct RowCache {
    generations: Mutex<Generations>,
    hasher: RandomState,
    /// The limit for each generation.
    bytes_max: usize,
}

#[derive(Debug, Default)]
struct Generations {
    current: Generation,
    previous: Generation,
}

/// Each value follows its key in one buffer and is replaced in place, because misses of the processor's cache are most
/// of the cost.
#[derive(Debug, Default)]
struct Generation {
    data: Vec<u8>,
    /// In the order of [`Column::ALL`].
    columns: [HashTable<Row>; Column::ALL.len()],
    row_count: usize,
}

/// Positions in the buffer of a generation.
#[derive(Clone, Copy, Debug)]
struct Row {
    key_start: u32,
    key_end: u32,
    /// `None` if the row does not exist.
    value_end: Option<u32>,
}

/// A batch's changes to the cached column.
#[derive(Debug, Default)]
pub struct CachedRows(Vec<(Bytes, RowChange)>);

impl CachedRows {
    pub fn from_batch(batch: &Batch) -> Self {
        let rows = batch.ops().iter().filter_map(|op| match op {
            BatchOp::Put { column, key, value } if *column == COLUMN => Some((key.clone(), Some(value.clone()))),
            BatchOp::Delete { column, key } if *column == COLUMN => Some((key.clone(), None)),
            BatchOp::Put { .. } | BatchOp::Delete { .. } => None,
        });
        Self(rows.collect())
    }
}

impl RowCache {
    /// Caches rows of up to about `bytes_max`.
    pub fn new(bytes_max: usize) -> Self {
        Self { generations: Mutex::default(), hasher: RandomState::new(), bytes_max: bytes_max / 2 }
    }

    /// The keys that are not cached, sorted.
    fn missing<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> Vec<&'k [u8]> {
        let generations = self.generations.lock();
        let is_missing = |key: &&[u8]| {
            let hash = self.hasher.hash_one(key);
            [&generations.current, &generations.previous].iter().all(|it| it.find(COLUMN, hash, key).is_none())
        };
        let mut missing: Vec<_> = keys.filter(is_missing).collect();
        missing.sort_unstable();
        missing.dedup();
        missing
    }

    /// Call it after the batch was written.
    pub fn insert(&self, written: CachedRows) {
        written.0.into_iter().for_each(|(key, value)| self.put(COLUMN, &key, value.as_deref()));
    }

    /// `value` is `None` if the row does not exist.
    pub(super) fn put(&self, column: Column, key: &[u8], value: Option<&[u8]>) {
        let mut generations = self.generations.lock();
        if generations.current.bytes() >= self.bytes_max {
            generations.previous = std::mem::take(&mut generations.current);
        }
        generations.current.put(&self.hasher, column, key, value);
    }

    pub fn clear(&self) {
        *self.generations.lock() = Generations::default();
    }

    /// The newest state, read from the cache first. Of the `expected` keys, it reads those together that the cache
    /// lacks.
    pub fn view<'a>(&'a self, base: &'a dyn View, expected: impl Iterator<Item = &'a [u8]>) -> impl View + 'a {
        let missing = self.missing(expected.take(EXPECTED_KEYS_MAX));
        // After an error the rows are read one by one, because the caller may not need the one that fails.
        let rows = if missing.len() > 1 { base.multi_get(COLUMN, &missing).unwrap_or_default() } else { Vec::new() };
        CachedView { cache: self, fetched: missing.into_iter().zip(rows).collect(), base }
    }

    /// `None` if the row is not cached.
    pub(super) fn get(&self, column: Column, key: &[u8]) -> Option<RowChange> {
        let (hash, generations) = (self.hasher.hash_one(key), self.generations.lock());
        generations.current.get(column, hash, key).or_else(|| generations.previous.get(column, hash, key))
    }
}

impl Row {
    fn key(self, data: &[u8]) -> &[u8] {
        &data[self.key_start as usize..self.key_end as usize]
    }

    fn value(self) -> Option<std::ops::Range<usize>> {
        self.value_end.map(|end| self.key_end as usize..end as usize)
    }

    fn append_to(data: &mut Vec<u8>, key: &[u8], value: Option<&[u8]>) -> Self {
        let mut append = |bytes: &[u8]| {
            data.extend_from_slice(bytes);
            u32::try_from(data.len()).expect("the cache is far below 4 GiB")
        };
        Self { key_start: append(&[]), key_end: append(key), value_end: value.map(append) }
    }
}

impl Generation {
    fn bytes(&self) -> usize {
        self.data.len() + self.row_count * ROW_BYTES
    }

    fn find(&self, column: Column, hash: u64, key: &[u8]) -> Option<&Row> {
        self.columns[column as usize].find(hash, |row| row.key(&self.data) == key)
    }

    fn get(&self, column: Column, hash: u64, key: &[u8]) -> Option<RowChange> {
        let row = self.find(column, hash, key)?;
        Some(row.value().map(|value| Bytes::copy_from_slice(&self.data[value])))
    }

    fn put(&mut self, hasher: &RandomState, column: Column, key: &[u8], value: Option<&[u8]>) {
        let (data, rows, hash) = (&mut self.data, &mut self.columns[column as usize], hasher.hash_one(key));
        let Some(known) = rows.find_mut(hash, |row| row.key(data) == key) else {
            let row = Row::append_to(data, key, value);
            rows.insert_unique(hash, row, |row| hasher.hash_one(row.key(data)));
            self.row_count += 1;
            return;
        };
        match (known.value(), value) {
            (Some(old), Some(new)) if old.len() == new.len() => data[old].copy_from_slice(new),
            _ => *known = Row::append_to(data, key, value),
        }
    }
}

struct CachedView<'a> {
    cache: &'a RowCache,
    /// Rows of `base`, sorted by key.
    fetched: Vec<(&'a [u8], RowChange)>,
    base: &'a dyn View,
}

impl View for CachedView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        if column != COLUMN {
            return self.base.get(column, key);
        }
        match self.fetched.binary_search_by_key(&key, |(key, _)| key) {
            Ok(at) => Ok(self.fetched[at].1.clone()),
            Err(_) => self.cache.get(column, key).map_or_else(|| self.base.get(column, key), Ok),
        }
    }

    fn seek_scan(
        &self,
        column: Column,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        self.base.seek_scan(column, scan, visit)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn batch(rows: &[(&str, Option<&str>)]) -> Batch {
        let mut batch = Batch::default();
        for (key, value) in rows {
            match value {
                Some(value) => batch.put(COLUMN, key.as_bytes().to_vec(), value.as_bytes().to_vec()),
                None => batch.delete(COLUMN, key.as_bytes().to_vec()),
            }
        }
        batch
    }

    #[test]
    fn last_write_is_cached() {
        let cache = RowCache::new(1024 * 1024);
        cache.insert(CachedRows::from_batch(&batch(&[("a", Some("1")), ("b", Some("1"))])));
        cache.insert(CachedRows::from_batch(&batch(&[("a", Some("2")), ("b", None)])));
        assert_eq!(cache.get(COLUMN, b"a"), Some(Some(Bytes::from("2"))));
        assert_eq!(cache.get(COLUMN, b"b"), Some(None), "a deleted row is known to be gone");
        assert_eq!(cache.get(COLUMN, b"c"), None, "nothing is known of it");
        cache.clear();
        assert_eq!(cache.get(COLUMN, b"a"), None);
    }

    #[test]
    fn other_columns_are_not_cached() {
        let mut other = Batch::default();
        other.put(Column::Meta, &b"a"[..], &b"1"[..]);
        let cache = RowCache::new(1024);
        cache.insert(CachedRows::from_batch(&other));
        assert_eq!(cache.get(COLUMN, b"a"), None);
    }

    #[test]
    fn evicted_rows_never_return_stale_values() {
        let cache = RowCache::new(2 * 10 * (ROW_BYTES + 4));
        cache.insert(CachedRows::from_batch(&batch(&[("first", Some("1"))])));
        for n in 0..12 {
            cache.insert(CachedRows::from_batch(&batch(&[(&format!("k{n:02}"), Some("x"))])));
        }
        assert_eq!(cache.get(COLUMN, b"first"), Some(Some(Bytes::from("1"))), "in the older generation");
        cache.insert(CachedRows::from_batch(&batch(&[("first", Some("2"))])));
        assert_eq!(cache.get(COLUMN, b"first"), Some(Some(Bytes::from("2"))), "the younger generation goes first");
        for n in 12..60 {
            cache.insert(CachedRows::from_batch(&batch(&[(&format!("k{n:02}"), Some("x"))])));
        }
        assert_eq!(cache.get(COLUMN, b"first"), None);
        let generations = cache.generations.lock();
        let held = generations.current.row_count + generations.previous.row_count;
        assert!(held <= 20, "{held} rows are held");
    }

    #[test]
    fn cached_row_does_not_keep_its_event_in_memory() {
        let (cache, event) = (RowCache::new(1024), Bytes::from(vec![1; 1 << 20]));
        let mut batch = Batch::default();
        batch.put(COLUMN, event.slice(..3), event.slice(3..43));
        cache.insert(CachedRows::from_batch(&batch));
        drop(batch);
        assert!(cache.get(COLUMN, &[1; 3]).is_some() && event.is_unique());
    }

    /// Each row has its key as its value. Records the keys of each read.
    #[derive(Default)]
    struct EchoView(Mutex<Vec<String>>);

    impl View for EchoView {
        fn get(&self, column: Column, key: &[u8]) -> Result<RowChange, EngineError> {
            Ok(self.multi_get(column, &[key])?.remove(0))
        }

        fn multi_get(&self, _: Column, keys: &[&[u8]]) -> Result<Vec<RowChange>, EngineError> {
            self.0.lock().push(keys.concat().escape_ascii().to_string());
            let read = |key: &&[u8]| match *key {
                b"!" => Err(EngineError::Corrupt { detail: String::new() }),
                _ => Ok(Some(Bytes::copy_from_slice(key))),
            };
            keys.iter().map(read).collect()
        }

        fn seek_scan(
            &self,
            _: Column,
            _: Scan<'_>,
            _: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
        ) -> Result<(), EngineError> {
            unreachable!("the test only looks keys up")
        }
    }

    #[test]
    fn expected_rows_are_read_together_and_a_corrupt_one_fails_alone() {
        let cache = RowCache::new(1024);
        cache.insert(CachedRows::from_batch(&batch(&[("b", Some("b"))])));
        for (expected, reads) in [("cbac", "ac d !"), ("c!a", "!ac a c d !")] {
            let base = EchoView::default();
            let view = cache.view(&base, expected.as_bytes().chunks(1));
            for key in b"abcd".chunks(1) {
                assert_eq!(view.get(COLUMN, key).unwrap().unwrap(), key);
            }
            view.get(COLUMN, b"!").unwrap_err();
            assert_eq!(base.0.lock().join(" "), reads);
        }
    }
}

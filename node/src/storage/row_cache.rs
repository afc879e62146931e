//! Caches the last written rows of one column.
//!
//! Applying a put first reads the key's row in `Current`. Under load, keys repeat, and one hash lookup is faster than
//! a read from RocksDB, which has the rows as soon as their memtable is flushed.
//!
//! Only for the applier, because it has the newest rows, not those of a view. Limited in bytes, in two generations:
//! when the younger one is full, the older one is dropped.

use std::collections::HashMap;

use bytes::Bytes;
use parking_lot::Mutex;

use super::{Batch, BatchOp, Column, EngineError, Scan, ScanStep, View};

/// The cached column.
const COLUMN: Column = Column::Current;
/// Approximate overhead per row.
const ROW_BYTES: usize = 96;

/// `None` if the row does not exist.
type Row = Option<Bytes>;

/// The cached rows.
#[derive(Debug)]
pub struct RowCache {
    generations: Mutex<Generations>,
    /// The limit for each generation.
    bytes_max: usize,
}

#[derive(Debug, Default)]
struct Generations {
    current: HashMap<Bytes, Row>,
    current_bytes: usize,
    previous: HashMap<Bytes, Row>,
}

/// A batch's changes to the cached column.
#[derive(Debug, Default)]
pub struct CachedRows(Vec<(Bytes, Row)>);

impl CachedRows {
    pub fn from_batch(batch: &Batch) -> Self {
        let rows = batch.ops().iter().filter_map(|op| match op {
            BatchOp::Put { column, key, value } if *column == COLUMN => {
                // Copied, because the row is a slice of its event, and would keep the value in memory.
                Some((key.clone(), Some(Bytes::copy_from_slice(value))))
            }
            BatchOp::Delete { column, key } if *column == COLUMN => Some((key.clone(), None)),
            BatchOp::Put { .. } | BatchOp::Delete { .. } => None,
        });
        Self(rows.collect())
    }
}

impl RowCache {
    /// Caches rows of up to about `bytes_max`.
    pub fn new(bytes_max: usize) -> Self {
        Self { generations: Mutex::default(), bytes_max: bytes_max / 2 }
    }

    /// Call it after the batch was written.
    pub fn insert(&self, written: CachedRows) {
        let mut generations = self.generations.lock();
        for (key, row) in written.0 {
            generations.put(key, row, self.bytes_max);
        }
    }

    /// For when the whole state was replaced.
    pub fn clear(&self) {
        *self.generations.lock() = Generations::default();
    }

    /// The newest state, read from the cache first.
    pub fn view<'a>(&'a self, base: &'a dyn View) -> impl View + 'a {
        CachedView { cache: self, base }
    }

    fn get(&self, key: &[u8]) -> Option<Row> {
        let generations = self.generations.lock();
        generations.current.get(key).or_else(|| generations.previous.get(key)).cloned()
    }
}

impl Generations {
    fn put(&mut self, key: Bytes, row: Row, bytes_max: usize) {
        if let Some(known) = self.current.get_mut(&key) {
            *known = row;
            return;
        }
        let bytes = key.len() + row.as_ref().map_or(0, Bytes::len) + ROW_BYTES;
        if self.current_bytes + bytes > bytes_max {
            self.previous = std::mem::take(&mut self.current);
            self.current_bytes = 0;
        }
        self.current_bytes += bytes;
        // Copied, because the key may be a slice of a whole log entry.
        self.current.insert(Bytes::copy_from_slice(&key), row);
    }
}

struct CachedView<'a> {
    cache: &'a RowCache,
    base: &'a dyn View,
}

impl View for CachedView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match if column == COLUMN { self.cache.get(key) } else { None } {
            Some(row) => Ok(row),
            None => self.base.get(column, key),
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
        assert_eq!(cache.get(b"a"), Some(Some(Bytes::from("2"))));
        assert_eq!(cache.get(b"b"), Some(None), "a deleted row is known to be gone");
        assert_eq!(cache.get(b"c"), None, "nothing is known of it");
        cache.clear();
        assert_eq!(cache.get(b"a"), None);
    }

    #[test]
    fn other_columns_are_not_cached() {
        let mut other = Batch::default();
        other.put(Column::Meta, &b"a"[..], &b"1"[..]);
        let cache = RowCache::new(1024);
        cache.insert(CachedRows::from_batch(&other));
        assert_eq!(cache.get(b"a"), None);
    }

    #[test]
    fn evicted_rows_never_return_stale_values() {
        let cache = RowCache::new(2 * 10 * (ROW_BYTES + 8));
        cache.insert(CachedRows::from_batch(&batch(&[("first", Some("1"))])));
        for n in 0..12 {
            cache.insert(CachedRows::from_batch(&batch(&[(&format!("k{n:02}"), Some("x"))])));
        }
        assert_eq!(cache.get(b"first"), Some(Some(Bytes::from("1"))), "in the older generation");
        cache.insert(CachedRows::from_batch(&batch(&[("first", Some("2"))])));
        assert_eq!(cache.get(b"first"), Some(Some(Bytes::from("2"))), "the younger generation goes first");
        for n in 12..60 {
            cache.insert(CachedRows::from_batch(&batch(&[(&format!("k{n:02}"), Some("x"))])));
        }
        assert_eq!(cache.get(b"first"), None);
        let generations = cache.generations.lock();
        let held = generations.current.len() + generations.previous.len();
        assert!(held <= 20, "{held} rows are held");
    }

    #[test]
    fn cached_row_does_not_keep_its_event_in_memory() {
        let (cache, event) = (RowCache::new(1024), Bytes::from(vec![1; 1 << 20]));
        let mut batch = Batch::default();
        batch.put(COLUMN, event.slice(..3), event.slice(3..43));
        cache.insert(CachedRows::from_batch(&batch));
        drop(batch);
        assert!(cache.get(&[1; 3]).is_some() && event.is_unique());
    }
}

//! Consistent reads from RocksDB.

use bytes::Bytes;
use rocksdb::{ErrorKind, ReadOptions, ReadTier, Snapshot};

use super::RocksEngine;
use crate::storage::{Column, EngineError, Scan, ScanStep, View};

/// RocksDB's own batches have this size. More keys would only pin more blocks.
const MULTI_GET_KEYS_MAX: usize = 32;
/// An iterator costs as much to create as a few lookups, and each of its steps a quarter of one.
const ITERATED_KEYS_MIN: usize = 8;
const STEPS_PER_KEY_MAX: usize = 2;
/// A step over a larger row costs more than a lookup.
const PASSED_ROW_BYTES_MAX: usize = 4096;
/// Deleted rows that one step may pass.
const SKIPPED_ROWS_MAX: u64 = 8;

/// A view at one sequence number.
pub(super) struct RocksView<'a> {
    engine: &'a RocksEngine,
    /// Refers to `snapshot`, and is dropped first.
    read: ReadOptions,
    snapshot: Snapshot<'a>,
    fills_cache: bool,
}

impl<'a> RocksView<'a> {
    pub fn new(engine: &'a RocksEngine) -> Self {
        let snapshot = engine.db.snapshot();
        let mut read = ReadOptions::default();
        read.set_snapshot(&snapshot);
        Self { engine, read, snapshot, fills_cache: true }
    }

    /// The rows of the first keys, for as long as an iterator finds them within a few steps. Lookups must decide about
    /// the others, also after an error: that may be of a row which the caller does not need.
    fn iterate_over(&self, column: Column, keys: &[&[u8]]) -> Vec<Option<Bytes>> {
        let mut read = ReadOptions::default();
        read.fill_cache(self.fills_cache);
        read.set_max_skippable_internal_keys(SKIPPED_ROWS_MAX);
        let mut rows = self.snapshot.raw_iterator_cf_opt(self.engine.family(column), read);
        let mut found = Vec::with_capacity(keys.len());
        rows.seek(keys[0]);
        for _ in 0..keys.len() * STEPS_PER_KEY_MAX {
            match rows.item() {
                Some((key, value)) if key == keys[found.len()] => found.push(Some(Bytes::copy_from_slice(value))),
                Some((_, value)) if value.len() <= PASSED_ROW_BYTES_MAX => {}
                Some(_) | None => break,
            }
            if found.len() == keys.len() {
                break;
            }
            rows.next();
        }
        found
    }
}

/// Whether these keys of History probably have few rows between them. They begin with their revision.
fn are_neighbors(keys: &[&[u8]]) -> bool {
    let revision = |key: Option<&&[u8]>| key?.first_chunk().copied().map(u64::from_be_bytes);
    let span = revision(keys.last()).zip(revision(keys.first())).and_then(|(last, first)| last.checked_sub(first));
    keys.len() >= ITERATED_KEYS_MIN && span.is_some_and(|span| span < (keys.len() * STEPS_PER_KEY_MAX) as u64)
}

impl View for RocksView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let found = self.engine.db.get_pinned_cf_opt(self.engine.family(column), key, &self.read);
        let found = found.map_err(|error| self.engine.error(error))?;
        Ok(found.map(|value| Bytes::copy_from_slice(&value)))
    }

    /// RocksDB then searches the filter of each file for many keys together, so their cache misses overlap.
    fn multi_get(&self, column: Column, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>, EngineError> {
        let (db, family) = (&self.engine.db, self.engine.family(column));
        let read = |keys| db.batched_multi_get_cf_opt(family, keys, false, &self.read);
        let is_dense = column == Column::History && are_neighbors(keys);
        let mut rows = if is_dense { self.iterate_over(column, keys) } else { Vec::with_capacity(keys.len()) };
        for row in keys[rows.len()..].chunks(MULTI_GET_KEYS_MAX).flat_map(read) {
            rows.push(row.map_err(|error| self.engine.error(error))?.as_deref().map(Bytes::copy_from_slice));
        }
        Ok(rows)
    }

    fn disable_cache_fill(&mut self) {
        self.fills_cache = false;
        self.read.fill_cache(false);
    }

    fn get_cached(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let mut read = ReadOptions::default();
        read.set_snapshot(&self.snapshot);
        read.set_read_tier(ReadTier::BlockCache);
        match self.engine.db.get_pinned_cf_opt(self.engine.family(column), key, &read) {
            Ok(found) => Ok(found.map(|value| Bytes::copy_from_slice(&value))),
            Err(error) if error.kind() == ErrorKind::Incomplete => Err(EngineError::NotCached),
            Err(error) => Err(self.engine.error(error)),
        }
    }

    fn seek_scan(
        &self,
        column: Column,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        if scan.to.is_some_and(|to| to <= scan.from) {
            return Ok(());
        }
        let mut read = ReadOptions::default();
        // GC, slow watchers and checks of all keys read each block once, and would displace those of other reads.
        let is_whole_column = scan.from.is_empty() && scan.to.is_none();
        let is_read_once = column == Column::History || (column == Column::Current && is_whole_column);
        read.fill_cache(self.fills_cache && !is_read_once);
        read.set_iterate_lower_bound(scan.from);
        if let Some(to) = scan.to {
            read.set_iterate_upper_bound(to);
        }
        let mut rows = self.snapshot.raw_iterator_cf_opt(self.engine.family(column), read);
        if scan.backwards {
            rows.seek_to_last();
        } else {
            rows.seek_to_first();
        }
        while let Some((key, value)) = rows.item() {
            match visit(key, value) {
                ScanStep::Stop => return Ok(()),
                ScanStep::Seek(to) if scan.is_ahead(&to, key) => {
                    if scan.backwards {
                        rows.seek_for_prev(&to);
                    } else {
                        rows.seek(&to);
                    }
                }
                ScanStep::Next | ScanStep::Seek(_) => {
                    if scan.backwards {
                        rows.prev();
                    } else {
                        rows.next();
                    }
                }
            }
        }
        rows.status().map_err(|error| self.engine.error(error))
    }
}

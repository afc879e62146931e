//! Consistent reads from RocksDB.

use bytes::Bytes;
use rocksdb::{ErrorKind, ReadOptions, ReadTier, Snapshot};

use super::RocksEngine;
use crate::storage::{Column, EngineError, Scan, ScanStep, View};

/// RocksDB's own batches have this size. More keys would only pin more blocks.
const MULTI_GET_KEYS_MAX: usize = 32;

/// A view at one sequence number.
pub(super) struct RocksView<'a> {
    engine: &'a RocksEngine,
    /// Refers to `snapshot`, and is dropped first.
    read: ReadOptions,
    snapshot: Snapshot<'a>,
}

impl<'a> RocksView<'a> {
    pub fn new(engine: &'a RocksEngine) -> Self {
        let snapshot = engine.db.snapshot();
        let mut read = ReadOptions::default();
        read.set_snapshot(&snapshot);
        Self { engine, read, snapshot }
    }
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
        let rows = keys.chunks(MULTI_GET_KEYS_MAX).flat_map(read);
        rows.map(|row| Ok(row.map_err(|error| self.engine.error(error))?.as_deref().map(Bytes::copy_from_slice)))
            .collect()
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
        // GC and slow watchers read history once, and would displace the blocks that other reads need.
        read.fill_cache(column != Column::History);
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

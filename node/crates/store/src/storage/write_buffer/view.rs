//! Reads from the memtables and the engine below.

use std::cell::Cell;
use std::cmp::Ordering;
use std::sync::Arc;

use bytes::Bytes;

use super::memtable::{Memtable, MemtableCursor};
use crate::storage::{Column, EngineError, MetaRows, RowChange, RowChangeCursor, Scan, ScanStep, View, merged_scan};

/// A memtable as of one batch.
pub(super) struct MemtableView {
    pub table: Arc<Memtable>,
    pub batch: u64,
}

impl MemtableView {
    pub fn new(table: &Arc<Memtable>) -> Self {
        Self { table: Arc::clone(table), batch: table.last_batch() }
    }

    fn cursor(&self, column: Column, scan: Scan<'_>) -> MemtableCursor<'_> {
        self.table.cursor(column, scan, self.batch)
    }
}

pub(super) struct BufferedView<'a> {
    pub active: MemtableView,
    /// The older memtable, which is being flushed.
    pub frozen: Option<MemtableView>,
    pub base: Box<dyn View + 'a>,
    /// The active memtable has all rows of these columns.
    pub resident: &'a [Column],
    /// Lookups that no memtable has answered.
    pub base_lookups: Cell<usize>,
    pub fills_cache: bool,
}

/// Enough for a key and the permissions for it. A view with more lookups reads a range, which would fill the cache.
const CACHED_LOOKUPS_MAX: usize = 8;
/// A larger row would displace many others.
const CACHED_ROW_BYTES_MAX: usize = 2048;

#[derive(Clone, Copy)]
enum Lookup {
    Blocking,
    NonBlocking,
}

impl BufferedView<'_> {
    /// `None` if the engine below decides.
    fn look_up_in_memtables(&self, column: Column, key: &[u8], mode: Lookup) -> Result<Option<RowChange>, EngineError> {
        let is_resident = self.resident.contains(&column);
        for MemtableView { table, batch } in std::iter::once(&self.active).chain(&self.frozen) {
            let found = match mode {
                // Async threads read these rows in both modes, and rely on finding them in memory.
                _ if is_resident => {
                    table.try_get(column, key, *batch).unwrap_or_else(|_| table.get(column, key, *batch))
                }
                Lookup::NonBlocking => table.try_get(column, key, *batch)?,
                Lookup::Blocking => table.get(column, key, *batch),
            };
            if found.is_some() {
                return Ok(found);
            }
        }
        Ok(is_resident.then_some(None))
    }

    /// Reads from the engine below if no memtable has the row, or has cached it.
    fn look_up(&self, column: Column, key: &[u8], mode: Lookup) -> Result<Option<Bytes>, EngineError> {
        if let Some(change) = self.look_up_in_memtables(column, key, mode)? {
            return Ok(change);
        }
        let get_from_base = || match mode {
            Lookup::Blocking => self.base.get(column, key),
            Lookup::NonBlocking => self.base.get_cached(column, key),
        };
        if self.base_lookups.replace(self.base_lookups.get() + 1) >= CACHED_LOOKUPS_MAX {
            return get_from_base();
        }
        let cache = &self.active.table.earlier_rows;
        if let Some(cached) = cache.get(column, key) {
            return Ok(cached);
        }
        let value = get_from_base()?;
        if self.fills_cache && key.len() + value.as_ref().map_or(0, Bytes::len) <= CACHED_ROW_BYTES_MAX {
            cache.put(column, key, value.as_deref());
        }
        Ok(value)
    }

    pub(super) fn changes(&self, column: Column, scan: Scan<'_>) -> LayeredCursor<'_> {
        LayeredCursor {
            newer: self.active.cursor(column, scan),
            older: self.frozen.as_ref().map(|frozen| frozen.cursor(column, scan)),
            is_backwards: scan.backwards,
        }
    }

    /// Scans the engine below, with `changes` applied.
    pub(super) fn scan_with(
        &self,
        mut changes: impl RowChangeCursor,
        column: Column,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        let nothing = MetaRows::default();
        let base = if self.resident.contains(&column) { &nothing } else { &*self.base };
        if changes.peek().is_none() {
            return base.seek_scan(column, scan, visit);
        }
        merged_scan(base, column, scan, changes, visit)
    }
}

impl View for BufferedView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.look_up(column, key, Lookup::Blocking)
    }

    fn multi_get(&self, column: Column, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>, EngineError> {
        let buffered = keys.iter().map(|key| self.look_up_in_memtables(column, key, Lookup::Blocking));
        let buffered = buffered.collect::<Result<Vec<_>, _>>()?;
        let others: Vec<_> = keys.iter().zip(&buffered).filter(|(_, row)| row.is_none()).map(|(key, _)| *key).collect();
        let mut stored = self.base.multi_get(column, &others)?.into_iter();
        Ok(buffered.into_iter().map(|row| row.or_else(|| stored.next()).expect("a result for each key")).collect())
    }

    fn disable_cache_fill(&mut self) {
        self.fills_cache = false;
        self.base.disable_cache_fill();
    }

    fn get_cached(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.look_up(column, key, Lookup::NonBlocking)
    }

    fn seek_scan(
        &self,
        column: Column,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        if column == Column::Current && !scan.backwards {
            return self.scan_between_gaps(scan, visit);
        }
        self.scan_with(self.changes(column, scan), column, scan, visit)
    }
}

/// The changes of both memtables. If both change a row, the newer change.
pub(super) struct LayeredCursor<'a> {
    newer: MemtableCursor<'a>,
    older: Option<MemtableCursor<'a>>,
    is_backwards: bool,
}

impl LayeredCursor<'_> {
    /// `Less` if the next change is in the newer memtable, `Equal` if both have one of the same row.
    fn next_in(&mut self) -> Ordering {
        let Some((older, _)) = self.older.as_mut().and_then(RowChangeCursor::peek) else { return Ordering::Less };
        let Some((newer, _)) = self.newer.peek() else { return Ordering::Greater };
        if self.is_backwards { older.cmp(newer) } else { newer.cmp(older) }
    }
}

impl RowChangeCursor for LayeredCursor<'_> {
    fn peek(&mut self) -> Option<(&[u8], Option<&[u8]>)> {
        match self.next_in() {
            Ordering::Less | Ordering::Equal => self.newer.peek(),
            Ordering::Greater => self.older.as_mut()?.peek(),
        }
    }

    fn advance(&mut self) {
        let next_in = self.next_in();
        if next_in.is_le() {
            self.newer.advance();
        }
        if let Some(older) = self.older.as_mut().filter(|_| next_in.is_ge()) {
            older.advance();
        }
    }

    fn seek(&mut self, key: &[u8]) {
        self.newer.seek(key);
        if let Some(older) = &mut self.older {
            older.seek(key);
        }
    }
}

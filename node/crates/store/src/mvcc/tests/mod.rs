//! Test helpers, also for the other modules of this crate.

mod check_current;
mod chunk_hash;
mod cost;
mod counts;
mod pages;
mod past;
mod salvage;
mod step_budget;

use std::cell::{Cell, RefCell};

use bytes::Bytes;
use holdfast_base::types::{Revision, value_checksum};

use super::{NewValue, Overlay, RevisionBounds, RevisionWriter, key_meta};
use crate::storage::{Column, Engine, EngineError, Scan, ScanStep, View};

/// `None` deletes. Ignores deletions of missing keys.
fn write(overlay: &mut Overlay<'_>, changes: &[(&str, Option<&str>)]) -> Revision {
    let mut bounds = RevisionBounds::load(overlay).unwrap();
    let mut writer = RevisionWriter::new(bounds.revision, None);
    for (key, value) in changes {
        let key = key.as_bytes();
        let previous = key_meta(overlay, key).unwrap();
        match (value, previous) {
            (Some(value), previous) => {
                let value = value.as_bytes();
                let new = NewValue { value, checksum: value_checksum(key, value), lease: None };
                writer.put(overlay, key, new, previous.as_ref());
            }
            (None, Some(previous)) => writer.delete(overlay, key, &previous),
            (None, None) => {}
        }
    }
    bounds.revision = writer.revision();
    bounds.store(overlay);
    bounds.revision
}

/// Writes one revision per change.
pub(super) fn fill<'v>(engine: &dyn Engine, changes: impl Iterator<Item = (String, Option<&'v str>)>) -> Revision {
    let view = engine.view();
    let mut overlay = Overlay::new(&*view);
    let mut newest = Revision(0);
    for (key, value) in changes {
        newest = write(&mut overlay, &[(&key, value)]);
    }
    let batch = overlay.into_batch();
    drop(view);
    engine.write(batch).unwrap();
    newest
}

/// Counts reads.
pub(crate) struct CountingView<'v> {
    base: &'v dyn View,
    /// Single rows read, by column.
    gets: [Cell<usize>; Column::ALL.len()],
    /// Rows returned by scans.
    pub rows: Cell<usize>,
    /// Scans started, and seeks within them.
    pub seeks: Cell<usize>,
    /// The keys of each `multi_get`.
    batches: RefCell<Vec<Vec<Vec<u8>>>>,
}

impl<'v> CountingView<'v> {
    pub fn new(base: &'v dyn View) -> Self {
        Self { base, gets: Default::default(), rows: Cell::new(0), seeks: Cell::new(0), batches: RefCell::default() }
    }

    pub fn gets_of(&self, column: Column) -> usize {
        self.gets[column as usize].get()
    }

    fn gets(&self) -> usize {
        self.gets.iter().map(Cell::get).sum()
    }
}

fn count(counter: &Cell<usize>) {
    counter.set(counter.get() + 1);
}

impl View for CountingView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        count(&self.gets[column as usize]);
        self.base.get(column, key)
    }

    fn multi_get(&self, column: Column, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>, EngineError> {
        self.batches.borrow_mut().push(keys.iter().map(|key| key.to_vec()).collect());
        keys.iter().map(|key| self.get(column, key)).collect()
    }

    fn seek_scan(
        &self,
        column: Column,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        count(&self.seeks);
        self.base.seek_scan(column, scan, &mut |key, value| {
            count(&self.rows);
            let step = visit(key, value);
            if matches!(step, ScanStep::Seek(_)) {
                count(&self.seeks);
            }
            step
        })
    }
}

//! A view with uncommitted changes on top.
//!
//! Apply writes several commands as one batch, but each must see the changes of earlier ones. The overlay merges them
//! into reads.
//!
//! [`Overlay::rollback`] reverts a failed command, to the last [`Overlay::savepoint`].

use std::collections::BTreeMap;
use std::collections::btree_map::Range;

use bytes::Bytes;

use crate::storage::{
    Batch, BatchOp, Column, EngineError, RowChange, RowChangeCursor, Scan, ScanStep, View, merged_scan,
};

/// Approximate memory of a change besides its key and value, until it is written.
const ROW_BYTES: usize = 256;

pub struct Overlay<'v> {
    base: &'v dyn View,
    /// By column, in the order of [`Column::ALL`].
    changes: [BTreeMap<Bytes, RowChange>; Column::ALL.len()],
    /// Previous contents since the savepoint, newest last.
    undo: Vec<Undo>,
    changed_bytes: usize,
}

struct Undo {
    column: Column,
    key: Bytes,
    /// `None` if the row was unchanged.
    before: Option<RowChange>,
}

impl<'v> Overlay<'v> {
    pub fn new(base: &'v dyn View) -> Self {
        Self { base, changes: Default::default(), undo: Vec::new(), changed_bytes: 0 }
    }

    pub fn base(&self) -> &'v dyn View {
        self.base
    }

    pub fn put(&mut self, column: Column, key: impl Into<Bytes>, value: impl Into<Bytes>) {
        self.change(column, key.into(), Some(value.into()));
    }

    pub fn delete(&mut self, column: Column, key: impl Into<Bytes>) {
        self.change(column, key.into(), None);
    }

    /// Adds the changes of a batch, which cannot be rolled back.
    pub fn write(&mut self, batch: Batch) {
        for op in batch.into_ops() {
            match op {
                BatchOp::Put { column, key, value } => self.put(column, key, value),
                BatchOp::Delete { column, key } => self.delete(column, key),
            }
        }
        self.savepoint();
    }

    fn change(&mut self, column: Column, key: Bytes, change: RowChange) {
        self.changed_bytes += key.len() + change.as_ref().map_or(0, Bytes::len) + ROW_BYTES;
        let before = self.changes[column as usize].insert(key.clone(), change);
        self.undo.push(Undo { column, key, before });
    }

    /// Approximate memory of all changes so far, including replaced and reverted ones.
    pub fn changed_bytes(&self) -> usize {
        self.changed_bytes
    }

    /// For [`Overlay::rollback`].
    pub fn savepoint(&mut self) {
        self.undo.clear();
    }

    /// Returns whether there were any changes since the savepoint.
    pub fn rollback(&mut self) -> bool {
        let wrote = !self.undo.is_empty();
        while let Some(Undo { column, key, before }) = self.undo.pop() {
            let changes = &mut self.changes[column as usize];
            match before {
                Some(before) => changes.insert(key, before),
                None => changes.remove(&key),
            };
        }
        wrote
    }

    /// Sorted by column and key.
    pub fn into_batch(self) -> Batch {
        let mut batch = Batch::with_capacity(self.changes.iter().map(BTreeMap::len).sum());
        for (column, changes) in Column::ALL.into_iter().zip(self.changes) {
            for (key, change) in changes {
                match change {
                    Some(value) => batch.put(column, key, value),
                    None => batch.delete(column, key),
                }
            }
        }
        batch
    }
}

impl View for Overlay<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        match self.changes[column as usize].get(key) {
            Some(change) => Ok(change.clone()),
            None => self.base.get(column, key),
        }
    }

    fn seek_scan(
        &self,
        column: Column,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        let changes = &self.changes[column as usize];
        if changes.is_empty() {
            return self.base.seek_scan(column, scan, visit);
        }
        merged_scan(self.base, column, scan, OverlayCursor::new(changes, scan), visit)
    }
}

/// The overlay's changes in a scanned range.
struct OverlayCursor<'a> {
    changes: &'a BTreeMap<Bytes, RowChange>,
    scan: Scan<'a>,
    next: Option<(&'a Bytes, &'a RowChange)>,
    /// After `next`.
    rest: Range<'a, Bytes, RowChange>,
}

impl<'a> OverlayCursor<'a> {
    fn new(changes: &'a BTreeMap<Bytes, RowChange>, scan: Scan<'a>) -> Self {
        let mut cursor = Self { changes, scan, next: None, rest: scan.range_of(changes) };
        cursor.advance();
        cursor
    }
}

impl RowChangeCursor for OverlayCursor<'_> {
    fn peek(&mut self) -> Option<(&[u8], Option<&[u8]>)> {
        self.next.map(|(key, change)| (&**key, change.as_deref()))
    }

    fn advance(&mut self) {
        self.next = if self.scan.backwards { self.rest.next_back() } else { self.rest.next() };
    }

    fn seek(&mut self, key: &[u8]) {
        self.rest = self.scan.range_from(self.changes, key);
        self.advance();
    }
}

#[cfg(test)]
mod tests {
    use std::ops::ControlFlow;

    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn rows(view: &dyn View, from: &[u8], to: Option<&[u8]>, backwards: bool, at_most: usize) -> String {
        let mut shown = Vec::new();
        view.scan(Column::Current, Scan { from, to, backwards }, &mut |key, value| {
            shown.push(format!("{}={}", key.escape_ascii(), value.escape_ascii()));
            if shown.len() == at_most { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        })
        .unwrap();
        shown.join(" ")
    }

    fn put(overlay: &mut Overlay<'_>, row: &'static str) {
        let (key, value) = row.split_once('=').unwrap();
        overlay.put(Column::Current, key.as_bytes(), value.as_bytes());
    }

    #[test]
    fn reads_merge_the_base_and_the_changes() {
        let empty = crate::storage::empty_engine();
        let view = empty.view();
        let mut base = Overlay::new(&*view);
        for row in ["b=1", "d=1", "f=1"] {
            put(&mut base, row);
        }
        let mut overlay = Overlay::new(&base);
        assert_eq!(rows(&overlay, b"", None, false, 9), "b=1 d=1 f=1");
        for row in ["a=2", "d=2", "e=2", "g=2"] {
            put(&mut overlay, row);
        }
        overlay.delete(Column::Current, &b"b"[..]);

        assert_eq!(rows(&overlay, b"", None, false, 9), "a=2 d=2 e=2 f=1 g=2");
        assert_eq!(rows(&overlay, b"", None, true, 9), "g=2 f=1 e=2 d=2 a=2");
        assert_eq!(rows(&overlay, b"b", Some(b"f"), false, 9), "d=2 e=2");
        assert_eq!(rows(&overlay, b"f", Some(b"b"), false, 9), "", "an end before the start");
        for at_most in 1..5 {
            assert_eq!(rows(&overlay, b"", None, false, at_most).split(' ').count(), at_most);
            assert_eq!(rows(&overlay, b"", None, true, at_most).split(' ').count(), at_most);
        }
        assert_eq!(overlay.get(Column::Current, b"b").unwrap(), None);
        assert_eq!(overlay.get(Column::Current, b"d").unwrap().unwrap().as_ref(), b"2");
        assert_eq!(overlay.get(Column::Current, b"f").unwrap().unwrap().as_ref(), b"1");
    }

    #[test]
    fn rollback_stops_at_the_savepoint() {
        let empty = crate::storage::empty_engine();
        let view = empty.view();
        let mut overlay = Overlay::new(&*view);
        put(&mut overlay, "a=1");
        put(&mut overlay, "b=1");
        overlay.savepoint();
        put(&mut overlay, "a=2");
        put(&mut overlay, "a=3");
        put(&mut overlay, "c=1");
        overlay.delete(Column::Current, &b"b"[..]);
        overlay.rollback();
        assert_eq!(rows(&overlay, b"", None, false, 9), "a=1 b=1");
        assert_eq!(overlay.into_batch().ops().len(), 2, "an undone row is not written at all");
    }

    /// A small command may rewrite a large row, such as a role, and an entry may have hundreds of them.
    #[test]
    fn batch_has_only_the_last_change_of_a_row() {
        let empty = crate::storage::empty_engine();
        let view = empty.view();
        let mut overlay = Overlay::new(&*view);
        for row in ["a=1", "a=2", "a=3"] {
            overlay.savepoint();
            put(&mut overlay, row);
        }
        let mut expected = Batch::default();
        expected.put(Column::Current, "a", "3");
        assert_eq!(overlay.into_batch(), expected);
    }

    /// Compares with an engine that contains the same random changes.
    #[test]
    fn seeking_scan_sees_pending_changes() {
        for seed in 0..300 {
            let mut rng = StdRng::seed_from_u64(seed);
            let key = |rng: &mut StdRng| vec![rng.random_range(b'a'..b'p')];
            let (engine, merged) = (crate::storage::empty_engine(), crate::storage::empty_engine());
            let mut batch = Batch::default();
            (0..8).for_each(|_| batch.put(Column::Current, key(&mut rng), "base"));
            engine.write(batch.clone()).unwrap();
            merged.write(batch).unwrap();
            let view = engine.view();
            let mut overlay = Overlay::new(&*view);
            for _ in 0..8 {
                if rng.random_bool(0.6) {
                    overlay.put(Column::Current, key(&mut rng), "change");
                } else {
                    overlay.delete(Column::Current, key(&mut rng));
                }
            }
            let (from, to) = (key(&mut rng), key(&mut rng));
            let to = rng.random_bool(0.5).then_some(to.as_slice());
            let scan = Scan { from: &from, to, backwards: rng.random() };
            let steps: Vec<ScanStep> =
                (0..20).map(|_| if rng.random() { ScanStep::Next } else { ScanStep::Seek(key(&mut rng)) }).collect();
            let seen = |view: &dyn View| {
                let mut seen = Vec::new();
                view.seek_scan(Column::Current, scan, &mut |key, value| {
                    seen.push((key.to_vec(), value.to_vec()));
                    steps[seen.len()].clone()
                })
                .unwrap();
                seen
            };
            let through_overlay = seen(&overlay);
            merged.write(overlay.into_batch()).unwrap();
            assert_eq!(through_overlay, seen(&*merged.view()), "seed {seed}: {scan:?} {steps:?}");
        }
    }
}

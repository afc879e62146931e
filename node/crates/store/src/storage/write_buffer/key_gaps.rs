//! Keeps deleted keys from slowing the scans of live ones.
//!
//! A deleted row stays in its memtable, and then in the engine below until a compaction. The head of a queue or of a
//! lock would lie behind all keys that have passed through it. So a scan that passes many deletions records that range
//! as a *gap*, and later scans continue behind it. A put divides a gap, and the next memtable inherits them.
//!
//! This is only a cache: no result depends on it.

use std::cell::RefCell;

use bytes::Bytes;

use super::view::BufferedView;
use crate::storage::gaps::is_before;
use crate::storage::{Column, EngineError, Gaps, RowChangeCursor, Scan, ScanStep};

/// Fewer deleted rows are not worth a gap.
const GAP_ROWS_MIN: usize = if cfg!(test) { 4 } else { 64 };
/// To continue behind a gap costs about as much as to pass this many deleted rows.
const SKIP_ROWS: usize = GAP_ROWS_MIN / 4;
/// No gap borders on a longer key, because it has a copy of its limits.
const KEY_BYTES_MAX: usize = 1024;

/// The gaps in the column Current, for the views of one memtable.
#[derive(Debug, Default)]
pub(super) struct KnownGaps {
    gaps: Gaps,
    /// They hold from this batch on.
    since_batch: u64,
}

impl KnownGaps {
    /// Before any view has the row.
    pub fn record_put(&mut self, key: &[u8]) {
        self.gaps.record_put(key, if key.len() <= KEY_BYTES_MAX { GAP_ROWS_MIN } else { usize::MAX });
    }

    /// The gaps of the next memtable. They fade, as compactions drop their rows.
    pub fn next(&self) -> Self {
        let mut gaps = self.gaps.clone();
        gaps.age(GAP_ROWS_MIN);
        Self { gaps, since_batch: 0 }
    }

    /// The first part of a range that the view of `batch` must scan.
    pub fn first_unknown(&self, from: Bytes, to: Option<&[u8]>, batch: u64) -> Option<(Bytes, Option<Bytes>)> {
        if batch < self.since_batch {
            return Some((from, to.map(Bytes::copy_from_slice)));
        }
        self.gaps.first_unknown(from, to)
    }

    /// Adds what the view of `batch` has found. `later_puts` are the keys of all puts after that batch.
    pub fn insert<'k>(&mut self, gap: FoundGap, batch: u64, later_puts: impl Iterator<Item = &'k [u8]>) {
        if batch >= self.since_batch {
            self.since_batch = batch;
            self.gaps.insert(gap.start, gap.end, gap.deleted_rows);
            later_puts.for_each(|key| self.record_put(key));
        }
    }
}

pub(super) struct FoundGap {
    start: Bytes,
    end: Option<Bytes>,
    deleted_rows: usize,
}

/// What a scan has passed since its last live key.
#[derive(Default)]
struct Passed {
    /// The first deleted key, or where the first gap was entered.
    start: Vec<u8>,
    deleted_rows: usize,
    gaps: usize,
}

impl Passed {
    fn add(&mut self, key: &[u8], deleted_rows: usize, gaps: usize) {
        if self.deleted_rows + self.gaps == 0 {
            key.clone_into(&mut self.start);
        }
        self.deleted_rows += deleted_rows;
        self.gaps += gaps;
    }

    /// At a live key, or at the end of the scan.
    fn finish(&mut self, end: Option<&[u8]>) -> Option<FoundGap> {
        let deleted_rows = std::mem::take(&mut self.deleted_rows);
        let is_costly = deleted_rows + std::mem::take(&mut self.gaps) * SKIP_ROWS >= GAP_ROWS_MIN;
        (is_costly && self.start.len().max(end.map_or(0, <[u8]>::len)) <= KEY_BYTES_MAX).then(|| FoundGap {
            start: Bytes::copy_from_slice(&self.start),
            end: end.map(Bytes::copy_from_slice),
            deleted_rows,
        })
    }
}

/// Counts the deletions that a scan passes.
struct CountingCursor<'p, C> {
    changes: C,
    passed: &'p RefCell<Passed>,
}

impl<C: RowChangeCursor> RowChangeCursor for CountingCursor<'_, C> {
    fn peek(&mut self) -> Option<(&[u8], Option<&[u8]>)> {
        self.changes.peek()
    }

    fn advance(&mut self) {
        if let Some((key, None)) = self.changes.peek() {
            self.passed.borrow_mut().add(key, 1, 0);
        }
        self.changes.advance();
    }

    fn seek(&mut self, key: &[u8]) {
        self.changes.seek(key);
    }
}

impl BufferedView<'_> {
    /// Scans the column Current forwards, and records new gaps.
    pub(super) fn scan_between_gaps(
        &self,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        let (table, batch) = (&self.active.table, self.active.batch);
        let passed = RefCell::new(Passed::default());
        let finish_gap = |end: Option<&[u8]>| {
            if let Some(gap) = passed.borrow_mut().finish(end) {
                table.record_gap(gap, batch);
            }
        };
        let mut next = Some(Bytes::copy_from_slice(scan.from));
        while let Some(start) = next.filter(|start| is_before(start, scan.to)) {
            let unknown = table.first_unknown(start.clone(), scan.to, batch);
            if unknown.as_ref().is_none_or(|(from, _)| *from != start) {
                passed.borrow_mut().add(&start, 0, 1);
            }
            let Some((from, to)) = unknown else { break };
            let part = Scan { from: &from, to: to.as_deref(), backwards: false };
            let changes = CountingCursor { changes: self.changes(Column::Current, part), passed: &passed };
            let mut is_stopped = false;
            next = to.clone();
            self.scan_with(changes, Column::Current, part, &mut |key, row| {
                finish_gap(Some(key));
                let step = visit(key, row);
                match &step {
                    ScanStep::Stop => is_stopped = true,
                    ScanStep::Seek(ahead) if !is_before(ahead, next.as_deref()) => {
                        next = Some(Bytes::copy_from_slice(ahead));
                    }
                    ScanStep::Seek(_) | ScanStep::Next => {}
                }
                step
            })?;
            if is_stopped {
                return Ok(());
            }
        }
        finish_gap(scan.to);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use holdfast_base::env::FaultyDisk;
    use holdfast_base::rt::TestRng;

    use super::super::WriteBuffer;
    use super::*;
    use crate::storage::{Batch, EngineFactory as _, MemoryEngineFactory, View};

    fn buffer() -> WriteBuffer {
        let below = MemoryEngineFactory::new(Arc::new(FaultyDisk::new(1))).open(Path::new("/state")).unwrap();
        WriteBuffer::new(below, usize::MAX).unwrap()
    }

    fn write(buffer: &WriteBuffer, keys: impl Iterator<Item = u16>, is_put: bool) {
        let mut batch = Batch::default();
        for key in keys.map(|key| key.to_be_bytes().to_vec()) {
            if is_put { batch.put(Column::Current, key, "") } else { batch.delete(Column::Current, key) }
        }
        buffer.write_to_active(&batch);
    }

    fn random_key(rng: &mut TestRng) -> u16 {
        rng.below(200) as u16
    }

    fn check_random_scan(rng: &mut TestRng, view: &BufferedView<'_>, seed: u64) {
        let (from, to) = (random_key(rng).to_be_bytes(), (!rng.one_in(3)).then(|| random_key(rng).to_be_bytes()));
        let scan = Scan { from: &from, to: to.as_ref().map(|to| &to[..]), backwards: false };
        let steps = [(); 6].map(|()| match rng.below(10) {
            0 => ScanStep::Stop,
            1 => ScanStep::Seek(random_key(rng).to_be_bytes().to_vec()),
            _ => ScanStep::Next,
        });
        let [plain, skipping] = [false, true].map(|skips| {
            let mut keys = Vec::new();
            let mut visit = |key: &[u8], _: &[u8]| {
                keys.push(key.to_vec());
                steps.get(keys.len() - 1).cloned().unwrap_or(ScanStep::Next)
            };
            let scanned = match skips {
                true => view.seek_scan(Column::Current, scan, &mut visit),
                false => view.scan_with(view.changes(Column::Current, scan), Column::Current, scan, &mut visit),
            };
            scanned.unwrap();
            keys
        });
        assert_eq!(skipping, plain, "seed {seed}");
    }

    #[test]
    fn gaps_change_no_scan_of_an_old_or_a_new_view() {
        for seed in 0..100 {
            let (rng, buffer) = (&mut TestRng::new(seed), buffer());
            let mut views = Vec::new();
            for _ in 0..100 {
                let first = random_key(rng);
                let is_put = !rng.one_in(3);
                write(&buffer, first..first + 1 + rng.below(if is_put { 3 } else { 80 }) as u16, is_put);
                if rng.one_in(20) {
                    // A view blocks the writes of the memory engine.
                    views.clear();
                    buffer.flush_frozen().unwrap();
                    buffer.freeze(&buffer.active()).unwrap();
                }
                views.push(buffer.view());
                for _ in 0..3 {
                    let age = rng.below(views.len().min(4) as u64) as usize;
                    check_random_scan(rng, &views[views.len() - 1 - age], seed);
                }
            }
        }
    }

    #[test]
    fn head_of_a_queue_is_read_behind_its_deleted_items() {
        let buffer = buffer();
        for item in 0..2000 {
            write(&buffer, item..item + 1, true);
            let view = buffer.view();
            let all = Scan { from: b"", to: None, backwards: false };
            view.seek_scan(Column::Current, all, &mut |_, _| ScanStep::Next).unwrap();
            let second_item = Bytes::copy_from_slice(&1_u16.to_be_bytes());
            let (from, _) = view.active.table.first_unknown(second_item, None, view.active.batch).unwrap();
            let first_scanned = u16::from_be_bytes([from[0], from[1]]);
            assert!(item < 100 || item - first_scanned <= GAP_ROWS_MIN as u16, "{first_scanned} of {item}");
            drop(view);
            write(&buffer, item..item + 1, false);
            if item % 500 == 499 {
                buffer.flush_all().unwrap();
            }
        }
    }
}

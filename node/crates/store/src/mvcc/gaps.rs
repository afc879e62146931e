//! Remembers where the scans of one command have found no key.
//!
//! A scan passes over deleted keys, in the overlay and in the engine, and no limit on keys counts them. Without this,
//! each of a transaction's overlapping deletions and ranges would pass over all of them again.

use std::cell::{Cell, RefCell};

use bytes::Bytes;
use holdfast_base::types::{KeyRange, key_after};

use crate::storage::{Column, EngineError, Gaps, Scan, ScanStep, View};

/// The first scans record nothing, because most commands have no more.
const PLAIN_SCANS: usize = 2;
/// A scan records the gaps before this many keys. Longer scans are deletions, or the last range that apply reads.
const RECORDED_KEYS_MAX: usize = if cfg!(test) { 4 } else { 16 * 1024 };
/// A scan records no gap next to a longer key, because each gap has a copy of its limits.
const RECORDED_KEY_BYTES_MAX: usize = if cfg!(test) { 2 } else { 1024 };

/// Ranges without live keys. The writer must report each key that it creates.
#[derive(Debug, Default)]
pub struct KeyGaps {
    known: RefCell<Gaps>,
    scans: Cell<usize>,
}

impl KeyGaps {
    /// Has the same rows as `view`. Its scans of keys skip the gaps, and record new ones.
    pub fn skipping<'a>(&'a self, view: &'a dyn View) -> impl View + 'a {
        SkippingView { view, gaps: self }
    }

    pub fn record_deletion(&self, keys: &KeyRange) {
        if self.scans.get() > 0 {
            self.insert(keys.start.clone(), keys.excluded_end());
        }
    }

    pub fn record_put(&self, key: &[u8]) {
        self.known.borrow_mut().record_put(key, 0);
    }

    fn insert(&self, start: Bytes, end: Option<Bytes>) {
        self.known.borrow_mut().insert(start, end, 0);
    }
}

struct SkippingView<'a> {
    view: &'a dyn View,
    gaps: &'a KeyGaps,
}

impl View for SkippingView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.view.get(column, key)
    }

    fn seek_scan(
        &self,
        column: Column,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        let gaps = self.gaps;
        if column != Column::Current || scan.backwards {
            return self.view.seek_scan(column, scan, visit);
        }
        gaps.scans.set(gaps.scans.get() + 1);
        let mut keys_to_record = if gaps.scans.get() > PLAIN_SCANS { RECORDED_KEYS_MAX } else { 0 };
        let mut next = Some(Bytes::copy_from_slice(scan.from));
        while let Some((from, to)) = next.and_then(|next| gaps.known.borrow().first_unknown(next, scan.to)) {
            let mut gap_start = (keys_to_record > 0).then(|| from.clone());
            next = to.clone();
            self.view.seek_scan(column, Scan { from: &from, to: to.as_deref(), ..scan }, &mut |key, row| {
                let is_short = key.len() <= RECORDED_KEY_BYTES_MAX;
                if let Some(start) = gap_start.take().filter(|_| is_short) {
                    gaps.insert(start, Some(Bytes::copy_from_slice(key)));
                    keys_to_record -= 1;
                }
                next = match visit(key, row) {
                    ScanStep::Stop => None,
                    ScanStep::Seek(ahead) if scan.is_ahead(&ahead, key) => Some(ahead.into()),
                    ScanStep::Next | ScanStep::Seek(_) => {
                        gap_start = (is_short && keys_to_record > 0).then(|| key_after(key));
                        return ScanStep::Next;
                    }
                };
                ScanStep::Stop
            })?;
            if let Some(start) = gap_start {
                gaps.insert(start, to);
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use holdfast_base::rt::TestRng;

    use super::*;
    use crate::mvcc::Overlay;

    fn random_key(rng: &mut TestRng) -> Bytes {
        (0..=rng.below(3)).map(|_| rng.below(3) as u8).collect()
    }

    fn visited(view: &dyn View, scan: Scan<'_>, steps: &[ScanStep]) -> Vec<Vec<u8>> {
        let mut keys = Vec::new();
        let mut visit = |key: &[u8], _: &[u8]| {
            keys.push(key.to_vec());
            steps.get(keys.len() - 1).cloned().unwrap_or(ScanStep::Next)
        };
        view.seek_scan(Column::Current, scan, &mut visit).unwrap();
        keys
    }

    #[test]
    fn skipping_changes_no_scan() {
        let engine = crate::storage::empty_engine();
        let base = engine.view();
        for seed in 0..200 {
            let (rng, mut overlay, gaps) = (&mut TestRng::new(seed), Overlay::new(&*base), KeyGaps::default());
            for _ in 0..100 {
                let key = random_key(rng);
                gaps.record_put(&key);
                overlay.put(Column::Current, key, "");
                let (from, to) = (random_key(rng), (!rng.one_in(4)).then(|| random_key(rng)));
                let scan = Scan { from: &from, to: to.as_deref(), backwards: false };
                let steps = [(); 6].map(|()| match rng.below(10) {
                    0 => ScanStep::Stop,
                    1 => ScanStep::Seek(random_key(rng).into()),
                    _ => ScanStep::Next,
                });
                let expected = visited(&overlay, scan, &steps);
                assert_eq!(visited(&gaps.skipping(&overlay), scan, &steps), expected, "seed {seed}");
                if rng.one_in(8) {
                    visited(&overlay, scan, &[]).into_iter().for_each(|key| overlay.delete(Column::Current, key));
                    gaps.record_deletion(&KeyRange::between(from, to));
                }
            }
        }
    }
}

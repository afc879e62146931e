//! Scans of a view with changes in memory on top.

use bytes::Bytes;

use super::{Column, EngineError, Scan, ScanStep, View};

/// The new value of a row, or `None` if it is deleted.
pub type RowChange = Option<Bytes>;

/// A cursor over changes, in scan direction. Each key appears once.
pub trait RowChangeCursor {
    /// The next change.
    fn peek(&mut self) -> Option<(&[u8], Option<&[u8]>)>;

    fn advance(&mut self);

    /// Continues at the first change at or after `key`, which is ahead, in scan direction.
    fn seek(&mut self, key: &[u8]);
}

/// [`View::seek_scan`] of `base`, with `changes` applied.
pub fn merged_scan(
    base: &dyn View,
    column: Column,
    scan: Scan<'_>,
    changes: impl RowChangeCursor,
    visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
) -> Result<(), EngineError> {
    let mut merge = Merge { changes, scan, visit, has_ended: false };
    base.seek_scan(column, scan, &mut |key, value| merge.visit_row(key, value))?;
    merge.visit_rest();
    Ok(())
}

struct Merge<'a, 'f, C> {
    changes: C,
    scan: Scan<'a>,
    visit: &'f mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    has_ended: bool,
}

impl<C: RowChangeCursor> Merge<'_, '_, C> {
    /// Visits the changes before a row of the base, then the row itself unless changed or skipped.
    fn visit_row(&mut self, key: &[u8], value: &[u8]) -> ScanStep {
        while let Some((changed, _)) = self.changes.peek() {
            if self.scan.is_ahead(changed, key) {
                break;
            }
            let is_replaced = changed == key;
            match self.visit_change() {
                ScanStep::Stop => return ScanStep::Stop,
                ScanStep::Seek(to) if self.scan.is_ahead(&to, key) => return ScanStep::Seek(to),
                ScanStep::Next | ScanStep::Seek(_) if is_replaced => return ScanStep::Next,
                ScanStep::Next | ScanStep::Seek(_) => {}
            }
        }
        let step = (self.visit)(key, value);
        match &step {
            ScanStep::Seek(to) if self.scan.is_ahead(to, key) => self.changes.seek(to),
            ScanStep::Next | ScanStep::Seek(_) => {}
            ScanStep::Stop => self.has_ended = true,
        }
        step
    }

    /// Visits the changes after the last row of the base.
    fn visit_rest(&mut self) {
        while !self.has_ended && self.changes.peek().is_some() {
            self.visit_change();
        }
    }

    /// Visits the next change unless it is a deletion, and moves on.
    fn visit_change(&mut self) -> ScanStep {
        let Some((key, value)) = self.changes.peek() else { return ScanStep::Next };
        match value.map_or(ScanStep::Next, |value| (self.visit)(key, value)) {
            ScanStep::Seek(to) if self.scan.is_ahead(&to, key) => {
                self.changes.seek(&to);
                ScanStep::Seek(to)
            }
            ScanStep::Next | ScanStep::Seek(_) => {
                self.changes.advance();
                ScanStep::Next
            }
            ScanStep::Stop => {
                self.has_ended = true;
                ScanStep::Stop
            }
        }
    }
}

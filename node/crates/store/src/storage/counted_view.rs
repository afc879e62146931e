//! A view that counts the rows which a client's read touches.

use std::cell::Cell;
use std::io;

use bytes::Bytes;
use holdfast_base::rt::{ReadAttempt, ReadStopped};

use super::{Column, EngineError, Scan, ScanStep, View};

/// A lookup takes as long as this many rows of a scan.
const LOOKUP_ROWS: u64 = 4;
/// Copying this many bytes takes as long as one row.
const BYTES_PER_ROW: u64 = 1024;

/// Reads fail with an I/O error when the read must stop.
pub struct CountedView<'a> {
    view: &'a dyn View,
    attempt: &'a ReadAttempt<'a>,
    /// `None` after the limit was exceeded.
    rows_left: Cell<Option<u64>>,
}

impl<'a> CountedView<'a> {
    pub fn new(view: &'a dyn View, attempt: &'a ReadAttempt<'a>) -> Self {
        Self { view, attempt, rows_left: Cell::new(Some(u64::MAX)) }
    }

    /// Runs a part of the read, and stops it after this many rows. `None` in that case.
    pub fn within<T>(&self, rows: u64, read: impl FnOnce(&Self) -> T) -> Option<T> {
        let part = Self { rows_left: Cell::new(Some(rows)), ..*self };
        let result = read(&part);
        (!part.is_over_limit()).then_some(result)
    }

    fn is_over_limit(&self) -> bool {
        self.rows_left.get().is_none()
    }

    /// See [`ReadAttempt::is_short`].
    pub fn is_short(&self) -> bool {
        self.attempt.is_short()
    }

    /// For work on what was read.
    pub fn count_bytes(&self, bytes: usize) -> Result<(), EngineError> {
        self.count(0, bytes)
    }

    fn count(&self, rows: u64, bytes: usize) -> Result<(), EngineError> {
        let rows = rows + bytes as u64 / BYTES_PER_ROW;
        self.rows_left.set(self.rows_left.get().and_then(|left| left.checked_sub(rows)));
        if self.is_over_limit() {
            return Err(ReadStopped.into());
        }
        Ok(self.attempt.count_rows(rows)?)
    }
}

impl From<ReadStopped> for EngineError {
    fn from(stopped: ReadStopped) -> Self {
        EngineError::Io(io::Error::new(io::ErrorKind::Interrupted, stopped))
    }
}

impl View for CountedView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let found = self.view.get(column, key)?;
        self.count(LOOKUP_ROWS, key.len() + found.as_ref().map_or(0, Bytes::len))?;
        Ok(found)
    }

    fn multi_get(&self, column: Column, keys: &[&[u8]]) -> Result<Vec<Option<Bytes>>, EngineError> {
        let rows = self.view.multi_get(column, keys)?;
        for (key, row) in keys.iter().zip(&rows) {
            self.count(LOOKUP_ROWS, key.len() + row.as_ref().map_or(0, Bytes::len))?;
        }
        Ok(rows)
    }

    fn seek_scan(
        &self,
        column: Column,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        let mut stopped = Ok(());
        self.view.seek_scan(column, scan, &mut |key, value| {
            stopped = self.count(1, key.len() + value.len());
            if stopped.is_ok() { visit(key, value) } else { ScanStep::Stop }
        })?;
        stopped
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use holdfast_base::rt::{self, ReadInfo};

    use super::*;
    use crate::storage::Batch;

    #[tokio::test]
    async fn long_keys_count_like_long_values() {
        for (key_bytes, value_bytes, is_over_limit) in [(1, 1, false), (1, 20_000, true), (20_000, 1, true)] {
            let (engine, mut batch) = (crate::storage::empty_engine(), Batch::default());
            batch.put(Column::Current, vec![1; key_bytes], vec![1; value_bytes]);
            engine.write(batch).unwrap();
            let scan = move |attempt: &ReadAttempt<'_>| {
                let (view, all) = (engine.view(), Scan { from: b"", to: None, backwards: false });
                CountedView::new(&*view, attempt)
                    .within(10, |part| part.seek_scan(Column::Current, all, &mut |_, _| ScanStep::Next))
            };
            let info = ReadInfo::essential(None, rt::now() + Duration::from_secs(60));
            assert_eq!(
                rt::reads().read(info, scan).await.unwrap().is_none(),
                is_over_limit,
                "{key_bytes}, {value_bytes}"
            );
        }
    }
}

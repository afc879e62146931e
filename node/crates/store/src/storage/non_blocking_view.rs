//! A view for async threads, which must not wait for the disk: they also send the leader's heartbeats.

use std::cell::Cell;

use bytes::Bytes;

use super::{Column, EngineError, Scan, ScanStep, View};

/// Scans, and lookups of rows that are not in memory, fail with [`EngineError::NotCached`].
pub struct NonBlockingView<'a> {
    view: Box<dyn View + 'a>,
    has_missed: Cell<bool>,
}

impl<'a> NonBlockingView<'a> {
    pub fn new(view: Box<dyn View + 'a>) -> Self {
        Self { view, has_missed: Cell::new(false) }
    }

    /// `None` if `read` needs the disk, whatever it has made of that error.
    pub fn try_read<T>(self, read: impl FnOnce(&dyn View) -> T) -> Option<T> {
        let result = read(&self);
        (!self.has_missed.get()).then_some(result)
    }
}

impl View for NonBlockingView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        let found = self.view.get_cached(column, key);
        if matches!(found, Err(EngineError::NotCached)) {
            self.has_missed.set(true);
        }
        found
    }

    fn seek_scan(
        &self,
        _column: Column,
        _scan: Scan<'_>,
        _visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        self.has_missed.set(true);
        Err(EngineError::NotCached)
    }
}

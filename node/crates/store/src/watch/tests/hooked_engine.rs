//! A state with callbacks before a view opens and after it closes, when writers can interfere with a step.

use std::sync::Arc;

use bytes::Bytes;

use crate::storage::{Column, Engine, EngineError, Scan, ScanStep, View};
use crate::watch::StateSource;

pub struct HookedEngine {
    pub engine: Arc<dyn Engine>,
    pub before_view: Box<dyn Fn() + Send + Sync>,
    pub after_view: Box<dyn Fn() + Send + Sync>,
}

impl StateSource for HookedEngine {
    fn view(&self) -> Box<dyn View + '_> {
        (self.before_view)();
        Box::new(HookedView { view: Some(self.engine.view()), after: &*self.after_view })
    }
}

struct HookedView<'e> {
    /// `None` once closed.
    view: Option<Box<dyn View + 'e>>,
    after: &'e (dyn Fn() + Send + Sync),
}

impl Drop for HookedView<'_> {
    fn drop(&mut self) {
        self.view = None;
        (self.after)();
    }
}

impl View for HookedView<'_> {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, EngineError> {
        self.view.as_ref().expect("still open").get(column, key)
    }

    fn seek_scan(
        &self,
        column: Column,
        scan: Scan<'_>,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> ScanStep,
    ) -> Result<(), EngineError> {
        self.view.as_ref().expect("still open").seek_scan(column, scan, visit)
    }
}

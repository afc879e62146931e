//! The state, as far as watch may use it.

use std::sync::Arc;

use crate::storage::{Engine, NonBlockingView, View};

pub trait StateSource {
    fn view(&self) -> Box<dyn View + '_>;

    /// Whether the thread of this step may wait for the disk.
    fn may_block(&self) -> bool {
        true
    }
}

impl StateSource for Arc<dyn Engine> {
    fn view(&self) -> Box<dyn View + '_> {
        self.as_ref().view()
    }
}

/// The rows that are in memory, for steps on an async thread.
pub struct CachedState<'a>(pub &'a dyn StateSource);

impl StateSource for CachedState<'_> {
    fn view(&self) -> Box<dyn View + '_> {
        Box::new(NonBlockingView::new(self.0.view()))
    }

    fn may_block(&self) -> bool {
        false
    }
}

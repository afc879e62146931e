//! Measures how long the apply thread has worked.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::rt::{self, Instant};

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct BusyTime {
    /// Of finished work, and the start of the current one.
    shared: Arc<Mutex<(Duration, Option<Instant>)>>,
}

/// Time counts until this is dropped.
pub struct Busy<'a>(&'a BusyTime);

impl BusyTime {
    /// For one thread at a time.
    pub fn begin(&self) -> Busy<'_> {
        self.shared.lock().1 = Some(rt::now());
        Busy(self)
    }

    /// Includes the current work, which may take seconds.
    pub fn total(&self) -> Duration {
        let (finished, since) = *self.shared.lock();
        finished + since.map_or(Duration::ZERO, rt::elapsed_since)
    }
}

impl Drop for Busy<'_> {
    fn drop(&mut self) {
        let total = self.0.total();
        *self.0.shared.lock() = (total, None);
    }
}

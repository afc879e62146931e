//! When the last entries were applied, for traces.

use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};
use std::sync::Arc;

use holdfast_base::rt::Instant;
use parking_lot::Mutex;

/// A caller looks its entry up as soon as it has the outcome.
const STEPS_MAX: usize = 64;

/// The indexes of the entries of one engine write, and its time.
type Step = (RangeInclusive<u64>, Range<Instant>);

/// Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct ApplySteps(Arc<Mutex<VecDeque<Step>>>);

impl ApplySteps {
    pub fn record(&self, indexes: RangeInclusive<u64>, time: Range<Instant>) {
        let mut steps = self.0.lock();
        steps.truncate(STEPS_MAX - 1);
        steps.push_front((indexes, time));
    }

    pub fn of_entry(&self, index: u64) -> Option<Range<Instant>> {
        self.0.lock().iter().find(|(indexes, _)| indexes.contains(&index)).map(|(_, time)| time.clone())
    }
}

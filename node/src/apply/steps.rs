//! How long the steps of apply took: the last ones are kept for traces, and slow ones are logged. Also how full
//! they found the idempotency records.

use std::collections::VecDeque;
use std::ops::{Range, RangeInclusive};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use holdfast_base::rt::{self, Instant};
use holdfast_store::mvcc::EventKind;
use holdfast_store::state::Effects;
use parking_lot::Mutex;

/// A member counts as lagging from here on.
const SLOW_STEP_MIN: Duration = Duration::from_secs(1);
/// Fewer do not explain a slow step: then the disk or the process has stalled.
const MANY_KEYS_MIN: usize = 10_000;
/// More events would displace all others in the journal.
const EVENT_INTERVAL: Duration = Duration::from_secs(60);
/// A caller looks its entry up as soon as it has the outcome.
const STEPS_MAX: usize = 64;

/// The indexes of the entries of one engine write, and its time.
type Step = (RangeInclusive<u64>, Range<Instant>);

pub struct ApplySteps {
    last: Mutex<VecDeque<Step>>,
    event_limit: rt::LogLimit,
    records_percent: AtomicU64,
}

impl Default for ApplySteps {
    fn default() -> Self {
        Self { last: Mutex::default(), event_limit: rt::LogLimit::new(EVENT_INTERVAL), records_percent: 0.into() }
    }
}

impl ApplySteps {
    pub fn note_records_percent(&self, effects: &Effects) {
        self.records_percent.fetch_max(effects.records_percent, Ordering::Relaxed);
    }

    /// The highest [`Effects::records_percent`] since the last call.
    pub fn take_records_percent(&self) -> u64 {
        self.records_percent.swap(0, Ordering::Relaxed)
    }

    pub fn record(&self, indexes: RangeInclusive<u64>, time: Range<Instant>) {
        let mut steps = self.last.lock();
        steps.truncate(STEPS_MAX - 1);
        steps.push_front((indexes, time));
    }

    pub fn of_entry(&self, index: u64) -> Option<Range<Instant>> {
        self.last.lock().iter().find(|(indexes, _)| indexes.contains(&index)).map(|(_, time)| time.clone())
    }

    /// The message is etcd's, because runbooks search for it.
    pub fn log_if_slow(&self, effects: &Effects, took: Duration) {
        if took < SLOW_STEP_MIN {
            return;
        }
        let events = || effects.events.iter().flat_map(|revision| &revision.events);
        let [deleted_keys, written_keys] =
            [EventKind::Delete, EventKind::Put].map(|kind| events().filter(|event| event.kind == kind).count());
        let is_event = deleted_keys + written_keys >= MANY_KEYS_MIN && self.event_limit.admit(rt::now()).is_some();
        tracing::warn!(
            event = is_event.then_some("overload"),
            took_ms = took.as_millis() as u64,
            deleted_keys,
            written_keys,
            revision = effects.revision.0,
            doc = "docs/runbooks/member-lagging.md",
            "apply request took too long"
        );
    }
}

//! Logs the steps of apply that have held up all writes.

use std::time::Duration;

use holdfast_base::rt;
use holdfast_store::mvcc::EventKind;
use holdfast_store::state::Effects;

/// A member counts as lagging from here on.
const SLOW_STEP_MIN: Duration = Duration::from_secs(1);
/// Fewer do not explain a slow step: then the disk or the process has stalled.
const MANY_KEYS_MIN: usize = 10_000;
/// More events would displace all others in the journal.
const EVENT_INTERVAL: Duration = Duration::from_secs(60);

pub struct SlowLog {
    event_limit: rt::LogLimit,
}

impl Default for SlowLog {
    fn default() -> Self {
        Self { event_limit: rt::LogLimit::new(EVENT_INTERVAL) }
    }
}

impl SlowLog {
    /// The message is etcd's, because runbooks search for it.
    pub fn record(&self, effects: &Effects, took: Duration) {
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

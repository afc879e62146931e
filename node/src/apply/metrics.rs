//! Metrics of applied entries, and the number of keys.
//!
//! Keys are counted once, in the background, and then tracked by events. The scanned view and the events so far are
//! read together under the lock, so that none counts twice.

use std::ops::ControlFlow;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use holdfast_proto::log;
use parking_lot::Mutex;

use crate::lease::LeaseChange;
use crate::metrics::StateMetrics;
use crate::mvcc::EventKind;
use crate::rt;
use crate::state::Effects;
use crate::storage::{Column, Scan, Store};

/// The metrics of one state.
pub struct ApplyMetrics {
    pub metrics: StateMetrics,
    /// Number of the current count. Counts from before a state replacement are discarded.
    latest_count_id: Arc<AtomicU64>,
}

impl ApplyMetrics {
    pub fn new(metrics: StateMetrics) -> Self {
        Self { metrics, latest_count_id: Arc::default() }
    }

    /// Updates the metrics after effects were committed.
    pub fn record_effects(&self, effects: &Effects) {
        let metrics = &self.metrics;
        let events = effects.events.iter().flat_map(|revision_events| &revision_events.events);
        for event in events {
            metrics.events.inc();
            match event.kind {
                EventKind::Put => {
                    metrics.puts.inc();
                    metrics.put_bytes.inc_by((event.key.len() + event.value.len()) as u64);
                    metrics.keys.add(i64::from(event.version == 1));
                }
                EventKind::Delete => {
                    metrics.deletes.inc();
                    metrics.keys.dec();
                }
            }
        }
        for change in &effects.lease_changes {
            match change {
                LeaseChange::Granted { .. } => metrics.leases_granted.inc(),
                LeaseChange::Revoked { .. } => metrics.leases_revoked.inc(),
            }
        }
        metrics.txns.inc_by(effects.txns);
        for outcome in effects.outcomes.iter().flatten() {
            if let Some(log::outcome::Result::LeaseExpire(expired)) = &outcome.result {
                metrics.leases_expired.inc_by(expired.lease_ids.len() as u64);
            }
        }
    }

    /// Recounts all keys. `changing` is locked during every state change.
    pub fn count_keys(&self, store: &Store, changing: &Arc<Mutex<()>>) {
        let (engine, changing, keys) = (store.engine(), Arc::clone(changing), self.metrics.keys.clone());
        let count = Arc::clone(&self.latest_count_id);
        let own_count = count.fetch_add(1, Ordering::SeqCst) + 1;
        let is_counted = Arc::clone(&self.metrics.has_counted_keys);
        is_counted.store(false, Ordering::SeqCst);
        keys.set(0);
        rt::spawn(async move {
            let counted = rt::spawn_blocking(move || {
                let state_lock = changing.lock();
                let (view, noted) = (engine.view(), keys.get());
                drop(state_lock);
                let mut found = 0_i64;
                let all = Scan { from: b"", to: None, backwards: false };
                let scanned = view.scan(Column::Current, all, &mut |_, _| {
                    found += 1;
                    ControlFlow::Continue(())
                });
                drop(view);
                if scanned.is_ok() && count.load(Ordering::SeqCst) == own_count {
                    keys.add(found - noted);
                    is_counted.store(true, Ordering::SeqCst);
                }
            });
            // Not needed on shutdown. Corruption is reported by client reads.
            let _stopping = counted.await;
        });
    }
}

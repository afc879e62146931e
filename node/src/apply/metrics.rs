//! Metrics of applied entries.

use holdfast_base::metrics::StateMetrics;
use holdfast_proto::log;
use holdfast_store::lease::LeaseChange;
use holdfast_store::mvcc::EventKind;
use holdfast_store::state::Effects;

/// After the effects were written.
pub(super) fn record_effects(metrics: &StateMetrics, effects: &Effects) {
    let events = effects.events.iter().flat_map(|revision_events| &revision_events.events);
    for event in events {
        metrics.events.inc();
        match event.kind {
            EventKind::Put => {
                metrics.puts.inc();
                metrics.put_bytes.inc_by((event.key.len() + event.value.len()) as u64);
            }
            EventKind::Delete => metrics.deletes.inc(),
        }
    }
    for change in &effects.lease_changes {
        match change {
            LeaseChange::Granted { .. } => metrics.leases_granted.inc(),
            LeaseChange::Revoked { .. } => metrics.leases_revoked.inc(),
            LeaseChange::Checkpointed(_) => {}
        }
    }
    metrics.txns.inc_by(effects.txns);
    for outcome in effects.outcomes.iter().flatten() {
        if let Some(log::outcome::Result::LeaseExpire(expired)) = &outcome.result {
            metrics.leases_expired.inc_by(expired.lease_ids.len() as u64);
        }
    }
}

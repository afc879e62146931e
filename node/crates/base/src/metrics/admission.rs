//! Overload, limits, switches and idempotency keys.

use prometheus::{Gauge, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry};

use super::register;
use crate::types::Priority;

/// Why a request was rejected.
#[derive(Clone, Copy, Debug)]
pub enum RejectionReason {
    Overload,
    RateLimit,
    Switch,
    StorageLimit,
}

const REASON_NAMES: [&str; 4] = ["overload", "rate_limit", "switch", "storage_limit"];

#[derive(Clone, Debug)]
pub struct AdmissionMetrics {
    /// By priority and reason.
    rejected: [[IntCounter; REASON_NAMES.len()]; 3],
    pub write_limit: IntGauge,
    pub replays: IntCounter,
    /// By kind of key.
    pub record_bytes: IntGaugeVec,
    pub record_bytes_max: IntGauge,
    /// By feature.
    pub switches_off: IntGaugeVec,
    pub storage_limit_ratio: Gauge,
}

impl AdmissionMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let gauge = |name: &str, help: &str| register(registry, IntGauge::new(name, help));
        let gauges = |name, help, label| register(registry, IntGaugeVec::new(Opts::new(name, help), &[label]));
        let rejected = Opts::new("holdfast_requests_rejected_total", "Requests rejected for overload or by a policy.");
        let rejected = register(registry, IntCounterVec::new(rejected, &["priority", "reason"]));
        let replays = IntCounter::new("holdfast_idempotency_replays_total", "Repeated writes answered from a record.");
        let storage_limit_ratio = Gauge::new("holdfast_storage_limit_usage_ratio", "Usage of the fullest tenant.");
        Self {
            rejected: Priority::ALL
                .map(|priority| REASON_NAMES.map(|reason| rejected.with_label_values(&[priority.name(), reason]))),
            write_limit: gauge("holdfast_write_concurrency_limit", "Writes of P1 and P2 that may run at a time."),
            replays: register(registry, replays),
            record_bytes: gauges("holdfast_idempotency_record_bytes", "Size of the stored outcomes.", "kind"),
            record_bytes_max: gauge("holdfast_idempotency_record_max_bytes", "Limit for each kind of stored outcomes."),
            switches_off: gauges("holdfast_switches_off", "Switches that are turned off.", "feature"),
            storage_limit_ratio: register(registry, storage_limit_ratio),
        }
    }

    pub fn count_rejection(&self, priority: Priority, reason: RejectionReason) {
        self.rejected[priority as usize][reason as usize].inc();
    }
}

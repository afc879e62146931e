//! The role of the cluster, and the progress of a secondary or a migration.

use prometheus::{Gauge, IntGauge, IntGaugeVec, Opts, Registry};

use super::register;

/// From the replicated state, so all members of a cluster show about the same.
#[derive(Clone, Debug)]
pub struct RoleMetrics {
    pub role: IntGaugeVec,
    pub epoch: IntGaugeVec,
    pub lag_s: Gauge,
    pub delay_s: Gauge,
    pub lag_revisions: IntGauge,
    pub is_stalled: IntGauge,
    pub is_seeding: IntGauge,
    /// A Unix time in seconds.
    pub compared_at: IntGauge,
    pub has_comparison_failed: IntGauge,
}

impl RoleMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let name = |suffix: &str| format!("holdfast_replication_{suffix}");
        let seconds = |suffix: &str, help: &str| register(registry, Gauge::new(name(suffix), help));
        let gauge = |suffix: &str, help: &str| register(registry, IntGauge::new(name(suffix), help));
        let labeled = |suffix: &str, label: &str, help: &str| {
            register(registry, IntGaugeVec::new(Opts::new(name(suffix), help), &[label]))
        };
        Self {
            role: labeled("role", "role", "1 for the role of the cluster: primary, secondary, demoted or superseded."),
            epoch: labeled("epoch", "origin", "Promotions so far. A primary and its secondaries have the same origin."),
            lag_s: seconds("lag_seconds", "Age of the oldest write that a secondary may lack, including its delay."),
            delay_s: seconds("delay_seconds", "The --follow-delay of a secondary."),
            lag_revisions: gauge("lag_revisions", "Revisions in the primary's archive that a secondary lacks."),
            is_stalled: gauge("stalled", "1 if a secondary cannot advance."),
            is_seeding: gauge("seeding", "1 while a secondary imports a base, and serves no keys."),
            compared_at: gauge(
                "comparison_timestamp_seconds",
                "Last comparison with a base of the primary; 0 if none.",
            ),
            has_comparison_failed: gauge("comparison_failed", "1 if the keys differed in that comparison."),
        }
    }
}

/// From the replicated state too.
#[derive(Clone, Debug)]
pub struct MigrationMetrics {
    pub phase: IntGaugeVec,
    pub lag_s: Gauge,
    pub is_stalled: IntGauge,
    pub held_leases: IntGauge,
}

impl MigrationMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let options = |suffix: &str, help: &str| Opts::new(format!("holdfast_migration_{suffix}"), help);
        let phase = options("phase", "1 for the phase of the move from another store.");
        let lag = options("lag_seconds", "Age of the oldest write of the source that this cluster may lack.");
        let stalled = options("stalled", "1 if the migration reports a problem.");
        let held = options("held_leases", "Leases that do not expire, because the source may have renewed them.");
        Self {
            phase: register(registry, IntGaugeVec::new(phase, &["phase"])),
            lag_s: register(registry, Gauge::with_opts(lag)),
            is_stalled: register(registry, IntGauge::with_opts(stalled)),
            held_leases: register(registry, IntGauge::with_opts(held)),
        }
    }
}

//! The archive. Exported only by members with `--archive-url`.

use prometheus::{Gauge, IntCounter, IntGauge, Registry};

use super::register;

/// Gauges describe the cluster's archive, as far as the member knows. Counters count the member's own work.
#[derive(Clone, Debug)]
pub struct ArchiveMetrics {
    pub lag_s: Gauge,
    pub revision: IntGauge,
    pub is_restorable: IntGauge,
    pub bytes: IntGauge,
    pub gaps: IntGauge,
    /// Unix times in seconds.
    pub base_at: IntGauge,
    pub gap_at: IntGauge,
    pub drill_passed_at: IntGauge,
    pub has_drill_failed: IntGauge,
    pub segments: IntCounter,
    pub upload_failures: IntCounter,
    pub maintenance_failures: IntCounter,
}

impl ArchiveMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let name = |suffix: &str| format!("holdfast_archive_{suffix}");
        let counter = |suffix: &str, help: &str| register(registry, IntCounter::new(name(suffix), help));
        let gauge = |suffix: &str, help: &str| register(registry, IntGauge::new(name(suffix), help));
        Self {
            lag_s: register(registry, Gauge::new(name("lag_seconds"), "Age of the oldest write that is not archived.")),
            revision: gauge("revision", "The newest archived revision."),
            is_restorable: gauge(
                "restorable",
                "1 if a base and the log after it lead to the newest archived revision.",
            ),
            bytes: gauge("size_bytes", "Size of all objects at the last listing."),
            gaps: gauge("gaps", "Interruptions of the archived log within the retention period."),
            base_at: gauge("base_timestamp_seconds", "Creation of the newest base; 0 if none is known."),
            gap_at: gauge("gap_timestamp_seconds", "Last time that a gap began or damage was found; 0 if never."),
            drill_passed_at: gauge("drill_success_timestamp_seconds", "Last restore drill that passed; 0 if none."),
            has_drill_failed: gauge("drill_failed", "1 if the last restore drill failed."),
            segments: counter("segments_total", "Segments of the log that this member uploaded."),
            upload_failures: counter("upload_failures_total", "Failed uploads of the log."),
            maintenance_failures: counter("maintenance_failures_total", "Failed bases, merges and runs of retention."),
        }
    }
}

//! Comparison of members.

use prometheus::{IntCounter, IntGauge, Registry};

use super::register;

#[derive(Clone, Debug)]
pub struct ScrubMetrics {
    /// Ranges that this member hashed.
    pub chunks: IntCounter,
    /// Unix time of the end of the last comparison of all data, in seconds.
    pub completed_at: IntGauge,
    /// Ranges that this member found to differ between members.
    pub differences: IntCounter,
    /// Members with damaged or different data in the last comparison of all data.
    pub unequal_members: IntGauge,
}

impl ScrubMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let counter = |name: &str, help: &str| register(registry, IntCounter::new(name, help));
        let gauge = |name: &str, help: &str| register(registry, IntGauge::new(name, help));
        Self {
            chunks: counter("holdfast_scrub_chunks_total", "Ranges hashed to compare members."),
            completed_at: gauge(
                "holdfast_scrub_completed_timestamp_seconds",
                "Last time that the data of all members was compared; 0 if not since the start.",
            ),
            differences: counter(
                "holdfast_scrub_differences_total",
                "Ranges that this member found to differ between members.",
            ),
            unequal_members: gauge(
                "holdfast_scrub_unequal_members",
                "Members with damaged or different data in the last comparison of all data.",
            ),
        }
    }
}

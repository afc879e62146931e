//! NOSPACE alarms raised and cleared by this member.

use prometheus::{IntCounter, Registry};

use super::register;

#[derive(Clone, Debug)]
pub struct SpaceMetrics {
    pub raised: IntCounter,
    pub cleared: IntCounter,
}

impl SpaceMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let counter = |name: &str, help: &str| register(registry, IntCounter::new(name, help));
        Self {
            raised: counter("holdfast_nospace_alarms_raised_total", "NOSPACE alarms raised by this member."),
            cleared: counter("holdfast_nospace_alarms_cleared_total", "NOSPACE alarms ended by this member."),
        }
    }
}

//! Repairs of the state and the Raft log.

use prometheus::{IntCounter, Registry};

use super::register;

#[derive(Clone, Debug)]
pub struct RepairMetrics {
    pub states: IntCounter,
    pub entries: IntCounter,
    /// Of snapshots, rows and entries, also in attempts that failed.
    pub received_bytes: IntCounter,
}

impl RepairMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let counter = |name: &str, help: &str| register(registry, IntCounter::new(name, help));
        Self {
            states: counter("holdfast_repaired_states_total", "Damaged states that this member has replaced."),
            entries: counter("holdfast_repaired_entries_total", "Corrupt log entries restored from other members."),
            received_bytes: counter("holdfast_repair_received_bytes_total", "Bytes fetched from members for repairs."),
        }
    }

    pub(super) fn add(&self, other: &Self) {
        self.states.inc_by(other.states.get());
        self.entries.inc_by(other.entries.get());
        self.received_bytes.inc_by(other.received_bytes.get());
    }
}

/// For repairs at startup, before the node has a registry.
impl Default for RepairMetrics {
    fn default() -> Self {
        Self::register(&Registry::new())
    }
}

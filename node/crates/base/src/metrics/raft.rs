//! Replication counters.

use prometheus::{Histogram, HistogramOpts, IntCounter, Registry, exponential_buckets};

use super::register;

#[derive(Clone, Debug)]
pub struct ReplicationMetrics {
    pub leader_changes: IntCounter,
    /// Proposals that were rejected or whose outcome is unknown.
    pub proposals_failed: IntCounter,
    pub heartbeat_send_failures: IntCounter,
    /// Disk calls of the Raft log that took longer than an election timeout.
    pub fsync_stalls: IntCounter,
    pub read_indexes_failed: IntCounter,
    /// Commands per log entry.
    pub proposal_batch_size: Histogram,
    pub learner_promote_succeeded: IntCounter,
    pub learner_promote_failed: IntCounter,
}

impl ReplicationMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let counter = |name: &str, help: &str| register(registry, IntCounter::new(name, help));
        Self {
            leader_changes: counter("etcd_server_leader_changes_seen_total", "Leader changes seen by this member."),
            proposals_failed: counter("etcd_server_proposals_failed_total", "Failed proposals."),
            heartbeat_send_failures: counter(
                "etcd_server_heartbeat_send_failures_total",
                "Heartbeats without a timely answer.",
            ),
            fsync_stalls: counter(
                "holdfast_wal_fsync_stalls_total",
                "Raft log writes that took longer than an election timeout.",
            ),
            read_indexes_failed: counter(
                "etcd_server_read_indexes_failed_total",
                "Linearizable reads without a quorum.",
            ),
            proposal_batch_size: register(
                registry,
                exponential_buckets(1.0, 2.0, 11).and_then(|buckets| {
                    let help = "Commands in one log entry.";
                    Histogram::with_opts(HistogramOpts::new("holdfast_proposal_batch_size", help).buckets(buckets))
                }),
            ),
            learner_promote_succeeded: counter(
                "etcd_server_learner_promote_successes",
                "Learners promoted by this member.",
            ),
            learner_promote_failed: counter("etcd_server_learner_promote_failures", "Failed promotions of learners."),
        }
    }
}

//! Applied entries, reads and leases.

use prometheus::{
    Histogram, HistogramOpts, IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry, exponential_buckets,
};

use super::{AdmissionMetrics, ScrubMetrics, register};

#[derive(Clone, Debug)]
pub struct StateMetrics {
    pub puts: IntCounter,
    pub deletes: IntCounter,
    pub txns: IntCounter,
    pub ranges: IntCounter,
    pub cache_bypasses: IntCounter,
    pub out_of_order_reads: IntCounter,
    pub events: IntCounter,
    pub put_bytes: IntCounter,
    pub leases_granted: IntCounter,
    pub leases_revoked: IntCounter,
    pub leases_renewed: IntCounter,
    pub leases_expired: IntCounter,
    /// Entries whose application exceeded etcd's warning threshold.
    pub slow_applies: IntCounter,
    /// ReadIndex requests that had to be repeated.
    pub slow_read_indexes: IntCounter,
    pub apply: Histogram,
    /// Unix time of the last pass over the whole state that found no damage, in seconds.
    pub verified_at: IntGauge,
    pub scrub: ScrubMetrics,
    pub admission: AdmissionMetrics,
    /// Duration of client requests for the whole state, in seconds: defragmentation, hash, snapshot.
    pub defragmentation: Histogram,
    pub hashing: Histogram,
    pub snapshot: Histogram,
    pub health_successes: IntCounter,
    pub health_failures: IntCounter,
    /// Last result by probe and check: 1 for success.
    health_check: IntGaugeVec,
    health_checks: IntCounterVec,
}

impl StateMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let counter = |name: &str, help: &str| register(registry, IntCounter::new(name, help));
        let apply = exponential_buckets(0.0001, 2.0, 20).and_then(|buckets| {
            let help = "Duration of applying committed entries, in batches of up to 256.";
            Histogram::with_opts(HistogramOpts::new("etcd_server_apply_duration_seconds", help).buckets(buckets))
        });
        let seconds = |name: &str, help: &str, first: f64, count: usize| {
            let buckets = exponential_buckets(first, 2.0, count);
            register(
                registry,
                buckets.and_then(|buckets| Histogram::with_opts(HistogramOpts::new(name, help).buckets(buckets))),
            )
        };
        Self {
            defragmentation: seconds(
                "etcd_disk_backend_defrag_duration_seconds",
                "Duration of defragmentation.",
                0.1,
                13,
            ),
            hashing: seconds("etcd_mvcc_hash_duration_seconds", "Duration of hashing the whole history.", 0.01, 15),
            snapshot: seconds(
                "etcd_disk_backend_snapshot_duration_seconds",
                "Duration of sending a snapshot to a client.",
                0.01,
                17,
            ),
            puts: counter("etcd_mvcc_put_total", "Keys put, including transactions."),
            deletes: counter("etcd_mvcc_delete_total", "Keys deleted, including transactions and leases."),
            txns: counter("etcd_mvcc_txn_total", "Transactions applied."),
            ranges: counter("etcd_mvcc_range_total", "Ranges read by clients."),
            cache_bypasses: counter("holdfast_cache_bypasses_total", "Gets that bypassed the caches, as most miss."),
            out_of_order_reads: counter("holdfast_out_of_order_reads_total", "Reads older than a proxied response."),
            events: counter("etcd_debugging_mvcc_events_total", "Events published to watchers."),
            put_bytes: counter("etcd_debugging_mvcc_total_put_size_in_bytes", "Bytes of keys and values put."),
            leases_granted: counter("etcd_debugging_lease_granted_total", "Leases granted."),
            leases_revoked: counter("etcd_debugging_lease_revoked_total", "Leases revoked or expired."),
            leases_renewed: counter("etcd_debugging_lease_renewed_total", "Lease renewals by this leader."),
            leases_expired: counter("etcd_debugging_server_lease_expired_total", "Expired leases."),
            slow_applies: counter("etcd_server_slow_apply_total", "Batches that took longer than 100 ms to apply."),
            slow_read_indexes: counter("etcd_server_slow_read_indexes_total", "Retried read index requests."),
            apply: register(registry, apply),
            verified_at: register(
                registry,
                IntGauge::new(
                    "holdfast_state_verified_timestamp_seconds",
                    "Last time that all data of the state was verified; 0 if not since the start.",
                ),
            ),
            admission: AdmissionMetrics::register(registry),
            scrub: ScrubMetrics::register(registry),
            health_successes: counter("etcd_server_health_success", "Successful /health checks."),
            health_failures: counter("etcd_server_health_failures", "Failed /health checks."),
            health_check: register(
                registry,
                IntGaugeVec::new(
                    Opts::new("etcd_server_healthcheck", "Last result of each /livez and /readyz check."),
                    &["type", "name"],
                ),
            ),
            health_checks: register(
                registry,
                IntCounterVec::new(
                    Opts::new("etcd_server_healthchecks_total", "Executed /livez and /readyz checks."),
                    &["type", "name", "status"],
                ),
            ),
        }
    }

    /// Records the result of a `livez` or `readyz` check.
    pub fn record_health_check(&self, probe: &str, check: &str, is_ok: bool) {
        self.health_check.with_label_values(&[probe, check]).set(i64::from(is_ok));
        let status = if is_ok { "success" } else { "error" };
        self.health_checks.with_label_values(&[probe, check, status]).inc();
    }
}

//! All metrics of a node.
//!
//! ```text
//!   wal/, raft/, storage/ --- disk.*, raft.* ---\
//!   api/, gateway/        --- grpc.*, gateway.* > Metrics --- render() ---> admin/: GET /metrics
//!   admin/ (at a scrape)  --- GaugeValues ------/
//! ```
//!
//! - Lower layers get handles for counters and histograms, and do not depend on the Prometheus format.
//! - Values that can be read on demand (sizes, positions, the leader) are not counted: `admin/` collects them at each
//!   scrape as [`GaugeValues`].
//! - Names are etcd's where etcd has the metric, so that its dashboards and alerts work; all others are `holdfast_*`.
//! - Each node has its own registry. There is no static one, so two nodes in one process are counted separately.

mod admission;
mod agent;
mod archive;
mod connections;
mod disk;
mod gateway;
mod gauges;
mod grpc;
mod peer;
mod process;
mod raft;
#[cfg(test)]
mod reference;
mod repair;
mod role;
mod scrub;
mod space;
mod state;
mod tls;
mod traffic;

use prometheus::core::Collector;
use prometheus::proto::MetricFamily;
use prometheus::{Registry, TextEncoder};

pub use admission::{AdmissionMetrics, RejectionReason};
pub use agent::{AgentGauges, AgentMetrics};
pub use archive::ArchiveMetrics;
pub use connections::{ConnectionMetrics, PortMetrics};
pub use disk::DiskMetrics;
pub use gateway::GatewayMetrics;
pub use gauges::GaugeValues;
pub use grpc::{GrpcMetrics, MethodMetrics, RpcKind, status_name};
pub use peer::{OnePeerMetrics, PeerMetrics};
pub use process::{ProcessUsage, memory_limit_bytes, process_read_bytes};
pub use raft::ReplicationMetrics;
pub use repair::RepairMetrics;
pub use role::{MigrationMetrics, RoleMetrics};
pub use scrub::ScrubMetrics;
pub use space::SpaceMetrics;
pub use state::StateMetrics;
pub use tls::TlsMetrics;
pub use traffic::{SERVER_ERROR_CODES, TrafficMeter, TrafficTotals};

use gauges::NodeGauges;

/// Constant labels of a node.
#[derive(Clone, Debug, Default)]
pub struct NodeLabels {
    /// In hexadecimal, like etcd's `server_id`.
    pub member_id: String,
    pub cluster_id: String,
    pub zone: String,
    /// The etcd version whose API is implemented.
    pub etcd_version: &'static str,
    pub holdfast_version: &'static str,
}

/// Metrics that count before the member has an identity, and so a registry: it may wait for others.
#[derive(Clone, Debug, Default)]
pub struct EarlyMetrics {
    pub connections: ConnectionMetrics,
    pub tls: TlsMetrics,
    pub repair: RepairMetrics,
}

/// All metrics of one node. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Metrics {
    registry: Registry,
    pub grpc: GrpcMetrics,
    pub gateway: GatewayMetrics,
    pub disk: DiskMetrics,
    pub raft: ReplicationMetrics,
    pub repair: RepairMetrics,
    pub role: RoleMetrics,
    pub migration: MigrationMetrics,
    pub space: SpaceMetrics,
    pub state: StateMetrics,
    pub peers: PeerMetrics,
    pub tls: TlsMetrics,
    node_gauges: NodeGauges,
}

impl Metrics {
    pub fn new(identity: &NodeLabels) -> Self {
        let registry = Registry::new();
        Self {
            grpc: GrpcMetrics::register(&registry),
            gateway: GatewayMetrics::register(&registry),
            repair: RepairMetrics::register(&registry),
            disk: DiskMetrics::register(&registry),
            raft: ReplicationMetrics::register(&registry),
            role: RoleMetrics::register(&registry),
            migration: MigrationMetrics::register(&registry),
            space: SpaceMetrics::register(&registry),
            state: StateMetrics::register(&registry),
            peers: PeerMetrics::register(&registry),
            tls: TlsMetrics::default(),
            node_gauges: NodeGauges::register(&registry, identity),
            registry,
        }
    }

    /// Call it once, if the member archives.
    pub fn add_archive(&self) -> ArchiveMetrics {
        ArchiveMetrics::register(&self.registry)
    }

    pub fn add_early(&mut self, early: &EarlyMetrics) {
        self.tls = early.tls.clone();
        early.connections.register_in(&self.registry);
        early.tls.register_in(&self.registry);
        self.repair.add(&early.repair);
    }

    /// Sets the gauges for this scrape.
    pub fn set_gauges(&self, gauge_values: &GaugeValues) {
        self.node_gauges.set(gauge_values);
    }

    /// Prometheus' text format, version 0.0.4.
    pub fn render(&self) -> Result<String, prometheus::Error> {
        render(self.registry.gather())
    }
}

/// With the metrics of the process.
fn render(families: Vec<MetricFamily>) -> Result<String, prometheus::Error> {
    let mut text = TextEncoder::new().encode_to_string(&families)?;
    process::append(&mut text);
    Ok(text)
}

fn register<C: Collector + Clone + 'static>(registry: &Registry, made: prometheus::Result<C>) -> C {
    let metric = made.expect("names, labels and buckets in this folder are constants that Prometheus takes");
    #[cfg(test)]
    reference::record(&metric);
    registry.register(Box::new(metric.clone())).expect("this folder names each metric once");
    metric
}

#[cfg(test)]
mod tests {
    use super::*;

    fn metrics() -> Metrics {
        Metrics::new(&NodeLabels {
            member_id: "b71f75320dc06a6c".to_owned(),
            cluster_id: "cdf818194e3a8c32".to_owned(),
            zone: "a".to_owned(),
            etcd_version: "3.7.4",
            holdfast_version: "0.1.0",
        })
    }

    #[test]
    fn etcd_metrics_exist_from_the_start() {
        let metrics = metrics();
        let values = GaugeValues { has_leader: true, state: "ok", log_lines_lost: 3, ..GaugeValues::default() };
        metrics.set_gauges(&values);
        metrics.set_gauges(&values);
        let text = metrics.render().unwrap();
        for line in [
            "etcd_server_has_leader 1",
            "etcd_server_is_leader 0",
            "etcd_server_leader_changes_seen_total 0",
            "etcd_server_proposals_failed_total 0",
            "etcd_server_proposals_pending 0",
            "etcd_server_id{server_id=\"b71f75320dc06a6c\"} 1",
            "etcd_server_version{server_version=\"3.7.4\"} 1",
            "etcd_cluster_version{cluster_version=\"3.7\"} 1",
            "etcd_disk_wal_fsync_duration_seconds_count 0",
            "etcd_disk_backend_commit_duration_seconds_count 0",
            "etcd_mvcc_db_total_size_in_bytes 0",
            "etcd_network_client_grpc_received_bytes_total 0",
            "# TYPE holdfast_log_lines_lost_total counter",
            "holdfast_log_lines_lost_total 3",
            "holdfast_node_state{state=\"ok\"} 1",
            "holdfast_node_state{state=\"log-corrupt\"} 0",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} is missing in\n{text}");
        }
    }

    /// The metrics used by etcd's own alerts and dashboard.
    const NAMES_OF_ETCD: [&str; 66] = [
        "etcd_cluster_version",
        "etcd_debugging_lease_granted_total",
        "etcd_debugging_lease_renewed_total",
        "etcd_debugging_lease_revoked_total",
        "etcd_debugging_mvcc_compact_revision",
        "etcd_debugging_mvcc_current_revision",
        "etcd_debugging_mvcc_events_total",
        "etcd_debugging_mvcc_keys_total",
        "etcd_debugging_mvcc_pending_events_total",
        "etcd_debugging_mvcc_slow_watcher_total",
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "etcd_debugging_mvcc_watch_stream_total",
        "etcd_debugging_mvcc_watcher_total",
        "etcd_debugging_server_lease_expired_total",
        "etcd_disk_backend_commit_duration_seconds_bucket",
        "etcd_disk_backend_commit_duration_seconds_count",
        "etcd_disk_wal_fsync_duration_seconds_bucket",
        "etcd_disk_wal_fsync_duration_seconds_sum",
        "etcd_disk_wal_write_bytes_total",
        "etcd_mvcc_db_total_size_in_bytes",
        "etcd_mvcc_db_total_size_in_use_in_bytes",
        "etcd_mvcc_delete_total",
        "etcd_mvcc_put_total",
        "etcd_mvcc_range_total",
        "etcd_mvcc_txn_total",
        "etcd_network_client_grpc_received_bytes_total",
        "etcd_network_client_grpc_sent_bytes_total",
        "etcd_network_known_peers",
        "etcd_network_peer_received_bytes_total",
        "etcd_network_peer_round_trip_time_seconds_bucket",
        "etcd_network_peer_sent_bytes_total",
        "etcd_network_peer_sent_failures_total",
        "etcd_server_apply_duration_seconds_bucket",
        "etcd_server_has_leader",
        "etcd_server_health_failures",
        "etcd_server_health_success",
        "etcd_server_heartbeat_send_failures_total",
        "etcd_server_id",
        "etcd_server_is_leader",
        "etcd_server_is_learner",
        "etcd_server_leader_changes_seen_total",
        "etcd_server_learner_promote_failures",
        "etcd_server_learner_promote_successes",
        "etcd_server_proposals_applied_total",
        "etcd_server_proposals_committed_total",
        "etcd_server_proposals_failed_total",
        "etcd_server_proposals_pending",
        "etcd_server_quota_backend_bytes",
        "etcd_server_read_indexes_failed_total",
        "etcd_server_slow_apply_total",
        "etcd_server_slow_read_indexes_total",
        "etcd_server_version",
        "grpc_server_handled_total",
        "grpc_server_handling_seconds_bucket",
        "grpc_server_msg_received_total",
        "grpc_server_msg_sent_total",
        "grpc_server_started_total",
        "os_fd_limit",
        "os_fd_used",
        "process_cpu_seconds_total",
        "process_max_fds",
        "process_open_fds",
        "process_resident_memory_bytes",
        "process_start_time_seconds",
        "process_virtual_memory_bytes",
        "etcd_server_health_state",
    ];

    #[test]
    #[cfg(target_os = "linux")]
    fn metrics_of_etcd_alerts_and_dashboards_exist() {
        let metrics = metrics();
        // Labelled metrics appear only once used: here for a method and a member.
        metrics.grpc.method(RpcKind::Unary, "etcdserverpb.KV", "Put").start();
        metrics.peers.to("b").sent_bytes.inc();
        metrics.peers.received("b", 1);
        let text = metrics.render().unwrap();
        for name in NAMES_OF_ETCD {
            let is_shown =
                text.lines().any(|line| line.starts_with(name) && line[name.len()..].starts_with([' ', '{']));
            assert!(is_shown, "{name} is missing in\n{text}");
        }
    }

    #[test]
    fn nodes_in_one_process_have_separate_metrics() {
        let (one, other) = (metrics(), metrics());
        one.raft.leader_changes.inc();
        assert!(one.render().unwrap().contains("etcd_server_leader_changes_seen_total 1"));
        assert!(other.render().unwrap().contains("etcd_server_leader_changes_seen_total 0"));
    }
}

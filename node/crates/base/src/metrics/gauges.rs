//! Gauges that are read at each scrape.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use prometheus::{IntCounter, IntGauge, IntGaugeVec, Opts, Registry};

use super::{NodeLabels, register};
use crate::memory::MemoryBudget;
use crate::types::Condition;

/// The values of all gauges at one moment.
#[derive(Clone, Debug, Default)]
pub struct GaugeValues {
    pub has_leader: bool,
    pub is_leader: bool,
    pub is_learner: bool,
    /// A [`Condition::state_name`].
    pub state: &'static str,
    pub term: u64,
    pub last_log_index: u64,
    pub committed_index: u64,
    pub applied_index: u64,
    pub snapshot_index: u64,
    pub purged_index: u64,
    pub missing_entries: u64,
    /// Commands waiting to be proposed.
    pub proposals_waiting: u64,
    pub wal_bytes: u64,
    /// Corrupt entries of the Raft log.
    pub wal_corrupt_entries: u64,
    pub members: u64,
    pub voters: u64,
    /// Zones whose loss would leave no quorum.
    pub quorum_critical_zones: u64,
    pub db_bytes: u64,
    pub db_live_bytes: u64,
    pub quota_bytes: u64,
    pub revision: i64,
    pub compact_revision: i64,
    pub gc_backlog: i64,
    pub watch_streams: u64,
    pub watchers: u64,
    pub slow_watchers: u64,
    pub pending_events: u64,
    pub keys: u64,
    pub leases: u64,
    /// Lines that could not be written to this process' log.
    pub log_lines_lost: u64,
    /// Free space of this member's fullest file system.
    pub disk_free_bytes: u64,
    /// Additional bytes that must be free there until the member has enough.
    pub disk_missing_bytes: u64,
    pub disk_pinned_bytes: u64,
    pub memory: MemoryBudget,
}

type ReadValue = fn(&GaugeValues) -> i64;

#[derive(Clone, Debug)]
struct GaugeReader {
    gauge: IntGauge,
    read: ReadValue,
}

#[derive(Clone, Debug)]
pub(super) struct NodeGauges {
    gauges: Vec<GaugeReader>,
    states: IntGaugeVec,
    memory_used: IntGaugeVec,
    memory_max: IntGaugeVec,
    log_lines_lost: IntCounter,
    /// The value of this counter, which several scrapes may raise at once.
    log_lines_counted: Arc<AtomicU64>,
}

fn number(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

/// Name, help text, and how to read the value.
type Row = (&'static str, &'static str, ReadValue);

const ROWS: [Row; 34] = [
    ("etcd_server_has_leader", "Whether this member has a leader.", |f| i64::from(f.has_leader)),
    ("etcd_server_is_leader", "Whether this member is the leader.", |f| i64::from(f.is_leader)),
    ("etcd_server_is_learner", "Whether this member is a learner.", |f| i64::from(f.is_learner)),
    ("etcd_server_proposals_committed_total", "Index of the last committed entry.", |f| number(f.committed_index)),
    ("etcd_server_proposals_applied_total", "Index of the last applied entry.", |f| number(f.applied_index)),
    ("etcd_server_proposals_pending", "Commands waiting to be proposed.", |f| number(f.proposals_waiting)),
    ("etcd_server_quota_backend_bytes", "Size at which growing writes are rejected.", |f| number(f.quota_bytes)),
    ("etcd_mvcc_db_total_size_in_bytes", "Bytes of the state on this member.", |f| number(f.db_bytes)),
    ("etcd_mvcc_db_total_size_in_use_in_bytes", "Bytes of the state in use.", |f| number(f.db_live_bytes)),
    ("etcd_debugging_mvcc_current_revision", "The newest revision.", |f| f.revision),
    ("etcd_debugging_mvcc_compact_revision", "The revision of the last compaction.", |f| f.compact_revision),
    ("etcd_debugging_mvcc_watch_stream_total", "Open watch streams.", |f| number(f.watch_streams)),
    ("etcd_debugging_mvcc_watcher_total", "Watchers.", |f| number(f.watchers)),
    ("etcd_debugging_mvcc_slow_watcher_total", "Watchers that read history.", |f| number(f.slow_watchers)),
    ("etcd_debugging_mvcc_pending_events_total", "Events queued for watchers.", |f| number(f.pending_events)),
    ("etcd_debugging_mvcc_keys_total", "Keys; 0 while those of a new state are counted.", |f| number(f.keys)),
    ("holdfast_leases", "Number of leases.", |f| number(f.leases)),
    ("holdfast_raft_term", "The current term.", |f| number(f.term)),
    ("holdfast_raft_last_log_index", "Index of the last log entry.", |f| number(f.last_log_index)),
    ("holdfast_raft_snapshot_index", "Index of the last entry in the newest checkpoint.", |f| number(f.snapshot_index)),
    ("holdfast_raft_purged_index", "Index of the last purged log entry.", |f| number(f.purged_index)),
    ("holdfast_raft_missing_entries", "Entries that a lagging log lacks.", |f| number(f.missing_entries)),
    ("holdfast_wal_size_bytes", "Size of the segment files of the Raft log.", |f| number(f.wal_bytes)),
    ("holdfast_wal_corrupt_entries", "Corrupt entries of the Raft log.", |f| number(f.wal_corrupt_entries)),
    ("holdfast_disk_free_bytes", "Free bytes of the fuller file system of data and log directory.", |f| {
        number(f.disk_free_bytes)
    }),
    ("holdfast_disk_missing_bytes", "Bytes to free there until this member has enough space.", |f| {
        number(f.disk_missing_bytes)
    }),
    ("holdfast_mvcc_gc_backlog_revisions", "Compacted revisions that GC has not deleted yet.", |f| f.gc_backlog),
    ("holdfast_disk_pinned_bytes", "Bytes of deleted files that running backups and snapshot transfers keep.", |f| {
        number(f.disk_pinned_bytes)
    }),
    ("holdfast_memory_limit_bytes", "Memory of this member, for all shares and the reserve.", |f| {
        number(f.memory.limit_bytes() as u64)
    }),
    ("holdfast_members", "Members of the cluster.", |f| number(f.members)),
    ("holdfast_voters", "Members with a vote.", |f| number(f.voters)),
    ("holdfast_quorum_critical_zones", "Zones with at least half of the voters, up or down.", |f| {
        number(f.quorum_critical_zones)
    }),
    ("etcd_network_known_peers", "Other members of the cluster.", |f| number(f.members.saturating_sub(1))),
    ("etcd_server_health_state", "1 while the state of this member is ok.", |f| i64::from(f.state == "ok")),
];

impl NodeGauges {
    pub fn register(registry: &Registry, identity: &NodeLabels) -> Self {
        let shown = |(name, help, read): &Row| GaugeReader {
            gauge: register(registry, IntGauge::new(*name, *help)),
            read: *read,
        };
        let numbers = ROWS.iter().map(shown).collect();
        let labelled = |name: &str, help: &str, label: &str, value: &str| {
            register(registry, IntGaugeVec::new(Opts::new(name, help), &[label])).with_label_values(&[value]).set(1);
        };
        let cluster_version: Vec<&str> = identity.etcd_version.splitn(3, '.').take(2).collect();
        labelled("etcd_server_id", "ID of this member.", "server_id", &identity.member_id);
        labelled("etcd_server_version", "etcd API version of this member.", "server_version", identity.etcd_version);
        labelled(
            "etcd_cluster_version",
            "etcd API version of the cluster.",
            "cluster_version",
            &cluster_version.join("."),
        );
        labelled("holdfast_cluster", "This member's cluster.", "cluster_id", &identity.cluster_id);
        labelled("holdfast_version", "This member's version.", "version", identity.holdfast_version);
        labelled("holdfast_zone", "This member's availability zone.", "zone", &identity.zone);
        let help = "1 for the current state of this member.";
        let states = register(registry, IntGaugeVec::new(Opts::new("holdfast_node_state", help), &["state"]));
        let help = "Log lines that could not be written.";
        let log_lines_lost = register(registry, IntCounter::new("holdfast_log_lines_lost_total", help));
        let by_share = |name: &str, help: &str| register(registry, IntGaugeVec::new(Opts::new(name, help), &["share"]));
        let memory_used = by_share("holdfast_memory_used_bytes", "Estimated use of a share of the memory.");
        let memory_max = by_share("holdfast_memory_max_bytes", "Size of a share of the memory.");
        Self { gauges: numbers, states, memory_used, memory_max, log_lines_lost, log_lines_counted: Arc::default() }
    }

    pub fn set(&self, gauge_values: &GaugeValues) {
        for shown in &self.gauges {
            shown.gauge.set((shown.read)(gauge_values));
        }
        let counted = self.log_lines_counted.fetch_max(gauge_values.log_lines_lost, Ordering::Relaxed);
        self.log_lines_lost.inc_by(gauge_values.log_lines_lost.saturating_sub(counted));
        for (share, memory) in gauge_values.memory.shares() {
            self.memory_used.with_label_values(&[share.name()]).set(number(memory.used_bytes() as u64));
            self.memory_max.with_label_values(&[share.name()]).set(number(memory.bytes_max() as u64));
        }
        for state in Condition::all().map(Condition::state_name) {
            self.states.with_label_values(&[state]).set(i64::from(state == gauge_values.state));
        }
    }
}

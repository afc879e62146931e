//! The shape and the settings of a simulated cluster.

use std::collections::BTreeMap;

use holdfast_base::types::{FeatureLevel, MemberRole, ScrubLimits};
use holdfast_node::archive::ArchiveSettings;
use holdfast_node::member::Placement;
use holdfast_node::raft::LogSizeLimits;
use holdfast_store::wal::WalOptions;

use super::Region;
use super::object_store::ObjectStores;
use crate::nemesis::ClusterSpec;
use crate::testbed::NodeIndex;

pub const LOG_SLOTS: u32 = 128;
/// Entries kept after a snapshot.
const CATCH_UP_ENTRIES: u64 = 20;

/// Limits are small, so that segments roll over and snapshots are made within seconds.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    pub region: Region,
    /// Indexed by node.
    pub zones: Vec<String>,
    /// The nodes have `--join` in place of etcd's flags, and wait for `init`.
    pub joins: bool,
    pub snapshot_entries: u64,
    pub catch_up_entries_max: u64,
    pub log: WalOptions,
    pub log_size: LogSizeLimits,
    /// Nodes that represent another version.
    pub feature_levels: BTreeMap<NodeIndex, FeatureLevel>,
    /// Of nodes that are no ordinary data members.
    pub roles: BTreeMap<NodeIndex, MemberRole>,
    pub placement: Placement,
    /// By default so frequent that the log is never quiet.
    pub scrub: ScrubLimits,
    pub archive: Option<ArchiveSettings>,
    /// Shared by all nodes.
    pub object_stores: ObjectStores,
    /// Of every node's wall clock.
    pub wall_offset_ms: i64,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            region: Region::default(),
            zones: ["a", "b", "c"].map(str::to_owned).to_vec(),
            joins: false,
            snapshot_entries: 100,
            catch_up_entries_max: CATCH_UP_ENTRIES,
            log: WalOptions { slots: LOG_SLOTS, data_bytes: 16 * 1024, ..WalOptions::default() },
            log_size: LogSizeLimits::default(),
            feature_levels: BTreeMap::new(),
            roles: BTreeMap::new(),
            placement: Placement::default(),
            scrub: super::limits::limits().scrub,
            archive: None,
            object_stores: ObjectStores::default(),
            wall_offset_ms: 0,
        }
    }
}

impl From<&ClusterSpec> for ClusterOptions {
    fn from(spec: &ClusterSpec) -> Self {
        Self {
            zones: spec.zones.clone(),
            snapshot_entries: spec.snapshot_entries,
            log: WalOptions { slots: LOG_SLOTS, data_bytes: spec.segment_bytes, ..WalOptions::default() },
            // With large segments, the size of the log limits it before the number of its entries.
            log_size: LogSizeLimits { target_bytes: 96 * 1024, bytes_max: 192 * 1024 },
            ..Self::default()
        }
    }
}

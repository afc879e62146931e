//! The shape and the settings of a simulated cluster.

use std::collections::BTreeMap;

use holdfast_node::ops::{ArchiveSettings, Placement};
use holdfast_node::types::{FeatureLevel, MemberRole};
use holdfast_node::wal::WalOptions;

use super::object_store::FaultyObjectStore;
use crate::nemesis::ClusterSpec;
use crate::testbed::NodeIndex;

pub(super) const LOG_SLOTS: u32 = 128;

/// Limits are small, so that segments roll over and snapshots are made within seconds.
#[derive(Clone, Debug)]
pub struct ClusterOptions {
    /// Indexed by node.
    pub zones: Vec<String>,
    pub snapshot_entries: u64,
    pub log: WalOptions,
    /// Nodes that represent another version.
    pub feature_levels: BTreeMap<NodeIndex, FeatureLevel>,
    /// Of nodes that are no ordinary data members.
    pub roles: BTreeMap<NodeIndex, MemberRole>,
    pub placement: Placement,
    pub archive: Option<ArchiveSettings>,
    /// Shared by all nodes.
    pub object_store: FaultyObjectStore,
}

impl Default for ClusterOptions {
    fn default() -> Self {
        Self {
            zones: ["a", "b", "c"].map(str::to_owned).to_vec(),
            snapshot_entries: 100,
            log: WalOptions { slots: LOG_SLOTS, data_bytes: 16 * 1024, ..WalOptions::default() },
            feature_levels: BTreeMap::new(),
            roles: BTreeMap::new(),
            placement: Placement::default(),
            archive: None,
            object_store: FaultyObjectStore::default(),
        }
    }
}

impl From<&ClusterSpec> for ClusterOptions {
    fn from(spec: &ClusterSpec) -> Self {
        Self {
            zones: spec.zones.clone(),
            snapshot_entries: spec.snapshot_entries,
            log: WalOptions { slots: LOG_SLOTS, data_bytes: spec.segment_bytes, ..WalOptions::default() },
            ..Self::default()
        }
    }
}

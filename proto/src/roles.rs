//! What a [`ReplicationStatus`] means, for clients.

use std::fmt;

use crate::v1::replication_status::Role;
use crate::v1::{MigrationPhase, ReplicatedCluster, ReplicationStatus, SwitchedOff, TopologyResponse};

/// `east (1a2b3c)`. Clusters may have the same name.
pub fn cluster_text(cluster: Option<&ReplicatedCluster>) -> String {
    cluster.map_or_else(|| "(unknown)".to_owned(), ToString::to_string)
}

/// Its name and id. Clusters may have the same name.
impl fmt::Display for ReplicatedCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.name.is_empty() { write!(f, "{:x}", self.id) } else { write!(f, "{} ({:x})", self.name, self.id) }
    }
}

impl ReplicationStatus {
    /// Whether `other` is the responding cluster.
    pub fn is_from(&self, other: Option<&ReplicatedCluster>) -> bool {
        self.cluster.as_ref().zip(other).is_some_and(|(own, other)| own.timeline == other.timeline)
    }

    /// Whether the responding cluster was the primary, and waits for the promotion of its successor.
    pub fn is_demoted(&self) -> bool {
        self.role() == Role::Secondary && self.successor.is_some() && self.is_from(self.primary.as_ref())
    }

    /// Whether it is a secondary of a primary that accepts writes, as far as it knows.
    pub fn is_following(&self) -> bool {
        self.role() == Role::Secondary && self.successor.is_none()
    }

    /// The role and the cluster that it refers to: `secondary of east (1a2b3c)`.
    pub fn role_text(&self) -> String {
        let [primary, successor] = [&self.primary, &self.successor].map(|cluster| cluster_text(cluster.as_ref()));
        match self.role() {
            Role::Primary => "primary".to_owned(),
            Role::Superseded => format!("superseded by {primary}"),
            Role::Secondary if self.is_demoted() => format!("demoted in favor of {successor}"),
            Role::Secondary if self.is_following() => format!("secondary of {primary}"),
            Role::Secondary => format!("secondary of {primary}, which is demoted in favor of {successor}"),
        }
    }
}

impl TopologyResponse {
    /// Whether the cluster is a primary. `availability` is only about its own log.
    pub fn is_from_primary(&self) -> bool {
        self.replication.as_ref().is_none_or(|replication| replication.role() == Role::Primary)
    }

    /// Whether a switch rejects the writes to all keys.
    pub fn are_writes_switched_off(&self) -> bool {
        matches!(self.switched_off(), SwitchedOff::AllWrites | SwitchedOff::AllWritesAndReads)
    }

    /// Whether a migration keeps the cluster from serving even serializable reads.
    pub fn hides_keys(&self) -> bool {
        matches!(self.migration_phase(), MigrationPhase::Copying | MigrationPhase::Aborted | MigrationPhase::Failed)
    }

    /// Whether a migration keeps it from serving writes and linearizable reads.
    pub fn is_blocked_by_migration(&self) -> bool {
        self.hides_keys() || self.is_migration_stalled && self.migration_phase().is_following()
    }
}

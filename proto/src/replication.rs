//! What the row of a cluster's role means, with the state of its migration.

use std::fmt;

use bytes::Bytes;

use crate::log::{Epoch, FollowProgress, Following, Migration, Replication, Seeding, SourcePosition};
use crate::peer::ClusterReplacement;
use crate::v1::{Fork, MigrationPhase, ReplicatedCluster};

impl Replication {
    pub fn is_primary(&self) -> bool {
        self.following.is_none()
    }

    pub fn epoch_number(&self) -> u64 {
        self.epoch.as_ref().map_or(0, |epoch| epoch.number)
    }

    /// Of this epoch. `None` on a primary in epoch 0.
    pub fn primary(&self) -> Option<&ReplicatedCluster> {
        self.epoch.as_ref()?.primary.as_ref()
    }

    pub fn position(&self) -> Option<&SourcePosition> {
        self.following.as_ref()?.position.as_ref()
    }

    /// 0 on a primary.
    pub fn index(&self) -> u64 {
        self.position().map_or(0, |position| position.index)
    }

    pub fn successor(&self) -> Option<&ReplicatedCluster> {
        self.following.as_ref()?.successor.as_ref()
    }

    pub fn superseded_by(&self) -> Option<&Epoch> {
        self.following.as_ref()?.superseded_by.as_ref()
    }

    pub fn seeding(&self) -> Option<&Seeding> {
        self.following.as_ref()?.seeding.as_ref()
    }

    /// The last report of a secondary about its source.
    pub fn progress(&self) -> Option<&FollowProgress> {
        self.following.as_ref()?.progress.as_ref()
    }

    pub fn delay_ms(&self) -> u64 {
        self.following.as_ref().map_or(0, |following| following.delay_ms)
    }

    pub fn has_declined(&self) -> bool {
        self.declined_epochs > self.epoch_number()
    }

    pub fn fork(&self) -> Option<&Fork> {
        self.epoch.as_ref()?.fork.as_ref()
    }

    /// The revision after the last forced promotion that this cluster has applied or is superseded by; 0 without one.
    /// These revisions come from clocks, so of two forced promotions the later one counts.
    pub fn last_jump(&self) -> i64 {
        self.superseded_by().or(self.epoch.as_ref()).and_then(|it| it.fork.as_ref()).map_or(0, |it| it.first_revision)
    }

    /// Whether `next` begins with the state that this secondary has at the entry `index` of its primary.
    pub fn leads_to(&self, next: &Epoch, index: u64) -> bool {
        next.number.checked_sub(1) == Some(self.epoch_number())
            && self.primary().is_some_and(|primary| primary.timeline == next.previous_timeline)
            && next.previous_index == index
    }

    pub fn migration_phase(&self) -> MigrationPhase {
        self.migration.as_ref().map_or(MigrationPhase::None, Migration::phase)
    }

    /// Whether a migration has begun, and has not made this cluster the one that decides.
    pub fn is_migrating(&self) -> bool {
        !matches!(self.migration_phase(), MigrationPhase::None | MigrationPhase::Moved | MigrationPhase::Finished)
    }

    /// Whether the cluster executes the writes of clients.
    pub fn decides(&self) -> bool {
        self.is_primary() && !self.is_migrating()
    }

    /// Whether it passes them to the source of its migration.
    pub fn forwards(&self) -> bool {
        self.is_primary() && self.migration_phase().is_following()
    }

    /// Whether it passes renewals to the source. Also during a second copy, which may take longer than a TTL.
    pub fn forwards_renewals(&self) -> bool {
        let has_followed = |it: &Migration| it.progress.as_ref().is_some_and(|it| it.complete_unix_ms > 0);
        let is_copying = self.is_primary() && self.migration_phase() == MigrationPhase::Copying;
        self.forwards() || is_copying && self.migration.as_ref().is_some_and(has_followed)
    }

    /// Whether its keys are no state that a client may see, because it imports a base or a snapshot.
    pub fn is_importing(&self) -> bool {
        self.seeding().is_some() || self.migration.as_ref().is_some_and(|migration| migration.copy.is_some())
    }

    /// Whether it does not even serve serializable reads.
    pub fn hides_keys(&self) -> bool {
        self.is_importing() || matches!(self.migration_phase(), MigrationPhase::Aborted | MigrationPhase::Failed)
    }
}

impl Migration {
    /// Empty if all keys move.
    pub fn prefix(&self) -> Bytes {
        self.source.as_ref().map(|source| source.prefix.clone()).unwrap_or_default()
    }

    /// For a request with keys that do not move.
    pub fn describe_other_keys(&self) -> String {
        let urls = self.source.as_ref().map(|source| source.endpoints.join(",")).unwrap_or_default();
        let (prefix, id) = (self.prefix(), self.source_cluster_id);
        format!("keys outside the prefix \"{}\" are not here; use cluster {id:x} at {urls}", prefix.escape_ascii())
    }

    pub fn has_login(&self) -> bool {
        self.login_generation != 0
    }

    /// Whether a fence is that of an earlier attempt of this migration. Holds for ever once it does.
    pub fn has_undone(&self, fence_id: u64) -> bool {
        let has_moved = matches!(self.phase(), MigrationPhase::Moved | MigrationPhase::Finished);
        fence_id >> 32 == self.generation >> 32
            && fence_id < self.generation
            && !(has_moved && fence_id == self.fence_id)
    }
}

impl Epoch {
    /// The one that a cluster has from its creation.
    pub fn first(primary: ReplicatedCluster) -> Self {
        Self { origin: primary.timeline.clone(), primary: Some(primary), ..Self::default() }
    }

    /// The revision after its promotion if that was forced, otherwise 0.
    pub fn jump(&self) -> i64 {
        self.fork.as_ref().filter(|_| self.is_forced).map_or(0, |fork| fork.first_revision)
    }
}

impl Following {
    pub fn at(position: SourcePosition) -> Self {
        Self { position: Some(position), ..Self::default() }
    }
}

impl ClusterReplacement {
    /// Whether the cluster with this history must stop. 0 is the id of a history that is not known yet.
    pub fn replaces(&self, history_id: u64) -> bool {
        history_id != 0 && self.replaced_history_ids.contains(&history_id)
    }

    /// The same for a member, which may have its cluster's id, but no history yet.
    pub fn stops(&self, cluster_id: u64, history_id: u64) -> bool {
        self.replaces(history_id) || (history_id == 0 && self.is_recovery() && self.replaced_cluster_id == cluster_id)
    }

    /// Whether the old members join the new cluster.
    pub fn is_recovery(&self) -> bool {
        self.recovered_unix_ms != 0
    }

    /// Of two recoveries of one cluster that knew nothing of each other, the later one wins: its operator has declared
    /// the other's members stopped, and its revisions are higher.
    pub fn outranks(&self, rival: &Self) -> bool {
        rival.is_recovery()
            && (self.recovered_unix_ms, self.cluster_id) > (rival.recovered_unix_ms, rival.cluster_id)
            && rival.replaced_history_ids.iter().any(|id| self.replaces(*id))
    }
}

/// The name and id of the restored cluster.
impl fmt::Display for ClusterReplacement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.cluster_name.escape_debug().to_string();
        ReplicatedCluster { id: self.cluster_id, name, ..ReplicatedCluster::default() }.fmt(f)
    }
}

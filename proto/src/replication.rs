//! What the row of a cluster's role means.

use std::fmt;

use crate::log::{Epoch, FollowProgress, Following, Replication, Seeding, SourcePosition};
use crate::peer::ClusterReplacement;
use crate::v1::{Fork, ReplicatedCluster};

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

/// Its name and id. Clusters may have the same name.
impl fmt::Display for ReplicatedCluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.name.is_empty() { write!(f, "{:x}", self.id) } else { write!(f, "{} ({:x})", self.name, self.id) }
    }
}

impl ClusterReplacement {
    /// Whether the cluster with this history must stop. 0 is the id of a history that is not known yet.
    pub fn replaces(&self, history_id: u64) -> bool {
        history_id != 0 && self.replaced_history_ids.contains(&history_id)
    }
}

/// The name and id of the restored cluster.
impl fmt::Display for ClusterReplacement {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = self.cluster_name.escape_debug().to_string();
        ReplicatedCluster { id: self.cluster_id, name, ..ReplicatedCluster::default() }.fmt(f)
    }
}

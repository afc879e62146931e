//! What the state of a migration means.

use std::fmt;

use bytes::Bytes;

use crate::log::{Migration, Replication};
use crate::v1::{MigrationPhase, SourceLogin};

/// Whether the member ID in an alarm CORRUPT is that of a cut-over, which ends in a small number. One in 65,536 real
/// members has such an ID too.
pub fn is_fence_id(id: u64) -> bool {
    id >> 32 != 0 && id & 0xffff_0000 == 0
}

/// Whether a member of etcd with this version still checks the role root under an alarm. Earlier ones let any client
/// change users, or turn off authentication, until they restart.
pub fn authorizes_while_fenced(version: &str) -> bool {
    is_version_at_least(version, &[3, 5, 36])
}

/// For a version as etcd reports it. A part that is no number counts as 0.
pub fn is_version_at_least(version: &str, oldest: &[u32]) -> bool {
    version.split('.').map(|number| number.parse::<u32>().unwrap_or(0)).ge(oldest.iter().copied())
}

impl Replication {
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

impl MigrationPhase {
    /// Whether clients may use the cluster, while the source decides.
    pub fn is_following(self) -> bool {
        matches!(self, Self::Following | Self::CuttingOver)
    }

    /// As in metrics: `cutting_over`.
    pub fn name(self) -> String {
        self.as_str_name().trim_start_matches("MIGRATION_PHASE_").to_lowercase()
    }
}

impl SourceLogin {
    /// Whether it must stay out of the log and the state.
    pub fn has_secret(&self) -> bool {
        !self.password.is_empty() || !self.private_key.is_empty()
    }
}

impl fmt::Debug for SourceLogin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SourceLogin").field("user", &self.user).finish_non_exhaustive()
    }
}

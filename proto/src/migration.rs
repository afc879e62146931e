//! What the messages and the source of a migration mean, for the server and its clients.

use std::fmt;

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

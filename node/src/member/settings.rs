//! Settings of the components.

use std::path::PathBuf;
use std::time::Duration;

use holdfast_base::types::Limits;
use holdfast_proto::peer::SharedSetting;

use crate::raft::Timing;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AutoCompaction {
    Off,
    /// Keeps history younger than this.
    Periodic {
        keep_ms: u64,
    },
    /// Keeps this many revisions.
    Revisions {
        keep: i64,
    },
    /// Keeps history for as long as it fits into a share of the quota. The default without an archive.
    WhileItFits,
    /// Keeps an hour, because the archive has the rest. The history that a migration has brought is in no archive, so
    /// such a cluster keeps it while it fits. The default with an archive.
    BesideArchive,
}

/// What happens to learners in sync.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LearnerPromotion {
    /// Promotion is manual.
    #[default]
    Stay,
    BecomeVoters,
}

/// How the leader reacts to zones and to lost voters.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// Best first. Empty: any zone.
    pub leader_zones: Vec<String>,
    /// How long a voter must be down before a standby replaces it.
    pub standby_delay: Duration,
}

impl Default for Placement {
    fn default() -> Self {
        Self { leader_zones: Vec::new(), standby_delay: Duration::from_secs(600) }
    }
}

impl Placement {
    pub(super) fn priority(&self, zone: &str) -> u32 {
        let zones = &self.leader_zones;
        zones.iter().position(|listed| listed == zone).map_or(0, |position| (zones.len() - position) as u32)
    }
}

pub struct MemberSettings {
    pub cluster_name: String,
    /// Whether it has `--join`, and may replace itself: then it waits after its removal until it is added again.
    pub may_rejoin: bool,
    pub data_dir: PathBuf,
    pub wal_dir: PathBuf,
    pub zone: String,
    pub placement: Placement,
    pub limits: Limits,
    pub timing: Timing,
    /// Those that `status` compares between members.
    pub shared: Vec<SharedSetting>,
}

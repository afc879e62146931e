//! Settings of the background tasks.

use std::time::Duration;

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

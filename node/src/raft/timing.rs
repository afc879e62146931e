//! The times of failure detection, which all follow from the election timeout.
//!
//! ```text
//!                      election timeouts   by default
//!   ping_timeout_min         0.15            60 ms      a leader that answers no ping is suspected no sooner
//!   slow_disk                0.5             0.2 s      a voter whose log waits this long is no good leader
//!   disk_stall               1               0.4 s      a leader whose log waits this long gives up leadership
//!   election_max             1.5             0.6 s      a follower campaigns at the latest
//!   answer_timeout           1               1 s        a member has this long to answer a query, and at least 1 s
//!   leader_timeout           3               1.2 s      a leader that was not heard this long may be gone
//!   leader_lost              4.5             1.8 s      streams that require a leader end
//! ```

use std::time::Duration;

use super::LogSizeLimits;

/// Heartbeat, election and snapshot settings.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Timing {
    pub heartbeat_ms: u64,
    /// The shortest election timeout; the longest is one and a half times this.
    pub election_ms: u64,
    /// Entries between two snapshots.
    pub snapshot_entries: u64,
    /// Entries kept behind a snapshot for slightly slower followers.
    pub catch_up_entries: u64,
    pub log_size: LogSizeLimits,
    /// For each snapshot that this member sends as the leader. 0: no limit.
    pub snapshot_bytes_per_s_max: u64,
}

impl Default for Timing {
    fn default() -> Self {
        Self {
            heartbeat_ms: 100,
            election_ms: 400,
            snapshot_entries: 10_000,
            catch_up_entries: 5_000,
            log_size: LogSizeLimits::default(),
            snapshot_bytes_per_s_max: 0,
        }
    }
}

impl Timing {
    pub fn election(&self) -> Duration {
        Duration::from_millis(self.election_ms)
    }

    /// An operator who raises the election timeout expects longer pauses.
    pub fn ping_timeout_min(&self) -> Duration {
        self.election() * 3 / 20
    }

    /// Well below [`Timing::disk_stall`], or leadership would soon come back.
    pub fn slow_disk(&self) -> Duration {
        self.disk_stall() / 2
    }

    pub fn disk_stall(&self) -> Duration {
        self.election()
    }

    pub fn answer_timeout(&self) -> Duration {
        self.election().max(Duration::from_secs(1))
    }

    pub fn leader_timeout(&self) -> Duration {
        self.election_max() * 2
    }

    /// As in etcd.
    pub fn leader_lost(&self) -> Duration {
        self.election_max() * 3
    }

    /// The longest election timeout.
    pub fn election_max(&self) -> Duration {
        Duration::from_millis(self.election_ms * 3 / 2)
    }

    /// openraft's minimum and maximum timeout. A follower waits for the leader's lease (`election_timeout_max`) plus a
    /// random time between the two, which adds up to [`Timing::election_ms`].
    pub(super) fn openraft_election_ms(&self) -> (u64, u64) {
        (self.election_ms * 3 / 8, self.election_ms * 3 / 4)
    }
}

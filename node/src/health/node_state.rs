//! The declared state of a member.

use std::fmt::Debug;

use holdfast_base::rt;
use holdfast_base::types::LogId;
use holdfast_proto::status_text::READ_STALLED;

use super::SpaceLevel;
use crate::health::Health;
use crate::raft::GateMode;

/// State of a node, as shown to operators.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NodeState {
    Ok,
    /// A healthy witness. Votes, serves no data, and leads only until a data member can.
    Witness,
    /// Removed from the cluster, but still running. Serves only its own status.
    Removed,
    /// The log has corrupt entries. Votes, does not lead, serves serializable reads up to the first one.
    LogCorrupt {
        corrupt_entries: Vec<LogId>,
    },
    /// A part of the state is damaged, and being replaced. Votes, and serves what it can read.
    StateCorrupt,
    /// The log's disk does not respond. Nothing is acknowledged, and leadership is transferred if possible.
    DiskStalled,
    /// The state's disk answers reads late or never. Votes and acknowledges, and transfers leadership if a read hangs.
    ReadStalled,
    /// The disk is nearly full and the others have a quorum. Votes, but accepts no entries.
    SpacePaused,
    /// The log's reserve is used up, or a needed snapshot does not fit. Votes, but accepts no entries, even if the
    /// quorum needs it.
    DiskFull,
    /// Committed entries have waited for the state for over a second, or the log is being replayed. Votes, and does not
    /// lead if another member can.
    Lagging,
    /// The NOSPACE alarm is raised: the cluster rejects growing writes.
    NoSpace,
    /// Disk space is low. Does not lead if another member can.
    LowSpace,
}

impl NodeState {
    /// Part of the protocol between members and of the API, so a name never changes.
    pub fn name(&self) -> &'static str {
        match self {
            NodeState::Ok => "ok",
            NodeState::Witness => "witness",
            NodeState::Removed => "removed",
            NodeState::LogCorrupt { .. } => "log-corrupt",
            NodeState::StateCorrupt => "state-corrupt",
            NodeState::DiskStalled => "disk-stalled",
            NodeState::ReadStalled => READ_STALLED,
            NodeState::SpacePaused => "space-paused",
            NodeState::DiskFull => "disk-full",
            NodeState::Lagging => "lagging",
            NodeState::NoSpace => "no-space",
            NodeState::LowSpace => "low-space",
        }
    }
}

impl Health {
    pub fn node_state(&self) -> NodeState {
        if self.is_removed() {
            return NodeState::Removed;
        }
        let corrupt_entries = self.member.applier().corrupt_entries.list();
        if !corrupt_entries.is_empty() {
            return NodeState::LogCorrupt { corrupt_entries };
        }
        if self.member.store().damage().is_some() {
            return NodeState::StateCorrupt;
        }
        if self.member.replica().entry_gate().mode() == GateMode::Paused {
            return NodeState::SpacePaused;
        }
        if self.space().is_full {
            return NodeState::DiskFull;
        }
        if self.is_disk_stalled() {
            return NodeState::DiskStalled;
        }
        if self.member.is_witness() {
            return NodeState::Witness;
        }
        // Before the lag, because the same disk may hold up apply.
        if self.read_monitor.is_stalled() {
            return NodeState::ReadStalled;
        }
        if self.apply_lag.is_lagging() || self.is_replaying() {
            return NodeState::Lagging;
        }
        // Members in the following states get leadership and the calls of degraded members.
        if self.member.has_space_alarm() {
            return NodeState::NoSpace;
        }
        if self.space().level == SpaceLevel::Enough { NodeState::Ok } else { NodeState::LowSpace }
    }

    /// Why a snapshot that this member sends is urgent. It may need a successor, and it frees no space meanwhile.
    pub fn sender_problem(&self) -> Option<&'static str> {
        let is_near_quota =
            self.member.usage().is_ok_and(|usage| usage.total_bytes > self.member.limits().quota_bytes_max / 10 * 9);
        match self.node_state() {
            NodeState::Ok | NodeState::Witness => is_near_quota.then_some("quota nearly reached"),
            state => Some(state.name()),
        }
    }
}

impl Health {
    pub fn is_disk_stalled(&self) -> bool {
        self.member.replica().fsync_monitor().current_wait(rt::now()) >= self.member.timing().disk_stall()
    }
}

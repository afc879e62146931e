//! What an operator must know about a problem: what it is, since when, the first command, and the documentation.

use std::time::Duration;

use super::NodeState;
use crate::types::MemberId;

/// The first command to type, and the section with the procedure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remedy {
    pub command: &'static str,
    pub doc: &'static str,
}

macro_rules! remedies {
    ($($name:ident $command:literal $doc:literal)*) => {
        impl Remedy {
            $(pub const $name: Self = Self { command: $command, doc: $doc };)*
        }
    };
}

remedies! {
    CERTIFICATE "openssl x509 -noout -enddate -in <file>" "docs/OPERATIONS.md#renewing-certificates"
    APPLY_STOPPED "journalctl -u holdfast | grep 'apply waiting'" "docs/OPERATIONS.md#entry-cannot-be-applied"
    ARCHIVE_LAG "holdfastctl backup status" "docs/OPERATIONS.md#archive-lag"
    ARCHIVE_NOT_SHARED "holdfastctl backup doctor" "docs/OPERATIONS.md#archive-not-shared"
    CATCHING_UP "holdfastctl events --kind repair" "docs/OPERATIONS.md#member-lagging"
    CLOCK "timedatectl" "docs/OPERATIONS.md#clock-differs"
    CORRUPT_ALARM "holdfastctl audit --now" "docs/OPERATIONS.md#members-differ"
    DISK_FULL "df -h <data directory>; df -i <data directory>" "docs/OPERATIONS.md#disk-full"
    DISK_STALL "iostat -x 1" "docs/OPERATIONS.md#disk-stall"
    FILE_CHECK "ls -lR <data directory>; dmesg | tail" "docs/OPERATIONS.md#file-check-failed"
    GAMEDAY "holdfastctl events --kind gameday" "docs/GAMEDAY.md#ending-a-fault"
    LAGGING "iostat -x 1" "docs/OPERATIONS.md#member-lagging"
    LOG_CORRUPT "dmesg | tail" "docs/OPERATIONS.md#raft-log-corrupt"
    MEMBER_DOWN "systemctl status holdfast" "docs/OPERATIONS.md#member-down"
    MEMBERSHIP "holdfastctl member list" "docs/OPERATIONS.md#adding-a-member"
    NO_LEADER "journalctl -u holdfast | grep 'peer unreachable'" "docs/OPERATIONS.md#peer-unreachable"
    NO_QUORUM "holdfastctl topology" "docs/OPERATIONS.md#quorum-loss"
    OPEN_PEER_PORT "journalctl -u holdfast | grep 'peer port open'" "docs/OPERATIONS.md#open-peer-port"
    OVERLOAD "holdfastctl events --kind overload" "docs/OVERLOAD.md#requests-are-rejected"
    PEER_PORT "holdfastctl member list" "docs/OPERATIONS.md#peer-unreachable"
    READ_STALL "iostat -x 1" "docs/OPERATIONS.md#read-stall"
    REJOIN "holdfastctl member list" "docs/OPERATIONS.md#automatic-rejoin"
    REMOVED "systemctl stop holdfast" "docs/OPERATIONS.md#replacing-a-member"
    REPLAY "holdfastctl topology" "docs/OPERATIONS.md#member-lagging"
    SNAPSHOT_SPACE "df -h <data directory>" "docs/OPERATIONS.md#member-lagging"
    SPACE_ALARM "holdfastctl endpoint status --cluster" "docs/OPERATIONS.md#nospace-alarm"
    STALE_DISK "journalctl -u holdfast -n 50" "docs/OPERATIONS.md#stale-data-directory"
    STALLED "holdfastctl events --kind overload,disk" "docs/OPERATIONS.md#member-lagging"
    STANDBY "holdfastctl topology" "docs/ZONES.md#standbys"
    STATE_CORRUPT "dmesg | tail" "docs/OPERATIONS.md#state-corrupt"
    SWITCH "holdfastctl switch list" "docs/OVERLOAD.md#switches"
    WITNESS "holdfastctl topology" "docs/ZONES.md#witness"
}

impl Remedy {
    /// For a member that reports the state of this name, which a newer version may have added.
    pub(super) fn of_state(name: &str) -> Self {
        let known = [
            (NodeState::LogCorrupt { corrupt_entries: Vec::new() }, Self::LOG_CORRUPT),
            (NodeState::StateCorrupt, Self::STATE_CORRUPT),
            (NodeState::DiskStalled, Self::DISK_STALL),
            (NodeState::ReadStalled, Self::READ_STALL),
            (NodeState::SpacePaused, Self::DISK_FULL),
            (NodeState::DiskFull, Self::DISK_FULL),
            (NodeState::LowSpace, Self::DISK_FULL),
        ];
        known.into_iter().find(|(state, _)| state.name() == name).map_or(Self::MEMBER_DOWN, |(_, remedy)| remedy)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub text: String,
    /// `None` for a problem of the cluster.
    pub member: Option<MemberId>,
    /// How long it has been known at least.
    pub age: Option<Duration>,
    pub remedy: Remedy,
}

impl Problem {
    pub fn new(text: String, remedy: Remedy) -> Self {
        Self { text, member: None, age: None, remedy }
    }

    /// On one line, for `holdfastctl topology`.
    pub fn warning(&self) -> String {
        format!("{}; see {}", self.text, self.remedy.doc)
    }
}

//! What an operator must know about a problem: what it is, since when, the first command, and the documentation.

use std::time::Duration;

use holdfast_base::types::{Condition, MemberId};

/// The first command to type, and the section with the procedure. [`holdfast_proto::pod`] translates the command for
/// a member in a pod.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remedy {
    pub command: &'static str,
    pub doc: &'static str,
}

macro_rules! remedies {
    ($($name:ident $command:literal $doc:literal)*) => {
        impl Remedy {
            $(pub const $name: Self = Self { command: $command, doc: $doc };)*
            #[cfg(test)]
            const ALL: &[Self] = &[$(Self::$name),*];
        }
    };
}

remedies! {
    CERTIFICATE "openssl x509 -noout -enddate -in <file>" "docs/operate/tls.md#renewing-certificates"
    APPLY_STOPPED "journalctl -u holdfast | grep 'apply waiting'" "docs/runbooks/entry-cannot-be-applied.md"
    ARCHIVE_LAG "holdfastctl backup status" "docs/runbooks/archive-lag.md"
    ARCHIVE_NOT_SHARED "holdfastctl backup doctor" "docs/runbooks/archive-not-shared.md"
    CATCHING_UP "holdfastctl events --kind repair" "docs/runbooks/member-lagging.md"
    CLOCK "timedatectl" "docs/runbooks/clock-differs.md"
    CORRUPT_ALARM "holdfastctl scrub --now" "docs/runbooks/corrupt-alarm.md"
    DISK_FULL "df -h <data directory>; df -i <data directory>" "docs/runbooks/disk-full.md"
    DISK_STALL "iostat -x 1" "docs/runbooks/disk-stall.md"
    FILE_CHECK "ls -lR <data directory>; dmesg | tail" "docs/runbooks/file-check-failed.md"
    GAMEDAY "holdfastctl events --kind gameday" "docs/operate/gameday.md#ending-a-fault"
    LAGGING "iostat -x 1" "docs/runbooks/member-lagging.md"
    LOG_CORRUPT "dmesg | tail" "docs/runbooks/raft-log-corrupt.md"
    MEMBER_DOWN "systemctl status holdfast" "docs/runbooks/member-down.md"
    MEMBERSHIP "holdfastctl member list" "docs/operate/members.md#adding-a-member"
    MIGRATION "holdfastctl migrate status" "docs/runbooks/migration.md"
    NO_LEADER "journalctl -u holdfast | grep 'peer unreachable'" "docs/runbooks/peer-unreachable.md"
    NO_PRIMARY "holdfastctl replication status" "docs/runbooks/no-primary.md"
    NO_QUORUM "holdfastctl topology" "docs/runbooks/quorum-loss.md"
    OPEN_PEER_PORT "holdfastctl upgrade finish" "docs/operate/upgrades.md#feature-levels"
    OVERLOAD "holdfastctl events --kind overload" "docs/operate/overload.md#requests-are-rejected"
    PEER_PORT "holdfastctl member list" "docs/runbooks/peer-unreachable.md"
    READ_STALL "iostat -x 1" "docs/runbooks/read-stall.md"
    REGION_LOST "holdfastctl replication status" "docs/runbooks/region-lost.md"
    REJOIN "holdfastctl member list" "docs/runbooks/automatic-rejoin.md"
    REMOVED "systemctl stop holdfast" "docs/operate/members.md#removing-a-member"
    REPLAY "holdfastctl topology" "docs/runbooks/member-lagging.md"
    SECONDARY_DIFFERS "holdfastctl scrub --now" "docs/runbooks/secondary-differs.md"
    SECONDARY_LAG "holdfastctl replication status" "docs/runbooks/secondary-lag.md"
    SNAPSHOT_SPACE "df -h <data directory>" "docs/runbooks/member-lagging.md"
    SPACE_ALARM "holdfastctl endpoint status --cluster" "docs/runbooks/nospace-alarm.md"
    STALE_DISK "journalctl -u holdfast -n 50" "docs/runbooks/stale-data-directory.md"
    STALLED "holdfastctl events --kind overload,disk" "docs/runbooks/member-lagging.md"
    STANDBY "holdfastctl topology" "docs/operate/zones.md#standbys"
    STATE_CORRUPT "dmesg | tail" "docs/runbooks/state-corrupt.md"
    SWITCH "holdfastctl switch list" "docs/operate/overload.md#switches"
    WITNESS "holdfastctl topology" "docs/operate/zones.md#witness"
    TOKENS "holdfastctl upgrade finish && holdfastctl auth rotate" "docs/operate/users.md#stolen-credentials"
}

impl Remedy {
    /// For a member that reports the state of this name, which a newer version may have added.
    pub(super) fn of_state(name: &str) -> Self {
        let known = [
            (Condition::LogCorrupt, Self::LOG_CORRUPT),
            (Condition::StateCorrupt, Self::STATE_CORRUPT),
            (Condition::DiskStalled, Self::DISK_STALL),
            (Condition::ReadStalled, Self::READ_STALL),
            (Condition::SpacePaused, Self::DISK_FULL),
            (Condition::DiskFull, Self::DISK_FULL),
            (Condition::LowSpace, Self::DISK_FULL),
        ];
        known.into_iter().find(|(state, _)| state.state_name() == name).map_or(Self::MEMBER_DOWN, |(_, remedy)| remedy)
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

#[cfg(test)]
mod tests {
    use holdfast_proto::pod::Pod;

    use super::*;

    #[test]
    fn every_remedy_has_a_command_for_pods() {
        let pod = Pod::from_url("https://kv-0.prod.svc:2380").unwrap();
        for Remedy { command, .. } in Remedy::ALL {
            assert!(pod.translate(command).is_some_and(|it| !it.contains('<')), "add to proto/src/pod.rs: {command}");
        }
    }
}

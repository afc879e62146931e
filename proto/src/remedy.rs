//! The first command and the runbook for each kind of [`Problem`].
//!
//! A [`Remedy`] names what to do. A shell command and a `kubectl` command (`pod.rs`) are two renderings of that.

use crate::v1::Problem;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remedy {
    /// Members and clients of other versions read it, so it never changes.
    pub name: &'static str,
    pub action: Action,
    /// The page and section with the procedure.
    pub doc: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// The arguments of `holdfastctl`.
    Ctl(&'static str),
    ShowService,
    StartService,
    StopService,
    ShowLog,
    SearchLog(&'static str),
    ShowDiskSpace,
    ListFiles,
    ShowCertificate,
    LookUpHost,
    RequestLiveness,
    /// A command for the kernel's log, the disks or the time service, which a container cannot reach.
    OnMachine(&'static str),
}

impl Action {
    /// For a machine with systemd.
    pub fn shell_command(self) -> String {
        match self {
            Self::Ctl(arguments) => format!("holdfastctl {arguments}"),
            Self::ShowService => "systemctl status holdfast".to_owned(),
            Self::StartService => "systemctl start holdfast".to_owned(),
            Self::StopService => "systemctl stop holdfast".to_owned(),
            Self::ShowLog => "journalctl -u holdfast -n 50".to_owned(),
            Self::SearchLog(text) => format!("journalctl -u holdfast | grep '{text}'"),
            Self::ShowDiskSpace => "df -h <data directory>; df -i <data directory>".to_owned(),
            Self::ListFiles => "ls -lR <data directory>; dmesg | tail".to_owned(),
            Self::ShowCertificate => "openssl x509 -noout -enddate -in <file>".to_owned(),
            Self::LookUpHost => "getent hosts <host>".to_owned(),
            Self::RequestLiveness => "curl -v <address>/livez".to_owned(),
            Self::OnMachine(command) => command.to_owned(),
        }
    }
}

macro_rules! remedies {
    ($($name:ident $action:ident $(($($argument:literal),+))? $doc:literal)*) => {
        impl Remedy {
            $(pub const $name: Self =
                Self { name: stringify!($name), action: Action::$action $(($($argument),+))?, doc: $doc };)*
            pub const ALL: &[Self] = &[$(Self::$name),*];
        }
    };
}

remedies! {
    // What members report.
    APPLY_STOPPED SearchLog("apply waiting") "docs/runbooks/member-exits.md#all-members-exit"
    ARCHIVE_LAG Ctl("backup status") "docs/runbooks/archive.md#lag"
    ARCHIVE_NOT_SHARED Ctl("backup doctor") "docs/runbooks/archive.md#not-shared"
    ARCHIVE_UNREADABLE Ctl("backup status") "docs/runbooks/archive.md#lag"
    CATCHING_UP Ctl("events --kind repair") "docs/runbooks/member-lagging.md"
    CERTIFICATE ShowCertificate "docs/operate/tls.md#renewing-certificates"
    CLOCK OnMachine("timedatectl") "docs/runbooks/machine.md#clock"
    CORRUPT_ALARM Ctl("scrub --now") "docs/runbooks/alarms.md#corrupt"
    DISK_FULL ShowDiskSpace "docs/runbooks/disk-full.md"
    DISK_STALL OnMachine("iostat -x 1") "docs/runbooks/bad-disk.md#stalls"
    FILE_CHECK ListFiles "docs/runbooks/bad-disk.md#file-check-failed"
    GAMEDAY Ctl("events --kind gameday") "docs/operate/gameday.md#ending-a-fault"
    IDEMPOTENCY_RECORDS Ctl("top") "docs/operate/overload.md#idempotency-keys"
    LAGGING OnMachine("iostat -x 1") "docs/runbooks/member-lagging.md"
    LOG_CORRUPT OnMachine("dmesg | tail") "docs/runbooks/corruption.md#raft-log"
    MEMBER_DOWN ShowService "docs/runbooks/member-down.md"
    MEMBERSHIP Ctl("member list") "docs/operate/members.md#adding-a-member"
    MIGRATION Ctl("migrate status") "docs/runbooks/migration.md"
    NO_LEADER SearchLog("peer unreachable") "docs/runbooks/network.md#peer-unreachable"
    NO_PRIMARY Ctl("replication status") "docs/runbooks/region-lost.md#no-primary"
    NO_QUORUM Ctl("topology") "docs/runbooks/quorum-loss.md"
    OPEN_PEER_PORT Ctl("upgrade finish") "docs/operate/upgrades.md#feature-levels"
    OVERLOAD Ctl("events --kind overload") "docs/operate/overload.md#requests-are-rejected"
    PEER_PORT Ctl("member list") "docs/runbooks/network.md#peer-unreachable"
    PEER_TLS SearchLog("tls handshake failed") "docs/runbooks/tls-errors.md"
    READ_STALL OnMachine("iostat -x 1") "docs/runbooks/bad-disk.md#stalls"
    REGION_LOST Ctl("replication status") "docs/runbooks/region-lost.md"
    REJOIN Ctl("member list") "docs/runbooks/corruption.md#rejoin"
    REMOVED StopService "docs/operate/members.md#removing-a-member"
    REPLAY Ctl("topology") "docs/runbooks/member-lagging.md"
    SECONDARY_DIFFERS Ctl("scrub --now") "docs/runbooks/secondary.md#differs"
    SECONDARY_LAG Ctl("replication status") "docs/runbooks/secondary.md#lag"
    SETTINGS_DIFFER ShowService "docs/operate/status.md#settings-that-must-be-equal"
    SNAPSHOT_SPACE ShowDiskSpace "docs/runbooks/member-lagging.md"
    SPACE_ALARM Ctl("endpoint status --cluster") "docs/runbooks/alarms.md#nospace"
    STALE_DISK ShowLog "docs/runbooks/wrong-data.md#stale-directory"
    STALLED Ctl("events --kind overload,disk") "docs/runbooks/member-lagging.md"
    STANDBY Ctl("topology") "docs/operate/zones.md#standbys"
    STATE_CORRUPT OnMachine("dmesg | tail") "docs/runbooks/corruption.md#state"
    SWITCH Ctl("switch list") "docs/operate/overload.md#switches"
    WITNESS Ctl("topology") "docs/operate/zones.md#witness"

    // Why a member does not answer a client.
    CLIENT_CERTIFICATE Ctl("status --cert <file> --key <file>") "docs/runbooks/tls-errors.md"
    CLUSTER_REPLACED ShowLog "docs/runbooks/wrong-data.md#cluster-replaced"
    CONNECTION RequestLiveness "docs/runbooks/member-down.md"
    CUT_OFF SearchLog("peer ") "docs/runbooks/network.md#peer-unreachable"
    JOINING Ctl("status --endpoints <another member>") "docs/runbooks/member-lagging.md"
    LEARNER_LOGIN Ctl("status --endpoints <a voter>") "docs/operate/status.md#status-commands"
    NAME_LOOKUP LookUpHost "docs/runbooks/network.md#name-lookup-failed"
    NOT_READY ShowLog "docs/runbooks/not-ready.md"
    NOT_RUNNING StartService "docs/runbooks/member-down.md"
    OTHER_CLUSTER Ctl("member list") "docs/operate/status.md#status-commands"
    REPLACES_ITSELF ShowLog "docs/runbooks/corruption.md#rejoin"
    RESTARTED Ctl("endpoint status") "docs/runbooks/member-lagging.md"
    SERVER_CERTIFICATE Ctl("status --cacert <file>") "docs/runbooks/tls-errors.md"
    SLOW_LOGIN ShowLog "docs/runbooks/member-lagging.md"
    STRANGER Ctl("endpoint status") "docs/operate/members.md#replacing-a-member"
    WAITS_FOR_REPAIR ShowLog "docs/runbooks/corruption.md#state"
    WAITS_TO_JOIN ShowLog "docs/runbooks/not-ready.md#waiting-to-join"
}

impl Remedy {
    /// `None` if only another version has it.
    pub fn of(problem: &Problem) -> Option<Self> {
        Self::ALL.iter().copied().find(|remedy| remedy.name == problem.remedy)
    }

    /// A problem of the cluster, with the command for a shell.
    pub fn problem(self, text: String) -> Problem {
        let command = self.action.shell_command();
        Problem { text, command, doc: self.doc.to_owned(), remedy: self.name.to_owned(), ..Problem::default() }
    }
}

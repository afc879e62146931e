//! All faults in concrete terms: which nodes, how severe.

use std::fmt;
use std::time::Duration;

use holdfast_base::env::CrashPolicy;

use super::partition::{Partition, name};
use crate::testbed::NodeIndex;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// SIGTERM or its equivalent: transfers leadership and exits.
    Graceful,
    Killed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SyncFailure {
    /// Only the next sync fails; its data is lost.
    Once,
    Always,
}

/// Settings after a rolling restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerSettings {
    Uniform,
    /// Some nodes have other limits and timings.
    Mixed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CorruptionTarget {
    Log,
    State,
    Vote,
}

/// Comments name the effect, and after "End" that of ending it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Fault {
    /// These links carry nothing. A flapping link is a partition started and ended in turn.
    Partition(Partition),
    /// This share of messages between nodes is lost.
    Loss { per_mille: u16 },
    /// Messages between nodes are delayed by a time in this range.
    Delay { least: Duration, most: Duration },
    /// This share of messages arrives twice.
    Duplicate { per_mille: u16 },
    /// This share of calls is held back for up to that long, so that others overtake them.
    Reorder { per_mille: u16, hold: Duration },
    /// End: the processes are restarted.
    Kill { nodes: Vec<NodeIndex> },
    /// Processes are frozen, connections stay open.
    Pause { nodes: Vec<NodeIndex> },
    /// `left` determines which unsynced writes survive. End: the nodes are restarted.
    PowerLoss { nodes: Vec<NodeIndex>, left: CrashPolicy },
    /// Complete on return.
    Restart { node: NodeIndex, stop: Stop },
    /// Speed of the monotonic clock, in millionths.
    ClockRate { node: NodeIndex, ppm: u64 },
    /// The wall clock jumps. Complete on return.
    ClockJump { node: NodeIndex, ms: i64 },
    /// Maximum duration of each disk operation.
    SlowDisk { node: NodeIndex, longest: Duration },
    /// Disk operations block.
    HungDisk { node: NodeIndex },
    /// The thread that applies entries does not run. The log works.
    HungApply { node: NodeIndex },
    /// Writes fail with EIO. End: a stopped node is restarted.
    FailWrites { node: NodeIndex },
    /// Syncs fail with EIO, and their data is lost. End: a stopped node is restarted.
    FailSync { node: NodeIndex, when: SyncFailure },
    /// The disk has no free space.
    FullDisk { node: NodeIndex },
    /// A node joins as a voter. End: it is removed.
    MemberAdd { zone: String },
    /// A node joins as a learner. End: it is removed.
    LearnerAdd { zone: String },
    /// End: the node joins again with an empty data directory.
    MemberRemove { node: NodeIndex },
    /// Complete on return.
    MoveLeader { to: NodeIndex },
    /// Graceful, one node after another. Complete on return.
    RollingRestart { settings: ServerSettings },
    /// The node starts with corrupted data. It must repair itself.
    Corruption { node: NodeIndex, target: CorruptionTarget },
    /// The node starts with an empty disk. It must replace its former self.
    DiskLoss { node: NodeIndex },
}

/// As counted in reports.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum FaultClass {
    Isolate,
    OneWay,
    Sides,
    Ring,
    Bridge,
    Zone,
    Clients,
    Flap,
    Loss,
    Delay,
    Duplicate,
    Reorder,
    Kill,
    KillMany,
    Pause,
    PowerLoss,
    PowerLossOfAll,
    Restart,
    ClockRate,
    ClockJump,
    SlowDisk,
    HungDisk,
    FailWrites,
    FailSync,
    FullDisk,
    MemberAdd,
    LearnerAdd,
    MemberRemove,
    MoveLeader,
    RollingRestart,
    Corruption,
    HungApply,
    DiskLoss,
}

impl FaultClass {
    pub const ALL: [Self; 33] = [
        Self::Isolate,
        Self::OneWay,
        Self::Sides,
        Self::Ring,
        Self::Bridge,
        Self::Zone,
        Self::Clients,
        Self::Flap,
        Self::Loss,
        Self::Delay,
        Self::Duplicate,
        Self::Reorder,
        Self::Kill,
        Self::KillMany,
        Self::Pause,
        Self::PowerLoss,
        Self::PowerLossOfAll,
        Self::Restart,
        Self::ClockRate,
        Self::ClockJump,
        Self::SlowDisk,
        Self::HungDisk,
        Self::FailWrites,
        Self::FailSync,
        Self::FullDisk,
        Self::MemberAdd,
        Self::LearnerAdd,
        Self::MemberRemove,
        Self::MoveLeader,
        Self::RollingRestart,
        Self::Corruption,
        Self::HungApply,
        Self::DiskLoss,
    ];

    /// In reports and on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Self::Isolate => "isolate",
            Self::OneWay => "one-way",
            Self::Sides => "sides",
            Self::Ring => "ring",
            Self::Bridge => "bridge",
            Self::Zone => "zone",
            Self::Clients => "clients",
            Self::Flap => "flap",
            Self::Loss => "loss",
            Self::Delay => "delay",
            Self::Duplicate => "duplicate",
            Self::Reorder => "reorder",
            Self::Kill => "kill",
            Self::KillMany => "kill-many",
            Self::Pause => "pause",
            Self::PowerLoss => "power-loss",
            Self::PowerLossOfAll => "power-loss-of-all",
            Self::Restart => "restart",
            Self::ClockRate => "clock-rate",
            Self::ClockJump => "clock-jump",
            Self::SlowDisk => "slow-disk",
            Self::HungDisk => "hung-disk",
            Self::FailWrites => "fail-writes",
            Self::FailSync => "fail-sync",
            Self::FullDisk => "full-disk",
            Self::DiskLoss => "disk-loss",
            Self::MemberAdd => "member-add",
            Self::LearnerAdd => "learner-add",
            Self::MemberRemove => "member-remove",
            Self::MoveLeader => "move-leader",
            Self::RollingRestart => "rolling-restart",
            Self::Corruption => "corruption",
            Self::HungApply => "hung-apply",
        }
    }

    pub fn by_name(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|class| class.name() == name)
    }
}

impl fmt::Display for FaultClass {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(self.name())
    }
}

fn names(nodes: &[NodeIndex]) -> String {
    let names: Vec<String> = nodes.iter().map(|node| name(*node)).collect();
    names.join(" ")
}

impl fmt::Display for Fault {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Partition(cut) => write!(out, "partition: {cut}"),
            Self::Loss { per_mille } => write!(out, "{per_mille} of 1000 messages are lost"),
            Self::Delay { least, most } => write!(out, "messages take {least:?} to {most:?} longer"),
            Self::Duplicate { per_mille } => write!(out, "{per_mille} of 1000 messages arrive twice"),
            Self::Reorder { per_mille, hold } => write!(out, "{per_mille} of 1000 calls are held for up to {hold:?}"),
            Self::Kill { nodes } => write!(out, "killed: {}", names(nodes)),
            Self::Pause { nodes } => write!(out, "paused: {}", names(nodes)),
            Self::PowerLoss { nodes, left } => write!(out, "power loss, {left:?}: {}", names(nodes)),
            Self::Restart { node, stop: Stop::Graceful } => write!(out, "restart in order: {}", name(*node)),
            Self::Restart { node, stop: Stop::Killed } => write!(out, "killed and started: {}", name(*node)),
            Self::ClockRate { node, ppm } => write!(out, "clock of {} at {ppm} ppm", name(*node)),
            Self::ClockJump { node, ms } => write!(out, "wall clock of {} jumps by {ms} ms", name(*node)),
            Self::SlowDisk { node, longest } => write!(out, "disk of {} takes up to {longest:?}", name(*node)),
            Self::HungDisk { node } => write!(out, "disk of {} hangs", name(*node)),
            Self::HungApply { node } => write!(out, "apply of {} hangs", name(*node)),
            Self::FailWrites { node } => write!(out, "disk of {} fails writes", name(*node)),
            Self::FailSync { node, when } => write!(out, "disk of {} fails to sync, {when:?}", name(*node)),
            Self::FullDisk { node } => write!(out, "disk of {} is full", name(*node)),
            Self::MemberAdd { zone } => write!(out, "a voter joins in zone {zone}"),
            Self::LearnerAdd { zone } => write!(out, "a learner joins in zone {zone}"),
            Self::DiskLoss { node } => write!(out, "disk lost: {}", name(*node)),
            Self::MemberRemove { node } => write!(out, "removed: {}", name(*node)),
            Self::MoveLeader { to } => write!(out, "leadership goes to {}", name(*to)),
            Self::RollingRestart { settings: ServerSettings::Mixed } => write!(out, "rolling restart, settings mixed"),
            Self::RollingRestart { settings: ServerSettings::Uniform } => write!(out, "rolling restart"),
            Self::Corruption { node, target } => {
                write!(out, "corruption in the {target:?} of {}", name(*node))
            }
        }
    }
}

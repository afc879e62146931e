//! The kinds of damage, and what each needs.

use clap::ValueEnum;
use serde::{Deserialize, Serialize};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scenario {
    /// Copies of the last four log entries, each of which is whole on one member
    EntryCopies,
    /// The same, in the entries' headers
    EntryHeaders,
    /// Copies of the last four log entries, one of them on all members
    LostEntry,
    /// The same, in the entries' headers
    LostEntryHeader,
    /// One bit, on one member
    Bit,
    /// One 4 KiB block, on one member
    Block,
    /// One 4 KiB block of a running member
    RunningBlock,
    /// One 4 KiB block has the content of another, on one member
    MisdirectedWrite,
    /// One 4 KiB block has its earlier content again, on one member
    LostWrite,
    /// Another block on each of two members
    TwoBlocks,
    /// Another block on each of three members
    ThreeBlocks,
    /// Writes and syncs fail under load, on one or more members; needs root
    DiskFailure,
    /// Disks fill up under load, on one or more members; needs root
    DiskFull,
    /// One 4 KiB block of one member, while a member lacks the entries of the last two terms
    LaggingBlock,
    /// One 4 KiB block of the leader's checkpoint, which a member needs
    CheckpointBlock,
    /// A file that is gone, on one member
    MissingFile,
    /// A file of a running member is removed
    RunningMissingFile,
    /// A file cut to half its length, on one member
    ShortFile,
    /// Random bytes after the end of a file, on one member
    LongFile,
    /// One or more members lose power under load; needs root
    PowerLoss,
    /// Every third chunk of the log files, others on each member
    LogChunks,
    /// Blocks of the state's table files, in another third on each member; the log is purged
    StateRanges,
    /// Every third 4 KiB chunk of all files, others on each member
    AllChunks,
}

/// The cluster that a scenario needs. Rounds with the same setup share a cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Setup {
    /// The log has all entries.
    WholeLog,
    /// The log does not have the damaged data.
    PurgedLog,
    /// Each member has its own file system.
    OwnDisks,
}

impl Scenario {
    /// The suite, T3 to T10 after the paper on CTRL (FAST'18), and the description.
    pub fn title(self) -> &'static str {
        match self {
            Self::EntryCopies => "T3 copies of the last four log entries, each whole on one member",
            Self::EntryHeaders => "T3 their headers",
            Self::LostEntry => "T3 the same, but all copies of one entry",
            Self::LostEntryHeader => "T3 all headers of one entry",
            Self::Bit => "T4 one bit, one member",
            Self::Block => "T4 one 4 KiB block, one member",
            Self::RunningBlock => "T4 one 4 KiB block, a running member",
            Self::MisdirectedWrite => "T4 a block has the content of another, one member",
            Self::LostWrite => "T4 a block has its earlier content, one member",
            Self::TwoBlocks => "T4 another block on each of two members",
            Self::ThreeBlocks => "T4 another block on each of three members",
            Self::DiskFailure => "T5 writes and syncs fail, one to all members",
            Self::DiskFull => "T5 the disk fills up, one to all members",
            Self::LaggingBlock => "T6 one 4 KiB block, while a member lags by two terms",
            Self::CheckpointBlock => "T7 one 4 KiB block of the checkpoint that a member needs",
            Self::MissingFile => "T8 a file is gone, one member",
            Self::RunningMissingFile => "T8 a file is gone, a running member",
            Self::ShortFile => "T8 a file is cut in half, one member",
            Self::LongFile => "T8 a file has grown, one member",
            Self::PowerLoss => "T9 power loss under load, one to all members",
            Self::LogChunks => "T10a chunks of the log files, others on each member",
            Self::StateRanges => "T10b another key range of the state on each member, log purged",
            Self::AllChunks => "T10c 4 KiB chunks of all files, others on each member",
        }
    }

    /// Whether each item stays whole on at least one member. Then the cluster must recover, and otherwise wait.
    pub fn is_survivable(self) -> bool {
        !matches!(self, Self::LostEntry | Self::LostEntryHeader | Self::AllChunks)
    }

    pub fn setup(self) -> Setup {
        match self {
            Self::StateRanges | Self::CheckpointBlock => Setup::PurgedLog,
            Self::DiskFailure | Self::DiskFull | Self::PowerLoss => Setup::OwnDisks,
            _ => Setup::WholeLog,
        }
    }

    /// Whether the members run meanwhile.
    pub fn hits_running_members(self) -> bool {
        matches!(self, Self::RunningBlock | Self::RunningMissingFile | Self::CheckpointBlock)
    }

    /// Whether one member misses the last writes.
    pub fn needs_lagging_member(self) -> bool {
        matches!(self, Self::LaggingBlock | Self::CheckpointBlock)
    }

    /// Whether the logs of all members must be equal, byte for byte, as those of a new cluster are. Only then does each
    /// entry survive on one of them.
    pub fn needs_new_cluster(self) -> bool {
        self == Self::LogChunks
    }

    /// Whether single log entries are damaged, which all members must have, and none in its state.
    pub fn hits_last_entries(self) -> bool {
        matches!(self, Self::EntryCopies | Self::EntryHeaders | Self::LostEntry | Self::LostEntryHeader)
    }
}

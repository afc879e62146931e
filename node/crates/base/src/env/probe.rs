//! Marks rare paths with [`sometimes!`](crate::sometimes). The simulator's tests fail if no run reaches one of them,
//! because that path is untested.
//!
//! Idea and name come from FoundationDB. Counts are per thread, which is one simulated cluster. No effect in release
//! builds.

use std::cell::RefCell;
use std::collections::BTreeMap;

macro_rules! probes {
    ($($probe:ident $path:literal)*) => {
        /// A rare path.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Probe { $($probe,)* }

        impl Probe {
            pub const ALL: &'static [Probe] = &[$(Probe::$probe,)*];

            /// Describes the path.
            pub fn path(self) -> &'static str {
                match self { $(Probe::$probe => $path,)* }
            }
        }
    };
}

probes! {
    // ---- the log ----
    TornTailDiscarded "a torn end of the log was discarded"
    CorruptEntryFound "a corrupt entry was kept for repair"
    IndexRecordRebuilt "an index record was rebuilt from its entry"
    IndexRecordsNotSynced "a power loss took the index records of the last batch, but not its entries"
    VoteCopyRebuilt "one copy of the vote was rebuilt from the other"
    SpareBecameSegment "a prepared spare became the next segment"
    SegmentWithoutSpare "a segment began without a spare"
    LogTruncated "a new leader's log cut entries off this one's"
    SyncedEntryTruncated "... and some of them were synced already"
    LogPurged "the log was purged behind a snapshot"
    CheckpointForLogSize "the size of the log required a checkpoint"
    LogNotKeptForMember "a log at its maximum size or on a short disk lost entries that a member needed"
    PurgedWhileSent "a log was purged while a stream still read it for a follower"
    AppendsGathered "several appends shared one sync"
    CorruptEntryRestored "a corrupt entry was restored from another member's log"
    UncommittedEntryDropped "a corrupt entry that was never committed was dropped without a leader"
    SegmentVerificationDeferred "a start read only the index of a segment that its state covers"
    UnreadableEntrySkipped "a follower lacked an entry that is corrupt on the leader"
    // ---- agreement ----
    CommitPiggybacked "a commit index waited for the next append"
    CommittedEarly "a follower committed an entry after the leader's notice of its sync"
    VoteRejected "a vote was rejected"
    PreVoteRejected "a pre-vote was rejected"
    LeaderSuspected "a majority suspected the leader"
    SuspicionFalse "a suspected leader answered its ping"
    TransferAccepted "leadership was transferred"
    TransferRejected "a leadership transfer was rejected"
    StepDownRepeated "a leader repeated the vote that ends a failed transfer"
    TransferFailed "a leadership transfer did not happen, and the leader stepped down"
    SnapshotOffered "a snapshot was offered"
    SnapshotResumed "a snapshot's transfer went on where it had stopped"
    SnapshotFileKept "a file of a snapshot was here already when it was offered"
    CheckpointPostponed "a checkpoint waited for a member that received the last one"
    StaleSnapshotRejected "a snapshot of a deposed leader was rejected"
    SnapshotInstalled "a snapshot was installed"
    FileRestoredFromCopy "a small file was restored from its copy"
    DamageFoundByCheck "the regular check of all data found damage"
    LogFileRewritten "the regular check wrote a part of the log again from memory"
    OutcomesFetched "a leader with a damaged state fetched the outcomes of its writes"
    RangesDeferred "the ranges of a transaction were read after its apply"
    StateDamageFound "an error showed that the state is damaged"
    StaleDiskDetected "a member was seen to run on an older copy of its disk"
    MemberReplacedItself "a member that had lost its vote or log replaced itself"
    MembersChanged "the members changed"
    JointMembers "a joint membership was applied"
    // ---- apply ----
    EntriesGrouped "several entries were applied in one write"
    CallsBatched "several calls of a client travelled together"
    EntryShared "one entry carried several commands"
    CommandRolledBack "a command was rejected after it had written"
    GuardRejected "a guard rejected a write"
    ApplyBlockedByDamage "apply came upon a damaged part of the state"
    StateRepaired "a damaged state was replaced by a whole one"
    StatesMerged "a state was merged from the damaged states of several members"
    StateFlushedLate "a restart found a state older than its log"
    // ---- reads and writes ----
    ReadWithoutQuorum "a read found no quorum"
    RangeCountedBySegments "a range was counted without a scan of all its keys"
    ReadRoundsOverlap "a read index was requested while an earlier request was in flight"
    ReadRoundRepeated "a read index was requested again"
    ReadOnFollower "a follower requested a read index from the leader"
    ReadConfirmedByRequest "a follower got a read index without a round of heartbeats"
    BatchOvertaken "a batch of writes was applied before an earlier one of its member"
    WriteForwarded "a write was handed to the leader"
    WriteRepeated "a write that was certainly not proposed was tried again"
    WriteUnknown "a write's outcome stayed unknown"
    WriteNotCommitted "an entry of a later term showed that a write was not committed"
    OldLeaderCallAbandoned "a call to a deposed leader was given up"
    SlotReleased "a batch at a deposed leader gave its slot up"
    WriteRejectedEarly "a write was rejected because it would have waited too long"
    WriteArrivedLate "a forwarded write reached the leader after its deadline"
    OutcomeReplayed "a repeated write got its stored outcome"
    SessionExpired "the records of an idempotency key or session expired"
    CallProxied "a client's call was passed to another member"
    // ---- leases ----
    LeaseExtended "leases got their full time from a new leader"
    LeaseExpired "a lease ran out"
    LeaseOfPutEnded "the lease of a put with a TTL ended with its key"
    LeaseCheckpointReset "a renewal took back the checkpoint of its lease"
    ExpiryOfOldTerm "an expiry of an earlier term was ignored"
    ExpiryRepeated "an expiry of unknown outcome was proposed again"
    ExpiryReverted "an expiry that was not proposed gave its leases back"
    LeaseInDoubtRestarted "a lease outlived an expiry that a repair had skipped"
    RenewalTooLate "a lease was not renewed because its end is under way"
    // ---- watch ----
    WatcherFellBehind "a watcher's queue was full, and it reads history"
    WatcherCaughtUp "a watcher that read history came back to the present"
    WatcherCompacted "a watcher's next revision was compacted"
    WatcherSawSnapshot "a snapshot was installed under a watcher"
    WatchProxied "a watch stream moved to another member"
    WatchReturned "a watch stream came back from another member"
    // ---- the archive ----
    PurgeHeld "a purge waited for the archive"
    ArchiveUploadFailed "a segment was not uploaded"
    ArchivePositionListed "the end of the archive was found by a listing"
    ArchiveGap "no member had the entries that the archive lacked"
    ArchiveDamageFound "the newest base or the log after it seemed damaged"
    SegmentsMerged "small segments were merged"
    ArchivePruned "objects of the archive were deleted"
    // ---- the rest ----
    GcInSteps "GC of compacted versions took several steps"
    DiskFull "the cluster ran short of disk space"
    LogWaitedForSpace "the log had no space for its next segment"
    InstallWaitedForSpace "the install of a snapshot waited for space"
    ApplyWaitedForSpace "the state had no space for applied entries"
    IntakePaused "a member short of space took no entries"
    NodeRestartedItself "a node started again by itself"
    NodeHalted "a node stopped by itself"
}

thread_local! {
    static REACHED: RefCell<BTreeMap<Probe, u64>> = const { RefCell::new(BTreeMap::new()) };
}

/// Used only by [`sometimes!`](crate::sometimes).
#[inline]
pub fn note(probe: Probe) {
    if cfg!(debug_assertions) {
        REACHED.with(|reached| *reached.borrow_mut().entry(probe).or_default() += 1);
    }
}

/// How often this thread has reached the probe.
pub fn count(probe: Probe) -> u64 {
    REACHED.with_borrow(|reached| reached.get(&probe).copied().unwrap_or(0))
}

/// How often this thread reached each probe since the last call.
pub fn take() -> BTreeMap<Probe, u64> {
    REACHED.with(RefCell::take)
}

/// Marks a rare path.
#[macro_export]
macro_rules! sometimes {
    ($probe:ident) => {
        $crate::env::probe::note($crate::env::probe::Probe::$probe)
    };
}

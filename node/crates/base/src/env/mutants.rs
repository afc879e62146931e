//! Mutation testing: typical bugs of replicated stores, to be activated in a simulated cluster.
//!
//! `make mutants` activates each mutant, which the simulator's checkers must detect. A mutant is a line or two where
//! the bug would be, behind [`mutant_active!`](crate::mutant_active): a constant `false` without the feature
//! `mutants`, which only the tests' crate enables.
//!
//! Mutants are activated for a thread (`activate`), which is one simulated cluster.

#[cfg(all(feature = "mutants", not(debug_assertions)))]
compile_error!("the feature `mutants` plants bugs: it is for the simulator's tests, never for a release build");

/// The description of one mutant.
#[derive(Clone, Copy, Debug)]
pub struct MutantInfo {
    pub mutant: Mutant,
    /// The value of `MUTANT` in `make mutants MUTANT=...`.
    pub name: &'static str,
    pub description: &'static str,
    /// Checkers expected to detect it.
    pub detected_by: &'static str,
}

macro_rules! mutants {
    ($($mutant:ident $name:literal $description:literal $detected_by:literal)*) => {
        /// A bug that can be activated.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Mutant { $($mutant,)* }

        /// By layer, from the disk upwards.
        pub const MUTANTS: &[MutantInfo] = &[
            $(MutantInfo {
                mutant: Mutant::$mutant,
                name: $name,
                description: $description,
                detected_by: $detected_by,
            },)*
        ];
    };
}

mutants! {
    // ---- the disk ----
    VoteNotSynced "vote-not-synced"
        "a vote is sent before it is on disk" "votes, terms"
    AckBeforeFsync "ack-before-fsync"
        "entries are acknowledged before they are synced" "logs, durability"
    EntriesNotSynced "entries-not-synced"
        "entries are written but never synced" "logs, durability"
    IndexBeforeSync "index-before-sync"
        "index records are written before their entries are synced, so torn writes look like corrupt entries" "logs"
    TornEntryAccepted "torn-entry-accepted"
        "an entry's checksum is not verified when the log is opened" "logs, convergence"
    CorruptEntryTruncated "corrupt-entry-truncated"
        "a log is truncated at a corrupt entry, as at a torn write" "logs, durability"
    SegmentNameNotSynced "segment-name-not-synced"
        "a new segment's directory is not synced" "logs, availability"
    TruncationNotDurable "truncation-not-durable"
        "entries that a new leader truncated return after a crash" "logs"
    StateFileNotSynced "state-file-not-synced"
        "a state file is renamed into place before its data is synced" "availability"
    LogPurgedBeforeFlush "log-purged-before-flush"
        "the log is purged while the resulting state is only in memory" "availability, durability"
    // ---- agreement ----
    QuorumOffByOne "quorum-off-by-one"
        "an unreachable voter counts as one that agreed" "terms, applied entries"
    VoteGrantedTwice "vote-granted-twice"
        "a member votes for every candidate, even twice in a term" "terms, applied entries"
    NoticeBeforeSync "notice-before-sync"
        "a follower counts the leader's copy of an entry before that is synced" "scenario"
    OneSuspicionDeposes "one-suspicion-deposes"
        "one member that suspects the leader starts an election" "scenario"
    ConflictTakenForSuccess "conflict-taken-for-success"
        "a follower that rejects entries counts as one that has them" "convergence"
    AbsentCountedShort "absent-counted-short"
        "a corrupt entry is dropped although one member less than a majority lacks it" "scenario"
    EmptiedMemberKeepsVote "emptied-member-keeps-vote"
        "a member that has lost its disk joins under its old id" "scenario"
    InitWithMemberAway "init-with-member-away"
        "`init` creates a cluster although a member does not answer" "scenario"
    RestoreLeavesNoMark "restore-leaves-no-mark"
        "a restore does not mark the archive of the cluster that it replaces" "scenario"
    SuccessorIgnored "successor-ignored"
        "a member goes on although the cluster at a peer's address has replaced its own" "scenario"
    WorseSurvivorChosen "worse-survivor-chosen"
        "a recovery continues from the first survivor by name, whatever its log" "scenario"
    RecoveredClusterServesAtOnce "recovered-cluster-serves-at-once"
        "a cluster that has gone back in time serves before the old majority has stopped" "scenario"
    FirstMemberServesAlone "first-member-serves-alone"
        "a new cluster serves while only its first member votes" "scenario"
    DecommissionedNameJoins "decommissioned-name-joins"
        "a decommissioned member joins again once it is empty" "scenario"
    SnapshotWithoutLeases "snapshot-without-leases"
        "a snapshot lacks the lease table" "convergence, leases"
    CountsOutliveSnapshot "counts-outlive-snapshot"
        "the counts of ranges from before a snapshot installation are still used" "scenario"
    CountIgnoresRevision "count-ignores-revision"
        "the count of a range at an old revision includes keys that were created later" "scenario"
    CacheOutlivesSnapshot "cache-outlives-snapshot"
        "cached rows from before a snapshot installation are still used" "convergence"
    // ---- apply ----
    ApplyOrderSwapped "apply-order-swapped"
        "commands of an entry are applied in reverse order if entries are applied in groups" "convergence"
    CompareBeforeBatch "compare-before-batch"
        "a transaction's comparisons do not see earlier writes of the same entry" "linearizability"
    GuardIgnored "guard-ignored"
        "a guarded write does not check its fencing token" "locks"
    PrevKvWrong "prev-kv-wrong"
        "an event's previous value is its new one" "watch"
    CompactionRemovesLive "compaction-removes-live"
        "garbage collection deletes the newest version of a key if it is old enough" "durability, availability"
    CompactedReadsAnswered "compacted-reads-answered"
        "a read at a compacted revision returns the remaining keys" "compaction"
    // ---- comparison of members ----
    ScrubAtWrongRevision "scrub-at-wrong-revision"
        "a member hashes its newest history instead of the requested one" "histories"
    MergeUnverified "merge-unverified"
        "a merge of damaged states takes a copy of a value without verifying it" "scenario"
    // ---- the archive ----
    UnarchivedEntriesPurged "unarchived-entries-purged"
        "the log is purged although the archive lacks its entries" "scenario"
    FailedUploadCounted "failed-upload-counted"
        "a segment counts as archived although its upload failed" "scenario"
    RestoreKeepsWholeEntry "restore-keeps-whole-entry"
        "a restore to a revision applies the rest of that revision's log entry too" "scenario"
    // ---- secondary clusters ----
    FollowedTwice "followed-twice"
        "a secondary applies entries of its primary whatever position they follow" "liveness"
    ExpiryByOwnTerm "expiry-by-own-term"
        "a secondary compares the term in its primary's lease expiry with its own" "replication"
    ImportKeepsRows "import-keeps-rows"
        "the import of a base keeps the leases and users that the base lacks" "scenario"
    DemotedClusterWrites "demoted-cluster-writes"
        "a write that follows the demotion in the log is executed" "replication"
    DemotedClusterReads "demoted-cluster-reads"
        "a demoted cluster answers linearizable reads" "linearizability"
    PromotedAfterDecline "promoted-after-decline"
        "a successor that has declined is promoted" "replication"
    DeadlinesOutliveDemotion "deadlines-outlive-demotion"
        "a demoted cluster that goes back keeps the deadlines of its leases" "scenario"
    PromotionWithoutJump "promotion-without-jump"
        "a forced promotion goes on with the next revision" "replication"
    LostDeletionsUnlisted "lost-deletions-unlisted"
        "the list of lost writes has no deletions" "lost writes"
    // ---- migrations ----
    ReadIgnoresSource "read-ignores-source"
        "a linearizable read does not wait for the source's revision" "linearizability"
    CutoverWithoutDrain "cutover-without-drain"
        "the cut-over does not wait for the source's last events" "fence"
    AnyFenceLifted "any-fence-lifted"
        "the fence of a completed cut-over is lifted like that of an undone one" "fence"
    UndoneFenceKept "undone-fence-kept"
        "the fence of an undone cut-over is not lifted" "scenario"
    HeldLeaseExpires "held-lease-expires"
        "a moved lease expires although it is renewed at the source" "answers"
    CopyKeepsDeletedKeys "copy-keeps-deleted-keys"
        "a second copy keeps the keys whose deletion the source has compacted" "scenario"
    SourceNotProbed "source-not-probed"
        "a source that was restored to an older state is followed" "scenario"
    // ---- leases ----
    LeaseNotExtended "lease-not-extended"
        "a new leader measures lease times from its own start" "leases"
    LeaseRenewedUnproved "lease-renewed-unproved"
        "a member renews leases without confirming its leadership" "leases"
    RenewalKeepsCheckpoint "renewal-keeps-checkpoint"
        "a renewal does not take back the checkpoint of its lease" "leases"
    ExpiredLeaseRevived "expired-lease-revived"
        "a lease is renewed although its expiry is already in the log" "leases"
    // ---- reads and writes ----
    StaleReadIndex "stale-read-index"
        "a leader answers reads without confirming its leadership with a quorum" "linearizability"
    FollowerReadsUnasked "follower-reads-unasked"
        "a follower answers reads without a read index from the leader" "linearizability"
    ReadMissesEarlyCommit "read-misses-early-commit"
        "a read index lacks entries that a follower has committed before the leader" "scenario"
    RestartDisownsNotice "restart-disowns-notice"
        "a read index lacks an early commit that the follower no longer has after a restart" "scenario"
    MinorityConfirmsRead "minority-confirms-read"
        "a follower's request for a read index confirms a leader with which it is no quorum" "scenario"
    LateReadersShareRound "late-readers-share-round"
        "a read that arrives during a read index request uses its result" "linearizability"
    EarlierRoundConfirmsRead "earlier-round-confirms-read"
        "of two read index requests in flight, the later one ends with the earlier one" "linearizability"
    AnyTermConfirmsRead "any-term-confirms-read"
        "a member that reports a later term counts as a confirmation of the leader" "scenario"
    OvertakenBatchRepeated "overtaken-batch-repeated"
        "a batch of writes that a later one has overtaken is proposed again" "linearizability, durability"
    ForwardedWriteRetried "forwarded-write-retried"
        "a write with an unknown outcome is sent to the leader again" "linearizability, durability"
    ProxiedWriteRepeated "proxied-write-repeated"
        "a write that may have been executed is passed to another member, like a read" "linearizability"
    AnswersSwapped "answers-swapped"
        "callers whose commands share an entry get each other's results" "linearizability"
    // ---- overload and repeated writes ----
    SnapshotWithoutOutcomes "snapshot-without-outcomes"
        "a snapshot lacks the outcomes of writes with idempotency keys" "scenario"
    ReusedKeyAnswered "reused-key-answered"
        "another request with the same idempotency key gets the first one's outcome" "scenario"
    LateWriteProposed "late-write-proposed"
        "the leader proposes a forwarded write after its deadline" "scenario"
    RenewalMissesRevocation "renewal-misses-revocation"
        "the leader renews a lease whose revocation is committed, but not applied there" "scenario"
    ExpiryRepeatedAfterRepair "expiry-repeated-after-repair"
        "the leader proposes an expiry again after a repair has skipped its entry" "scenario"
    PriorityIgnored "priority-ignored"
        "locks wait in the queue of ordinary writes" "scenario"
    UnsentResponseNotCounted "unsent-response-not-counted"
        "clients that stop reading can make a member hold any number of large responses" "scenario"
    // ---- watch ----
    WatchResumesLate "watch-resumes-late"
        "a resumed watch starts one revision too late" "watch"
    WatchSkipsCompacted "watch-skips-compacted"
        "a watcher whose history was compacted continues without an error" "watch"
    WatchGapAtSnapshot "watch-gap-at-snapshot"
        "a watcher misses the events of an installed snapshot" "watch"
    WatchGapAtMove "watch-gap-at-move"
        "a watcher that moves to another member continues at that member's newest revision" "watch"
    WatchProgressTooFar "watch-progress-too-far"
        "a progress notification has a revision whose events are still queued" "watch"
    // ---- the agent ----
    AgentRepeatsWithoutKey "agent-repeats-without-key"
        "the agent repeats a write without its idempotency key" "scenario"
    AgentRenewsForDeadClient "agent-renews-for-dead-client"
        "the agent goes on renewing the lease of an application that has stopped" "scenario"
    AgentProgressOvertakesEvent "agent-progress-overtakes-event"
        "the agent sends a progress notification before the events that it covers" "scenario"
}

#[cfg(feature = "mutants")]
thread_local! {
    static ACTIVE: std::cell::Cell<Option<Mutant>> = const { std::cell::Cell::new(None) };
    static REACHED: std::cell::Cell<u64> = const { std::cell::Cell::new(0) };
}

/// Activates only this mutant, in this thread's clusters.
#[cfg(feature = "mutants")]
pub fn activate(mutant: Option<Mutant>) {
    ACTIVE.with(|planted| planted.set(mutant));
    REACHED.with(|reached| reached.set(0));
}

/// How often this thread reached the active mutant. If never, the checkers cannot detect it.
#[cfg(feature = "mutants")]
pub fn reached() -> u64 {
    REACHED.with(std::cell::Cell::get)
}

/// Used only by [`mutant_active!`](crate::mutant_active).
#[cfg(feature = "mutants")]
pub fn is_active(mutant: Mutant) -> bool {
    let is_active = ACTIVE.with(|planted| planted.get() == Some(mutant));
    if is_active {
        REACHED.with(|reached| reached.set(reached.get() + 1));
    }
    is_active
}

/// Used only by [`mutant_active!`](crate::mutant_active).
#[cfg(not(feature = "mutants"))]
#[inline(always)]
pub const fn is_active(_: Mutant) -> bool {
    false
}

/// Whether this mutant is active. A constant `false` in release builds.
#[macro_export]
macro_rules! mutant_active {
    ($mutant:ident) => {
        $crate::env::mutants::is_active($crate::env::mutants::Mutant::$mutant)
    };
}

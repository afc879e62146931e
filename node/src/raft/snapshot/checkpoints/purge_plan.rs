//! Decides how far to purge the log. An entry that a checkpoint covers is purged if it is beyond one of three limits:
//!
//! ```text
//!   limit                               except
//!   entries before the checkpoint       during a hold, or if a follower that answers this leader lacks it
//!   target size                         during a hold, or if any member lacks it
//!   maximum size                        on a small disk, up to 512 MiB in the cases of the first row
//! ```
//!
//! Followers follow the same rules, because any of them may be elected. A member that is behind the start of the log
//! lacks all entries: followers do not know which snapshot it receives.

use holdfast_store::wal::Wal;

/// Free space that a large log leaves.
pub(super) const FREE_BYTES_MIN: u64 = 1024 * 1024 * 1024;

/// Sizes of the log's files. Entries that are not applied yet, or that wait for the archive, may exceed them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogSizeLimits {
    /// While no member is behind.
    pub target_bytes: u64,
    /// While one is.
    pub bytes_max: u64,
}

impl LogSizeLimits {
    /// The lowest maximum. On a small disk it applies only during a hold, or for a follower that answers this leader,
    /// because that follower may have no space for a snapshot either.
    pub const LOWEST_BYTES_MAX: u64 = 512 * 1024 * 1024;

    pub fn with_max(bytes_max: u64) -> Self {
        Self { target_bytes: bytes_max / 8, bytes_max }
    }

    /// Lowers them for a small disk. `space_bytes` is the size of the log plus the free space.
    fn within(self, space_bytes: u64) -> Self {
        let target_bytes = self.target_bytes.min(space_bytes / 8);
        let bytes_max = self.bytes_max.min(space_bytes.saturating_sub(FREE_BYTES_MIN).max(target_bytes));
        Self { target_bytes, bytes_max }
    }
}

impl Default for LogSizeLimits {
    fn default() -> Self {
        Self::with_max(4 * 1024 * 1024 * 1024)
    }
}

/// Indexes of log entries.
#[derive(Clone, Debug, Default)]
pub(super) struct LogPositions {
    /// The first that is not purged. The archive may hold earlier ones.
    pub first: u64,
    /// The first within the limit of entries.
    pub first_within_count: u64,
    /// The first after openraft's checkpoint.
    pub first_uncovered: u64,
    pub first_unapplied: u64,
    /// The first that any other member lacks.
    pub first_needed: Option<u64>,
    /// The same for the followers that answer this leader, and need no snapshot.
    pub first_replicated: Option<u64>,
    /// All entries are needed, and so is the current checkpoint.
    pub is_held: bool,
}

/// The default does nothing.
#[derive(Debug, Default)]
pub(super) struct PurgePlan {
    /// The checkpoint covers all earlier entries.
    pub kept_from: u64,
    pub needs_checkpoint: bool,
    /// The entries from here on have half of the size at which a hold ends.
    pub half_full_from: u64,
    pub is_above_maximum: bool,
    /// The maximum is lower than configured.
    pub is_limited_by_disk: bool,
}

impl PurgePlan {
    /// `space_bytes` is the size of the log plus the free space.
    pub fn new(log: &Wal, configured: LogSizeLimits, space_bytes: u64, at: &LogPositions) -> Self {
        let limits = configured.within(space_bytes);
        // Only whole segments free space. So a slow member causes one purge for each, and a slow apply one checkpoint.
        let up_to = |goal: u64, needed: Option<u64>| match needed {
            Some(needed) if needed < goal => log.segment_start(needed).unwrap_or(0),
            _ => goal,
        };
        let within = |bytes| up_to(log.first_within(bytes).unwrap_or(0), Some(at.first_unapplied));
        let (by_count, by_target, by_space) = match at.is_held {
            true => (0, 0, 0),
            false => (at.first_within_count, within(limits.target_bytes), within(limits.bytes_max)),
        };
        let bytes_max = limits.bytes_max.max(configured.bytes_max.min(LogSizeLimits::LOWEST_BYTES_MAX));
        let by_maximum = within(bytes_max).max(up_to(by_space, at.first_replicated));
        let wanted = by_maximum.max(up_to(by_count, at.first_replicated)).max(up_to(by_target, at.first_needed));
        Self {
            kept_from: wanted.min(at.first_uncovered).max(at.first),
            // Also while a member needs the log. The receiver of an old checkpoint would soon exceed the maximum.
            needs_checkpoint: by_maximum.max(by_target) > at.first_uncovered,
            half_full_from: within(bytes_max / 2),
            is_above_maximum: by_maximum > at.first,
            is_limited_by_disk: limits.bytes_max < configured.bytes_max,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use holdfast_base::env::FaultyDisk;
    use holdfast_base::types::{ClusterId, LogId, MemberId};
    use holdfast_store::wal::{RawEntry, WalIdentity, WalOptions};

    use super::*;

    /// Ten segments have eight entries each. The target begins at entry 64, and the maximum at 32.
    fn plan(at: LogPositions) -> (u64, bool) {
        let plan = plan_within(u64::MAX, at);
        (plan.kept_from, plan.needs_checkpoint)
    }

    fn plan_within(space_bytes: u64, at: LogPositions) -> PurgePlan {
        let identity = WalIdentity { cluster: ClusterId(1), member: MemberId(1) };
        let options = WalOptions { slots: 8, data_bytes: 4096, ..WalOptions::default() };
        let log = Wal::open(Arc::new(FaultyDisk::new(1)), Path::new("/log"), options, identity).unwrap().0;
        let entry = |index| RawEntry { log_id: LogId { term: 1, index }, kind: 0, payload: "x".into() };
        log.append(&Vec::from_iter((0..80).map(entry))).unwrap();
        log.sync().unwrap();
        let file = log.file_bytes() / 10;
        PurgePlan::new(&log, LogSizeLimits { target_bytes: 2 * file, bytes_max: 6 * file }, space_bytes, &at)
    }

    fn from(first: u64, first_uncovered: u64) -> LogPositions {
        LogPositions { first, first_uncovered, first_unapplied: 80, ..LogPositions::default() }
    }

    #[test]
    fn purge_ends_at_the_target_or_the_checkpoint() {
        assert_eq!(plan(from(66, 70)), (66, false), "the archive holds earlier entries");
        assert_eq!(plan(from(40, 70)), (64, false));
        assert_eq!(plan(from(40, 50)), (50, true));
    }

    #[test]
    fn small_disk_lowers_both_limits() {
        let limits = [640, 3072, 8192].map(|mib| LogSizeLimits::default().within(mib << 20));
        assert_eq!(limits.map(|it| (it.target_bytes >> 20, it.bytes_max >> 20)), [(80, 80), (384, 2048), (512, 4096)]);
    }

    #[test]
    fn small_disk_keeps_more_than_the_target_only_for_running_members() {
        let behind = |next| LogPositions { first_needed: Some(next), ..from(24, 70) };
        let kept_from = |at| plan_within(FREE_BYTES_MIN, at).kept_from;
        assert_eq!(kept_from(behind(50)), 64);
        assert_eq!(kept_from(LogPositions { first_replicated: Some(50), ..behind(50) }), 48);
        assert_eq!(kept_from(LogPositions { first_replicated: Some(30), ..behind(30) }), 32);
        assert_eq!(kept_from(LogPositions { is_held: true, ..behind(50) }), 32);
    }

    #[test]
    fn slow_apply_gets_one_checkpoint_for_each_segment() {
        assert_eq!(plan(LogPositions { first_unapplied: 23, ..from(16, 18) }), (16, false));
        assert_eq!(plan(LogPositions { first_unapplied: 24, ..from(16, 18) }), (18, true));
    }

    #[test]
    fn entries_are_kept_for_members_up_to_the_maximum() {
        assert_eq!(plan(LogPositions { first_needed: Some(50), ..from(24, 70) }), (48, false));
        assert_eq!(plan(LogPositions { first_needed: Some(9), ..from(24, 70) }), (32, false));
        assert_eq!(plan(LogPositions { first_needed: Some(45), ..from(40, 50) }), (40, true));
    }

    #[test]
    fn held_log_loses_only_what_exceeds_the_maximum() {
        let held = |first, first_uncovered| plan(LogPositions { is_held: true, ..from(first, first_uncovered) });
        assert_eq!(held(40, 50), (40, false));
        assert_eq!(held(24, 50), (32, false));
        assert_eq!(held(24, 30), (30, true));
    }

    #[test]
    fn limit_of_entries_waits_only_for_an_answering_follower_or_a_hold() {
        let behind = |next| LogPositions { first_within_count: 66, first_needed: Some(next), ..from(24, 70) };
        assert_eq!(plan(behind(50)), (66, false));
        assert_eq!(plan(LogPositions { first_replicated: Some(50), ..behind(50) }), (48, false));
        assert_eq!(plan(LogPositions { first_replicated: Some(30), ..behind(30) }), (32, false));
        assert_eq!(plan(LogPositions { is_held: true, ..behind(50) }), (32, false));
    }

    #[test]
    fn half_of_the_maximum_is_three_segments() {
        assert_eq!(plan_within(u64::MAX, from(0, 70)).half_full_from, 56);
    }
}

//! Decides how far to purge a log that is too large.
//!
//! ```text
//!   older                                                                              newer
//!   ---- purged ----|---- kept if a member or a repair needs it ----|-------- kept --------|
//!                   ^ bytes_max                                     ^ target_bytes
//! ```
//!
//! Independently of this, openraft purges by the number of entries after each checkpoint.

use crate::wal::Wal;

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
    /// The lowest maximum, also on a short disk: a member that is behind may have no space for a snapshot either.
    pub const LOWEST_BYTES_MAX: u64 = 512 * 1024 * 1024;

    pub fn with_max(bytes_max: u64) -> Self {
        Self { target_bytes: bytes_max / 8, bytes_max }
    }

    /// Lowers them for a small disk. `space_bytes` is the size of the log plus the free space.
    pub(super) fn within(self, space_bytes: u64) -> Self {
        Self {
            target_bytes: self.target_bytes.min(space_bytes / 8),
            bytes_max: self.bytes_max.min(space_bytes.saturating_sub(FREE_BYTES_MIN).max(Self::LOWEST_BYTES_MAX)),
        }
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
    /// The first that openraft has not purged. The archive may hold earlier ones.
    pub first: u64,
    /// The first after openraft's checkpoint.
    pub first_uncovered: u64,
    pub first_unapplied: u64,
    /// The first that any other member lacks.
    pub first_needed: Option<u64>,
    /// All entries are needed, and so is the current checkpoint.
    pub is_held: bool,
    /// The first that a purge keeps which openraft has postponed for a follower. It ignores requests for less.
    pub postponed: Option<u64>,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct PurgePlan {
    /// The checkpoint covers all earlier entries.
    pub kept_from: u64,
    pub needs_checkpoint: bool,
}

impl PurgePlan {
    /// `None` if the log is within its target.
    pub fn new(log: &Wal, limits: LogSizeLimits, at: &LogPositions) -> Option<Self> {
        let within = |bytes| log.first_within(bytes).filter(|index| *index > at.first);
        let (within_target, within_max) = (within(limits.target_bytes)?, within(limits.bytes_max));
        let earliest = within_max.unwrap_or(at.first);
        // Only whole segments free space. So there is at most one checkpoint for each.
        let wanted = log.segment_start(if at.is_held { earliest } else { within_target }.min(at.first_unapplied))?;
        let needed = at.first_needed.map_or(wanted, |needed| needed.max(earliest).min(wanted));
        let forced = within_max.and(at.postponed).unwrap_or(0);
        Some(Self {
            kept_from: log.segment_start(needed)?.max(forced).min(at.first_uncovered),
            // Also while a member needs the log. The receiver of an old checkpoint would soon exceed the limit.
            needs_checkpoint: wanted > at.first_uncovered,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;
    use std::sync::Arc;

    use super::*;
    use crate::env::FaultyDisk;
    use crate::types::{ClusterId, LogId, MemberId};
    use crate::wal::{RawEntry, WalIdentity, WalOptions};

    /// Ten segments have eight entries each. The target begins at entry 64, and the maximum at 32.
    fn plan(at: LogPositions) -> Option<(u64, bool)> {
        let identity = WalIdentity { cluster: ClusterId(1), member: MemberId(1) };
        let options = WalOptions { slots: 8, data_bytes: 4096, ..WalOptions::default() };
        let log = Wal::open(Arc::new(FaultyDisk::new(1)), Path::new("/log"), options, identity).unwrap().0;
        let entry = |index| RawEntry { log_id: LogId { term: 1, index }, kind: 0, payload: "x".into() };
        log.append(&Vec::from_iter((0..80).map(entry))).unwrap();
        log.sync().unwrap();
        let file = log.file_bytes() / 10;
        let plan = PurgePlan::new(&log, LogSizeLimits { target_bytes: 2 * file, bytes_max: 6 * file }, &at)?;
        Some((plan.kept_from, plan.needs_checkpoint))
    }

    fn from(first: u64, first_uncovered: u64) -> LogPositions {
        LogPositions { first, first_uncovered, first_unapplied: 80, ..LogPositions::default() }
    }

    #[test]
    fn purge_ends_at_the_target_or_the_checkpoint() {
        assert_eq!(plan(from(64, 70)), None, "entries that the archive holds do not count");
        assert_eq!(plan(from(40, 70)), Some((64, false)));
        assert_eq!(plan(from(40, 50)), Some((50, true)));
    }

    #[test]
    fn small_disk_lowers_both_limits() {
        let limits = [640, 3072, 8192].map(|mib| LogSizeLimits::default().within(mib << 20));
        assert_eq!(limits.map(|it| (it.target_bytes >> 20, it.bytes_max >> 20)), [(80, 512), (384, 2048), (512, 4096)]);
    }

    #[test]
    fn slow_apply_gets_one_checkpoint_for_each_segment() {
        assert_eq!(plan(LogPositions { first_unapplied: 23, ..from(16, 18) }), Some((16, false)));
        assert_eq!(plan(LogPositions { first_unapplied: 24, ..from(16, 18) }), Some((18, true)));
    }

    #[test]
    fn entries_are_kept_for_members_up_to_the_maximum() {
        assert_eq!(plan(LogPositions { first_needed: Some(50), ..from(24, 70) }), Some((48, false)));
        assert_eq!(plan(LogPositions { first_needed: Some(9), ..from(24, 70) }), Some((32, false)));
        assert_eq!(plan(LogPositions { first_needed: Some(45), ..from(40, 50) }), Some((40, true)));
    }

    #[test]
    fn held_log_loses_only_what_exceeds_the_maximum() {
        let held = |first, first_uncovered| plan(LogPositions { is_held: true, ..from(first, first_uncovered) });
        assert_eq!(held(40, 50), Some((40, false)));
        assert_eq!(held(24, 50), Some((32, false)));
        assert_eq!(held(24, 30), Some((30, true)));
    }

    #[test]
    fn postponed_purge_is_forced_only_above_the_maximum() {
        let slow = |first| plan(LogPositions { first_needed: Some(50), postponed: Some(66), ..from(first, 70) });
        assert_eq!((slow(32), slow(31)), (Some((48, false)), Some((66, false))));
    }
}

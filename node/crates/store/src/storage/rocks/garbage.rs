//! Decides when the files of the column History are rewritten without their deleted rows.
//!
//! Its keys only increase, so files overlap only where one has deletions of another's rows. GC deletes versions from
//! all over the column, so a few deletions may overlap every file. Beside RocksDB's own compactions by level sizes,
//! the overlapping files are therefore rewritten only when one of these holds:
//!
//! - The deleted rows are an eighth of them, or a quarter of the space that is left. Rows count with the average size.
//! - The column has grown by as much since the first deletion, as the deleted rows may be larger than the average.
//! - They have waited long enough for their size: 68 minutes for each GiB.
//!
//! A view keeps the rows that were deleted after it was opened, so a rewrite waits for those that are open when it
//! becomes due. Other compactions do not wait, and the files in which they have left such rows count as overlapping.
//!
//! A rewrite has steps, so that other compactions run in between, and so that it needs little free space.

use std::time::Duration;

use holdfast_base::rt::Instant;
use rocksdb::LiveFile;

use super::REWRITE_RESERVE_BYTES;
use super::deleted_rows::Garbage;
use crate::storage::RewriteStatus;
use crate::storage::store::FLUSH_FREE_BYTES_MIN;

/// Bytes that may be rewritten to free one.
const WRITE_AMPLIFICATION_MAX: u64 = 8;
/// The same if no space is left.
const URGENT_WRITE_AMPLIFICATION_MAX: u64 = 64;
/// Garbage may use this part of the space that is left.
const HEADROOM_DIVISOR: u64 = 4;
/// The average rate of rewrites that free less.
const SLOW_REWRITE_BYTES_PER_S: u64 = 256 * 1024;
/// The files of a step. It takes further ones that lie under the same file of deletions.
const STEP_BYTES: u64 = 256 * 1024 * 1024;
/// A step takes at most this part of the free space, but at least one file.
const STEP_DISK_DIVISOR: u64 = 8;
/// About the most that a step writes, in all levels.
const STEP_OUTPUT_BYTES: u64 = 4 * STEP_BYTES;

/// As in [`LiveFile`].
type Key = Option<Vec<u8>>;

#[derive(Debug, Default)]
pub(super) enum HistoryRewrite {
    #[default]
    NoGarbage,
    Waiting {
        since: Instant,
        /// The least size of the column since then.
        column_bytes: u64,
    },
    /// `last_key` stays, so that a rewrite ends while new deletions arrive.
    Running { done_through: Key, last_key: Key, due_at_sequence: u64 },
}

/// RocksDB's sequence numbers.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Sequences {
    pub newest: u64,
    pub oldest_view: Option<u64>,
}

/// Bytes that are left.
#[derive(Clone, Copy, Debug)]
pub(super) struct Headroom {
    pub quota: u64,
    pub disk: u64,
}

/// Some of the files that overlap another one.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct RewriteStep {
    pub first_key: Key,
    pub last_key: Key,
}

impl HistoryRewrite {
    /// The keys to compact now, or why there are none. `files` are all of the column. The step is repeated until it is
    /// passed to [`Self::finish`].
    pub fn next_step(
        &mut self,
        files: &[LiveFile],
        garbage: Garbage,
        headroom: Headroom,
        sequences: Sequences,
        now: Instant,
    ) -> Result<RewriteStep, RewriteStatus> {
        let (overlapping, all_bytes) = (overlapping(files, garbage), total_bytes(files));
        let last = overlapping.last().ok_or_else(|| self.end())?;
        let bytes = total_bytes(overlapping.iter().copied());
        if matches!(self, Self::NoGarbage) {
            *self = Self::Waiting { since: now, column_bytes: all_bytes };
        }
        if let Self::Waiting { since, column_bytes } = self {
            *column_bytes = all_bytes.min(*column_bytes);
            if garbage.bytes.max(all_bytes - *column_bytes) >= tolerated_garbage(bytes, headroom)
                || now - *since >= Duration::from_secs(bytes / SLOW_REWRITE_BYTES_PER_S)
            {
                let (last_key, due_at_sequence) = (last.end_key.clone(), sequences.newest);
                *self = Self::Running { done_through: None, last_key, due_at_sequence };
            }
        }
        let Self::Running { done_through, due_at_sequence, .. } = self else { return Err(RewriteStatus::NotDue) };
        if sequences.oldest_view.is_some_and(|view| view < *due_at_sequence) {
            return Err(RewriteStatus::WaitsForView);
        }
        if headroom.disk < free_bytes_needed(bytes, garbage.bytes) {
            return Err(RewriteStatus::NeedsSpace);
        }
        let step_bytes = STEP_BYTES.min(headroom.disk / STEP_DISK_DIVISOR);
        RewriteStep::after(done_through, &overlapping, files, step_bytes).ok_or_else(|| self.end())
    }

    pub fn finish(&mut self, step: RewriteStep) -> RewriteStatus {
        match self {
            Self::Running { done_through, last_key, .. } if step.last_key < *last_key => {
                *done_through = step.last_key;
                RewriteStatus::MoreSteps
            }
            _ => self.end(),
        }
    }

    fn end(&mut self) -> RewriteStatus {
        match std::mem::take(self) {
            Self::Running { .. } => RewriteStatus::Finished,
            Self::NoGarbage | Self::Waiting { .. } => RewriteStatus::NotDue,
        }
    }
}

impl RewriteStep {
    fn after(done_through: &Key, overlapping: &[&LiveFile], files: &[LiveFile], step_bytes: u64) -> Option<Self> {
        let rest = &overlapping[overlapping.partition_point(|file| file.end_key <= *done_through)..];
        let first_key = rest.iter().map(|file| &file.start_key).min()?.max(done_through).clone();
        // The files in between count too, because the step may rewrite them.
        let mut ahead: Vec<_> = files.iter().filter(|file| file.end_key >= rest[0].end_key).collect();
        ahead.sort_by_key(|file| &file.end_key);
        let mut bytes = 0;
        let limit = ahead.iter().find(|file| {
            bytes += file.size as u64;
            bytes >= step_bytes
        });
        let last = rest.iter().rfind(|file| limit.is_none_or(|limit| file.end_key <= limit.end_key))?;
        Some(Self { first_key, last_key: last.end_key.clone() })
    }
}

/// The files that overlap another one or have deleted rows of their own, sorted by their last keys.
fn overlapping(files: &[LiveFile], garbage: Garbage) -> Vec<&LiveFile> {
    // Neighbours in a level may share a key whose deletion a view has kept.
    let overlap = |first: &LiveFile, second: &LiveFile| {
        second.start_key <= first.end_key && (first.level != second.level || first.level == 0)
    };
    let mut files = Vec::from_iter(files);
    files.sort_by_key(|file| &file.start_key);
    let (mut overlapping, mut furthest) = (Vec::new(), None);
    for (at, &file) in files.iter().enumerate() {
        if files.get(at + 1).is_some_and(|next| overlap(file, next))
            || furthest.is_some_and(|it| overlap(it, file))
            || garbage.may_be_in(file)
        {
            overlapping.push(file);
        }
        furthest = furthest.into_iter().chain([file]).max_by_key(|file| &file.end_key);
    }
    overlapping.sort_by_key(|file| &file.end_key);
    overlapping
}

/// A rewrite that frees much may use the last space, as it is the way out of a full disk. Others must raise no alarm.
fn free_bytes_needed(bytes: u64, garbage_bytes: u64) -> u64 {
    if garbage_bytes >= bytes / WRITE_AMPLIFICATION_MAX {
        FLUSH_FREE_BYTES_MIN
    } else {
        bytes.min(STEP_OUTPUT_BYTES) + REWRITE_RESERVE_BYTES
    }
}

/// In files of this size.
fn tolerated_garbage(bytes: u64, headroom: Headroom) -> u64 {
    // The rewrite itself needs space.
    let left_bytes = headroom.quota.min(headroom.disk.saturating_sub(2 * STEP_OUTPUT_BYTES));
    (left_bytes / HEADROOM_DIVISOR).clamp(bytes / URGENT_WRITE_AMPLIFICATION_MAX, bytes / WRITE_AMPLIFICATION_MAX)
}

pub(super) fn total_bytes<'f>(files: impl IntoIterator<Item = &'f LiveFile>) -> u64 {
    files.into_iter().map(|file| file.size as u64).sum()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;
    const PLENTY: Headroom = Headroom { quota: u64::MAX, disk: u64::MAX };

    pub fn file(level: i32, first: u8, last: u8, mib: u64) -> LiveFile {
        let (column_family_name, name, num_entries, num_deletions) = Default::default();
        let (start_key, end_key, size) = (Some(vec![first]), Some(vec![last]), (mib * MIB) as usize);
        LiveFile { column_family_name, name, size, level, start_key, end_key, num_entries, num_deletions }
    }

    /// Of a column of 1 GiB with the keys 0 to 79, deletions from all over them, and newer rows.
    fn step(
        rewrite: &mut HistoryRewrite,
        deleted_mib: u64,
        new_mib: u64,
        headroom: Headroom,
        now: Instant,
    ) -> Option<(u8, u8)> {
        let mut files: Vec<_> = (0..8).map(|at| file(6, 10 * at, 10 * at + 9, 128)).collect();
        files.extend([file(0, 1, 78, 0), file(0, 90, 99, new_mib)]);
        let garbage = Garbage { bytes: deleted_mib * MIB, ..Garbage::default() };
        let step = rewrite.next_step(&files, garbage, headroom, Sequences::default(), now).ok()?;
        let keys = (step.first_key.as_ref()?[0], step.last_key.as_ref()?[0]);
        rewrite.finish(step);
        Some(keys)
    }

    #[test]
    fn only_files_under_deletions_count() {
        let mut files = vec![file(6, 0, 9, 1), file(6, 9, 19, 2), file(6, 20, 29, 4), file(6, 30, 39, 8)];
        assert!(overlapping(&files, Garbage::default()).is_empty());
        files.push(file(0, 19, 30, 0));
        assert_eq!(total_bytes(overlapping(&files, Garbage::default())), 14 * MIB);
    }

    #[test]
    fn steps_skip_the_clean_files_between_distant_ones() {
        let files: Vec<_> = (0..8).map(|at| file(6, 10 * at, 10 * at + 9, 128)).collect();
        let after = |key| RewriteStep::after(&key, &[&files[0], &files[7]], &files, STEP_BYTES).unwrap();
        assert_eq!((after(None).last_key, after(Some(vec![9])).first_key), (Some(vec![9]), Some(vec![70])));
    }

    #[test]
    fn each_reason_alone_starts_a_rewrite() {
        let starts = |deleted_mib, minutes: u64, new_mib, headroom| {
            let (mut rewrite, now) = (HistoryRewrite::default(), holdfast_base::rt::now());
            assert_eq!(step(&mut rewrite, 1, 0, PLENTY, now), None);
            step(&mut rewrite, deleted_mib, new_mib, headroom, now + Duration::from_secs(60 * minutes)).is_some()
        };
        assert!(!starts(127, 68, 127, PLENTY));
        assert!(starts(128, 0, 0, PLENTY) && starts(1, 69, 0, PLENTY) && starts(1, 0, 128, PLENTY));
        let quota = |mib| Headroom { quota: mib * MIB, ..PLENTY };
        assert!(starts(25, 0, 0, quota(100)) && starts(1, 0, 25, quota(100)) && !starts(24, 0, 24, quota(100)));
        assert!(starts(16, 0, 0, quota(0)) && !starts(15, 0, 0, quota(0)));
        let disk = |mib| Headroom { disk: mib * MIB, ..PLENTY };
        assert!(starts(16, 0, 0, disk(2000)) && !starts(16, 69, 0, disk(1500)));
        assert!(starts(500, 0, 0, disk(200)) && !starts(500, 0, 0, disk(90)));
    }

    #[test]
    fn rewrite_passes_over_the_keys_once_while_new_deletions_arrive() {
        let mut rewrite = HistoryRewrite::default();
        let steps =
            [500, 1, 1, 1, 1].map(|deleted_mib| step(&mut rewrite, deleted_mib, 0, PLENTY, holdfast_base::rt::now()));
        assert_eq!(steps, [Some((0, 19)), Some((19, 39)), Some((39, 59)), Some((59, 79)), None]);
    }
}

//! Estimates the space of a column's deleted rows, from their number and the average size of a row.
//!
//! The numbers are from the properties in the files, because [`LiveFile`] has none for those from before the engine was
//! opened. RocksDB may have to open each file for them, so they are cached for each level.

use rocksdb::{ColumnFamily, DB, LiveFile, properties};

use super::garbage::total_bytes;

/// RocksDB has seven levels by default.
const LAST_LEVEL: usize = 6;
/// The last level has most files. On average, an estimate reads at most so many of them.
const COUNTED_FILES_MAX: usize = 50;
/// Estimates that are skipped after a file was unreadable, because reading a bad sector may take seconds.
const SKIPPED_AFTER_FAILURE: usize = 30;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Garbage {
    pub bytes: u64,
    /// Whether a view has kept deleted rows through their compaction into the last level.
    pub is_in_last_level: bool,
    /// Whether some of those are in files from before the engine was opened.
    pub is_in_old_files: bool,
}

impl Garbage {
    /// Whether this file may have deleted rows, although no other overlaps it.
    pub fn may_be_in(self, file: &LiveFile) -> bool {
        let may_have_deletions = file.num_deletions > 0 || (self.is_in_old_files && file.num_entries == 0);
        self.is_in_last_level && file.level as usize == LAST_LEVEL && may_have_deletions
    }
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct RowCounts {
    values: u64,
    deletions: u64,
}

#[derive(Debug, Default)]
pub(super) struct DeletedRows {
    /// With the bytes that each level had when it was counted.
    levels: [(u64, RowCounts); LAST_LEVEL + 1],
    /// Estimates until the last level may be counted again.
    recount_delay: usize,
    /// Estimates until any level may be counted again.
    retry_delay: usize,
}

impl DeletedRows {
    /// `files` are all of the column. `count` reads a level; there is no estimate if that fails.
    pub fn estimate(
        &mut self,
        files: &[LiveFile],
        mut count: impl FnMut(usize) -> Option<RowCounts>,
    ) -> Option<Garbage> {
        if self.retry_delay > 0 {
            self.retry_delay -= 1;
            return None;
        }
        let of_level = |level| files.iter().filter(move |file| file.level as usize == level);
        self.recount_delay = self.recount_delay.saturating_sub(1);
        let (mut all_bytes, mut values, mut deletions) = (0, 0, 0);
        for (level, (counted_bytes, counts)) in self.levels.iter_mut().enumerate() {
            let bytes = total_bytes(of_level(level));
            if bytes != *counted_bytes && (level < LAST_LEVEL || self.recount_delay == 0) {
                if level == LAST_LEVEL {
                    self.recount_delay = of_level(level).count() / COUNTED_FILES_MAX;
                }
                let Some(counted) = count(level) else {
                    self.retry_delay = SKIPPED_AFTER_FAILURE;
                    return None;
                };
                (*counted_bytes, *counts) = (bytes, counted);
            }
            all_bytes += *counted_bytes;
            (values, deletions) = (values + counts.values, deletions + counts.deletions);
        }
        // In the last level, a deletion is in the file of its value. So this also finds a few large ones.
        let by_file = of_level(LAST_LEVEL).map(|file| {
            file.size as u64 / file.num_entries.saturating_sub(file.num_deletions).max(1) * file.num_deletions
        });
        let bytes = (all_bytes / values.max(1)).saturating_mul(deletions).max(by_file.sum()).min(total_bytes(files));
        let (kept, located) =
            (self.levels[LAST_LEVEL].1.deletions, of_level(LAST_LEVEL).map(|it| it.num_deletions).sum());
        Some(Garbage { bytes, is_in_last_level: kept > 0, is_in_old_files: kept > located })
    }

    /// After a rewrite, which old numbers would start again.
    pub fn recount_at_once(&mut self) {
        (self.recount_delay, self.retry_delay) = (0, 0);
    }
}

/// `None` if a file is unreadable. The C API has these numbers only as text.
pub(super) fn count(db: &DB, column: &ColumnFamily, level: usize) -> Option<RowCounts> {
    let text = db.property_value_cf(column, properties::aggregated_table_properties_at_level(level)).ok()??;
    let number = |name: &str| text.split("; ").find_map(|field| field.strip_prefix(name)?.parse::<u64>().ok());
    let (entries, deletions) = number("# entries=").zip(number("# deletions="))?;
    Some(RowCounts { values: entries.saturating_sub(deletions), deletions })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::rocks::garbage::tests::file;

    #[test]
    fn unreadable_level_is_counted_again_after_a_pause() {
        let (mut deleted, files) = (DeletedRows::default(), [file(0, 0, 9, 1)]);
        assert_eq!(deleted.estimate(&files, |_| None), None);
        let first = (0..100).find(|_| deleted.estimate(&files, |_| Some(RowCounts::default())).is_some());
        assert_eq!(first, Some(SKIPPED_AFTER_FAILURE));
    }

    #[test]
    fn large_last_level_is_not_counted_after_each_change() {
        let mut deleted = DeletedRows::default();
        // Each value is a file of 1 MiB. Returns the estimate in MiB, and the levels that were read.
        let mut estimate = |values: u64, deletions: u64| {
            let (mut files, mut read) = (vec![file(6, 0, 9, 1); values as usize], Vec::new());
            files.push(LiveFile { size: deletions as usize, ..file(0, 0, 9, 0) });
            let garbage = deleted.estimate(&files, |level| {
                read.push(level);
                Some(if level == 0 { RowCounts { values: 0, deletions } } else { RowCounts { values, deletions: 0 } })
            });
            (garbage.unwrap().bytes >> 20, read)
        };
        assert_eq!(estimate(150, 10), (10, vec![0, 6]));
        assert_eq!(estimate(151, 10), (10, vec![]));
        assert_eq!(estimate(151, 20), (20, vec![0]));
        assert_eq!(estimate(151, 20), (20, vec![6]));
    }
}

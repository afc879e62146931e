//! Damage that a start finds in the log.
//!
//! Only damage distinguishes a member that has lost writes, which replaces itself, from an old copy of its disk. So a
//! start queries the peers before it purges corrupt entries. It does not wait for peers that are down.

use std::path::Path;
use std::sync::Arc;

use super::StartError;
use super::open::{OpenedData, spawn_disk_work};
use crate::apply::CorruptEntries;
use crate::env::{Disk, sometimes};
use crate::types::{LogId, MemberRole};
use crate::wal::{CorruptEntry, Wal};

/// A purge overwrites two small files, which needs space on a copy-on-write file system.
const PURGE_FREE_BYTES_MIN: u64 = 1024 * 1024;

/// What recovery has seen in the entries that it has read.
pub struct LogDamage {
    is_found: bool,
    /// Corrupt entries that the state stands in for, ascending.
    covered: Vec<LogId>,
    /// Corrupt entries that must be fetched before they are applied, ascending.
    unapplied: Vec<LogId>,
}

impl LogDamage {
    /// Call it directly after the log was opened.
    pub fn new(log: &Wal, corrupt_entries: &[CorruptEntry], applied: Option<LogId>, role: MemberRole) -> Self {
        let (covered, unapplied) = split_corrupt_entries(corrupt_entries, applied);
        Self {
            // Recovery's repairs do not count: an old copy of a running member's disk has torn writes too.
            is_found: !corrupt_entries.is_empty() || log.ends_before_committed(),
            // The state of a witness cannot stand in for entries: see `raft/witness_log.rs`.
            covered: if role == MemberRole::Witness { Vec::new() } else { covered },
            unapplied,
        }
    }

    pub fn needs_purge(&self) -> bool {
        !self.covered.is_empty()
    }

    /// Logs and returns the entries that must be fetched.
    pub fn report_unapplied(&self) -> CorruptEntries {
        if let Some(first) = self.unapplied.first() {
            let (entries, doc) = (self.unapplied.len(), "docs/OPERATIONS.md#raft-log-corrupt");
            tracing::error!(event = "damage", entries, %first, doc, "raft log corrupt");
        }
        CorruptEntries::new(self.unapplied.clone())
    }
}

/// Splits the corrupt entries into those that the state covers, and the rest.
fn split_corrupt_entries(corrupt_entries: &[CorruptEntry], applied: Option<LogId>) -> (Vec<LogId>, Vec<LogId>) {
    let log_ids = corrupt_entries.iter().copied().map(CorruptEntry::log_id);
    log_ids.partition(|corrupt_entry| applied.is_some_and(|applied| corrupt_entry.index <= applied.index))
}

impl OpenedData {
    /// Whether the log has damage, which may also have taken entries without a trace. Reads the entries that recovery
    /// has skipped.
    pub async fn find_log_damage(&self, wal_dir: &Path) -> Result<bool, StartError> {
        if self.log_damage.is_found {
            return Ok(true);
        }
        let (log, dir) = (Arc::clone(&self.log), wal_dir.to_owned());
        spawn_disk_work(move || {
            let mut next = Some(0);
            while let Some(from) = next.filter(|from| *from < log.unverified_end() && log.corrupt_entries().is_empty())
            {
                next =
                    log.verify_entries(from).map_err(|source| StartError::LogCorrupt { dir: dir.clone(), source })?;
            }
            Ok(!log.corrupt_entries().is_empty())
        })
        .await
    }

    /// Purges the log up to the newest corrupt entry that the state covers. A leader could not send that entry, so a
    /// follower that needs it gets a snapshot.
    ///
    /// If the state cannot be flushed or a disk is short, the file check of the running member has them purged later.
    pub async fn purge_covered_damage(&self, disk: &Arc<dyn Disk>, wal_dir: &Path) -> Result<(), StartError> {
        let Some(&newest) = self.log_damage.covered.last() else { return Ok(()) };
        let (log, store) = (Arc::clone(&self.log), Arc::clone(&self.store));
        let (disk, dir) = (Arc::clone(disk), wal_dir.to_owned());
        let try_purge = move || {
            let is_short = disk.free_bytes(&dir).is_ok_and(|free| free < PURGE_FREE_BYTES_MIN);
            // Flushed first, because the purged entries could not be replayed.
            if is_short || store.flush_if_space().is_err() {
                return Ok(false);
            }
            log.purge(newest).map(|()| true).map_err(|source| StartError::LogCorrupt { dir, source })
        };
        if !spawn_disk_work(try_purge).await? {
            tracing::info!(%newest, "purge of corrupt log entries deferred");
            return Ok(());
        }
        sometimes!(CoveredCorruptEntryPurged);
        let (entries, doc) = (self.log_damage.covered.len(), "docs/OPERATIONS.md#raft-log-corrupt");
        tracing::error!(event = "damage", entries, %newest, doc, "corrupt log entries purged");
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrupt_entries_are_split_by_the_applied_index() {
        let at = |index| LogId { term: 1, index };
        let corrupt_entries = [0, 3, 5, 6].map(|index| CorruptEntry { term: 1, index });
        assert_eq!(split_corrupt_entries(&corrupt_entries, None), (vec![], vec![at(0), at(3), at(5), at(6)]));
        assert_eq!(split_corrupt_entries(&corrupt_entries, Some(at(0))), (vec![at(0)], vec![at(3), at(5), at(6)]));
        assert_eq!(split_corrupt_entries(&corrupt_entries, Some(at(5))), (vec![at(0), at(3), at(5)], vec![at(6)]));
    }
}

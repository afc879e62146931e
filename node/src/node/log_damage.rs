//! Damage that a start finds in the log.
//!
//! Only damage distinguishes a member that has lost writes, which replaces itself, from an old copy of its disk. So a
//! start leaves corrupt entries in place, and `raft/log/snapshot_fallback.rs` purges them once there is a leader.
//! Only a short disk purges them earlier.

use std::path::Path;
use std::sync::Arc;

use holdfast_base::types::LogId;
use holdfast_store::wal::CorruptEntry;

use super::StartError;
use super::open::{OpenedData, spawn_disk_work};
use crate::apply::CorruptEntries;
use crate::raft::is_applied;

/// Logs and returns the corrupt entries that must be fetched before they are applied.
pub fn report_unapplied(corrupt_entries: &[CorruptEntry], applied: Option<LogId>) -> CorruptEntries {
    let log_ids = corrupt_entries.iter().copied().map(CorruptEntry::log_id);
    let unapplied: Vec<_> = log_ids.filter(|entry| !is_applied(*entry, applied.unwrap_or_default())).collect();
    if let Some(first) = unapplied.first() {
        let (entries, doc) = (unapplied.len(), "docs/runbooks/corruption.md#raft-log");
        tracing::error!(event = "damage", entries, %first, doc, "raft log corrupt");
    }
    CorruptEntries::new(unapplied)
}

impl OpenedData {
    /// Whether the log has damage, which may also have taken entries without a trace. Reads the entries that recovery
    /// has skipped.
    pub async fn find_log_damage(&self, wal_dir: &Path) -> Result<bool, StartError> {
        if self.is_log_damaged {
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
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_entries_after_the_applied_one_must_be_fetched() {
        let at = |index| LogId { term: 1, index };
        let corrupt_entries = [0, 3, 5, 6].map(|index| CorruptEntry { term: 1, index });
        let unapplied = |applied| report_unapplied(&corrupt_entries, applied).list();
        assert_eq!(unapplied(None), [0, 3, 5, 6].map(at));
        assert_eq!(unapplied(Some(at(0))), [0, 3, 5, 6].map(at));
        assert_eq!(unapplied(Some(at(5))), [at(6)]);
    }
}

//! Makes index records durable.
//!
//! ```text
//!   frames of a batch --> fdatasync --> its index records --> acknowledgement --> next batch --> fdatasync
//!                                                                            \--> 5 to 10 ms idle --> this sync
//! ```
//!
//! An index record proves that its entry was synced, so it is written after that sync. The next batch's sync makes it
//! durable too. Without a next batch, [`Wal::sync_index_records`] does.

use holdfast_base::env::{DiskFile, OpenMode, mutant_active};

use super::error::WalError;
use super::log::{Wal, WalState};
use super::segment::Segment;

/// Counts batches, to find out which index records are durable.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct IndexSyncProgress {
    pub written: u64,
    /// Index records of this many batches are durable.
    pub indexed: u64,
}

impl WalState {
    /// All index records written so far are durable.
    pub fn all_indexed(&mut self) {
        self.batches.indexed = self.batches.written;
    }
}

/// Syncs a segment after a write of entries or index records.
pub(super) fn sync_segment(segment: &Segment, file: &dyn DiskFile) -> Result<(), WalError> {
    if mutant_active!(EntriesNotSynced) {
        return Ok(());
    }
    file.sync().map_err(WalError::io(&segment.path, "entry sync"))
}

impl Wal {
    /// The number of batches written since the log was opened, or `None` during a write. While it does not change, the
    /// log is idle.
    pub fn batches_if_idle(&self) -> Option<u64> {
        let _no_write = self.writer.try_lock()?;
        Some(self.shared.read().batches.written)
    }

    /// Makes the last batch's index records durable, with at most one sync. Call it when idle; appends and reads
    /// continue meanwhile.
    pub fn sync_index_records(&self) -> Result<(), WalError> {
        let (written, newest) = {
            let shared = self.shared.read();
            if shared.batches.indexed == shared.batches.written {
                return Ok(());
            }
            (shared.batches.written, shared.segments.last().map(|index| std::sync::Arc::clone(&index.segment)))
        };
        // With a file handle of its own, because a failed sync is reported once to each: it must not be hidden from the
        // writer. If the segment cannot be opened (it was removed, or too many files are open), the next batch's sync
        // will do.
        let Some(segment) = newest else { return Ok(()) };
        let Ok(file) = self.disk.open(&segment.path, OpenMode::Read) else { return Ok(()) };
        self.run_write(|| sync_segment(&segment, file.as_ref()))?;
        let mut shared = self.shared.write();
        shared.batches.indexed = shared.batches.indexed.max(written);
        Ok(())
    }

    /// Before a new segment: the next batch's sync will not cover the old one.
    pub(super) fn seal_newest_segment(&self) -> Result<(), WalError> {
        let batches = self.shared.read().batches;
        let newest = self.shared.read().segments.last().map(|index| std::sync::Arc::clone(&index.segment));
        if let Some(segment) = newest.filter(|_| batches.indexed < batches.written) {
            sync_segment(&segment, segment.file.as_ref())?;
        }
        self.shared.write().all_indexed();
        Ok(())
    }
}

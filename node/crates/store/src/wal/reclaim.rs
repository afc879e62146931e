//! Removes the files of purged segments, and frees their blocks in steps.
//!
//! A file system that is mounted with `discard` passes freed blocks to the device, which may delay writes meanwhile.
//! All members purge at about the same entry, so a quorum would wait. Therefore the log keeps a removed file open and
//! truncates it gradually, like RocksDB's `DeleteScheduler`. If the process ends, the file system frees the rest.

use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Weak};

use holdfast_base::env::{DiskFile, OpenMode};

use super::Wal;
use super::error::WalError;
use super::segment::{Geometry, Segment};

/// The steps for a segment, if no other one waits. By default, each frees 1 MiB.
const STEPS: u64 = 64;
/// Further files are freed at once.
const FILES_MAX: usize = 16;
/// With less free space, all files are freed at once. Well above the limits at which a member saves space.
const GRADUAL_FREE_BYTES_MIN: u64 = 4 * 1024 * 1024 * 1024;

/// A file of purged entries that still has its name.
#[derive(Debug)]
pub(super) struct PurgedSegment {
    pub path: PathBuf,
    /// Alive while a read continues that began before the purge.
    readers: Weak<dyn DiskFile>,
}

impl PurgedSegment {
    pub fn of(segment: &Segment) -> Self {
        Self { path: segment.path.clone(), readers: Arc::downgrade(&segment.file) }
    }
}

impl Wal {
    /// Removes the files of purged entries, and frees some of their blocks. Returns whether another step is needed.
    pub fn reclaim_step(&self) -> Result<bool, WalError> {
        let mut files = self.unlinked_files.lock();
        let unlinked = self.unlink_purged_segments(FILES_MAX - files.len()).inspect_err(|_| files.clear())?;
        files.extend(unlinked);
        let Some(first) = files.front() else { return Ok(false) };
        // Steps grow with the backlog, so that they keep up with a busy log.
        let bytes = Geometry::of(&self.options).file_bytes().div_ceil(STEPS) * files.len() as u64;
        if self.free_bytes().unwrap_or(0) < GRADUAL_FREE_BYTES_MIN {
            files.clear();
        } else if !shrink(first.as_ref(), bytes).unwrap_or(false) {
            // After an error too, because closing the file frees its blocks.
            files.pop_front();
        }
        Ok(!files.is_empty())
    }

    /// Removes the files of purged entries, and frees all their blocks.
    pub(super) fn reclaim_all(&self) -> Result<(), WalError> {
        let mut files = self.unlinked_files.lock();
        files.clear();
        self.unlink_purged_segments(0).map(drop)
    }

    /// Returns up to `kept_max` open files without readers, once their removal is durable. After a crash before that,
    /// the next start removes them.
    fn unlink_purged_segments(&self, kept_max: usize) -> Result<Vec<Arc<dyn DiskFile>>, WalError> {
        let (mut segments, mut kept) = (self.purged_segments.lock(), Vec::new());
        if segments.is_empty() {
            return Ok(kept);
        }
        let failed = WalError::io(&self.dir, "removal of purged segments");
        while let Some(PurgedSegment { path, readers }) = segments.last() {
            if self.disk.exists(path).map_err(&failed)? {
                if kept.len() < kept_max && readers.strong_count() == 0 {
                    kept.extend(self.disk.open(path, OpenMode::ReadWrite).ok());
                }
                self.disk.remove_file(path).map_err(&failed)?;
            }
            segments.pop();
        }
        drop(segments);
        self.disk.sync_dir(&self.dir).map_err(&failed)?;
        Ok(kept)
    }
}

/// Returns false if the file should be closed instead.
pub(super) fn shrink(file: &dyn DiskFile, bytes: u64) -> io::Result<bool> {
    let length = file.len()?;
    // An operator's copy may be a hard link.
    if length <= bytes || file.has_name()? {
        return Ok(false);
    }
    file.set_len(length - bytes)?;
    // Otherwise the journal would collect the steps, and discard their blocks together.
    file.sync()?;
    Ok(true)
}

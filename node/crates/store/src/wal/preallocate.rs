//! Preallocates the next segment, filled with zeros.
//!
//! Overwriting written blocks needs no file system metadata, so fdatasync does not wait for the journal. Measured on
//! ext4 (4 KiB entries, median of 600): 117 us into written zeros, 148 us into a hole or past the end, 188 to 200 us
//! into unwritten extents of `fallocate`.
//!
//! The zeros are written slowly, because they compete with the entries for the disk. Rotation does not wait for them:
//! the rest of a new file reads as zeros too. A log that outruns them has the slower syncs.
//!
//! The spare is also the log's reserve on a full disk, because its blocks are allocated. So a restart keeps it.
//! On a copy-on-write file system it reserves nothing.

use std::io;
use std::path::Path;
use std::sync::Arc;

use holdfast_base::env::{Disk, DiskFile, OpenMode, mutant_active};

use super::Wal;
use super::error::WalError;
use super::segment::{Geometry, Segment, SegmentHeader};

/// The file's name until it becomes a segment.
pub(super) const SPARE_NAME: &str = "spare";
/// Free space to leave beside a spare, for a state on the same file system.
pub const FREE_BYTES_MIN: u64 = 128 * 1024 * 1024;
/// The steps for a segment, unless it is small or they are urgent. By default, each has 256 KiB.
const STEPS: u64 = 256;
const STEP_UNIT_BYTES: u64 = 8 * 1024;
const URGENT_STEP_BYTES: u64 = 4 * 1024 * 1024;
/// Zeros per write. The allocator would keep a buffer for a whole step.
const WRITE_BYTES: u64 = 64 * 1024;

/// Progress of the next segment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PreallocationStep {
    /// Nothing left to do.
    Done,
    /// The log can use the spare, and another step makes more of its syncs fast.
    More,
    /// Another step is needed before the log can use the spare, or can count on it while the disk fills.
    Urgent,
}

/// Gives up the reserve of a log that is not open, because a start needs the space.
pub fn remove_spare(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    let path = dir.join(SPARE_NAME);
    if disk.exists(&path)? { disk.remove_file(&path) } else { Ok(()) }
}

#[derive(Debug)]
pub(super) struct PreallocatedSegment {
    pub file: Arc<dyn DiskFile>,
    pub geometry: Geometry,
    /// Bytes zeroed and synced.
    zeroed: u64,
    /// Whether this run created the file.
    is_new: bool,
}

impl PreallocatedSegment {
    /// Whether all its blocks are written, and so allocated even without `fallocate`.
    pub fn is_ready(&self) -> bool {
        self.zeroed == self.geometry.file_bytes()
    }

    /// Whether the whole file reads as zeros.
    fn is_blank(&self) -> bool {
        self.is_new || self.is_ready()
    }
}

impl Wal {
    /// Does one step (a few milliseconds). Call it when idle; appends, syncs and reads continue meanwhile.
    pub fn preallocate_next(&self) -> Result<PreallocationStep, WalError> {
        self.check_poison()?;
        let mut slot = self.preallocated.lock();
        let result = self.preallocate_step(&mut slot);
        if result.is_err() && slot.take().is_some() {
            // An unfinished spare only takes up space.
            let _removed_by_the_next_step = self.disk.remove_file(&self.dir.join(SPARE_NAME));
        }
        result
    }

    fn preallocate_step(&self, slot: &mut Option<PreallocatedSegment>) -> Result<PreallocationStep, WalError> {
        let path = self.dir.join(SPARE_NAME);
        let failed = WalError::io(&path, "segment preallocation");
        let spare = match slot {
            Some(spare) => spare,
            None => {
                let geometry = Geometry::of(&self.options);
                let bytes = geometry.file_bytes();
                let kept = self.reopen_spare(&path, bytes).map_err(&failed)?;
                let is_allocated = kept.is_some();
                if !is_allocated && !self.has_space_for_spare().map_err(&failed)? {
                    return Err(WalError::NoSpace { dir: self.dir.clone(), bytes });
                }
                let file = match kept {
                    Some(file) => file,
                    None => self.disk.open(&path, OpenMode::CreateNew).map_err(&failed)?,
                };
                // The zeros of an earlier run may be incomplete.
                let spare = slot.insert(PreallocatedSegment { file, geometry, zeroed: 0, is_new: !is_allocated });
                if !is_allocated {
                    spare.file.allocate(bytes).map_err(&failed)?;
                }
                spare
            }
        };
        let left = spare.geometry.file_bytes() - spare.zeroed;
        if left == 0 {
            return Ok(PreallocationStep::Done);
        }
        let is_urgent = !spare.is_blank() || !self.has_space_for_spare().map_err(&failed)?;
        let slow_step = spare.geometry.data_bytes.div_ceil(STEPS).next_multiple_of(STEP_UNIT_BYTES);
        let step = left.min(if is_urgent { URGENT_STEP_BYTES } else { slow_step });
        let (zeros, end) = (vec![0; step.min(WRITE_BYTES) as usize], spare.zeroed + step);
        for offset in (spare.zeroed..end).step_by(zeros.len()) {
            spare.file.write_all_at(&zeros[..(end - offset).min(WRITE_BYTES) as usize], offset).map_err(&failed)?;
        }
        spare.file.sync().map_err(&failed)?;
        spare.zeroed += step;
        if spare.is_ready() {
            return Ok(PreallocationStep::Done);
        }
        Ok(if is_urgent { PreallocationStep::Urgent } else { PreallocationStep::More })
    }

    fn has_space_for_spare(&self) -> io::Result<bool> {
        Ok(self.disk.free_bytes(&self.dir)? >= Geometry::of(&self.options).file_bytes() + FREE_BYTES_MIN)
    }

    /// The spare of an earlier run. A full disk would not return its blocks. One of another size is removed.
    fn reopen_spare(&self, path: &Path, bytes: u64) -> io::Result<Option<Arc<dyn DiskFile>>> {
        if !self.disk.exists(path)? {
            return Ok(None);
        }
        let file = self.disk.open(path, OpenMode::ReadWrite)?;
        if file.len()? == bytes {
            return Ok(Some(file));
        }
        self.disk.remove_file(path)?;
        Ok(None)
    }

    /// Turns a blank spare of the right layout into this segment, if it is not locked.
    ///
    /// Keeps the lock until the rename: [`Wal::preallocate_next`] would remove the file under its old name, and entries
    /// would be synced into a file without a name.
    pub(super) fn rename_to_segment(&self, header: &SegmentHeader) -> Result<Option<Segment>, WalError> {
        let Some(mut slot) = self.preallocated.try_lock() else { return Ok(None) };
        let fits = |spare: &PreallocatedSegment| spare.is_blank() && spare.geometry == header.geometry;
        let Some(spare) = slot.take_if(|spare| fits(spare)) else { return Ok(None) };
        let path = self.dir.join(SPARE_NAME);
        let failed = WalError::io(&path, "segment activation");
        spare.file.write_all_at(&header.encode(), 0).map_err(&failed)?;
        spare.file.sync().map_err(&failed)?;
        let named = Segment::path_in(&self.dir, header.first);
        self.disk.rename(&path, &named).map_err(&failed)?;
        if !mutant_active!(SegmentNameNotSynced) {
            self.disk.sync_dir(&self.dir).map_err(&failed)?;
        }
        Ok(Some(Segment { path: named, file: spare.file, header: *header }))
    }
}

//! Faults for tests: crashes, errors, corruption.
//!
//! Corruption affects cache and disk, as if the block had been evicted and read again.

use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use super::FaultyDisk;
use super::medium::{Medium, SECTOR_BYTES};

/// Which unsynced changes survive a power loss.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CrashPolicy {
    /// None.
    LoseUnsynced,
    /// A random number of the oldest changes, the last one torn at a sector.
    KeepPrefix,
    /// Random sectors and names.
    KeepSubset,
}

impl CrashPolicy {
    pub const ALL: [Self; 3] = [Self::LoseUnsynced, Self::KeepPrefix, Self::KeepSubset];
}

/// Operations on the disk so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskCounters {
    /// Of files and directories, including failed ones.
    pub syncs: u64,
    pub bytes_written: u64,
    /// Calls that change data or make it durable.
    pub changes: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SyncFault {
    Never,
    /// Once, after this many that succeed.
    After(u32),
    Always,
}

impl SyncFault {
    /// Whether the next sync fails. This call counts as one.
    pub(super) fn hits_next(&mut self) -> bool {
        match *self {
            Self::Never => false,
            Self::Always => true,
            Self::After(syncs) => {
                *self = syncs.checked_sub(1).map_or(Self::Never, Self::After);
                syncs == 0
            }
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum WriteFault {
    Lost,
    Misdirected { sector: usize },
}

impl FaultyDisk {
    /// Equal seeds and calls give equal crashes.
    pub fn new(seed: u64) -> Self {
        Self { medium: Arc::new(Mutex::new(Medium::new(seed))) }
    }

    /// Copies the whole disk, with a new seed.
    pub fn copy(&self, seed: u64) -> Self {
        let mut medium = self.medium.lock().clone();
        medium.reseed(seed);
        Self { medium: Arc::new(Mutex::new(medium)) }
    }

    // ---- the end of a run ----

    /// Power loss: open handles become invalid, active faults remain.
    pub fn crash(&self, policy: CrashPolicy) {
        self.medium.lock().crash(policy);
    }

    /// The process ends, but not the machine: open handles become invalid, no data is lost.
    pub fn kill(&self) {
        self.medium.lock().restart_process();
    }

    /// Power loss after which exactly those unsynced sectors and names survive whose bit is set, beginning with the
    /// oldest.
    pub fn crash_keeping(&self, kept: u64) {
        self.medium.lock().crash_keeping(kept);
    }

    /// Unsynced sectors and names, which a power loss keeps or loses one by one.
    pub fn unsynced_parts(&self) -> usize {
        self.medium.lock().unsynced_parts().len()
    }

    /// The power fails during the change after `changes` more. From then on everything fails, until
    /// [`FaultyDisk::crash`] decides what survives.
    pub fn power_off_after(&self, changes: u64) {
        self.medium.lock().changes_until_power_loss = Some(changes + 1);
    }

    /// False after [`FaultyDisk::power_off_after`] has taken effect.
    pub fn has_power(&self) -> bool {
        self.medium.lock().check_power().is_ok()
    }

    // ---- errors ----

    /// The next sync fails with EIO, and its data is lost.
    pub fn fail_next_sync(&self) {
        self.fail_sync_after(0);
    }

    /// The same after `syncs` more that succeed.
    pub fn fail_sync_after(&self, syncs: u32) {
        self.medium.lock().sync_faults = SyncFault::After(syncs);
    }

    pub fn fail_all_syncs(&self) {
        self.medium.lock().sync_faults = SyncFault::Always;
    }

    /// With this error code of the operating system.
    pub fn fail_writes(&self, error_number: i32) {
        self.medium.lock().write_error = Some(error_number);
    }

    /// Puts `dir` on a file system of its own.
    pub fn set_free_bytes(&self, dir: &Path, bytes: u64) {
        self.medium.lock().free_bytes.insert(dir.to_owned(), bytes);
    }

    /// Limits how many files can be created in `dir`, as reported.
    pub fn set_free_files(&self, dir: &Path, count: u64) {
        self.medium.lock().free_files.insert(dir.to_owned(), count);
    }

    /// Changes only what is reported.
    pub fn report_copy_on_write(&self) {
        self.medium.lock().is_copy_on_write = true;
    }

    /// Limits the sum of all file lengths, without holes. Beyond it, writes fail with ENOSPC.
    pub fn set_capacity_bytes(&self, bytes: u64) {
        self.medium.lock().capacity_bytes = bytes;
    }

    /// Reads of these sectors fail with EIO until they are overwritten.
    pub fn fail_reads(&self, path: &Path, range: Range<u64>) {
        self.with_file(path, |file| {
            let first = range.start as usize / SECTOR_BYTES;
            file.unreadable.extend(first..(range.end as usize).div_ceil(SECTOR_BYTES));
        });
    }

    /// The next write seems to succeed, even after a sync, but never reaches the disk.
    pub fn lose_next_write(&self, path: &Path) {
        self.medium.lock().write_faults.insert(path.to_owned(), WriteFault::Lost);
    }

    /// The next write reaches the disk at this offset, rounded down to a sector.
    pub fn misdirect_next_write(&self, path: &Path, offset: u64) {
        let fault = WriteFault::Misdirected { sector: offset as usize / SECTOR_BYTES };
        self.medium.lock().write_faults.insert(path.to_owned(), fault);
    }

    /// Ends all active errors. Lost and corrupt data remains so, and failed power stays off.
    pub fn clear_faults(&self) {
        let mut medium = self.medium.lock();
        medium.sync_faults = SyncFault::Never;
        medium.write_error = None;
        medium.write_faults.clear();
        medium.capacity_bytes = 1 << 40;
        medium.changes_until_power_loss = medium.changes_until_power_loss.filter(|left| *left == 0);
    }

    // ---- corruption ----

    pub fn flip_bit(&self, path: &Path, offset: u64, bit: u8) {
        self.corrupt(path, |bytes| {
            if let Some(byte) = bytes.get_mut(offset as usize) {
                *byte ^= 1 << (bit % 8);
            }
        });
    }

    pub fn overwrite(&self, path: &Path, offset: u64, with: &[u8]) {
        self.corrupt(path, |bytes| {
            for (index, byte) in bytes.iter_mut().skip(offset as usize).zip(with) {
                *index = *byte;
            }
        });
    }

    pub fn zero(&self, path: &Path, range: Range<u64>) {
        let zeros = vec![0; (range.end - range.start) as usize];
        self.overwrite(path, range.start, &zeros);
    }

    /// Replaces these bytes with random ones.
    pub fn fill_random(&self, path: &Path, range: Range<u64>) {
        let junk: Vec<u8> = {
            let mut medium = self.medium.lock();
            range.clone().map(|_| medium.random_below(256) as u8).collect()
        };
        self.overwrite(path, range.start, &junk);
    }

    /// Truncates the file, or extends it with zeros.
    pub fn resize(&self, path: &Path, length: u64) {
        self.corrupt(path, |bytes| bytes.resize(length as usize, 0));
    }

    /// As if the file system had lost the file.
    pub fn delete(&self, path: &Path) {
        self.medium.lock().remove_name(path);
    }

    /// Creates or replaces a durable file, not written by the node.
    pub fn write_durable(&self, path: &Path, bytes: &[u8]) {
        self.medium.lock().write_durable(path, bytes);
    }

    // ---- inspection ----

    /// The cached content, even of unreadable sectors.
    pub fn contents(&self, path: &Path) -> Option<Vec<u8>> {
        let medium = self.medium.lock();
        let inode = *medium.names.get(path)?;
        Some(medium.file(inode).cache.to_vec())
    }

    /// The sum of all file lengths, without holes.
    pub fn used_bytes(&self) -> u64 {
        self.medium.lock().used_bytes()
    }

    /// Blocks every use of the disk until the result is dropped.
    pub fn hang(&self) -> impl Sized {
        self.medium.lock()
    }

    pub fn counters(&self) -> DiskCounters {
        self.medium.lock().counters
    }

    fn corrupt(&self, path: &Path, damage: impl Fn(&mut Vec<u8>)) {
        self.with_file(path, |file| {
            file.cache.edit(&damage);
            file.durable.edit(&damage);
        });
    }

    /// Panics without the file, because a fault without effect would hide a failing test.
    fn with_file(&self, path: &Path, act: impl FnOnce(&mut super::medium::Inode)) {
        let mut medium = self.medium.lock();
        let inode = *medium.names.get(path).unwrap_or_else(|| panic!("no file {} to harm", path.display()));
        act(medium.file_mut(inode));
    }
}

//! An in-memory disk that loses, tears, corrupts or rejects data on command.
//!
//! It guarantees exactly what fsync does on a real machine:
//!
//! ```text
//!   write, set_len ---> cache (seen by reads) ---sync-----> medium ---crash---> cache
//!   create, rename ---> names (seen by reads) ---sync_dir-> medium ---crash---> names
//! ```
//!
//! - Writes are durable only after a sync; names only after a sync of their directory.
//! - Sectors of 512 bytes are atomic.
//! - A failed sync drops the dirty data: the cache still has it, but no later sync writes it (as on Linux: "Can
//!   Applications Recover from fsync Failures?", ATC'20). Other open files of the same file report the failure too.
//! - The power can fail during any change. Of a write, a sync or a rename under way, as of all unsynced changes, any
//!   part may survive.
//! - Handles from before a crash only return errors.
//!
//! Clones share the medium, so tests can keep it beyond the node. All randomness comes from the seed.

mod content;
mod inject;
mod medium;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

pub use inject::{CrashPolicy, DiskCounters};
use medium::{Medium, NameChange, medium_error};

use super::{Disk, DiskFile, DiskLock, OpenMode};

#[derive(Clone, Debug)]
pub struct FaultyDisk {
    medium: Arc<Mutex<Medium>>,
}

fn not_found(path: &Path) -> io::Error {
    io::Error::new(io::ErrorKind::NotFound, format!("{}: no such file or directory", path.display()))
}

fn parent_of(path: &Path) -> &Path {
    path.parent().unwrap_or(Path::new(""))
}

impl Disk for FaultyDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut medium = self.medium.lock();
        let inode = match (medium.names.get(path).copied(), mode) {
            (Some(_), OpenMode::CreateNew) => {
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, format!("{}: exists", path.display())));
            }
            (None, OpenMode::Read | OpenMode::ReadWrite) => return Err(not_found(path)),
            (Some(inode), _) => {
                medium.check_power()?;
                inode
            }
            (None, OpenMode::CreateNew) => {
                medium.count_change()?;
                if !medium.is_dir(parent_of(path)) {
                    return Err(not_found(parent_of(path)));
                }
                let inode = medium.create(path);
                medium.check_power()?;
                inode
            }
        };
        medium.open_handle(inode);
        let file = FaultyFile {
            medium: Arc::clone(&self.medium),
            path: path.to_owned(),
            inode,
            generation: medium.generation,
            writable: mode != OpenMode::Read,
            failed_syncs_seen: AtomicU64::new(medium.file(inode).failed_syncs),
        };
        Ok(Arc::new(file))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut medium = self.medium.lock();
        medium.count_change()?;
        medium.create_dirs(dir);
        medium.check_power()
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let medium = self.medium.lock();
        medium.check_power()?;
        if !medium.is_dir(dir) {
            return Err(not_found(dir));
        }
        let inside = medium.names.keys().chain(&medium.dirs).filter(|path| path.parent() == Some(dir));
        let mut names: Vec<String> =
            inside.filter_map(|path| Some(path.file_name()?.to_string_lossy().into_owned())).collect();
        names.sort();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let medium = self.medium.lock();
        medium.check_power()?;
        Ok(medium.names.contains_key(path) || medium.is_dir(path))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let mut medium = self.medium.lock();
        medium.count_change()?;
        if !medium.is_dir(parent_of(to)) {
            return Err(not_found(parent_of(to)));
        }
        if medium.is_dir(from) {
            if medium.names.contains_key(to) || medium.is_dir(to) {
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, format!("{}: exists", to.display())));
            }
            medium.change_name(NameChange::RenameDir { from: from.to_owned(), to: to.to_owned() });
            return medium.check_power();
        }
        let inode = *medium.names.get(from).ok_or_else(|| not_found(from))?;
        medium.change_name(NameChange::Rename { from: from.to_owned(), to: to.to_owned(), inode });
        medium.check_power()
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        let mut medium = self.medium.lock();
        medium.count_change()?;
        if !medium.names.contains_key(path) {
            return Err(not_found(path));
        }
        medium.change_name(NameChange::Unlink { path: path.to_owned() });
        medium.check_power()
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        let mut medium = self.medium.lock();
        medium.count_change()?;
        if !medium.is_dir(dir) {
            return Err(not_found(dir));
        }
        let files: Vec<PathBuf> = medium.names.keys().filter(|path| path.starts_with(dir)).cloned().collect();
        for path in files {
            medium.change_name(NameChange::Unlink { path });
        }
        let dirs: Vec<PathBuf> = medium.dirs.iter().filter(|path| path.starts_with(dir)).cloned().collect();
        for path in dirs.into_iter().rev() {
            medium.change_name(NameChange::RemoveDir { path });
        }
        medium.check_power()
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        let mut medium = self.medium.lock();
        medium.count_change()?;
        if !medium.is_dir(dir) {
            return Err(not_found(dir));
        }
        medium.counters.syncs += 1;
        medium.check_power()?;
        medium.sync_fault()?;
        medium.sync_names(dir);
        Ok(())
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let medium = self.medium.lock();
        medium.check_power()?;
        if let Some(free) = medium.free_bytes.get(dir) {
            return Ok(*free);
        }
        Ok(medium.capacity_bytes.saturating_sub(medium.used_bytes()))
    }

    fn is_copy_on_write(&self, _dir: &Path) -> bool {
        self.medium.lock().is_copy_on_write
    }

    fn free_files(&self, dir: &Path) -> io::Result<Option<u64>> {
        Ok(self.medium.lock().free_files.get(dir).copied())
    }

    /// There are no other users.
    fn permissions(&self, _: &Path) -> io::Result<u32> {
        self.medium.lock().check_power().map(|()| 0o700)
    }

    fn lock(&self, path: &Path) -> io::Result<Arc<dyn DiskLock>> {
        let mut medium = self.medium.lock();
        medium.check_power()?;
        if medium.locks.get(path).is_some_and(|holder| holder.strong_count() > 0) {
            return Err(io::ErrorKind::WouldBlock.into());
        }
        let lock = Arc::new(FaultyLock);
        medium.locks.insert(path.to_owned(), Arc::downgrade(&lock));
        Ok(lock)
    }
}

/// Locked until dropped, or until a crash.
#[derive(Debug)]
pub(super) struct FaultyLock;

impl DiskLock for FaultyLock {}

#[derive(Debug)]
struct FaultyFile {
    medium: Arc<Mutex<Medium>>,
    path: PathBuf,
    inode: u64,
    /// A different generation of the medium means a crash or kill since the file was opened.
    generation: u64,
    writable: bool,
    /// Of the file, when it was opened or last synced.
    failed_syncs_seen: AtomicU64,
}

impl FaultyFile {
    fn check(&self, medium: &Medium) -> io::Result<()> {
        if self.generation != medium.generation {
            return Err(io::Error::other(format!("{}: this handle is from before the crash", self.path.display())));
        }
        medium.check_power()
    }

    fn check_write(&self, medium: &mut Medium) -> io::Result<()> {
        self.check(medium)?;
        if !self.writable {
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, "opened for reading only"));
        }
        medium.count_change()?;
        medium.write_fault()
    }
}

impl DiskFile for FaultyFile {
    fn len(&self) -> io::Result<u64> {
        let medium = self.medium.lock();
        self.check(&medium)?;
        Ok(medium.file(self.inode).cache.len() as u64)
    }

    fn has_name(&self) -> io::Result<bool> {
        let medium = self.medium.lock();
        self.check(&medium)?;
        Ok(medium.names.values().any(|inode| *inode == self.inode))
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let medium = self.medium.lock();
        self.check(&medium)?;
        medium.read(self.inode, buffer, offset)
    }

    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let mut medium = self.medium.lock();
        self.check_write(&mut medium)?;
        medium.write(&self.path, self.inode, data, offset)?;
        medium.check_power()
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        let mut medium = self.medium.lock();
        self.check_write(&mut medium)?;
        medium.set_len(self.inode, length)?;
        medium.check_power()
    }

    /// Length counts against the capacity, so extending reserves space.
    fn allocate(&self, length: u64) -> io::Result<()> {
        self.set_len(length)
    }

    fn sync(&self) -> io::Result<()> {
        let mut medium = self.medium.lock();
        self.check(&medium)?;
        medium.count_change()?;
        medium.counters.syncs += 1;
        medium.check_power()?;
        if medium.sync_fault().is_ok() {
            medium.sync_file(self.inode);
        } else {
            medium.discard_dirty(self.inode);
        }
        let failed = medium.file(self.inode).failed_syncs;
        if self.failed_syncs_seen.swap(failed, Ordering::Relaxed) == failed { Ok(()) } else { Err(medium_error()) }
    }
}

impl Drop for FaultyFile {
    fn drop(&mut self) {
        let mut medium = self.medium.lock();
        if self.generation == medium.generation {
            medium.close_handle(self.inode);
        }
    }
}

#[cfg(test)]
mod tests;

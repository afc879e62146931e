//! The interface to the disk.
//!
//! All calls block, so they run outside the async threads. File content is durable after [`DiskFile::sync`], names
//! after [`Disk::sync_dir`]. The faulty disk reveals missing syncs.

use std::fmt::Debug;
use std::io;
use std::path::Path;
use std::sync::Arc;

/// How [`Disk::open`] treats existing and missing files.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum OpenMode {
    /// Writes are rejected.
    Read,
    /// The file must exist.
    ReadWrite,
    /// The file must not exist.
    CreateNew,
}

/// In the root of ext4 and other file systems, so that a mount point is never quite empty.
pub const LOST_AND_FOUND: &str = "lost+found";

/// Paths are absolute on a real machine; the faulty disk accepts any.
pub trait Disk: Debug + Send + Sync + 'static {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>>;

    /// Also makes the names durable.
    fn create_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Sorted names (not paths) of files and directories.
    fn list(&self, dir: &Path) -> io::Result<Vec<String>>;

    fn exists(&self, path: &Path) -> io::Result<bool>;

    /// Replaces `to` if it exists. Durable after [`Disk::sync_dir`] of the parent.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;

    fn remove_file(&self, path: &Path) -> io::Result<()>;

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()>;

    /// Makes the names in `dir` durable.
    fn sync_dir(&self, dir: &Path) -> io::Result<()>;

    /// For unprivileged users, in bytes.
    fn free_bytes(&self, dir: &Path) -> io::Result<u64>;

    /// How many more files the file system can have. `None` if it has no fixed number.
    fn free_files(&self, _dir: &Path) -> io::Result<Option<u64>> {
        Ok(None)
    }

    /// Whether each write takes new blocks, as on ZFS and btrfs. Then allocated blocks reserve nothing.
    fn is_copy_on_write(&self, _dir: &Path) -> bool {
        false
    }

    /// Makes later reads of a file return what the medium has, if that is not what the page cache has. Does nothing
    /// for directories and missing files.
    fn revalidate_cache(&self, _path: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Writes those parts of a file again that differ between the page cache and the medium. Only for files that do
    /// not change, and whose cached content is verified. Returns whether there were any.
    fn rewrite_from_cache(&self, _path: &Path) -> io::Result<bool> {
        Ok(false)
    }

    /// Fails, with the path, if `dir` or a file directly in it exists and cannot be opened.
    fn check_readable(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    /// Unix permission bits.
    fn permissions(&self, path: &Path) -> io::Result<u32>;

    /// Locks a file, created if missing, until the value is dropped or the process ends. `WouldBlock` if this or
    /// another process has locked it.
    fn lock(&self, path: &Path) -> io::Result<Arc<dyn DiskLock>>;
}

/// A locked file. Dropping it releases the lock.
pub trait DiskLock: Debug + Send + Sync {}

/// Reads a file, but at most its first `bytes_max` bytes.
pub fn read_file(disk: &dyn Disk, path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    let file = disk.open(path, OpenMode::Read)?;
    let mut bytes = vec![0; usize::try_from(file.len()?.min(bytes_max)).unwrap_or(0)];
    file.read_exact_at(&mut bytes, 0)?;
    Ok(bytes)
}

/// Like [`read_file`]. `None` if the file does not exist.
pub fn read_file_if_exists(disk: &dyn Disk, path: &Path, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    if disk.exists(path)? { read_file(disk, path, bytes_max).map(Some) } else { Ok(None) }
}

/// Threads can share an open file, as all calls specify their offset.
pub trait DiskFile: Debug + Send + Sync {
    /// Length in bytes.
    fn len(&self) -> io::Result<u64>;

    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Whether a directory still has a link to the file. True if that is unknown.
    fn has_name(&self) -> io::Result<bool> {
        Ok(true)
    }

    /// Fills `buffer` or fails with `UnexpectedEof`.
    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Writes all of `data`; the file grows as needed.
    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()>;

    /// New bytes read as zeros.
    fn set_len(&self, length: u64) -> io::Result<()>;

    /// Extends the file and allocates its blocks, so that writes to them never lack space. Without enough space, fails
    /// and changes nothing. File systems that cannot allocate only extend it. See also
    /// [`Disk::is_copy_on_write`].
    fn allocate(&self, length: u64) -> io::Result<()>;

    /// Passes earlier writes to the device without waiting for them, as RocksDB's `bytes_per_sync` does. Otherwise the
    /// sync of a large file would delay those of the log. Makes nothing durable; the next sync reports errors.
    fn start_writeback(&self) {}

    /// Makes earlier writes and the length durable (`fdatasync`).
    fn sync(&self) -> io::Result<()>;
}

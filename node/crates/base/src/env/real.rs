//! The real disk. Only this file, `owner.rs` and `storage/rocks/mod.rs` access the file system.
#![allow(clippy::disallowed_methods, reason = "this is the replacement that the ban names")]

use std::fs::{self, File, OpenOptions};
use std::io;
use std::os::unix::fs::{FileExt, MetadataExt as _, PermissionsExt as _};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use rustix::fs::{FlockOperation, flock};
use rustix::io::Errno;

use super::{Disk, DiskFile, DiskLock, OpenMode};

const PERMISSION_BITS: u32 = 0o777;
/// The process's original umask, still used for log files, which other users' programs may collect.
static UMASK_AT_START: AtomicU32 = AtomicU32::new(0o022);

#[derive(Clone, Copy, Debug, Default)]
pub struct RealDisk;

/// Adds the path to an error, or only to the log if the error has a code.
fn with_path(path: &Path, error: &io::Error) -> io::Error {
    match error.raw_os_error() {
        // Preserve the code: callers check for EIO (corruption) and ENOSPC.
        Some(code) => {
            tracing::debug!(path = %path.display(), code, "disk call failed");
            io::Error::from_raw_os_error(code)
        }
        None => io::Error::new(error.kind(), format!("{}: {error}", path.display())),
    }
}

/// Syncs the parents, which store the new names. After an error it removes the new directories, because the next call
/// would take them for durable.
fn create_synced_dirs(dir: &Path, sync: impl Fn(&Path) -> io::Result<()>) -> io::Result<()> {
    // So that a relative path has a parent too.
    let dir = Path::new(".").join(dir);
    let missing = dir.ancestors().take_while(|dir| !dir.is_dir()).count();
    let created = fs::create_dir_all(&dir).map_err(|error| with_path(&dir, &error));
    let synced = created.and_then(|()| dir.ancestors().skip(1).take(missing).try_for_each(sync));
    synced.inspect_err(|_| dir.ancestors().take(missing).for_each(|new| drop(fs::remove_dir(new))))
}

/// For writing, which an exclusive lock needs on NFS. Otherwise for reading, so that a read-only copy can be checked,
/// and a process of another user fails later, at a file that it cannot read.
fn open_to_lock(path: &Path) -> io::Result<File> {
    let writable = OpenOptions::new().read(true).write(true).create(true).truncate(false).open(path);
    writable.or_else(|error| File::open(path).map_err(|_also_unreadable| error))
}

impl Disk for RealDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        options.read(true);
        match mode {
            OpenMode::Read => {}
            OpenMode::ReadWrite => {
                options.write(true);
            }
            OpenMode::CreateNew => {
                options.write(true).create_new(true);
            }
        }
        let file = options.open(path).map_err(|error| with_path(path, &error))?;
        Ok(Arc::new(RealFile { file }))
    }

    fn create_dir_all(&self, dir: &Path) -> io::Result<()> {
        create_synced_dirs(dir, |parent| self.sync_dir(parent))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names = Vec::new();
        for entry in fs::read_dir(dir).map_err(|error| with_path(dir, &error))? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort();
        Ok(names)
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        path.try_exists()
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to).map_err(|error| with_path(from, &error))
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path).map_err(|error| with_path(path, &error))
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        fs::remove_dir_all(dir).map_err(|error| with_path(dir, &error))
    }

    fn sync_dir(&self, dir: &Path) -> io::Result<()> {
        File::open(dir).and_then(|dir| dir.sync_all()).map_err(|error| with_path(dir, &error))
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        let usage = rustix::fs::statvfs(dir)?;
        Ok(usage.f_bavail.saturating_mul(usage.f_frsize))
    }

    fn free_files(&self, dir: &Path) -> io::Result<Option<u64>> {
        let usage = rustix::fs::statvfs(dir)?;
        Ok((usage.f_files > 0).then_some(usage.f_favail))
    }

    #[cfg(target_os = "linux")]
    fn is_copy_on_write(&self, dir: &Path) -> bool {
        /// btrfs and ZFS, as statfs(2) names them.
        const TYPES: [u32; 2] = [0x9123_683e, 0x2fc1_2fc1];
        rustix::fs::statfs(dir).is_ok_and(|about| TYPES.contains(&(about.f_type as u32)))
    }

    #[cfg(target_os = "linux")]
    fn revalidate_cache(&self, path: &Path) -> io::Result<()> {
        // A concurrent write also looks like a difference, and loses nothing: dirty pages stay.
        if let Some(cached) = compare_with_medium(path, |_, _| Ok(()))? {
            rustix::fs::fadvise(&cached, 0, None, rustix::fs::Advice::DontNeed)?;
        }
        Ok(())
    }

    #[cfg(target_os = "linux")]
    fn rewrite_from_cache(&self, path: &Path) -> io::Result<bool> {
        let rewrite = |offset, cached: io::Result<&[u8]>| {
            let file = OpenOptions::new().write(true).open(path)?;
            file.write_all_at(cached?, offset).and_then(|()| file.sync_data())
        };
        Ok(compare_with_medium(path, rewrite)?.is_some())
    }

    fn check_readable(&self, dir: &Path) -> io::Result<()> {
        let unless_missing = |path: &Path, error: io::Error| match error.kind() {
            io::ErrorKind::NotFound => Ok(()),
            kind => Err(io::Error::new(kind, format!("{}: {error}", path.display()))),
        };
        let entries = match fs::read_dir(dir) {
            Ok(entries) => entries,
            Err(error) => return unless_missing(dir, error),
        };
        // Closing any descriptor of its lock file would release RocksDB's lock.
        let is_wanted = |it: &fs::DirEntry| it.file_type().is_ok_and(|kind| kind.is_file()) && it.file_name() != "LOCK";
        let mut paths = entries.flatten().filter(is_wanted).map(|entry| entry.path());
        paths.try_for_each(|path| File::open(&path).map(drop).or_else(|error| unless_missing(&path, error)))
    }

    fn permissions(&self, path: &Path) -> io::Result<u32> {
        let metadata = fs::metadata(path).map_err(|error| with_path(path, &error))?;
        Ok(metadata.permissions().mode() & PERMISSION_BITS)
    }

    fn lock(&self, path: &Path) -> io::Result<Arc<dyn DiskLock>> {
        let file = open_to_lock(path).map_err(|error| with_path(path, &error))?;
        match flock(&file, FlockOperation::NonBlockingLockExclusive) {
            // NFS, without write access. This lock still excludes every process that can write.
            Err(Errno::BADF) => flock(&file, FlockOperation::NonBlockingLockShared)?,
            locked => locked?,
        }
        Ok(Arc::new(RealLock { _file: file }))
    }
}

/// Passes the offset and the cached content of each chunk that the medium does not have to `on_difference`. Returns the
/// open file if there was one.
#[cfg(target_os = "linux")]
fn compare_with_medium(
    path: &Path,
    mut on_difference: impl FnMut(u64, io::Result<&[u8]>) -> io::Result<()>,
) -> io::Result<Option<File>> {
    use std::os::unix::fs::OpenOptionsExt as _;
    /// Direct reads need aligned memory and offsets.
    const ALIGNMENT: usize = 4096;
    const CHUNK_BYTES: usize = 256 * 1024;
    // Fails for directories, and on file systems without direct I/O, such as those in memory.
    let direct = OpenOptions::new().read(true).custom_flags(libc::O_DIRECT).open(path);
    let (Ok(direct), Ok(cached)) = (direct, File::open(path)) else { return Ok(None) };
    let length = Some(cached.metadata()?).filter(fs::Metadata::is_file).map_or(0, |about| about.len());
    let (mut memory, mut from_cache) = (vec![0_u8; CHUNK_BYTES + ALIGNMENT], vec![0; CHUNK_BYTES]);
    let start = memory.as_ptr().align_offset(ALIGNMENT);
    let (from_disk, mut differs) = (&mut memory[start..start + CHUNK_BYTES], false);
    for offset in (0..length).step_by(CHUNK_BYTES) {
        let from_cache = &mut from_cache[..(length - offset).min(CHUNK_BYTES as u64) as usize];
        let read = cached.read_exact_at(from_cache, offset);
        let is_equal = direct.read_at(from_disk, offset).is_ok_and(|bytes| from_disk[..bytes].starts_with(from_cache));
        if read.is_err() || !is_equal {
            differs = true;
            on_difference(offset, read.map(|()| &*from_cache))?;
        }
    }
    Ok(differs.then_some(cached))
}

/// The operating system releases the lock when the file is closed.
#[derive(Debug)]
struct RealLock {
    _file: File,
}

impl DiskLock for RealLock {}

#[derive(Debug)]
struct RealFile {
    file: File,
}

impl DiskFile for RealFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.file.metadata()?.len())
    }

    fn has_name(&self) -> io::Result<bool> {
        Ok(self.file.metadata()?.nlink() > 0)
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.file.read_exact_at(buffer, offset)
    }

    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        self.file.write_all_at(data, offset)
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.file.set_len(length)
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        match rustix::fs::fallocate(&self.file, rustix::fs::FallocateFlags::empty(), 0, length) {
            Err(Errno::OPNOTSUPP | Errno::NOSYS) => self.file.set_len(length),
            allocated => Ok(allocated?),
        }
    }

    #[cfg(target_os = "linux")]
    #[expect(unsafe_code, reason = "the standard library has no call for it")]
    fn start_writeback(&self) {
        use std::os::fd::AsRawFd as _;
        // SAFETY: the call takes numbers only, and the file is open. A length of 0 means all of it. The flags that wait
        // are left out, because they would take an error away from the next sync.
        let _only_a_hint = unsafe { libc::sync_file_range(self.file.as_raw_fd(), 0, 0, libc::SYNC_FILE_RANGE_WRITE) };
    }

    fn sync(&self) -> io::Result<()> {
        crate::rt::wait_for_injected_disk();
        self.file.sync_data()
    }
}

/// For log files, which need no simulated disk.
pub fn open_to_append(path: &Path) -> io::Result<File> {
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{}: {error}", path.display()));
    let opened = match OpenOptions::new().create_new(true).append(true).open(path) {
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => OpenOptions::new().append(true).open(path),
        created => created.and_then(|file| {
            file.set_permissions(fs::Permissions::from_mode(0o666 & !UMASK_AT_START.load(Ordering::Relaxed)))?;
            Ok(file)
        }),
    };
    opened.map_err(named)
}

/// Makes all new files of this process private, even those of libraries: log and state have password hashes and all
/// clients' data.
#[expect(unsafe_code, reason = "the standard library has no call for it")]
pub fn make_files_private() {
    // SAFETY: `umask` takes any number, touches no memory of ours, and cannot fail.
    let before = unsafe { libc::umask(0o077) };
    UMASK_AT_START.store(before, Ordering::Relaxed);
}

/// Keeps SIGHUP from ending this process, until a handler is installed. Unlike a handler, this outlasts `exec`.
#[expect(unsafe_code, reason = "the standard library has no call for it")]
pub fn ignore_hangup() {
    // SAFETY: an ignored signal runs no code, and SIGHUP may be ignored.
    let _before = unsafe { libc::signal(libc::SIGHUP, libc::SIG_IGN) };
}

/// Exits without C++ cleanup, which would free what RocksDB's threads still use, and so abort. All important data is on
/// disk. Waits up to one second for queued log lines.
#[expect(unsafe_code, reason = "the standard library only knows the exit that cleans up")]
pub fn exit_now(code: u8) -> ! {
    super::flush_outputs();
    // SAFETY: `_exit` takes any number, and touches no memory of ours.
    unsafe { libc::_exit(i32::from(code)) }
}

/// Replaces this process by a new run of its program, with the same arguments and process id, as after `kill -9` and a
/// start. All its files and sockets are closed, because none is inherited. Returns only if that fails.
pub fn restart_now() -> io::Error {
    use std::os::unix::process::CommandExt as _;

    super::flush_outputs();
    ignore_hangup();
    let mut arguments = std::env::args_os();
    let name = arguments.next().unwrap_or_default();
    let program = match std::env::current_exe() {
        Ok(program) if program.exists() => program,
        // Replaced by another version: this one is still open.
        _ => "/proc/self/exe".into(),
    };
    std::process::Command::new(program).arg0(name).args(arguments).exec()
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::*;

    #[test]
    fn existing_lock_file_is_opened_for_writing_as_nfs_requires() {
        let existing = tempfile::NamedTempFile::new().unwrap();
        let flags = rustix::fs::fcntl_getfl(open_to_lock(existing.path()).unwrap()).unwrap();
        assert!(flags.contains(rustix::fs::OFlags::RDWR));
    }

    #[test]
    fn new_directories_are_synced_again_after_a_failed_sync() {
        let (root, synced) = (tempfile::tempdir().unwrap(), RefCell::new(Vec::new()));
        let dir = root.path().join("a/b");
        create_synced_dirs(&dir, |_| Err(Errno::IO.into())).unwrap_err();
        let record = |parent: &Path| {
            synced.borrow_mut().push(parent.to_owned());
            Ok(())
        };
        create_synced_dirs(&dir, record).unwrap();
        assert_eq!(synced.take(), [root.path().join("a"), root.path().to_owned()]);
    }
}

//! Atomic file replacement: write a temporary file, sync, rename, sync the directory.

use std::ffi::OsString;
use std::io;
use std::path::{Path, PathBuf};

use crate::env::{Disk, DiskFile, OpenMode, mutant_active};

/// Suffix of unfinished files, which are removed at open.
pub const TEMPORARY_SUFFIX: &str = ".tmp";

/// The temporary name for `path`.
pub fn temporary(path: &Path) -> PathBuf {
    let mut name: OsString = path.as_os_str().to_owned();
    name.push(TEMPORARY_SUFFIX);
    PathBuf::from(name)
}

/// Durably replaces `path` with a file written by `fill`.
///
/// On an error before the rename, the old file stays, and the temporary one is removed if possible, as it may use the
/// last space on the disk.
pub fn replace_file(
    disk: &dyn Disk,
    path: &Path,
    fill: impl FnOnce(&dyn DiskFile) -> io::Result<()>,
) -> io::Result<()> {
    let temporary = temporary(path);
    remove_file_if_exists(disk, &temporary)?;
    let written = write_new_file(disk, &temporary, fill).and_then(|()| disk.rename(&temporary, path));
    if let Err(error) = written {
        let _ = disk.remove_file(&temporary);
        return Err(error);
    }
    disk.sync_dir(parent(path)?)
}

/// Creates and syncs a file written by `fill`. Its name is not durable yet.
pub fn write_new_file(
    disk: &dyn Disk,
    path: &Path,
    fill: impl FnOnce(&dyn DiskFile) -> io::Result<()>,
) -> io::Result<()> {
    let file = disk.open(path, OpenMode::CreateNew)?;
    fill(&*file)?;
    if mutant_active!(StateFileNotSynced) { Ok(()) } else { file.sync() }
}

/// A crash may or may not have left the file.
pub fn remove_file_if_exists(disk: &dyn Disk, path: &Path) -> io::Result<()> {
    if disk.exists(path)? { disk.remove_file(path) } else { Ok(()) }
}

/// The directory whose sync makes the name of `path` durable.
pub fn parent(path: &Path) -> io::Result<&Path> {
    path.parent()
        .ok_or_else(|| io::Error::new(io::ErrorKind::InvalidInput, format!("no parent directory: {}", path.display())))
}

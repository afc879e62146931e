//! A data directory while a first state is written into it.
//!
//! Files are written in their final place: the directory may be a mount point, which cannot be the target of a rename,
//! and nothing beside it is touched. The file `RESTORING` is created first and removed last. No node starts on the
//! directory while it exists.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_base::env::{Disk, LOST_AND_FOUND, OpenMode};

use super::{FirstStateError, marker};
use crate::archive::Progress;

/// An empty file that exists while the directory is incomplete.
const UNFINISHED_MARKER: &str = "RESTORING";
const COPY_BYTES: u64 = 4 * 1024 * 1024;

/// A data directory that is being restored. Dropping it removes its content, unless it is complete.
pub(super) struct NewDataDir {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    existed: bool,
    is_complete: bool,
}

impl NewDataDir {
    pub fn create(disk: &Arc<dyn Disk>, path: &Path) -> Result<Self, FirstStateError> {
        let in_dir = |source| FirstStateError::Io { path: path.to_owned(), source };
        let existed = disk.exists(path).map_err(in_dir)?;
        if existed {
            reject_used_dir(disk.as_ref(), path)?;
        }
        disk.create_dir_all(path).map_err(in_dir)?;
        let marker = path.join(UNFINISHED_MARKER);
        create_synced(disk.as_ref(), &marker, &[]).map_err(|source| match source.kind() {
            io::ErrorKind::AlreadyExists => FirstStateError::IncompleteRestore { dir: path.to_owned() },
            _ => FirstStateError::Io { path: marker.clone(), source },
        })?;
        Ok(Self { disk: Arc::clone(disk), path: path.to_owned(), existed, is_complete: false })
    }

    pub fn complete(&mut self) -> Result<(), FirstStateError> {
        let removed =
            self.disk.remove_file(&self.path.join(UNFINISHED_MARKER)).and_then(|()| self.disk.sync_dir(&self.path));
        self.is_complete = removed.is_ok();
        removed.map_err(|source| FirstStateError::Io { path: self.path.clone(), source })
    }
}

impl Drop for NewDataDir {
    fn drop(&mut self) {
        if !self.is_complete {
            // The error of the restore matters more than one of the cleanup.
            let _ = remove_partial_restore(self.disk.as_ref(), &self.path, self.existed);
        }
    }
}

/// The target directory must be empty, except for the file system's own lost+found at a mount point.
fn reject_used_dir(disk: &dyn Disk, dir: &Path) -> Result<(), FirstStateError> {
    let names = disk.list(dir).map_err(|source| FirstStateError::Io { path: dir.to_owned(), source })?;
    if names.iter().any(|name| name == UNFINISHED_MARKER) {
        return Err(FirstStateError::IncompleteRestore { dir: dir.to_owned() });
    }
    match names.iter().all(|name| name == LOST_AND_FOUND) {
        true => Ok(()),
        false => Err(FirstStateError::NotEmpty { dir: dir.to_owned() }),
    }
}

/// Removes what a failed restore wrote, the marker last. Keeps the directory itself if it existed before.
fn remove_partial_restore(disk: &dyn Disk, dir: &Path, existed: bool) -> io::Result<()> {
    if !existed {
        return disk.remove_dir_all(dir);
    }
    for name in disk.list(dir)?.iter().filter(|name| *name != LOST_AND_FOUND && *name != UNFINISHED_MARKER) {
        let path = dir.join(name);
        let is_file = [marker::FILE, marker::ORIGIN_FILE].contains(&name.as_str());
        let removed = if is_file { disk.remove_file(&path) } else { disk.remove_dir_all(&path) };
        removed?;
    }
    disk.remove_file(&dir.join(UNFINISHED_MARKER))
}

/// Whether a restore into the directory was started and not completed.
pub fn is_unfinished(disk: &dyn Disk, data_dir: &Path) -> io::Result<bool> {
    disk.exists(&data_dir.join(UNFINISHED_MARKER))
}

/// Creates a file and syncs it and its directory.
pub(super) fn create_synced(disk: &dyn Disk, path: &Path, bytes: &[u8]) -> io::Result<()> {
    let file = disk.open(path, OpenMode::CreateNew)?;
    file.write_all_at(bytes, 0)?;
    file.sync()?;
    disk.sync_dir(path.parent().unwrap_or(path))
}

pub(super) fn copy_dir(disk: &dyn Disk, from: &Path, to: &Path, progress: &Progress) -> io::Result<()> {
    disk.create_dir_all(to)?;
    for name in disk.list(from)? {
        let source = disk.open(&from.join(&name), OpenMode::Read)?;
        let (copy, length) = (disk.open(&to.join(&name), OpenMode::CreateNew)?, source.len()?);
        for offset in (0..length).step_by(COPY_BYTES as usize) {
            let mut part = vec![0; (length - offset).min(COPY_BYTES) as usize];
            source.read_exact_at(&mut part, offset)?;
            copy.write_all_at(&part, offset)?;
            progress.advance(part.len() as u64).map_err(io::Error::other)?;
        }
        copy.sync()?;
    }
    disk.sync_dir(to)
}

//! A disk that keeps all changes in memory, over another one that it only reads. Recovery can run on it without effect.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::{Disk, DiskFile, DiskLock, OpenMode};

const PAGE_BYTES: u64 = 4096;

/// Cheap to clone; clones share the changes.
#[derive(Clone, Debug)]
pub struct ScratchDisk {
    below: Arc<dyn Disk>,
    /// Files that were changed, created or, with `None`, removed.
    changed: Arc<Mutex<BTreeMap<PathBuf, Option<Arc<ScratchFile>>>>>,
}

impl ScratchDisk {
    pub fn new(below: Arc<dyn Disk>) -> Self {
        Self { below, changed: Arc::default() }
    }

    /// Whether the file was replaced, created or removed.
    pub fn has_changed(&self, path: &Path) -> bool {
        self.changed.lock().contains_key(path)
    }

    fn file(&self, path: &Path) -> io::Result<Arc<ScratchFile>> {
        match self.changed.lock().get(path) {
            Some(Some(file)) => return Ok(Arc::clone(file)),
            Some(None) => return Err(io::ErrorKind::NotFound.into()),
            None => {}
        }
        let below = self.below.open(path, OpenMode::Read)?;
        let length = below.len()?;
        Ok(Arc::new(ScratchFile { below: Some(below), state: Mutex::new(Written { length, pages: BTreeMap::new() }) }))
    }
}

impl Disk for ScratchDisk {
    fn open(&self, path: &Path, mode: OpenMode) -> io::Result<Arc<dyn DiskFile>> {
        if mode == OpenMode::CreateNew {
            if self.exists(path)? {
                return Err(io::ErrorKind::AlreadyExists.into());
            }
            let created = Arc::new(ScratchFile::default());
            self.changed.lock().insert(path.to_owned(), Some(Arc::clone(&created)));
            return Ok(created);
        }
        let file = self.file(path)?;
        if mode == OpenMode::ReadWrite {
            self.changed.lock().insert(path.to_owned(), Some(Arc::clone(&file)));
        }
        Ok(file)
    }

    fn create_dir_all(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<String>> {
        let mut names: BTreeSet<String> = self.below.list(dir)?.into_iter().collect();
        for (path, file) in self.changed.lock().iter().filter(|(path, _)| path.parent() == Some(dir)) {
            let Some(name) = path.file_name().map(|name| name.to_string_lossy().into_owned()) else { continue };
            if file.is_some() {
                names.insert(name)
            } else {
                names.remove(&name)
            };
        }
        Ok(names.into_iter().collect())
    }

    fn exists(&self, path: &Path) -> io::Result<bool> {
        let changed = self.changed.lock().get(path).map(Option::is_some);
        changed.map_or_else(|| self.below.exists(path), Ok)
    }

    /// Of files only.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        let file = self.file(from)?;
        let mut changed = self.changed.lock();
        changed.insert(from.to_owned(), None);
        changed.insert(to.to_owned(), Some(file));
        Ok(())
    }

    fn remove_file(&self, path: &Path) -> io::Result<()> {
        self.changed.lock().insert(path.to_owned(), None);
        Ok(())
    }

    fn remove_dir_all(&self, dir: &Path) -> io::Result<()> {
        self.remove_file(dir)
    }

    fn sync_dir(&self, _dir: &Path) -> io::Result<()> {
        Ok(())
    }

    fn free_bytes(&self, dir: &Path) -> io::Result<u64> {
        self.below.free_bytes(dir)
    }

    fn free_files(&self, dir: &Path) -> io::Result<Option<u64>> {
        self.below.free_files(dir)
    }

    fn permissions(&self, path: &Path) -> io::Result<u32> {
        self.below.permissions(path)
    }

    fn lock(&self, path: &Path) -> io::Result<Arc<dyn DiskLock>> {
        // Without the file no process holds the lock. One created by root would keep the member from starting.
        if self.below.exists(path)? { self.below.lock(path) } else { Ok(Arc::new(NoLock)) }
    }
}

#[derive(Debug)]
struct NoLock;

impl DiskLock for NoLock {}

#[derive(Debug, Default)]
struct ScratchFile {
    /// `None` if it was created here.
    below: Option<Arc<dyn DiskFile>>,
    state: Mutex<Written>,
}

#[derive(Debug, Default)]
struct Written {
    length: u64,
    /// By number.
    pages: BTreeMap<u64, Box<[u8; PAGE_BYTES as usize]>>,
}

impl ScratchFile {
    fn read_page(&self, number: u64, page: &mut [u8; PAGE_BYTES as usize]) -> io::Result<()> {
        page.fill(0);
        let Some(below) = &self.below else { return Ok(()) };
        let start = number * PAGE_BYTES;
        let stored = below.len()?.saturating_sub(start).min(PAGE_BYTES);
        below.read_exact_at(&mut page[..stored as usize], start)
    }
}

impl DiskFile for ScratchFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.state.lock().length)
    }

    fn read_exact_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let state = self.state.lock();
        if offset + buffer.len() as u64 > state.length {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if state.pages.is_empty()
            && let Some(below) = &self.below
            && offset + buffer.len() as u64 <= below.len()?
        {
            return below.read_exact_at(buffer, offset);
        }
        let mut done = 0;
        while done < buffer.len() {
            let at = offset + done as u64;
            let (number, within) = (at / PAGE_BYTES, (at % PAGE_BYTES) as usize);
            let part = (buffer.len() - done).min(PAGE_BYTES as usize - within);
            let target = &mut buffer[done..done + part];
            match state.pages.get(&number) {
                Some(page) => target.copy_from_slice(&page[within..within + part]),
                None => {
                    let mut page = [0; PAGE_BYTES as usize];
                    self.read_page(number, &mut page)?;
                    target.copy_from_slice(&page[within..within + part]);
                }
            }
            done += part;
        }
        Ok(())
    }

    fn write_all_at(&self, data: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        let mut done = 0;
        while done < data.len() {
            let at = offset + done as u64;
            let (number, within) = (at / PAGE_BYTES, (at % PAGE_BYTES) as usize);
            let part = (data.len() - done).min(PAGE_BYTES as usize - within);
            let page = state.pages.entry(number).or_insert_with(|| {
                let mut page = Box::new([0; PAGE_BYTES as usize]);
                // An unreadable page is about to be repaired.
                if self.read_page(number, &mut page).is_err() {
                    page.fill(0);
                }
                page
            });
            page[within..within + part].copy_from_slice(&data[done..done + part]);
            done += part;
        }
        state.length = state.length.max(offset + data.len() as u64);
        Ok(())
    }

    fn set_len(&self, length: u64) -> io::Result<()> {
        self.state.lock().length = length;
        Ok(())
    }

    fn allocate(&self, length: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        state.length = state.length.max(length);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::env::{FaultyDisk, read_file};

    #[test]
    fn changes_are_seen_only_above() {
        let below = FaultyDisk::new(1);
        let (dir, old, new) = (Path::new("/d"), Path::new("/d/old"), Path::new("/d/new"));
        below.create_dir_all(dir).unwrap();
        let content: Vec<u8> = (0..10_000).map(|number| number as u8).collect();
        below.open(old, OpenMode::CreateNew).unwrap().write_all_at(&content, 0).unwrap();
        let disk = ScratchDisk::new(Arc::new(below.clone()));
        assert_eq!(read_file(&disk, old, u64::MAX).unwrap(), content);
        assert!(!disk.has_changed(old));

        disk.open(old, OpenMode::ReadWrite).unwrap().write_all_at(b"changed", 4092).unwrap();
        let mut expected = content.clone();
        expected[4092..4099].copy_from_slice(b"changed");
        assert_eq!(read_file(&disk, old, u64::MAX).unwrap(), expected);
        disk.rename(old, new).unwrap();
        assert_eq!((disk.list(dir).unwrap(), disk.exists(old).unwrap()), (vec!["new".to_owned()], false));
        assert_eq!(read_file(&disk, new, u64::MAX).unwrap(), expected);
        let created = disk.open(old, OpenMode::CreateNew).unwrap();
        created.write_all_at(b"x", 5000).unwrap();
        assert_eq!((created.len().unwrap(), disk.list(dir).unwrap().len()), (5001, 2));

        assert_eq!(
            (below.list(dir).unwrap(), read_file(&below, old, u64::MAX).unwrap()),
            (vec!["old".to_owned()], content)
        );
    }
}

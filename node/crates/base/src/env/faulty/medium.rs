//! The faulty disk's state: cached and durable files and names, and the unsynced changes between them.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Weak;

use super::content::Content;
use super::inject::{CrashPolicy, DiskCounters, SyncFault, WriteFault};
use super::{FaultyLock, parent_of};
use crate::rt::TestRng;

/// The disk writes a sector atomically.
pub(super) const SECTOR_BYTES: usize = 512;

pub(super) fn medium_error() -> io::Error {
    io::Error::from_raw_os_error(rustix::io::Errno::IO.raw_os_error())
}

/// A file's content, without its names.
#[derive(Clone, Debug, Default)]
pub(super) struct Inode {
    /// The content that reads return.
    pub cache: Content,
    /// The content after a crash.
    pub durable: Content,
    /// Unreadable until written as a whole, as a real drive remaps sectors.
    pub unreadable: BTreeSet<usize>,
    /// Counts failed syncs, so that each open file reports each of them once, as on Linux.
    pub failed_syncs: u64,
    /// Open files keep their content, even without a name.
    handles: usize,
}

#[derive(Clone, Debug)]
pub(super) enum NameChange {
    Link {
        path: PathBuf,
        inode: u64,
    },
    Unlink {
        path: PathBuf,
    },
    Rename {
        from: PathBuf,
        to: PathBuf,
        inode: u64,
    },
    /// Names inside that were not synced are still lost in a crash.
    RenameDir {
        from: PathBuf,
        to: PathBuf,
    },
    RemoveDir {
        path: PathBuf,
    },
}

impl NameChange {
    fn touches(&self, dir: &Path) -> bool {
        match self {
            NameChange::Link { path, .. } | NameChange::Unlink { path } | NameChange::RemoveDir { path } => {
                parent_of(path) == dir
            }
            NameChange::Rename { from, to, .. } | NameChange::RenameDir { from, to } => {
                parent_of(from) == dir || parent_of(to) == dir
            }
        }
    }

    fn apply(&self, names: &mut BTreeMap<PathBuf, u64>, dirs: &mut BTreeSet<PathBuf>) {
        match self {
            NameChange::Link { path, inode } => {
                names.insert(path.clone(), *inode);
            }
            NameChange::Unlink { path } => {
                names.remove(path);
            }
            NameChange::Rename { from, to, inode } => {
                if names.get(from) == Some(inode) {
                    names.remove(from);
                }
                names.insert(to.clone(), *inode);
            }
            NameChange::RenameDir { from, to } => {
                let moved = |path: &PathBuf| match path.strip_prefix(from) {
                    Ok(rest) if rest.as_os_str().is_empty() => Some(to.clone()),
                    Ok(rest) => Some(to.join(rest)),
                    Err(_outside) => None,
                };
                let moved_name =
                    |(path, inode): (&PathBuf, &u64)| (moved(path).unwrap_or_else(|| path.clone()), *inode);
                *names = names.iter().map(moved_name).collect();
                *dirs = dirs.iter().map(|path| moved(path).unwrap_or_else(|| path.clone())).collect();
            }
            NameChange::RemoveDir { path } => {
                dirs.remove(path);
            }
        }
    }
}

/// A change that is not durable yet.
#[derive(Clone, Debug)]
pub(super) enum UnsyncedChange {
    /// Whole sectors as cached after the write, up to the end of the file.
    Write {
        inode: u64,
        sector: usize,
        bytes: Vec<u8>,
    },
    Length {
        inode: u64,
        length: usize,
    },
    Name(NameChange),
}

impl UnsyncedChange {
    fn affects(&self, wanted: u64) -> bool {
        match self {
            UnsyncedChange::Write { inode, .. } | UnsyncedChange::Length { inode, .. } => *inode == wanted,
            UnsyncedChange::Name(_) => false,
        }
    }

    /// Writes are atomic for each sector only.
    fn into_parts(self) -> Vec<UnsyncedChange> {
        let UnsyncedChange::Write { inode, sector, bytes } = self else { return vec![self] };
        let sectors = bytes.chunks(SECTOR_BYTES).enumerate();
        sectors.map(|(at, bytes)| UnsyncedChange::Write { inode, sector: sector + at, bytes: bytes.to_vec() }).collect()
    }
}

#[derive(Clone, Debug)]
pub(super) struct Medium {
    inodes: BTreeMap<u64, Inode>,
    next_inode: u64,
    pub names: BTreeMap<PathBuf, u64>,
    durable_names: BTreeMap<PathBuf, u64>,
    pub dirs: BTreeSet<PathBuf>,
    durable_dirs: BTreeSet<PathBuf>,
    /// In chronological order.
    unsynced: Vec<UnsyncedChange>,
    /// Counts crashes and kills.
    pub generation: u64,
    rng: TestRng,
    pub counters: DiskCounters,
    pub capacity_bytes: u64,
    /// Free bytes and files, of directories on separate file systems.
    pub free_bytes: BTreeMap<PathBuf, u64>,
    pub free_files: BTreeMap<PathBuf, u64>,
    pub is_copy_on_write: bool,
    /// Changes until the power fails, if it does.
    pub changes_until_power_loss: Option<u64>,
    pub sync_faults: SyncFault,
    /// Error code of all writes.
    pub write_error: Option<i32>,
    pub write_faults: BTreeMap<PathBuf, WriteFault>,
    /// Cleared when the process ends.
    pub locks: BTreeMap<PathBuf, Weak<FaultyLock>>,
}

impl Medium {
    pub fn new(seed: u64) -> Self {
        let roots = BTreeSet::from([PathBuf::from(""), PathBuf::from("/")]);
        Self {
            inodes: BTreeMap::new(),
            next_inode: 0,
            names: BTreeMap::new(),
            durable_names: BTreeMap::new(),
            durable_dirs: roots.clone(),
            dirs: roots,
            unsynced: Vec::new(),
            generation: 0,
            rng: TestRng::new(seed),
            counters: DiskCounters::default(),
            capacity_bytes: 1 << 40,
            free_bytes: BTreeMap::new(),
            free_files: BTreeMap::new(),
            is_copy_on_write: false,
            changes_until_power_loss: None,
            sync_faults: SyncFault::Never,
            write_error: None,
            write_faults: BTreeMap::new(),
            locks: BTreeMap::new(),
        }
    }

    pub fn reseed(&mut self, seed: u64) {
        self.rng = TestRng::new(seed);
    }

    /// From 0 up to, but not including, `bound`; 0 if that is 0.
    pub fn random_below(&mut self, bound: usize) -> usize {
        self.rng.index(bound.max(1))
    }

    // ---- power and errors ----

    pub fn check_power(&self) -> io::Result<()> {
        match self.changes_until_power_loss {
            Some(0) => Err(io::Error::other("the power is off")),
            _ => Ok(()),
        }
    }

    /// Counts a change. The power may fail during it: then the change has begun, nothing of it is durable yet, and the
    /// caller ends it with the error of [`Medium::check_power`].
    pub fn count_change(&mut self) -> io::Result<()> {
        self.check_power()?;
        self.counters.changes += 1;
        if let Some(left) = &mut self.changes_until_power_loss {
            *left -= 1;
        }
        Ok(())
    }

    pub fn write_fault(&self) -> io::Result<()> {
        self.write_error.map_or(Ok(()), |code| Err(io::Error::from_raw_os_error(code)))
    }

    pub fn sync_fault(&mut self) -> io::Result<()> {
        if self.sync_faults.hits_next() { Err(medium_error()) } else { Ok(()) }
    }

    // ---- files ----

    pub fn file(&self, inode: u64) -> &Inode {
        self.inodes.get(&inode).expect("an inode lives as long as a name or a handle refers to it")
    }

    pub fn file_mut(&mut self, inode: u64) -> &mut Inode {
        self.inodes.get_mut(&inode).expect("an inode lives as long as a name or a handle refers to it")
    }

    pub fn used_bytes(&self) -> u64 {
        self.inodes.values().map(|file| file.cache.allocated_bytes() as u64).sum()
    }

    fn check_capacity(&self, more: usize) -> io::Result<()> {
        if more > 0 && self.used_bytes() + more as u64 > self.capacity_bytes {
            return Err(io::Error::from_raw_os_error(rustix::io::Errno::NOSPC.raw_os_error()));
        }
        Ok(())
    }

    pub fn open_handle(&mut self, inode: u64) {
        self.file_mut(inode).handles += 1;
    }

    pub fn close_handle(&mut self, inode: u64) {
        self.file_mut(inode).handles -= 1;
        self.remove_unreachable();
    }

    /// Removes unreachable content.
    fn remove_unreachable(&mut self) {
        let mut reachable: BTreeSet<u64> = self.names.values().chain(self.durable_names.values()).copied().collect();
        reachable.extend(self.unsynced.iter().filter_map(|change| match change {
            UnsyncedChange::Name(NameChange::Link { inode, .. } | NameChange::Rename { inode, .. }) => Some(*inode),
            _ => None,
        }));
        self.inodes.retain(|inode, file| file.handles > 0 || reachable.contains(inode));
        let inodes = &self.inodes;
        self.unsynced.retain(|change| match change {
            UnsyncedChange::Write { inode, .. } | UnsyncedChange::Length { inode, .. } => inodes.contains_key(inode),
            UnsyncedChange::Name(_) => true,
        });
    }

    pub fn read(&self, inode: u64, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let file = self.file(inode);
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let end = start.saturating_add(buffer.len());
        let Some(bytes) = file.cache.read(start..end) else {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "read past the end of the file"));
        };
        if file.unreadable.range(start / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES)).next().is_some() {
            return Err(medium_error());
        }
        buffer.copy_from_slice(&bytes);
        Ok(())
    }

    pub fn write(&mut self, path: &Path, inode: u64, data: &[u8], offset: u64) -> io::Result<()> {
        if data.is_empty() {
            return Ok(());
        }
        let start = usize::try_from(offset).map_err(io::Error::other)?;
        let end = start + data.len();
        self.check_capacity(end.saturating_sub(self.file(inode).cache.len().max(start)))?;
        self.remap_sectors(inode, start, end)?;
        self.counters.bytes_written += data.len() as u64;
        let file = self.file_mut(inode);
        file.cache.write(start, data);
        let sector = start / SECTOR_BYTES;
        let reach = (end.div_ceil(SECTOR_BYTES) * SECTOR_BYTES).min(file.cache.len());
        let bytes = file.cache.read(sector * SECTOR_BYTES..reach).unwrap_or_default();
        match self.write_faults.remove(path) {
            None => self.unsynced.push(UnsyncedChange::Write { inode, sector, bytes }),
            Some(WriteFault::Lost) => {}
            Some(WriteFault::Misdirected { sector }) => {
                self.unsynced.push(UnsyncedChange::Write { inode, sector, bytes });
            }
        }
        Ok(())
    }

    /// Partial writes to unreadable sectors fail, as the rest must be read first; whole ones repair them.
    fn remap_sectors(&mut self, inode: u64, start: usize, end: usize) -> io::Result<()> {
        let file = self.file_mut(inode);
        let touched = start / SECTOR_BYTES..end.div_ceil(SECTOR_BYTES);
        let bad: Vec<usize> = file.unreadable.range(touched).copied().collect();
        if bad.iter().any(|sector| sector * SECTOR_BYTES < start || (sector + 1) * SECTOR_BYTES > end) {
            return Err(medium_error());
        }
        for sector in bad {
            file.unreadable.remove(&sector);
        }
        Ok(())
    }

    pub fn set_len(&mut self, inode: u64, length: u64) -> io::Result<()> {
        let length = usize::try_from(length).map_err(io::Error::other)?;
        self.check_capacity(length.saturating_sub(self.file(inode).cache.len()))?;
        self.file_mut(inode).cache.resize(length);
        self.unsynced.push(UnsyncedChange::Length { inode, length });
        Ok(())
    }

    pub fn sync_file(&mut self, inode: u64) {
        let (affected, others) =
            std::mem::take(&mut self.unsynced).into_iter().partition(|change| change.affects(inode));
        self.unsynced = others;
        for change in affected {
            self.make_durable(change);
        }
    }

    /// After a failed sync, dirty data counts as clean, but was never written.
    pub fn discard_dirty(&mut self, inode: u64) {
        self.unsynced.retain(|change| !change.affects(inode));
        self.file_mut(inode).failed_syncs += 1;
    }

    fn make_durable(&mut self, change: UnsyncedChange) {
        match change {
            UnsyncedChange::Write { inode, sector, bytes } => {
                if let Some(file) = self.inodes.get_mut(&inode) {
                    file.durable.write(sector * SECTOR_BYTES, &bytes);
                }
            }
            UnsyncedChange::Length { inode, length } => {
                if let Some(file) = self.inodes.get_mut(&inode) {
                    file.durable.resize(length);
                }
            }
            UnsyncedChange::Name(change) => change.apply(&mut self.durable_names, &mut self.durable_dirs),
        }
    }

    // ---- names ----

    pub fn is_dir(&self, path: &Path) -> bool {
        self.dirs.contains(path)
    }

    pub fn create(&mut self, path: &Path) -> u64 {
        let inode = self.next_inode;
        self.next_inode += 1;
        self.inodes.insert(inode, Inode::default());
        self.change_name(NameChange::Link { path: path.to_owned(), inode });
        inode
    }

    /// Durable at once, as [`super::Disk::create_dir_all`] guarantees. If the power fails meanwhile, inner ones may be
    /// missing.
    pub fn create_dirs(&mut self, dir: &Path) {
        let missing = if self.check_power().is_ok() { 0 } else { self.random_below(dir.ancestors().count() + 1) };
        for dir in dir.ancestors().skip(missing) {
            self.dirs.insert(dir.to_owned());
            self.durable_dirs.insert(dir.to_owned());
        }
    }

    pub fn change_name(&mut self, change: NameChange) {
        change.apply(&mut self.names, &mut self.dirs);
        self.unsynced.push(UnsyncedChange::Name(change));
        self.remove_unreachable();
    }

    pub fn sync_names(&mut self, dir: &Path) {
        let (affected, others) = std::mem::take(&mut self.unsynced)
            .into_iter()
            .partition(|change| matches!(change, UnsyncedChange::Name(name) if name.touches(dir)));
        self.unsynced = others;
        for change in affected {
            self.make_durable(change);
        }
        self.remove_unreachable();
    }

    /// Removes a name, as if the file system had lost it.
    pub fn remove_name(&mut self, path: &Path) {
        self.names.remove(path);
        self.durable_names.remove(path);
        self.unsynced.retain(
            |change| !matches!(change, UnsyncedChange::Name(NameChange::Link { path: named, .. }) if named == path),
        );
        self.remove_unreachable();
    }

    /// Creates a durable file.
    pub fn write_durable(&mut self, path: &Path, bytes: &[u8]) {
        self.create_dirs(parent_of(path));
        let inode = self.create(path);
        self.durable_names.insert(path.to_owned(), inode);
        let file = self.file_mut(inode);
        file.cache = Content::new(bytes);
        file.durable = file.cache.clone();
    }

    // ---- the end of a run ----

    pub fn crash(&mut self, policy: CrashPolicy) {
        let unsynced = std::mem::take(&mut self.unsynced);
        match policy {
            CrashPolicy::LoseUnsynced => {}
            CrashPolicy::KeepPrefix => {
                let kept = self.random_below(unsynced.len() + 1);
                for (index, change) in unsynced.into_iter().enumerate() {
                    match change {
                        change if index < kept => self.make_durable(change),
                        UnsyncedChange::Write { inode, sector, mut bytes } if index == kept => {
                            let landed = self.random_below(bytes.len().div_ceil(SECTOR_BYTES));
                            bytes.truncate(landed * SECTOR_BYTES);
                            self.make_durable(UnsyncedChange::Write { inode, sector, bytes });
                        }
                        _ => {}
                    }
                }
            }
            CrashPolicy::KeepSubset => {
                for part in unsynced.into_iter().flat_map(UnsyncedChange::into_parts) {
                    if self.random_below(2) == 0 {
                        self.make_durable(part);
                    }
                }
            }
        }
        self.restart_machine();
    }

    /// Parts that a power loss keeps or loses one by one.
    pub fn unsynced_parts(&self) -> Vec<UnsyncedChange> {
        self.unsynced.iter().cloned().flat_map(UnsyncedChange::into_parts).collect()
    }

    /// Keeps the unsynced parts whose bit is set, beginning with the oldest.
    pub fn crash_keeping(&mut self, kept: u64) {
        for (part, change) in self.unsynced_parts().into_iter().enumerate() {
            if part < 64 && kept >> part & 1 == 1 {
                self.make_durable(change);
            }
        }
        self.unsynced.clear();
        self.restart_machine();
    }

    fn restart_machine(&mut self) {
        // Names in a lost directory are lost too.
        let dirs = self.durable_dirs.clone();
        self.durable_dirs.retain(|dir| dir.ancestors().all(|above| dirs.contains(above)));
        self.durable_names.retain(|path, _| self.durable_dirs.contains(parent_of(path)));
        self.names = self.durable_names.clone();
        self.dirs = self.durable_dirs.clone();
        for file in self.inodes.values_mut() {
            file.cache = file.durable.clone();
        }
        self.restart_process();
    }

    /// Closes handles and releases locks, but keeps the operating system's cache.
    pub fn restart_process(&mut self) {
        self.generation += 1;
        self.changes_until_power_loss = None;
        self.locks.clear();
        for file in self.inodes.values_mut() {
            file.handles = 0;
        }
        self.remove_unreachable();
    }
}

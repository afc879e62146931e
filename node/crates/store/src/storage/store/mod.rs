//! The directory layout of a node's state: generations, installs and checkpoints.
//!
//! ```text
//! <dir>/state/CURRENT-GENERATION           names the current generation; generation.rs
//! <dir>/state/<generation, 20 digits>/     a state: the engine's files
//! <dir>/state/<generation>.damaged         exists if an error showed that this state is damaged; damage.rs
//! <dir>/state.unconfirmed                  exists while the state is a copy of one that no scrub has confirmed
//! <dir>/state.tmp/                         the first state, unfinished; removed at open
//! <dir>/state.damaged/                     a state that could not be opened, while it is replaced
//! <dir>/snapshots/<name>/                  a checkpoint: the engine's files, MANIFEST.holdfast (manifest.rs)
//! <dir>/snapshots/new.tmp/                 one being written; it gets its name when it is complete
//! <dir>/snapshots/<name>.tmp/              one being removed; all `.tmp` are removed at open
//! ```
//!
//! - `state` is created by one rename, complete with pointer and first generation. If either is missing, that is
//!   corruption, not the result of a crash.
//! - Other generations than the current one are left over from installs, and are removed at open. Numbers are never
//!   reused.
//! - A crash during an install leaves the whole old state or the whole new one.

mod checkpoints;
mod damage;
mod generation;
mod install;
pub(super) mod manifest;

pub use checkpoints::{CheckpointError, PinnedFiles, UnnamedCheckpoint};
pub use install::PendingInstall;

use std::error::Error;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use damage::Damage;
use generation::{Generation, POINTER, damage_marker, directory_name, generation_of, read_pointer, write_pointer};
use holdfast_base::env::Disk;
use holdfast_base::env::atomic_file::{TEMPORARY_SUFFIX, parent, remove_file_if_exists, replace_file, temporary};
use holdfast_base::env::stored_twice::copy_of;
use holdfast_base::types::FeatureLevel;
use parking_lot::{Mutex, RwLock};

use super::{Engine, EngineError, EngineFactory, format};

const STATE: &str = "state";
/// A state that is being replaced because it cannot be opened.
const DAMAGED_STATE: &str = "state.damaged";
const UNCONFIRMED: &str = "state.unconfirmed";
const SNAPSHOTS: &str = "snapshots";
const FIRST_GENERATION: u64 = 1;
/// Free space required for a flush that can wait. If it failed, RocksDB would reject writes until there is space.
pub const FLUSH_FREE_BYTES_MIN: u64 = 96 * 1024 * 1024;

/// Whether an operation failed only because the disk is full, and can be retried.
pub fn is_no_space(error: &(dyn Error + 'static)) -> bool {
    if let Some(engine) = error.downcast_ref::<EngineError>() {
        return match engine {
            EngineError::NoSpace { .. } => true,
            EngineError::Io(error) => is_no_space(error),
            EngineError::Corrupt { .. }
            | EngineError::Format { .. }
            | EngineError::Unsupported { .. }
            | EngineError::NotCached => false,
        };
    }
    if let Some(CheckpointError::Engine(engine)) = error.downcast_ref() {
        return is_no_space(engine);
    }
    let Some(io) = error.downcast_ref::<io::Error>() else { return error.source().is_some_and(is_no_space) };
    let is_full = matches!(io.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
    // `source` skips the wrapped error itself.
    is_full || io.get_ref().is_some_and(|inner| is_no_space(inner))
}

/// A node's state and its checkpoints, below one directory.
#[derive(Debug)]
pub struct Store {
    factory: Arc<dyn EngineFactory>,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// States of a higher level are rejected.
    supported: FeatureLevel,
    current: RwLock<Arc<Generation>>,
    installs: AtomicU64,
    is_unconfirmed: AtomicBool,
    next_generation: AtomicU64,
    /// Locked during an attempt to install, and while the pointer is verified.
    installing: Mutex<()>,
    /// Directories of generations that never became the current one.
    abandoned: Mutex<Vec<PathBuf>>,
    /// Locked while a checkpoint is written or removed.
    checkpointing: Mutex<()>,
    /// Names of checkpoints that are no longer used.
    failed_removals: Mutex<Vec<String>>,
}

impl Store {
    /// Opens the state below `dir`, or starts an empty one.
    pub fn open(
        factory: Arc<dyn EngineFactory>,
        disk: Arc<dyn Disk>,
        dir: &Path,
        supported: FeatureLevel,
    ) -> Result<Self, EngineError> {
        let in_dir = |error| EngineError::from_io(error, dir);
        disk.create_dir_all(dir).map_err(in_dir)?;
        let state = dir.join(STATE);
        remove_dir_if_exists(&*disk, &temporary(&state)).map_err(in_dir)?;
        if !disk.exists(&state)? {
            create_state(&*factory, &*disk, &state)?;
        }
        let generation = read_pointer(&*disk, &state)?;
        let path = state.join(directory_name(generation));
        if !disk.exists(&path)? {
            let detail = format!("{} names {}, which is missing", state.join(POINTER).display(), path.display());
            return Err(EngineError::Corrupt { detail });
        }
        remove_leftover_generations(&*disk, &state, generation).map_err(in_dir)?;
        let current = open_generation(&*factory, &disk, path, supported)?;
        let snapshots = dir.join(SNAPSHOTS);
        disk.create_dir_all(&snapshots).map_err(in_dir)?;
        remove_unfinished_checkpoints(&*disk, &snapshots).map_err(in_dir)?;
        Ok(Self {
            is_unconfirmed: AtomicBool::new(disk.exists(&dir.join(UNCONFIRMED))?),
            factory,
            disk,
            dir: dir.to_owned(),
            supported,
            current: RwLock::new(current),
            next_generation: AtomicU64::new(generation + 1),
            installing: Mutex::new(()),
            abandoned: Mutex::default(),
            installs: AtomicU64::new(0),
            checkpointing: Mutex::new(()),
            failed_removals: Mutex::default(),
        })
    }

    /// The directory of the current state, which need not be open.
    pub fn current_dir(disk: &dyn Disk, dir: &Path) -> Result<PathBuf, EngineError> {
        let state = dir.join(STATE);
        let generation = read_pointer(disk, &state)?;
        Ok(state.join(directory_name(generation)))
    }

    /// The damage that a member has found in the state in `engine_dir`, which need not be open.
    pub fn recorded_damage(disk: Arc<dyn Disk>, engine_dir: &Path) -> Option<String> {
        Damage::load(disk, damage_marker(engine_dir)).detail().map(str::to_owned)
    }

    /// The directory of this store.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// The directory with the files of the current state.
    pub fn engine_dir(&self) -> PathBuf {
        self.current.read().path().to_owned()
    }

    /// Whether the state was copied from a member that no scrub had compared with the others. It may share that one's
    /// wrong rows, so the two are no majority.
    pub fn is_unconfirmed(&self) -> bool {
        self.is_unconfirmed.load(Ordering::SeqCst)
    }

    /// Durable on return. Set it before such a copy is installed.
    pub fn set_unconfirmed(&self, is_unconfirmed: bool) -> io::Result<()> {
        let marker = self.dir.join(UNCONFIRMED);
        match is_unconfirmed {
            true => replace_file(&*self.disk, &marker, |_| Ok(()))?,
            false => remove_file_if_exists(&*self.disk, &marker).map(drop)?,
        }
        self.is_unconfirmed.store(is_unconfirmed, Ordering::SeqCst);
        Ok(())
    }

    /// The current state. Do not keep the reference: after an install, it would keep the old state open.
    pub fn engine(&self) -> Arc<dyn Engine> {
        self.generation()
    }

    /// For work that waits for the disk. With the lock held, it would block an install, and that all readers.
    fn generation(&self) -> Arc<Generation> {
        self.current.read().clone()
    }

    /// How often the state was replaced, for caches. A view that is taken after this call is not of an earlier state.
    pub fn installs(&self) -> u64 {
        self.installs.load(Ordering::SeqCst)
    }

    /// What is damaged in the current state. It still serves what can be read.
    pub fn damage(&self) -> Option<String> {
        self.current.read().damage().detail().map(str::to_owned)
    }

    /// Records damage that no error of the engine shows, such as a value that fails its own checksum.
    pub fn record_damage(&self, detail: &str) {
        self.generation().damage().record(detail);
    }

    /// The same for async threads: [`Store::damage`] has it on return, and the disk soon afterwards.
    pub fn record_damage_without_waiting(&self, detail: &str) {
        self.current.read().damage().record_without_waiting(detail);
    }

    /// Records that this state differs from those of the `sources`, which alone may repair it.
    pub fn record_difference(&self, detail: &str, sources: Vec<u64>) {
        self.generation().damage().record_difference(detail, sources);
    }

    /// Whether only a comparison with other members has shown the damage.
    pub fn is_different(&self) -> bool {
        self.current.read().damage().sources().is_some()
    }

    /// The members that may repair the current state. `None`: any that finds its own state whole.
    pub fn repair_sources(&self) -> Option<Vec<u64>> {
        self.current.read().damage().sources().map(<[u64]>::to_vec)
    }

    /// A flush that can wait: fails instead of filling the disk.
    pub fn flush_if_space(&self) -> Result<(), EngineError> {
        self.check_space_to_flush().and_then(|()| self.engine().flush())
    }

    /// Fails if a flush could fill the disk. Call this before a flush, checkpoint or compaction that can wait.
    pub fn check_space_to_flush(&self) -> Result<(), EngineError> {
        match self.disk.free_bytes(&self.dir) {
            Ok(free) if free < FLUSH_FREE_BYTES_MIN => Err(EngineError::NoSpace { dir: self.dir.clone() }),
            // Without checkpoints the log would grow without limit.
            Ok(_) | Err(_) => Ok(()),
        }
    }

    /// Creates an empty state in `dir`, which must not exist. Drop it before [`Store::install`].
    pub fn create_empty(&self, dir: &Path) -> Result<Arc<dyn Engine>, EngineError> {
        self.disk.create_dir_all(dir)?;
        let engine = self.factory.open(dir)?;
        engine.write(format::stamp())?;
        Ok(engine)
    }

    /// Moves a state that cannot be opened out of the way, so that the next [`Store::open`] starts an empty one.
    pub fn set_aside(disk: &dyn Disk, dir: &Path) -> Result<(), EngineError> {
        let (state, aside) = (dir.join(STATE), dir.join(DAMAGED_STATE));
        let in_dir = |error| EngineError::from_io(error, dir);
        if disk.exists(&state).map_err(in_dir)? {
            remove_dir_if_exists(disk, &aside).map_err(in_dir)?;
            disk.rename(&state, &aside).and_then(|()| disk.sync_dir(dir)).map_err(in_dir)?;
        }
        Ok(())
    }

    /// Removes a state that was set aside, once it is replaced.
    pub fn remove_set_aside(disk: &dyn Disk, dir: &Path) -> Result<(), EngineError> {
        remove_dir_if_exists(disk, &dir.join(DAMAGED_STATE)).map_err(|error| EngineError::from_io(error, dir))
    }

    fn exists(&self, path: &Path) -> Result<bool, EngineError> {
        self.map_io_error(self.disk.exists(path))
    }

    fn map_io_error<T>(&self, result: io::Result<T>) -> Result<T, EngineError> {
        result.map_err(|error| EngineError::from_io(error, &self.dir))
    }
}

/// Creates pointer and first generation in a temporary directory, and renames it.
fn create_state(factory: &dyn EngineFactory, disk: &dyn Disk, state: &Path) -> Result<(), EngineError> {
    let unfinished = temporary(state);
    let in_dir = |error| EngineError::from_io(error, state);
    disk.create_dir_all(&unfinished).map_err(in_dir)?;
    let engine = factory.open(&unfinished.join(directory_name(FIRST_GENERATION)))?;
    engine.write(format::stamp())?;
    engine.flush()?;
    drop(engine);
    write_pointer(disk, &unfinished, FIRST_GENERATION)?;
    disk.rename(&unfinished, state).and_then(|()| disk.sync_dir(parent(state)?)).map_err(in_dir)
}

/// Opens a generation, which must have a supported format.
fn open_generation(
    factory: &dyn EngineFactory,
    disk: &Arc<dyn Disk>,
    path: PathBuf,
    supported: FeatureLevel,
) -> Result<Arc<Generation>, EngineError> {
    let engine = factory.open(&path)?;
    format::check(&*engine.view(), &path, supported)?;
    Ok(Arc::new(Generation::new(engine, disk.clone(), path)))
}

fn remove_leftover_generations(disk: &dyn Disk, state: &Path, current: u64) -> io::Result<()> {
    for pointer in [state.join(POINTER), copy_of(&state.join(POINTER))] {
        remove_file_if_exists(disk, &temporary(&pointer))?;
    }
    for name in disk.list(state)? {
        if generation_of(&name).is_some_and(|generation| generation != current) {
            tracing::info!(generation = name, "removing stale state directory");
            let path = state.join(name);
            if path.extension().is_some() { disk.remove_file(&path)? } else { disk.remove_dir_all(&path)? }
        }
    }
    Ok(())
}

fn remove_unfinished_checkpoints(disk: &dyn Disk, snapshots: &Path) -> io::Result<()> {
    for name in disk.list(snapshots)? {
        if name.ends_with(TEMPORARY_SUFFIX) {
            disk.remove_dir_all(&snapshots.join(name))?;
        }
    }
    Ok(())
}

fn remove_dir_if_exists(disk: &dyn Disk, dir: &Path) -> io::Result<()> {
    if disk.exists(dir)? { disk.remove_dir_all(dir) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use holdfast_base::env::FaultyDisk;

    use super::*;
    use crate::storage::MemoryEngineFactory;

    fn open() -> (Store, Arc<FaultyDisk>, &'static Path) {
        let (disk, dir) = (Arc::new(FaultyDisk::new(1)), Path::new("/data"));
        let factory = Arc::new(MemoryEngineFactory::new(disk.clone()));
        (Store::open(factory, disk.clone(), dir, FeatureLevel::FIRST).unwrap(), disk, dir)
    }

    #[test]
    fn removal_of_a_checkpoint_that_failed_after_its_rename_is_retried() {
        let (store, disk, dir) = open();
        store.checkpoint_files("old").unwrap();
        disk.fail_next_sync();
        store.discard_checkpoints(["old"]);
        assert_eq!(disk.list(&dir.join(SNAPSHOTS)).unwrap(), ["old.tmp"]);
        store.discard_checkpoints([]);
        assert!(disk.list(&dir.join(SNAPSHOTS)).unwrap().is_empty() && store.failed_removals.lock().is_empty());
    }

    #[test]
    fn checkpoint_whose_name_was_not_synced_can_be_made_again() {
        let (store, disk, dir) = open();
        let unnamed = store.copy_state().unwrap();
        disk.fail_next_sync();
        unnamed.publish("new").unwrap_err();
        assert!(disk.list(&dir.join(SNAPSHOTS)).unwrap().is_empty());
        store.checkpoint_files("new").unwrap();
    }

    #[test]
    fn flush_is_rejected_on_an_almost_full_disk() {
        let (store, disk, dir) = open();
        store.check_space_to_flush().unwrap();
        disk.set_free_bytes(dir, FLUSH_FREE_BYTES_MIN - 1);
        assert!(is_no_space(&store.check_space_to_flush().unwrap_err()));
        disk.set_free_bytes(dir, FLUSH_FREE_BYTES_MIN);
        store.check_space_to_flush().unwrap();
    }

    #[test]
    fn full_disk_is_detected_through_wrapped_errors() {
        let full = || EngineError::NoSpace { dir: PathBuf::from("/data") };
        assert!(is_no_space(&full()) && is_no_space(&io::Error::other(full())));
        assert!(is_no_space(&io::Error::other(CheckpointError::Engine(full()))));
        assert!(is_no_space(&EngineError::Io(io::ErrorKind::StorageFull.into())));
        assert!(!is_no_space(&io::Error::other("broken")));
        assert!(!is_no_space(&io::Error::other(EngineError::Corrupt { detail: "No space left".to_owned() })));
    }
}

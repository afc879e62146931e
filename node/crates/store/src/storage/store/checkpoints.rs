//! The checkpoints of a store: named copies of its state.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_base::env::OpenMode;
use holdfast_base::env::atomic_file::{TEMPORARY_SUFFIX, parent, temporary};
use parking_lot::MutexGuard;

use super::{SNAPSHOTS, STATE, Store, is_no_space, remove_dir_if_exists};
use crate::storage::store::manifest::CheckpointManifest;
use crate::storage::{Batch, Checkpoint, CheckpointFile, Engine, EngineError, MetaRows};

/// Without the suffix of temporary files.
const NEW_CHECKPOINT: &str = "new";
const NAME_BYTES_MAX: usize = 128;

/// Why a checkpoint was not written, read or removed.
#[derive(Debug, thiserror::Error)]
pub enum CheckpointError {
    #[error(
        "invalid checkpoint name: {name:?}; use 1 to {NAME_BYTES_MAX} of a-z, A-Z, 0-9, '-', '_' and '.', not '.' \
         first and not '.tmp' last"
    )]
    BadName { name: String },
    #[error("checkpoint exists: {name}; remove it first, or use another name")]
    Exists { name: String },
    #[error("checkpoint not found: {name}")]
    Missing { name: String },
    #[error(transparent)]
    Engine(#[from] EngineError),
}

/// Files that the state has deleted, but that checkpoints still link to.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PinnedFiles {
    /// In Raft's newest checkpoint, and in no other.
    pub by_newest_bytes: u64,
    /// In the other checkpoints, which last as long as their backup or transfer. `None` if there are none.
    pub by_others_bytes: Option<u64>,
}

impl Store {
    /// Writes a checkpoint of a state that has only `rows`, and returns its directory. It stays until the next one of
    /// this name, or the next open.
    pub fn checkpoint_of_rows(&self, name: &str, rows: Batch) -> Result<(PathBuf, Checkpoint), EngineError> {
        let _one_at_a_time = self.checkpointing.lock();
        let dir = temporary(&self.dir.join(SNAPSHOTS).join(name));
        remove_dir_if_exists(&*self.disk, &dir)?;
        let (engine, files) = (self.create_empty(&dir.join(STATE))?, dir.join(NEW_CHECKPOINT));
        engine.write(rows)?;
        Ok((files.clone(), engine.checkpoint(&files)?))
    }

    /// Writes a durable copy of the state with digests, for which all files are read once.
    pub fn checkpoint(&self, name: &str) -> Result<CheckpointManifest, CheckpointError> {
        self.check_unused(name)?;
        let copy = self.copy_state()?;
        let unfinished = self.unfinished_checkpoint();
        let manifest = CheckpointManifest::from_checkpoint(&*self.disk, &unfinished, &copy.copy.files)
            .and_then(|manifest| manifest.write(&*self.disk, &unfinished).map(|()| manifest))
            .and_then(|manifest| self.disk.sync_dir(&unfinished).map(|()| manifest));
        let manifest = self.map_io_error(manifest)?;
        copy.publish(name)?;
        Ok(manifest)
    }

    /// Like [`Store::checkpoint`], but quick, because it computes no digests.
    pub fn checkpoint_files(&self, name: &str) -> Result<Vec<CheckpointFile>, CheckpointError> {
        self.check_unused(name)?;
        self.copy_state()?.publish(name)
    }

    /// Writes a durable copy of the state, to be named after its position. Writes go on meanwhile.
    pub fn copy_state(&self) -> Result<UnnamedCheckpoint<'_>, CheckpointError> {
        let one_at_a_time = self.checkpointing.lock();
        let unfinished = self.unfinished_checkpoint();
        self.map_io_error(remove_dir_if_exists(&*self.disk, &unfinished))?;
        // Otherwise the engine would take a removed directory for a missing file of the state.
        self.map_io_error(self.disk.create_dir_all(&self.dir.join(SNAPSHOTS)))?;
        let copy = self.engine().checkpoint(&unfinished).inspect_err(|_| self.discard(&unfinished))?;
        Ok(UnnamedCheckpoint { store: self, copy, _one_at_a_time: one_at_a_time })
    }

    /// Opens an engine on a checkpoint, to read an earlier state. This changes its files, so it can no longer be sent.
    pub fn open_checkpoint(&self, name: &str) -> Result<Arc<dyn Engine>, CheckpointError> {
        Ok(self.factory.open(&self.existing_checkpoint(name)?)?)
    }

    /// Verifies the checksums of the checkpoint in `dir`. After a failure it verifies the state too, which records
    /// damage if they share the file.
    pub fn verify_checkpoint(&self, dir: &Path) -> Result<(), EngineError> {
        self.factory.verify_files(dir).inspect_err(|_| drop(self.engine().verify()))
    }

    /// After a failure, because the links in `dir` would keep old files. The next open removes what is left.
    fn discard(&self, dir: &Path) {
        let _left = remove_dir_if_exists(&*self.disk, dir);
    }

    fn unfinished_checkpoint(&self) -> PathBuf {
        temporary(&self.dir.join(SNAPSHOTS).join(NEW_CHECKPOINT))
    }

    /// Returns the directory for a new checkpoint.
    fn check_unused(&self, name: &str) -> Result<PathBuf, CheckpointError> {
        let dir = self.checkpoint_dir(name)?;
        if self.exists(&dir)? { Err(CheckpointError::Exists { name: name.to_owned() }) } else { Ok(dir) }
    }

    /// Names of the complete checkpoints, sorted.
    pub fn list_checkpoints(&self) -> Result<Vec<String>, EngineError> {
        let mut names = self.map_io_error(self.disk.list(&self.dir.join(SNAPSHOTS)))?;
        names.retain(|name| is_checkpoint_name(name));
        Ok(names)
    }

    /// Of the checkpoints whose name `counts`, or whose removal has failed. Compares the names of files, so it is
    /// inexact after an install. Fails if a checkpoint is removed meanwhile.
    pub fn pinned_files(&self, newest: Option<&Path>, counts: impl Fn(&str) -> bool) -> io::Result<PinnedFiles> {
        let mut names = self.list_checkpoints().map_err(io::Error::other)?;
        names.retain(|name| counts(name) || self.failed_removals.lock().contains(name));
        let live = self.disk.list(&self.engine_dir())?;
        let (mut by_newest, mut by_others) = (BTreeMap::new(), None);
        for dir in names.iter().map(|name| self.dir.join(SNAPSHOTS).join(name)) {
            let lengths =
                if Some(dir.as_path()) == newest { &mut by_newest } else { by_others.get_or_insert_default() };
            for file in self.disk.list(&dir)?.into_iter().filter(|file| live.binary_search(file).is_err()) {
                let length = self.disk.open(&dir.join(&file), OpenMode::Read)?.len()?;
                lengths.insert(file, length);
            }
        }
        by_newest.retain(|file, _| by_others.as_ref().is_none_or(|others| !others.contains_key(file)));
        let by_others_bytes = by_others.map(|lengths| lengths.values().sum());
        Ok(PinnedFiles { by_newest_bytes: by_newest.values().sum(), by_others_bytes })
    }

    /// The checkpoint need not exist.
    pub fn checkpoint_dir(&self, name: &str) -> Result<PathBuf, CheckpointError> {
        if !is_checkpoint_name(name) {
            return Err(CheckpointError::BadName { name: name.to_owned() });
        }
        Ok(self.dir.join(SNAPSHOTS).join(name))
    }

    /// As written. The files may have been damaged since.
    pub fn read_checkpoint_manifest(&self, name: &str) -> Result<CheckpointManifest, CheckpointError> {
        let dir = self.existing_checkpoint(name)?;
        Ok(CheckpointManifest::read(&*self.disk, &dir)?)
    }

    /// After a crash, the checkpoint is complete or no longer listed, unless the disk was too full for a rename.
    pub fn remove_checkpoint(&self, name: &str) -> Result<(), CheckpointError> {
        let _one_at_a_time = self.checkpointing.lock();
        let doomed = temporary(&self.checkpoint_dir(name)?);
        // An earlier attempt may have failed after its rename.
        self.map_io_error(remove_dir_if_exists(&*self.disk, &doomed))?;
        let dir = self.existing_checkpoint(name)?;
        let removed = self
            .disk
            .rename(&dir, &doomed)
            .and_then(|()| self.disk.sync_dir(parent(&dir)?))
            .and_then(|()| self.disk.remove_dir_all(&doomed))
            .or_else(|error| match is_no_space(&error) {
                true => [dir, doomed].iter().try_for_each(|dir| remove_dir_if_exists(&*self.disk, dir)),
                false => Err(error),
            });
        Ok(self.map_io_error(removed)?)
    }

    /// Removes these checkpoints if they exist, and those for which that has failed before. Logs each first failure.
    pub fn discard_checkpoints<'n>(&self, names: impl IntoIterator<Item = &'n str>) {
        let failed = std::mem::take(&mut *self.failed_removals.lock());
        for name in names.into_iter().map(str::to_owned).chain(failed.iter().cloned()) {
            let Err(CheckpointError::Engine(error)) = self.remove_checkpoint(&name) else { continue };
            if !failed.contains(&name) {
                tracing::warn!(name, %error, "checkpoint removal failed");
            }
            self.failed_removals.lock().push(name);
        }
    }

    fn existing_checkpoint(&self, name: &str) -> Result<PathBuf, CheckpointError> {
        let dir = self.checkpoint_dir(name)?;
        if self.exists(&dir)? { Ok(dir) } else { Err(CheckpointError::Missing { name: name.to_owned() }) }
    }
}

/// A complete copy of the state, which is not listed yet. Without a name, the next one replaces it.
pub struct UnnamedCheckpoint<'a> {
    store: &'a Store,
    copy: Checkpoint,
    _one_at_a_time: MutexGuard<'a, ()>,
}

impl UnnamedCheckpoint<'_> {
    /// The copy's own rows of [`crate::storage::Column::Meta`].
    pub fn meta(&self) -> &MetaRows {
        &self.copy.meta
    }

    /// Gives the checkpoint its name, durably.
    pub fn publish(self, name: &str) -> Result<Vec<CheckpointFile>, CheckpointError> {
        let (store, unfinished) = (self.store, self.store.unfinished_checkpoint());
        let dir = store.check_unused(name)?;
        let renamed = store.disk.rename(&unfinished, &dir).and_then(|()| {
            // The next attempt needs the name.
            store.disk.sync_dir(parent(&dir)?).inspect_err(|_| drop(store.disk.rename(&dir, &unfinished)))
        });
        store.map_io_error(renamed).inspect_err(|_| store.discard(&unfinished))?;
        Ok(self.copy.files)
    }
}

fn is_checkpoint_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len())
        && !name.starts_with('.')
        && !name.ends_with(TEMPORARY_SUFFIX)
        && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
}

//! Replaces the state of a store by received files.
//!
//! An install moves the files into a new generation, opens it, and writes the pointer. Each step can be repeated, so an
//! install goes on after a full disk. A failed write of the pointer may have taken effect, so the pointer is set back
//! before the files of an abandoned install are removed.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use holdfast_base::env::atomic_file::{parent, remove_file_if_exists};
use parking_lot::MutexGuard;

use super::{STATE, Store, open_generation, remove_dir_if_exists};
use crate::storage::store::generation::{POINTER, directory_name, generation_of, read_pointer, write_pointer};
use crate::storage::store::manifest::MANIFEST;
use crate::storage::{Engine, EngineError};

/// Received files, and the generation that is reserved for them.
#[derive(Debug)]
pub struct PendingInstall {
    received: PathBuf,
    generation: u64,
    path: PathBuf,
}

impl Store {
    /// Makes received checkpoint files the current state, by moving the directory. They must be verified
    /// ([`crate::storage::CheckpointManifest::verify`]), synced and on the same file system.
    ///
    /// Concurrent writes would go to the old state, which is removed with its last reference. After an error the
    /// install is abandoned.
    pub fn install(&self, received: &Path) -> Result<Arc<dyn Engine>, EngineError> {
        self.install_checked(received, |_| Ok(()))
    }

    /// Like [`Store::install`], but keeps the current state if `check` rejects the received one.
    pub fn install_checked(
        &self,
        received: &Path,
        check: impl FnOnce(&dyn Engine) -> Result<(), EngineError>,
    ) -> Result<Arc<dyn Engine>, EngineError> {
        let install = self.begin_install(received);
        self.try_install(&install, check).inspect_err(|_| self.abandon_install(&install))
    }

    /// For an install that may take several attempts. Does not use the disk.
    pub fn begin_install(&self, received: &Path) -> PendingInstall {
        let generation = self.next_generation.fetch_add(1, Ordering::SeqCst);
        let path = self.dir.join(STATE).join(directory_name(generation));
        PendingInstall { received: received.to_owned(), generation, path }
    }

    /// Like [`Store::install_checked`], but keeps the files after an error. Repeat it after [`EngineError::NoSpace`],
    /// or call [`Store::abandon_install`]. Until then, a crash leaves either state.
    pub fn try_install(
        &self,
        install: &PendingInstall,
        check: impl FnOnce(&dyn Engine) -> Result<(), EngineError>,
    ) -> Result<Arc<dyn Engine>, EngineError> {
        let _installing = self.installing.lock();
        self.map_io_error(self.move_into_place(install))?;
        let new = open_generation(&*self.factory, &self.disk, install.path.clone(), self.supported)?;
        check(&*new)?;
        write_pointer(&*self.disk, &self.dir.join(STATE), install.generation)?;
        let old = std::mem::replace(&mut *self.current.write(), new.clone());
        self.installs.fetch_add(1, Ordering::SeqCst);
        old.retire();
        Ok(new)
    }

    /// Removes the files that failed attempts have moved. If that fails, [`Store::remove_abandoned`] does it later.
    pub fn abandon_install(&self, install: &PendingInstall) {
        assert_ne!(install.path, self.engine_dir(), "the install has succeeded");
        self.abandoned.lock().push(install.path.clone());
        if let Err(error) = self.remove_abandoned() {
            tracing::warn!(dir = %install.path.display(), %error, "state directory removal failed");
        }
    }

    /// Removes the generations of abandoned installs, once the pointer durably names the current one.
    pub fn remove_abandoned(&self) -> Result<(), EngineError> {
        let abandoned = self.abandoned.lock().clone();
        for path in abandoned {
            let installing = self.installing.lock();
            if self.exists(&path)? {
                self.restore_pointer(&installing)?;
                // An earlier call may have restored the pointer, and failed to sync it.
                self.map_io_error(self.disk.sync_dir(&self.dir.join(STATE)))?;
                self.map_io_error(remove_dir_if_exists(&*self.disk, &path))?;
            }
            self.abandoned.lock().retain(|other| *other != path);
        }
        Ok(())
    }

    /// Writes the name of the current generation again if the pointer does not have it.
    pub fn verify_pointer(&self) -> Result<(), EngineError> {
        self.restore_pointer(&self.installing.lock())
    }

    fn restore_pointer(&self, _installing: &MutexGuard<'_, ()>) -> Result<(), EngineError> {
        let state = self.dir.join(STATE);
        let name = self.engine_dir().file_name().map(|name| name.to_string_lossy().into_owned());
        let Some(generation) = name.as_deref().and_then(generation_of) else { return Ok(()) };
        if read_pointer(&*self.disk, &state).is_ok_and(|stored| stored == generation) {
            return Ok(());
        }
        write_pointer(&*self.disk, &state, generation)?;
        tracing::warn!(event = "repair", file = POINTER, "file restored from memory");
        Ok(())
    }

    fn move_into_place(&self, PendingInstall { received, path, .. }: &PendingInstall) -> io::Result<()> {
        if !self.disk.exists(path)? {
            remove_file_if_exists(&*self.disk, &received.join(MANIFEST))?;
            self.disk.sync_dir(received)?;
            // The damage may be that the whole directory was removed.
            self.disk.create_dir_all(parent(path)?)?;
            self.disk.rename(received, path)?;
        }
        // New name first: a crash in between may leave both names, but not none.
        self.disk.sync_dir(parent(path)?)?;
        self.disk.sync_dir(parent(received)?)
    }
}

//! The directory in which a running member restores archives.

use std::path::PathBuf;
use std::sync::Arc;

use holdfast_base::env::Disk;
use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_store::storage::EngineFactory;

use crate::archive::Workspace;

/// Space that restores leave free: more than the log needs to be kept for the archive.
pub const RESERVED_BYTES: u64 = 1024 * 1024 * 1024;

#[derive(Clone, Debug)]
pub struct Scratch {
    disk: Arc<dyn Disk>,
    engines: Arc<dyn EngineFactory>,
    dir: PathBuf,
    /// Of this member's workspaces. The directory may have other content, and other members may share it.
    prefix: String,
}

impl Scratch {
    /// Removes the workspaces that the member has left at its last stop.
    pub async fn open(disk: Arc<dyn Disk>, engines: Arc<dyn EngineFactory>, dir: PathBuf, member: MemberId) -> Self {
        let scratch = Self { disk, engines, dir, prefix: format!("restore-{member}-") };
        let Self { disk, dir, prefix, .. } = scratch.clone();
        let removing = rt::spawn_blocking(move || {
            let names = if disk.exists(&dir)? { disk.list(&dir)? } else { Vec::new() };
            names
                .iter()
                .filter(|name| name.starts_with(&prefix))
                .try_for_each(|name| disk.remove_dir_all(&dir.join(name)))
        });
        if let Err(error) = removing.await.and_then(|removed| removed) {
            tracing::warn!(dir = %scratch.dir.display(), %error, "scratch removal failed");
        }
        scratch
    }

    /// A directory that does not exist yet. See [`Workspace::remove_after`].
    pub fn new_workspace(&self) -> Workspace {
        Workspace {
            disk: Arc::clone(&self.disk),
            engines: Arc::clone(&self.engines),
            dir: self.dir.join(format!("{}{:016x}", self.prefix, rt::random_u64())),
            reserved_bytes: RESERVED_BYTES,
        }
    }
}

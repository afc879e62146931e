//! Snapshots between members: checkpoint files with digests, in resumable chunks.
//!
//! ```text
//!   leader (send.rs)                         follower (receive.rs)
//!   offer: position, members, files  ----->  incoming/<transfer id>/ : which files are there already?
//!          <-----  missing parts: name, first missing byte of each incomplete file
//!   chunks: name, offset, data, crc  ----->  written as they come
//!          <-----  installed                 digests verified, files synced, then installed by the state machine
//! ```
//!
//! A member whose state is damaged fetches a snapshot from any other member, with the same messages (fetch.rs).
//!
//! `checkpoints/` makes the snapshots, and purges the log that they cover.

mod abandoned;
pub(crate) mod checkpoints;
pub(crate) mod fetch;
mod file_digests;
mod rate_limit;
mod receive;
mod receivers;
mod send;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use file_digests::FileDigests;
use holdfast_base::env::{Disk, OpenMode};
use holdfast_store::storage::{CheckpointFile, Store};
use parking_lot::Mutex;
use sha2::{Digest, Sha256};

pub use abandoned::remove_abandoned;
pub use fetch::{FetchError, fetch, serve};
pub use rate_limit::{RateLimit, SenderStatus};
pub use receive::{IncomingSnapshot, SnapshotReceiver, SpaceShortage};
pub use send::{SnapshotTarget, send_to};

/// Chunk size for reading, sending and writing.
const CHUNK_BYTES: usize = 256 * 1024;
/// The receiver's error, before the name of the file.
const DIGEST_MISMATCH: &str = "snapshot file digest mismatch";

/// The files of a complete snapshot, made or received by this member.
#[derive(Clone, Debug)]
pub struct SnapshotFiles {
    pub disk: Arc<dyn Disk>,
    pub dir: PathBuf,
    pub files: Vec<CheckpointFile>,
    /// Computed when first sent, because reading everything is slow. References also protect the directory from
    /// removal.
    pub digests: Arc<Mutex<Option<Vec<Bytes>>>>,
    /// Those of files that earlier checkpoints had too.
    pub known: FileDigests,
    /// The store of this member's own checkpoint, until its checksums have been verified.
    pub unverified_in: Arc<Mutex<Option<Arc<Store>>>>,
    /// The name of a file that was found damaged; empty if it is not known which.
    pub damaged_file: Arc<OnceLock<String>>,
    /// The state has no keys.
    pub is_for_witness: bool,
}

impl SnapshotFiles {
    pub fn new(disk: Arc<dyn Disk>, dir: PathBuf, files: Vec<CheckpointFile>) -> Self {
        Self {
            disk,
            dir,
            files,
            digests: Arc::new(Mutex::new(None)),
            known: FileDigests::default(),
            unverified_in: Arc::default(),
            damaged_file: Arc::default(),
            is_for_witness: false,
        }
    }

    /// Whether the snapshot is being sent.
    pub fn is_in_use(&self) -> bool {
        Arc::strong_count(&self.digests) > 1
    }

    /// Whether its files were removed to free space.
    pub fn is_released(&self) -> bool {
        self.files.is_empty()
    }

    /// SHA-256 of one of its files.
    fn digest(&self, file: &CheckpointFile) -> io::Result<Bytes> {
        let digest = self.known.digest(self.disk.as_ref(), &self.dir, file);
        digest.inspect_err(|error| self.record_damage(&file.name, error))
    }

    /// Reads a file again, and compares it with its known digest.
    pub fn verify(&self, file: &CheckpointFile) -> io::Result<()> {
        let position = self.files.iter().position(|other| other.name == file.name);
        let offered = self.digests.lock().as_ref().zip(position).map(|(digests, at)| digests[at].clone());
        let known = offered.map_or_else(|| self.digest(file), Ok)?;
        if digest_file(self.disk.as_ref(), &self.dir.join(&file.name))? != known {
            return Err(io::Error::new(io::ErrorKind::InvalidData, "digest mismatch"));
        }
        Ok(())
    }

    /// Verifies the engine's checksums, once. Digests do not show damage that is older than they are.
    pub fn verify_checksums(&self) {
        let mut unverified_in = self.unverified_in.lock();
        if let Some(Err(error)) = unverified_in.take().map(|store| store.verify_checkpoint(&self.dir)) {
            self.record_damage("", &io::Error::other(error));
        }
    }

    /// Fails if damage has been found, or the files were released.
    pub fn check_whole(&self) -> io::Result<()> {
        match self.damaged_file.get() {
            Some(_) => Err(io::Error::new(io::ErrorKind::InvalidData, "checkpoint corrupt")),
            None if self.is_released() => Err(io::Error::other("no checkpoint: the sender's disk was full")),
            None => Ok(()),
        }
    }

    /// Has the checkpoint replaced before it is sent again.
    fn record_damage(&self, name: &str, error: &io::Error) {
        if self.damaged_file.set(name.to_owned()).is_ok() {
            let file = self.dir.join(name).display().to_string();
            tracing::error!(
                event = "damage",
                file,
                %error,
                doc = "docs/runbooks/corruption.md#state",
                "checkpoint corrupt"
            );
        }
    }

    /// SHA-256 of each file, in order. Reads those that are not known on the first call.
    pub(super) fn digest_all(&self) -> io::Result<Vec<Bytes>> {
        let mut digests = self.digests.lock();
        if let Some(known) = digests.as_ref() {
            return Ok(known.clone());
        }
        let fresh: Vec<Bytes> = self.files.iter().map(|file| self.digest(file)).collect::<io::Result<_>>()?;
        *digests = Some(fresh.clone());
        Ok(fresh)
    }
}

/// SHA-256 of a file, read in chunks.
pub(super) fn digest_file(disk: &dyn Disk, path: &Path) -> io::Result<Bytes> {
    let file = disk.open(path, OpenMode::Read)?;
    let length = file.len()?;
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; CHUNK_BYTES];
    let mut offset = 0;
    while offset < length {
        let chunk = chunk_buffer(&mut buffer, length - offset);
        file.read_exact_at(chunk, offset)?;
        hasher.update(&*chunk);
        offset += chunk.len() as u64;
    }
    Ok(Bytes::copy_from_slice(&hasher.finalize()))
}

/// The first `left` bytes of `buffer`, or all if it is shorter.
fn chunk_buffer(buffer: &mut [u8], left: u64) -> &mut [u8] {
    let length = usize::try_from(left).map_or(buffer.len(), |left| left.min(buffer.len()));
    &mut buffer[..length]
}

//! Receives a snapshot from the leader, and determines which parts of it are missing.
//!
//! ```text
//! incoming/<transfer id>/              files of one offer, complete or not
//! incoming/<transfer id>/OFFER         names, lengths and digests of the offered files
//! incoming/installing-<transfer id>/   a complete snapshot that is being installed
//! ```
//!
//! The transfer id is the digest of the offer, so transfers resume after a restart of either side. A newer checkpoint
//! mostly has the same files: they are moved from the old transfer, or copied from this member's own checkpoint, so
//! each file is sent only once. Each file is verified when it is complete. It is sent again if its digest is wrong, or
//! if a sync has failed.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::codec::hex;
use holdfast_base::env::{Disk, DiskFile, OpenMode, read_file_if_exists, sometimes};
use holdfast_base::rt;
use holdfast_base::types::ByteSize;
use holdfast_proto::peer;
use holdfast_store::storage::CheckpointFile;
use holdfast_store::wal::FREE_BYTES_MIN;
use parking_lot::Mutex;
use prost::Message as _;
use sha2::{Digest, Sha256};

use super::super::convert;
use super::super::types::{OpenraftVote, SnapshotMeta, StoredMembership};
use super::{CHUNK_BYTES, DIGEST_MISMATCH, SnapshotFiles, chunk_buffer, digest_file};

/// Marks a complete snapshot that is being installed. Cannot collide with transfer ids, which are hexadecimal.
const INSTALLING_PREFIX: &str = "installing-";
/// In place of a transfer id, for a state that this member builds itself.
const REBUILT: &str = "rebuilt";
/// The stored offer, beside the received files.
const OFFER: &str = "OFFER";
/// Without an offer or a chunk for this long, the leader's transfer counts as ended.
const LEADER_IDLE_TIMEOUT: Duration = Duration::from_secs(5);
/// Free space for the install of a complete snapshot. Less than [`FREE_BYTES_MIN`], because that frees the old state.
const INSTALL_FREE_BYTES_MIN: u64 = 16 * 1024 * 1024;

/// A snapshot does not fit on the disk.
#[derive(Clone, Debug, thiserror::Error)]
#[error(
    "not enough disk space: {} has {} free, the snapshot needs {} and {} in reserve",
    dir.display(), ByteSize(*free_bytes), ByteSize(*snapshot_bytes), ByteSize(self.reserve_bytes())
)]
pub struct SpaceShortage {
    pub dir: PathBuf,
    pub free_bytes: u64,
    snapshot_bytes: u64,
}

impl SpaceShortage {
    pub fn missing_bytes(&self) -> u64 {
        self.snapshot_bytes.saturating_add(self.reserve_bytes()).saturating_sub(self.free_bytes)
    }

    fn reserve_bytes(&self) -> u64 {
        if self.snapshot_bytes == 0 { INSTALL_FREE_BYTES_MIN } else { FREE_BYTES_MIN }
    }
}

/// One file of an offer.
#[derive(Clone, Debug, PartialEq, Eq)]
struct OfferedFile {
    name: String,
    length: u64,
    sha256: Bytes,
}

/// A snapshot that is being received.
#[derive(Clone, Debug)]
pub struct IncomingSnapshot {
    pub id: String,
    pub vote: OpenraftVote,
    pub meta: SnapshotMeta,
    files: Vec<OfferedFile>,
    dir: PathBuf,
}

#[derive(Clone, Debug)]
pub struct SnapshotReceiver {
    disk: Arc<dyn Disk>,
    root: PathBuf,
    /// Serializes offers: after a timeout, the leader sends its offer again.
    offer_lock: Arc<Mutex<()>>,
    /// Ids of complete snapshots that are being installed. Directories of others are left over from a failure.
    installing: Arc<Mutex<BTreeSet<String>>>,
    /// Received files that were verified and synced. After a restart, all are verified again.
    verified: Arc<Mutex<BTreeSet<PathBuf>>>,
    /// When the leader last sent an offer or a chunk.
    leader_sent_at: Arc<Mutex<Option<rt::Instant>>>,
    /// Whether any peer has sent an offer or a chunk since the last [`Self::remove_idle_transfers`].
    has_received: Arc<AtomicBool>,
}

impl SnapshotReceiver {
    /// Removes snapshots whose installation was interrupted. The leader sends them again.
    pub fn open(disk: Arc<dyn Disk>, root: PathBuf) -> io::Result<Self> {
        disk.create_dir_all(&root)?;
        for name in disk.list(&root)? {
            if name.starts_with(INSTALLING_PREFIX) {
                disk.remove_dir_all(&root.join(name))?;
            }
        }
        let (offer_lock, installing, verified, leader_sent_at, has_received) = Default::default();
        Ok(Self { disk, root, offer_lock, installing, verified, leader_sent_at, has_received })
    }

    pub fn record_leader_progress(&self) {
        *self.leader_sent_at.lock() = Some(rt::now());
    }

    pub fn is_leader_sending(&self) -> bool {
        self.leader_sent_at.lock().is_some_and(|at| rt::elapsed_since(at) < LEADER_IDLE_TIMEOUT)
    }

    /// Accepts an offer. Keeps only those files of other transfers that are offered again, and any snapshot being
    /// installed. `own_checkpoint` is this member's newest one. Fails with `SpaceShortage` if it does not fit.
    pub fn accept_offer(
        &self,
        offer: peer::SnapshotOffer,
        own_checkpoint: Option<&SnapshotFiles>,
    ) -> io::Result<IncomingSnapshot> {
        let _one_at_a_time = self.offer_lock.lock();
        self.has_received.store(true, Ordering::Relaxed);
        let vote = convert::vote_from_wire(offer.vote)?;
        let membership = offer.membership.clone().ok_or_else(|| invalid("snapshot offer without members"))?;
        let meta = SnapshotMeta {
            last_log_id: offer.last_log.map(convert::log_id_from_wire),
            last_membership: StoredMembership::new(
                offer.membership_log.map(convert::log_id_from_wire),
                convert::membership_from_wire(membership)?,
            ),
        };
        // Only the files, without the sender.
        let kept = peer::SnapshotOffer { files: offer.files.clone(), ..Default::default() }.encode_to_vec();
        let files = offered_files(offer);
        if let Some(bad) = files.iter().find(|file| !is_plain_name(&file.name)) {
            return Err(invalid(format!("invalid snapshot file name: {:?}", bad.name)));
        }
        let id = transfer_id(&meta, &files);
        if self.installing.lock().contains(&id) {
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, "snapshot install in progress"));
        }
        self.disk.create_dir_all(&self.root)?;
        self.remove_failed_installs()?;
        let transfer = IncomingSnapshot { dir: self.root.join(&id), id, vote, meta, files };
        let IncomingSnapshot { id, files, dir, .. } = &transfer;
        let mut others = self.disk.list(&self.root)?;
        others.retain(|other| other != id && !other.starts_with(INSTALLING_PREFIX));
        // First, because their files may have left no space for the offer.
        for other in &others {
            let _else_removed_below = self.remove_unoffered_files(&self.root.join(other), files);
        }
        self.store_offer(dir, &kept).map_err(|error| match error.kind() {
            // The operator needs an amount. This one may be too high, because no files were reused yet.
            io::ErrorKind::StorageFull => self.check_space(&transfer).err().unwrap_or(error),
            _ => error,
        })?;
        for other in others.iter().map(|other| self.root.join(other)) {
            self.reuse_transferred_files(&other, files, dir)?;
            self.remove_transfer(&other)?;
        }
        // Before the copies, which take as much space as received files.
        self.check_space(&transfer)?;
        if let Some(own_checkpoint) = own_checkpoint {
            self.reuse_own_files(own_checkpoint, files, dir)?;
        }
        Ok(transfer)
    }

    /// Writes it again after a failed write, because only a whole one identifies the files for a later transfer.
    fn store_offer(&self, dir: &Path, offer: &[u8]) -> io::Result<()> {
        if self.length_of(&dir.join(OFFER))? == Some(offer.len() as u64) {
            return Ok(());
        }
        self.disk.create_dir_all(dir)?;
        self.create(&dir.join(OFFER))?.write_all_at(offer, 0)
    }

    /// Removes incomplete transfers, unless something has arrived since the last call.
    pub(super) fn remove_idle_transfers(&self) -> io::Result<()> {
        let _no_offer = self.offer_lock.lock();
        if self.has_received.swap(false, Ordering::Relaxed) || !self.disk.exists(&self.root)? {
            return Ok(());
        }
        for transfer_id in self.disk.list(&self.root)?.into_iter().filter(|name| !name.starts_with(INSTALLING_PREFIX)) {
            self.remove_transfer(&self.root.join(&transfer_id))?;
            tracing::info!(transfer_id, "abandoned snapshot removed");
        }
        Ok(())
    }

    fn remove_transfer(&self, dir: &Path) -> io::Result<()> {
        self.verified.lock().retain(|path| !path.starts_with(dir));
        self.disk.remove_dir_all(dir)
    }

    /// Creates an empty file.
    fn create(&self, path: &Path) -> io::Result<Arc<dyn DiskFile>> {
        if self.disk.exists(path)? {
            self.disk.remove_file(path)?;
        }
        self.disk.open(path, OpenMode::CreateNew)
    }

    /// The files of another transfer that are offered again: their name there, and in the new offer.
    fn offered_again<'a>(&self, other: &Path, files: &'a [OfferedFile]) -> io::Result<BTreeMap<String, &'a str>> {
        let stored = read_file_if_exists(self.disk.as_ref(), &other.join(OFFER), u64::MAX)?.unwrap_or_default();
        // If a crash has torn it, the files cannot be identified.
        let offer = peer::SnapshotOffer::decode(stored.as_slice()).unwrap_or_default();
        let with_new_name = |old: OfferedFile| {
            let new = files.iter().find(|new| new.sha256 == old.sha256 && new.length == old.length)?;
            Some((old.name, new.name.as_str()))
        };
        Ok(offered_files(offer).into_iter().filter_map(with_new_name).collect())
    }

    fn remove_unoffered_files(&self, other: &Path, files: &[OfferedFile]) -> io::Result<()> {
        let kept = self.offered_again(other, files)?;
        for name in self.disk.list(other)?.into_iter().filter(|name| name != OFFER && !kept.contains_key(name)) {
            let path = other.join(name);
            self.verified.lock().remove(&path);
            self.disk.remove_file(&path)?;
        }
        // Until then the blocks are in use.
        self.disk.sync_dir(other)
    }

    /// Moves files of another transfer, complete or partial, that are offered again.
    fn reuse_transferred_files(&self, other: &Path, files: &[OfferedFile], dir: &Path) -> io::Result<()> {
        for (old_name, new_name) in self.offered_again(other, files)? {
            let (from, to) = (other.join(old_name), dir.join(new_name));
            if self.disk.exists(&from)? && !self.disk.exists(&to)? {
                sometimes!(SnapshotFileKept);
                self.disk.rename(&from, &to)?;
                let mut verified = self.verified.lock();
                if verified.remove(&from) {
                    verified.insert(to);
                }
            }
        }
        Ok(())
    }

    /// Copies offered files that this member's own checkpoint has too.
    fn reuse_own_files(&self, own_checkpoint: &SnapshotFiles, files: &[OfferedFile], dir: &Path) -> io::Result<()> {
        for file in files {
            let is_candidate = |own: &&CheckpointFile| own.name == file.name && own.length == file.length;
            let Some(own) = own_checkpoint.files.iter().find(is_candidate) else { continue };
            let (from, to) = (own_checkpoint.dir.join(&file.name), dir.join(&file.name));
            let is_equal = || own_checkpoint.digest(own).is_ok_and(|digest| digest == file.sha256);
            if self.disk.exists(&to)? || !is_equal() {
                continue;
            }
            sometimes!(SnapshotFileKept);
            // This member's file may have been damaged since its digest was computed. Then the leader sends it.
            let copied = self.copy(&from, &to, file.length).and_then(|()| self.verify(&to, file));
            if copied.is_err() && self.disk.exists(&to)? {
                self.disk.remove_file(&to)?;
            }
        }
        Ok(())
    }

    fn copy(&self, from: &Path, to: &Path, length: u64) -> io::Result<()> {
        let (from, to) = (self.disk.open(from, OpenMode::Read)?, self.create(to)?);
        let mut buffer = vec![0; CHUNK_BYTES];
        let mut offset = 0;
        while offset < length {
            let chunk = chunk_buffer(&mut buffer, length - offset);
            from.read_exact_at(chunk, offset)?;
            to.write_all_at(chunk, offset)?;
            to.start_writeback();
            offset += chunk.len() as u64;
        }
        Ok(())
    }

    /// The parts that are still missing.
    pub fn missing_parts(&self, transfer: &IncomingSnapshot) -> io::Result<peer::SnapshotMissing> {
        let mut parts = Vec::new();
        for file in &transfer.files {
            let received_bytes = self.length_of(&transfer.dir.join(&file.name))?;
            match received_bytes {
                Some(length) if length == file.length => {}
                Some(length) if length < file.length => {
                    sometimes!(SnapshotResumed);
                    parts.push(peer::snapshot_missing::Part { name: file.name.clone(), offset: length });
                }
                _ => parts.push(peer::snapshot_missing::Part { name: file.name.clone(), offset: 0 }),
            }
        }
        Ok(peer::SnapshotMissing { transfer_id: transfer.id.clone(), parts, ..Default::default() })
    }

    /// Rejects a snapshot that would fill the disk.
    fn check_space(&self, transfer: &IncomingSnapshot) -> io::Result<()> {
        let length_of = |name: &str| transfer.files.iter().find(|file| file.name == name).map_or(0, |file| file.length);
        let parts = self.missing_parts(transfer)?.parts.into_iter();
        let missing: u64 = parts.map(|part| length_of(&part.name).saturating_sub(part.offset)).sum();
        self.check_space_for(missing)
    }

    /// Fails unless this many bytes fit on the disk, with a reserve.
    pub fn check_space_for(&self, missing: u64) -> io::Result<()> {
        let free_bytes = self.disk.free_bytes(&self.root)?;
        let shortage = SpaceShortage { dir: self.root.clone(), free_bytes, snapshot_bytes: missing };
        if shortage.missing_bytes() == 0 {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::StorageFull, shortage))
    }

    /// For a state that this member builds itself.
    pub fn rebuilt_dir(&self) -> PathBuf {
        self.installing_dir(REBUILT)
    }

    fn installing_dir(&self, id: &str) -> PathBuf {
        self.root.join(format!("{INSTALLING_PREFIX}{id}"))
    }

    fn length_of(&self, path: &Path) -> io::Result<Option<u64>> {
        if self.disk.exists(path)? { Ok(Some(self.disk.open(path, OpenMode::Read)?.len()?)) } else { Ok(None) }
    }

    /// Writes one chunk at its offset.
    pub fn write(&self, transfer: &IncomingSnapshot, chunk: &peer::SnapshotChunk) -> io::Result<()> {
        self.has_received.store(true, Ordering::Relaxed);
        if chunk.transfer_id != transfer.id {
            return Err(invalid(format!(
                "snapshot chunk of another transfer: {}, expected {}",
                chunk.transfer_id, transfer.id
            )));
        }
        let file = transfer
            .files
            .iter()
            .find(|file| file.name == chunk.name)
            .ok_or_else(|| invalid(format!("snapshot chunk of an unknown file: {:?}", chunk.name)))?;
        if chunk.offset.saturating_add(chunk.data.len() as u64) > file.length {
            return Err(invalid(format!("snapshot chunk beyond end of file: {}", chunk.name)));
        }
        if crc32fast::hash(&chunk.data) != chunk.crc32 {
            return Err(invalid(format!("snapshot chunk checksum mismatch: {}, offset {}", chunk.name, chunk.offset)));
        }
        self.check_not_replaced(transfer)?;
        let path = transfer.dir.join(&file.name);
        self.verified.lock().remove(&path);
        let mode = if self.disk.exists(&path)? { OpenMode::ReadWrite } else { OpenMode::CreateNew };
        let open = self.disk.open(&path, mode)?;
        if chunk.offset == 0 {
            open.set_len(0)?;
        } else if chunk.offset > open.len()? {
            return Err(invalid(format!("snapshot chunk missing: {}, before offset {}", chunk.name, chunk.offset)));
        }
        open.write_all_at(&chunk.data, chunk.offset)?;
        open.start_writeback();
        let is_complete = chunk.offset + chunk.data.len() as u64 == file.length;
        if is_complete { self.verify(&path, file) } else { Ok(()) }
    }

    /// The sender would otherwise report missing files, as if this member's disk had failed.
    fn check_not_replaced(&self, transfer: &IncomingSnapshot) -> io::Result<()> {
        match self.disk.exists(&transfer.dir.join(OFFER))? {
            true => Ok(()),
            false => Err(io::Error::new(io::ErrorKind::ResourceBusy, "snapshot replaced by a newer offer, or removed")),
        }
    }

    /// After a failed sync, only the page cache may have the data. Its digest would match and the next sync would
    /// succeed, so the file must be sent again.
    fn sync_or_discard(&self, path: &Path) -> io::Result<()> {
        let file = self.disk.open(path, OpenMode::ReadWrite)?;
        file.sync().inspect_err(|_| {
            // First through the handle, because a newer offer may have moved the file.
            let _disk_is_broken = file.set_len(0).or_else(|_| self.disk.remove_file(path));
        })
    }

    /// Verifies and syncs a complete file, once. Removes a corrupt one, so that it is sent again.
    fn verify(&self, path: &Path, file: &OfferedFile) -> io::Result<()> {
        if self.verified.lock().contains(path) {
            return Ok(());
        }
        if digest_file(self.disk.as_ref(), path)? != file.sha256 {
            self.disk.remove_file(path)?;
            return Err(invalid(format!("{DIGEST_MISMATCH}: {}; it is fetched again", file.name)));
        }
        self.sync_or_discard(path)?;
        self.verified.lock().insert(path.to_owned());
        Ok(())
    }

    /// Verifies the files that were here before this run. A complete snapshot moves to where later offers do not remove
    /// it before it is installed. Fails with `SpaceShortage` and keeps the files if the install would not fit.
    pub fn finish(&self, transfer: &IncomingSnapshot) -> io::Result<SnapshotFiles> {
        self.check_complete(transfer)?;
        for file in &transfer.files {
            self.verify(&transfer.dir.join(&file.name), file)?;
        }
        self.check_space_for(0)?;
        let _no_offer = self.offer_lock.lock();
        // Again, because another offer may have removed files meanwhile.
        self.check_complete(transfer)?;
        self.installing.lock().insert(transfer.id.clone());
        let moved = self.move_complete(transfer);
        if moved.is_err() {
            self.installing.lock().remove(&transfer.id);
        }
        moved
    }

    fn check_complete(&self, transfer: &IncomingSnapshot) -> io::Result<()> {
        self.check_not_replaced(transfer)?;
        for file in &transfer.files {
            let length = self.length_of(&transfer.dir.join(&file.name))?;
            if length != Some(file.length) {
                return Err(invalid(format!(
                    "snapshot file incomplete: {}, {length:?} of {} bytes",
                    file.name, file.length
                )));
            }
        }
        Ok(())
    }

    /// After an error, the next offer removes what is left.
    fn move_complete(&self, transfer: &IncomingSnapshot) -> io::Result<SnapshotFiles> {
        self.disk.remove_file(&transfer.dir.join(OFFER))?;
        self.disk.sync_dir(&transfer.dir)?;
        let installing = self.installing_dir(&transfer.id);
        self.disk.rename(&transfer.dir, &installing)?;
        // It is renamed again during installation. Sync each rename, or a crash may lose both names.
        self.disk.sync_dir(&self.root)?;
        self.verified.lock().retain(|path| !path.starts_with(&transfer.dir));
        let files = transfer.files.iter();
        let to_received =
            |file: &OfferedFile| CheckpointFile { name: file.name.clone(), length: file.length, is_shared: false };
        let received = SnapshotFiles::new(Arc::clone(&self.disk), installing, files.clone().map(to_received).collect());
        *received.digests.lock() = Some(files.map(|file| file.sha256.clone()).collect());
        Ok(received)
    }

    /// Removes a snapshot that was not installed.
    pub fn discard(&self, transfer: &IncomingSnapshot) -> io::Result<()> {
        self.installing.lock().remove(&transfer.id);
        let installing = self.installing_dir(&transfer.id);
        if self.disk.exists(&installing)? { self.disk.remove_dir_all(&installing) } else { Ok(()) }
    }

    fn remove_failed_installs(&self) -> io::Result<()> {
        for name in self.disk.list(&self.root)? {
            let id = name.strip_prefix(INSTALLING_PREFIX).filter(|id| *id != REBUILT);
            if id.is_some_and(|id| !self.installing.lock().contains(id)) {
                self.disk.remove_dir_all(&self.root.join(name))?;
            }
        }
        Ok(())
    }
}

fn invalid(detail: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, detail.into())
}

fn offered_files(offer: peer::SnapshotOffer) -> Vec<OfferedFile> {
    let files = offer.files.into_iter();
    files.map(|file| OfferedFile { name: file.name, length: file.length, sha256: file.sha256 }).collect()
}

/// Whether the name stays inside its directory and is not `OFFER`.
fn is_plain_name(name: &str) -> bool {
    !name.is_empty() && name != OFFER && name != "." && name != ".." && !name.contains(['/', '\\', '\0'])
}

fn transfer_id(meta: &SnapshotMeta, files: &[OfferedFile]) -> String {
    let mut hasher = Sha256::new();
    if let Some(last) = &meta.last_log_id {
        hasher.update(last.index.to_le_bytes());
        hasher.update(last.committed_leader_id().to_le_bytes());
    }
    for file in files {
        hasher.update(file.name.as_bytes());
        hasher.update(file.length.to_le_bytes());
        hasher.update(&file.sha256);
    }
    hex(&hasher.finalize()[..16])
}

#[cfg(test)]
mod tests {
    use holdfast_base::env::{CrashPolicy, FaultyDisk};

    use super::*;

    fn offer(index: u64, data: &[u8]) -> peer::SnapshotOffer {
        peer::SnapshotOffer {
            vote: Some(peer::Vote { term: 1, node: 1, committed: true }),
            last_log: Some(peer::LogId { term: 1, index }),
            membership: Some(peer::Membership::default()),
            files: vec![peer::SnapshotFile {
                name: "state".to_owned(),
                length: data.len() as u64,
                sha256: Bytes::copy_from_slice(&Sha256::digest(data)),
            }],
            ..Default::default()
        }
    }

    fn receive(
        snapshot_receiver: &SnapshotReceiver,
        index: u64,
        data: &'static [u8],
    ) -> (IncomingSnapshot, SnapshotFiles) {
        let transfer = snapshot_receiver.accept_offer(offer(index, data), None).unwrap();
        let chunk = peer::SnapshotChunk {
            transfer_id: transfer.id.clone(),
            name: "state".to_owned(),
            crc32: crc32fast::hash(data),
            data: Bytes::from_static(data),
            ..Default::default()
        };
        snapshot_receiver.write(&transfer, &chunk).unwrap();
        let files = snapshot_receiver.finish(&transfer).unwrap();
        (transfer, files)
    }

    #[test]
    fn only_idle_incomplete_transfers_are_removed() {
        let disk = FaultyDisk::new(1);
        let snapshot_receiver = SnapshotReceiver::open(Arc::new(disk.clone()), "/incoming".into()).unwrap();
        let (_, complete) = receive(&snapshot_receiver, 10, b"first");
        let incomplete = snapshot_receiver.accept_offer(offer(20, b"second"), None).unwrap();
        for is_kept in [true, false] {
            snapshot_receiver.remove_idle_transfers().unwrap();
            assert_eq!(disk.exists(&incomplete.dir).unwrap(), is_kept);
            assert!(disk.exists(&complete.dir).unwrap());
        }
    }

    #[test]
    fn complete_snapshot_is_kept_until_installed() {
        let disk = FaultyDisk::new(1);
        let root = PathBuf::from("/incoming");
        let snapshot_receiver = SnapshotReceiver::open(Arc::new(disk.clone()), root.clone()).unwrap();
        let (first, files) = receive(&snapshot_receiver, 10, b"first");
        let second = snapshot_receiver.accept_offer(offer(20, b"second"), None).unwrap();
        assert!(disk.exists(&files.dir.join("state")).unwrap(), "it waits for the state machine");
        let again = snapshot_receiver.accept_offer(offer(10, b"first"), None).unwrap_err();
        assert_eq!(again.kind(), io::ErrorKind::ResourceBusy);

        // Not installed after all.
        snapshot_receiver.discard(&first).unwrap();
        assert!(!disk.exists(&files.dir.join("state")).unwrap());
        assert_eq!(disk.list(&root).unwrap(), [second.id]);
        snapshot_receiver.accept_offer(offer(10, b"first"), None).unwrap();
    }

    #[test]
    fn snapshot_is_accepted_again_after_a_disk_error() {
        let disk = FaultyDisk::new(1);
        let root = PathBuf::from("/incoming");
        let snapshot_receiver = SnapshotReceiver::open(Arc::new(disk.clone()), root.clone()).unwrap();
        for failed_sync in 0..2 {
            let transfer = snapshot_receiver.accept_offer(offer(10, b"first"), None).unwrap();
            snapshot_receiver.write(&transfer, &chunk_of(&transfer, "state", b"first")).unwrap();
            disk.fail_sync_after(failed_sync);
            snapshot_receiver.finish(&transfer).unwrap_err();
        }
        assert!(disk.list(&root).unwrap()[0].starts_with(INSTALLING_PREFIX), "it failed after the rename");
        let (_, files) = receive(&snapshot_receiver, 10, b"first");
        assert!(disk.exists(&files.dir.join("state")).unwrap());
    }

    #[test]
    fn restart_removes_installing_snapshots_and_keeps_resumable_ones() {
        let disk = FaultyDisk::new(1);
        let root = PathBuf::from("/incoming");
        let snapshot_receiver = SnapshotReceiver::open(Arc::new(disk.clone()), root.clone()).unwrap();
        receive(&snapshot_receiver, 10, b"first");
        let half = snapshot_receiver.accept_offer(offer(20, b"second"), None).unwrap();
        assert_eq!(disk.list(&root).unwrap().len(), 2);
        SnapshotReceiver::open(Arc::new(disk.clone()), root.clone()).unwrap();
        assert_eq!(disk.list(&root).unwrap(), [half.id]);
    }

    /// An offer of several files, each named by its content.
    fn offer_of(index: u64, files: &[(&str, &[u8])]) -> peer::SnapshotOffer {
        let files = files.iter().map(|(name, data)| peer::SnapshotFile {
            name: (*name).to_owned(),
            length: data.len() as u64,
            sha256: Bytes::copy_from_slice(&Sha256::digest(data)),
        });
        peer::SnapshotOffer { files: files.collect(), ..offer(index, b"") }
    }

    fn chunk_of(transfer: &IncomingSnapshot, name: &str, data: &[u8]) -> peer::SnapshotChunk {
        peer::SnapshotChunk {
            transfer_id: transfer.id.clone(),
            name: name.to_owned(),
            crc32: crc32fast::hash(data),
            data: Bytes::copy_from_slice(data),
            ..Default::default()
        }
    }

    #[test]
    fn newer_snapshot_requests_only_missing_parts() {
        let disk = FaultyDisk::new(1);
        let snapshot_receiver = SnapshotReceiver::open(Arc::new(disk.clone()), PathBuf::from("/incoming")).unwrap();
        let old = offer_of(10, &[("1.sst", b"whole"), ("2.sst", b"in part"), ("3.sst", b"gone"), ("CURRENT", b"a")]);
        let first = snapshot_receiver.accept_offer(old, None).unwrap();
        snapshot_receiver.write(&first, &chunk_of(&first, "1.sst", b"whole")).unwrap();
        snapshot_receiver.write(&first, &chunk_of(&first, "2.sst", b"in ")).unwrap();
        snapshot_receiver.write(&first, &chunk_of(&first, "CURRENT", b"a")).unwrap();

        let new = offer_of(20, &[("1.sst", b"whole"), ("2.sst", b"in part"), ("4.sst", b"new"), ("CURRENT", b"b")]);
        let second = snapshot_receiver.accept_offer(new, None).unwrap();
        let missing = snapshot_receiver.missing_parts(&second).unwrap();
        let parts: Vec<_> = missing.parts.iter().map(|part| (part.name.as_str(), part.offset)).collect();
        assert_eq!(parts, [("2.sst", 3), ("4.sst", 0), ("CURRENT", 0)]);
    }

    #[test]
    fn only_a_corrupt_file_is_transferred_again() {
        let disk = FaultyDisk::new(1);
        let snapshot_receiver = SnapshotReceiver::open(Arc::new(disk.clone()), PathBuf::from("/incoming")).unwrap();
        let offer = || offer_of(10, &[("1.sst", b"first"), ("2.sst", b"second")]);
        let transfer = snapshot_receiver.accept_offer(offer(), None).unwrap();
        snapshot_receiver.write(&transfer, &chunk_of(&transfer, "1.sst", b"first")).unwrap();
        let corrupt = snapshot_receiver.write(&transfer, &chunk_of(&transfer, "2.sst", b"SECOND")).unwrap_err();
        assert!(corrupt.to_string().contains("digest mismatch: 2.sst"), "{corrupt}");

        let missing = |snapshot_receiver: &SnapshotReceiver| {
            let again = snapshot_receiver.accept_offer(offer(), None).unwrap();
            let parts = snapshot_receiver.missing_parts(&again).unwrap().parts;
            parts.into_iter().map(|part| part.name).collect::<Vec<_>>()
        };
        assert_eq!(missing(&snapshot_receiver), ["2.sst"]);
        snapshot_receiver.write(&transfer, &chunk_of(&transfer, "2.sst", b"second")).unwrap();
        // A file that was damaged while the member was down.
        disk.flip_bit(&transfer.dir.join("1.sst"), 0, 0);
        let restarted = SnapshotReceiver::open(Arc::new(disk.clone()), PathBuf::from("/incoming")).unwrap();
        assert!(restarted.finish(&transfer).unwrap_err().to_string().contains("digest mismatch: 1.sst"));
        assert_eq!(missing(&restarted), ["1.sst"]);
    }

    #[test]
    fn newer_offer_frees_the_obsolete_files_of_a_full_disk() {
        let disk = FaultyDisk::new(1);
        let receiver = SnapshotReceiver::open(Arc::new(disk.clone()), "/incoming".into()).unwrap();
        let files: [(&str, &[u8]); 2] = [("1.sst", b"kept"), ("2.sst", &[7; 100_000])];
        let old = receiver.accept_offer(offer_of(10, &files), None).unwrap();
        for (name, data) in files {
            receiver.write(&old, &chunk_of(&old, name, data)).unwrap();
        }
        disk.set_capacity_bytes(disk.used_bytes());
        disk.set_free_bytes(Path::new("/incoming"), FREE_BYTES_MIN);
        let new = receiver.accept_offer(offer_of(20, &files[..1]), None).unwrap();
        assert!(receiver.missing_parts(&new).unwrap().parts.is_empty());
    }

    #[test]
    fn complete_snapshot_waits_for_the_space_of_its_install() {
        let (disk, root) = (FaultyDisk::new(1), Path::new("/incoming"));
        let receiver = SnapshotReceiver::open(Arc::new(disk.clone()), root.to_owned()).unwrap();
        let transfer = receiver.accept_offer(offer(10, b"whole"), None).unwrap();
        receiver.write(&transfer, &chunk_of(&transfer, "state", b"whole")).unwrap();
        disk.set_free_bytes(root, INSTALL_FREE_BYTES_MIN - 1);
        for result in [receiver.finish(&transfer).map(drop), receiver.accept_offer(offer(10, b"whole"), None).map(drop)]
        {
            assert_eq!(result.unwrap_err().downcast::<SpaceShortage>().unwrap().missing_bytes(), 1);
        }
        disk.set_free_bytes(root, INSTALL_FREE_BYTES_MIN);
        let transfer = receiver.accept_offer(offer(10, b"whole"), None).unwrap();
        assert!(receiver.missing_parts(&transfer).unwrap().parts.is_empty());
        receiver.finish(&transfer).unwrap();
    }

    #[test]
    fn files_of_the_own_checkpoint_are_not_transferred() {
        let disk = FaultyDisk::new(1);
        let snapshot_receiver = SnapshotReceiver::open(Arc::new(disk.clone()), PathBuf::from("/incoming")).unwrap();
        let dir = PathBuf::from("/checkpoint");
        disk.create_dir_all(&dir).unwrap();
        let own = [("1.sst", b"same"), ("2.sst", b"mine")].map(|(name, data)| {
            disk.open(&dir.join(name), OpenMode::CreateNew).unwrap().write_all_at(data, 0).unwrap();
            CheckpointFile { name: name.to_owned(), length: data.len() as u64, is_shared: true }
        });
        let own_checkpoint = SnapshotFiles::new(Arc::new(disk.clone()), dir, own.to_vec());
        let offer = offer_of(10, &[("1.sst", b"same"), ("2.sst", b"your")]);
        disk.set_free_bytes(Path::new("/incoming"), FREE_BYTES_MIN + 7);
        let error = snapshot_receiver.accept_offer(offer.clone(), Some(&own_checkpoint)).unwrap_err();
        assert_eq!(error.downcast::<SpaceShortage>().unwrap().missing_bytes(), 1, "nothing was copied");
        disk.set_free_bytes(Path::new("/incoming"), FREE_BYTES_MIN + 8);
        let transfer = snapshot_receiver.accept_offer(offer, Some(&own_checkpoint)).unwrap();
        let parts = snapshot_receiver.missing_parts(&transfer).unwrap().parts;
        assert_eq!(parts.iter().map(|part| part.name.as_str()).collect::<Vec<_>>(), ["2.sst"]);
        snapshot_receiver.write(&transfer, &chunk_of(&transfer, "2.sst", b"your")).unwrap();
        let files = snapshot_receiver.finish(&transfer).unwrap();
        assert_eq!(disk.list(&files.dir).unwrap(), ["1.sst", "2.sst"], "the offer is no part of the state");
    }

    #[test]
    fn damaged_file_of_own_checkpoint_is_requested() {
        let disk = FaultyDisk::new(1);
        let snapshot_receiver = SnapshotReceiver::open(Arc::new(disk.clone()), PathBuf::from("/incoming")).unwrap();
        let dir = PathBuf::from("/checkpoint");
        disk.create_dir_all(&dir).unwrap();
        let changing = disk.open(&dir.join("1.sst"), OpenMode::CreateNew).unwrap();
        changing.write_all_at(b"same", 0).unwrap();
        let own = ["1.sst", "gone.sst"].map(|name| CheckpointFile { name: name.into(), length: 4, is_shared: true });
        let own_checkpoint = SnapshotFiles::new(Arc::new(disk.clone()), dir, own.to_vec());
        own_checkpoint.digest(&own[0]).unwrap();
        changing.write_all_at(b"x", 0).unwrap();
        let offer = offer_of(10, &[("1.sst", b"same"), ("gone.sst", b"gone")]);
        let transfer = snapshot_receiver.accept_offer(offer, Some(&own_checkpoint)).unwrap();
        assert_eq!(snapshot_receiver.missing_parts(&transfer).unwrap().parts.len(), 2);
    }

    #[test]
    fn file_whose_sync_has_failed_is_sent_again() {
        let disk = FaultyDisk::new(1);
        let snapshot_receiver = SnapshotReceiver::open(Arc::new(disk.clone()), "/incoming".into()).unwrap();
        let transfer = snapshot_receiver.accept_offer(offer(10, b"data"), None).unwrap();
        let chunk = chunk_of(&transfer, "state", b"data");
        disk.fail_next_sync();
        snapshot_receiver.write(&transfer, &chunk).unwrap_err();
        for part in snapshot_receiver.missing_parts(&transfer).unwrap().parts {
            assert_eq!(part.offset, 0);
            snapshot_receiver.write(&transfer, &chunk).unwrap();
        }
        let path = snapshot_receiver.finish(&transfer).unwrap().dir.join("state");
        disk.crash(CrashPolicy::LoseUnsynced);
        assert_eq!(disk.contents(&path).unwrap(), b"data");
    }

    #[test]
    fn error_of_a_replaced_snapshot_names_the_cause() {
        let receiver = SnapshotReceiver::open(Arc::new(FaultyDisk::new(1)), "/incoming".into()).unwrap();
        let old = receiver.accept_offer(offer(10, b"first"), None).unwrap();
        receiver.accept_offer(offer(20, b"second"), None).unwrap();
        for result in [receiver.write(&old, &chunk_of(&old, "state", b"first")), receiver.finish(&old).map(drop)] {
            assert!(result.unwrap_err().to_string().contains("replaced by a newer offer"));
        }
    }
}

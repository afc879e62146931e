//! Bases: the files of a checkpoint in chunks, and a manifest that is written last.
//!
//! ```text
//! files/<upload id>-<digest>                        8 MiB of a file
//! bases/<last index>-<creation time>-<digest>       the manifest
//! ```
//!
//! A base reuses the large chunks of the one before. It shares no small chunk with any other base: such files rarely
//! change, so the loss of a few bytes would take all bases with it. New chunks have the id of their upload in the key,
//! so a damaged chunk can be replaced without an overwrite.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::Bytes;
use futures::stream::{self, FuturesUnordered};
use futures::{StreamExt as _, TryStreamExt as _};
use holdfast_base::env::{Disk, OpenMode};
use holdfast_base::rt;
use holdfast_base::types::{FeatureLevel, LogId, MemberId, Revision, UnsupportedLevel};
use holdfast_proto::archive::{Chunk, File, Manifest};
use holdfast_proto::v1::{ArchivedBase, ArchivedCluster};
use holdfast_store::storage::{self, CheckpointFile, Column, Store};
use holdfast_store::{mvcc, state};

use super::error::split_damage;
use super::objects::{BASES, Encoding, FILES, key_of, numbers_in, pack};
use super::state_hash::{hash_keys, hash_state};
use super::{Archive, ArchiveError, Progress, Workspace};
use crate::etcd_snapshot::TemporaryCheckpoint;

const CHUNK_BYTES: u64 = 8 * 1024 * 1024;
/// Stored size from which on bases may share a chunk.
const SHARED_BYTES_MIN: u64 = 1024 * 1024;
/// Concurrent chunks. Uploads leave most calls of the store to the log.
const UPLOADS_MAX: usize = 3;
pub(super) const DOWNLOADS_MAX: usize = 8;
/// Of the checkpoint. A member removes all checkpoints when it starts.
const NAME_PREFIX: &str = "for-archive-";

#[derive(Clone, Debug)]
pub struct Base {
    pub info: ArchivedBase,
    pub(super) manifest: Manifest,
}

/// The member that makes a base.
pub struct BaseSource {
    pub store: Arc<Store>,
    pub disk: Arc<dyn Disk>,
    pub member: MemberId,
    pub member_name: String,
    /// Unless the base before has one.
    pub cluster_name: String,
    /// The newest base.
    pub previous: Option<ArchivedBase>,
    /// Then none of its chunks are reused.
    pub is_previous_damaged: bool,
    /// Random. Large chunks with this id that are in the store are not uploaded again.
    pub upload_id: u64,
}

pub(super) fn chunk_key(chunk: &Chunk) -> String {
    key_of(FILES, &[chunk.upload_id], &chunk.sha256)
}

impl Base {
    pub fn log_id(&self) -> LogId {
        LogId { term: self.manifest.term, index: self.info.index }
    }

    pub fn leader_unix_ms(&self) -> u64 {
        self.manifest.leader_unix_ms
    }

    /// See [`super::hash_keys`]. `None` if an earlier version made it.
    pub fn keys_hash(&self) -> Option<&[u8]> {
        Some(&*self.manifest.keys_hash).filter(|hash| !hash.is_empty())
    }

    /// The `--initial-cluster-token` of its cluster.
    pub fn cluster_name(&self) -> &str {
        self.manifest.cluster.as_ref().map_or("", |cluster| &cluster.name)
    }

    pub(super) fn chunks(&self) -> impl Iterator<Item = &Chunk> {
        self.manifest.files.iter().flat_map(|file| &file.chunks)
    }

    /// Its large chunks that have the right size in the listing, by their digests.
    fn stored_chunks(&self, sizes: &BTreeMap<String, u64>) -> BTreeMap<Bytes, Chunk> {
        let stored = self.chunks().filter(|chunk| sizes.get(&chunk_key(chunk)) == Some(&chunk.stored_bytes));
        let large = stored.filter(|chunk| chunk.stored_bytes >= SHARED_BYTES_MIN);
        large.map(|chunk| (chunk.sha256.clone(), chunk.clone())).collect()
    }
}

impl Archive {
    /// Reads a manifest.
    pub async fn get_base(&self, key: &str) -> Result<Base, ArchiveError> {
        let manifest = self.get_message(key, |manifest: &Manifest| &manifest.timeline).await?;
        let info = ArchivedBase { key: key.to_owned(), ..manifest.base.clone().unwrap_or_default() };
        if numbers_in(key, BASES) != Some([info.index, info.created_unix_ms]) {
            return Err(ArchiveError::damaged(key, "content does not match the name"));
        }
        // A restore must not write outside its directory.
        let is_plain = |file: &File| Path::new(&file.name).file_name().is_some_and(|name| *name == *file.name);
        if !manifest.files.iter().all(is_plain) {
            return Err(ArchiveError::damaged(key, "invalid file name"));
        }
        // The lengths of chunks are offsets in the restored files, and are added up.
        let is_possible = |chunk: &Chunk| chunk.bytes <= CHUNK_BYTES && chunk.stored_bytes <= 2 * CHUNK_BYTES;
        if !manifest.files.iter().flat_map(|file| &file.chunks).all(is_possible) {
            return Err(ArchiveError::damaged(key, "invalid chunk length"));
        }
        Ok(Base { info, manifest })
    }

    /// Uploads a new checkpoint of the source's state.
    pub async fn create_base(&self, source: &BaseSource, progress: &Progress) -> Result<ArchivedBase, ArchiveError> {
        progress.begin("making a checkpoint", 0);
        // Earlier versions kept the login of a migration there.
        let store = Arc::clone(&source.store);
        let erase = move || store.check_space_to_flush().and_then(|()| store.engine().erase_old_rows(Column::Meta));
        rt::spawn_blocking(erase).await??;
        let checkpoint = TemporaryCheckpoint::create(&source.store, NAME_PREFIX).await?;
        self.upload_checkpoint(source, &checkpoint.name, checkpoint.files.clone(), progress).await
    }

    async fn upload_checkpoint(
        &self,
        source: &BaseSource,
        name: &str,
        files: Vec<CheckpointFile>,
        progress: &Progress,
    ) -> Result<ArchivedBase, ArchiveError> {
        let encoding = Encoding(self.key_for_base().await?);
        let previous = match &source.previous {
            Some(previous) => split_damage(self.get_base(&previous.key).await)?.ok(),
            None => None,
        };
        let stored = self.stored_sizes().await?;
        // Each base would inherit a damaged chunk from the one before.
        let reusable = match previous.as_ref().filter(|_| !source.is_previous_damaged) {
            Some(base) => match self.damage_in_base(base, progress).await {
                Ok(None) => Some(base.stored_chunks(&stored)),
                // If the whole store is away, the upload fails next.
                Ok(Some(_)) | Err(ArchiveError::Store { .. }) => None,
                Err(error) => return Err(error),
            },
            None => None,
        };
        let upload = Upload {
            archive: self.clone(),
            encoding,
            disk: Arc::clone(&source.disk),
            dir: source.store.checkpoint_dir(name)?,
            id: source.upload_id,
            small_id: rt::random_u64(),
            reusable: Arc::new(reusable.unwrap_or_default()),
            stored: Arc::new(stored),
            progress: progress.clone(),
        };
        let files = upload.files(files).await?;
        // After the upload, because opening a checkpoint changes its files.
        progress.begin("verifying the checkpoint", 0);
        let (store, name, hashing) = (Arc::clone(&source.store), name.to_owned(), progress.clone());
        let mut manifest = rt::spawn_blocking(move || describe(&store, &name, &hashing)).await??;
        let bytes = |is_counted: &dyn Fn(&Chunk) -> bool| {
            files.iter().flat_map(|file| &file.chunks).filter(|chunk| is_counted(chunk)).map(|chunk| chunk.bytes).sum()
        };
        let position = manifest.base.take().unwrap_or_default();
        // Bases at the same index are ordered by this time, so it must not go back with the clock.
        let same_index = source.previous.as_ref().filter(|previous| previous.index == position.index);
        let info = ArchivedBase {
            created_unix_ms: rt::wall_unix_ms().max(same_index.map_or(0, |same| same.created_unix_ms + 1)),
            bytes: bytes(&|_| true),
            uploaded_bytes: bytes(&|chunk| [upload.id, upload.small_id].contains(&chunk.upload_id)),
            member_id: source.member.0,
            member_name: source.member_name.clone(),
            ..position
        };
        // A member that has joined or restarted need not have the token that the cluster was created with.
        let named = previous.as_ref().and_then(|previous| previous.manifest.cluster.as_ref());
        manifest.cluster.get_or_insert_default().name = named.map_or(&source.cluster_name, |it| &it.name).clone();
        let previous = previous.map(|previous| previous.info.key).unwrap_or_default();
        let manifest =
            Manifest { timeline: self.timeline().to_owned(), base: Some(info.clone()), previous, files, ..manifest };
        let key = self.put_message(BASES, &[info.index, info.created_unix_ms], manifest.clone()).await?;
        let base = Base { info: ArchivedBase { key, ..info }, manifest };
        self.confirm_chunks(&base).await.map(|()| base.info)
    }

    async fn stored_sizes(&self) -> Result<BTreeMap<String, u64>, ArchiveError> {
        Ok(self.list(FILES).await?.into_iter().map(|object| (object.key, object.bytes)).collect())
    }

    /// Retention may have removed chunks before the manifest referred to them.
    async fn confirm_chunks(&self, base: &Base) -> Result<(), ArchiveError> {
        let stored = self.stored_sizes().await?;
        let unlisted: Vec<String> = base.chunks().map(chunk_key).filter(|key| !stored.contains_key(key)).collect();
        for key in unlisted {
            // The listing may only be outdated.
            self.get(&key, |_| Ok(())).await?;
        }
        Ok(())
    }

    /// Writes the files of the base into the workspace's directory, which must not exist, and syncs them.
    pub(super) async fn download_base(
        &self,
        base: &Base,
        workspace: &Workspace,
        progress: &Progress,
    ) -> Result<(), ArchiveError> {
        let level = FeatureLevel(base.manifest.feature_level);
        UnsupportedLevel::check(level, FeatureLevel::SUPPORTED, &base.manifest.version)?;
        progress.begin("downloading the base", base.info.bytes);
        let (bytes, files) = (base.info.bytes, base.manifest.files.clone());
        let creating = workspace.run(move |workspace| {
            workspace.disk.create_dir_all(&workspace.dir)?;
            workspace.check_space(bytes)?;
            let create =
                |file: &File| workspace.disk.open(&workspace.dir.join(&file.name), OpenMode::CreateNew)?.sync();
            files.iter().try_for_each(create)?;
            Ok(workspace.disk.sync_dir(&workspace.dir)?)
        });
        creating.await?;
        let mut parts = Vec::new();
        for file in &base.manifest.files {
            let mut offset = 0;
            for chunk in &file.chunks {
                parts.push((chunk_key(chunk), workspace.dir.join(&file.name), offset));
                offset += chunk.bytes;
            }
        }
        // After an error it waits for the downloads that have begun, because the caller removes their files.
        let (mut running, mut result) = (FuturesUnordered::new(), Ok(()));
        for (key, path, offset) in parts {
            if running.len() == DOWNLOADS_MAX {
                result = running.next().await.unwrap_or(Ok(()));
            }
            if result.is_err() {
                break;
            }
            running.push(self.download_chunk(key, (path, offset), workspace.clone(), progress.clone()));
        }
        while let Some(finished) = running.next().await {
            result = result.and(finished);
        }
        result
    }

    async fn download_chunk(
        &self,
        key: String,
        (path, offset): (PathBuf, u64),
        workspace: Workspace,
        progress: Progress,
    ) -> Result<(), ArchiveError> {
        let write = move |content: Bytes| {
            workspace.check_space(content.len() as u64)?;
            let file = workspace.disk.open(&path, OpenMode::ReadWrite)?;
            file.write_all_at(&content, offset)?;
            // At once, because a large sync would delay those of a member's log on the same disk.
            file.sync()?;
            progress.advance(content.len() as u64)
        };
        self.get(&key, write).await
    }
}

/// Position, members and hash of a checkpoint. Damage of the state must not get into a base, so all is read.
fn describe(store: &Store, name: &str, progress: &Progress) -> Result<Manifest, ArchiveError> {
    let engine = store.open_checkpoint(name)?;
    engine.verify()?;
    let view = engine.view();
    if state::replication(&*view)?.is_importing() {
        return Err(ArchiveError::Local("the cluster is importing a base of its primary".to_owned()));
    }
    let applied = state::applied(&*view)?.unwrap_or_default();
    let base = ArchivedBase { index: applied.index, revision: mvcc::revision(&*view)?.0, ..ArchivedBase::default() };
    let members = state::membership(&*view)?.map(|(_, membership)| membership.members).unwrap_or_default();
    let urls = members.iter().flat_map(|member| member.peer_urls.iter().map(|url| format!("{}={url}", member.name)));
    let mut cluster = ArchivedCluster { members: urls.collect(), ..ArchivedCluster::default() };
    cluster.members.sort();
    if let Some((timeline, revision)) = state::parent_timeline(&*view)? {
        (cluster.parent_timeline, cluster.parent_revision) = (timeline, revision.0);
    }
    Ok(Manifest {
        cluster: Some(cluster),
        base: Some(base),
        term: applied.term,
        // A new or restored cluster has no time before its first write.
        leader_unix_ms: Some(state::leader_unix_ms(&*view)?)
            .filter(|known| *known > 0)
            .unwrap_or_else(rt::wall_unix_ms),
        feature_level: storage::feature_level(&*view)?.0,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        state_hash: hash_state(&*view, progress)?,
        keys_hash: hash_keys(&*view, Revision(0), progress)?.sha256.to_vec().into(),
        ..Manifest::default()
    })
}

#[derive(Clone)]
struct Upload {
    archive: Archive,
    /// Digests depend on the data key, so a base reuses no chunk from before a rotation.
    encoding: Encoding,
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    id: u64,
    /// For small chunks. New in each attempt, because one that failed may have stored its manifest.
    small_id: u64,
    /// By their digests.
    reusable: Arc<BTreeMap<Bytes, Chunk>>,
    /// The sizes of all chunks in the store, by key.
    stored: Arc<BTreeMap<String, u64>>,
    progress: Progress,
}

impl Upload {
    async fn files(&self, files: Vec<CheckpointFile>) -> Result<Vec<File>, ArchiveError> {
        self.progress.begin("uploading the base", files.iter().map(|file| file.length).sum());
        let mut parts = Vec::new();
        for (number, file) in files.iter().enumerate() {
            let offsets = (0..file.length.div_ceil(CHUNK_BYTES)).map(|chunk| chunk * CHUNK_BYTES);
            parts.extend(
                offsets.map(|offset| (number, file.name.clone(), offset..file.length.min(offset + CHUNK_BYTES))),
            );
        }
        let mut uploaded: Vec<File> =
            files.into_iter().map(|file| File { name: file.name, chunks: Vec::new() }).collect();
        let uploads = stream::iter(parts)
            .map(|(number, name, range)| async move { self.chunk(name, range).await.map(|chunk| (number, chunk)) });
        let mut uploads = uploads.buffered(UPLOADS_MAX);
        while let Some((number, chunk)) = uploads.try_next().await? {
            self.progress.advance(chunk.bytes)?;
            uploaded[number].chunks.push(chunk);
        }
        Ok(uploaded)
    }

    async fn chunk(&self, name: String, range: std::ops::Range<u64>) -> Result<Chunk, ArchiveError> {
        let upload = self.clone();
        let encoding = rt::spawn_blocking(move || {
            let mut content = vec![0; (range.end - range.start) as usize];
            upload.disk.open(&upload.dir.join(name), OpenMode::Read)?.read_exact_at(&mut content, range.start)?;
            let digest = upload.encoding.digest(&content);
            if let Some(known) = upload.reusable.get(&digest) {
                return Ok((known.clone(), None));
            }
            let packed = pack(&content);
            let (bytes, stored_bytes) = (content.len() as u64, upload.encoding.stored_bytes(&packed));
            let upload_id = if stored_bytes < SHARED_BYTES_MIN { upload.small_id } else { upload.id };
            let chunk = Chunk { upload_id, sha256: digest, bytes, stored_bytes };
            let stored = upload.encoding.encode(&upload.archive.path(&chunk_key(&chunk)), &packed);
            Ok::<_, ArchiveError>((chunk, Some(stored)))
        });
        let (chunk, stored) = encoding.await??;
        if let Some(stored) = stored.filter(|_| self.stored.get(&chunk_key(&chunk)) != Some(&chunk.stored_bytes)) {
            self.archive.put(&chunk_key(&chunk), stored).await?;
        }
        Ok(chunk)
    }
}

//! The objects of one timeline: their keys, their encoding, and calls to the store with timeouts and retries.
//!
//! ```text
//! key     = timeline "/" directory "/" fields "-" digest       digest: SHA-256 of the content, in hexadecimal
//! object  = "HFARCH01" | packed | crc32 of all before
//! packed  = length of the content u32 | content as one LZ4 block
//! ```
//!
//! In an encrypted archive the digest is keyed, and the key of an object is authenticated with its content:
//!
//! ```text
//! object  = "HFARCH02" | id of the data key (8) | packed, sealed by the data key
//! ```

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_backup::encryption::{Key, KeyId, SEAL_BYTES};
use holdfast_base::codec::checksum::{append_checksum, strip_checksum};
use holdfast_base::codec::hex;
use holdfast_base::rt;
use holdfast_base::types::ClusterId;
use prost::Message;
use sha2::{Digest as _, Sha256};

use super::encryption::{ArchiveStore, Decoding};
use super::error::ArchiveError;
use super::store::{EarlierTimeline, ObjectInfo, ObjectStore, PutMode, StoreCall, StoreError};

pub(super) const LOG: &str = "log";
pub(super) const ENDS: &str = "ends";
pub(super) const BASES: &str = "bases";
pub(super) const FILES: &str = "files";
pub(super) const PRUNED: &str = "pruned";
pub(super) const DRILLS: &str = "drills";
pub(super) const EPOCHS: &str = "epochs";
pub(super) const SECONDARIES: &str = "secondaries";
pub(super) const PROBES: &str = "doctor";

/// Larger than a segment with the largest entry.
pub(super) const OBJECT_BYTES_MAX: usize = 128 * 1024 * 1024;
/// One byte of a block stands for at most this many, so a small object cannot claim much memory.
const LZ4_RATIO_MAX: usize = 255;
const MAGIC: &[u8; 8] = b"HFARCH01";
pub(super) const MISSING: &str = "missing";
/// The object may be whole, and the keyring an outdated copy.
pub(super) const UNKNOWN_DATA_KEY: &str = "its data key is not in the keyring";
const ENCRYPTED_MAGIC: &[u8; 8] = b"HFARCH02";

/// For an object of several megabytes on a slow link.
pub(super) const OBJECT_TIMEOUT: Duration = Duration::from_secs(90);
/// Several chunks of a base share the link.
pub(super) const CHUNK_TIMEOUT: Duration = Duration::from_secs(300);
/// For hundreds of thousands of objects.
const LIST_TIMEOUT: Duration = Duration::from_secs(600);
/// A bucket may have other content, of any size.
const SEARCHED_DIRS_MAX: usize = 500;
/// Delays before further attempts of a call.
const RETRY_DELAYS: &[Duration] =
    &[Duration::from_millis(100), Duration::from_millis(400), Duration::from_secs(1), Duration::from_secs(3)];

/// The archive of one cluster. Cheap to clone.
#[derive(Clone, Debug)]
pub struct Archive {
    store: ArchiveStore,
    timeline: Arc<str>,
    retry_delays: &'static [Duration],
    /// See [`Archive::passing_unreadable`].
    is_unreadable_damage: bool,
    /// The part of the log that a listing of an earlier state has; see [`Archive::catalog_for`].
    listed_entries: Option<RangeInclusive<u64>>,
}

/// Turns content into objects: with a data key, or plain.
#[derive(Clone)]
pub(super) struct Encoding(pub Option<Key>);

impl Encoding {
    pub fn digest(&self, content: &[u8]) -> Bytes {
        self.0.as_ref().map_or_else(|| sha256(content), |key| key.digest(content).into())
    }

    /// The size of the object for the result of [`pack`].
    pub fn stored_bytes(&self, packed: &[u8]) -> u64 {
        let added = if self.0.is_some() { size_of::<KeyId>() + SEAL_BYTES } else { size_of::<u32>() };
        (MAGIC.len() + packed.len() + added) as u64
    }

    /// `path` includes the timeline.
    pub fn encode(&self, path: &str, packed: &[u8]) -> Bytes {
        let Some(key) = &self.0 else {
            let mut stored = [MAGIC.as_slice(), packed].concat();
            append_checksum(&mut stored);
            return stored.into();
        };
        [ENCRYPTED_MAGIC.as_slice(), &key.id().0, &key.seal(path.as_bytes(), packed)].concat().into()
    }
}

pub(super) fn pack(content: &[u8]) -> Vec<u8> {
    lz4_flex::block::compress_prepend_size(content)
}

fn unpack(packed: &[u8]) -> Result<Bytes, &'static str> {
    let unpacked = packed.split_first_chunk::<4>().and_then(|(length, block)| {
        let length = u32::from_le_bytes(*length) as usize;
        let length_max = OBJECT_BYTES_MAX.min(block.len().saturating_mul(LZ4_RATIO_MAX));
        (length <= length_max).then(|| lz4_flex::block::decompress(block, length).ok())?
    });
    unpacked.map(Bytes::from).ok_or("invalid compression")
}

pub(super) fn sha256(content: &[u8]) -> Bytes {
    Bytes::copy_from_slice(&Sha256::digest(content))
}

/// The numbers in the name of an object in `dir`. `None` if it has not exactly `N` of them and a digest.
pub(super) fn numbers_in<const N: usize>(key: &str, dir: &str) -> Option<[u64; N]> {
    let (numbers, digest) = key.strip_prefix(dir)?.strip_prefix('/')?.rsplit_once('-')?;
    let numbers: Vec<u64> = numbers.split('-').map(str::parse).collect::<Result<_, _>>().ok()?;
    numbers.try_into().ok().filter(|_| digest.len() == 64)
}

/// A key that sorts by its numbers.
pub(super) fn key_of(dir: &str, numbers: &[u64], digest: &[u8]) -> String {
    let numbers: String = numbers.iter().map(|number| format!("{number:020}-")).collect();
    format!("{dir}/{numbers}{}", hex(digest))
}

/// The data key that an encrypted object names, and the sealed rest.
fn split_encrypted(stored: &[u8]) -> Option<(KeyId, &[u8])> {
    stored.strip_prefix(ENCRYPTED_MAGIC)?.split_first_chunk().map(|(id, sealed)| (KeyId(*id), sealed))
}

/// The content, if it belongs to this path. Otherwise the damage.
fn decode(decoding: &Decoding, path: &str, stored: &[u8]) -> Result<Bytes, &'static str> {
    if let Decoding::Encrypted(key) = decoding {
        let (_, sealed) = split_encrypted(stored).ok_or("not encrypted, in an encrypted archive")?;
        let packed = key.as_ref().ok_or(UNKNOWN_DATA_KEY)?.open(path.as_bytes(), sealed);
        return unpack(&packed.ok_or("authentication failed: changed, or copied from another object")?);
    }
    let checked = strip_checksum(stored).ok_or("checksum mismatch")?;
    let content = unpack(checked.strip_prefix(MAGIC).ok_or("unknown format; use the version that wrote it")?)?;
    if !path.ends_with(&hex(&sha256(&content))) {
        return Err("content does not match the digest in the name");
    }
    Ok(content)
}

impl Archive {
    pub fn new(store: &ArchiveStore, timeline: &str) -> Self {
        Self {
            store: store.clone(),
            timeline: timeline.into(),
            retry_delays: RETRY_DELAYS,
            is_unreadable_damage: false,
            listed_entries: None,
        }
    }

    /// The random `history_id` distinguishes clusters that were created with the same settings.
    pub fn timeline_of(cluster: ClusterId, history_id: u64) -> String {
        format!("{:016x}-{history_id:016x}", cluster.0)
    }

    /// The timelines in a store, sorted.
    pub async fn timelines(store: &ArchiveStore) -> Result<Vec<String>, ArchiveError> {
        Self::new(store, "").list_timelines(LIST_TIMEOUT).await
    }

    pub(super) async fn list_timelines(&self, timeout: Duration) -> Result<Vec<String>, ArchiveError> {
        let names = self.attempts(timeout, || self.store().list_dirs("")).await;
        let mut names = names.map_err(|error| store_error("list", "timelines", &error))?;
        names.retain(|name| Self::is_timeline(name));
        names.sort();
        Ok(names)
    }

    pub fn is_timeline(name: &str) -> bool {
        let is_id = |id: &str| id.len() == 16 && u64::from_str_radix(id, 16).is_ok();
        name.split_once('-').is_some_and(|(cluster, history)| is_id(cluster) && is_id(history))
    }

    /// The directories below the top that have timelines, sorted. Searches the shallow ones first, and passes over
    /// those that cannot be listed.
    pub async fn search(store: &ArchiveStore) -> Vec<String> {
        let (mut queue, mut found) = (VecDeque::from([String::new()]), Vec::new());
        for _ in 0..SEARCHED_DIRS_MAX {
            let Some(dir) = queue.pop_front() else { break };
            let listed = within(OBJECT_TIMEOUT, store.objects.list_dirs(&dir)).await.unwrap_or_default();
            let is_timeline = |path: &String| path.rsplit('/').next().is_some_and(Self::is_timeline);
            let (timelines, others): (Vec<_>, Vec<_>) = listed.into_iter().partition(is_timeline);
            found.extend((!timelines.is_empty() && !dir.is_empty()).then_some(dir));
            queue.extend(others.into_iter().take(SEARCHED_DIRS_MAX.saturating_sub(queue.len())));
        }
        found.sort();
        found
    }

    /// The cluster id and the history id in the timeline's name.
    pub fn ids(&self) -> (u64, u64) {
        let (cluster, history) = self.timeline.split_once('-').unwrap_or_default();
        let parse = |id| u64::from_str_radix(id, 16).unwrap_or(0);
        (parse(cluster), parse(history))
    }

    /// Whether an operator's `name` is this timeline, or the id of its cluster.
    pub fn has_name(timeline: &str, name: &str) -> bool {
        timeline == name || timeline.starts_with(&format!("{name:0>16}-"))
    }

    pub fn timeline(&self) -> &str {
        &self.timeline
    }

    /// For callers that repeat calls themselves.
    #[must_use]
    pub fn without_retries(&self) -> Self {
        Self { retry_delays: &[], ..self.clone() }
    }

    #[must_use]
    pub fn with_retries(&self) -> Self {
        Self { retry_delays: RETRY_DELAYS, ..self.clone() }
    }

    /// For restores: an object that cannot be read while the store answers other calls counts as damaged. Not for
    /// retention, which would delete it.
    #[must_use]
    pub fn passing_unreadable(&self) -> Self {
        Self { is_unreadable_damage: true, ..self.clone() }
    }

    pub(super) fn with_listed_entries(&self, entries: RangeInclusive<u64>) -> Self {
        Self { listed_entries: Some(entries), ..self.clone() }
    }

    pub(super) fn store(&self) -> &dyn ObjectStore {
        self.store.objects.as_ref()
    }

    pub(super) fn keys(&self) -> &ArchiveStore {
        &self.store
    }

    pub(super) fn path(&self, key: &str) -> String {
        format!("{}/{key}", self.timeline)
    }

    /// Never overwrites. An object that exists must be whole: an earlier attempt may have written it.
    pub(super) async fn put(&self, key: &str, stored: Bytes) -> Result<(), ArchiveError> {
        let path = self.path(key);
        match self.attempts(timeout_of(key), || self.store().put(&path, stored.clone(), PutMode::Create)).await {
            Err(StoreError::Exists) => self.get(key, |_| Ok(())).await,
            put => put.map_err(|error| store_error("put", key, &error)),
        }
    }

    /// Verifies the content and passes it to `take`, on a thread that may block.
    pub(super) async fn get<T: Send + 'static>(
        &self,
        key: &str,
        take: impl FnOnce(Bytes) -> Result<T, ArchiveError> + Send + 'static,
    ) -> Result<T, ArchiveError> {
        let (path, key) = (self.path(key), key.to_owned());
        let get = || self.attempts(timeout_of(&key), || self.store().get(&path));
        let mut got = get().await;
        // Once more after the store has answered, because an outage may just have ended.
        let is_store_up =
            matches!(got, Err(StoreError::Failed(_))) && self.is_unreadable_damage && self.list(PRUNED).await.is_ok();
        if is_store_up {
            got = get().await;
        }
        match got {
            Ok(stored) => {
                let decoding = self.decoding(split_encrypted(&stored).map(|(id, _)| id)).await?;
                let damaged = move |detail| ArchiveError::damaged(&key, detail);
                rt::spawn_blocking(move || take(decode(&decoding, &path, &stored).map_err(damaged)?)).await?
            }
            Err(StoreError::NotFound) => Err(ArchiveError::damaged(&key, MISSING)),
            Err(error) if is_store_up => Err(ArchiveError::damaged(&key, format!("unreadable: {error}"))),
            Err(error) => Err(store_error("get", &key, &error)),
        }
    }

    /// Reads a message that names its timeline.
    pub(super) async fn get_message<M: Message + Default + 'static>(
        &self,
        key: &str,
        timeline_of: fn(&M) -> &str,
    ) -> Result<M, ArchiveError> {
        let message = self.get(key, |content| Ok(M::decode(content))).await?;
        let message = message.map_err(|error| ArchiveError::damaged(key, error.to_string()))?;
        match timeline_of(&message) {
            timeline if timeline == self.timeline() => Ok(message),
            timeline => Err(ArchiveError::damaged(key, format!("belongs to timeline {timeline:?}"))),
        }
    }

    /// Returns the key.
    pub(super) async fn put_message(
        &self,
        dir: &str,
        numbers: &[u64],
        message: impl Message + 'static,
    ) -> Result<String, ArchiveError> {
        let (encoding, archive) = (Encoding(self.key_for_writing().await?), self.clone());
        let prefix = key_of(dir, numbers, &[]);
        let encoded = rt::spawn_blocking(move || {
            let content = message.encode_to_vec();
            let key = prefix + &hex(&encoding.digest(&content));
            (encoding.encode(&archive.path(&key), &pack(&content)), key)
        });
        let (stored, key) = encoded.await?;
        self.put(&key, stored).await.map(|()| key)
    }

    /// The objects in `dir`, or all if that is empty. Sorted by key. Of an earlier state, only what restores need.
    pub(super) async fn list(&self, dir: &str) -> Result<Vec<ObjectInfo>, ArchiveError> {
        if let Some(store) = self.store().as_earlier() {
            let timeline = EarlierTimeline { archive: self, store };
            let listing: StoreCall<'_, _> = Box::pin(timeline.list(dir, self.listed_entries.clone()));
            return self.sorted(dir, listing.await).await;
        }
        let path = self.path(dir);
        self.sorted(dir, self.attempts(LIST_TIMEOUT, || self.store().list(path.trim_end_matches('/'))).await).await
    }

    /// Those whose names begin with these numbers or higher ones.
    pub(super) async fn list_from(&self, dir: &str, numbers: &[u64]) -> Result<Vec<ObjectInfo>, ArchiveError> {
        let (path, after) = (self.path(dir), self.path(&key_of(dir, numbers, &[])));
        self.sorted(dir, self.attempts(LIST_TIMEOUT, || self.store().list_after(&path, &after)).await).await
    }

    async fn sorted(
        &self,
        dir: &str,
        listed: Result<Vec<ObjectInfo>, StoreError>,
    ) -> Result<Vec<ObjectInfo>, ArchiveError> {
        let mut objects = listed.map_err(|error| store_error("list", &self.path(dir), &error))?;
        let prefix = self.path("");
        let sorting = rt::spawn_blocking(move || {
            objects.retain(|object| object.key.starts_with(&prefix));
            objects.iter_mut().for_each(|object| object.key.replace_range(..prefix.len(), ""));
            objects.sort_unstable_by(|a, b| a.key.cmp(&b.key));
            objects
        });
        Ok(sorting.await?)
    }

    pub(super) async fn delete(&self, key: &str) -> Result<(), ArchiveError> {
        self.try_delete(key).await.map_err(|error| store_error("delete", key, &error))
    }

    pub(super) async fn try_delete(&self, key: &str) -> Result<(), StoreError> {
        let path = self.path(key);
        self.attempts(OBJECT_TIMEOUT, || self.store().delete(&path)).await
    }

    pub(super) async fn attempts<'a, T>(
        &self,
        timeout: Duration,
        call: impl Fn() -> StoreCall<'a, T>,
    ) -> Result<T, StoreError> {
        let mut delays = self.retry_delays.iter();
        loop {
            match (within(timeout, call()).await, delays.next()) {
                (Err(StoreError::Failed(_)), Some(delay)) => rt::sleep(*delay).await,
                (result, _) => return result,
            }
        }
    }
}

fn timeout_of(key: &str) -> Duration {
    if key.starts_with(FILES) { CHUNK_TIMEOUT } else { OBJECT_TIMEOUT }
}

pub(super) async fn within<T>(timeout: Duration, call: StoreCall<'_, T>) -> Result<T, StoreError> {
    rt::timeout(timeout, call).await.unwrap_or_else(|_| Err(StoreError::Failed(format!("no answer in {timeout:?}"))))
}

pub(super) fn store_error(action: &'static str, key: &str, error: &StoreError) -> ArchiveError {
    ArchiveError::Store { action, key: key.to_owned(), detail: error.to_string() }
}

//! Reads snapshot files of Holdfast or etcd. `writer.rs` documents the buckets.
//!
//! `snapshot save` appends the SHA-256 of the database, whose size is a multiple of 512 bytes: 32 extra bytes are the
//! digest. A database copied from a data directory has none and requires `--skip-hash-check`.

use std::collections::BTreeMap;
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_backup::encryption::Key;
use holdfast_base::env::{Disk, DiskFile, OpenMode};
use holdfast_base::types::{LeaseId, Revision};
use holdfast_proto::peer::BackupOrigin;
use holdfast_proto::{authpb, mvccpb};
use holdfast_store::auth::AuthState;
use holdfast_store::mvcc::{EventKind, EventRevision};
use prost::Message;
use sha2::{Digest as _, Sha256};

use super::bbolt_reader::{BoltError, BoltFile, BucketRoot, Visit};
use super::encrypted::{DecryptedFile, is_encrypted};
use super::writer::{LeaseRow, ORIGIN_BUCKET};

/// Unit of database sizes.
const SECTOR_BYTES: u64 = 512;
const DIGEST_BYTES: usize = 32;
/// Of revisions and versions, which writes increment. No store gets near it.
const COUNTER_MAX: i64 = i64::MAX / 2;
const READ_BYTES: usize = 1024 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DigestCheck {
    Required,
    /// `--skip-hash-check`.
    Skipped,
}

#[derive(Debug, thiserror::Error)]
pub enum SnapshotError {
    #[error("{path}: {source}")]
    Io { path: PathBuf, source: io::Error },
    #[error("snapshot is encrypted: {path}; give its key with --encryption-key-file")]
    NoKey { path: PathBuf },
    #[error("snapshot is not encrypted: {path}; leave out the key if you trust the file")]
    NotEncrypted { path: PathBuf },
    #[error("snapshot truncated: {path}, {bytes} bytes; save or copy it again")]
    Truncated { path: PathBuf, bytes: u64 },
    #[error("snapshot digest missing: {path}; for a file copied from a data directory, use --skip-hash-check")]
    NoDigest { path: PathBuf },
    #[error("snapshot digest mismatch: {path}; save or copy it again, or use --skip-hash-check to read what is left")]
    WrongDigest { path: PathBuf },
    #[error("{path}: {source}")]
    Bolt { path: PathBuf, source: BoltError },
    #[error("not an etcd database: {path}, no bucket {bucket:?}")]
    NotEtcdSnapshot { path: PathBuf, bucket: &'static str },
    #[error("snapshot entry unreadable: {path}, key {}, bucket {bucket:?}", key.escape_ascii())]
    BadEntry { path: PathBuf, bucket: &'static str, key: Vec<u8> },
}

#[derive(Debug)]
pub struct SnapshotReader {
    path: PathBuf,
    bolt: BoltFile,
    buckets: BTreeMap<Vec<u8>, BucketRoot>,
    digest: [u8; DIGEST_BYTES],
}

#[derive(Clone, Debug, PartialEq)]
pub struct SnapshotEvent {
    pub rev: EventRevision,
    pub kind: EventKind,
    /// For a deletion, only the key is set.
    pub kv: mvccpb::KeyValue,
}

/// As in `etcdutl snapshot status`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Summary {
    /// Of the last log entry in the file; 0 if it does not record them.
    pub term: u64,
    pub index: u64,
    /// CRC-32C of all bucket names, keys and values.
    pub hash: u32,
    pub revision: Revision,
    /// In all buckets.
    pub entries: u64,
    /// Without the digest.
    pub bytes: u64,
}

impl SnapshotReader {
    pub fn open(disk: &dyn Disk, path: &Path, check: DigestCheck) -> Result<Self, SnapshotError> {
        Self::open_with_keys(disk, path, check, &[])
    }

    /// With any key, the file must be encrypted with one of them.
    pub fn open_with_keys(
        disk: &dyn Disk,
        path: &Path,
        check: DigestCheck,
        keys: &[Key],
    ) -> Result<Self, SnapshotError> {
        let in_io = |source| SnapshotError::Io { path: path.to_owned(), source };
        let in_bolt = |source| SnapshotError::Bolt { path: path.to_owned(), source };
        let file = disk.open(path, OpenMode::Read).map_err(in_io)?;
        let file: Arc<dyn DiskFile> = match (is_encrypted(disk, path), keys) {
            (false, []) => file,
            (false, _) => return Err(SnapshotError::NotEncrypted { path: path.to_owned() }),
            (true, []) => return Err(SnapshotError::NoKey { path: path.to_owned() }),
            (true, _) => Arc::new(DecryptedFile::open(file, keys).map_err(in_io)?),
        };
        let bytes = file.len().map_err(in_io)?;
        let has_digest = match bytes % SECTOR_BYTES {
            0 => false,
            beyond if beyond == DIGEST_BYTES as u64 => true,
            // Any other file, such as a compressed one, is not truncated.
            _ => match BoltFile::open(file, bytes) {
                Err(error @ BoltError::NotBolt) => return Err(in_bolt(error)),
                _ => return Err(SnapshotError::Truncated { path: path.to_owned(), bytes }),
            },
        };
        let length = if has_digest { bytes - DIGEST_BYTES as u64 } else { bytes };
        // First, for a better error if the file is not a database.
        let bolt = BoltFile::open(file.clone(), length).map_err(in_bolt)?;
        if !has_digest && check == DigestCheck::Required {
            return Err(SnapshotError::NoDigest { path: path.to_owned() });
        }
        let digest = digest_of(file.as_ref(), length).map_err(in_io)?;
        if check == DigestCheck::Required {
            let mut written = [0; DIGEST_BYTES];
            file.read_exact_at(&mut written, length).map_err(in_io)?;
            if written != digest {
                return Err(SnapshotError::WrongDigest { path: path.to_owned() });
            }
        }
        let buckets: BTreeMap<Vec<u8>, BucketRoot> = bolt.buckets().map_err(in_bolt)?.into_iter().collect();
        Ok(Self { path: path.to_owned(), bolt, buckets, digest })
    }

    /// SHA-256 of the database, from which restored members derive their common cluster.
    pub fn digest(&self) -> [u8; DIGEST_BYTES] {
        self.digest
    }

    /// In revision order.
    pub fn events<E: From<SnapshotError>>(
        &self,
        visit: &mut dyn FnMut(SnapshotEvent) -> Result<(), E>,
    ) -> Result<(), E> {
        if !self.buckets.contains_key(b"key".as_slice()) {
            return Err(SnapshotError::NotEtcdSnapshot { path: self.path.clone(), bucket: "key" }.into());
        }
        self.entries("key", &mut |key, value| {
            let recorded = decode_event(key, value).ok_or_else(|| self.bad_entry("key", key))?;
            visit(recorded)
        })
    }

    /// The same from `from` on, until `visit` breaks.
    pub fn events_from(
        &self,
        from: EventRevision,
        visit: &mut dyn FnMut(SnapshotEvent) -> ControlFlow<()>,
    ) -> Result<(), SnapshotError> {
        let from = [&from.main.0.to_be_bytes()[..], b"_", &from.sub.to_be_bytes()].concat();
        let walked = self.entries_from::<Option<SnapshotError>>("key", &from, &mut |key, value| {
            let event = decode_event(key, value).ok_or_else(|| self.bad_entry("key", key))?;
            visit(event).continue_value().ok_or(None)
        });
        walked.err().flatten().map_or(Ok(()), Err)
    }

    /// Without the digest.
    pub fn bytes(&self) -> u64 {
        self.bolt.bytes()
    }

    /// With granted TTLs in seconds.
    pub fn leases(&self) -> Result<BTreeMap<LeaseId, i64>, SnapshotError> {
        let mut leases = BTreeMap::new();
        self.entries("lease", &mut |key, value| {
            let row = LeaseRow::decode(value).map_err(|_| self.bad_entry("lease", key))?;
            leases.insert(LeaseId(row.id), row.ttl);
            Ok::<_, SnapshotError>(())
        })?;
        Ok(leases)
    }

    /// Without a token secret.
    pub fn auth(&self) -> Result<AuthState, SnapshotError> {
        let mut state = AuthState::default();
        self.entries("auth", &mut |key, value| {
            match key {
                b"authEnabled" => state.is_enabled = value == [1],
                b"authRevision" => {
                    state.revision = decode_counter(value).ok_or_else(|| self.bad_entry("auth", key))?.max(1);
                }
                _ => {}
            }
            Ok::<_, SnapshotError>(())
        })?;
        Ok(state)
    }

    pub fn users(&self) -> Result<Vec<authpb::User>, SnapshotError> {
        self.decoded("authUsers")
    }

    pub fn roles(&self) -> Result<Vec<authpb::Role>, SnapshotError> {
        self.decoded("authRoles")
    }

    /// Of a file of etcd, or one from before feature level 6, only the peer URLs.
    pub fn origin(&self) -> Result<BackupOrigin, SnapshotError> {
        let mut index = None;
        self.entries("meta", &mut |key, value| {
            if key == b"consistent_index" {
                index = decode_counter(value);
            }
            Ok::<_, SnapshotError>(())
        })?;
        // etcd keeps the bucket when it restores the file and goes on, and then the bucket is outdated.
        let mut recorded = self.decoded::<BackupOrigin>(ORIGIN_BUCKET)?.into_iter();
        if let Some(origin) = recorded.find(|origin| Some(origin.index) == index) {
            return Ok(origin);
        }
        let mut peer_urls = Vec::new();
        self.entries("members", &mut |_, value| {
            let member: serde_json::Value = serde_json::from_slice(value).unwrap_or_default();
            let urls = member["peerURLs"].as_array().into_iter().flatten();
            peer_urls.extend(urls.filter_map(|url| url.as_str()).map(str::to_owned));
            Ok::<_, SnapshotError>(())
        })?;
        Ok(BackupOrigin { peer_urls, ..BackupOrigin::default() })
    }

    /// Even if etcd had not completed it on disk.
    pub fn compacted(&self) -> Result<Option<Revision>, SnapshotError> {
        let mut compacted = None;
        self.entries("meta", &mut |key, value| {
            if key == b"scheduledCompactRev" || key == b"finishedCompactRev" {
                let rev = decode_revision(value).ok_or_else(|| self.bad_entry("meta", key))?.0;
                compacted = compacted.max(Some(rev.main));
            }
            Ok::<_, SnapshotError>(())
        })?;
        Ok(compacted)
    }

    pub fn summary(&self) -> Result<Summary, SnapshotError> {
        let mut summary =
            Summary { term: 0, index: 0, hash: 0, revision: Revision(0), entries: 0, bytes: self.bolt.bytes() };
        let mut crc = Crc32c::new();
        for (name, top) in &self.buckets {
            crc.add(name);
            let walked = self.bolt.entries::<BoltError>(top, &mut |key, value| {
                crc.add(key);
                crc.add(value);
                summary.entries += 1;
                match (&name[..], key) {
                    (b"meta", b"term") => summary.term = decode_counter(value).unwrap_or(0),
                    (b"meta", b"consistent_index") => summary.index = decode_counter(value).unwrap_or(0),
                    _ => {}
                }
                if let Some((rev, _)) = decode_revision(key).filter(|_| name == b"key") {
                    summary.revision = summary.revision.max(rev.main);
                }
                Ok(())
            });
            walked.map_err(|source| SnapshotError::Bolt { path: self.path.clone(), source })?;
        }
        summary.hash = crc.finish();
        Ok(summary)
    }

    /// Missing buckets are empty, as older etcd versions lack some.
    pub(super) fn entries<E: From<SnapshotError>>(
        &self,
        bucket: &'static str,
        visit: &mut Visit<'_, E>,
    ) -> Result<(), E> {
        self.entries_from(bucket, &[], visit)
    }

    fn entries_from<E: From<SnapshotError>>(
        &self,
        bucket: &str,
        from: &[u8],
        visit: &mut Visit<'_, E>,
    ) -> Result<(), E> {
        let Some(top) = self.buckets.get(bucket.as_bytes()) else { return Ok(()) };
        let mut failed = None;
        let walked = self.bolt.entries_from::<Stopped>(top, from, &mut |key, value| {
            visit(key, value).map_err(|error| {
                failed = Some(error);
                Stopped::Visitor
            })
        });
        match (walked, failed) {
            (_, Some(error)) => Err(error),
            (Err(Stopped::Bolt(source)), None) => Err(SnapshotError::Bolt { path: self.path.clone(), source }.into()),
            (Ok(()) | Err(Stopped::Visitor), None) => Ok(()),
        }
    }

    fn decoded<M: Message + Default>(&self, bucket: &'static str) -> Result<Vec<M>, SnapshotError> {
        let mut found = Vec::new();
        self.entries(bucket, &mut |key, value| {
            found.push(M::decode(value).map_err(|_| self.bad_entry(bucket, key))?);
            Ok::<_, SnapshotError>(())
        })?;
        Ok(found)
    }

    fn bad_entry(&self, bucket: &'static str, key: &[u8]) -> SnapshotError {
        SnapshotError::BadEntry { path: self.path.clone(), bucket, key: key.to_vec() }
    }
}

enum Stopped {
    Bolt(BoltError),
    Visitor,
}

impl From<BoltError> for Stopped {
    fn from(error: BoltError) -> Self {
        Stopped::Bolt(error)
    }
}

fn digest_of(file: &dyn DiskFile, length: u64) -> io::Result<[u8; DIGEST_BYTES]> {
    let mut hasher = Sha256::new();
    let mut buffer = vec![0; READ_BYTES];
    let mut at = 0;
    while at < length {
        let next = usize::try_from(length - at).unwrap_or(READ_BYTES).min(READ_BYTES);
        file.read_exact_at(&mut buffer[..next], at)?;
        hasher.update(&buffer[..next]);
        at += next as u64;
    }
    Ok(hasher.finalize().into())
}

/// `main _ sub`, and `t` for a tombstone.
fn decode_revision(key: &[u8]) -> Option<(EventRevision, EventKind)> {
    let (main, rest) = key.split_first_chunk::<8>()?;
    let (sub, end) = rest.strip_prefix(b"_")?.split_first_chunk::<8>()?;
    let kind = match end {
        [] => EventKind::Put,
        [b't'] => EventKind::Delete,
        _ => return None,
    };
    let (main, sub) = (decode_counter(main)?, decode_counter(sub)?);
    Some((EventRevision { main: Revision(main.cast_signed()), sub }, kind))
}

fn decode_counter(bytes: &[u8]) -> Option<u64> {
    Some(u64::from_be_bytes(bytes.try_into().ok()?)).filter(|counter| *counter <= COUNTER_MAX.cast_unsigned())
}

fn decode_event(key: &[u8], value: &[u8]) -> Option<SnapshotEvent> {
    let (rev, kind) = decode_revision(key)?;
    let kv = mvccpb::KeyValue::decode(value).ok().filter(|kv| (0..=COUNTER_MAX).contains(&kv.version))?;
    Some(SnapshotEvent { rev, kind, kv })
}

/// CRC-32C (Castagnoli).
struct Crc32c {
    table: [u32; 256],
    state: u32,
}

impl Crc32c {
    const POLYNOMIAL: u32 = 0x82F6_3B78;

    fn new() -> Self {
        let mut table = [0; 256];
        for (byte, entry) in (0_u32..).zip(table.iter_mut()) {
            *entry = (0..8).fold(byte, |crc, _| if crc & 1 == 1 { (crc >> 1) ^ Self::POLYNOMIAL } else { crc >> 1 });
        }
        Self { table, state: u32::MAX }
    }

    fn add(&mut self, bytes: &[u8]) {
        for byte in bytes {
            let at = (self.state ^ u32::from(*byte)) & 0xFF;
            self.state = (self.state >> 8) ^ self.table[at as usize];
        }
    }

    fn finish(&self) -> u32 {
        !self.state
    }
}

#[cfg(test)]
#[path = "reader_tests.rs"]
mod tests;

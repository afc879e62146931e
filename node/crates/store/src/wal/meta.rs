//! The meta record, in two copies: the vote, and facts that segments cannot prove.
//!
//! ```text
//! payload of the meta record, 88 B and 16 B for each truncation
//!   0 version u64 | 8 cluster u64 | 16 member u64
//!  24 vote term u64 | 32 vote node u64 | 40 purged term u64 | 48 purged index u64
//!  56 start u64 | 64 newest segment's first index u64 | 72 durable_before u64
//!  80 slots u32 | 84 flags u8 (1 vote, 2 committed, 4 purged, 8 start, 16 newest) | 85 truncations u8 | 86 zero u16
//!  88 truncation*: index u64 | meta version u64, both ascending
//! ```
//!
//! A save writes and syncs `meta.a`, then `meta.b`, so either may later become corrupt or revert to an old version. The
//! newer valid copy is used. The record fits into a sector, so a crash leaves the old or the new copy. In `meta.b` it
//! follows a hole of 1 MiB: if the same part of each file is lost, one copy remains.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use bytes::{Buf, BufMut};
use holdfast_base::codec::record::{RecordError, RecordFormat};
use holdfast_base::env::{Disk, DiskFile, OpenMode};
use holdfast_base::types::{ClusterId, LogId, MemberId, Vote};

use super::WalIdentity;
use super::index_record::IndexRecord;
use super::segment::NEW_SUFFIX;

pub(super) const META_NAMES: [&str; 2] = ["meta.a", "meta.b"];
/// Where the record begins in each file.
pub(super) const META_OFFSETS: [u64; 2] = [0, 1024 * 1024];
const META: RecordFormat = RecordFormat { magic: *b"HFWALMET", version: 1 };
pub(super) const META_BYTES: usize = 512;
const FIXED_BYTES: usize = 88;
/// Truncations to keep. All must fit into a sector: 20 + 88 + 16 x 16 bytes.
const TRUNCATIONS_MAX: usize = 16;

const HAS_VOTE: u8 = 1;
const VOTE_COMMITTED: u8 = 2;
const HAS_PURGED: u8 = 4;
const HAS_START: u8 = 8;
const HAS_NEWEST: u8 = 16;

/// Records at `index` or later with a lower meta version were truncated.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Truncation {
    pub index: u64,
    pub version: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Meta {
    /// Counts saves.
    pub version: u64,
    pub identity: WalIdentity,
    pub vote: Option<Vote>,
    pub purged: Option<LogId>,
    /// The first index of the log; none before its first entry.
    pub start: Option<u64>,
    /// First index of the newest segment.
    pub newest: Option<u64>,
    /// Every index below was synced when this was saved.
    pub durable_before: u64,
    /// Slots of the newest segment, to derive its layout if its header is corrupt.
    pub slots: u32,
    /// Ascending by index and by version. Only the last [`TRUNCATIONS_MAX`] are kept.
    pub truncations: Vec<Truncation>,
}

impl Meta {
    pub fn fresh(identity: WalIdentity, slots: u32) -> Self {
        Self {
            version: 0,
            identity,
            vote: None,
            purged: None,
            start: None,
            newest: None,
            durable_before: 0,
            slots,
            truncations: Vec::new(),
        }
    }

    /// Records a truncation, as of the next save. It replaces earlier ones at higher indexes.
    pub fn record_truncation(&mut self, index: u64) {
        self.truncations.retain(|truncation| truncation.index < index);
        self.truncations.push(Truncation { index, version: self.version + 1 });
        if self.truncations.len() > TRUNCATIONS_MAX {
            self.truncations.remove(0);
        }
    }

    /// Whether this record was truncated but not erased.
    pub fn is_truncated(&self, index: u64, meta_version: u64) -> bool {
        self.truncations.iter().any(|truncation| index >= truncation.index && meta_version < truncation.version)
    }

    pub fn is_record_truncated(&self, record: &IndexRecord) -> bool {
        self.is_truncated(record.head.log_id.index, record.head.meta_version)
    }

    /// Padded to 512 bytes.
    pub fn encode(&self) -> Vec<u8> {
        let vote = self.vote.unwrap_or_default();
        let purged = self.purged.unwrap_or_default();
        let flag = |given: bool, flag: u8| if given { flag } else { 0 };
        let flags = flag(self.vote.is_some(), HAS_VOTE)
            | flag(vote.committed, VOTE_COMMITTED)
            | flag(self.purged.is_some(), HAS_PURGED)
            | flag(self.start.is_some(), HAS_START)
            | flag(self.newest.is_some(), HAS_NEWEST);
        let mut payload = Vec::with_capacity(FIXED_BYTES + self.truncations.len() * 16);
        payload.put_u64_le(self.version);
        payload.put_u64_le(self.identity.cluster.0);
        payload.put_u64_le(self.identity.member.0);
        payload.put_u64_le(vote.term);
        payload.put_u64_le(vote.node);
        payload.put_u64_le(purged.term);
        payload.put_u64_le(purged.index);
        payload.put_u64_le(self.start.unwrap_or(0));
        payload.put_u64_le(self.newest.unwrap_or(0));
        payload.put_u64_le(self.durable_before);
        payload.put_u32_le(self.slots);
        payload.put_u8(flags);
        payload.put_u8(self.truncations.len() as u8);
        payload.put_u16_le(0);
        for truncation in &self.truncations {
            payload.put_u64_le(truncation.index);
            payload.put_u64_le(truncation.version);
        }
        let mut bytes = META.encode(&payload);
        assert!(bytes.len() <= META_BYTES, "the record must stay within a sector");
        bytes.resize(META_BYTES, 0);
        bytes
    }

    pub fn decode(bytes: &[u8]) -> Result<Self, RecordError> {
        let mut payload = META.decode(bytes)?;
        if payload.len() < FIXED_BYTES {
            return Err(RecordError::Corrupt);
        }
        let version = payload.get_u64_le();
        let identity = WalIdentity { cluster: ClusterId(payload.get_u64_le()), member: MemberId(payload.get_u64_le()) };
        let vote_term = payload.get_u64_le();
        let vote_node = payload.get_u64_le();
        let purged = LogId { term: payload.get_u64_le(), index: payload.get_u64_le() };
        let start = payload.get_u64_le();
        let newest = payload.get_u64_le();
        let durable_before = payload.get_u64_le();
        let slots = payload.get_u32_le();
        let flags = payload.get_u8();
        let truncation_count = usize::from(payload.get_u8());
        payload.advance(2);
        if payload.len() < truncation_count * 16 {
            return Err(RecordError::Corrupt);
        }
        let truncations = (0..truncation_count)
            .map(|_| Truncation { index: payload.get_u64_le(), version: payload.get_u64_le() })
            .collect();
        let vote = Vote { term: vote_term, node: vote_node, committed: flags & VOTE_COMMITTED != 0 };
        Ok(Self {
            version,
            identity,
            vote: (flags & HAS_VOTE != 0).then_some(vote),
            purged: (flags & HAS_PURGED != 0).then_some(purged),
            start: (flags & HAS_START != 0).then_some(start),
            newest: (flags & HAS_NEWEST != 0).then_some(newest),
            durable_before,
            slots,
            truncations,
        })
    }
}

/// The two files, open for writing.
#[derive(Debug)]
pub(super) struct MetaFiles {
    copies: [Arc<dyn DiskFile>; 2],
    dir: PathBuf,
}

impl MetaFiles {
    /// Creates or replaces both copies, atomically.
    pub fn create(disk: &dyn Disk, dir: &Path, meta: &Meta) -> std::io::Result<()> {
        let bytes = meta.encode();
        for (name, offset) in META_NAMES.into_iter().zip(META_OFFSETS) {
            let new = dir.join(format!("{name}{NEW_SUFFIX}"));
            if disk.exists(&new)? {
                disk.remove_file(&new)?;
            }
            let file = disk.open(&new, OpenMode::CreateNew)?;
            file.write_all_at(&bytes, offset)?;
            file.sync()?;
            disk.rename(&new, &dir.join(name))?;
            disk.sync_dir(dir)?;
        }
        Ok(())
    }

    pub fn open(disk: &dyn Disk, dir: &Path) -> std::io::Result<Self> {
        let open = |name: &str| disk.open(&dir.join(name), OpenMode::ReadWrite);
        Ok(Self { copies: [open(META_NAMES[0])?, open(META_NAMES[1])?], dir: dir.to_owned() })
    }

    /// Saves both copies under the next version.
    pub fn save(&self, meta: &mut Meta) -> std::io::Result<()> {
        meta.version += 1;
        let bytes = meta.encode();
        for (copy, offset) in self.copies.iter().zip(META_OFFSETS) {
            copy.write_all_at(&bytes, offset)?;
            copy.sync()?;
        }
        Ok(())
    }

    pub fn path(&self) -> PathBuf {
        self.dir.join(META_NAMES[0])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn meta() -> Meta {
        Meta {
            version: 41,
            vote: Some(Vote { term: 7, node: 3, committed: true }),
            purged: Some(LogId { term: 6, index: 99 }),
            start: Some(100),
            newest: Some(128),
            durable_before: 140,
            ..Meta::fresh(WalIdentity { cluster: ClusterId(0xc1), member: MemberId(0x3e) }, 64)
        }
    }

    #[test]
    fn encoding_is_stable() {
        let mut meta = meta();
        meta.record_truncation(130);
        let bytes = meta.encode();
        assert_eq!(&bytes[..16], b"HFWALMET\x01\0\0\0\x68\0\0\0");
        let mut expected = Vec::new();
        for field in [41u64, 0xc1, 0x3e, 7, 3, 6, 99, 100, 128, 140] {
            expected.extend_from_slice(&field.to_le_bytes());
        }
        expected.extend_from_slice(&64u32.to_le_bytes());
        expected.extend_from_slice(&[31, 1, 0, 0]);
        expected.extend_from_slice(&130u64.to_le_bytes());
        expected.extend_from_slice(&42u64.to_le_bytes());
        assert_eq!(bytes[16..120], expected);
        assert_eq!(bytes.len(), 512);
        assert_eq!(Meta::decode(&bytes), Ok(meta));
        let fresh = Meta::fresh(self::meta().identity, 1);
        assert_eq!(Meta::decode(&fresh.encode()), Ok(fresh));
    }

    #[test]
    fn truncations_stay_ordered_and_fit_into_a_sector() {
        let mut meta = meta();
        for index in [150, 170, 160, 155] {
            meta.record_truncation(index);
            meta.version += 1;
        }
        let steps: Vec<_> = meta.truncations.iter().map(|truncation| (truncation.index, truncation.version)).collect();
        assert_eq!(steps, [(150, 42), (155, 45)]);
        assert!(
            meta.is_truncated(155, 44)
                && !meta.is_truncated(155, 45)
                && !meta.is_truncated(154, 44)
                && meta.is_truncated(154, 41)
        );
        for index in 200..300 {
            meta.record_truncation(index);
            meta.version += 1;
        }
        assert_eq!((meta.truncations.len(), meta.encode().len()), (TRUNCATIONS_MAX, META_BYTES));
    }
}

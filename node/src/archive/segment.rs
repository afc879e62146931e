//! Segments of the log, and the hash chain that connects them.
//!
//! ```text
//! key    = log/<first index>-<last index>-<digest>
//! chain  = sha256(chain of the entry before | term u64 | index u64 | kind u8 | payload)
//! ```
//!
//! The chain runs over entries, not objects, so it is the same wherever segments begin and end.

use bytes::Bytes;
use holdfast_base::rt;
use holdfast_base::types::{LogId, Revision};
use holdfast_proto::archive::{self as wire, BatchTime, Link};
use holdfast_store::wal::RawEntry;
use prost::Message as _;
use sha2::{Digest as _, Sha256};

use super::objects::{LOG, numbers_in};
use super::{Archive, ArchiveError};
use crate::apply::entry::KIND_BATCH;

/// Payload after which a segment ends.
pub const SEGMENT_BYTES: usize = 8 * 1024 * 1024;

/// Consecutive committed entries, at least one.
#[derive(Clone, Debug, PartialEq)]
pub struct Segment {
    previous: Link,
    entries: Vec<RawEntry>,
    /// After each entry.
    chain: Vec<[u8; 32]>,
    /// After the last entry.
    pub revision: Option<Revision>,
}

/// The link before the first entry of a new chain.
pub fn start_of_chain(previous: LogId) -> Link {
    let LogId { term, index } = previous;
    Link { term, index, chain_start: index + 1, chain: Bytes::from_static(&[0; 32]) }
}

/// Whether two links at the same index belong to different histories. Chains can be compared only if they have the same
/// start; that of a base has none.
pub(super) fn is_fork(one: &Link, other: &Link) -> bool {
    one.term != other.term || (one.chain_start == other.chain_start && one.chain != other.chain)
}

/// The leader's time in an entry with commands.
pub fn unix_ms_of(entry: &RawEntry) -> Option<u64> {
    let payload = (entry.kind == KIND_BATCH).then(|| entry.payload.clone())?;
    BatchTime::decode(payload).ok().map(|batch| batch.leader_unix_ms)
}

impl Segment {
    /// `entries` must follow `previous`. Hashes them, so it may take milliseconds.
    pub fn new(previous: Link, entries: Vec<RawEntry>, revision: Option<Revision>) -> Self {
        let mut chain: Vec<[u8; 32]> = Vec::with_capacity(entries.len());
        for RawEntry { log_id, kind, payload } in &entries {
            let mut hasher = Sha256::new_with_prefix(chain.last().map_or(&previous.chain[..], |last| last));
            hasher.update(log_id.term.to_le_bytes());
            hasher.update(log_id.index.to_le_bytes());
            hasher.update([*kind]);
            hasher.update(payload);
            chain.push(hasher.finalize().into());
        }
        Self { previous, entries, chain, revision }
    }

    pub fn previous(&self) -> &Link {
        &self.previous
    }

    pub fn entries(&self) -> &[RawEntry] {
        &self.entries
    }

    pub fn entries_after(&self, index: u64) -> &[RawEntry] {
        &self.entries[self.entries.partition_point(|entry| entry.log_id.index <= index)..]
    }

    pub fn last(&self) -> Link {
        self.link_at(self.previous.index + self.entries.len() as u64).unwrap_or_else(|| self.previous.clone())
    }

    /// From the entry before the first, to the last.
    pub(super) fn link_at(&self, index: u64) -> Option<Link> {
        let Some(position) = index.checked_sub(self.previous.index)?.checked_sub(1) else {
            return Some(self.previous.clone());
        };
        let position = usize::try_from(position).ok()?;
        let (term, chain) = (self.entries.get(position)?.log_id.term, Bytes::copy_from_slice(&self.chain[position]));
        Some(Link { term, index, chain_start: self.previous.chain_start, chain })
    }

    /// The leader's time at the last commands.
    pub fn leader_unix_ms(&self) -> Option<u64> {
        self.entries.iter().rev().find_map(unix_ms_of)
    }

    fn from_wire(key: &str, segment: wire::Segment) -> Result<Self, ArchiveError> {
        let previous = segment.previous.unwrap_or_default();
        let (first, last) =
            (previous.index.saturating_add(1), previous.index.checked_add(segment.entries.len() as u64));
        if last.is_none_or(|last| last < first || numbers_in(key, LOG) != Some([first, last])) {
            return Err(ArchiveError::damaged(
                key,
                format!("content begins at entry {first}, and does not match the name"),
            ));
        }
        let entries = segment.entries.into_iter().zip(first..).map(|(entry, index)| RawEntry {
            log_id: LogId { term: entry.term, index },
            kind: u8::try_from(entry.kind).unwrap_or(u8::MAX),
            payload: entry.payload,
        });
        Ok(Self::new(previous, entries.collect(), Some(Revision(segment.revision)).filter(|known| known.0 > 0)))
    }
}

impl Archive {
    /// Returns the key.
    pub async fn put_segment(&self, segment: &Segment) -> Result<String, ArchiveError> {
        let entries = segment.entries.iter().map(|entry| wire::Entry {
            term: entry.log_id.term,
            kind: entry.kind.into(),
            payload: entry.payload.clone(),
        });
        let message = wire::Segment {
            timeline: self.timeline().to_owned(),
            previous: Some(segment.previous.clone()),
            entries: entries.collect(),
            revision: segment.revision.map_or(0, |revision| revision.0),
        };
        self.put_message(LOG, &[segment.previous.index + 1, segment.last().index], message).await
    }

    pub async fn get_segment(&self, key: &str) -> Result<Segment, ArchiveError> {
        let message = self.get_message(key, |segment: &wire::Segment| &segment.timeline).await?;
        let key = key.to_owned();
        rt::spawn_blocking(move || Segment::from_wire(&key, message)).await?
    }
}

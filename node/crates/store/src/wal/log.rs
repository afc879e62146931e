//! The open log: memory, locks and simple queries.
//!
//! ```text
//! writer (mutex)   meta record and its files; held across disk writes: sync, truncate, purge, vote, restore
//! shared (rwlock)  index, corrupt entries, pending, cache; held briefly, never across a disk call
//! spare  (mutex)   the next segment, while it is being prepared
//! ```
//!
//! Lock in this order. Appends take only `shared`, so they never wait for the disk. Reads take it for the lookup only.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use holdfast_base::env::{Disk, DiskFile};
use holdfast_base::types::{LogId, MemberId, Vote};
use parking_lot::{Mutex, RwLock};

use super::committed::Committed;
use super::entry_cache::EntryCache;
use super::error::WalError;
use super::frame::FRAME_HEAD_BYTES;
use super::index_record::IndexRecord;
use super::index_sync::IndexSyncProgress;
use super::meta::{Meta, MetaFiles};
use super::preallocate::PreallocatedSegment;
use super::reclaim::PurgedSegment;
use super::segment::{Geometry, Segment};
use super::{CorruptEntry, RawEntry, WalOptions};

/// Divisor: the part of a segment that [`Wal::has_reserve_for`] keeps free.
const RESERVE_KEPT_PART: u64 = 16;
/// Free space to leave beside a new segment.
const SEGMENT_MARGIN_BYTES: u64 = 16 * 1024 * 1024;
/// The largest payload of one entry.
pub(super) const PAYLOAD_BYTES_MAX: usize = 1 << 30;

/// The Raft log of one member, with one writer at a time and any number of readers.
#[derive(Debug)]
pub struct Wal {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) dir: PathBuf,
    pub(super) options: WalOptions,
    /// The owner of the log.
    pub(super) member: MemberId,
    pub(super) writer: Mutex<WalWriter>,
    pub(super) shared: RwLock<WalState>,
    pub(super) preallocated: Mutex<Option<PreallocatedSegment>>,
    pub(super) committed: Committed,
    /// The last entry that a checkpoint covers.
    pub(super) covered: Mutex<Option<LogId>>,
    pub(super) unverified_end: u64,
    /// Files of purged entries, still to be removed.
    pub(super) purged_segments: Mutex<Vec<PurgedSegment>>,
    /// Removed files whose blocks are not freed yet. Locked before `purged_segments`.
    pub(super) unlinked_files: Mutex<VecDeque<Arc<dyn DiskFile>>>,
}

#[derive(Debug)]
pub(super) struct WalWriter {
    pub meta: Meta,
    pub files: MetaFiles,
    /// Encoding buffers, reused because allocation is slower than filling them.
    pub frames: Vec<u8>,
    pub slots: Vec<u8>,
}

impl WalWriter {
    pub fn new(meta: Meta, files: MetaFiles) -> Self {
        Self { meta, files, frames: Vec::new(), slots: Vec::new() }
    }
}

#[derive(Clone, Debug)]
pub(super) struct SegmentIndex {
    pub segment: Arc<Segment>,
    /// Index of `entries[0]`: the start of the segment or of the log, whichever is later.
    pub base: u64,
    pub entries: Vec<IndexRecord>,
    /// Offset of the next frame.
    pub cursor: u64,
    /// The previous crc of the next frame.
    pub chain: u32,
}

impl SegmentIndex {
    pub fn end(&self) -> u64 {
        self.base + self.entries.len() as u64
    }

    fn file_bytes(&self) -> u64 {
        self.segment.header.geometry.file_bytes()
    }
}

/// Where to restore a corrupt entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum RepairTarget {
    /// Over the corrupt frame.
    InPlace,
    /// At the end of the file: the old offset is unknown or unreadable.
    RepairArea,
}

#[derive(Debug)]
pub(super) struct WalState {
    /// Ascending, without gaps; empty if nothing is on disk.
    pub segments: Vec<SegmentIndex>,
    pub corrupt_entries: BTreeMap<u64, RepairTarget>,
    /// Appended, but not synced yet.
    pub pending: VecDeque<RawEntry>,
    pub pending_bytes: usize,
    pub cache: EntryCache,
    /// The log's first index; none until its first append.
    pub start: Option<u64>,
    pub purged: Option<LogId>,
    pub vote: Option<Vote>,
    /// Counts truncations, so that readers can detect them.
    pub truncations: u64,
    pub batches: IndexSyncProgress,
    /// Why the log rejects all operations.
    pub poison: Option<String>,
}

impl WalState {
    /// One past the last index on disk.
    pub fn disk_end(&self) -> Option<u64> {
        self.segments.last().map(SegmentIndex::end).or(self.start)
    }

    /// The next index to append; none if any is allowed.
    pub fn next_index(&self) -> Option<u64> {
        if self.segments.is_empty() && self.pending.is_empty() && self.purged.is_none() {
            return None;
        }
        Some(self.disk_end()? + self.pending.len() as u64)
    }

    pub fn segment_of(&self, index: u64) -> Option<&SegmentIndex> {
        let after = self.segments.partition_point(|segment| segment.base <= index);
        self.segments.get(after.checked_sub(1)?).filter(|segment| index < segment.end())
    }

    pub fn record(&self, index: u64) -> Option<IndexRecord> {
        let segment = self.segment_of(index)?;
        segment.entries.get((index - segment.base) as usize).copied()
    }

    pub fn set_record(&mut self, record: IndexRecord) {
        let index = record.head.log_id.index;
        let after = self.segments.partition_point(|segment| segment.base <= index);
        let segment = after.checked_sub(1).and_then(|position| self.segments.get_mut(position));
        if let Some(segment) = segment
            && let Some(location) = segment.entries.get_mut((index - segment.base) as usize)
        {
            *location = record;
        }
    }

    /// The last entry on disk.
    pub fn last_record(&self) -> Option<IndexRecord> {
        self.segments.iter().rev().find_map(|segment| segment.entries.last()).copied()
    }

    pub fn last(&self) -> Option<LogId> {
        let pending = self.pending.back().map(|entry| entry.log_id);
        pending.or_else(|| self.last_record().map(|record| record.head.log_id))
    }

    /// The log id at `index`, also of the last purged entry.
    pub fn log_id_at(&self, index: u64) -> Option<LogId> {
        if let Some(purged) = self.purged.filter(|purged| purged.index == index) {
            return Some(purged);
        }
        if let Some(record) = self.record(index) {
            return Some(record.head.log_id);
        }
        let position = index.checked_sub(self.disk_end()?)?;
        self.pending.get(usize::try_from(position).ok()?).map(|entry| entry.log_id)
    }
}

impl Wal {
    pub fn member(&self) -> MemberId {
        self.member
    }

    pub fn vote(&self) -> Option<Vote> {
        self.shared.read().vote
    }

    /// The last purged entry.
    pub fn purged(&self) -> Option<LogId> {
        self.shared.read().purged
    }

    /// A checkpoint of the state covers all entries up to here.
    pub fn set_covered(&self, upto: LogId) {
        *self.covered.lock() = Some(upto);
    }

    /// The last entry that a checkpoint covers, if it is still in the log.
    pub fn covered(&self) -> Option<LogId> {
        let (covered, purged) = (*self.covered.lock(), self.purged());
        covered.filter(|covered| purged.is_none_or(|purged| purged.index < covered.index))
    }

    /// How far to purge for the space of one segment, and without losing an entry that only the log has. `None` if that
    /// would free nothing.
    pub fn next_purgeable(&self) -> Option<LogId> {
        let covered = self.covered()?;
        let shared = self.shared.read();
        let oldest = match shared.segments.as_slice() {
            // The newest is in use.
            [oldest, _, ..] => oldest.entries.last().map(|record| record.head.log_id),
            _ => None,
        };
        let is_ahead = || shared.last().is_none_or(|last| last.index <= covered.index);
        oldest.filter(|last| last.index <= covered.index).or_else(|| is_ahead().then_some(covered))
    }

    /// The first entry, synced or not.
    pub fn first(&self) -> Option<LogId> {
        let shared = self.shared.read();
        let on_disk = shared.segments.iter().find_map(|segment| segment.entries.first());
        on_disk.map(|record| record.head.log_id).or_else(|| shared.pending.front().map(|entry| entry.log_id))
    }

    /// The last entry, synced or not.
    pub fn last(&self) -> Option<LogId> {
        self.shared.read().last()
    }

    /// The newest entry on disk with this kind before the index `end`.
    pub fn last_of_kind(&self, kind: u8, end: u64) -> Option<LogId> {
        let shared = self.shared.read();
        let mut newest_first = shared.segments.iter().rev().flat_map(|segment| segment.entries.iter().rev());
        newest_first
            .find(|record| record.head.kind == kind && record.head.log_id.index < end)
            .map(|record| record.head.log_id)
    }

    /// Size of the entries on disk, with headers.
    pub fn stored_bytes(&self) -> u64 {
        self.shared.read().segments.iter().map(|segment| segment.cursor).sum()
    }

    /// Size of the segment files, without the spare. Many small entries fill a file too.
    pub fn file_bytes(&self) -> u64 {
        self.shared.read().segments.iter().map(SegmentIndex::file_bytes).sum()
    }

    /// The first index of the newest segments that have `bytes`, rounded up to whole files. `None` if that is all.
    pub fn first_within(&self, bytes: u64) -> Option<u64> {
        let shared = self.shared.read();
        let (newest, older) = shared.segments.split_last()?;
        let mut total = newest.file_bytes();
        let is_beyond = |segment: &&SegmentIndex| {
            let is_beyond = total >= bytes;
            total += segment.file_bytes();
            is_beyond
        };
        older.iter().rev().find(is_beyond).map(SegmentIndex::end)
    }

    /// The first index of the last segment that begins at or before `index`.
    pub fn segment_start(&self, index: u64) -> Option<u64> {
        self.shared.read().segments.iter().map(|segment| segment.base).rfind(|base| *base <= index)
    }

    /// The number of segment files, without the spare.
    pub fn segments(&self) -> usize {
        self.shared.read().segments.len()
    }

    /// Free space on the log's file system.
    pub fn free_bytes(&self) -> io::Result<u64> {
        self.disk.free_bytes(&self.dir)
    }

    /// The last durable entry.
    pub fn last_synced(&self) -> Option<LogId> {
        self.shared.read().last_record().map(|record| record.head.log_id)
    }

    /// The log id at `index`, also of corrupt entries and the last purged one.
    pub fn log_id_at(&self, index: u64) -> Option<LogId> {
        self.shared.read().log_id_at(index)
    }

    /// Corrupt entries, ascending.
    pub fn corrupt_entries(&self) -> Vec<CorruptEntry> {
        let shared = self.shared.read();
        let log_ids = shared.corrupt_entries.keys().filter_map(|index| shared.record(*index));
        log_ids.map(|record| CorruptEntry { term: record.head.log_id.term, index: record.head.log_id.index }).collect()
    }

    /// Whether these entries fit into the newest segment, a finished spare, or a new segment. Keeps a part free for
    /// entries written without this check, such as a new leader's first.
    pub fn has_reserve_for(&self, entries: u64, payload_bytes: u64) -> bool {
        let standard = Geometry::of(&self.options);
        let entries = entries.saturating_add(u64::from(standard.slots) / RESERVE_KEPT_PART);
        let kept_bytes = standard.data_bytes / RESERVE_KEPT_PART;
        let bytes = payload_bytes.saturating_add(kept_bytes).saturating_add(entries * FRAME_HEAD_BYTES);
        let fits_active = {
            let shared = self.shared.read();
            let waiting = shared.pending.len() as u64;
            let waiting_bytes = shared.pending_bytes as u64 + waiting * FRAME_HEAD_BYTES;
            shared.segments.last().is_some_and(|active| {
                let geometry = active.segment.header.geometry;
                (active.cursor + waiting_bytes).saturating_add(bytes) <= geometry.data_bytes
                    && active.end() + waiting + entries <= active.segment.slots_end()
            })
        };
        let fits = |spare: &PreallocatedSegment| {
            spare.is_ready() && bytes <= spare.geometry.data_bytes && entries <= u64::from(spare.geometry.slots)
        };
        // Without a finished spare, a new segment may fit on the disk.
        let can_create = || {
            let needed = standard.file_bytes().saturating_add(SEGMENT_MARGIN_BYTES);
            let fits = bytes <= standard.data_bytes && entries <= u64::from(standard.slots);
            fits && self.disk.free_bytes(&self.dir).is_ok_and(|free| free >= needed)
        };
        if self.disk.is_copy_on_write(&self.dir) {
            // The blocks of a segment or a spare are not written again, so they are no reserve.
            let needed = bytes.saturating_add(SEGMENT_MARGIN_BYTES);
            let has_space = self.disk.free_bytes(&self.dir).is_ok_and(|free| free >= needed);
            return has_space && (fits_active || can_create());
        }
        // A locked spare is not finished.
        fits_active || self.preallocated.try_lock().is_some_and(|slot| slot.as_ref().is_some_and(fits)) || can_create()
    }

    pub(super) fn check_poison(&self) -> Result<(), WalError> {
        match &self.shared.read().poison {
            Some(reason) => Err(WalError::Poisoned { reason: reason.clone() }),
            None => Ok(()),
        }
    }

    /// Runs a write operation. Disk errors poison the log, because it is unknown what reached the disk.
    pub(super) fn run_write<T>(&self, change: impl FnOnce() -> Result<T, WalError>) -> Result<T, WalError> {
        self.check_poison()?;
        let result = change();
        if let Err(error) = &result
            && error.is_fatal()
        {
            let mut shared = self.shared.write();
            shared.poison.get_or_insert_with(|| error.to_string());
        }
        result
    }
}

//! The Raft log on disk: checksummed segments, index records apart from entries, two copies of the vote.
//!
//! The log holds all that this node promised its peers: its vote, and the entries it acknowledged. After a restart,
//! unreadable data that was never acknowledged (a torn write) is discarded. What was, or may have been, becomes a
//! corrupt entry `<term,index>`, to be restored from a peer. **Corrupt entries are never truncated.** The rules are
//! those of "Protocol-Aware Recovery for Consensus-Based Storage" (FAST'18); `recovery/rules.rs` has them as a table.
//!
//! ```text
//!  append           sync                                  read
//!    |               | frames, fdatasync, index records     | pending, cache, or the file, every checksum checked
//!    v               v                                      v
//!  pending -------> frame.rs  index_record.rs ---> segments <--- index records in memory, list of corrupt entries
//!
//!  open:  meta.rs --> segment.rs --> scan.rs ---> recover.rs ---> repair.rs -----------------------------> Wal
//!         vote,       headers        state of     rules.rs        index records rebuilt, tail rewritten,
//!         log start                  each slot    applied         discarded records erased
//! ```
//!
//! # Files
//!
//! ```text
//! {first index, 20 digits}.seg   a segment                 meta.a, meta.b   two copies of one small record
//! committed                      the last known commit index, not synced
//! spare                          the next segment, preallocated
//! *.new                          a file that was being created; removed at startup
//! LOCK                           empty; locked by the process that has the log open
//! ```
//!
//! Integers are little-endian. crc is crc32 (IEEE). Indexes count from 0. A *record* has the format of
//! [`holdfast_base::codec::record`]: magic 8 | version u16 = 1 | zero u16 | payload length u32 | payload | crc u32.
//!
//! ```text
//! segment = header 4096 B | index area, slots x 64 B | data area, data_bytes | repair area, if any, to the end
//!
//! header: a record with magic "HFWALSEG", zeros to 4096. Payload 64 B:
//!   0 cluster u64 | 8 member u64 | 16 first index u64 | 24 data_bytes u64 | 32 meta version u64
//!   40 previous term u64 | 48 previous index u64 | 56 previous crc u32
//!   60 slots u32, a multiple of 8; the top bit is set if there is a previous entry
//!
//! index record: slot i belongs to index first + i; blank (64 zeros) if there is no such entry.
//!   0 index u64 | 8 term u64 | 16 offset u64 | 24 durable_before u64 | 32 meta version u64
//!   40 length u32 | 44 frame crc u32 | 48 previous crc u32 | 52 chain crc u32
//!   56 kind u8 | 57 flags u8 (1: offset, length, kind and crc of the frame are unknown) | 58 position in its term u16
//!   60 crc u32 of 0..60
//!
//! frame: at `offset` of the data area; frames lie back to back, 48 zeros follow the last.
//!   0 length u32 | 4 kind u8 | 5 position in its term u16 | 7 zero u8 | 8 term u64 | 16 index u64
//!   24 durable_before u64 | 32 meta version u64 | 40 previous crc u32 | 44 crc u32 of 0..44 and the payload
//!   48 payload, `length` B
//!
//! meta: a record with magic "HFWALMET", zeros to 512. Payload: see meta.rs.
//! ```
//!
//! # Purpose of the fields
//!
//! - *previous crc* chains the entries: frames left by a truncation, or a lost or misdirected write, do not match their
//!   neighbours. *chain crc* is the next entry's previous crc: the frame's crc, unless the entry was restored without
//!   knowing its old data.
//! - *durable_before* D: all indexes below D were synced when this was written.
//! - An *index record* is written after the sync of its batch, so a valid one proves that its entry and all earlier
//!   ones were synced. Faults up to the last valid one, or below the largest surviving D, are corruption. After that,
//!   there is one batch that a crash may have torn.
//! - *position in its term*, from 1, at most 65,535, shows where a term began, if entries before this one are lost. 0
//!   if unknown, after a snapshot.
//! - *meta version* counts saves of the meta record, one per truncation at least, so the record with the larger version
//!   is newer. A version above the meta record's own proves that record stale.
//!
//! # Invariants
//!
//! - Nothing is acknowledged before the fdatasync of its file. A batch is in one segment, so only the newest can be
//!   torn.
//! - Index records are written after this fdatasync and before the acknowledgement. The next batch's fdatasync makes
//!   them durable, or after 5 to 10 ms without one, a sync of their own (`index_sync.rs`). Those of a full segment are
//!   durable before the next one exists.
//! - File names are synced before anything depends on them. The meta copies are written one after the other.
//! - A segment exists as long as meta refers to it.
//! - Entries above D are rewritten and synced at startup: after a failed fsync, the page cache may have data that never
//!   reached the disk (ATC'20).
//! - A failed write or sync poisons the log until it is reopened.
//! - Blocks are allocated before a segment gets its name, so a full disk only fails new segments, with
//!   [`WalError::NoSpace`]. The log is not poisoned, and the call can be retried.
//!
//! # Assumptions about the disk
//!
//! Sectors of 512 bytes are atomic. They may become corrupt, be lost or be misdirected, but never with a matching
//! crc32. Two faults at once can look like a batch that was never finished: a power loss before its index records are
//! durable, or their corruption, together with the corruption of its frames.

mod committed;
mod entry_cache;
mod error;
mod frame;
mod index_record;
mod index_sync;
mod log;
mod meta;
mod preallocate;
mod read;
mod reclaim;
mod recovery;
mod segment;
mod term_run;
#[cfg(test)]
mod tests;
mod verify;
mod write;

use std::collections::BTreeMap;

use bytes::Bytes;
use holdfast_base::types::{ClusterId, LogId, MemberId, Vote};

pub use error::{RestoreEntryError, WalError, WalOpenError, WalReadError};
pub use log::Wal;
pub use preallocate::{FREE_BYTES_MIN, PreallocationStep, remove_spare};
pub use recovery::{SalvagedEntries, salvage_entries};

/// Locked while the log is open.
pub const LOCK_NAME: &str = "LOCK";

/// The directory for the logs from before recoveries.
pub const SET_ASIDE_NAME: &str = "set-aside";

/// Whether a name in the log's directory belongs to the log. The lock does not.
pub fn is_log_file(name: &str) -> bool {
    let name = name.strip_suffix(segment::NEW_SUFFIX).unwrap_or(name);
    segment::first_of(name).is_some()
        || meta::META_NAMES.contains(&name)
        || [preallocate::SPARE_NAME, committed::COMMITTED_NAME].contains(&name)
}

/// The log does not interpret the payload.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RawEntry {
    pub log_id: LogId,
    /// Payload type, defined by the caller.
    pub kind: u8,
    pub payload: Bytes,
}

/// The log's owner. Other directories are rejected.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct WalIdentity {
    pub cluster: ClusterId,
    pub member: MemberId,
}

/// An entry of the log whose data is unreadable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct CorruptEntry {
    pub term: u64,
    pub index: u64,
}

impl CorruptEntry {
    pub fn log_id(self) -> LogId {
        LogId { term: self.term, index: self.index }
    }
}

/// The first two sizes apply to new segments only.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalOptions {
    /// Entries in a segment.
    pub slots: u32,
    /// Frame bytes per segment. A larger entry gets its own segment.
    pub data_bytes: u64,
    /// Payload bytes of synced entries kept in memory.
    pub cache_bytes_max: usize,
    /// Payload bytes not yet synced. Further appends are rejected.
    pub pending_bytes_max: usize,
    /// Terms of lost entries by index, as other members know them. Only for opening a log that cannot be recovered
    /// without them.
    pub known_terms: BTreeMap<u64, u64>,
    /// The last entry that the state has. Opening skips the frames of a segment if the next one begins before this
    /// entry. With 0, it reads all.
    pub applied_index: u64,
}

impl Default for WalOptions {
    fn default() -> Self {
        Self {
            slots: 16 * 1024,
            data_bytes: 63 * 1024 * 1024,
            cache_bytes_max: 8 * 1024 * 1024,
            pending_bytes_max: 256 * 1024 * 1024,
            known_terms: BTreeMap::new(),
            applied_index: 0,
        }
    }
}

/// Whether the log existed before.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Origin {
    /// The directory was empty. If the node ran before, it has lost its vote.
    Created,
    Found,
}

/// The result of opening a log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WalOpenReport {
    pub origin: Origin,
    pub vote: Option<Vote>,
    pub purged: Option<LogId>,
    /// None if the log holds no entries.
    pub first: Option<LogId>,
    pub last: Option<LogId>,
    /// Ascending.
    pub corrupt_entries: Vec<CorruptEntry>,
    /// Repaired or ignored problems, one sentence each.
    pub repairs: Vec<String>,
}

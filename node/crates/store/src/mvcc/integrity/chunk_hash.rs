//! The hash of a part of the history, with values, to compare members.
//!
//! [`crate::mvcc::HashPass`] hashes the whole history, but only the stored checksums of values. This pass reads and
//! verifies the values too, and ends after a number of bytes, so that a difference is located.
//!
//! History up to a revision never changes, except that compaction removes rows. So the hash at `<compacted, revision>`
//! is equal on all members, whenever it is computed. A member on which history is compacted further cannot compute it:
//! [`ReadError::Compacted`].
//!
//! ```text
//! sha256 over, for each row of Versions:  its key | its value | length of the History row u32 | that row
//! ```

use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::types::{KeyRange, RangeEnd, Revision, key_after};
use sha2::{Digest, Sha256};

use super::hash::{is_collected, is_compacted};
use crate::mvcc::error::ReadError;
use crate::mvcc::revision_bounds::RevisionBounds;
use crate::mvcc::rows::{EventRevision, VersionRow, corrupt_row, decode_key, encode_key};
use crate::mvcc::step_budget::{STEP_BYTES_MAX, StepBudget};
use crate::mvcc::value::decode_verified;
use crate::storage::{Column, Scan, View, try_scan};

/// Changes with the hashed bytes.
pub const CHUNK_HASH_FORMAT: u32 = 1;

/// The history up to `revision`, without what a compaction at `compacted` removes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryPoint {
    /// 0 if history was never compacted. At most `revision`.
    pub compacted: Revision,
    pub revision: Revision,
}

/// Positions in Versions. An empty end is that of the column.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Chunk {
    pub start: Bytes,
    pub end: Bytes,
}

impl Chunk {
    pub fn of_keys(keys: &KeyRange) -> Self {
        let end = match &keys.end {
            RangeEnd::Single => encode_key(&key_after(&keys.start)),
            RangeEnd::Before(end) => encode_key(end),
            RangeEnd::Unbounded => Vec::new(),
        };
        Self { start: encode_key(&keys.start).into(), end: end.into() }
    }

    /// The key at a position, empty at the start and end of the column.
    pub fn key_at(position: &[u8]) -> Result<Bytes, ReadError> {
        if position.is_empty() { Ok(Bytes::new()) } else { Ok(decode_key(position)?) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkHash {
    pub sha256: [u8; 32],
    /// Where the next chunk starts; empty at the end of the column.
    pub end: Bytes,
    pub rows: u64,
    /// Length of the hashed rows.
    pub bytes: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ChunkStep {
    More,
    Done(ChunkHash),
}

/// Keeps one row in memory.
#[derive(Debug)]
pub struct ChunkPass {
    at: HistoryPoint,
    next: Vec<u8>,
    end: Bytes,
    bytes_max: u64,
    hasher: Sha256,
    rows: u64,
    bytes: u64,
    /// The last row read. Its successor decides whether it is hashed.
    pending: Option<PendingRow>,
}

#[derive(Debug)]
struct PendingRow {
    row_key: Vec<u8>,
    row: VersionRow,
    /// The encoded row.
    encoded: Vec<u8>,
}

impl ChunkPass {
    /// Ends before the end of `chunk` once `bytes_max` are hashed, unless that is 0.
    pub fn new(at: HistoryPoint, chunk: &Chunk, bytes_max: u64) -> Self {
        Self {
            at,
            next: chunk.start.to_vec(),
            end: chunk.end.clone(),
            bytes_max: if bytes_max == 0 { u64::MAX } else { bytes_max },
            hasher: Sha256::new(),
            rows: 0,
            bytes: 0,
            pending: None,
        }
    }

    /// `view` must not be older than that of the previous step. Fails with [`ReadError::FutureRevision`] if it is older
    /// than the hashed revision.
    pub fn step(&mut self, view: &dyn View, rows_max: usize) -> Result<ChunkStep, ReadError> {
        assert!(rows_max > 0, "a step of no rows would never end");
        let bounds = RevisionBounds::load(view)?;
        if bounds.revision < self.at.revision {
            return Err(ReadError::FutureRevision { requested: self.at.revision, newest: bounds.revision });
        }
        if bounds.oldest() > self.at.compacted {
            return Err(ReadError::Compacted { requested: self.at.compacted, compacted: bounds.oldest() });
        }
        if let Some(pending) = &self.pending
            && is_collected(view, &pending.row_key, &pending.row, self.at.compacted)?
        {
            self.pending = None;
        }
        let from = std::mem::take(&mut self.next);
        let (mut budget, bytes_before) = (StepBudget::new(rows_max), self.bytes);
        let (mut is_paused, mut end) = (false, self.end.clone());
        try_scan(view, Column::Versions, Scan { from: &from, to: None, backwards: false }, &mut |row_key, encoded| {
            if !budget.admit(row_key.len()) || self.bytes - bytes_before >= STEP_BYTES_MAX as u64 {
                (self.next, is_paused) = (row_key.to_owned(), true);
                return Ok(ControlFlow::Break(()));
            }
            let row = VersionRow::decode(row_key, encoded)?;
            let is_visible = row.meta.mod_rev.main <= self.at.revision;
            if is_visible {
                self.hash_pending(view, Some((row_key, &row)))?;
            }
            let is_after_chunk = !self.end.is_empty() && row_key >= &self.end[..];
            if is_after_chunk || self.bytes >= self.bytes_max {
                end = if is_after_chunk { self.end.clone() } else { Bytes::copy_from_slice(row_key) };
                return Ok(ControlFlow::Break(()));
            }
            if is_visible {
                self.pending = Some(PendingRow { row_key: row_key.to_owned(), row, encoded: encoded.to_owned() });
            }
            Ok::<_, ReadError>(ControlFlow::Continue(()))
        })?;
        if is_paused {
            return Ok(ChunkStep::More);
        }
        self.hash_pending(view, None)?;
        let sha256 = self.hasher.clone().finalize().into();
        Ok(ChunkStep::Done(ChunkHash { sha256, end, rows: self.rows, bytes: self.bytes }))
    }

    /// Hashes the pending row, unless it is compacted.
    fn hash_pending(&mut self, view: &dyn View, successor: Option<(&[u8], &VersionRow)>) -> Result<(), ReadError> {
        let Some(PendingRow { row_key, row, encoded }) = self.pending.take() else { return Ok(()) };
        let key_bytes = row_key.len() - EventRevision::BYTES;
        let replaced_at = successor
            .filter(|(next_key, _)| next_key.len() == row_key.len() && next_key[..key_bytes] == row_key[..key_bytes])
            .map(|(_, next)| next.meta.mod_rev.main);
        if is_compacted(&row, replaced_at, self.at.compacted) {
            return Ok(());
        }
        let rev = row.meta.mod_rev;
        let event = view.get(Column::History, &rev.encode())?;
        let event = event.ok_or_else(|| corrupt_row(Column::History, &rev.encode()))?;
        let decoded = decode_verified(rev, &event)?;
        if VersionRow::of(&decoded) != row || decode_key(&row_key)? != decoded.key {
            return Err(corrupt_row(Column::Versions, &row_key).into());
        }
        self.hasher.update(&row_key);
        self.hasher.update(&encoded);
        self.hasher.update(u32::try_from(event.len()).unwrap_or(u32::MAX).to_le_bytes());
        self.hasher.update(&event);
        self.rows += 1;
        self.bytes += (row_key.len() + encoded.len() + event.len()) as u64;
        Ok(())
    }
}

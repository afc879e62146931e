//! Hashes of the history up to a revision (`Hash`), and of the keys that exist at it (`HashKV`). Only the second stays
//! the same through compactions.
//!
//! Must not depend on the progress of GC, because members compare it: compacted rows are skipped even if they are still
//! on disk. One pass over Versions suffices, because the next row of a key shows whether the current one is needed.
//! Hashes the values' checksums, which the scrubber verifies.
//!
//! A pass can continue with a newer view, because rows at or before the hashed revision never change. Only a compaction
//! restarts it.
//!
//! ```text
//! crc32 over, for each row:  escaped key | rev (16) | kind u8 | create i64 | version i64 | lease i64 | checksum u32
//! ```

use std::ops::ControlFlow;

use holdfast_base::types::Revision;

use crate::mvcc::error::ReadError;
use crate::mvcc::read::scan::AsOf;
use crate::mvcc::revision_bounds::RevisionBounds;
use crate::mvcc::rows::{EventKind, EventRevision, VersionRow, corrupt_row};
use crate::mvcc::step_budget::StepBudget;
use crate::storage::{Column, Scan, View, try_scan};

/// Equal on two members exactly if the hashed rows are equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KvHash {
    pub hash: u32,
    /// The last compaction, 0 if none. Compare only hashes of the history with the same one.
    pub compact_revision: Revision,
    pub hash_revision: Revision,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashStep {
    More,
    Done(KvHash),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HashScope {
    /// All rows that are not compacted.
    History,
    /// The last row of each key that exists at the revision.
    Keys,
}

/// Keeps a few rows in memory.
#[derive(Debug)]
pub struct HashPass {
    scope: HashScope,
    /// 0 for the newest revision.
    requested: Revision,
    at: Revision,
    compacted: Revision,
    hasher: crc32fast::Hasher,
    next: Vec<u8>,
    /// The last row read. Its successor decides whether it is hashed.
    pending: Option<PendingRow>,
}

#[derive(Debug)]
struct PendingRow {
    row: VersionRow,
    /// The key of the row, and the row without the size of the value, so that the hash does not depend on the feature
    /// level.
    bytes: Vec<u8>,
}

impl HashPass {
    /// A pass over the history.
    pub fn begin(view: &dyn View, requested: Revision) -> Result<Self, ReadError> {
        Self::begin_over(HashScope::History, view, requested)
    }

    /// `requested` 0 means the newest revision. The pass begins again after each compaction.
    pub fn begin_over(scope: HashScope, view: &dyn View, requested: Revision) -> Result<Self, ReadError> {
        let bounds = RevisionBounds::load(view)?;
        let at = if bounds.resolve(requested)? == AsOf::Newest { bounds.revision } else { requested };
        let hasher = crc32fast::Hasher::new();
        Ok(Self { scope, requested, at, compacted: bounds.oldest(), hasher, next: Vec::new(), pending: None })
    }

    /// `view` must not be older than that of the previous step.
    pub fn step(&mut self, view: &dyn View, rows_max: usize) -> Result<HashStep, ReadError> {
        assert!(rows_max > 0, "a step of no rows would never end");
        if RevisionBounds::load(view)?.oldest() != self.compacted {
            *self = Self::begin_over(self.scope, view, self.requested)?;
        }
        if let Some(pending) = &self.pending
            && is_collected(view, pending.row_key(), &pending.row, self.compacted)?
        {
            self.pending = None;
        }
        let from = std::mem::take(&mut self.next);
        let mut budget = StepBudget::new(rows_max);
        try_scan(view, Column::Versions, Scan { from: &from, to: None, backwards: false }, &mut |row_key, bytes| {
            if !budget.admit(row_key.len()) {
                self.next.extend_from_slice(row_key);
                return Ok(ControlFlow::Break(()));
            }
            self.add_row(row_key, bytes)?;
            Ok::<_, ReadError>(ControlFlow::Continue(()))
        })?;
        if !self.next.is_empty() {
            return Ok(HashStep::More);
        }
        self.hash_pending(None);
        let hash = self.hasher.clone().finalize();
        Ok(HashStep::Done(KvHash { hash, compact_revision: self.compacted, hash_revision: self.at }))
    }

    fn add_row(&mut self, row_key: &[u8], bytes: &[u8]) -> Result<(), ReadError> {
        let row = VersionRow::decode(row_key, bytes)?;
        if row.meta.mod_rev.main > self.at {
            return Ok(());
        }
        let encoded_key = encoded_key(row_key);
        if encoded_key.is_empty() {
            return Err(corrupt_row(Column::Versions, row_key).into());
        }
        let mut buffer = self.hash_pending(Some((encoded_key, row.meta.mod_rev.main)));
        buffer.clear();
        buffer.extend_from_slice(row_key);
        buffer.extend_from_slice(&bytes[..VersionRow::BASIC_BYTES]);
        self.pending = Some(PendingRow { row, bytes: buffer });
        Ok(())
    }

    /// Hashes the pending row, if it is in the scope. `next` has the key and the revision of the row after it. Returns
    /// its buffer.
    fn hash_pending(&mut self, next: Option<(&[u8], Revision)>) -> Vec<u8> {
        let Some(row) = self.pending.take() else { return Vec::new() };
        let replaced_at = next.filter(|(key, _)| *key == encoded_key(row.row_key())).map(|(_, revision)| revision);
        let is_skipped = match self.scope {
            HashScope::History => is_compacted(&row.row, replaced_at, self.compacted),
            HashScope::Keys => replaced_at.is_some() || row.row.kind == EventKind::Delete,
        };
        if !is_skipped {
            self.hasher.update(&row.bytes);
        }
        row.bytes
    }
}

impl PendingRow {
    fn row_key(&self) -> &[u8] {
        &self.bytes[..self.bytes.len() - VersionRow::BASIC_BYTES]
    }
}

fn encoded_key(row_key: &[u8]) -> &[u8] {
    &row_key[..row_key.len() - EventRevision::BYTES]
}

/// Whether a compaction removes this row. `replaced_at` is the revision of the key's next event.
pub(super) fn is_compacted(row: &VersionRow, replaced_at: Option<Revision>, compacted: Revision) -> bool {
    let is_replaced = replaced_at.is_some_and(|next| next <= compacted);
    row.meta.mod_rev.main < compacted && (is_replaced || row.kind == EventKind::Delete)
}

/// Whether GC has deleted a row since an earlier view. Its successor may be gone too, and cannot show it.
pub(super) fn is_collected(
    view: &dyn View,
    row_key: &[u8],
    row: &VersionRow,
    compacted: Revision,
) -> Result<bool, ReadError> {
    Ok(row.meta.mod_rev.main < compacted && view.get(Column::Versions, row_key)?.is_none())
}

/// A whole pass at once, for tests and small stores.
pub fn hash_kv(view: &dyn View, at: Revision) -> Result<KvHash, ReadError> {
    let mut pass = HashPass::begin(view, at)?;
    loop {
        if let HashStep::Done(hash) = pass.step(view, usize::MAX)? {
            return Ok(hash);
        }
    }
}

//! Reads what is left of a damaged history, and builds a whole one from such parts.
//!
//! Versions lists the events of a [`HistoryPoint`], and that list is equal on all members. So each range of it, and
//! each event, can come from another member. History alone would not do: GC deletes a put together with the later
//! deletion, and a put from a member without GC would bring a deleted key back.

use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::env::mutant_active;

use super::chunk_hash::HistoryPoint;
use super::hash::is_compacted;
use crate::mvcc::error::ReadError;
use crate::mvcc::gc::gc_goal;
use crate::mvcc::revision_bounds::revision;
use crate::mvcc::rows::{EventKind, EventRevision, KeyMeta, VersionRow, decode_key};
use crate::mvcc::value::decode_verified;
use crate::storage::{Batch, Column, EngineError, Scan, View, try_scan};

/// Size of the keys at which a page ends.
const PAGE_BYTES_MAX: usize = 1024 * 1024;

/// A row of Versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Version {
    pub key: Bytes,
    pub row_key: Bytes,
    pub encoded: Bytes,
    row: VersionRow,
}

impl Version {
    pub fn decode(row_key: Bytes, encoded: Bytes) -> Result<Self, EngineError> {
        Ok(Self { key: decode_key(&row_key)?, row: VersionRow::decode(&row_key, &encoded)?, row_key, encoded })
    }

    pub fn rev(&self) -> EventRevision {
        self.row.meta.mod_rev
    }

    /// Adds this version and its row of History. Adds nothing and returns `false` unless `event` verifies.
    pub fn restore(&self, event: Bytes, batch: &mut Batch) -> bool {
        let is_valid = decode_verified(self.rev(), &event)
            .is_ok_and(|event| VersionRow::of(&event) == self.row && event.key == self.key);
        let is_valid = is_valid || mutant_active!(MergeUnverified);
        if is_valid {
            batch.put(Column::Versions, self.row_key.clone(), self.encoded.clone());
            batch.put(Column::History, self.rev().encode().to_vec(), event);
        }
        is_valid
    }

    /// For the newest version of a key: adds and returns its row of Current, unless it is a deletion.
    pub fn restore_current(&self, batch: &mut Batch) -> Option<KeyMeta> {
        (self.row.kind == EventKind::Put).then(|| {
            batch.put(Column::Current, self.key.clone(), self.row.meta.encode());
            self.row.meta
        })
    }
}

/// All versions of a [`HistoryPoint`] between two positions in Versions.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VersionPage {
    pub versions: Vec<Version>,
    /// Where the next page starts; `None` at the end of the column.
    pub end: Option<Bytes>,
}

impl VersionPage {
    /// Reads from `start` up to the first damaged row. Fails if that is at `start`, or if the view is older than `at`,
    /// or GC has deleted some of its rows.
    pub fn read(view: &dyn View, at: HistoryPoint, start: &Bytes, rows_max: usize) -> Result<Self, ReadError> {
        let (newest, collected) = (revision(view)?, gc_goal(view)?);
        if newest < at.revision {
            return Err(ReadError::FutureRevision { requested: at.revision, newest });
        }
        if collected > at.compacted {
            return Err(ReadError::Compacted { requested: at.compacted, compacted: collected });
        }
        let is_kept = |version: &Version, successor: Option<&Version>| {
            let replaced_at = successor.filter(|next| next.key == version.key).map(|next| next.rev().main);
            version.rev().main <= at.revision && !is_compacted(&version.row, replaced_at, at.compacted)
        };
        // The last row read belongs to the next page, because its successor decides whether it is kept.
        let (mut versions, mut last) = (Vec::new(), None::<Version>);
        let (mut rows, mut bytes, mut is_full) = (0, 0, false);
        let scan = Scan { from: start, to: None, backwards: false };
        let scanned = try_scan(view, Column::Versions, scan, &mut |row_key, encoded| {
            let next = Version::decode(Bytes::copy_from_slice(row_key), Bytes::copy_from_slice(encoded))?;
            if let Some(previous) = last.replace(next) {
                (rows, bytes) = (rows + 1, bytes + previous.row_key.len());
                is_full = rows >= rows_max || bytes >= PAGE_BYTES_MAX;
                versions.extend(is_kept(&previous, last.as_ref()).then_some(previous));
            }
            Ok::<_, EngineError>(if is_full { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        });
        match scanned {
            Ok(()) if !is_full => versions.extend(last.take().filter(|last| is_kept(last, None))),
            Err(error) if last.as_ref().is_none_or(|last| last.row_key == *start) => return Err(error.into()),
            Ok(()) | Err(_) => {}
        }
        Ok(Self { versions, end: last.map(|last| last.row_key) })
    }

    /// The shorter of two pages with the same start, which both confirm. `None` if they differ in its range.
    pub fn intersect(self, other: Self) -> Option<Self> {
        let is_shorter = self.end.as_ref().is_some_and(|end| other.covers(end));
        let (shorter, longer) = if is_shorter { (self, other) } else { (other, self) };
        let common = longer.versions.iter().take_while(|version| shorter.covers(&version.row_key));
        common.eq(&shorter.versions).then_some(shorter)
    }

    fn covers(&self, position: &Bytes) -> bool {
        self.end.as_ref().is_none_or(|end| position < end)
    }
}

//! Reads values and verifies their checksums. All reads of values go through this file.

use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::types::{KeyRange, RangeEnd, Revision, value_checksum};
use holdfast_proto::mvccpb;

use super::error::ReadError;
use super::event::Event;
use super::read::scan::{AsOf, scan_keys};
use super::revision_bounds::RevisionBounds;
use super::rows::{EventKind, EventRevision, HistoryRow, KeyMeta, corrupt_row};
use crate::storage::{Column, View};

/// A client's read can pause or stop only between two batches of values. So a batch has about this size, if its rows
/// are like those of the last one.
const BATCH_BYTES: usize = 256 * 1024;
const BATCH_ROWS_MAX: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VerifiedValue {
    pub value: Bytes,
    pub checksum: u32,
}

/// A key of a range response.
pub(super) struct MatchingKey {
    pub key: Bytes,
    pub meta: KeyMeta,
    /// Set if it was read already, as for sorting by value.
    pub value: Option<Bytes>,
}

/// The version must exist.
pub fn read_value(view: &dyn View, key: &[u8], meta: &KeyMeta) -> Result<VerifiedValue, ReadError> {
    verify_value(key, meta.mod_rev, view.get(Column::History, &meta.mod_rev.encode())?)
}

/// Sets the missing values. Reads them in the order of the files, so that each block is read once.
pub(super) fn read_values(view: &dyn View, keys: &mut [MatchingKey]) -> Result<(), ReadError> {
    let missing = keys.iter_mut().filter(|key| key.value.is_none());
    let mut by_revision: Vec<_> = missing.map(|key| (key.meta.mod_rev, key)).collect();
    by_revision.sort_unstable_by_key(|(rev, _)| *rev);
    let (mut rest, mut batch_rows) = (by_revision.as_mut_slice(), 1);
    while !rest.is_empty() {
        let batch;
        (batch, rest) = rest.split_at_mut(batch_rows.min(rest.len()));
        let row_keys: Vec<_> = batch.iter().map(|(rev, _)| rev.encode()).collect();
        let rows = view.multi_get(Column::History, &row_keys.iter().map(|key| &key[..]).collect::<Vec<_>>())?;
        let largest_bytes = rows.iter().flatten().map(Bytes::len).fold(1, usize::max);
        batch_rows = (BATCH_BYTES / largest_bytes).clamp(1, BATCH_ROWS_MAX.min(2 * batch_rows));
        for ((rev, key), row) in batch.iter_mut().zip(rows) {
            key.value = Some(verify_value(&key.key, *rev, row)?.value);
        }
    }
    Ok(())
}

fn verify_value(key: &[u8], rev: EventRevision, row: Option<Bytes>) -> Result<VerifiedValue, ReadError> {
    let encoded = row.ok_or_else(|| corrupt_row(Column::History, &rev.encode()))?;
    let row = decode_verified(rev, &encoded)?;
    if row.key != key || row.kind != EventKind::Put {
        return Err(ReadError::ChecksumMismatch { key: Bytes::copy_from_slice(key), rev });
    }
    let (_, value) = row.key_and_value_in(&encoded);
    Ok(VerifiedValue { value, checksum: row.checksum })
}

/// `None` if the event at `rev` is not a put, or was deleted by GC.
///
/// Members may differ in compacted versions. To answer clients, use [`prev_kv`].
pub fn value_at(view: &dyn View, rev: EventRevision) -> Result<Option<mvccpb::KeyValue>, ReadError> {
    let Some(encoded) = view.get(Column::History, &rev.encode())? else { return Ok(None) };
    let row = decode_verified(rev, &encoded)?;
    if row.kind == EventKind::Delete {
        return Ok(None);
    }
    let (key, value) = row.key_and_value_in(&encoded);
    Ok(Some(row.meta.to_key_value(key, value)))
}

/// The key before the revision of `event`. `None` if it did not exist or is compacted.
///
/// If a revision changes a key twice, the event's `prev` may be of the same revision.
pub fn prev_kv(view: &dyn View, bounds: &RevisionBounds, event: &Event) -> Result<Option<mvccpb::KeyValue>, ReadError> {
    match event.prev {
        Some(prev) if event.rev.main > bounds.oldest() => {
            if prev.main < event.rev.main {
                value_at(view, prev)
            } else {
                kv_before(view, event)
            }
        }
        _ => Ok(None),
    }
}

fn kv_before(view: &dyn View, event: &Event) -> Result<Option<mvccpb::KeyValue>, ReadError> {
    let key = KeyRange { start: event.key.clone(), end: RangeEnd::Single };
    let mut found = None;
    scan_keys(view, &key, AsOf::Revision(Revision(event.rev.main.0 - 1)), &mut |_, meta| {
        found = Some(meta.mod_rev);
        Ok::<_, ReadError>(ControlFlow::Break(()))
    })?;
    found.map_or(Ok(None), |rev| value_at(view, rev))
}

pub(super) fn decode_verified(rev: EventRevision, encoded: &Bytes) -> Result<HistoryRow<'_>, ReadError> {
    let row = HistoryRow::decode(&rev.encode(), encoded)?;
    if value_checksum(row.key, row.value) != row.checksum {
        return Err(ReadError::ChecksumMismatch { key: Bytes::copy_from_slice(row.key), rev });
    }
    Ok(row)
}

//! Reads events by key, with their authors and sizes. Includes compacted events that GC has yet to delete.

use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use holdfast_base::types::KeyRange;
use holdfast_proto::v1::KeyVersion;

use super::author;
use super::error::ReadError;
use super::rows::{
    EventKind, EventRevision, HistoryRow, VersionRow, corrupt_row, decode_key_into, encode_key, version_key,
};
use super::value::decode_verified;
use crate::storage::{Column, Scan, View, try_scan};

/// Gets a key and one of its events. Breaks to stop the scan.
pub type VisitVersion<'f> = dyn FnMut(&[u8], VersionRow) -> Result<ControlFlow<()>, ReadError> + 'f;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    OldestFirst,
    NewestFirst,
}

/// Visits the events of a range by key, and those of one key oldest first.
pub fn scan(view: &dyn View, keys: &KeyRange, visit: &mut VisitVersion<'_>) -> Result<(), ReadError> {
    let (from, to) = (encode_key(&keys.start), keys.excluded_end().map(|end| encode_key(&end)));
    let mut key = Vec::new();
    try_scan(view, Column::Versions, Scan { from: &from, to: to.as_deref(), backwards: false }, &mut |row_key, row| {
        decode_key_into(row_key, &mut key)?;
        visit(&key, VersionRow::decode(row_key, row)?)
    })
}

/// Visits some events of one key.
pub fn scan_key(
    view: &dyn View,
    key: &[u8],
    revs: Range<EventRevision>,
    order: Order,
    visit: &mut VisitVersion<'_>,
) -> Result<(), ReadError> {
    let (from, to) = (version_key(key, revs.start), version_key(key, revs.end.max(revs.start)));
    let scan = Scan { from: &from, to: Some(&to), backwards: order == Order::NewestFirst };
    try_scan(view, Column::Versions, scan, &mut |row_key, row| visit(key, VersionRow::decode(row_key, row)?))
}

/// The event must exist. Verifies its checksum.
pub fn read(view: &dyn View, rev: EventRevision) -> Result<KeyVersion, ReadError> {
    let encoded = history_row(view, rev)?;
    let row = decode_verified(rev, &encoded)?;
    // Copies, so that a key without its value does not keep the row in memory.
    let kv = row.meta.to_key_value(Bytes::copy_from_slice(row.key), Bytes::copy_from_slice(row.value));
    Ok(KeyVersion {
        kv: Some(kv),
        is_deletion: row.kind == EventKind::Delete,
        value_bytes: row.value.len() as u64,
        author: row.author.and_then(author::decode),
    })
}

/// The author of an event as it is stored.
pub fn encoded_author(view: &dyn View, rev: EventRevision) -> Result<Option<Bytes>, ReadError> {
    Ok(HistoryRow::decode(&rev.encode(), &history_row(view, rev)?)?.author.map(Bytes::copy_from_slice))
}

/// Reads the value only if it was written below [`holdfast_base::types::FeatureLevel::AUTHORS`].
pub fn value_bytes(view: &dyn View, row: &VersionRow) -> Result<u64, ReadError> {
    let rev = row.meta.mod_rev;
    match (row.value_bytes, row.kind) {
        (Some(bytes), _) => Ok(bytes.into()),
        (None, EventKind::Delete) => Ok(0),
        (None, EventKind::Put) => Ok(HistoryRow::decode(&rev.encode(), &history_row(view, rev)?)?.value.len() as u64),
    }
}

fn history_row(view: &dyn View, rev: EventRevision) -> Result<Bytes, ReadError> {
    Ok(view.get(Column::History, &rev.encode())?.ok_or_else(|| corrupt_row(Column::History, &rev.encode()))?)
}

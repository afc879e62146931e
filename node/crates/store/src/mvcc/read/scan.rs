//! Scans keys at a revision, without values.

use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::rt;
use holdfast_base::types::{KeyRange, RangeEnd, Revision};

use super::past::scan_keys_at;
use crate::mvcc::rows::{EventRevision, KeyMeta};
use crate::storage::{Column, EngineError, Scan, View, try_scan};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AsOf {
    Newest,
    /// Neither compacted nor in the future.
    Revision(Revision),
    /// Inside a revision. GC has kept the rows of the one before it.
    Before(EventRevision),
}

/// Breaks to stop the scan.
pub type VisitKey<'f, E> = dyn FnMut(&[u8], KeyMeta) -> Result<ControlFlow<()>, E> + 'f;

pub fn key_meta(view: &dyn View, key: &[u8]) -> Result<Option<KeyMeta>, EngineError> {
    view.get(Column::Current, key)?.map(|row| KeyMeta::decode(key, &row)).transpose()
}

/// Visits the live keys in order, until `visit` breaks.
pub fn scan_keys<E: From<EngineError>>(
    view: &dyn View,
    keys: &KeyRange,
    at: AsOf,
    visit: &mut VisitKey<'_, E>,
) -> Result<(), E> {
    if keys.is_empty() {
        return Ok(());
    }
    match at {
        AsOf::Newest => scan_current(view, keys, visit),
        AsOf::Revision(revision) => scan_keys_at(view, keys, EventRevision::start_of(revision.next()), visit),
        AsOf::Before(event) => scan_keys_at(view, keys, event, visit),
    }
}

pub(super) fn scan_current<E: From<EngineError>>(
    view: &dyn View,
    keys: &KeyRange,
    visit: &mut VisitKey<'_, E>,
) -> Result<(), E> {
    if keys.end == RangeEnd::Single {
        if let Some(meta) = key_meta(view, &keys.start)? {
            let _ = visit(&keys.start, meta)?;
        }
        return Ok(());
    }
    let to = match &keys.end {
        RangeEnd::Before(end) => Some(end.as_ref()),
        RangeEnd::Single | RangeEnd::Unbounded => None,
    };
    let mut visited = 0;
    try_scan(view, Column::Current, Scan { from: &keys.start, to, backwards: false }, &mut |key, row| {
        visited += 1;
        rt::wait_for_injected_scan(visited);
        visit(key, KeyMeta::decode(key, row)?)
    })
}

pub fn list_keys(view: &dyn View, keys: &KeyRange) -> Result<Vec<(Bytes, KeyMeta)>, EngineError> {
    let mut found = Vec::new();
    scan_keys(view, keys, AsOf::Newest, &mut |key, meta| {
        found.push((Bytes::copy_from_slice(key), meta));
        Ok::<_, EngineError>(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

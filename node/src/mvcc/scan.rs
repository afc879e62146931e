//! Scans keys at a revision, without values.

use std::ops::ControlFlow;

use bytes::Bytes;

use super::past::scan_keys_at;
use super::rows::{EventRevision, KeyMeta};
use crate::rt;
use crate::storage::{Column, EngineError, Scan, ScanStep, View};
use crate::types::{KeyRange, RangeEnd, Revision};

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

pub(super) type VisitRow<'f, E> = dyn FnMut(&[u8], &[u8]) -> Result<ControlFlow<()>, E> + 'f;

/// Controls where the scan continues.
pub(super) type SeekRow<'f, E> = dyn FnMut(&[u8], &[u8]) -> Result<ScanStep, E> + 'f;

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

/// A scan with a fallible visitor.
pub(super) fn try_scan<E: From<EngineError>>(
    view: &dyn View,
    column: Column,
    scan: Scan<'_>,
    visit: &mut VisitRow<'_, E>,
) -> Result<(), E> {
    try_seek_scan(view, column, scan, &mut |key, value| {
        Ok(if visit(key, value)?.is_break() { ScanStep::Stop } else { ScanStep::Next })
    })
}

pub(super) fn try_seek_scan<E: From<EngineError>>(
    view: &dyn View,
    column: Column,
    scan: Scan<'_>,
    visit: &mut SeekRow<'_, E>,
) -> Result<(), E> {
    let mut failed = None;
    view.seek_scan(column, scan, &mut |key, value| {
        visit(key, value).unwrap_or_else(|error| {
            failed = Some(error);
            ScanStep::Stop
        })
    })?;
    failed.map_or(Ok(()), Err)
}

pub fn list_keys(view: &dyn View, keys: &KeyRange) -> Result<Vec<(Bytes, KeyMeta)>, EngineError> {
    let mut found = Vec::new();
    scan_keys(view, keys, AsOf::Newest, &mut |key, meta| {
        found.push((Bytes::copy_from_slice(key), meta));
        Ok::<_, EngineError>(ControlFlow::Continue(()))
    })?;
    Ok(found)
}

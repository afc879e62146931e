//! Scans the keys of a range at an older point R of history: after a revision, or between two of its events.
//!
//! The cost depends on the range and the changes since R, not on the length of history:
//!
//! ```text
//!   one key          one seek in Versions, to its newest event at or before R
//!   first keys       Versions, key by key; a key with many versions costs two seeks
//!   remaining keys   Current, with the events after R reverted, if there are few of them
//!                    otherwise Versions again
//! ```

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::types::{KeyRange, RangeEnd};

use super::scan::{VisitKey, scan_current};
use crate::mvcc::rows::{
    EventKind, EventRevision, HistoryRow, KeyMeta, VersionRow, corrupt_row, decode_key, encode_key, version_key,
};
use crate::storage::{Column, EngineError, Scan, ScanStep, View, try_scan, try_seek_scan};

/// When to switch strategies. The result does not depend on it.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PastScanLimits {
    /// Rows of one key to read before seeking, which costs about as much.
    pub rows_before_seek: usize,
    /// Keys to read before checking for few changes.
    pub keys_before_check: usize,
    /// Maximum events to revert, and their encoded size.
    pub reverted_events_max: usize,
    pub reverted_bytes_max: usize,
}

impl PastScanLimits {
    const DEFAULT: Self = Self {
        rows_before_seek: 16,
        keys_before_check: 256,
        reverted_events_max: 4096,
        reverted_bytes_max: 1024 * 1024,
    };
}

/// Changed keys with their version at R, `None` if they did not exist.
type Changed = BTreeMap<Bytes, Option<EventRevision>>;

/// Visits the keys that existed before this event, in order, until `visit` breaks.
pub(super) fn scan_keys_at<E: From<EngineError>>(
    view: &dyn View,
    keys: &KeyRange,
    before: EventRevision,
    visit: &mut VisitKey<'_, E>,
) -> Result<(), E> {
    scan_keys_at_with(PastScanLimits::DEFAULT, view, keys, before, visit)
}

pub(crate) fn scan_keys_at_with<E: From<EngineError>>(
    thresholds: PastScanLimits,
    view: &dyn View,
    keys: &KeyRange,
    before: EventRevision,
    visit: &mut VisitKey<'_, E>,
) -> Result<(), E> {
    if keys.end == RangeEnd::Single {
        if let Some(meta) = newest_at(view, &encode_key(&keys.start), before)?.and_then(live_meta) {
            let _ = visit(&keys.start, meta)?;
        }
        return Ok(());
    }
    let Some(rest) = scan_versions(&thresholds, view, keys, before, visit)? else { return Ok(()) };
    match changed_after(&thresholds, view, &rest, before)? {
        Some(changed) => scan_reverting(view, &rest, changed, visit),
        None => {
            let to_the_end = PastScanLimits { keys_before_check: usize::MAX, ..thresholds };
            scan_versions(&to_the_end, view, &rest, before, visit).map(drop)
        }
    }
}

fn live_meta(row: VersionRow) -> Option<KeyMeta> {
    (row.kind == EventKind::Put).then_some(row.meta)
}

/// The newest event of a key that precedes `before`.
fn newest_at(view: &dyn View, escaped: &[u8], before: EventRevision) -> Result<Option<VersionRow>, EngineError> {
    let behind = [escaped, &before.encode()].concat();
    let mut newest = None;
    let scan = Scan { from: escaped, to: Some(&behind), backwards: true };
    try_scan::<EngineError>(view, Column::Versions, scan, &mut |row_key, row| {
        newest = Some(VersionRow::decode(row_key, row)?);
        Ok(ControlFlow::Break(()))
    })?;
    Ok(newest)
}

/// Scans Versions, oldest rows of a key first. Returns the rest of the range after `keys_before_check` keys.
fn scan_versions<E: From<EngineError>>(
    thresholds: &PastScanLimits,
    view: &dyn View,
    keys: &KeyRange,
    before: EventRevision,
    visit: &mut VisitKey<'_, E>,
) -> Result<Option<KeyRange>, E> {
    let (from, to) = (encode_key(&keys.start), encoded_end(&keys.end));
    let scan = Scan { from: &from, to: to.as_deref(), backwards: false };
    let (mut key, mut keys_seen, mut rest) = (ScannedKey::default(), 0, None);
    try_seek_scan::<E>(view, Column::Versions, scan, &mut |row_key, row| {
        let escaped = row_key.len().checked_sub(EventRevision::BYTES).map(|end| &row_key[..end]);
        let escaped = escaped.ok_or_else(|| corrupt_row(Column::Versions, row_key))?;
        if escaped != key.encoded {
            if key.visit(visit)?.is_break() {
                return Ok(ScanStep::Stop);
            }
            if keys_seen == thresholds.keys_before_check {
                rest = Some(KeyRange { start: decode_key(escaped)?, end: keys.end.clone() });
                return Ok(ScanStep::Stop);
            }
            keys_seen += 1;
            key = ScannedKey { encoded: escaped.to_owned(), ..ScannedKey::default() };
        }
        key.rows += 1;
        let row = VersionRow::decode(row_key, row)?;
        let is_after = row.meta.mod_rev >= before;
        if !is_after {
            key.newest = Some(row);
        }
        if key.rows < thresholds.rows_before_seek {
            return Ok(ScanStep::Next);
        }
        if !is_after {
            key.newest = newest_at(view, escaped, before)?;
        }
        Ok(ScanStep::Seek(versions_end(escaped)))
    })?;
    let _ = key.visit(visit)?;
    Ok(rest)
}

#[derive(Default)]
struct ScannedKey {
    encoded: Vec<u8>,
    rows: usize,
    /// At or before R.
    newest: Option<VersionRow>,
}

impl ScannedKey {
    /// Clears the key, so that it is not visited again after the scan.
    fn visit<E: From<EngineError>>(&mut self, visit: &mut VisitKey<'_, E>) -> Result<ControlFlow<()>, E> {
        match self.newest.take().and_then(live_meta) {
            Some(meta) => visit(&decode_key(&self.encoded)?, meta),
            None => Ok(ControlFlow::Continue(())),
        }
    }
}

fn encoded_end(end: &RangeEnd) -> Option<Vec<u8>> {
    match end {
        RangeEnd::Before(end) => Some(encode_key(end)),
        RangeEnd::Single | RangeEnd::Unbounded => None,
    }
}

/// Between the rows of this key and the next.
fn versions_end(escaped: &[u8]) -> Vec<u8> {
    let mut behind = escaped.to_owned();
    *behind.last_mut().expect("an escaped key has an end mark") += 1;
    behind
}

/// `None` if too many events would have to be read.
fn changed_after(
    thresholds: &PastScanLimits,
    view: &dyn View,
    keys: &KeyRange,
    before: EventRevision,
) -> Result<Option<Changed>, EngineError> {
    let (mut changed, mut events, mut bytes) = (Changed::new(), 0, 0);
    let first = before.encode();
    let scan = Scan { from: &first, to: None, backwards: false };
    let mut is_too_much = false;
    try_scan::<EngineError>(view, Column::History, scan, &mut |rev_key, row| {
        (events, bytes) = (events + 1, bytes + row.len());
        if events > thresholds.reverted_events_max || bytes > thresholds.reverted_bytes_max {
            is_too_much = true;
            return Ok(ControlFlow::Break(()));
        }
        let row = HistoryRow::decode(rev_key, row)?;
        // The first event after R replaced the version to restore.
        if keys.contains(row.key) && !changed.contains_key(row.key) {
            changed.insert(Bytes::copy_from_slice(row.key), row.prev);
        }
        Ok(ControlFlow::Continue(()))
    })?;
    Ok((!is_too_much).then_some(changed))
}

/// Scans the live keys of the range, with these changes reverted.
fn scan_reverting<E: From<EngineError>>(
    view: &dyn View,
    keys: &KeyRange,
    changed: Changed,
    visit: &mut VisitKey<'_, E>,
) -> Result<(), E> {
    let mut changed = changed.into_iter().peekable();
    let mut flow = ControlFlow::Continue(());
    scan_current::<E>(view, keys, &mut |key, meta| {
        let mut is_changed = false;
        while let Some((old_key, replaced)) = changed.next_if(|(old_key, _)| old_key.as_ref() <= key) {
            is_changed = old_key == key;
            flow = visit_replaced(view, &old_key, replaced, visit)?;
            if flow.is_break() {
                return Ok(flow);
            }
        }
        if !is_changed {
            flow = visit(key, meta)?;
        }
        Ok(flow)
    })?;
    // Deleted since, after the last live key.
    for (old_key, replaced) in changed {
        if flow.is_break() {
            break;
        }
        flow = visit_replaced(view, &old_key, replaced, visit)?;
    }
    Ok(())
}

fn visit_replaced<E: From<EngineError>>(
    view: &dyn View,
    key: &[u8],
    replaced: Option<EventRevision>,
    visit: &mut VisitKey<'_, E>,
) -> Result<ControlFlow<()>, E> {
    let Some(rev) = replaced else { return Ok(ControlFlow::Continue(())) };
    let row_key = version_key(key, rev);
    let row = view.get(Column::Versions, &row_key)?.ok_or_else(|| corrupt_row(Column::Versions, &row_key))?;
    visit(key, VersionRow::decode(&row_key, &row)?.meta)
}

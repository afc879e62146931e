//! Range requests.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::{Buf as _, Bytes};
use holdfast_base::types::{KeyRange, Revision, key_after};
use holdfast_proto::etcdserverpb::range_request::SortTarget;
use holdfast_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use holdfast_proto::mvccpb;

use super::counts::{RangeCounts, count_by_scan};
use super::scan::{AsOf, scan_keys};
use super::select::{KeySelector, SelectedKeys};
use crate::mvcc::error::ReadError;
use crate::mvcc::revision_bounds::RevisionBounds;
use crate::mvcc::rows::KeyMeta;
use crate::mvcc::value::{MatchingKey, read_value, read_values};
use crate::storage::{EngineError, View};

/// Fewer values are read one by one, which needs no allocations and uses the cache of rows.
const BATCHED_VALUES_MIN: usize = 16;
/// If the keys of a range have more bytes than this and its response, they are selected before any is copied.
const COPIED_KEY_BYTES_MAX: usize = if cfg!(test) { 64 } else { 4 * 1024 * 1024 };

/// Sets only the revision in the header. Reads values only for the returned keys, and only if requested.
pub fn range(view: &dyn View, request: &RangeRequest) -> Result<RangeResponse, ReadError> {
    range_counted_by(view, request, |rest, at| count_by_scan(view, rest, at))
}

/// The same response, without a visit to the keys that it only counts. `view` must show committed revisions only.
pub fn range_with(view: &dyn View, counts: &RangeCounts, request: &RangeRequest) -> Result<RangeResponse, ReadError> {
    range_counted_by(view, request, |rest, at| counts.count(view, rest, at))
}

#[derive(Clone, Copy, Debug)]
pub struct RangeLimits {
    /// Of the returned keys and values.
    pub bytes_max: usize,
    /// Of the keys in the range.
    pub keys_max: i64,
}

/// For transactions in apply: reads at `at`, and sets no header. `None` beyond the limits. Keeps little more than they
/// allow.
pub fn range_up_to(
    view: &dyn View,
    at: AsOf,
    request: &RangeRequest,
    RangeLimits { bytes_max, keys_max }: RangeLimits,
) -> Result<Option<RangeResponse>, ReadError> {
    // Every key has a byte, so a response that this limit changes is too large anyway.
    let limit = match i64::try_from(bytes_max) {
        Ok(most) if !(1..=most).contains(&request.limit) => most + 1,
        Ok(_) | Err(_) => request.limit,
    };
    let request = RangeRequest { limit, ..request.clone() };
    let scan = RangeScan { view, at, request: &request, keys_max: keys_max.saturating_add(1) };
    let Some(selected) = scan.select_up_to(bytes_max)?.filter(|selected| selected.count as i64 <= keys_max) else {
        return Ok(None);
    };
    let (mut kvs, mut bytes) = (Vec::with_capacity(selected.keys.len()), 0);
    for candidate in selected.keys {
        let kv = answer(view, &request, candidate)?;
        bytes += kv.key.len() + kv.value.len();
        if bytes > bytes_max {
            return Ok(None);
        }
        kvs.push(kv);
    }
    Ok(Some(RangeResponse { header: None, kvs, more: selected.more, count: selected.count as i64 }))
}

/// Stops at the last key that the response needs. `count` returns the number of keys in the rest of the range.
pub(super) fn range_counted_by(
    view: &dyn View,
    request: &RangeRequest,
    count: impl FnOnce(&KeyRange, AsOf) -> Result<i64, EngineError>,
) -> Result<RangeResponse, ReadError> {
    let bounds = RevisionBounds::load(view)?;
    let at = bounds.resolve(Revision(request.revision))?;
    let header = Some(ResponseHeader { revision: bounds.revision.0, ..Default::default() });
    Ok(RangeResponse { header, ..read_at(view, at, request, count)? })
}

/// For transactions outside of apply: reads at `at`, and sets no header. `view` must show committed revisions only.
pub fn range_at(
    view: &dyn View,
    at: AsOf,
    request: &RangeRequest,
    counts: &RangeCounts,
) -> Result<RangeResponse, ReadError> {
    read_at(view, at, request, |rest, at| counts.count(view, rest, at))
}

fn read_at(
    view: &dyn View,
    at: AsOf,
    request: &RangeRequest,
    count: impl FnOnce(&KeyRange, AsOf) -> Result<i64, EngineError>,
) -> Result<RangeResponse, ReadError> {
    let (mut selector, mut rest) = (KeySelector::new(request), None);
    let keys = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
    scan_keys::<ReadError>(view, &keys, at, &mut |key, meta| {
        selector.add(view, key, meta)?;
        rest = selector.is_complete().then(|| key_after(key));
        Ok(if rest.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    let mut selected = selector.finish();
    if let Some(start) = rest.filter(|_| !request.range_end.is_empty()) {
        selected.count += count(&KeyRange { start, ..keys }, at)? as usize;
    }
    if !request.keys_only && selected.keys.len() >= BATCHED_VALUES_MIN {
        read_values(view, &mut selected.keys)?;
    }
    let kvs = selected.keys.into_iter().map(|candidate| answer(view, request, candidate)).collect::<Result<_, _>>()?;
    Ok(RangeResponse { header: None, kvs, more: selected.more, count: selected.count as i64 })
}

/// How many of its first keys a range needs for all of its response but the count. `None` if it may need all.
pub fn keys_needed(request: &RangeRequest) -> Option<i64> {
    if request.count_only { Some(0) } else { KeySelector::new(request).is_page().then_some(request.limit) }
}

/// The first `keys_max` keys in the range of a request.
struct RangeScan<'a> {
    view: &'a dyn View,
    at: AsOf,
    request: &'a RangeRequest,
    keys_max: i64,
}

impl RangeScan<'_> {
    /// `visit` gets each key with its position, from 0, and returns whether to continue.
    fn visit(&self, mut visit: impl FnMut(i64, &[u8], KeyMeta) -> Result<bool, ReadError>) -> Result<(), ReadError> {
        let (keys, mut position) = (KeyRange::from_wire(self.request.key.clone(), self.request.range_end.clone()), 0);
        scan_keys(self.view, &keys, self.at, &mut |key, meta| {
            let wants_more = visit(position, key, meta)?;
            position += 1;
            Ok(if wants_more && position < self.keys_max { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
        })
    }

    fn select(&self) -> Result<SelectedKeys, ReadError> {
        let mut selector = KeySelector::new(self.request);
        self.visit(|_, key, meta| selector.add(self.view, key, meta).map(|()| true))?;
        Ok(selector.finish())
    }

    /// Selects the same keys with limited memory. May return `None` instead if they have more than `bytes_max`.
    fn select_up_to(&self, bytes_max: usize) -> Result<Option<SelectedKeys>, ReadError> {
        // That order holds all values anyway, so apply never reads such a range.
        if self.request.sort_target() == SortTarget::Value {
            return self.select().map(Some);
        }
        let mut selector = KeySelector::new(self.request);
        let mut bytes_left = Some(bytes_max.max(COPIED_KEY_BYTES_MAX));
        self.visit(|_, key, meta| {
            bytes_left = bytes_left.and_then(|left| left.checked_sub(key.len()));
            selector.add(self.view, key, meta).map(|()| bytes_left.is_some())
        })?;
        if bytes_left.is_some() { Ok(Some(selector.finish())) } else { self.select_by_position(bytes_max) }
    }

    /// Selects among the positions of the keys, which have the same order. A second scan copies the selected keys.
    fn select_by_position(&self, bytes_max: usize) -> Result<Option<SelectedKeys>, ReadError> {
        let (mut selector, mut lengths) = (KeySelector::new(self.request), Vec::new());
        self.visit(|position, key, meta| {
            lengths.push(key.len());
            selector.add(self.view, &position.to_be_bytes(), meta).map(|()| true)
        })?;
        let mut selected = selector.finish();
        let mut missing: BTreeMap<_, _> = selected.keys.iter_mut().map(|it| (it.key.get_i64(), &mut it.key)).collect();
        if missing.keys().map(|&position| lengths[position as usize]).sum::<usize>() > bytes_max {
            return Ok(None);
        }
        self.visit(|position, key, _| {
            if let Some(slot) = missing.remove(&position) {
                *slot = Bytes::copy_from_slice(key);
            }
            Ok(!missing.is_empty())
        })?;
        Ok(Some(selected))
    }
}

fn answer(view: &dyn View, request: &RangeRequest, candidate: MatchingKey) -> Result<mvccpb::KeyValue, ReadError> {
    let MatchingKey { key, meta, value } = candidate;
    let value = match value {
        _ if request.keys_only => Default::default(),
        Some(value) => value,
        None => read_value(view, &key, &meta)?.value,
    };
    Ok(meta.to_key_value(key, value))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mvcc::tests::fill;
    use crate::storage::empty_engine;

    /// Members of different versions must store the same responses.
    #[test]
    fn limit_applies_only_to_the_returned_keys_in_every_order() {
        let engine = empty_engine();
        fill(&*engine, (0..400).map(|n| (format!("{}{}", n * 7 % 300, "k".repeat(n % 3 * 50)), Some(""))));
        let view = engine.view();
        for (sort_target, sort_order) in (0..5).flat_map(|target| (0..3).map(move |order| (target, order))) {
            for (limit, min_mod_revision, revision) in [(0, 0, 0), (1, 0, 0), (7, 0, 350), (7, 200, 0), (0, 390, 0)] {
                let all = RangeRequest { key: "0".into(), range_end: "z".into(), revision, ..RangeRequest::default() };
                let request = RangeRequest { sort_target, sort_order, limit, min_mod_revision, ..all };
                let expected = RangeResponse { header: None, ..range(&*view, &request).unwrap() };
                let bytes: usize = expected.kvs.iter().map(|kv| kv.key.len()).sum();
                let at = RevisionBounds::load(&*view).unwrap().resolve(Revision(revision)).unwrap();
                let read = |bytes_max, keys_max| range_up_to(&*view, at, &request, RangeLimits { bytes_max, keys_max });
                let found = [read(bytes, 300), read(bytes - 1, 300), read(bytes, 299)].map(Result::unwrap);
                assert_eq!(found, [Some(expected), None, None], "{request:?}");

                let scan = RangeScan { view: &*view, at, request: &request, keys_max: i64::MAX };
                let are_keys_copied = scan.select_up_to(bytes - 1).unwrap().is_some();
                assert_eq!(are_keys_copied, request.sort_target() == SortTarget::Value, "{request:?}");
            }
        }
    }
}

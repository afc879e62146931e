//! Range requests.

use std::ops::ControlFlow;

use holdfast_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use holdfast_proto::mvccpb;

use super::error::ReadError;
use super::revision_bounds::RevisionBounds;
use super::scan::{AsOf, scan_keys};
use super::select::{KeySelector, SelectedKeys};
use super::value::{MatchingKey, read_value, read_values};
use crate::storage::View;
use crate::types::{KeyRange, Revision};

/// Fewer values are read one by one, which needs no allocations and uses the cache of rows.
const BATCHED_VALUES_MIN: usize = 16;

/// Sets only the revision in the header. Reads values only for the returned keys, and only if requested.
pub fn range(view: &dyn View, request: &RangeRequest) -> Result<RangeResponse, ReadError> {
    select(view, &RevisionBounds::load(view)?, request, i64::MAX)
}

#[derive(Clone, Copy, Debug)]
pub struct RangeLimits {
    /// Of the returned keys and values.
    pub bytes_max: usize,
    /// Of the keys in the range.
    pub keys_max: i64,
}

/// For transactions: reads at `at`, and sets no header. `None` beyond the limits. Reads little more than they allow.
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
    let selected = select_keys(view, at, &request, keys_max.saturating_add(1))?;
    if selected.count as i64 > keys_max {
        return Ok(None);
    }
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

/// The response if the range ended after `keys_max` keys.
pub(super) fn select(
    view: &dyn View,
    bounds: &RevisionBounds,
    request: &RangeRequest,
    keys_max: i64,
) -> Result<RangeResponse, ReadError> {
    let mut selected = select_keys(view, bounds.resolve(Revision(request.revision))?, request, keys_max)?;
    if !request.keys_only && selected.keys.len() >= BATCHED_VALUES_MIN {
        read_values(view, &mut selected.keys)?;
    }
    let kvs = selected.keys.into_iter().map(|candidate| answer(view, request, candidate)).collect::<Result<_, _>>()?;
    Ok(RangeResponse { header: header(bounds), kvs, more: selected.more, count: selected.count as i64 })
}

fn header(bounds: &RevisionBounds) -> Option<ResponseHeader> {
    Some(ResponseHeader { revision: bounds.revision.0, ..Default::default() })
}

fn select_keys(view: &dyn View, at: AsOf, request: &RangeRequest, keys_max: i64) -> Result<SelectedKeys, ReadError> {
    let keys = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
    let (mut selection, mut keys_left) = (KeySelector::new(request), keys_max);
    scan_keys(view, &keys, at, &mut |key, meta| {
        selection.add(view, key, meta)?;
        keys_left -= 1;
        Ok::<_, ReadError>(if keys_left > 0 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    Ok(selection.finish())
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

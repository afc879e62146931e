//! Range requests.

use std::ops::ControlFlow;

use holdfast_proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use holdfast_proto::mvccpb;

use super::error::ReadError;
use super::revision_bounds::RevisionBounds;
use super::scan::scan_keys;
use super::select::{KeySelector, MatchingKey};
use super::value::read_value;
use crate::storage::View;
use crate::types::{KeyRange, Revision};

/// Sets only the revision in the header.
pub fn range(view: &dyn View, request: &RangeRequest) -> Result<RangeResponse, ReadError> {
    range_within(view, &RevisionBounds::load(view)?, request)
}

/// For transactions, where `bounds` is newer than that of `view`.
///
/// Reads values only for the returned keys, and only if requested.
pub fn range_within(
    view: &dyn View,
    bounds: &RevisionBounds,
    request: &RangeRequest,
) -> Result<RangeResponse, ReadError> {
    select(view, bounds, request, i64::MAX)
}

/// The response if the range ended after `keys_max` keys.
pub(super) fn select(
    view: &dyn View,
    bounds: &RevisionBounds,
    request: &RangeRequest,
    keys_max: i64,
) -> Result<RangeResponse, ReadError> {
    let at = bounds.resolve(Revision(request.revision))?;
    let keys = KeyRange::from_wire(request.key.clone(), request.range_end.clone());
    let (mut selection, mut keys_left) = (KeySelector::new(request), keys_max);
    scan_keys(view, &keys, at, &mut |key, meta| {
        selection.add(view, key, meta)?;
        keys_left -= 1;
        Ok::<_, ReadError>(if keys_left > 0 { ControlFlow::Continue(()) } else { ControlFlow::Break(()) })
    })?;
    let selected = selection.finish();
    let kvs = selected.keys.into_iter().map(|candidate| answer(view, request, candidate));
    Ok(RangeResponse {
        header: Some(ResponseHeader { revision: bounds.revision.0, ..Default::default() }),
        kvs: kvs.collect::<Result<_, _>>()?,
        more: selected.more,
        count: selected.count as i64,
    })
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

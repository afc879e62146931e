//! Lists one level of keys.

use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::types::{KeyRange, Revision};
use holdfast_proto::v1::{ListEntry, ListRequest, ListResponse};

use super::{DEFAULT_DELIMITER, PageBudget, is_partial, readable_ranges};
use crate::auth::KeySet;
use crate::mvcc::{self, AsOf, RangeCounts, ReadError, RevisionBounds};
use crate::storage::View;

/// Skips the keys below each prefix, and takes their number from `counts`.
pub fn list(
    view: &dyn View,
    readable: &KeySet,
    counts: &RangeCounts,
    request: &ListRequest,
) -> Result<ListResponse, ReadError> {
    let bounds = RevisionBounds::load(view)?;
    let at = bounds.resolve(Revision(request.revision))?;
    let revision = if at == AsOf::Newest { bounds.revision.0 } else { request.revision };
    let mut page = ListResponse { revision, is_partial: is_partial(readable, &request.prefix), ..Default::default() };
    let (mut budget, mut next) = (PageBudget::new(request.limit), Some(request.start_key.clone()));
    while let Some(start) = next.take() {
        let ranges = readable_ranges(readable, &request.prefix, &start);
        let Some(prefix) = list_keys(view, &ranges, at, request, &mut budget, &mut page)? else { break };
        let below = KeyRange::of_prefix(prefix.clone());
        let mut keys = 0;
        for part in readable.parts_of(&below) {
            keys += counts.count(view, &part, at)?.unsigned_abs();
        }
        let entry = ListEntry { name: prefix, is_prefix: true, keys, version: None };
        budget.count_entry(&entry);
        page.entries.push(entry);
        next = below.excluded_end();
    }
    Ok(page)
}

/// Adds keys up to the first one that is on a lower level, and returns its prefix. `None` at the end of the page.
fn list_keys(
    view: &dyn View,
    ranges: &[KeyRange],
    at: AsOf,
    request: &ListRequest,
    budget: &mut PageBudget,
    page: &mut ListResponse,
) -> Result<Option<Bytes>, ReadError> {
    let (delimiter, level) = (request.delimiter.first().unwrap_or(&DEFAULT_DELIMITER), request.prefix.len());
    let mut prefix = None;
    for keys in ranges {
        mvcc::scan_keys(view, keys, at, &mut |key, meta| {
            if budget.is_used_up() {
                page.next_key = Bytes::copy_from_slice(key);
                return Ok(ControlFlow::Break(()));
            }
            if let Some(position) = key[level..].iter().position(|byte| byte == delimiter) {
                prefix = Some(Bytes::copy_from_slice(&key[..=level + position]));
                return Ok(ControlFlow::Break(()));
            }
            let version = Some(budget.read_without_value(view, meta.mod_rev)?);
            let entry = ListEntry { name: Bytes::copy_from_slice(key), is_prefix: false, keys: 1, version };
            budget.count_entry(&entry);
            page.entries.push(entry);
            Ok::<_, ReadError>(ControlFlow::Continue(()))
        })?;
        if prefix.is_some() || !page.next_key.is_empty() {
            break;
        }
    }
    Ok(prefix)
}

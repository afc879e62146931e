//! Reads the ranges of a transaction that apply has deferred.
//!
//! History orders the events inside a revision. So a later view still shows what each range would have seen in apply:
//! the revision before the transaction, and the writes of the operations before the range.

use std::sync::Arc;

use holdfast_base::types::Revision;
use holdfast_proto::etcdserverpb::response_op::Response;
use holdfast_proto::etcdserverpb::{RangeResponse, ResponseHeader, TxnResponse};
use holdfast_proto::log::{DeferredRange, DeferredTxn};

use super::read_budget::ReadBudget;
use crate::mvcc::{self, AsOf, EventRevision, RangeCounts, ReadError, RevisionBounds};
use crate::state::ReadTxnError;
use crate::storage::View;

/// The whole response. Fails if `view` lacks the transaction, or GC has deleted rows that it reads.
pub fn read_deferred(
    view: &dyn View,
    counts: Arc<RangeCounts>,
    txn: &DeferredTxn,
) -> Result<TxnResponse, ReadTxnError> {
    let reads = ReadBudget::outside_apply(counts);
    let read = |range| read_range(view, &reads, range)?.ok_or(ReadTxnError::TooLarge);
    let mut ranges = txn.ranges.iter().map(read).collect::<Result<_, _>>()?;
    let mut response = txn.response.clone().unwrap_or_default();
    replace_last_ranges(&mut response, &mut ranges);
    Ok(response)
}

fn read_range(view: &dyn View, reads: &ReadBudget, range: &DeferredRange) -> Result<Option<RangeResponse>, ReadError> {
    // A compaction that follows the transaction does not apply to it.
    let bounds = RevisionBounds { compacted: Some(mvcc::gc_goal(view)?), ..RevisionBounds::load(view)? };
    let request = range.request.clone().unwrap_or_default();
    let base = Revision(range.base_revision);
    let newest = if range.earlier_events == 0 { base } else { base.next() };
    bounds.resolve(newest)?;
    let at = if request.revision > 0 {
        bounds.resolve(Revision(request.revision))?
    } else {
        bounds.resolve(base)?;
        AsOf::Before(EventRevision { main: base.next(), sub: range.earlier_events })
    };
    let header = Some(ResponseHeader { revision: newest.0, ..Default::default() });
    let response = reads.read_range(view, at, &request)?;
    Ok(response.map(|response| RangeResponse { header, ..response }))
}

fn replace_last_ranges(txn: &mut TxnResponse, ranges: &mut Vec<RangeResponse>) {
    for response in txn.responses.iter_mut().rev().filter_map(|op| op.response.as_mut()) {
        match response {
            Response::ResponseRange(empty) => {
                let Some(range) = ranges.pop() else { return };
                *empty = range;
            }
            Response::ResponseTxn(inner) => replace_last_ranges(inner, ranges),
            Response::ResponsePut(_) | Response::ResponseDeleteRange(_) => {}
        }
    }
}

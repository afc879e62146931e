//! Validates requests without the state, with etcd's rules in etcd's order.
//!
//! `api/` rejects invalid requests before they are logged. Apply does not rely on it.

use std::collections::{BTreeMap, BTreeSet};

use holdfast_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};

/// Transactions inside one another, the outermost included. Each is two levels of messages, of which protobuf libraries
/// decode 100. The rest is for what wraps a request or its response: log entries, stored and forwarded outcomes.
pub const TXN_DEPTH_MAX: usize = 32;

/// `api/` maps each variant to etcd's code and text.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum InvalidRequest {
    #[error("key missing")]
    EmptyKey,
    #[error("empty operation in transaction")]
    EmptyOperation,
    #[error("more than one of value, ignore_value and add")]
    ValueProvided,
    #[error("more than one of lease, ignore_lease and ttl")]
    LeaseProvided,
    #[error("too many operations in transaction")]
    TooManyOperations,
    #[error("transaction nested too deeply")]
    TooDeep,
    #[error("duplicate key in transaction")]
    DuplicateKey,
    #[error("unknown sort order or target")]
    InvalidSortOption,
    #[error("range stream cannot be sorted")]
    StreamSorted,
    #[error("range stream cannot be filtered")]
    StreamFiltered,
    #[error("TTL too large")]
    TtlTooLarge,
    #[error("TTL is negative")]
    NegativeTtl,
}

pub fn range(request: &RangeRequest) -> Result<(), InvalidRequest> {
    require_key(&request.key)?;
    let is_known = SortOrder::try_from(request.sort_order).is_ok() && SortTarget::try_from(request.sort_target).is_ok();
    if is_known { Ok(()) } else { Err(InvalidRequest::InvalidSortOption) }
}

/// Streamed ranges cannot be sorted. As in etcd, a target without an order passes; the reader sorts such a range if it
/// fits into one chunk.
pub fn range_stream(request: &RangeRequest) -> Result<(), InvalidRequest> {
    range(request)?;
    let (order, target) = (request.sort_order(), request.sort_target());
    let is_by_key = order == SortOrder::None || (order == SortOrder::Ascend && target == SortTarget::Key);
    if !is_by_key {
        return Err(InvalidRequest::StreamSorted);
    }
    let filters =
        [request.min_mod_revision, request.max_mod_revision, request.min_create_revision, request.max_create_revision];
    if filters.iter().any(|revision| *revision != 0) {
        return Err(InvalidRequest::StreamFiltered);
    }
    Ok(())
}

pub fn put(request: &PutRequest) -> Result<(), InvalidRequest> {
    require_key(&request.key)?;
    let has_several = |given: [bool; 3]| given.iter().filter(|is_given| **is_given).count() > 1;
    if has_several([!request.value.is_empty(), request.ignore_value, request.add.is_some()]) {
        return Err(InvalidRequest::ValueProvided);
    }
    if has_several([request.lease != 0, request.ignore_lease, request.ttl != 0]) {
        return Err(InvalidRequest::LeaseProvided);
    }
    if request.ttl < 0 { Err(InvalidRequest::NegativeTtl) } else { Ok(()) }
}

pub fn delete_range(request: &DeleteRangeRequest) -> Result<(), InvalidRequest> {
    require_key(&request.key)
}

/// Of a grant or a put.
pub fn ttl(ttl_s: i64, ttl_s_max: i64) -> Result<(), InvalidRequest> {
    if ttl_s > ttl_s_max { Err(InvalidRequest::TtlTooLarge) } else { Ok(()) }
}

/// `ops_max` limits the compares and the operations of each branch. Nested transactions have a lower limit, reduced by
/// the largest of these numbers.
pub fn txn(request: &TxnRequest, ops_max: usize) -> Result<(), InvalidRequest> {
    check_parts(request, ops_max, TXN_DEPTH_MAX)?;
    changes_of(&request.success)?;
    changes_of(&request.failure)?;
    Ok(())
}

/// Whether all branches have ranges only, so that the transaction need not be logged.
pub fn is_read_only(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
        Some(Op::RequestRange(_)) => true,
        Some(Op::RequestTxn(nested)) => is_read_only(nested),
        Some(Op::RequestPut(_) | Op::RequestDeleteRange(_)) | None => false,
    })
}

/// Whether all branches have serializable ranges only.
pub fn is_serializable(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).all(|op| match &op.request {
        Some(Op::RequestRange(range)) => range.serializable,
        Some(Op::RequestTxn(nested)) => is_serializable(nested),
        Some(Op::RequestPut(_) | Op::RequestDeleteRange(_)) | None => false,
    })
}

fn require_key(key: &[u8]) -> Result<(), InvalidRequest> {
    if key.is_empty() { Err(InvalidRequest::EmptyKey) } else { Ok(()) }
}

fn check_parts(request: &TxnRequest, ops_max: usize, depth_max: usize) -> Result<(), InvalidRequest> {
    let depth_max_nested = depth_max.checked_sub(1).ok_or(InvalidRequest::TooDeep)?;
    let largest = request.compare.len().max(request.success.len()).max(request.failure.len());
    let Some(ops_max_nested) = ops_max.checked_sub(largest) else { return Err(InvalidRequest::TooManyOperations) };
    request.compare.iter().try_for_each(|compare| require_key(&compare.key))?;
    request.success.iter().chain(&request.failure).try_for_each(|op| match &op.request {
        Some(Op::RequestRange(request)) => range(request),
        Some(Op::RequestPut(request)) => put(request),
        Some(Op::RequestDeleteRange(request)) => delete_range(request),
        Some(Op::RequestTxn(request)) => check_parts(request, ops_max_nested, depth_max_nested),
        None => Err(InvalidRequest::EmptyOperation),
    })
}

/// In any branch.
#[derive(Default)]
struct Changes<'r> {
    puts: BTreeSet<&'r [u8]>,
    deletes: DeletedKeys<'r>,
}

/// The duplicate rule: no key may be put twice, or both put and deleted.
///
/// The order of the checks matters, and is that of etcd (`checkIntervals`): first the deletes of a level, then its
/// nested transactions one by one, each against the deletes so far and the puts of earlier siblings, but not against
/// its own other branch, then the puts of the level. So a later sibling may delete what an earlier one puts, but not
/// the reverse.
fn changes_of(ops: &[RequestOp]) -> Result<Changes<'_>, InvalidRequest> {
    let mut all = Changes::default();
    for op in ops {
        if let Some(Op::RequestDeleteRange(delete)) = &op.request {
            all.deletes.insert_range(delete);
        }
    }
    for op in ops {
        let Some(Op::RequestTxn(nested)) = &op.request else { continue };
        let success = changes_of(&nested.success)?;
        let failure = changes_of(&nested.failure)?;
        for key in &success.puts {
            all.require_unchanged(key)?;
        }
        for key in &failure.puts {
            all.require_unchanged(key)?;
        }
        all.puts.extend(success.puts);
        all.puts.extend(failure.puts);
        all.deletes.extend(success.deletes);
        all.deletes.extend(failure.deletes);
    }
    for op in ops {
        if let Some(Op::RequestPut(put)) = &op.request {
            all.require_unchanged(&put.key)?;
            all.puts.insert(&put.key);
        }
    }
    Ok(all)
}

impl Changes<'_> {
    fn require_unchanged(&self, key: &[u8]) -> Result<(), InvalidRequest> {
        if self.puts.contains(key) || self.deletes.contains(key) { Err(InvalidRequest::DuplicateKey) } else { Ok(()) }
    }
}

/// Merged, to avoid quadratic cost for many ranges.
#[derive(Default)]
struct DeletedKeys<'r> {
    /// Start to end. The end is exclusive, unless [`End::included`] is set.
    ranges: BTreeMap<&'r [u8], End<'r>>,
}

/// The order is that of the end positions, for equal or smaller starts.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct End<'r> {
    key: &'r [u8],
    included: bool,
}

impl<'r> DeletedKeys<'r> {
    /// As in etcd, a range without an end (a zero byte) is taken literally and so is empty. Clients do put keys into
    /// ranges that they clear.
    fn insert_range(&mut self, delete: &'r DeleteRangeRequest) {
        let end = match delete.range_end.as_ref() {
            [] => End { key: &delete.key, included: true },
            end => End { key: end, included: false },
        };
        self.insert(&delete.key, end);
    }

    fn insert(&mut self, mut start: &'r [u8], mut end: End<'r>) {
        if end < (End { key: start, included: true }) {
            return;
        }
        // Overlapping ranges are adjacent and start before the new one's end.
        while let Some((&other_start, &other_end)) = self.ranges.range(..=end.key).next_back() {
            if other_end.key < start {
                break;
            }
            self.ranges.remove(other_start);
            start = start.min(other_start);
            end = end.max(other_end);
        }
        self.ranges.insert(start, end);
    }

    fn extend(&mut self, other: DeletedKeys<'r>) {
        for (start, end) in other.ranges {
            self.insert(start, end);
        }
    }

    fn contains(&self, key: &[u8]) -> bool {
        let before = self.ranges.range(..=key).next_back();
        before.is_some_and(|(_, end)| key < end.key || (key == end.key && end.included))
    }
}

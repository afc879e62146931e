//! Limits the rows that a command changes but does not contain: deleted keys, and values that a put keeps.
//!
//! Apply holds all rows of an entry at once. A member that runs out of memory for that would do so again after its
//! restart, and so would all others. Apply must not reject a command for a local limit, so the checks come first:
//!
//! - A deletion of too many keys is rejected. Each key counts with its [`deletion_weight`].
//! - So are more keys than that for one lease, because an expiry cannot be rejected.
//! - So are puts that would write too many existing values again, and deletions of ranges that would return as many.
//! - Each command gets an estimate, so that large ones do not share an entry.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::ControlFlow;

use bytes::Bytes;
use holdfast_base::types::{
    ByteSize, DELETED_KEY_MEMORY_BYTES, DELETED_KEY_PART_BYTES, KeyRange, LeaseId, Limits, Priority, RequestClass,
    deletion_weight,
};
use holdfast_proto::etcdserverpb::request_op::Request as Operation;
use holdfast_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};
use holdfast_proto::log::Command;
use holdfast_proto::log::command::Request;
use holdfast_store::mvcc::{self, AsOf, KeyMeta, ReadError};
use holdfast_store::state::{self, KeyCounts};
use holdfast_store::storage::{CountedView, View};
use tonic::Status;

use super::kept_values::value_bytes;
use super::large_ranges::if_authorized;
use crate::api::call::{ApiContext, CallContext};
use crate::api::grpc_status::{self, OrStatus as _};

/// Values that one command may keep or return with any setting.
const LOWEST_VALUE_BYTES_MAX: u64 = 64 * 1024 * 1024;
/// A value is in memory about this often until it is flushed.
const VALUE_COPIES: u64 = 4;

/// What a command may do, in both branches of a transaction.
#[derive(Default)]
struct HiddenRows {
    deleted_ranges: Vec<KeyRange>,
    /// Those of them with `prev_kv`.
    returned_ranges: Vec<KeyRange>,
    revoked: Option<LeaseId>,
    /// The keys of puts with `ignore_value`.
    kept: Vec<Bytes>,
    /// The keys of puts with a lease.
    attached: Vec<(LeaseId, Bytes)>,
}

impl HiddenRows {
    fn of(command: &Command) -> Self {
        let mut rows = Self::default();
        match &command.request {
            Some(Request::Put(put)) => rows.add_put(put),
            Some(Request::DeleteRange(delete)) => rows.add_delete(delete),
            Some(Request::Txn(txn)) => state::command::for_each_operation(txn, &mut |operation| match operation {
                Operation::RequestPut(put) => rows.add_put(put),
                Operation::RequestDeleteRange(delete) => rows.add_delete(delete),
                Operation::RequestRange(_) | Operation::RequestTxn(_) => {}
            }),
            Some(Request::LeaseRevoke(revoke)) => rows.revoked = Some(LeaseId(revoke.id)),
            _ => {}
        }
        rows
    }

    fn add_put(&mut self, put: &PutRequest) {
        self.kept.extend(put.ignore_value.then(|| put.key.clone()));
        self.attached.extend((put.lease != 0).then(|| (LeaseId(put.lease), put.key.clone())));
    }

    fn add_delete(&mut self, DeleteRangeRequest { key, range_end, prev_kv }: &DeleteRangeRequest) {
        if !range_end.is_empty() {
            let range = KeyRange::from_wire(key.clone(), range_end.clone());
            self.returned_ranges.extend(prev_kv.then(|| range.clone()));
            self.deleted_ranges.push(range);
        }
    }

    /// Each value counts as the largest possible, because an earlier write in the queue may replace it.
    fn kept_bytes_bound(&self, limits: &Limits) -> u64 {
        (self.kept.len() as u64).saturating_mul(limits.request_bytes_max as u64)
    }

    /// Without the ranges.
    fn estimate(&self, counts: &KeyCounts, limits: &Limits) -> u64 {
        let revoked_keys = self.revoked.map_or(0, |id| counts.lease_weight(id).unwrap_or(limits.delete_keys_max));
        deletion_bytes(revoked_keys).saturating_add(self.kept_bytes_bound(limits))
    }
}

/// The end of an error about the limit of keys.
fn limit_advice(keys_max: u64, remedy: &str) -> String {
    format!(
        "{keys_max} keys (a key counts once for each {DELETED_KEY_PART_BYTES} bytes); {remedy}, or raise \
         --max-delete-keys if every member has 2 kB of free memory for each count"
    )
}

fn deletion_bytes(keys: u64) -> u64 {
    keys.saturating_mul(DELETED_KEY_MEMORY_BYTES)
}

/// Returns [`crate::requests::CommandBatch::hidden_bytes`]. Reads only what may exceed a limit. So ranges count as
/// empty if all keys that this member knows could be deleted at once.
pub async fn check(context: &ApiContext, command: &Command, call: &CallContext) -> Result<u64, Status> {
    let (counts, limits, rows) = (context.member().key_counts(), context.member().limits(), HiddenRows::of(command));
    let mut bytes = rows.estimate(counts, limits);
    let value_bytes_max = (deletion_bytes(limits.delete_keys_max) / VALUE_COPIES).max(LOWEST_VALUE_BYTES_MAX);
    if rows.kept_bytes_bound(limits) > value_bytes_max {
        Box::pin(require_small_values(context, command, call, rows.kept, value_bytes_max)).await?;
    }
    let added = rows.attached.iter().map(|(_, key)| deletion_weight(key) as u64).sum();
    if rows.attached.iter().any(|(id, _)| !has_space(counts, *id, added, limits.delete_keys_max)) {
        Box::pin(require_small_leases(context, command, call, rows.attached)).await?;
    }
    if !rows.deleted_ranges.is_empty() {
        let keys = counts.total().unwrap_or(u64::MAX);
        let may_return_too_much = keys.saturating_mul(limits.request_bytes_max as u64) > value_bytes_max;
        let may_delete_too_much = counts.total_weight().is_none_or(|weight| weight > limits.delete_keys_max);
        let counted = if may_delete_too_much { rows.deleted_ranges } else { Vec::new() };
        let returned = if may_return_too_much { rows.returned_ranges } else { Vec::new() };
        let deletion = require_small_deletion(context, command, call, counted, returned, value_bytes_max);
        bytes = bytes.saturating_add(Box::pin(deletion).await?);
    }
    Ok(bytes)
}

/// A lease counts as empty until its keys are counted.
fn has_space(counts: &KeyCounts, id: LeaseId, added_weight: u64, keys_max: u64) -> bool {
    counts.lease_weight(id).unwrap_or(0) + added_weight <= keys_max
}

async fn require_small_leases(
    context: &ApiContext,
    command: &Command,
    call: &CallContext,
    puts: Vec<(LeaseId, Bytes)>,
) -> Result<(), Status> {
    let (counts, keys_max) = (context.member().key_counts().clone(), context.member().limits().delete_keys_max);
    let find_full = move |view: &dyn View| {
        let mut added = BTreeMap::<LeaseId, BTreeSet<&Bytes>>::new();
        for (id, key) in &puts {
            if mvcc::key_meta(view, key).or_status()?.is_none_or(|meta| meta.lease != Some(*id)) {
                added.entry(*id).or_default().insert(key);
            }
        }
        let weight = |keys: &BTreeSet<&Bytes>| keys.iter().map(|key| deletion_weight(key) as u64).sum();
        Ok(added.iter().find(|(id, keys)| !has_space(&counts, **id, weight(keys), keys_max)).map(|(id, _)| *id))
    };
    let Some(id) = read_before(context, command, call, find_full).await? else { return Ok(()) };
    Err(Status::invalid_argument(format!(
        "holdfast: lease too large: lease {id} may have {}",
        limit_advice(keys_max, "use another lease")
    )))
}

async fn require_small_values(
    context: &ApiContext,
    command: &Command,
    call: &CallContext,
    keys: Vec<Bytes>,
    bytes_max: u64,
) -> Result<(), Status> {
    let is_too_much = move |view: &dyn View| {
        let mut bytes = 0;
        for key in &keys {
            bytes += value_bytes(view, key)? as u64;
            if bytes > bytes_max {
                return Ok(true);
            }
        }
        Ok(false)
    };
    if !read_before(context, command, call, is_too_much).await? {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "holdfast: transaction too large: its puts with ignore_value write more than {}; split it",
        ByteSize(bytes_max)
    )))
}

/// Limits the keys of the `counted` ranges, and the bytes of the `returned` ones. Returns the memory that both need.
async fn require_small_deletion(
    context: &ApiContext,
    command: &Command,
    call: &CallContext,
    counted: Vec<KeyRange>,
    returned: Vec<KeyRange>,
    bytes_max: u64,
) -> Result<u64, Status> {
    if counted.is_empty() && returned.is_empty() {
        return Ok(0);
    }
    let keys_max = context.member().limits().delete_keys_max;
    let measure = move |view: &dyn View| {
        let keys = sum_over(view, &counted, keys_max, |key, _| Ok(deletion_weight(key)))?;
        let size = |key: &[u8], meta: &KeyMeta| Ok(key.len() + mvcc::read_value(view, key, meta)?.value.len());
        Ok((keys, if keys > keys_max { 0 } else { sum_over(view, &returned, bytes_max, size)? }))
    };
    match read_before(context, command, call, measure).await? {
        (keys, _) if keys > keys_max => Err(Status::invalid_argument(format!(
            "holdfast: deletion too large: more than {}",
            limit_advice(keys_max, "delete them in parts")
        ))),
        (_, bytes) if bytes > bytes_max => Err(Status::invalid_argument(format!(
            "holdfast: deletion too large: prev_kv would return more than {}; delete in parts or without prev_kv, or \
             raise --max-delete-keys",
            ByteSize(bytes_max)
        ))),
        (keys, bytes) => Ok(deletion_bytes(keys).saturating_add(bytes)),
    }
}

/// A linearizable read. Returns the default if apply will not execute the command.
async fn read_before<T: Default + Send + 'static>(
    context: &ApiContext,
    command: &Command,
    call: &CallContext,
    read: impl Fn(&dyn View) -> Result<T, Status> + Send + 'static,
) -> Result<T, Status> {
    let keyed = command.idempotency.is_some().then(|| command.clone());
    let read = if_authorized(command, call, move |view: &CountedView<'_>| match &keyed {
        // Apply answers it with its first outcome.
        Some(command) if matches!(state::is_repetition(view, command), Ok(true)) => Ok(T::default()),
        _ => read(view),
    });
    // Operators clean up with deletions, so the read ignores switches, and waits until the deadline under overload.
    let class = if call.class.priority() == Priority::P0 { call.class } else { RequestClass::Continuation };
    let reading = async {
        context.read_barrier(call).await?;
        let result = context.reads().read_within(u64::MAX, None, class, call.deadline, read).await?;
        result.flatten().unwrap_or_else(|| Ok(T::default()))
    };
    reading.await.map_err(grpc_status::as_not_proposed)
}

/// Adds up the `size` of each key in the ranges. Stops soon after `sum_max`.
fn sum_over(
    view: &dyn View,
    ranges: &[KeyRange],
    sum_max: u64,
    size: impl Fn(&[u8], &KeyMeta) -> Result<usize, ReadError>,
) -> Result<u64, Status> {
    let mut sum = 0;
    for range in ranges {
        mvcc::scan_keys(view, range, AsOf::Newest, &mut |key, meta| {
            sum += size(key, &meta)? as u64;
            Ok::<_, ReadError>(if sum > sum_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })
        .or_status()?;
    }
    Ok(sum)
}

#[cfg(test)]
mod tests {
    use holdfast_proto::etcdserverpb::LeaseRevokeRequest;
    use holdfast_store::state::{Effects, command};

    use super::*;

    #[test]
    fn estimate_has_kept_values_and_the_keys_of_a_revoked_lease() {
        let (counts, limits) = (KeyCounts::default(), Limits::default());
        let estimate = |command| HiddenRows::of(&command).estimate(&counts, &limits);
        let put = |ignore_value| command::put(PutRequest { ignore_value, ..PutRequest::default() });
        assert_eq!([false, true].map(put).map(estimate), [0, limits.request_bytes_max as u64]);
        let revoke = |id| command::lease_revoke(LeaseRevokeRequest { id });
        assert_eq!(estimate(revoke(1)), 2 << 30, "not counted yet");
        counts
            .count(
                0,
                holdfast_store::state::CountScope::Leases,
                &*holdfast_store::storage::empty_engine(),
                &Default::default(),
            )
            .unwrap();
        counts.record(&Effects { lease_key_changes: vec![(LeaseId(1), 512)], ..Effects::default() });
        assert_eq!([1, 2].map(revoke).map(estimate), [1 << 20, 0]);
    }
}

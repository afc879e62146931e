//! Rejects a deletion of more keys than fit into memory.
//!
//! Apply holds all rows of a command at once. A member that runs out of memory for that would do so again after its
//! restart, and so would all others. Apply must not reject a command for a local limit, so the keys are counted first.

use std::ops::ControlFlow;

use holdfast_proto::etcdserverpb::DeleteRangeRequest;
use holdfast_proto::etcdserverpb::request_op::Request as Operation;
use holdfast_proto::log::Command;
use holdfast_proto::log::command::Request;
use tonic::Status;

use super::grpc_status;
use super::large_ranges::if_authorized;
use super::rpc::{CallContext, RpcContext};
use crate::mvcc::{self, AsOf};
use crate::state;
use crate::storage::{CountedView, EngineError, View};
use crate::types::{KeyRange, Priority, RequestClass};

/// Counts both branches of a transaction. Reads nothing if all keys that this member knows would fit.
pub async fn require_small_deletions(
    context: &RpcContext,
    command: &Command,
    call: &CallContext,
) -> Result<(), Status> {
    let (ops, mut ranges) = (context.ops(), Vec::new());
    match &command.request {
        Some(Request::DeleteRange(delete)) => add_delete(delete, &mut ranges),
        Some(Request::Txn(txn)) => state::command::for_each_operation(txn, &mut |operation| {
            if let Operation::RequestDeleteRange(delete) = operation {
                add_delete(delete, &mut ranges);
            }
        }),
        _ => {}
    }
    if ranges.is_empty() {
        return Ok(());
    }
    let keys_max = ops.limits().delete_keys_max;
    if ops.state_metrics().key_count().is_some_and(|keys| keys <= keys_max) {
        return Ok(());
    }
    if !Box::pin(is_too_large(context, command, call, ranges, keys_max)).await.map_err(grpc_status::as_not_proposed)? {
        return Ok(());
    }
    Err(Status::invalid_argument(format!(
        "holdfast: deletion too large: more than {keys_max} keys; delete them in parts, or raise --max-delete-keys \
         if every member has 2 kB of free memory for each key"
    )))
}

async fn is_too_large(
    context: &RpcContext,
    command: &Command,
    call: &CallContext,
    ranges: Vec<KeyRange>,
    keys_max: u64,
) -> Result<bool, Status> {
    context.read_barrier(call).await?;
    let keyed = command.idempotency.is_some().then(|| command.clone());
    let count = if_authorized(command, call, move |view: &CountedView<'_>| match &keyed {
        // Apply answers it with its first outcome.
        Some(command) if matches!(state::is_repetition(view, command), Ok(true)) => Ok(false),
        _ => has_more_keys(view, &ranges, keys_max),
    });
    // Operators clean up with deletions, so the count ignores switches, and waits until the deadline under overload.
    let class = if call.class.priority() == Priority::P0 { call.class } else { RequestClass::Continuation };
    let counted = context.ops().read_within(u64::MAX, None, class, call.deadline, count).await?;
    Ok(counted.flatten().unwrap_or(Ok(false))?)
}

fn has_more_keys(view: &dyn View, ranges: &[KeyRange], keys_max: u64) -> Result<bool, EngineError> {
    let mut keys = 0;
    for range in ranges {
        mvcc::scan_keys(view, range, AsOf::Newest, &mut |_, _| {
            keys += 1;
            Ok::<_, EngineError>(if keys > keys_max { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
        })?;
    }
    Ok(keys > keys_max)
}

fn add_delete(DeleteRangeRequest { key, range_end, .. }: &DeleteRangeRequest, ranges: &mut Vec<KeyRange>) {
    ranges.extend((!range_end.is_empty()).then(|| KeyRange::from_wire(key.clone(), range_end.clone())));
}

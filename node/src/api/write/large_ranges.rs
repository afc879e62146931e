//! The switch `large-ranges` for writes. What a write reads is tried on the local state first, because apply must not
//! stop a command for its size.

use bytes::Bytes;
use holdfast_base::types::KeyRange;
use holdfast_proto::etcdserverpb::compare::CompareTarget;
use holdfast_proto::etcdserverpb::request_op::Request as Operation;
use holdfast_proto::etcdserverpb::{DeleteRangeRequest, RangeRequest, TxnRequest};
use holdfast_proto::log::Command;
use holdfast_proto::log::command::Request;
use holdfast_store::state::command::for_each_operation;
use holdfast_store::storage::CountedView;
use holdfast_store::{auth, mvcc};
use tonic::Status;

use crate::api::call::authenticator::authorize_in;
use crate::api::call::{ApiContext, CallContext};

/// So many single keys are no large range, whatever their values.
const UNTRIED_KEYS_MAX: usize = 32;

/// Fails if the switch would reject the reads of the write.
pub async fn require_small_reads(context: &ApiContext, command: &Command, call: &CallContext) -> Result<(), Status> {
    let (Some(request), guard) = (&command.request, command.guard.as_ref()) else { return Ok(()) };
    let mut reads = Vec::new();
    if let Some((key, range_end)) = guard.and_then(auth::keys_of_guard).map(KeyRange::into_wire) {
        reads.push(RangeRequest { keys_only: true, ..read_of(&key, &range_end) });
    }
    match request {
        Request::Txn(txn) => add_txn(txn, &mut reads),
        Request::DeleteRange(delete) => add_delete(delete, &mut reads),
        _ => {}
    }
    if reads.len() <= UNTRIED_KEYS_MAX && reads.iter().all(|read| read.range_end.is_empty()) {
        return Ok(());
    }
    let read = move |view: &CountedView<'_>| reads.iter().for_each(|read| drop(mvcc::range(view, read)));
    let read = if_authorized(command, call, read);
    let try_reads = move |view: &CountedView<'_>| {
        read(view);
        Ok::<_, Status>(())
    };
    context.reads().read(None, call.class, call.deadline, try_reads).await
}

/// Skips a trial read without the permissions for `command`, because a rejection would reveal the size of a range.
/// Apply reports missing permissions, and the errors of the branch that it takes.
pub fn if_authorized<T, F: Fn(&CountedView<'_>) -> T>(
    command: &Command,
    call: &CallContext,
    read: F,
) -> impl Fn(&CountedView<'_>) -> Option<T> + use<T, F> {
    let access = |request| auth::required_access_of_command(request, command.guard.as_ref());
    let (caller, needs) = (call.caller.at_any_revision(), command.request.as_ref().map(access).unwrap_or_default());
    move |view| authorize_in(view, &caller, &needs).is_ok().then(|| read(view))
}

fn read_of(key: &Bytes, range_end: &Bytes) -> RangeRequest {
    RangeRequest { key: key.clone(), range_end: range_end.clone(), ..RangeRequest::default() }
}

/// A deletion that returns nothing stays allowed, because operators clean up with it.
fn add_delete(delete: &DeleteRangeRequest, reads: &mut Vec<RangeRequest>) {
    reads.extend(delete.prev_kv.then(|| read_of(&delete.key, &delete.range_end)));
}

fn add_compares(txn: &TxnRequest, reads: &mut Vec<RangeRequest>) {
    for compare in &txn.compare {
        let keys_only = compare.target() != CompareTarget::Value;
        reads.push(RangeRequest { keys_only, ..read_of(&compare.key, &compare.range_end) });
    }
}

/// The comparisons, and both branches.
fn add_txn(txn: &TxnRequest, reads: &mut Vec<RangeRequest>) {
    add_compares(txn, reads);
    for_each_operation(txn, &mut |operation| match operation {
        Operation::RequestRange(range) => reads.push(range.clone()),
        Operation::RequestPut(put) => reads.extend(put.prev_kv.then(|| read_of(&put.key, &Bytes::new()))),
        Operation::RequestDeleteRange(delete) => add_delete(delete, reads),
        Operation::RequestTxn(nested) => add_compares(nested, reads),
    });
}

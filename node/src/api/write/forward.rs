//! Passes writes on while the source of a migration decides (`replication/migration/forward.rs`).
//!
//! The source executes all requests as root. So the permissions that apply would check are checked here.

use holdfast_base::types::Priority;
use holdfast_proto::etcdserverpb::request_op::Request as Operation;
use holdfast_proto::log::Command;
use holdfast_proto::log::command::Request;
use holdfast_proto::log::outcome::Result as Outcome;
use holdfast_store::auth::{self, RequiredAccess};
use holdfast_store::state::command;
use holdfast_store::storage::CountedView;
use tonic::Status;

use crate::api::call::authenticator::authorize_in;
use crate::api::call::{ApiContext, CallContext};
use crate::api::grpc_status;
use crate::api::route::{self, Need, Route};
use crate::member::RequestError;
use crate::replication::MigrationError;

/// A transaction that returns more may have a large response.
const SMALL_RESPONSE_KEYS_MAX: i64 = 16;

/// `None` if the source no longer decides, and nothing was executed.
pub(super) async fn forward(
    context: &ApiContext,
    command: &Command,
    call: &CallContext,
) -> Result<Option<Outcome>, Status> {
    let request = command.request.as_ref().ok_or_else(grpc_status::unexpected_outcome)?;
    // This member may have yet to apply the promotion, or a change of users.
    context.read_barrier(call).await.map_err(|status| call.as_unexecuted(status))?;
    if route::current(context.member(), Need::Write) != Route::Source {
        return Ok(None);
    } else if command.guard.is_some() {
        return Err(grpc_status::guards_need_cutover());
    } else if command.idempotency.is_some() {
        return Err(grpc_status::keys_need_cutover());
    } else if is_extended(request) {
        return Err(grpc_status::put_needs_cutover());
    }
    authorize_forwarded(context, request, call).await.map_err(|status| call.as_unexecuted(status))?;
    let _turn = match has_large_ranges(request) {
        true => {
            let turn = context.large_txns().wait_for_turn(call.deadline).await;
            Some(turn.ok_or_else(|| context.admission().reject_by_overload(Priority::P2))?)
        }
        false => None,
    };
    context.migrator().write(request, call.deadline).await.map_err(|error| match error {
        MigrationError::Source(_) if error.answer().is_none() => grpc_status::outcome_unknown(),
        MigrationError::Request(RequestError::OutcomeUnknown) => grpc_status::outcome_unknown(),
        MigrationError::Source(_) => route::source_failed(error),
        _ => call.as_unexecuted(route::source_failed(error)),
    })
}

/// The source may be etcd, which would skip the fields of such a put.
fn is_extended(request: &Request) -> bool {
    match request {
        Request::Put(put) => put.is_extended(),
        Request::Txn(txn) => txn.is_extended(),
        _ => false,
    }
}

/// The keys of a lease are those that the source has now.
async fn authorize_forwarded(context: &ApiContext, request: &Request, call: &CallContext) -> Result<(), Status> {
    if context.authenticator().authorize_locally(&call.caller, &[RequiredAccess::Root]).is_ok() {
        return Ok(());
    }
    let needs = auth::required_access_of_command(request, None);
    if !needs.iter().any(RequiredAccess::needs_disk) {
        return context.authenticator().authorize_locally(&call.caller, &needs);
    }
    route::linearizable_read(context, call).await?;
    let caller = call.caller.clone();
    let authorize = move |view: &CountedView<'_>| authorize_in(view, &caller, &needs);
    context.reads().read(None, call.class, call.deadline, authorize).await
}

/// Transactions with large ranges take turns, because each response is held in memory as a whole.
fn has_large_ranges(request: &Request) -> bool {
    let Request::Txn(txn) = request else { return false };
    let mut keys_max = 0_i64;
    command::for_each_operation(txn, &mut |operation| {
        keys_max = keys_max.saturating_add(match operation {
            Operation::RequestRange(range) if range.count_only => 0,
            Operation::RequestRange(range) if range.range_end.is_empty() => 1,
            Operation::RequestRange(range) => {
                if range.limit > 0 {
                    range.limit
                } else {
                    i64::MAX
                }
            }
            Operation::RequestPut(put) => put.prev_kv.into(),
            // `cost.rs` limits what they return.
            Operation::RequestDeleteRange(_) | Operation::RequestTxn(_) => 0,
        });
    });
    keys_max > SMALL_RESPONSE_KEYS_MAX
}

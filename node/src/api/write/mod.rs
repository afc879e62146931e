//! Proposes commands and converts their results to responses.
//!
//! ```text
//!   authorize   permissions, then the limits and switches of tenants (release.rs: the writes that pass them)
//!   route       route/: here, the source of a migration, or rejected
//!   admit       cost.rs
//!   execute     here: requests/writes/, then deferred_ranges.rs; at the source: forward.rs
//! ```
//!
//! Permissions come first, so that only a permitted caller learns where the primary is.
//!
//! A limit that depends on this member's settings or load is checked before the proposal, because apply must give the
//! same result on all members.

mod cost;
pub(super) mod deferred_ranges;
mod forward;
mod release;
mod storage_limit;

use holdfast_base::metrics::RejectionReason;
use holdfast_base::types::{Priority, RequestClass};
use holdfast_proto::log::command::Request;
use holdfast_proto::log::outcome::Result as Outcome;
use holdfast_proto::log::rejection::Reason;
use holdfast_proto::log::{Command, Guard, Rejection, Replay};
use holdfast_store::auth::{self, RequiredAccess};
use prost::Message as _;
use tonic::Status;

use self::cost::WriteCost;
use super::call::{ApiContext, CallContext};
use super::grpc_status;
use super::route::{self, Need, Route};
use crate::member::{RequestError, WriteDeadlines};
use crate::requests::Tenants;
use deferred_ranges::complete_txn;
use forward::forward;
use release::is_exempt_release;

impl ApiContext {
    /// Proposes a command and extracts the matching response.
    pub fn propose<A>(
        &self,
        command: Command,
        call: &CallContext,
        answer_of: fn(Outcome) -> Option<A>,
    ) -> impl Future<Output = Result<A, Status>> {
        // Boxed, because each future on the way to the queue would have two copies of it.
        propose_boxed(self, Box::new(command), call, answer_of)
    }
}

async fn propose_boxed<A>(
    context: &ApiContext,
    mut command: Box<Command>,
    call: &CallContext,
    answer_of: fn(Outcome) -> Option<A>,
) -> Result<A, Status> {
    let member = context.member();
    if call.request_bytes > member.limits().request_bytes_max {
        return Err(grpc_status::request_too_large());
    }
    context.reject_if_leaderless(call.client_kind).await?;
    let need = Need::of_command(&command);

    let tenants = match &command.request {
        Some(request) if need == Need::Write => {
            Some(check_caller(context, request, command.guard.as_ref(), call).await?)
        }
        // Administration waits behind no client, because it is how an overload ends.
        _ => None,
    };

    let mut route = route::write(context, need, call).await?;
    if route == Route::Rejected {
        return Err(route::rejected(member, call));
    }

    add_caller(&mut command, need, call);
    let cost = WriteCost::check(context, &command, route, tenants.as_ref(), call).await?;
    if cost.is_measured {
        // The role may have changed during the trial read. If this cluster now executes no writes, apply rejects it.
        route = route::current(member, need);
    }

    if route == Route::Source
        && let Some(outcome) = Box::pin(forward(context, &command, call)).await?
    {
        return answer_of(outcome).ok_or_else(grpc_status::unexpected_outcome);
    }
    match execute(context, command, cost, tenants, call).await? {
        Some(Outcome::Rejection(rejection)) => Err(rejected_by_apply(context, rejection, call)),
        Some(result) => answer_of(result).ok_or_else(grpc_status::unexpected_outcome),
        // Executed, but the response is too large. Clients would repeat a write that was rejected.
        None => Err(grpc_status::outcome_unknown()),
    }
}

/// Adds what apply needs to know about the call.
fn add_caller(command: &mut Command, need: Need, call: &CallContext) {
    command.caller = call.caller.to_wire();
    if need == Need::Write {
        command.client_address = call.encoded_address();
    }
    if let Some(keyed) = &call.idempotency {
        command.idempotency = Some(keyed.to_wire(command.guard.as_ref()));
    }
}

/// Checks the permissions of a write, and applies the limits and switches of its tenants.
async fn check_caller(
    context: &ApiContext,
    request: &Request,
    guard: Option<&Guard>,
    call: &CallContext,
) -> Result<Tenants, Status> {
    // Only apply checks the keys of leases, because this thread must not wait for the disk.
    let needs = |guard| -> Vec<_> {
        auth::required_access_of_command(request, guard).into_iter().filter(|need| !need.needs_disk()).collect()
    };
    if context.member().auth_cache().is_enabled() {
        Box::pin(authorize(context, &needs(guard), call)).await?;
    }
    let admit = || {
        // Only for switches: the bytes of a write do not count for the prefix of its lock.
        if let Some(queue) = guard.and_then(auth::keys_of_guard) {
            context.admission().find_tenants(&call.caller, || vec![RequiredAccess::Read(queue)])?;
        }
        Ok::<_, RequestError>(
            context.admission().find_tenants(&call.caller, || needs(None))?.admit(call.request_bytes)?,
        )
    };
    match admit() {
        Ok(tenants) => Ok(tenants),
        Err(_) if Box::pin(is_exempt_release(context, request, call)).await? => Ok(Tenants::default()),
        Err(error) => Err(context.admission().count_rejection(error, call.class.priority()).into()),
    }
}

/// Keeps a write without permission out of the log, which every member must store and decode. Apply checks again,
/// because a permission may be revoked meanwhile.
pub async fn authorize(context: &ApiContext, needs: &[RequiredAccess], call: &CallContext) -> Result<(), Status> {
    let authorize = || context.authenticator().authorize_locally(&call.caller, needs);
    if authorize().is_ok() {
        return Ok(());
    }
    // The permission may be in an entry that this member has not applied yet.
    context.read_barrier(call).await.map_err(grpc_status::as_not_proposed)?;
    authorize()
}

/// Replicates an admitted command, and reads the ranges that apply has deferred.
async fn execute(
    context: &ApiContext,
    command: Box<Command>,
    cost: WriteCost,
    tenants: Option<Tenants>,
    call: &CallContext,
) -> Result<Option<Outcome>, Status> {
    let _turn = match cost.has_large_ranges {
        true => {
            let turn = Box::pin(context.large_txns().wait_for_turn(call.deadline)).await;
            Some(turn.ok_or_else(|| context.admission().reject_by_overload(Priority::P2))?)
        }
        false => None,
    };
    let _history = matches!(command.request, Some(Request::Txn(_))).then(|| context.writes().hold_gc());
    let (class, tenants) = (tenants.as_ref().map(|_| call.class), tenants.unwrap_or_default());
    let deadlines = WriteDeadlines { propose_by: call.deadline, outcome_by: call.outcome_by.unwrap_or(call.deadline) };
    let outcome = context
        .writes()
        .propose_in_turn(command, cost.hidden_bytes, class, deadlines, call.trace.as_ref())
        .await
        .map_err(|error| {
            context.raft_metrics().proposals_failed.inc();
            match error {
                // A lock takes several writes, and an earlier one may have been executed.
                _ if call.class == RequestClass::Essential => Status::from(error),
                RequestError::NoLeader | RequestError::Removed => grpc_status::as_not_proposed(error.into()),
                _ => Status::from(error),
            }
        })?;
    if let Some(Outcome::DeferredTxn(txn)) = outcome.result {
        return Ok(Some(Outcome::Txn(Box::pin(complete_txn(context, txn, tenants, call)).await?)));
    }
    tenants.count_response(|| outcome.encoded_len());
    if let Some(keyed) = call.idempotency.as_ref().filter(|_| outcome.replay() != Replay::First) {
        context.member().state_metrics().admission.replays.inc();
        keyed.replay.get_or_init(|| outcome.replay());
    }
    Ok(outcome.result)
}

fn rejected_by_apply(context: &ApiContext, mut rejection: Rejection, call: &CallContext) -> Status {
    if rejection.reason() == Reason::NotPrimary {
        return route::rejected(context.member(), call);
    }
    if rejection.reason() == Reason::StorageLimit {
        let metrics = &context.member().state_metrics().admission;
        metrics.count_rejection(call.class.priority(), RejectionReason::StorageLimit);
        storage_limit::hide_usage_of_others(context, &call.caller, &mut rejection);
    }
    grpc_status::from_rejection(&rejection)
}

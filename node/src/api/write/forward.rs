//! Serves clients while the source of a migration decides (`replication/migration/forward.rs`).
//!
//! The source executes all requests as root. So the permissions that apply would check are checked here.

use holdfast_base::types::{LeaseId, Priority};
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
use crate::member::{Deadline, RequestError};
use crate::replication::MigrationError;
use crate::requests::LeaseTtl;

/// A transaction that returns more may have a large response.
const SMALL_RESPONSE_KEYS_MAX: i64 = 16;

impl ApiContext {
    /// `None` if the source no longer decides, and nothing was executed.
    pub(super) async fn forward(&self, command: &Command, call: &CallContext) -> Result<Option<Outcome>, Status> {
        let request = command.request.as_ref().ok_or_else(grpc_status::unexpected_outcome)?;
        // This member may have yet to apply the promotion, or a change of users.
        self.read_barrier(call).await.map_err(|status| call.as_unexecuted(status))?;
        if !self.member().forwards() {
            return Ok(None);
        } else if command.guard.is_some() {
            return Err(grpc_status::guards_need_cutover());
        } else if command.idempotency.is_some() {
            return Err(grpc_status::keys_need_cutover());
        }
        self.authorize_forwarded(request, call).await.map_err(|status| call.as_unexecuted(status))?;
        let _turn = match has_large_ranges(request) {
            true => {
                let turn = self.large_txns().wait_for_turn(call.deadline).await;
                Some(turn.ok_or_else(|| self.admission().reject_by_overload(Priority::P2))?)
            }
            false => None,
        };
        self.migrator().write(request, call.deadline).await.map_err(|error| match error {
            MigrationError::Source(_) if error.answer().is_none() => grpc_status::outcome_unknown(),
            MigrationError::Request(RequestError::OutcomeUnknown) => grpc_status::outcome_unknown(),
            MigrationError::Source(_) => for_client(error),
            _ => call.as_unexecuted(for_client(error)),
        })
    }

    /// The keys of a lease are those that the source has now.
    async fn authorize_forwarded(&self, request: &Request, call: &CallContext) -> Result<(), Status> {
        if self.authenticator().authorize_locally(&call.caller, &[RequiredAccess::Root]).is_ok() {
            return Ok(());
        }
        let needs = auth::required_access_of_command(request, None);
        if !needs.iter().any(RequiredAccess::needs_disk) {
            return self.authenticator().authorize_locally(&call.caller, &needs);
        }
        self.key_barrier(call).await?;
        let caller = call.caller.clone();
        let authorize = move |view: &CountedView<'_>| authorize_in(view, &caller, &needs);
        self.reads().read(None, call.class, call.deadline, authorize).await
    }

    /// After a read barrier. Returns false if the source no longer decides.
    pub async fn catch_up_with_source(&self, call: &CallContext) -> Result<bool, Status> {
        Ok(self.migrator().catch_up(call.deadline).await.map_err(for_client)?.is_some())
    }

    /// The new TTLs. `None` unless the source decides, as for the next two.
    pub async fn renew_at_source(&self, ids: &[LeaseId], deadline: Deadline) -> Result<Option<Vec<i64>>, Status> {
        self.read_source(deadline, || self.migrator().renew(ids, deadline)).await
    }

    pub async fn lease_at_source(&self, id: LeaseId, deadline: Deadline) -> Result<Option<Option<LeaseTtl>>, Status> {
        self.read_source(deadline, || self.migrator().lease_remaining(id, deadline)).await
    }

    pub async fn leases_at_source(&self, deadline: Deadline) -> Result<Option<Vec<i64>>, Status> {
        self.read_source(deadline, || self.migrator().leases(deadline)).await
    }

    async fn read_source<T, F>(&self, deadline: Deadline, read: impl FnOnce() -> F) -> Result<Option<T>, Status>
    where
        F: Future<Output = Result<Option<T>, MigrationError>>,
    {
        if self.member().check_primary().is_ok() || !self.member().replication().forwards_renewals() {
            return Ok(None);
        }
        Box::pin(self.reads().read_barrier(deadline)).await?;
        Box::pin(read()).await.map_err(for_client)
    }
}

/// Without details, which may name addresses and the keys of others.
fn for_client(error: MigrationError) -> Status {
    if let Some(status) = error.answer() {
        return Status::new(status.code(), status.message());
    }
    match error {
        MigrationError::Request(_) | MigrationError::Rejected(_) => error.into(),
        _ => grpc_status::source_unavailable(),
    }
}

/// Their responses are in memory as a whole, so they take turns.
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

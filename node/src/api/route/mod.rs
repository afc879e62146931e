//! Decides where a call is executed. No other part of the API reads the role of the cluster for that.
//!
//! ```text
//!   member.rs      before authentication   MemberRoute: this member, or a healthy one (proxy/)
//!   decision.rs    after authentication    Route: here, at the source of a migration, or rejected
//!   split.rs       after a read's barrier  rejects keys that a split leaves to another cluster
//!   rejection.rs                           the errors of rejected calls
//! ```
//!
//! The member is chosen first, because a damaged or lagging member cannot authenticate a client.
//!
//! A [`Route`] follows from the applied state, and this member may have yet to apply a promotion. So the functions
//! below wait for as long as each kind of call needs, and then take the route from the one table in `decision.rs`.
//! A call that waits again afterwards takes the route again. For writes, apply has the last word
//! (`state/replication/`).

mod decision;
mod member;
mod rejection;
mod split;

use std::time::Duration;

use holdfast_base::env::mutant_active;
use holdfast_base::rt;
use tonic::Status;

pub use decision::{Need, Route};
pub use member::{MemberRoute, StreamKind, check_own_state, member_of_call, upstream_of_stream};
pub use rejection::{detached, not_primary, rejected, source_failed};
pub use split::{check_keys_are_here, check_scope_is_here, reject_by_split};

use super::call::{ApiContext, CallContext};
use super::grpc_status;
use crate::member::{Deadline, Member};
use crate::replication::MigrationError;

const ROLE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// The route as of the applied state. Takes no lock on a primary.
pub fn current(member: &Member, need: Need) -> Route {
    if member.applier().role.is_primary() {
        return Route::Here;
    }
    decision::decide(&member.replication(), need)
}

/// Routes a command. Keeps a client's write out of the log of a secondary.
pub async fn write(context: &ApiContext, need: Need, call: &CallContext) -> Result<Route, Status> {
    let member = context.member();
    if need == Need::Write {
        wait_for_role(member, call).await?;
    }
    match current(member, need) {
        // This member may have yet to apply a promotion.
        Route::Rejected if member.replica().live_leader().is_some() => {
            let _checked_below = Box::pin(context.read_barrier(call)).await;
            Ok(current(member, need))
        }
        route => Ok(route),
    }
}

/// Waits until a local read of keys or leases is linearizable. On a secondary it never is.
pub async fn linearizable_read(context: &ApiContext, call: &CallContext) -> Result<(), Status> {
    let member = context.member();
    context.read_barrier(call).await?;
    wait_for_role(member, call).await?;
    let mut route = current(member, Need::LinearizableRead);
    if route == Route::Source {
        if Box::pin(context.migrator().catch_up(call.deadline)).await.map_err(source_failed)?.is_some() {
            return Ok(());
        }
        // The source has ceased to decide while the read waited for it.
        route = current(member, Need::LinearizableRead);
    }
    match route {
        Route::Here => Ok(()),
        Route::Rejected if mutant_active!(DemotedClusterReads) && member.replication().successor().is_some() => Ok(()),
        Route::Source | Route::Rejected => Err(rejected(member, call)),
    }
}

/// [`linearizable_read`] before [`crate::requests::Reads::read`]. Rejects the read at once if that would.
pub async fn linearizable_scan(context: &ApiContext, kind: Option<u64>, call: &CallContext) -> Result<(), Status> {
    let _place = context.reads().admit_read(kind, call.class, call.deadline).await?;
    linearizable_read(context, call).await
}

/// For every read of keys, serializable ones too. Fails during an import, and after a migration that has not moved.
pub fn check_keys_visible(member: &Member) -> Result<(), Status> {
    match current(member, Need::SerializableRead) {
        Route::Here => Ok(()),
        Route::Source | Route::Rejected => Err(rejection::hidden_keys(&member.replication())),
    }
}

/// Routes a renewal or a query of leases, and runs `at_source` if the source of a migration has them. `None` if the
/// call is for this cluster's leader.
pub async fn lease_call<T, F>(
    context: &ApiContext,
    deadline: Deadline,
    at_source: impl FnOnce() -> F,
) -> Result<Option<T>, Status>
where
    F: Future<Output = Result<Option<T>, MigrationError>>,
{
    match current(context.member(), Need::Lease) {
        Route::Source => {
            Box::pin(context.reads().read_barrier(deadline)).await?;
            Box::pin(at_source()).await.map_err(source_failed)
        }
        // `requests/leases.rs` rejects the call, because a leader must check its role while it has the table locked.
        Route::Here | Route::Rejected => Ok(None),
    }
}

/// Delays calls after a start, for as long as one request to the archive may take.
async fn wait_for_role(member: &Member, call: &CallContext) -> Result<(), Status> {
    while member.applier().role.is_in_doubt() {
        if call.deadline.is_expired() {
            return Err(grpc_status::as_not_proposed(grpc_status::timed_out()));
        }
        // Boxed, because the future of every call contains this one.
        Box::pin(rt::sleep(ROLE_POLL_INTERVAL)).await;
    }
    Ok(())
}

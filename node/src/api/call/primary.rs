//! Rejects calls that only a primary answers. For writes, apply decides (`state/replication/`).
//! During and after a split, also reads of the keys that the other cluster has.

use std::time::Duration;

use holdfast_base::env::mutant_active;
use holdfast_base::rt;
use holdfast_base::types::{KeyRange, RequestClass};
use holdfast_proto::log::Replication;
use holdfast_proto::metadata::PRIMARY;
use holdfast_proto::reason::Reason;
use holdfast_proto::v1::MigrationPhase;
use holdfast_store::auth::{Caller, RequiredAccess};
use holdfast_store::policy::is_within_prefix;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use super::{ApiContext, CallContext};
use crate::api::{ClientKind, grpc_status};

/// After a change of roles, while balancers and names may still lead here, clients are to repeat their calls. Later
/// that would only hide the reason, because the text must be replaced for etcd's Go client (`client_kind.rs`).
const REPEATABLE_MS_MAX: u64 = 60_000;
const ROLE_POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Names the primary, or the phase of a migration.
pub fn not_primary(row: &Replication) -> Status {
    match row.migration_phase() {
        _ if !row.is_primary() => {}
        MigrationPhase::Copying => return grpc_status::copying(),
        MigrationPhase::Following | MigrationPhase::CuttingOver => return grpc_status::needs_cutover(),
        MigrationPhase::Aborted => return grpc_status::migration_aborted(),
        MigrationPhase::Failed => return grpc_status::migration_failed(),
        MigrationPhase::None | MigrationPhase::Moved | MigrationPhase::Finished => {}
    }
    let (primary, state) = match (row.superseded_by(), row.successor()) {
        (Some(by), _) => (by.primary.as_ref(), "it is superseded by"),
        (None, Some(successor)) => (Some(successor), "the primary is changing to"),
        (None, None) => (row.primary(), "the primary is"),
    };
    let urls = primary.map(|primary| primary.client_urls.join(",")).unwrap_or_default();
    let detail = primary.map(|primary| format!(": {state} {primary} at {urls}")).unwrap_or_default();
    let is_recent = rt::wall_unix_ms().abs_diff(row.changed_unix_ms) < REPEATABLE_MS_MAX;
    let code = if is_recent { Code::Unavailable } else { Code::FailedPrecondition };
    let text = format!("{}{detail}", Reason::NotPrimary.text());
    let mut status = Reason::NotPrimary.attach_to(Status::new(code, text));
    status.metadata_mut().insert(PRIMARY, urls.parse().unwrap_or(MetadataValue::from_static("")));
    status
}

impl CallContext {
    /// Lets the client repeat a write that was not executed, unless another attempt would fail too.
    pub fn as_unexecuted(&self, status: Status) -> Status {
        // A lock takes several writes, and an earlier one may have been executed.
        let is_repeatable = status.code() == Code::Unavailable && self.class != RequestClass::Essential;
        if is_repeatable { grpc_status::as_not_proposed(status) } else { status }
    }
}

impl ApiContext {
    /// For a call that has changed nothing.
    pub fn reject_as_secondary(&self, call: &CallContext) -> Status {
        let row = self.member().replication();
        // The copy has ended just now.
        let is_served_now = row.forwards() && call.class != RequestClass::Essential;
        let status = if is_served_now { grpc_status::lagging() } else { not_primary(&row) };
        if row.is_primary() {
            return call.as_unexecuted(status);
        }
        // A lock takes several writes, and an earlier one may have been executed.
        if call.class == RequestClass::Essential { status } else { grpc_status::as_not_proposed(status) }
    }

    /// Waits until a local read of keys or leases is linearizable. On a secondary it never is.
    pub async fn key_barrier(&self, call: &CallContext) -> Result<(), Status> {
        self.read_barrier(call).await?;
        self.wait_for_role(call).await?;
        if self.member().forwards() && Box::pin(self.catch_up_with_source(call)).await? {
            return Ok(());
        }
        if mutant_active!(DemotedClusterReads) && self.member().replication().successor().is_some() {
            return Ok(());
        }
        self.member().check_primary().map_err(|_| self.reject_as_secondary(call))
    }

    /// Keeps a write out of the log of a secondary.
    pub async fn require_primary(&self, call: &CallContext) -> Result<(), Status> {
        self.wait_for_role(call).await?;
        if self.member().check_writable().is_ok() {
            return Ok(());
        }
        // This member may have yet to apply a promotion.
        if self.member().replica().live_leader().is_some() {
            let _checked_below = Box::pin(self.read_barrier(call)).await;
        }
        self.member().check_writable().map_err(|_| self.reject_as_secondary(call))
    }

    /// Delays calls after a start, for as long as one request to the archive may take.
    async fn wait_for_role(&self, call: &CallContext) -> Result<(), Status> {
        while self.member().applier().role.is_in_doubt() {
            if call.deadline.is_expired() {
                return Err(grpc_status::as_not_proposed(grpc_status::timed_out()));
            }
            // Boxed, because the future of every call contains this one.
            Box::pin(rt::sleep(ROLE_POLL_INTERVAL)).await;
        }
        Ok(())
    }

    /// Fails during an import, and after a migration that has not moved.
    pub fn check_keys_visible(&self) -> Result<(), Status> {
        if !self.member().applier().role.hides_keys() {
            return Ok(());
        }
        let row = self.member().replication();
        Err(match row.is_primary() {
            true if row.hides_keys() => not_primary(&row),
            true => grpc_status::lagging(),
            false => grpc_status::as_not_proposed(grpc_status::seeding()),
        })
    }

    /// Fails if a split leaves some of the keys to another cluster, and names that. Call it after the read's barrier.
    pub fn check_keys_are_here(
        &self,
        client: ClientKind,
        caller: &Caller,
        needs: impl FnOnce() -> Vec<RequiredAccess>,
    ) -> Result<(), Status> {
        if client == ClientKind::Migration
            || (self.member().policy().is_none() && self.member().check_primary().is_ok())
        {
            return Ok(());
        }
        let needs = needs();
        let Some(rejection) = needs.iter().filter_map(RequiredAccess::keys).find_map(|keys| self.reject_by_split(keys))
        else {
            return Ok(());
        };
        // Only a caller who may read the keys learns where they are.
        self.authenticator().authorize_locally(caller, &needs).and(Err(rejection))
    }

    /// The error for a read of these keys, if another cluster has some of them.
    pub fn reject_by_split(&self, keys: &KeyRange) -> Option<Status> {
        if let Err(moved) = self.member().check_not_moved(keys) {
            return Some(moved.into());
        }
        let replication = self.member().replication();
        let row = replication.migration.as_ref().filter(|_| replication.is_migrating())?;
        let is_outside = !row.prefix().is_empty() && !is_within_prefix(keys, &row.prefix());
        is_outside.then(|| grpc_status::with_detail(&grpc_status::migration_rejected(), &row.describe_other_keys()))
    }

    /// Why a cluster that is [`holdfast_base::types::Condition::Detached`] serves no watch.
    pub fn reject_as_detached(&self) -> Status {
        self.check_keys_visible().err().unwrap_or_else(|| not_primary(&self.member().replication()))
    }
}

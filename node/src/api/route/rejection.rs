//! The errors of calls that this cluster does not serve.

use holdfast_base::rt;
use holdfast_base::types::RequestClass;
use holdfast_proto::log::Replication;
use holdfast_proto::metadata::PRIMARY;
use holdfast_proto::reason::Reason;
use holdfast_proto::v1::MigrationPhase;
use tonic::metadata::MetadataValue;
use tonic::{Code, Status};

use super::check_keys_visible;
use crate::api::call::CallContext;
use crate::api::grpc_status;
use crate::member::Member;
use crate::replication::MigrationError;

/// After a change of roles, while balancers and names may still lead here, clients are to repeat their calls. Later
/// that would only hide the reason, because the text must be replaced for etcd's Go client (`client_kind.rs`).
const REPEATABLE_MS_MAX: u64 = 60_000;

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

/// For a write or a linearizable read that has changed nothing.
pub fn rejected(member: &Member, call: &CallContext) -> Status {
    let row = member.replication();
    // The copy has ended just now.
    let is_served_now = row.forwards() && call.class != RequestClass::Essential;
    let status = if is_served_now { grpc_status::lagging() } else { not_primary(&row) };
    if row.is_primary() {
        return call.as_unexecuted(status);
    }
    // A lock takes several writes, and an earlier one may have been executed.
    if call.class == RequestClass::Essential { status } else { grpc_status::as_not_proposed(status) }
}

/// For a read while the keys are no state that a client may see.
pub(super) fn hidden_keys(row: &Replication) -> Status {
    match row.is_primary() {
        true if row.hides_keys() => not_primary(row),
        true => grpc_status::lagging(),
        false => grpc_status::as_not_proposed(grpc_status::seeding()),
    }
}

/// Why a cluster that is [`holdfast_base::types::Condition::Detached`] serves no watch.
pub fn detached(member: &Member) -> Status {
    check_keys_visible(member).err().unwrap_or_else(|| not_primary(&member.replication()))
}

/// For a call that has failed at the source of a migration. Without details, which may name addresses and the keys of
/// others.
pub fn source_failed(error: MigrationError) -> Status {
    if let Some(status) = error.answer() {
        return Status::new(status.code(), status.message());
    }
    match error {
        MigrationError::Request(_) | MigrationError::Rejected(_) => error.into(),
        _ => grpc_status::source_unavailable(),
    }
}

//! Rejects reads of the keys that a split leaves to another cluster, during the split and after it.

use holdfast_base::types::{KeyRange, RangeEnd};
use holdfast_store::auth::{Caller, RequiredAccess};
use holdfast_store::policy::is_within_prefix;
use tonic::Status;

use super::{Need, Route, current};
use crate::api::call::ApiContext;
use crate::api::{ClientKind, grpc_status};
use crate::member::Member;

/// Fails if another cluster has some of the keys, and names that cluster. Call it after the read's barrier.
pub fn check_keys_are_here(
    context: &ApiContext,
    client: ClientKind,
    caller: &Caller,
    needs: impl FnOnce() -> Vec<RequiredAccess>,
) -> Result<(), Status> {
    let member = context.member();
    let has_all_keys = || member.policy().is_none() && current(member, Need::LinearizableRead) == Route::Here;
    if client == ClientKind::Migration || has_all_keys() {
        return Ok(());
    }
    let needs = needs();
    let Some(rejection) = needs.iter().filter_map(RequiredAccess::keys).find_map(|keys| reject_by_split(member, keys))
    else {
        return Ok(());
    };
    // Only a caller who may read the keys learns where they are.
    context.authenticator().authorize_locally(caller, &needs).and(Err(rejection))
}

/// For a listing, whose caller is authorized. It shows what this cluster stores, so only its first key decides, and a
/// scope that contains the prefix of the migration is always served.
pub fn check_scope_is_here(member: &Member, scope: &KeyRange) -> Result<(), Status> {
    if member.replication().migration.as_ref().is_some_and(|row| scope.contains(&row.prefix())) {
        return Ok(());
    }
    let first_key = KeyRange { start: scope.start.clone(), end: RangeEnd::Single };
    reject_by_split(member, &first_key).map_or(Ok(()), Err)
}

/// The error for a read of these keys, if another cluster has some of them.
pub fn reject_by_split(member: &Member, keys: &KeyRange) -> Option<Status> {
    if let Err(moved) = member.check_not_moved(keys) {
        return Some(moved.into());
    }
    let replication = member.replication();
    let row = replication.migration.as_ref().filter(|_| replication.is_migrating())?;
    let is_outside = !row.prefix().is_empty() && !is_within_prefix(keys, &row.prefix());
    is_outside.then(|| grpc_status::with_detail(&grpc_status::migration_rejected(), &row.describe_other_keys()))
}

//! Recognizes writes that release a lock or a lease. Limits and switches let them pass, because other tenants may wait
//! for the lock.

use bytes::Bytes;
use holdfast_base::types::{LeaseId, RequestClass};
use holdfast_proto::etcdserverpb::RequestOp;
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::log::command::Request;
use holdfast_store::auth::{self, RequiredAccess};
use holdfast_store::lock::key;
use holdfast_store::mvcc;
use tonic::Status;

use crate::api::call::{ApiContext, CallContext};
use crate::api::grpc_status::{self, OrStatus as _};
use crate::requests::Hold;

/// Whether a write passes although a limit or a switch would reject it.
pub(super) async fn is_exempt_release(
    context: &ApiContext,
    request: &Request,
    call: &CallContext,
) -> Result<bool, Status> {
    let Some(release) = Release::of(request) else { return Ok(false) };
    let (caller, mut needs) = (call.caller.clone(), auth::required_access_of_command(request, None));
    // An unknown lease has no keys, and a flood of them must not queue ahead of real releases.
    needs.retain(|need| !matches!(need, RequiredAccess::WriteKeysOf(id) if !context.member().has_lease(*id)));
    if !context
        .reads()
        .lookup(RequestClass::Completion, call.deadline, move |view| auth::is_permitted(view, &caller, &needs))
        .await?
        .or_status()?
    {
        return Ok(false);
    }
    match release.target(context, call).await? {
        Target::Held(hold) => Ok(context.admission().admit_release(Some(hold))),
        Target::Absent if context.admission().admit_release(None) => {
            // It may be an ordinary key that this member has not applied yet.
            context.read_barrier(call).await.map_err(grpc_status::as_not_proposed)?;
            Ok(!matches!(release.target(context, call).await?, Target::OtherKey))
        }
        Target::Absent | Target::OtherKey => Ok(false),
    }
}

/// What a release names, as of this member's state.
enum Target {
    Held(Hold),
    Absent,
    OtherKey,
}

enum Release<'r> {
    Lease(LeaseId),
    Lock(&'r Bytes),
}

impl<'r> Release<'r> {
    /// As the Lock and Election services write it, and the recipes of client libraries.
    fn of(request: &'r Request) -> Option<Self> {
        let (delete, conditions) = match request {
            Request::LeaseRevoke(revoke) => return Some(Self::Lease(LeaseId(revoke.id))),
            Request::DeleteRange(delete) => (delete, &[][..]),
            Request::Txn(txn) => match (&txn.success[..], &txn.failure[..]) {
                ([RequestOp { request: Some(Op::RequestDeleteRange(delete)) }], []) => (delete, &txn.compare[..]),
                _ => return None,
            },
            _ => return None,
        };
        let is_lock_key = key::prefix_of_key(&delete.key).is_some();
        let is_plain =
            conditions.len() <= 1 && conditions.iter().all(|it| it.key == delete.key && it.range_end.is_empty());
        (is_lock_key && is_plain && delete.range_end.is_empty()).then_some(Self::Lock(&delete.key))
    }

    async fn target(&self, context: &ApiContext, call: &CallContext) -> Result<Target, Status> {
        let name = match *self {
            Self::Lease(id) if context.member().has_lease(id) => return Ok(Target::Held(Hold::Lease(id))),
            Self::Lease(_) => return Ok(Target::Absent),
            Self::Lock(name) => name,
        };
        let key = name.clone();
        // Overload must not reject it either.
        let found = context
            .reads()
            .lookup(RequestClass::Completion, call.deadline, move |view| mvcc::key_meta(view, &key))
            .await?
            .or_status()?;
        let Some(meta) = found else { return Ok(Target::Absent) };
        let is_lock = key::is_waiter_key(name, meta.lease);
        Ok(if is_lock { Target::Held(Hold::Lock(meta.create_revision)) } else { Target::OtherKey })
    }
}

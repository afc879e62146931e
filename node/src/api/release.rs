//! Recognizes writes that release a lock or a lease. Limits and switches let them pass, because other tenants may wait
//! for the lock. Releases that may have no effect can be repeated for ever, so they have a rate of their own.

use holdfast_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::{Compare, RequestOp};
use holdfast_proto::log::Command;
use holdfast_proto::log::command::Request;

use crate::auth::{self, Caller};
use crate::lock::key;
use crate::mvcc;
use crate::ops::Ops;
use crate::types::LeaseId;

pub(super) fn is_exempt_release(ops: &Ops, command: &Command, caller: &Caller) -> bool {
    let Some(request) = &command.request else { return false };
    let Some(release) = Release::of(request).filter(|_| ops.policy().is_some()) else { return false };
    let is_permitted = || ops.is_permitted(caller, &auth::required_access_of_command(request, None)).unwrap_or(false);
    match release.target(ops) {
        Target::Held if command.guard.is_none() && is_permitted() => true,
        Target::Held | Target::Unknown => ops.admit_doubtful_release(),
        Target::OtherKey => false,
    }
}

/// What a release names, as of this member's state.
enum Target {
    Held,
    /// It was released already, or this member has not applied it yet.
    Unknown,
    OtherKey,
}

enum Release<'r> {
    Lease(LeaseId),
    Lock { name: &'r [u8], conditions: &'r [Compare] },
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
        (is_lock_key && is_plain && delete.range_end.is_empty()).then_some(Self::Lock { name: &delete.key, conditions })
    }

    fn target(&self, ops: &Ops) -> Target {
        let (name, conditions) = match *self {
            Self::Lease(id) => return if ops.has_lease(id) { Target::Held } else { Target::Unknown },
            Self::Lock { name, conditions } => (name, conditions),
        };
        let Ok(Some(meta)) = mvcc::key_meta(&*ops.store().engine().view(), name) else { return Target::Unknown };
        let is_same_holder = |compare: &Compare| {
            (compare.target, compare.result) == (CompareTarget::Create as i32, CompareResult::Equal as i32)
                && compare.target_union == Some(TargetUnion::CreateRevision(meta.create_revision.0))
        };
        let lock_key = key::prefix_of_key(name).zip(meta.lease).map(|(queue, lease)| key::waiter_key(queue, lease.0));
        match lock_key.filter(|lock_key| lock_key == name) {
            Some(_) if conditions.iter().all(is_same_holder) => Target::Held,
            Some(_) => Target::Unknown,
            None => Target::OtherKey,
        }
    }
}

//! Required access: every key that a request reads or writes.
//!
//! Only this file maps requests to keys. All branches of a transaction count, at every depth. Comparisons, additions
//! and returned previous values are reads. Attaching a lease requires write access to all its keys, as it deletes them
//! when it expires.

use bytes::Bytes;
use holdfast_base::types::{KeyRange, LeaseId};
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use holdfast_proto::log::Guard;
use holdfast_proto::log::command::Request;
use holdfast_proto::log::guard::Held;

use super::BuiltinRole;
use crate::lock::key;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequiredAccess {
    Read(KeyRange),
    Write(KeyRange),
    /// Write access to every key attached to the lease.
    WriteKeysOf(LeaseId),
    /// Read access to every key attached to the lease.
    ReadKeysOf(LeaseId),
    /// Any authenticated user.
    User,
    /// This role, or `root`.
    Role(BuiltinRole),
    /// The role `root`.
    Root,
}

impl RequiredAccess {
    /// The keys that the request names.
    pub fn keys(&self) -> Option<&KeyRange> {
        match self {
            Self::Read(keys) | Self::Write(keys) => Some(keys),
            Self::WriteKeysOf(_) | Self::ReadKeysOf(_) | Self::User | Self::Role(_) | Self::Root => None,
        }
    }

    /// Whether its check reads the keys of a lease. Users and roles are in memory.
    pub fn needs_disk(&self) -> bool {
        matches!(self, Self::WriteKeysOf(_) | Self::ReadKeysOf(_))
    }
}

#[derive(Clone, Copy, Debug)]
pub enum KeyRequest<'r> {
    Range(&'r RangeRequest),
    Put(&'r PutRequest),
    DeleteRange(&'r DeleteRangeRequest),
    Txn(&'r TxnRequest),
    Watch(&'r KeyRange),
}

/// In the order of the request's fields.
pub fn required_access(request: KeyRequest<'_>) -> Vec<RequiredAccess> {
    let mut needs = Vec::new();
    match request {
        KeyRequest::Range(range) => add_range(range, &mut needs),
        KeyRequest::Put(put) => add_put(put, &mut needs),
        KeyRequest::DeleteRange(delete) => add_delete(delete, &mut needs),
        KeyRequest::Txn(txn) => add_txn(txn, &mut needs),
        KeyRequest::Watch(keys) => needs.push(RequiredAccess::Read(keys.clone())),
    }
    needs
}

/// Same for a logged command. Its fencing guard requires read access, because a rejection names the holder.
pub fn required_access_of_command(request: &Request, guard: Option<&Guard>) -> Vec<RequiredAccess> {
    let mut needs = required_access_of_request(request);
    needs.extend(guard.and_then(keys_of_guard).map(RequiredAccess::Read));
    needs
}

/// The keys that the check of a guard may read.
pub fn keys_of_guard(guard: &Guard) -> Option<KeyRange> {
    Some(match guard.held.as_ref()? {
        Held::Name(name) => key::queue_range(&key::prefix_of_name(name)),
        Held::Key(key) => match key::prefix_of_key(key) {
            Some(queue) => key::queue_range(queue),
            None => KeyRange::from_wire(key.clone(), Bytes::new()),
        },
    })
}

fn required_access_of_request(request: &Request) -> Vec<RequiredAccess> {
    match request {
        Request::Put(put) => required_access(KeyRequest::Put(put)),
        Request::DeleteRange(delete) => required_access(KeyRequest::DeleteRange(delete)),
        Request::Txn(txn) => required_access(KeyRequest::Txn(txn)),
        Request::LeaseGrant(_) => vec![RequiredAccess::User],
        Request::LeaseRevoke(revoke) => vec![RequiredAccess::User, RequiredAccess::WriteKeysOf(LeaseId(revoke.id))],
        // These affect all users.
        Request::Compact(_) | Request::Alarm(_) | Request::PolicyChange(_) | Request::RaiseFeatureLevel(_) => {
            vec![RequiredAccess::Role(BuiltinRole::Operator)]
        }
        Request::JumpRevision(_)
        | Request::AuthChange(_)
        | Request::LeaseExpire(_)
        | Request::LeaseCheckpoint(_)
        | Request::ReplicationChange(_) => vec![RequiredAccess::Root],
    }
}

fn add_range(range: &RangeRequest, needs: &mut Vec<RequiredAccess>) {
    needs.push(RequiredAccess::Read(KeyRange::from_wire(range.key.clone(), range.range_end.clone())));
}

fn add_put(put: &PutRequest, needs: &mut Vec<RequiredAccess>) {
    let key = KeyRange::from_wire(put.key.clone(), Bytes::new());
    needs.push(RequiredAccess::Write(key.clone()));
    if put.lease != 0 {
        needs.push(RequiredAccess::WriteKeysOf(LeaseId(put.lease)));
    }
    if put.prev_kv || put.add.is_some() {
        needs.push(RequiredAccess::Read(key));
    }
}

fn add_delete(delete: &DeleteRangeRequest, needs: &mut Vec<RequiredAccess>) {
    let keys = KeyRange::from_wire(delete.key.clone(), delete.range_end.clone());
    needs.push(RequiredAccess::Write(keys.clone()));
    if delete.prev_kv {
        needs.push(RequiredAccess::Read(keys));
    }
}

fn add_txn(txn: &TxnRequest, needs: &mut Vec<RequiredAccess>) {
    for compare in &txn.compare {
        needs.push(RequiredAccess::Read(KeyRange::from_wire(compare.key.clone(), compare.range_end.clone())));
    }
    txn.success.iter().chain(&txn.failure).for_each(|op| add_op(op, needs));
    // The response contains the revision.
    if needs.is_empty() {
        needs.push(RequiredAccess::User);
    }
}

fn add_op(op: &RequestOp, needs: &mut Vec<RequiredAccess>) {
    match &op.request {
        Some(Op::RequestRange(range)) => add_range(range, needs),
        Some(Op::RequestPut(put)) => add_put(put, needs),
        Some(Op::RequestDeleteRange(delete)) => add_delete(delete, needs),
        Some(Op::RequestTxn(txn)) => add_txn(txn, needs),
        None => {}
    }
}

#[cfg(test)]
#[path = "required_access_tests.rs"]
mod tests;

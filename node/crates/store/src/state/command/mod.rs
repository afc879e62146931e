//! Converts requests to log commands.
//!
//! Value checksums are computed here, on the member that received the request, replicated, and verified in apply and on
//! every read.

pub(super) mod context;
mod counter;
pub(super) mod error;
mod leases;

use std::time::Duration;

use holdfast_base::types::{FeatureLevel, LeaseId, Revision, value_checksum};
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::{
    AlarmRequest, CompactionRequest, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RequestOp,
    TxnRequest,
};
use holdfast_proto::log::auth_change::Change;
use holdfast_proto::log::command::Request;
use holdfast_proto::log::rejection::Reason;
use holdfast_proto::log::{
    AuthChange, Command, Guard, JumpRevision, LeaseCheckpoint, LeaseExpire, PolicyChange, RaiseFeatureLevel,
    ReplicationChange, lease_checkpoint, policy_change, replication_change,
};

use self::error::CommandError;
use crate::auth::Caller;
use crate::lease::Checkpoint;

pub fn put(request: PutRequest) -> Command {
    of(Request::Put(request))
}

pub fn delete_range(request: DeleteRangeRequest) -> Command {
    of(Request::DeleteRange(request))
}

pub fn txn(request: TxnRequest) -> Command {
    of(Request::Txn(request))
}

pub fn compact(request: CompactionRequest) -> Command {
    of(Request::Compact(request))
}

pub fn jump_revision(revision: Revision) -> Command {
    as_internal(of(Request::JumpRevision(JumpRevision { revision: revision.0 })))
}

/// Raises the TTL to the minimum. Not done in apply, because the minimum depends on the member's election timeout. The
/// ID must be set.
pub fn lease_grant(mut request: LeaseGrantRequest, ttl_min: Duration) -> Command {
    request.ttl = raised_ttl(request.ttl, ttl_min);
    of(Request::LeaseGrant(request))
}

/// Gives a put with a TTL the ID of its lease, and raises the TTL like [`lease_grant`].
pub fn assign_lease(put: &mut PutRequest, id: LeaseId, ttl_min: Duration) {
    put.lease = id.0;
    put.ttl = raised_ttl(put.ttl, ttl_min);
}

fn raised_ttl(ttl_s: i64, ttl_min: Duration) -> i64 {
    ttl_s.max(i64::try_from(ttl_min.as_millis().div_ceil(1000)).unwrap_or(i64::MAX))
}

/// The leases that the puts of any branch would grant.
pub fn leases_of_puts(request: &Request) -> Vec<LeaseId> {
    let mut ids = Vec::new();
    for_each_put(request, &mut |put| ids.extend((put.ttl > 0).then_some(LeaseId(put.lease))));
    ids
}

pub fn lease_revoke(request: LeaseRevokeRequest) -> Command {
    of(Request::LeaseRevoke(request))
}

pub fn alarm(request: AlarmRequest) -> Command {
    of(Request::Alarm(request))
}

/// An alarm request of the leader. Does not clear alarms of operators.
pub fn alarm_of_member(request: AlarmRequest) -> Command {
    Command { raised_by_member: true, ..as_internal(alarm(request)) }
}

/// `leader_term` is the proposer's term.
pub fn lease_expire(ids: &[LeaseId], leader_term: u64) -> Command {
    as_internal(of(Request::LeaseExpire(LeaseExpire { lease_ids: ids.iter().map(|id| id.0).collect(), leader_term })))
}

pub fn lease_checkpoint(checkpoints: &[Checkpoint]) -> Command {
    let to_wire = |checkpoint: &Checkpoint| lease_checkpoint::Lease {
        id: checkpoint.id.0,
        remaining_ms: checkpoint.remaining.map(|remaining| remaining.as_micros().div_ceil(1000) as u64),
    };
    as_internal(of(Request::LeaseCheckpoint(LeaseCheckpoint { leases: checkpoints.iter().map(to_wire).collect() })))
}

/// Passwords must be hashed.
pub fn auth_change(change: Change) -> Command {
    of(Request::AuthChange(AuthChange { change: Some(change) }))
}

/// This version must support the level.
pub fn raise_feature_level(level: FeatureLevel) -> Command {
    let version = env!("CARGO_PKG_VERSION").to_owned();
    of(Request::RaiseFeatureLevel(RaiseFeatureLevel { level: level.0, version, is_initial: false }))
}

/// The first level of a new cluster.
pub fn set_initial_level(level: FeatureLevel) -> Command {
    let version = env!("CARGO_PKG_VERSION").to_owned();
    of(Request::RaiseFeatureLevel(RaiseFeatureLevel { level: level.0, version, is_initial: true }))
}

pub fn policy_change(change: policy_change::Change) -> Command {
    of(Request::PolicyChange(PolicyChange { change: Some(change) }))
}

/// Takes effect only in this epoch.
pub fn replication_change(epoch: u64, change: replication_change::Change) -> Command {
    as_internal(of(Request::ReplicationChange(ReplicationChange { epoch, change: Some(change) })))
}

/// Marks a command as internal.
pub fn as_internal(command: Command) -> Command {
    Command { caller: Caller::Internal.to_wire(), ..command }
}

/// Executes the command only while the fencing guard holds, if there is one.
pub fn guarded(command: Command, guard: Option<Guard>) -> Command {
    Command { guard, ..command }
}

fn of(request: Request) -> Command {
    let mut value_checksums = Vec::new();
    for_each_put(&request, &mut |put| value_checksums.push(checksum_of(put)));
    Command { request: Some(request), value_checksums, ..Command::default() }
}

/// Rejects the whole command if a checksum is wrong or missing.
pub(super) fn check_values(request: &Request, checksums: &[u32]) -> Result<(), CommandError> {
    let mut given = checksums.iter();
    let mut damaged_key = None;
    for_each_put(request, &mut |put| {
        if given.next() != Some(&checksum_of(put)) && damaged_key.is_none() {
            damaged_key = Some(put.key.clone());
        }
    });
    match damaged_key {
        None if given.next().is_none() => Ok(()),
        None => Err(CommandError::rejected(Reason::ChecksumMismatch, "more checksums than values")),
        Some(key) => {
            let detail = format!("value checksum mismatch: key {}", key.escape_ascii());
            Err(CommandError::rejected(Reason::ChecksumMismatch, detail))
        }
    }
}

fn checksum_of(put: &PutRequest) -> u32 {
    value_checksum(&put.key, &put.value)
}

/// In the order of the checksums.
pub fn for_each_put(request: &Request, show: &mut dyn FnMut(&PutRequest)) {
    match request {
        Request::Put(put) => show(put),
        Request::Txn(txn) => for_each_operation(txn, &mut |operation| {
            if let Op::RequestPut(put) = operation {
                show(put);
            }
        }),
        Request::DeleteRange(_)
        | Request::Compact(_)
        | Request::JumpRevision(_)
        | Request::LeaseGrant(_)
        | Request::LeaseRevoke(_)
        | Request::LeaseExpire(_)
        | Request::LeaseCheckpoint(_)
        | Request::AuthChange(_)
        | Request::RaiseFeatureLevel(_)
        | Request::PolicyChange(_)
        | Request::ReplicationChange(_)
        | Request::Alarm(_) => {}
    }
}

/// Visits all branches, depth first. A nested transaction comes before its own operations.
pub fn for_each_operation(txn: &TxnRequest, visit: &mut dyn FnMut(&Op)) {
    for_each_in_branch(&txn.success, visit);
    for_each_in_branch(&txn.failure, visit);
}

fn for_each_in_branch(branch: &[RequestOp], visit: &mut dyn FnMut(&Op)) {
    for operation in branch.iter().flat_map(|op| &op.request) {
        visit(operation);
        if let Op::RequestTxn(nested) = operation {
            for_each_operation(nested, visit);
        }
    }
}

/// In all branches.
pub(super) fn puts_of(txn: &TxnRequest) -> usize {
    puts_of_ops(&txn.success) + puts_of_ops(&txn.failure)
}

pub(super) fn puts_of_ops(ops: &[RequestOp]) -> usize {
    let mut puts = 0;
    for_each_in_branch(ops, &mut |operation| puts += usize::from(matches!(operation, Op::RequestPut(_))));
    puts
}

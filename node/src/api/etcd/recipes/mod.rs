//! Shared by Lock and Election: enqueue a key attached to a lease, then wait until it is the first.
//!
//! ```text
//!   call --> task: lease? -> enqueue (a KV transaction) ----> wait until first ----> response
//!     |                                                          |
//!     `-- client gone, deadline passed, node stops --------------'--> dequeue: the key is deleted
//! ```
//!
//! Keys and order are those of etcd's recipes, so etcd clients can share the queues. Each call runs in its own task, to
//! delete its key if the client disconnects; otherwise the key would block the queue. Callers need write permission for
//! their key and read permission for the queue. Cleanup runs as an internal caller, as permissions may have changed.

pub(crate) mod election;
pub(crate) mod lock;
mod waiters;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use holdfast_base::rt;
use holdfast_base::types::{Condition, KeyRange, Revision};
use holdfast_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use holdfast_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::response_op::Response as OpResponse;
use holdfast_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RangeResponse,
    RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use holdfast_proto::mvccpb::KeyValue;
use holdfast_store::auth::{Caller, RequiredAccess};
use holdfast_store::lock::key;
use tokio::sync::oneshot;
use tonic::metadata::MetadataMap;
use tonic::{Code, Status};

use self::waiters::{WaiterPermit, Waiters};
use super::kv::KvService;
use super::lease::LeaseService;
use crate::api::call::shutdown::TerminationSignal;
use crate::api::call::{ApiContext, CallContext};
use crate::api::{ApiOptions, ClientKind, grpc_status, route, write};
use crate::member::Deadline;
use crate::net;
use crate::requests::{LockOutcome, LockWaiter};

/// TTL of new leases in seconds. As in etcd.
const LEASE_TTL_S: i64 = 60;
/// Retry interval while there is no leader.
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
/// How long after the client's deadline the outcome of an enqueue is awaited, because its key must be deleted.
const LATE_OUTCOME_WAIT: Duration = Duration::from_secs(10);
/// How long deleting an abandoned key is retried. Otherwise it ends with its lease.
const DEQUEUE_TIMEOUT_MS: u64 = 60_000;
/// Of a key in an error. gRPC libraries reject a status of over 8 KiB.
const NAMED_KEY_BYTES_MAX: usize = 512;

pub struct LockRecipe {
    context: ApiContext,
    kv: Arc<KvService>,
    leases: Arc<LeaseService>,
    waiters: Waiters,
    stopping: TerminationSignal,
}

pub struct AcquireRequest {
    pub name: Bytes,
    /// 0 creates a lease.
    pub lease: i64,
    /// Value of the key. `None` for locks.
    pub value: Option<Bytes>,
    /// The client's deadline. Without one, the wait ends with the lease.
    pub deadline: Option<Deadline>,
}

pub struct AcquiredKey {
    pub key: Bytes,
    /// The fencing token.
    pub created: Revision,
    pub lease: i64,
    /// Header of the transaction that enqueued the key.
    pub header: Option<ResponseHeader>,
    /// Revision at which the key was first in the queue.
    pub acquired_revision: Revision,
}

struct EnqueuedKey {
    waiter: LockWaiter,
    lease: i64,
    created: CreatedResources,
    /// Of the key. Each later call of the session increases it, and then has to delete the key.
    version: i64,
    header: Option<ResponseHeader>,
}

/// What to delete if the call fails.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CreatedResources {
    /// The session's key was already in the queue. If it is first, an earlier call holds the lock.
    Nothing,
    Key,
    Lease,
}

pub fn deadline_of(metadata: &MetadataMap) -> Option<Deadline> {
    net::timeout_of(metadata.as_ref()).map(Deadline::after)
}

impl LockRecipe {
    pub fn new(
        context: &ApiContext,
        kv: &Arc<KvService>,
        leases: &Arc<LeaseService>,
        options: &ApiOptions,
    ) -> Arc<Self> {
        Arc::new(Self {
            context: context.clone(),
            kv: Arc::clone(kv),
            leases: Arc::clone(leases),
            waiters: Waiters::default(),
            stopping: TerminationSignal::new(context, options),
        })
    }

    /// Enqueues a key and waits until it is first.
    pub async fn acquire(
        self: &Arc<Self>,
        candidate: AcquireRequest,
        call: CallContext,
    ) -> Result<AcquiredKey, Status> {
        let Some(permit) = self.waiters.admit(call.caller.name()) else {
            return Err(self.context.admission().reject_by_overload(call.class.priority()).into());
        };
        self.context.reject_if_leaderless(call.client_kind).await?;
        // From its first write on, the call must not be rejected as if it had done nothing.
        let call = CallContext { client_kind: ClientKind::Other, ..call };
        let ((answer, mut answered), deadline) = (oneshot::channel(), candidate.deadline);
        rt::spawn(Arc::clone(self).run(candidate, call, permit, answer));
        tokio::select! {
            biased;
            result = &mut answered => return result.unwrap_or_else(|_panicked| Err(grpc_status::stopped())),
            () = sleep_until_deadline(deadline) => answered.close(),
        }
        // Either the task has sent its result by now, or it deletes the key.
        answered.try_recv().unwrap_or_else(|_| Err(net::deadline_exceeded()))
    }

    async fn run(
        self: Arc<Self>,
        candidate: AcquireRequest,
        call: CallContext,
        _waits: WaiterPermit,
        mut answer: oneshot::Sender<Result<AcquiredKey, Status>>,
    ) {
        let enqueued = match self.enqueue(&candidate, &answer, call.clone()).await {
            Ok(entered) => entered,
            Err(status) => {
                let _caller_gone = answer.send(Err(status));
                return;
            }
        };
        // Also after a demotion: this cluster could not delete the key, but gets the deletions of those before it.
        let mut stopping = self.stopping.clone();
        let result = tokio::select! {
            biased;
            () = answer.closed() => Err(Status::cancelled("context canceled")),
            stopped = stopping.shutdown_requested() => Err(stopped),
            () = self.context.health().wait_for(Condition::Detached) => Err(route::detached(self.context.member())),
            // The key would reach the front unnoticed, and block all others.
            () = self.context.health().wait_until_stalled() => Err(grpc_status::lagging()),
            waited = self.context.reads().wait_for_lock(&enqueued.waiter) => match waited {
                Ok(LockOutcome::Acquired(reached)) => {
                    self.check_read_access(&enqueued.waiter.prefix, &call).map(|()| reached)
                }
                Ok(LockOutcome::KeyDeleted) => Err(grpc_status::session_expired()),
                Ok(LockOutcome::Blocked(key)) => {
                    self.check_read_access(&enqueued.waiter.prefix, &call).and(Err(blocked_by(&key)))
                }
                Err(error) => Err(error.into()),
            },
        };
        let held = result.map(|reached| AcquiredKey {
            key: enqueued.waiter.key.clone(),
            created: enqueued.waiter.created,
            lease: enqueued.lease,
            header: enqueued.header,
            acquired_revision: reached,
        });
        let has_come = held.is_ok();
        let is_taken = answer.send(held).is_ok();
        if !(has_come && is_taken) {
            self.dequeue(enqueued, call).await;
        }
    }

    /// Permissions may have changed during the wait.
    fn check_read_access(&self, queue: &Bytes, call: &CallContext) -> Result<(), Status> {
        if !self.context.member().auth_cache().is_enabled() {
            return Ok(());
        }
        self.context.authenticator().reauthorize(&call.caller, &[RequiredAccess::Read(key::queue_range(queue))])
    }

    /// Adds a key to the queue, or takes over the session's existing one.
    async fn enqueue(
        &self,
        candidate: &AcquireRequest,
        answer: &oneshot::Sender<Result<AcquiredKey, Status>>,
        call: CallContext,
    ) -> Result<EnqueuedKey, Status> {
        let queue = Bytes::from(key::prefix_of_name(&candidate.name));
        // As in etcd, enqueueing requires read permission. Checked here, because apply would have to scan the whole
        // queue.
        self.context
            .authenticator()
            .authorize(&call.caller, &[RequiredAccess::Read(key::queue_range(&queue))], call.deadline)
            .await?;
        let lease = self.get_or_grant_lease(candidate.lease, &queue, call.clone()).await?;
        let key = Bytes::from(key::waiter_key(&queue, lease));
        let put = PutRequest {
            key: key.clone(),
            value: candidate.value.clone().unwrap_or_default(),
            lease,
            ..PutRequest::default()
        };
        let read_existing = RangeRequest { key: key.clone(), ..RangeRequest::default() };
        let take_over = PutRequest { ignore_value: candidate.value.is_none(), ..put.clone() };
        let txn = TxnRequest {
            failure: vec![operation(Op::RequestRange(read_existing)), operation(Op::RequestPut(take_over))],
            ..txn_if_created_at(&key, Revision(0), Op::RequestPut(put))
        };
        let before = self.context.member().revision()?;
        let (mut is_uncertain, is_temporary) = (false, |status: &Status| status.code() == Code::ResourceExhausted);
        let outcome_by = candidate.deadline.map(|_| Deadline::at(call.deadline.instant() + LATE_OUTCOME_WAIT));
        let answered = loop {
            match self.kv.answer_txn(txn.clone(), Ok(None), CallContext { outcome_by, ..call.clone() }).await {
                // Retry, as the transaction is idempotent. But not for a client that is gone: it may have called again,
                // and this call would take over the key.
                Err(status)
                    if (grpc_status::is_outcome_unknown(&status) || is_uncertain && is_temporary(&status))
                        && !call.deadline.is_expired()
                        && !answer.is_closed() =>
                {
                    is_uncertain = true;
                    rt::sleep(RETRY_INTERVAL).await;
                }
                answered => break answered,
            }
        };
        let entered = match answered {
            Ok(entered) => entered,
            Err(status) => {
                if candidate.lease == 0 {
                    self.revoke(lease, call).await;
                } else if is_uncertain && status.code() != Code::NotFound {
                    // An earlier attempt may have created the key, unless its lease is gone.
                    return Err(grpc_status::outcome_unknown());
                }
                return Err(status);
            }
        };
        let present = existing_key(&entered);
        let created = present.map(|kv| kv.create_revision).or(entered.header.as_ref().map(|header| header.revision));
        let made = match present {
            _ if candidate.lease == 0 => CreatedResources::Lease,
            // An earlier attempt has created it.
            Some(kv) if is_uncertain && kv.create_revision > before.0 => CreatedResources::Key,
            Some(_) => CreatedResources::Nothing,
            None => CreatedResources::Key,
        };
        let waiter = LockWaiter { prefix: queue, key, created: Revision(created.unwrap_or_default()) };
        let version = present.map_or(0, |kv| kv.version) + 1;
        Ok(EnqueuedKey { waiter, lease, created: made, version, header: entered.header })
    }

    /// Sets the value of the key, if it was not created again.
    pub async fn proclaim(
        &self,
        waiter: &LockWaiter,
        lease: i64,
        value: Bytes,
        call: CallContext,
    ) -> Result<ResponseHeader, Status> {
        let put = PutRequest { key: waiter.key.clone(), value, lease, ..PutRequest::default() };
        let answer = self.run_if_held(&waiter.key, waiter.created, Op::RequestPut(put), call).await?;
        answer.header.filter(|_| answer.succeeded).ok_or_else(grpc_status::not_election_leader)
    }

    /// Runs an operation on the key, if it was not created again.
    pub async fn run_if_held(
        &self,
        key: &Bytes,
        created: Revision,
        op: Op,
        call: CallContext,
    ) -> Result<TxnResponse, Status> {
        self.kv.answer_txn(txn_if_created_at(key, created, op), Ok(None), call).await
    }

    /// Returns the given lease, or creates one for `key` if it is 0.
    pub async fn get_or_grant_lease(&self, named: i64, key: &Bytes, call: CallContext) -> Result<i64, Status> {
        if named != 0 {
            return Ok(named);
        }
        // A grant belongs to no prefix, so a caller whose write will be rejected could still fill the log with them.
        let (admission, keys) = (self.context.admission(), KeyRange::from_wire(key.clone(), Bytes::new()));
        let needs = [RequiredAccess::Write(keys)];
        write::authorize(&self.context, &needs, &call).await?;
        let tenants = admission.find_tenants(&call.caller, || needs.to_vec());
        let checked = tenants.and_then(|tenants| Ok(tenants.check_rates()?));
        checked.map_err(|error| admission.count_rejection(error, call.class.priority()))?;
        Ok(self.leases.answer_grant(LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 }, call).await?.id)
    }

    /// Deletes what a failed call created.
    async fn dequeue(&self, enqueued: EnqueuedKey, call: CallContext) {
        let until = Deadline::after_ms(DEQUEUE_TIMEOUT_MS);
        let call = CallContext { deadline: until, caller: Caller::Internal, ..call };
        let LockWaiter { prefix, key, created } = enqueued.waiter;
        match enqueued.created {
            CreatedResources::Lease => return self.revoke(enqueued.lease, call).await,
            CreatedResources::Nothing => {
                let name = &prefix[..prefix.len() - 1];
                let first = retry(until, || self.holder(name, call.clone())).await;
                if first.is_none_or(|first| first.kvs.first().is_none_or(|first| first.key == key)) {
                    return;
                }
            }
            CreatedResources::Key => {}
        }
        let delete = Op::RequestDeleteRange(DeleteRangeRequest { key: key.clone(), ..Default::default() });
        let mut txn = txn_if_created_at(&key, created, delete);
        txn.compare.push(equal(&key, CompareTarget::Version, TargetUnion::Version(enqueued.version)));
        retry(until, || self.kv.answer_txn(txn.clone(), Ok(None), call.clone())).await;
    }

    async fn revoke(&self, id: i64, call: CallContext) {
        let until = Deadline::after_ms(DEQUEUE_TIMEOUT_MS);
        let call = CallContext { deadline: until, caller: Caller::Internal, ..call };
        retry(until, || self.leases.answer_revoke(LeaseRevokeRequest { id }, call.clone())).await;
    }

    /// The holder of a lock or election: the key with the smallest create revision.
    pub async fn holder(&self, name: &[u8], call: CallContext) -> Result<RangeResponse, Status> {
        let (key, range_end) = key::queue_range(&key::prefix_of_name(name)).into_wire();
        let (sort_target, sort_order) = (SortTarget::Create as i32, SortOrder::Ascend as i32);
        let request = RangeRequest { key, range_end, limit: 1, sort_target, sort_order, ..RangeRequest::default() };
        self.kv.answer_range(request, call).await
    }

    pub async fn delete(&self, key: Bytes, call: CallContext) -> Result<Option<ResponseHeader>, Status> {
        let request = DeleteRangeRequest { key, ..DeleteRangeRequest::default() };
        Ok(self.kv.answer_delete_range(request, Ok(None), call).await?.header)
    }
}

/// etcd would wait until the key is deleted.
fn blocked_by(key: &[u8]) -> Status {
    let key = key[..key.len().min(NAMED_KEY_BYTES_MAX)].escape_ascii();
    Status::failed_precondition(format!(
        "holdfast: lock blocked by an ordinary key: {key}; use another name for the lock or election, or move that key"
    ))
}

/// Retries until success, a permanent error or the deadline.
async fn retry<A, F>(until: Deadline, attempt: impl Fn() -> F) -> Option<A>
where
    F: Future<Output = Result<A, Status>>,
{
    while !until.is_expired() {
        match attempt().await {
            Err(status) if status.code() == Code::Unavailable && !grpc_status::is_stopped(&status) => {}
            Err(status) if status.code() == Code::ResourceExhausted => {}
            answered => return answered.ok(),
        }
        rt::sleep(RETRY_INTERVAL).await;
    }
    None
}

async fn sleep_until_deadline(until: Option<Deadline>) {
    match until {
        Some(until) => rt::sleep(until.remaining()).await,
        None => futures::future::pending().await,
    }
}

fn txn_if_created_at(key: &Bytes, created: Revision, then: Op) -> TxnRequest {
    let is_created = equal(key, CompareTarget::Create, TargetUnion::CreateRevision(created.0));
    TxnRequest { compare: vec![is_created], success: vec![operation(then)], failure: Vec::new() }
}

fn equal(key: &Bytes, target: CompareTarget, value: TargetUnion) -> Compare {
    Compare {
        result: CompareResult::Equal as i32,
        target: target as i32,
        key: key.clone(),
        range_end: Bytes::new(),
        target_union: Some(value),
    }
}

fn operation(request: Op) -> RequestOp {
    RequestOp { request: Some(request) }
}

/// The existing key, if the transaction did not create it.
fn existing_key(answer: &TxnResponse) -> Option<&KeyValue> {
    let read = answer.responses.iter().filter(|_| !answer.succeeded);
    read.take(1).find_map(|response| match &response.response {
        Some(OpResponse::ResponseRange(range)) => range.kvs.first(),
        _ => None,
    })
}

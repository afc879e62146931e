//! The Lock and Election services, with the keys and rules of a member.
//!
//! ```text
//!   call --> task: read the queue -> lease? -> enqueue --> wait until first --> response
//!     `-- application gone, deadline passed, agent stops -------'--> dequeue
//! ```
//!
//! The calls are not passed on, because a member deletes a waiter's key when its call ends. Each failover would send
//! the waiter to the end of the queue. Here every step is a read or a keyed write, which any member can answer.

use std::time::Duration;

use bytes::Bytes;
use holdfast_client::relay::{Caller, ReadKind, is_outcome_unknown, is_passing, outcome_unknown, rt};
use holdfast_client::{Reason, prefix_end};
use holdfast_proto::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use holdfast_proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::response_op::Response as OpResponse;
use holdfast_proto::etcdserverpb::{
    Compare, DeleteRangeRequest, LeaseGrantRequest, LeaseGrantResponse, LeaseRevokeRequest, PutRequest, RangeRequest,
    RangeResponse, RequestOp, ResponseHeader, TxnRequest, TxnResponse,
};
use holdfast_proto::metadata::FENCING_TOKEN;
use holdfast_proto::mvccpb::KeyValue;
use holdfast_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, ProclaimRequest, ProclaimResponse, ResignRequest, ResignResponse,
};
use holdfast_proto::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use tokio::sync::oneshot;
use tonic::{Response, Status};

use crate::limits::Reservation;
use crate::methods::{DELETE_RANGE, LEASE_GRANT, LEASE_REVOKE, RANGE, TXN, Wait, Write};
use crate::service::AgentCall;
use crate::{decode, encode, unary};

/// Of the lease for a request without one. As in etcd.
const LEASE_TTL_S: i64 = 60;
/// How long the creation or the deletion of a key is repeated, also after the application is gone.
const STEP_TIMEOUT: Duration = Duration::from_secs(60);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

struct Candidate {
    call: AgentCall,
    /// Sends the steps that must end also without the application.
    persistent: Caller,
    name: Bytes,
    /// 0 creates a lease.
    lease: i64,
    /// `None` for a lock.
    value: Option<Bytes>,
}

struct EnqueuedKey {
    key: Bytes,
    lease: i64,
    created: i64,
    /// Each later call for the key increases it, and then has to delete the key.
    version: i64,
    /// False if an earlier call has created the key. That call holds the lock if the key is first.
    is_new: bool,
    header: Option<ResponseHeader>,
}

type Answerer = oneshot::Sender<Result<Response<Bytes>, Status>>;

pub(crate) async fn acquire(
    call: AgentCall,
    method: Wait,
    request: Bytes,
    permit: Reservation,
) -> Result<Response<Bytes>, Status> {
    let memory = call.agent.limits.reserve_memory(request.len());
    let (name, lease, value) = match method {
        Wait::Lock => decode(request).map(|LockRequest { name, lease }| (name, lease, None))?,
        Wait::Campaign => decode(request).map(|CampaignRequest { name, lease, value }| (name, lease, Some(value)))?,
    };
    let persistent = call.caller.for_coordination().with_timeout(Some(STEP_TIMEOUT));
    let candidate = Candidate { call: call.clone(), persistent, name, lease, value };
    let (answerer, mut answer) = oneshot::channel();
    rt::spawn_detached(async move {
        candidate.run(answerer).await;
        drop((permit, memory));
    });
    let ended = tokio::select! {
        biased;
        result = &mut answer => return result.unwrap_or_else(|_| Err(Reason::Stopped.to_status())),
        ended = call.ended() => ended,
    };
    // Either the task has sent its result by now, or it deletes the key.
    answer.close();
    answer.try_recv().unwrap_or(Err(ended))
}

impl Candidate {
    async fn run(self, mut answerer: Answerer) {
        let enqueued = match self.enter(&answerer).await {
            Ok(enqueued) => enqueued,
            Err(status) => return drop(answerer.send(Err(status))),
        };
        let waiter = self.call.caller.for_coordination();
        let waited = tokio::select! {
            biased;
            () = answerer.closed() => Err(Reason::RequestCanceled.to_status()),
            waited = waiter.wait_until_first(&self.name, &enqueued.key, enqueued.created) => waited,
        };
        let is_first = waited.is_ok();
        let is_taken = answerer.send(waited.map(|header| self.response(&enqueued, header))).is_ok();
        if !(is_first && is_taken) {
            self.dequeue(&enqueued).await;
        }
    }

    async fn enter(&self, answerer: &Answerer) -> Result<EnqueuedKey, Status> {
        // Changes nothing if the quorum or the permission to read the queue is missing.
        let before = self.first_key(&self.call.caller.for_coordination()).await?.header.unwrap_or_default().revision;
        if self.lease != 0 {
            return self.enqueue(self.lease, before, answerer).await;
        }
        let grant = encode(&LeaseGrantRequest { ttl: LEASE_TTL_S, id: 0 });
        let lease = decode::<LeaseGrantResponse>(self.persistent.write(&LEASE_GRANT, grant).await?.message)?.id;
        let enqueued = self.enqueue(lease, before, answerer).await;
        if enqueued.is_err() {
            self.revoke(lease).await;
        }
        enqueued
    }

    /// Adds a key to the queue, or takes over the one that the lease has. `before` is a revision before this call.
    async fn enqueue(&self, lease: i64, before: i64, answerer: &Answerer) -> Result<EnqueuedKey, Status> {
        let sign = if lease < 0 { "-" } else { "" };
        let key = Bytes::from([self.name.as_ref(), format!("/{sign}{:x}", lease.unsigned_abs()).as_bytes()].concat());
        let put =
            PutRequest { key: key.clone(), value: self.value.clone().unwrap_or_default(), lease, ..Default::default() };
        let take_over = PutRequest { ignore_value: self.value.is_none(), ..put.clone() };
        let read = RangeRequest { key: key.clone(), keys_only: true, ..RangeRequest::default() };
        let failure = vec![operation(Op::RequestRange(read)), operation(Op::RequestPut(take_over))];
        let txn = TxnRequest { failure, ..if_created_at(&key, 0, Op::RequestPut(put)) };

        let order = self.call.agent.enqueue_order.of(key.clone());
        let _turn = order.wait_for_turn().await;
        let mut doubts = 0;
        // Not for an application that is gone: it may have called again, and this call would take over the key.
        let failure = loop {
            if answerer.is_closed() {
                break Reason::RequestCanceled.to_status();
            }
            match transact(&self.persistent, &txn).await {
                // The cluster takes no idempotency key. A repetition finds the key of the first attempt.
                Err(status) if is_outcome_unknown(&status) => doubts += 1,
                Err(status) => break status,
                Ok(answer) => {
                    let existing = first_read(&answer);
                    let created = existing.map_or(answer.header.unwrap_or_default().revision, |kv| kv.create_revision);
                    let is_new = answer.succeeded || (doubts > 0 && created > before);
                    let version = existing.map_or(0, |kv| kv.version) + 1;
                    return Ok(EnqueuedKey { key, lease, created, version, is_new, header: answer.header });
                }
            }
            rt::sleep(RETRY_INTERVAL).await;
        };
        if doubts == 0 || Reason::of(&failure) == Some(Reason::LeaseNotFound) {
            return Err(failure);
        }
        // Deletes the key if only the attempts in doubt can have written it.
        let compare = vec![
            compare(&key, CompareResult::Greater, TargetUnion::CreateRevision(before)),
            compare(&key, CompareResult::Less, TargetUnion::Version(doubts + 1)),
        ];
        let deletion = TxnRequest { compare, success: vec![operation(delete(key))], failure: Vec::new() };
        repeat(|| transact(&self.persistent, &deletion)).await;
        Err(outcome_unknown(failure.message()))
    }

    fn response(&self, enqueued: &EnqueuedKey, first_at: ResponseHeader) -> Response<Bytes> {
        let key = enqueued.key.clone();
        if self.value.is_some() {
            let leader = LeaderKey { name: self.name.clone(), key, rev: enqueued.created, lease: enqueued.lease };
            return Response::new(encode(&CampaignResponse { header: enqueued.header, leader: Some(leader) }));
        }
        let mut response = Response::new(encode(&LockResponse { header: Some(first_at), key }));
        response.metadata_mut().insert(FENCING_TOKEN, enqueued.created.into());
        response
    }

    /// Deletes what a failed call has created.
    async fn dequeue(&self, enqueued: &EnqueuedKey) {
        let EnqueuedKey { key, lease, created, version, is_new, .. } = enqueued;
        if self.lease == 0 {
            return self.revoke(*lease).await;
        }
        if !is_new {
            let first = repeat(|| self.first_key(&self.persistent)).await;
            if first.is_none_or(|first| first.kvs.first().is_none_or(|first| first.key == key)) {
                return;
            }
        }
        let mut txn = if_created_at(key, *created, delete(key.clone()));
        txn.compare.push(compare(key, CompareResult::Equal, TargetUnion::Version(*version)));
        delete_key(&self.call, *lease, txn).await;
    }

    async fn revoke(&self, id: i64) {
        repeat(|| self.persistent.write(&LEASE_REVOKE, encode(&LeaseRevokeRequest { id }))).await;
    }

    /// The oldest key of the queue.
    async fn first_key(&self, caller: &Caller) -> Result<RangeResponse, Status> {
        let prefix = [self.name.as_ref(), b"/"].concat();
        let read = RangeRequest {
            range_end: prefix_end(&prefix),
            key: prefix.into(),
            limit: 1,
            sort_target: SortTarget::Create.into(),
            sort_order: SortOrder::Ascend.into(),
            keys_only: true,
            ..RangeRequest::default()
        };
        decode(caller.read(&RANGE, ReadKind::Range, encode(&read)).await?.message)
    }
}

/// Deletes a waiter's key with the token of `call`. If that fails, the next renewal of the lease repeats it.
pub(crate) async fn delete_key(call: &AgentCall, lease: i64, deletion: TxnRequest) {
    let caller = call.caller.for_coordination().with_timeout(Some(STEP_TIMEOUT));
    if repeat(|| transact(&caller, &deletion)).await.is_none() {
        call.agent.orphans.add(lease, deletion);
    }
}

/// Repeats an idempotent step of a cleanup.
async fn repeat<A, F: Future<Output = Result<A, Status>>>(attempt: impl Fn() -> F) -> Option<A> {
    let begun = rt::Instant::now();
    loop {
        match attempt().await {
            Err(status) if is_passing(&status) && begun.elapsed() < STEP_TIMEOUT => rt::sleep(RETRY_INTERVAL).await,
            result => return result.inspect_err(|status| tracing::warn!(%status, "lock key removal failed")).ok(),
        }
    }
}

pub(crate) async fn unlock(call: &AgentCall, request: Bytes) -> Result<Response<Bytes>, Status> {
    let UnlockRequest { key } = decode(request)?;
    let deletion = encode(&DeleteRangeRequest { key, ..DeleteRangeRequest::default() });
    let header = call.caller.for_coordination().write(&DELETE_RANGE, deletion).await?.header;
    Ok(Response::new(encode(&UnlockResponse { header })))
}

pub(crate) async fn resign(call: &AgentCall, request: Bytes) -> Result<Response<Bytes>, Status> {
    let leader = decode::<ResignRequest>(request)?.leader.ok_or_else(|| Reason::LeaderMissing.to_status())?;
    let txn = if_created_at(&leader.key, leader.rev, delete(leader.key.clone()));
    let header = transact(&call.caller.for_coordination(), &txn).await?.header;
    Ok(Response::new(encode(&ResignResponse { header })))
}

pub(crate) async fn proclaim(call: &AgentCall, request: Bytes) -> Result<Response<Bytes>, Status> {
    let ProclaimRequest { leader, value } = decode(request.clone())?;
    let Some(LeaderKey { key, rev, lease, .. }) = leader.filter(|leader| leader.lease != 0) else {
        // A member rejects it, or grants a lease.
        return unary::send_once(call, request).await;
    };
    let put = PutRequest { key: key.clone(), value, lease, ..PutRequest::default() };
    let answer = transact(&call.caller.for_coordination(), &if_created_at(&key, rev, Op::RequestPut(put))).await?;
    if !answer.succeeded {
        return Err(Reason::NotElectionLeader.to_status());
    }
    Ok(Response::new(encode(&ProclaimResponse { header: answer.header })))
}

async fn transact(caller: &Caller, txn: &TxnRequest) -> Result<TxnResponse, Status> {
    decode(unary::write(caller, &TXN, Write::Txn, encode(txn)).await?.message)
}

fn if_created_at(key: &Bytes, created: i64, then: Op) -> TxnRequest {
    let compare = vec![compare(key, CompareResult::Equal, TargetUnion::CreateRevision(created))];
    TxnRequest { compare, success: vec![operation(then)], failure: Vec::new() }
}

/// Compares the version or the create revision.
fn compare(key: &Bytes, result: CompareResult, value: TargetUnion) -> Compare {
    let target = if matches!(value, TargetUnion::Version(_)) { CompareTarget::Version } else { CompareTarget::Create };
    let (result, target) = (result.into(), target.into());
    Compare { result, target, key: key.clone(), target_union: Some(value), ..Compare::default() }
}

fn first_read(answer: &TxnResponse) -> Option<&KeyValue> {
    answer.responses.iter().find_map(|op| match &op.response {
        Some(OpResponse::ResponseRange(range)) => range.kvs.first(),
        _ => None,
    })
}

fn delete(key: Bytes) -> Op {
    Op::RequestDeleteRange(DeleteRangeRequest { key, ..DeleteRangeRequest::default() })
}

fn operation(request: Op) -> RequestOp {
    RequestOp { request: Some(request) }
}

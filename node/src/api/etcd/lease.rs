//! Lease: grant, revoke, keep alive and query, on any member.
//!
//! As in etcd, it does not matter who has granted a lease. A caller that renews or revokes it needs write access to
//! all its keys, and the list of leases needs read access to the keys of all.

use std::collections::VecDeque;
use std::pin::{Pin, pin};
use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, Stream, StreamExt};
use holdfast_base::memory::Reservation;
use holdfast_base::metrics::RpcKind::{BidiStream, Unary};
use holdfast_base::rt;
use holdfast_base::types::LeaseId;
use holdfast_proto::etcdserverpb::lease_server::Lease;
use holdfast_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse, LeaseLeasesRequest,
    LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus, LeaseTimeToLiveRequest,
    LeaseTimeToLiveResponse,
};
use holdfast_proto::log::outcome::Result as Outcome;
use holdfast_store::auth::RequiredAccess;
use holdfast_store::lease;
use holdfast_store::state::{command, validate};
use holdfast_store::storage::CountedView;
use prost::Message;
use tonic::{Request, Response, Status, Streaming};

use crate::api::call::authenticator::authorize_in;
use crate::api::call::shutdown::TerminationSignal;
use crate::api::call::{ApiContext, CallContext, RequiredRole, RpcMethod, StreamCaller};
use crate::api::grpc_status::OrStatus as _;
use crate::api::wire::large_response::Reply;
use crate::api::wire::response_stream::streamed;
use crate::api::wire::transport;
use crate::api::{ApiOptions, ClientKind, route};
use crate::member::Deadline;
use crate::net;
use crate::raft::Timing;
use crate::requests::{Leases, read_kind};

const SERVICE: &str = "etcdserverpb.Lease";

/// Renewals per batch. A batch needs one confirmation of leadership.
const RENEWAL_BATCH_MAX: usize = 1000;
/// Queued renewals per stream, 8 bytes each.
const QUEUED_RENEWALS_MAX: usize = 128 * 1024;

/// Smallest minimum TTL, for short election timeouts.
const TTL_MIN: Duration = Duration::from_secs(2);

/// Minimum TTL: 1.5 times the longest election timeout, as in etcd, because leases cannot be renewed without a leader.
pub fn ttl_min(timing: &Timing) -> Duration {
    (timing.election_max() * 3 / 2).max(TTL_MIN)
}

pub struct LeaseService {
    context: ApiContext,
    leases: Arc<Leases>,
    ttl_min: Duration,
    stopping: TerminationSignal,
    grant: RpcMethod,
    revoke: RpcMethod,
    keep_alive: RpcMethod,
    time_to_live: RpcMethod,
    list: RpcMethod,
}

impl LeaseService {
    pub fn new(context: &ApiContext, options: &ApiOptions) -> Self {
        Self {
            context: context.clone(),
            leases: Arc::clone(&options.components.leases),
            ttl_min: ttl_min(context.member().timing()),
            stopping: TerminationSignal::new(context, options),
            grant: context.rpc(Unary, SERVICE, "LeaseGrant").data_write(),
            revoke: context.rpc(Unary, SERVICE, "LeaseRevoke").data_write(),
            keep_alive: context.rpc(BidiStream, SERVICE, "LeaseKeepAlive").require_role(RequiredRole::User),
            time_to_live: context.rpc(Unary, SERVICE, "LeaseTimeToLive").data_read(),
            list: context.rpc(Unary, SERVICE, "LeaseLeases").data_read(),
        }
    }

    pub async fn answer_grant(
        &self,
        mut request: LeaseGrantRequest,
        call: CallContext,
    ) -> Result<LeaseGrantResponse, Status> {
        validate::ttl(request.ttl, self.context.member().limits().lease_ttl_s_max).or_status()?;
        if request.id == 0 {
            request.id = generate_lease_id();
        }
        let command = command::lease_grant(request, self.ttl_min);
        let mut response = self
            .context
            .propose(command, &call, |outcome| match outcome {
                Outcome::LeaseGrant(granted) => Some(granted),
                _ => None,
            })
            .await?;
        self.context.complete_header(&mut response.header);
        Ok(response)
    }

    pub async fn answer_revoke(
        &self,
        request: LeaseRevokeRequest,
        call: CallContext,
    ) -> Result<LeaseRevokeResponse, Status> {
        let mut response = self
            .context
            .propose(command::lease_revoke(request), &call, |outcome| match outcome {
                Outcome::LeaseRevoke(revoked) => Some(revoked),
                _ => None,
            })
            .await?;
        self.context.complete_header(&mut response.header);
        Ok(response)
    }

    async fn answer_time_to_live(
        &self,
        request: LeaseTimeToLiveRequest,
        call: CallContext,
    ) -> Result<Reply<LeaseTimeToLiveResponse>, Status> {
        let context = &self.context;
        let tenants = context.admission().admit_tenants(call.requester(), Vec::new)?;
        let id = LeaseId(request.id);
        let at_source = || context.migrator().lease_remaining(id, call.deadline);
        let term = match route::lease_call(context, call.deadline, at_source).await? {
            Some(term) => term,
            None => context.unless_leaderless(call.client_kind, self.leases.remaining(&[id], call.deadline)).await??[0],
        };
        let mut response = LeaseTimeToLiveResponse { id: request.id, ttl: -1, ..LeaseTimeToLiveResponse::default() };
        if let Some(term) = term {
            response.ttl = term.remaining_s;
            response.granted_ttl = term.granted_s;
            if request.keys {
                // The leader may have applied keys that this member has not.
                route::linearizable_read(&self.context, &call).await?;
                let context = self.context.clone();
                // A lease may have any number of keys.
                let read = move |view: &CountedView<'_>| {
                    authorize_in(view, &call.caller, &[RequiredAccess::ReadKeysOf(id)])?;
                    let keys = lease::attached_keys(view, id).or_status()?;
                    let header = Some(context.member().header()?);
                    let response = LeaseTimeToLiveResponse { header, keys, ..response.clone() };
                    tenants.count_response_if_ok(response, |response| Reply::of_read(response, view))
                };
                return self.context.reads().read(None, call.class, call.deadline, read).await;
            }
        }
        response.header = Some(context.member().header()?);
        Ok(response.into())
    }

    async fn answer_leases(&self, call: CallContext) -> Result<Reply<LeaseLeasesResponse>, Status> {
        let tenants = self.context.admission().admit_tenants(call.requester(), Vec::new)?;
        let list = || self.context.migrator().leases(call.deadline);
        let at_source = route::lease_call(&self.context, call.deadline, list).await?;
        route::linearizable_read(&self.context, &call).await?;
        let context = self.context.clone();
        let read = move |view: &CountedView<'_>| {
            let leases: Vec<_> = match &at_source {
                Some(ids) => ids.iter().map(|&id| LeaseStatus { id }).collect(),
                None => lease::leases(view).or_status()?.into_iter().map(|(id, _)| LeaseStatus { id: id.0 }).collect(),
            };
            let needs: Vec<_> = leases.iter().map(|lease| RequiredAccess::ReadKeysOf(LeaseId(lease.id))).collect();
            authorize_in(view, &call.caller, &needs)?;
            let header = Some(context.member().header()?);
            tenants
                .count_response_if_ok(LeaseLeasesResponse { header, leases }, |response| Reply::of_read(response, view))
        };
        self.context.reads().read(read_kind("leases"), call.class, call.deadline, read).await
    }
}

/// Generates a lease ID. Positive, because clients use it where a sign would not fit.
pub(super) fn generate_lease_id() -> i64 {
    loop {
        let id = (rt::random_u64() >> 1).cast_signed();
        if id != 0 {
            return id;
        }
    }
}

/// Requests of one stream. Received even while earlier ones wait for the leader: the HTTP/2 library closes a connection
/// with tens of thousands of unread small messages.
struct KeepAliveRequests {
    requests: Streaming<LeaseKeepAliveRequest>,
    queued: VecDeque<LeaseKeepAliveRequest>,
    queue_memory: Reservation,
    /// Set when the stream has ended.
    end: Option<Result<(), Status>>,
}

impl KeepAliveRequests {
    fn new(request: Request<Streaming<LeaseKeepAliveRequest>>) -> Self {
        let queue_memory = net::call_memory(request.extensions());
        Self { requests: request.into_inner(), queued: VecDeque::new(), queue_memory, end: None }
    }

    fn receive(&mut self, next: Option<Result<LeaseKeepAliveRequest, Status>>) {
        match next {
            Some(Ok(request)) => self.queued.push_back(request),
            Some(Err(status)) => self.end = Some(Err(transport::with_grpc_go_text(status))),
            None => self.end = Some(Ok(())),
        }
        self.count_queue();
    }

    fn count_queue(&self) {
        self.queue_memory.set(self.queued.capacity() * size_of::<LeaseKeepAliveRequest>());
    }

    /// All requests that have arrived, at least one. `None` at the end.
    async fn next_batch(&mut self) -> Option<Result<Vec<LeaseKeepAliveRequest>, Status>> {
        if self.queued.is_empty() && self.end.is_none() {
            self.queued.shrink_to(RENEWAL_BATCH_MAX);
            self.count_queue();
            let next = self.requests.next().await;
            self.receive(next);
        }
        while self.queued.len() < RENEWAL_BATCH_MAX && self.end.is_none() {
            let Some(next) = self.requests.next().now_or_never() else { break };
            self.receive(next);
        }
        if self.queued.is_empty() {
            return self.end.take().and_then(Result::err).map(Err);
        }
        let count = self.queued.len().min(RENEWAL_BATCH_MAX);
        Some(Ok(self.queued.drain(..count).collect()))
    }

    /// Runs `work` while receiving requests.
    async fn receive_during<T>(&mut self, work: impl Future<Output = T>) -> T {
        let mut work = pin!(work);
        loop {
            let has_space = self.end.is_none() && self.queued.len() < QUEUED_RENEWALS_MAX;
            let next = tokio::select! {
                biased;
                done = &mut work => return done,
                next = self.requests.next(), if has_space => next,
            };
            self.receive(next);
        }
    }
}

/// Returns the answers, and the reason if some renewals were denied.
async fn renew(
    context: &ApiContext,
    leases: &Leases,
    rpc: &RpcMethod,
    caller: &StreamCaller,
    requests: &[LeaseKeepAliveRequest],
) -> Result<(Vec<LeaseKeepAliveResponse>, Option<Status>), Status> {
    let bytes = requests.iter().map(Message::encoded_len).sum();
    let call = rpc.stream_call(bytes);
    let mut ids: Vec<LeaseId> = requests.iter().map(|request| LeaseId(request.id)).collect();
    let denial = remove_denied(context, caller, &mut ids, call.deadline).await?;
    if ids.is_empty() {
        return Ok((Vec::new(), denial));
    }
    // Read this before renewing: the keys of an expired lease are deleted at a later revision.
    let header = context.member().header()?;
    let at_source = || context.migrator().renew(&ids, call.deadline);
    let ttls = match route::lease_call(context, call.deadline, at_source).await? {
        Some(ttls) => ttls,
        None => leases.renew_leases(&ids, call.deadline).await?,
    };
    let answers = ids.iter().zip(ttls).map(|(id, ttl)| LeaseKeepAliveResponse { header: Some(header), id: id.0, ttl });
    Ok((answers.collect(), denial))
}

/// Keeps the leases that the caller may renew. Clients renew all their leases on one stream, so one that is denied
/// must not end the others.
async fn remove_denied(
    context: &ApiContext,
    caller: &StreamCaller,
    ids: &mut Vec<LeaseId>,
    deadline: Deadline,
) -> Result<Option<Status>, Status> {
    if !context.member().auth_cache().is_enabled() {
        return Ok(None);
    }
    let (authenticator, caller) = (context.authenticator(), caller.identify(deadline).await?);
    let needs: Vec<_> = ids.iter().copied().map(RequiredAccess::WriteKeysOf).collect();
    let denial = authenticator.authorize(&caller, &needs, deadline).await.err();
    if denial.is_some() {
        ids.retain(|id| authenticator.authorize_locally(&caller, &[RequiredAccess::WriteKeysOf(*id)]).is_ok());
    }
    Ok(denial)
}

impl Lease for LeaseService {
    async fn lease_grant(&self, request: Request<LeaseGrantRequest>) -> Result<Response<LeaseGrantResponse>, Status> {
        // Each lock begins with a lease.
        self.grant.unary(request, |grant, call| self.answer_grant(grant, call.of_lock())).await
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> Result<Response<LeaseRevokeResponse>, Status> {
        self.revoke.unary(request, |revoke, call| self.answer_revoke(revoke, call)).await
    }

    type LeaseKeepAliveStream = Pin<Box<dyn Stream<Item = Result<LeaseKeepAliveResponse, Status>> + Send>>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> Result<Response<Self::LeaseKeepAliveStream>, Status> {
        let (call_record, mut caller) = self.keep_alive.open_stream(&request).await?;
        let client = ClientKind::of(request.metadata().as_ref());
        let mut renewals = KeepAliveRequests::new(request);
        let (context, leases, rpc) = (self.context.clone(), Arc::clone(&self.leases), self.keep_alive.clone());
        let mut stopping = self.stopping.with_demotion();
        let answers = async_stream::stream! {
            let mut failed = None;
            while failed.is_none() {
                let arrived = tokio::select! {
                    biased;
                    stopped = stopping.shutdown_requested() => Some(Err(stopped)),
                    arrived = renewals.next_batch() => arrived,
                };
                let renewed = match arrived {
                    None => break,
                    Some(Ok(arrived)) => {
                        // It may wait for a leader.
                        let renewal = renew(&context, &leases, &rpc, &caller, &arrived);
                        let renewal = context.unless_leaderless(client, renewal);
                        let renewal = async { renewal.await? };
                        stopping.or_stopped(renewals.receive_during(renewal)).await
                    }
                    Some(Err(status)) => Err(status),
                };
                let answers;
                (answers, failed) = renewed.unwrap_or_else(|status| (Vec::new(), Some(status)));
                for answer in answers {
                    caller.record_response(&[], &answer);
                    yield Ok(answer);
                }
            }
            call_record.finish(failed.as_ref());
            if let Some(status) = failed {
                yield Err(status);
            }
        };
        Ok(streamed(answers))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> Result<Response<LeaseTimeToLiveResponse>, Status> {
        self.time_to_live.unary(request, |requested, call| self.answer_time_to_live(requested, call)).await
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> Result<Response<LeaseLeasesResponse>, Status> {
        self.list.unary(request, |LeaseLeasesRequest {}, call| self.answer_leases(call)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn minimum_ttl_exceeds_the_election_timeout() {
        let with = |election_ms| ttl_min(&Timing { election_ms, ..Timing::default() });
        assert_eq!(
            with(400),
            Duration::from_secs(2),
            "600 ms at most, and half of it again, is less than etcd's least"
        );
        assert_eq!(with(1000), Duration::from_millis(2250));
        assert_eq!(with(5000), Duration::from_millis(11_250));
    }

    #[test]
    fn generated_lease_id_is_positive() {
        assert!((0..1000).all(|_| generate_lease_id() > 0));
    }
}

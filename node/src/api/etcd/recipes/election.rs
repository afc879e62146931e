//! Election: a lock whose holder is the leader. The value of its key is what the leader proclaims.

use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::Stream;
use holdfast_base::metrics::RpcKind::{ServerStream, Unary};
use holdfast_base::types::Revision;
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::watch_create_request::FilterType;
use holdfast_proto::etcdserverpb::{DeleteRangeRequest, WatchCreateRequest};
use holdfast_proto::mvccpb::event::EventType;
use holdfast_proto::mvccpb::{Event, KeyValue};
use holdfast_proto::v3electionpb::election_server::Election;
use holdfast_proto::v3electionpb::{
    CampaignRequest, CampaignResponse, LeaderKey, LeaderRequest, LeaderResponse, ProclaimRequest, ProclaimResponse,
    ResignRequest, ResignResponse,
};
use holdfast_store::auth::RequiredAccess;
use holdfast_store::lock::key;
use prost::Message;
use tonic::{Request, Response, Status};

use super::{AcquireRequest, LockRecipe, deadline_of};
use crate::api::call::shutdown::TerminationSignal;
use crate::api::call::{ApiContext, CallContext, CallRecord, RequiredRole, RpcMethod, StreamCaller};
use crate::api::wire::response_stream::streamed;
use crate::api::{ApiOptions, grpc_status};
use crate::requests::{InternalWatch, LockWaiter};

const SERVICE: &str = "v3electionpb.Election";

pub struct ElectionService {
    context: ApiContext,
    recipes: Arc<LockRecipe>,
    stopping: TerminationSignal,
    campaign: RpcMethod,
    proclaim: RpcMethod,
    leader: RpcMethod,
    observe: RpcMethod,
    resign: RpcMethod,
}

impl ElectionService {
    pub fn new(context: &ApiContext, recipes: Arc<LockRecipe>, options: &ApiOptions) -> Self {
        Self {
            context: context.clone(),
            recipes,
            stopping: TerminationSignal::new(context, options),
            campaign: context.rpc(Unary, SERVICE, "Campaign").require_role(RequiredRole::User),
            proclaim: context.rpc(Unary, SERVICE, "Proclaim").require_role(RequiredRole::User),
            leader: context.rpc(Unary, SERVICE, "Leader").require_role(RequiredRole::User),
            observe: context.rpc(ServerStream, SERVICE, "Observe").require_role(RequiredRole::User),
            resign: context.rpc(Unary, SERVICE, "Resign").require_role(RequiredRole::User),
        }
    }
}

/// The queued key that a [`LeaderKey`] refers to.
fn lock_waiter(leader: &LeaderKey) -> LockWaiter {
    let queue = Bytes::from(key::prefix_of_name(&leader.name));
    LockWaiter { prefix: queue, key: leader.key.clone(), created: Revision(leader.rev) }
}

impl Election for ElectionService {
    async fn campaign(&self, request: Request<CampaignRequest>) -> Result<Response<CampaignResponse>, Status> {
        let until = deadline_of(request.metadata());
        let work = async |CampaignRequest { name, lease, value }, call| {
            let candidate = AcquireRequest { name: name.clone(), lease, value: Some(value), deadline: until };
            let held = self.recipes.acquire(candidate, call).await?;
            let leader = LeaderKey { name, key: held.key, rev: held.created.0, lease: held.lease };
            Ok(CampaignResponse { header: held.header, leader: Some(leader) })
        };
        self.campaign.unary(request, work).await
    }

    async fn proclaim(&self, request: Request<ProclaimRequest>) -> Result<Response<ProclaimResponse>, Status> {
        let work = async |ProclaimRequest { leader, value }, call: CallContext| {
            let leader = leader.ok_or_else(grpc_status::leader_missing)?;
            let lease = self.recipes.get_or_grant_lease(leader.lease, &leader.key, call.clone()).await?;
            let header = self.recipes.proclaim(&lock_waiter(&leader), lease, value, call).await?;
            Ok(ProclaimResponse { header: Some(header) })
        };
        self.proclaim.unary(request, work).await
    }

    async fn leader(&self, request: Request<LeaderRequest>) -> Result<Response<LeaderResponse>, Status> {
        let work = async |LeaderRequest { name }, call| {
            let mut answer = self.recipes.holder(&name, call).await?;
            let kv = answer.kvs.pop().ok_or_else(grpc_status::no_election_leader)?;
            Ok(LeaderResponse { header: answer.header, kv: Some(kv) })
        };
        self.leader.unary(request, work).await
    }

    /// Idempotent.
    async fn resign(&self, request: Request<ResignRequest>) -> Result<Response<ResignResponse>, Status> {
        let work = async |ResignRequest { leader }, call| {
            let LockWaiter { key, created, .. } = lock_waiter(&leader.ok_or_else(grpc_status::leader_missing)?);
            let delete = Op::RequestDeleteRange(DeleteRangeRequest { key: key.clone(), ..Default::default() });
            let answer = self.recipes.run_if_held(&key, created, delete, call).await?;
            Ok(ResignResponse { header: answer.header })
        };
        self.resign.unary(request, work).await
    }

    type ObserveStream = Pin<Box<dyn Stream<Item = Result<LeaderResponse, Status>> + Send>>;

    async fn observe(&self, request: Request<LeaderRequest>) -> Result<Response<Self::ObserveStream>, Status> {
        let (call_record, stream_caller) = self.observe.open_stream(&request).await?;
        let request = request.into_inner();
        let call = self.observe.stream_call(request.encoded_len());
        let observer = Observer {
            context: self.context.clone(),
            rpc: self.observe.clone(),
            stream_caller,
            recipes: Arc::clone(&self.recipes),
            call,
            name: request.name,
            state: ObserverState::Unknown,
        };
        Ok(streamed(response_stream(observer, self.stopping.with_demotion(), call_record)))
    }
}

/// One `Observe` stream.
struct Observer {
    context: ApiContext,
    rpc: RpcMethod,
    stream_caller: StreamCaller,
    recipes: Arc<LockRecipe>,
    call: CallContext,
    name: Bytes,
    state: ObserverState,
}

enum ObserverState {
    /// The leader must be read first.
    Unknown,
    /// No leader: the first key created becomes it.
    NoLeader(Box<InternalWatch>),
    /// This key is the leader until it is deleted.
    Leader(Box<InternalWatch>),
}

struct Leader {
    /// Revision of the state it was read from.
    revision: Revision,
    kv: KeyValue,
}

impl Leader {
    /// At the revision of its last write.
    fn from_last_write(kv: KeyValue) -> Self {
        Self { revision: Revision(kv.mod_revision), kv }
    }
}

fn response_stream(
    mut observer: Observer,
    mut stopping: TerminationSignal,
    call_record: CallRecord,
) -> impl Stream<Item = Result<LeaderResponse, Status>> + Send {
    async_stream::stream! {
        let health = observer.context.health().clone();
        let failed = loop {
            let next = tokio::select! {
                biased;
                next = stopping.or_stopped(observer.next()) => next,
                () = health.wait_until_stalled() => Err(grpc_status::lagging()),
            };
            match next {
                Ok(leaders) => {
                    for leader in leaders {
                        let answer = observer.to_response(leader);
                        observer.rpc.record_response(&answer);
                        yield Ok(answer);
                    }
                }
                Err(status) => break status,
            }
        };
        call_record.finish(Some(&failed));
        yield Err(failed);
    }
}

impl Observer {
    async fn next(&mut self) -> Result<Vec<Leader>, Status> {
        match &mut self.state {
            ObserverState::Unknown => self.read_leader().await,
            ObserverState::NoLeader(follow) => {
                let response = follow.next().await?;
                self.stream_caller.reauthorize(&self.call.caller, &self.needs())?;
                match response.events.into_iter().find_map(put_key_value) {
                    Some(leader) => {
                        self.watch_leader(&leader, Revision(leader.mod_revision))?;
                        Ok(vec![Leader::from_last_write(leader)])
                    }
                    None => self.reset(),
                }
            }
            ObserverState::Leader(follow) => {
                let response = follow.next().await?;
                self.stream_caller.reauthorize(&self.call.caller, &self.needs())?;
                let is_over = response.canceled || response.events.iter().any(is_delete);
                // A key that is deleted and created again moves to the end of the queue.
                let proclaimed =
                    response.events.into_iter().take_while(|event| !is_delete(event)).filter_map(put_key_value);
                let proclaimed = proclaimed.map(Leader::from_last_write).collect();
                if is_over {
                    self.state = ObserverState::Unknown;
                }
                Ok(proclaimed)
            }
        }
    }

    fn reset(&mut self) -> Result<Vec<Leader>, Status> {
        self.state = ObserverState::Unknown;
        Ok(Vec::new())
    }

    /// Observing requires read access to the queue.
    fn needs(&self) -> [RequiredAccess; 1] {
        [RequiredAccess::Read(key::queue_range(&key::prefix_of_name(&self.name)))]
    }

    async fn read_leader(&mut self) -> Result<Vec<Leader>, Status> {
        self.call.deadline = self.rpc.stream_call(0).deadline;
        self.call.caller = self.stream_caller.authorize(&self.needs(), self.call.deadline).await?;
        let call = self.call.clone();
        let mut answer = self.recipes.holder(&self.name, call).await?;
        let revision = Revision(answer.header.as_ref().map_or(0, |header| header.revision));
        let Some(leader) = answer.kvs.pop() else {
            let range = key::queue_range(&key::prefix_of_name(&self.name));
            let (key, range_end) = range.into_wire();
            let filters = vec![FilterType::Nodelete as i32];
            let start_revision = revision.next().0;
            let create = WatchCreateRequest { key, range_end, start_revision, filters, ..Default::default() };
            self.state = ObserverState::NoLeader(Box::new(InternalWatch::open(self.context.reads(), vec![create])?));
            return Ok(Vec::new());
        };
        self.watch_leader(&leader, revision)?;
        Ok(vec![Leader { revision, kv: leader }])
    }

    /// Watches the leader's key from the revision after `revision`.
    fn watch_leader(&mut self, leader: &KeyValue, revision: Revision) -> Result<(), Status> {
        let start_revision = revision.next().0;
        let create = WatchCreateRequest { key: leader.key.clone(), start_revision, ..Default::default() };
        self.state = ObserverState::Leader(Box::new(InternalWatch::open(self.context.reads(), vec![create])?));
        Ok(())
    }

    fn to_response(&self, Leader { revision, kv }: Leader) -> LeaderResponse {
        LeaderResponse { header: Some(self.context.member().header_at(revision)), kv: Some(kv) }
    }
}

fn is_delete(event: &Event) -> bool {
    event.r#type() == EventType::Delete
}

fn put_key_value(event: Event) -> Option<KeyValue> {
    if is_delete(&event) { None } else { event.kv }
}

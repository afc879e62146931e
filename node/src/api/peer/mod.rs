//! Peer: requests forwarded to the leader, and the handshake between members.
//!
//! Requests take one hop at most: a member that is not the leader rejects them, and the sender retries.
//!
//! `gate.rs` admits the callers of the peer port. `scrub.rs` is the service that hashes this member's data for a scrub.

pub(super) mod gate;
pub(super) mod scrub;

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use holdfast_base::types::{LeaseId, MemberId};
use holdfast_proto::etcdserverpb::Member as WireMember;
use holdfast_proto::peer;
use holdfast_proto::peer::peer_server::Peer;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use self::gate::PeerCaller;
use super::call::ApiContext;
use super::{grpc_status, proxy};
use crate::api::Components;
use crate::control::{Membership, STILL_RUNNING, change_error_from_name, change_error_name, change_from_wire};
use crate::health::Health;
use crate::member::{Deadline, Member, RequestError};
use crate::net;
use crate::raft::{MemberChange, MemberChangeError, MemberEntry, MemberList, PeerError};
use crate::requests::{CommandBatch, Leases, Writes};

/// Maximum deadline of a forwarded request.
const DEADLINE_MAX: Duration = Duration::from_secs(60);

pub struct PeerService {
    context: ApiContext,
    member: Arc<Member>,
    health: Arc<Health>,
    writes: Arc<Writes>,
    leases: Arc<Leases>,
    membership: Arc<Membership>,
}

impl PeerService {
    pub fn new(context: &ApiContext, components: &Components) -> Self {
        let Components { member, health, writes, leases, membership, .. } = components.clone();
        Self { context: context.clone(), member, health, writes, leases, membership }
    }

    /// The sender's deadline.
    fn deadline(&self, metadata: &MetadataMap) -> Deadline {
        let timeout = net::timeout_of(metadata.as_ref());
        let usual = Duration::from_millis(self.member.limits().request_deadline_ms);
        Deadline::after(timeout.unwrap_or(usual).min(DEADLINE_MAX))
    }

    fn members(&self) -> Result<Vec<WireMember>, Status> {
        let members = self.member.applied_members()?;
        let to_wire = |view: &crate::raft::MemberEntry| WireMember {
            id: view.id.0,
            name: view.member.name.clone(),
            peer_ur_ls: view.member.peer_urls.clone(),
            client_ur_ls: view.member.client_urls.clone(),
            is_learner: view.is_learner(),
        };
        Ok(members.members.iter().map(to_wire).collect())
    }

    /// Returns the name of the rejection, or an empty string on success.
    async fn change(&self, change: MemberChange) -> Result<&'static str, Status> {
        match self.membership.change_members_as_leader(change).await {
            Ok(()) => Ok(""),
            Err(RequestError::Member(rejection)) => Ok(change_error_name(&rejection)),
            Err(RequestError::NotLeader { leader }) => Ok(change_error_name(&MemberChangeError::NotLeader { leader })),
            Err(error) => Err(error.into()),
        }
    }
}

/// Whether the caller is at a URL of the member whose place it wants.
fn may_change(caller: &PeerCaller, change: &MemberChange, members: &MemberList) -> bool {
    let PeerCaller::At(urls) = caller else { return true };
    let is_at = |entry: &MemberEntry| entry.has_any_url(urls);
    match change {
        // It is listed itself if the answer to an earlier request was lost.
        MemberChange::Join(joiner) => joiner.predecessors(members).into_iter().chain(members.get(joiner.id)).any(is_at),
        MemberChange::Replace { old, .. } => members.get(*old).is_none_or(is_at),
        _ => true,
    }
}

/// For the audit log. `None` unless the change lets a process in, which then gets all data. Operators' changes have
/// their line on the member that they have called.
fn describe_admission(change: &MemberChange, members: &MemberList) -> Option<String> {
    match change {
        MemberChange::Join(joiner) => {
            let replaced = joiner.predecessors(members).into_iter().map(|old| format!(", in place of {}", old.id));
            members.get(joiner.id).is_none().then(|| format!("{change}{}", replaced.collect::<String>()))
        }
        MemberChange::Replace { peer_urls, .. } => Some(format!("{change} at {}", peer_urls.join(","))),
        // The first start of a member that `member add` has announced.
        MemberChange::Publish(id, published) => {
            let announced = members.get(*id).filter(|entry| entry.member.name.is_empty())?;
            Some(format!("join {} as {id} at {}", published.name, announced.member.peer_urls.join(",")))
        }
        _ => None,
    }
}

impl Peer for PeerService {
    async fn propose(&self, request: Request<peer::ProposeRequest>) -> Result<Response<peer::ProposeResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let member = self.member.peers().check(request.envelope.as_ref())?;
        let deadline = self.deadline(&metadata);
        self.member.peers().serving_followers().record_request(member);
        // A removed member would wait in vain for the entry. It notices its removal only seconds later.
        if self.member.replica().is_leader() && !self.member.replica().has_member(member) {
            return Err(grpc_status::as_not_proposed(PeerError::removed()));
        }
        let commands = CommandBatch::from_wire(&request)
            .ok_or_else(|| Status::data_loss("holdfast: command batch checksum mismatch"))?;
        let proposing =
            self.writes.propose_forwarded(commands, (request.term, request.propose_by_ms), request.is_urgent, deadline);
        let proposed = tokio::select! {
            biased;
            proposed = proposing => proposed,
            never = self.member.replica().notify_syncs(), if request.wants_notices => never,
        };
        proposed.map(Response::new).map_err(grpc_status::from_proposal_error)
    }

    async fn find_outcomes(
        &self,
        request: Request<peer::FindOutcomesRequest>,
    ) -> Result<Response<peer::ProposeResponse>, Status> {
        let request = request.into_inner();
        self.member.peers().check(request.envelope.as_ref())?;
        let found = self.writes.recent_outcomes(&request.part.unwrap_or_default());
        found.map(Response::new).ok_or_else(|| Status::not_found("holdfast: outcomes not known"))
    }

    async fn read_index(
        &self,
        request: Request<peer::ReadIndexRequest>,
    ) -> Result<Response<peer::ReadIndexResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let member = self.member.peers().check(request.envelope.as_ref())?;
        let deadline = self.deadline(&metadata);
        self.member.peers().serving_followers().record_request(member);
        let mut position = self.member.read_index_for(member, request.raft_term, deadline).await?;
        if request.is_without_unsynced {
            position = self.member.replica().without_unsynced(position).await.unwrap_or(position);
        }
        // The member list is current, because leadership was just confirmed. A removed member gets no more entries and
        // would wait in vain.
        if !self.member.replica().has_member(member) {
            return Err(PeerError::removed());
        }
        Ok(Response::new(peer::ReadIndexResponse {
            read_log: Some(peer::LogId::from(position)),
            raft_term: self.member.replica().term(),
        }))
    }

    async fn saved_term(
        &self,
        request: Request<peer::SavedTermRequest>,
    ) -> Result<Response<peer::SavedTermResponse>, Status> {
        self.member.peers().check(request.get_ref().envelope.as_ref())?;
        Ok(Response::new(self.member.replica().saved_position()))
    }

    async fn check_leader(
        &self,
        request: Request<peer::CheckLeaderRequest>,
    ) -> Result<Response<peer::CheckLeaderResponse>, Status> {
        let request = request.into_inner();
        self.member.peers().check(request.envelope.as_ref())?;
        Ok(Response::new(self.member.replica().check_leader(request, || self.health.rank()).await))
    }

    async fn lease_renew(
        &self,
        request: Request<peer::LeaseRenewRequest>,
    ) -> Result<Response<peer::LeaseRenewResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        self.member.peers().check(request.envelope.as_ref())?;
        let deadline = self.deadline(&metadata);
        let ids: Vec<LeaseId> = request.lease_ids.into_iter().map(LeaseId).collect();
        let ttls = self.leases.renew_leases_as_leader(&ids, deadline).await?;
        Ok(Response::new(peer::LeaseRenewResponse { ttls }))
    }

    async fn lease_remaining(
        &self,
        request: Request<peer::LeaseRemainingRequest>,
    ) -> Result<Response<peer::LeaseRemainingResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        self.member.peers().check(request.envelope.as_ref())?;
        let deadline = self.deadline(&metadata);
        let ids: Vec<_> = std::iter::once(request.lease_id).chain(request.more_lease_ids).map(LeaseId).collect();
        let mut answers = self.leases.remaining_as_leader(&ids, deadline).await?.into_iter().map(|ttl| {
            let (remaining, granted) = ttl.map_or((-1, 0), |ttl| (ttl.remaining_s, ttl.granted_s));
            peer::LeaseRemainingResponse { remaining, granted, more: Vec::new() }
        });
        let first = answers.next().unwrap_or_default();
        Ok(Response::new(peer::LeaseRemainingResponse { more: answers.collect(), ..first }))
    }

    async fn change_members(
        &self,
        request: Request<peer::ChangeMembersRequest>,
    ) -> Result<Response<peer::ChangeMembersResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        self.member.peers().check(request.envelope.as_ref())?;
        let change = request.change.ok_or_else(|| Status::invalid_argument("holdfast: empty membership change"))?;
        let change = change_from_wire(change);
        if !extensions.get().is_some_and(|caller| may_change(caller, &change, &self.member.members())) {
            return Err(gate::not_proven());
        }
        let replaced = match &change {
            MemberChange::Replace { old, .. } => vec![*old],
            MemberChange::Join(joiner) => {
                joiner.predecessors(&self.member.members()).iter().map(|old| old.id).collect()
            }
            _ => Vec::new(),
        };
        let running = join_all(replaced.iter().map(|member| self.health.is_running(*member))).await;
        if let Some((peer_id, _)) = replaced.into_iter().zip(running).find(|(_, is_running)| *is_running) {
            let peer_name = self.member.peers().name_of(peer_id);
            let doc = "docs/runbooks/corruption.md#rejoin";
            tracing::warn!(%peer_id, peer_name, doc, "replacement of a running member rejected");
            let rejection = STILL_RUNNING.to_owned();
            return Ok(Response::new(peer::ChangeMembersResponse { rejection, members: self.members()? }));
        }
        let admission = describe_admission(&change, &self.member.members());
        let audit = admission.map(|about| self.context.audit_join(about, proxy::client_address(&extensions)));
        let rejection = self.change(change).await?.to_owned();
        if let Some(audit) = audit {
            audit.finish(change_error_from_name(&rejection).as_ref());
        }
        Ok(Response::new(peer::ChangeMembersResponse { rejection, members: self.members()? }))
    }

    async fn hello(&self, request: Request<peer::HelloRequest>) -> Result<Response<peer::HelloResponse>, Status> {
        let (_, extensions, mut hello_request) = request.into_parts();
        // A permission to pause has an effect, and its envelope can halt this member. Settings are not public.
        if extensions.get::<PeerCaller>().is_none() {
            hello_request.may_pause = None;
            hello_request.is_for_status = false;
        }
        // The member list of a joining member lacks even itself.
        let replica = self.member.replica();
        if let Some(envelope) = &hello_request.envelope
            && envelope.cluster_id == self.member.peers().cluster().0
            && replica.has_member(self.member.member_id())
            && !replica.has_member(MemberId(envelope.from_member))
        {
            return Err(PeerError::removed());
        }
        Ok(Response::new(self.health.answer_hello(hello_request).await))
    }
}

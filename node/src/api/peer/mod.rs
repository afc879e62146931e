//! Peer: requests forwarded to the leader, and the handshake between members.
//!
//! Requests take one hop at most: a member that is not the leader rejects them, and the sender retries.

pub(super) mod scrub;

use std::time::Duration;

use holdfast_base::types::{LeaseId, MemberId};
use holdfast_proto::etcdserverpb::Member as WireMember;
use holdfast_proto::peer;
use holdfast_proto::peer::change_members_request::Change;
use holdfast_proto::peer::peer_server::Peer;
use tonic::metadata::MetadataMap;
use tonic::{Request, Response, Status};

use super::grpc_status;
use crate::net;
use crate::ops::{CommandBatch, Deadline, Ops, OpsError, STILL_RUNNING, change_error_name, change_from_wire};
use crate::raft::{MemberChangeError, REMOVED};

/// Maximum deadline of a forwarded request.
const DEADLINE_MAX: Duration = Duration::from_secs(60);

pub struct PeerService {
    ops: Ops,
}

impl PeerService {
    pub fn new(ops: Ops) -> Self {
        Self { ops }
    }

    /// The sender's deadline.
    fn deadline(&self, metadata: &MetadataMap) -> Deadline {
        let timeout = net::timeout_of(metadata.as_ref());
        let usual = Duration::from_millis(self.ops.limits().request_deadline_ms);
        Deadline::after(timeout.unwrap_or(usual).min(DEADLINE_MAX))
    }

    fn members(&self) -> Result<Vec<WireMember>, Status> {
        let members = self.ops.applied_members()?;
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
    async fn change(&self, change: Change) -> Result<&'static str, Status> {
        match self.ops.change_members_as_leader(change_from_wire(change)).await {
            Ok(()) => Ok(""),
            Err(OpsError::Member(rejection)) => Ok(change_error_name(&rejection)),
            Err(OpsError::NotLeader { leader }) => Ok(change_error_name(&MemberChangeError::NotLeader { leader })),
            Err(error) => Err(error.into()),
        }
    }
}

#[tonic::async_trait]
impl Peer for PeerService {
    async fn propose(&self, request: Request<peer::ProposeRequest>) -> Result<Response<peer::ProposeResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let member = self.ops.peers().check(request.envelope.as_ref())?;
        let deadline = self.deadline(&metadata);
        self.ops.peers().serving_followers().record_request(member);
        // A removed member would wait in vain for the entry. It notices its removal only seconds later.
        if self.ops.replica().is_leader() && !self.ops.replica().has_member(member) {
            return Err(grpc_status::as_not_proposed(Status::failed_precondition(REMOVED)));
        }
        let commands = CommandBatch::from_wire(&request)
            .ok_or_else(|| Status::data_loss("holdfast: command batch checksum mismatch"))?;
        let proposed = self
            .ops
            .propose_forwarded(commands, (request.term, request.propose_by_ms), request.is_urgent, deadline)
            .await;
        proposed.map(Response::new).map_err(grpc_status::from_proposal_error)
    }

    async fn find_outcomes(
        &self,
        request: Request<peer::FindOutcomesRequest>,
    ) -> Result<Response<peer::ProposeResponse>, Status> {
        let request = request.into_inner();
        self.ops.peers().check(request.envelope.as_ref())?;
        let found = self.ops.recent_outcomes(&request.part.unwrap_or_default());
        found.map(Response::new).ok_or_else(|| Status::not_found("holdfast: outcomes not known"))
    }

    async fn read_index(
        &self,
        request: Request<peer::ReadIndexRequest>,
    ) -> Result<Response<peer::ReadIndexResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        let member = self.ops.peers().check(request.envelope.as_ref())?;
        let deadline = self.deadline(&metadata);
        self.ops.peers().serving_followers().record_request(member);
        let position = self.ops.read_index_for(member, request.raft_term, deadline).await?;
        // The member list is current, because leadership was just confirmed. A removed member gets no more entries and
        // would wait in vain.
        if !self.ops.replica().has_member(member) {
            return Err(Status::failed_precondition(REMOVED));
        }
        Ok(Response::new(peer::ReadIndexResponse {
            read_log: Some(peer::LogId { term: position.term, index: position.index }),
            raft_term: self.ops.replica().term(),
        }))
    }

    async fn lease_renew(
        &self,
        request: Request<peer::LeaseRenewRequest>,
    ) -> Result<Response<peer::LeaseRenewResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        self.ops.peers().check(request.envelope.as_ref())?;
        let deadline = self.deadline(&metadata);
        let ids: Vec<LeaseId> = request.lease_ids.into_iter().map(LeaseId).collect();
        let ttls = self.ops.renew_leases_as_leader(&ids, deadline).await?;
        Ok(Response::new(peer::LeaseRenewResponse { ttls }))
    }

    async fn lease_remaining(
        &self,
        request: Request<peer::LeaseRemainingRequest>,
    ) -> Result<Response<peer::LeaseRemainingResponse>, Status> {
        let (metadata, _, request) = request.into_parts();
        self.ops.peers().check(request.envelope.as_ref())?;
        let deadline = self.deadline(&metadata);
        let term = self.ops.lease_remaining_as_leader(LeaseId(request.lease_id), deadline).await?;
        let (remaining, granted) = term.map_or((-1, 0), |term| (term.remaining_s, term.granted_s));
        Ok(Response::new(peer::LeaseRemainingResponse { remaining, granted }))
    }

    async fn change_members(
        &self,
        request: Request<peer::ChangeMembersRequest>,
    ) -> Result<Response<peer::ChangeMembersResponse>, Status> {
        let request = request.into_inner();
        self.ops.peers().check(request.envelope.as_ref())?;
        let change = request.change.ok_or_else(|| Status::invalid_argument("holdfast: empty membership change"))?;
        let replaced = match &change {
            Change::Replace(replacement) => Some(replacement.old_id),
            Change::Remove(member) if request.is_replacement => Some(*member),
            _ => None,
        };
        if let Some(member) = replaced
            && self.ops.is_running(MemberId(member)).await
        {
            let (peer_id, peer_name) = (MemberId(member), self.ops.peers().name_of(MemberId(member)));
            let doc = "docs/runbooks/automatic-rejoin.md";
            tracing::warn!(%peer_id, peer_name, doc, "replacement of a running member rejected");
            let rejection = STILL_RUNNING.to_owned();
            return Ok(Response::new(peer::ChangeMembersResponse { rejection, members: self.members()? }));
        }
        let rejection = self.change(change).await?.to_owned();
        Ok(Response::new(peer::ChangeMembersResponse { rejection, members: self.members()? }))
    }

    async fn hello(&self, request: Request<peer::HelloRequest>) -> Result<Response<peer::HelloResponse>, Status> {
        let hello_request = request.into_inner();
        // The member list of a joining member lacks even itself.
        let replica = self.ops.replica();
        if let Some(envelope) = &hello_request.envelope
            && envelope.cluster_id == self.ops.peers().cluster().0
            && replica.has_member(self.ops.member_id())
            && !replica.has_member(MemberId(envelope.from_member))
        {
            return Err(Status::failed_precondition(REMOVED));
        }
        Ok(Response::new(self.ops.answer_hello(hello_request).await))
    }
}

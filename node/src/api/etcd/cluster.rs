//! Cluster: lists and changes members. Response headers have no revision, as in etcd.

use std::collections::BTreeSet;
use std::sync::Arc;

use holdfast_base::metrics::RpcKind::Unary;
use holdfast_base::rt;
use holdfast_base::types::{MemberId, Revision, derive_member_id};
use holdfast_proto::etcdserverpb::cluster_server::Cluster;
use holdfast_proto::etcdserverpb::{
    Member as WireMember, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest,
    MemberUpdateResponse, ResponseHeader,
};
use holdfast_store::auth::BuiltinRole;
use tonic::{Request, Response, Status};

use crate::api::call::{ApiContext, CallContext, LearnerPolicy, RequestHead, RequiredRole, RpcMethod, Subject};
use crate::api::wire::large_response::Reply;
use crate::api::{ApiOptions, grpc_status};
use crate::control::Membership;
use crate::raft::{MemberAttributes, MemberChange, MemberEntry, MemberList};

const SERVICE: &str = "etcdserverpb.Cluster";

pub struct ClusterService {
    context: ApiContext,
    membership: Arc<Membership>,
    add: RpcMethod,
    remove: RpcMethod,
    update: RpcMethod,
    list: RpcMethod,
    promote: RpcMethod,
}

impl ClusterService {
    pub fn new(context: &ApiContext, options: &ApiOptions) -> Self {
        Self {
            context: context.clone(),
            membership: Arc::clone(&options.components.membership),
            add: context.rpc(Unary, SERVICE, "MemberAdd").for_role(BuiltinRole::Operator),
            remove: context.rpc(Unary, SERVICE, "MemberRemove").for_role(BuiltinRole::Operator),
            update: context.rpc(Unary, SERVICE, "MemberUpdate").for_role(BuiltinRole::Operator),
            list: context.rpc(Unary, SERVICE, "MemberList").require_role(RequiredRole::User),
            promote: context.rpc(Unary, SERVICE, "MemberPromote").for_role(BuiltinRole::Operator),
        }
    }

    async fn answer_add(&self, request: MemberAddRequest, call: CallContext) -> Result<MemberAddResponse, Status> {
        let peer_urls = parse_peer_urls(request.peer_ur_ls)?;
        let member = self.context.member();
        // The time makes the ID unique when a removed member is added again.
        let id = derive_member_id(&peer_urls, &member.peers().cluster().to_string(), Some(rt::wall_unix_ms()));
        let member = MemberAttributes { peer_urls, ..MemberAttributes::default() };
        let change = if request.is_learner {
            MemberChange::AddLearner(id, member.clone())
        } else {
            MemberChange::AddVoter(id, member.clone())
        };
        let members = self.change_members(change, &call).await?;
        let added = MemberEntry { id, member, is_voter: !request.is_learner };
        // This member may not have applied the change yet.
        let mut listed = members_to_wire(&members);
        if members.get(id).is_none() {
            listed.push(member_to_wire(&added));
            listed.sort_by_key(|member| member.id);
        }
        Ok(MemberAddResponse { header: self.header(), member: Some(member_to_wire(&added)), members: listed })
    }

    async fn answer_remove(
        &self,
        request: MemberRemoveRequest,
        call: CallContext,
    ) -> Result<MemberRemoveResponse, Status> {
        let change = MemberChange::Remove(MemberId(request.id));
        let members = self.change_members(change, &call).await?;
        let mut members = members_to_wire(&members);
        members.retain(|member| member.id != request.id);
        Ok(MemberRemoveResponse { header: self.header(), members })
    }

    async fn answer_update(
        &self,
        request: MemberUpdateRequest,
        call: CallContext,
    ) -> Result<MemberUpdateResponse, Status> {
        // As in etcd, an unknown member is reported before invalid URLs.
        let known = self.context.member().applied_members()?;
        let is_member = known.get(MemberId(request.id)).is_some();
        let peer_urls = parse_peer_urls(request.peer_ur_ls)
            .map_err(|bad| if is_member { bad } else { grpc_status::member_not_found() })?;
        let change = MemberChange::UpdatePeerUrls(MemberId(request.id), peer_urls.clone());
        let members = self.change_members(change, &call).await?;
        let mut members = members_to_wire(&members);
        if let Some(updated) = members.iter_mut().find(|member| member.id == request.id) {
            updated.peer_ur_ls = peer_urls;
        }
        Ok(MemberUpdateResponse { header: self.header(), members })
    }

    async fn answer_list(&self, request: MemberListRequest, call: CallContext) -> Result<MemberListResponse, Status> {
        if request.linearizable {
            self.context.read_barrier(&call).await?;
        }
        // Not the members that Raft uses: an uncommitted change may be rolled back.
        let members = members_to_wire(&self.context.member().applied_members()?);
        Ok(MemberListResponse { header: self.header(), members })
    }

    async fn answer_promote(
        &self,
        request: MemberPromoteRequest,
        call: CallContext,
    ) -> Result<MemberPromoteResponse, Status> {
        let change = MemberChange::Promote(MemberId(request.id));
        let raft = self.context.raft_metrics();
        match self.change_members(change, &call).await {
            Ok(members) => {
                raft.learner_promote_succeeded.inc();
                let mut members = members_to_wire(&members);
                if let Some(promoted) = members.iter_mut().find(|member| member.id == request.id) {
                    promoted.is_learner = false;
                }
                Ok(MemberPromoteResponse { header: self.header(), members })
            }
            Err(error) => {
                raft.learner_promote_failed.inc();
                Err(error)
            }
        }
    }

    /// Apply does not check the caller of a membership change, unlike that of a write. So the barrier does, with the
    /// current users and roles.
    async fn change_members(&self, change: MemberChange, call: &CallContext) -> Result<MemberList, Status> {
        self.context.read_barrier(call).await.map_err(grpc_status::as_not_proposed)?;
        Ok(self.membership.change_members(change, call.deadline).await?)
    }

    fn header(&self) -> Option<ResponseHeader> {
        Some(self.context.member().header_at(Revision(0)))
    }
}

/// Sorts and deduplicates peer URLs. Rejects an empty list and invalid URLs.
fn parse_peer_urls(given: Vec<String>) -> Result<Vec<String>, Status> {
    let urls: BTreeSet<String> = given.into_iter().collect();
    if urls.is_empty() || !urls.iter().all(|url| is_peer_url(url)) {
        return Err(grpc_status::bad_member_urls());
    }
    Ok(urls.into_iter().collect())
}

/// Scheme, host and port only.
fn is_peer_url(url: &str) -> bool {
    let Ok(uri) = url.parse::<http::Uri>() else { return false };
    let is_known_scheme = matches!(uri.scheme_str(), Some("http" | "https"));
    let is_address = uri.host().is_some_and(|host| !host.is_empty()) && uri.port_u16().is_some();
    is_known_scheme && is_address && uri.path() == "/" && uri.query().is_none()
}

fn members_to_wire(members: &MemberList) -> Vec<WireMember> {
    members.members.iter().map(member_to_wire).collect()
}

fn member_to_wire(view: &MemberEntry) -> WireMember {
    WireMember {
        id: view.id.0,
        name: view.member.name.clone(),
        peer_ur_ls: view.member.peer_urls.clone(),
        // Clients that follow the member list must not use a witness.
        client_ur_ls: if view.is_witness() { Vec::new() } else { view.member.client_urls.clone() },
        is_learner: view.is_learner(),
    }
}

impl Cluster for ClusterService {
    async fn member_add(&self, request: Request<MemberAddRequest>) -> Result<Response<MemberAddResponse>, Status> {
        let MemberAddRequest { peer_ur_ls, is_learner } = request.get_ref();
        let about = format!("{} at {}", if *is_learner { "learner" } else { "voter" }, peer_ur_ls.join(","));
        self.add.unary_about(about, request, |add, call| self.answer_add(add, call)).await
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> Result<Response<MemberRemoveResponse>, Status> {
        let about = format!("member {:x}", request.get_ref().id);
        self.remove.unary_about(about, request, |remove, call| self.answer_remove(remove, call)).await
    }

    async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> Result<Response<MemberUpdateResponse>, Status> {
        let about = format!("member {:x} to {}", request.get_ref().id, request.get_ref().peer_ur_ls.join(","));
        self.update.unary_about(about, request, |update, call| self.answer_update(update, call)).await
    }

    async fn member_list(&self, request: Request<MemberListRequest>) -> Result<Response<MemberListResponse>, Status> {
        let learner_policy =
            if request.get_ref().linearizable { LearnerPolicy::Rejected } else { LearnerPolicy::Served };
        let (head, request) = RequestHead::split(request);
        let answer = |list, call| self.answer_list(list, call);
        self.list.serve(learner_policy, Subject::None, &head, request, answer).await.map(Reply::into_response)
    }

    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> Result<Response<MemberPromoteResponse>, Status> {
        let about = format!("member {:x}", request.get_ref().id);
        self.promote.unary_about(about, request, |promote, call| self.answer_promote(promote, call)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls_are_sorted_and_deduplicated() {
        let given = ["http://b:2380", "http://a:2380", "http://b:2380"].map(str::to_owned).to_vec();
        assert_eq!(parse_peer_urls(given).unwrap(), ["http://a:2380", "http://b:2380"]);
    }

    #[test]
    fn invalid_peer_urls_are_rejected() {
        for url in ["", "a:2380", "http://a", "unix:///tmp/x", "http://:2380", "http://a:2380/x", "http://a:2380?x=1"] {
            let status = parse_peer_urls(vec![url.to_owned()]).unwrap_err();
            assert_eq!(status.message(), "etcdserver: given member URLs are invalid", "{url:?}");
        }
        assert!(parse_peer_urls(Vec::new()).is_err());
    }
}

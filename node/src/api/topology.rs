//! Topology: members, zones and fault tolerance of the cluster, for `holdfastctl topology`.

use holdfast_proto::v1::topology_member::Role;
use holdfast_proto::v1::topology_server::Topology as TopologyApi;
use holdfast_proto::v1::{
    Availability, DescribeRequest, DescribeResponse, TopologyMember, TopologyRequest, TopologyResponse, ZoneQuorum,
};
use tonic::{Request, Response, Status};

use super::rpc::{CallContext, RequiredRole, RpcContext, RpcMethod};
use crate::auth::{Caller, RequiredAccess};
use crate::metrics::RpcKind::Unary;
use crate::ops;
use crate::ops::MemberHealth;

pub struct TopologyService {
    context: RpcContext,
    topology: RpcMethod,
    describe: RpcMethod,
}

impl TopologyService {
    pub fn new(context: &RpcContext) -> Self {
        // Useful for diagnosis also on learners and partitioned members.
        let method = |name| {
            context.rpc(Unary, "holdfast.v1.Topology", name).require_role(RequiredRole::Nothing).served_by_learners()
        };
        Self { context: context.clone(), topology: method("Topology"), describe: method("Describe") }
    }

    fn description(&self) -> Result<DescribeResponse, Status> {
        let ops = self.context.ops();
        let zone = ops.members().get(ops.member_id()).map(|member| member.zone.clone()).unwrap_or_default();
        Ok(DescribeResponse { header: Some(ops.header()?), zone, feature_level: ops.feature_level()?.0 })
    }

    /// Requires a user only while there is a leader: without one no tokens are issued, and operators need this call
    /// most.
    async fn answer(&self, call: CallContext) -> Result<TopologyResponse, Status> {
        let ops = self.context.ops();
        if ops.replica().live_leader().is_some() && !matches!(call.caller, Caller::User(_)) {
            self.context.authenticator().authorize(&call.caller, &[RequiredAccess::User], call.deadline).await?;
        }
        let found = ops.topology(call.deadline).await;
        let assessment = found.assessment;
        Ok(TopologyResponse {
            header: Some(ops.header()?),
            members: found.members.into_iter().map(member_to_wire).collect(),
            tolerates_any_zone_loss: assessment.tolerates_any_zone_loss(),
            warnings: found.warnings,
            availability: availability_to_wire(assessment.availability) as i32,
            summary: assessment.summary(),
            voters: to_u32(assessment.voters),
            voters_up: to_u32(assessment.voters_up),
            quorum: to_u32(assessment.quorum),
            feature_level: ops.feature_level()?.0,
            zones: assessment.zones.into_iter().map(zone_to_wire).collect(),
        })
    }
}

fn to_u32(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

fn availability_to_wire(availability: ops::Availability) -> Availability {
    match availability {
        ops::Availability::Available => Availability::Available,
        ops::Availability::ReadOnly(_) => Availability::ReadOnly,
        ops::Availability::NoLeader => Availability::NoLeader,
        // Older clients would take an unknown value for a working cluster.
        ops::Availability::NoSpace | ops::Availability::NoQuorum => Availability::NoQuorum,
    }
}

fn zone_to_wire(found: ops::ZoneStatus) -> ZoneQuorum {
    ZoneQuorum {
        zone: found.zone,
        voters: to_u32(found.voters),
        voters_up: to_u32(found.voters_up),
        has_quorum_without_zone: found.has_quorum_without_zone,
    }
}

fn role_of(found: &ops::TopologyMember) -> Role {
    match &found.entry {
        _ if found.is_leader => Role::Leader,
        entry if entry.is_voter => Role::Follower,
        entry if entry.is_pending_voter() => Role::Joining,
        _ => Role::Learner,
    }
}

fn member_to_wire(found: ops::TopologyMember) -> TopologyMember {
    let role = role_of(&found);
    TopologyMember {
        id: found.entry.id.0,
        feature_level: found.entry.member.feature_level.0,
        version: found.version,
        name: found.entry.member.name,
        zone: found.entry.member.zone,
        role: role as i32,
        health: match found.health {
            MemberHealth::Reported(state) => state,
            MemberHealth::Unreachable => "unreachable".to_owned(),
        },
        applied_index: found.applied_index,
        lag_entries: found.lag_entries,
        client_urls: found.entry.member.client_urls,
        peer_urls: found.entry.member.peer_urls,
    }
}

#[tonic::async_trait]
impl TopologyApi for TopologyService {
    async fn describe(&self, request: Request<DescribeRequest>) -> Result<Response<DescribeResponse>, Status> {
        self.describe.unary(request, async |_, _| self.description()).await
    }

    async fn topology(&self, request: Request<TopologyRequest>) -> Result<Response<TopologyResponse>, Status> {
        self.topology.unary(request, |TopologyRequest {}, call| self.answer(call)).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Member, MemberEntry};
    use crate::types::MemberId;

    #[test]
    fn added_voter_is_joining_until_it_has_its_vote() {
        let role = |is_voter, is_pending_voter| {
            let member = Member { is_pending_voter, ..Member::default() };
            role_of(&ops::TopologyMember {
                entry: MemberEntry { id: MemberId(4), member, is_voter },
                is_leader: false,
                health: MemberHealth::Unreachable,
                space: None,
                version: String::new(),
                applied_index: 0,
                lag_entries: 0,
            })
        };
        assert_eq!(
            [role(false, true), role(true, false), role(false, false)],
            [Role::Joining, Role::Follower, Role::Learner]
        );
    }
}

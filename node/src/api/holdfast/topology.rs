//! Topology: members, zones and fault tolerance of the cluster, for `holdfastctl topology` and `status`.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::metrics::RpcKind::Unary;
use holdfast_base::metrics::TlsMetrics;
use holdfast_base::rt;
use holdfast_base::tls::PeerPortAccess;
use holdfast_proto::log::Policy;
use holdfast_proto::pod::adapt_to_pods;
use holdfast_proto::utc_text;
use holdfast_proto::v1::topology_member::Role;
use holdfast_proto::v1::topology_server::Topology as TopologyApi;
use holdfast_proto::v1::{
    Availability, DescribeRequest, DescribeResponse, HistoryStart, MemberSpace, Problem, ReplicationStatus, Switch,
    SwitchedOff, TopologyMember, TopologyRequest, TopologyResponse, ZoneQuorum,
};
use holdfast_store::auth::Caller;
use holdfast_store::storage::View;
use holdfast_store::{mvcc, policy};
use tonic::{Request, Response, Status};

use super::inspect::history_start;
use crate::api::ApiOptions;
use crate::api::call::{ApiContext, CallContext, RequiredRole, RpcMethod};
use crate::api::route::{self, Need, Route};
use crate::archive::Archiver;
use crate::control::Space;
use crate::health::{self, MemberHealth, Remedy, SpaceStatus};
use crate::member::Deadline;
use crate::replication::Replicator;

/// As for the alert `HoldfastCertificateExpires`.
const CERTIFICATE_WARNING_S: i64 = 7 * 86_400;
/// The answer must not depend on the disk.
const HISTORY_TIMEOUT: Duration = Duration::from_millis(200);

pub struct TopologyService {
    context: ApiContext,
    topology: RpcMethod,
    describe: RpcMethod,
    tls: TlsMetrics,
    peer_port: PeerPortAccess,
    archiver: Option<Archiver>,
    replicator: Arc<Replicator>,
    space: Arc<Space>,
}

impl TopologyService {
    pub fn new(context: &ApiContext, options: &ApiOptions) -> Self {
        // Useful for diagnosis also on learners and partitioned members.
        let method = |name| {
            context.rpc(Unary, "holdfast.v1.Topology", name).require_role(RequiredRole::Nothing).served_by_learners()
        };
        let (tls, archiver) = (options.metrics.tls.clone(), options.archiver.clone());
        let (topology, describe, peer_port) = (method("Topology"), method("Describe"), options.peer_port.clone());
        let (replicator, space) = (Arc::clone(&options.replicator), Arc::clone(&options.components.space));
        Self { context: context.clone(), topology, describe, tls, peer_port, archiver, replicator, space }
    }

    fn description(&self) -> Result<DescribeResponse, Status> {
        let member = self.context.member();
        let zone = member.members().get(member.member_id()).map(|entry| entry.member.zone.clone()).unwrap_or_default();
        let (header, feature_level) = (Some(member.header()?), member.feature_level()?.0);
        let ReplicationStatus { origin, epoch, .. } = self.replicator.status()?;
        // The first leader draws the id.
        let origin = if member.history_id() == 0 { String::new() } else { origin };
        let row = member.replication();
        let fork_revision = row.epoch.as_ref().and_then(|it| it.fork.as_ref()).map_or(0, |fork| fork.first_revision);
        Ok(DescribeResponse {
            header,
            zone,
            feature_level,
            is_secondary: !row.is_primary(),
            origin,
            epoch,
            fork_revision,
            is_out_of_touch: member.replica().leader_heard_within(member.timing().election()).is_none(),
        })
    }

    /// Open connections outlive their certificates, so nothing else shows an expiry before the next restart.
    fn certificate_problems(&self) -> Vec<health::Problem> {
        let (member, now_unix_s) = (self.context.member(), (rt::wall_unix_ms() / 1000) as i64);
        let name = member.members().get(member.member_id()).map(|entry| entry.member.name.clone()).unwrap_or_default();
        let expiring = self.tls.expiries().into_iter().filter(|(_, at)| *at < now_unix_s + CERTIFICATE_WARNING_S);
        let problem = |(port, at): (String, i64)| {
            let age = u64::try_from(now_unix_s - at).ok().map(Duration::from_secs);
            let (verb, at) =
                (if age.is_some() { "expired" } else { "expires soon" }, utc_text(at.max(0) as u64 * 1000));
            let text = format!("certificate {verb}: member {name}, {port} port, {at}; replace its files");
            health::Problem { text, member: Some(member.member_id()), age, remedy: Remedy::CERTIFICATE }
        };
        expiring.map(problem).collect()
    }

    /// Until an upgrade is finished, members of an earlier version may call, and they send no proof.
    fn peer_port_problem(&self) -> Option<health::Problem> {
        let member = self.context.member();
        self.peer_port.open_reason().filter(|_| member.auth_cache().is_enabled() && !member.requires_peer_proofs())?;
        let name = member.peers().name_or_id(member.member_id().0);
        let text = format!("peer port open to clients, because the feature level is below 6: member {name}");
        Some(health::Problem { member: Some(member.member_id()), ..health::Problem::new(text, Remedy::OPEN_PEER_PORT) })
    }

    fn name_largest_prefixes(&self, problems: &mut [health::Problem], caller: &Caller) {
        if let Some(problem) = problems.iter_mut().find(|problem| problem.remedy == Remedy::SPACE_ALARM)
            && let Some(largest) = self.space.largest_prefixes().filter(|_| self.context.is_monitor(caller))
        {
            problem.text = format!("{}; largest: {largest}", problem.text);
        }
    }

    /// Without its time if the disk is slow or damaged.
    async fn history_without_archive(&self, call: &CallContext) -> Option<HistoryStart> {
        let member = self.context.member();
        if self.archiver.is_some() || member.is_witness() {
            return None;
        }
        let read = |view: &dyn View| history_start(view).ok();
        let reading = self.context.reads().lookup(call.class, Deadline::after(HISTORY_TIMEOUT), read);
        if let Ok(Ok(Some(start))) = rt::timeout(HISTORY_TIMEOUT, Box::pin(reading)).await {
            return Some(start);
        }
        let compacted = mvcc::compacted(&*member.store().engine().view()).ok()?;
        Some(HistoryStart { compact_revision: compacted.0, unix_s: 0 })
    }

    /// Requires a user only while there is a leader: without one no tokens are issued, and operators need this call
    /// most.
    async fn answer(&self, request: TopologyRequest, call: CallContext) -> Result<TopologyResponse, Status> {
        let context = &self.context;
        if context.member().replica().live_leader().is_some() {
            context.authenticator().require_user(&call.caller, call.deadline).await?;
        }
        let deadline = match request.peer_wait_ms {
            0 => call.deadline,
            wait_ms => call.deadline.min(Deadline::after_ms(wait_ms.into())),
        };
        let finding = context.health().topology(deadline, |by| context.reads().read_barrier(by));
        let (found, ()) = futures::future::join(finding, self.replicator.refresh_secondaries(call.deadline)).await;
        let (assessment, mut local) = (found.assessment, self.certificate_problems());
        local.extend(self.archiver.iter().flat_map(Archiver::problems));
        local.extend(self.replicator.problems().into_iter().chain(context.migrator().problem()));
        // They show where to attack.
        local.extend(self.peer_port_problem().filter(|_| context.is_monitor(&call.caller)));
        let mut shared: Vec<_> = assessment.outage().into_iter().chain(found.warnings.clone()).collect();
        self.name_largest_prefixes(&mut shared, &call.caller);
        // The peers of a member that a game day has cut off do not know the reason.
        let to_wire = |it: health::Problem| problem_to_wire(it.clone(), it.remedy == Remedy::GAMEDAY);
        let problems = shared.into_iter().map(to_wire).chain(local.iter().map(|it| problem_to_wire(it.clone(), true)));
        let alarms: BTreeSet<_> =
            context.member().alarms().iter().flatten().map(|alarm| alarm.alarm().as_str_name()).collect();
        let replication = context.member().replication();
        let has_role =
            replication.epoch.is_some() || replication.following.is_some() || !self.replicator.secondaries().is_empty();
        let policy = context.member().policy().filter(|_| replication.is_primary());
        let switched_off = policy.as_deref().map_or(SwitchedOff::Nothing, switched_off_by);
        let topology = TopologyResponse {
            header: Some(context.member().header()?),
            members: found.members.into_iter().map(member_to_wire).collect(),
            tolerates_any_zone_loss: assessment.tolerates_any_zone_loss(),
            warnings: found.warnings.iter().chain(&local).map(health::Problem::warning).collect(),
            problems: Vec::new(),
            spare_voters: to_u32(assessment.spare_voters),
            availability: availability_to_wire(assessment.availability) as i32,
            summary: match switched_off {
                SwitchedOff::AllWrites | SwitchedOff::AllWritesAndReads => assessment.summary_of_switched_off(),
                _ => assessment.summary_for(route::current(context.member(), Need::Write) != Route::Rejected),
            },
            voters: to_u32(assessment.voters),
            voters_up: to_u32(assessment.voters_up),
            quorum: to_u32(assessment.quorum),
            feature_level: context.member().feature_level()?.0,
            replication: has_role.then(|| self.replicator.status()).transpose()?,
            migration_phase: replication.migration_phase().into(),
            is_migration_stalled: context.migrator().is_stalled(),
            history_without_archive: self.history_without_archive(&call).await,
            user: call.caller.name().to_owned(),
            switched_off: switched_off.into(),
            has_read_quorum: found.has_read_quorum,
            alarms: alarms.into_iter().map(str::to_owned).collect(),
            preferred_leader_zones: context.member().placement().leader_zones.clone(),
            standby_delay_s: context.member().placement().standby_delay.as_secs(),
            zones: assessment.zones.into_iter().map(zone_to_wire).collect(),
        };
        Ok(TopologyResponse { problems: adapt_to_pods(problems.collect(), &topology), ..topology })
    }
}

fn switched_off_by(policy: &Policy) -> SwitchedOff {
    let is_of_tenant = |switch: &Switch| switch.tenant.is_some();
    if policy::moved_prefixes(policy).any(|(_, prefix)| prefix.is_empty()) {
        SwitchedOff::AllWritesAndReads
    } else if policy::fences(policy).any(|(_, prefix)| prefix.is_empty()) {
        SwitchedOff::AllWrites
    } else if policy.switches_off.iter().any(is_of_tenant) {
        SwitchedOff::SomeWrites
    } else {
        SwitchedOff::Nothing
    }
}

fn problem_to_wire(problem: health::Problem, is_local: bool) -> Problem {
    Problem {
        member_id: problem.member.map_or(0, |member| member.0),
        age_ms: problem.age.map_or(0, |age| age.as_millis() as u64),
        is_local,
        ..problem.remedy.problem(problem.text)
    }
}

fn to_u32(number: usize) -> u32 {
    u32::try_from(number).unwrap_or(u32::MAX)
}

fn availability_to_wire(availability: health::Availability) -> Availability {
    match availability {
        health::Availability::Available => Availability::Available,
        health::Availability::ReadOnly(_) => Availability::ReadOnly,
        health::Availability::NoLeader => Availability::NoLeader,
        // Older clients would take an unknown value for a working cluster.
        health::Availability::NoSpace
        | health::Availability::CatchingUp
        | health::Availability::Stalled
        | health::Availability::NoQuorum => Availability::NoQuorum,
    }
}

fn zone_to_wire(found: health::ZoneStatus) -> ZoneQuorum {
    ZoneQuorum {
        zone: found.zone,
        voters: to_u32(found.voters),
        voters_up: to_u32(found.voters_up),
        has_quorum_without_zone: found.has_quorum_without_zone,
    }
}

fn role_of(found: &health::TopologyMember) -> Role {
    match &found.entry {
        _ if found.is_leader => Role::Leader,
        entry if entry.is_voter => Role::Follower,
        entry if entry.is_pending_voter() => Role::Joining,
        _ => Role::Learner,
    }
}

fn member_to_wire(found: health::TopologyMember) -> TopologyMember {
    let role = role_of(&found);
    TopologyMember {
        id: found.entry.id.0,
        feature_level: found.entry.member.feature_level.0,
        version: found.version,
        member_role: found.entry.member.role.into(),
        name: found.entry.member.name,
        zone: found.entry.member.zone,
        role: role as i32,
        health: match found.health {
            MemberHealth::Reported(state) => state,
            MemberHealth::Unreachable => "unreachable".to_owned(),
        },
        applied_index: found.applied_index,
        lag_entries: found.lag_entries,
        is_replaying: found.is_replaying,
        memory: found.memory,
        cannot_reconnect_to: found.cannot_reconnect_to,
        space: found.space.map(|SpaceStatus { state_bytes, quota_bytes, free_bytes, .. }| MemberSpace {
            state_bytes,
            quota_bytes,
            free_bytes,
        }),
        client_urls: found.entry.member.client_urls,
        peer_urls: found.entry.member.peer_urls,
    }
}

impl TopologyApi for TopologyService {
    async fn describe(&self, request: Request<DescribeRequest>) -> Result<Response<DescribeResponse>, Status> {
        self.describe.unary(request, async |_, _| self.description()).await
    }

    async fn topology(&self, request: Request<TopologyRequest>) -> Result<Response<TopologyResponse>, Status> {
        self.topology.unary(request, |request, call| self.answer(request, call)).await
    }
}

#[cfg(test)]
mod tests {
    use holdfast_base::types::MemberId;

    use super::*;
    use crate::raft::{MemberAttributes, MemberEntry};

    #[test]
    fn added_voter_is_joining_until_it_has_its_vote() {
        let role = |is_voter, is_pending_voter| {
            let member = MemberAttributes { is_pending_voter, ..MemberAttributes::default() };
            role_of(&health::TopologyMember {
                entry: MemberEntry { id: MemberId(4), member, is_voter },
                is_leader: false,
                health: MemberHealth::Unreachable,
                health_age: None,
                space: None,
                version: String::new(),
                applied_index: 0,
                lag_entries: 0,
                is_apply_stalled: false,
                is_replaying: false,
                memory: None,
                catch_up: None,
                cannot_reconnect_to: Vec::new(),
            })
        };
        assert_eq!(
            [role(false, true), role(true, false), role(false, false)],
            [Role::Joining, Role::Follower, Role::Learner]
        );
    }
}

//! Decides the next step of `kubernetes reconcile`, from the pods and the members as they are now.
//!
//! - The StatefulSet has a pod for each member, so a pod goes only after its member was decommissioned.
//! - A member that runs is restarted or decommissioned only while all members that stay are ready.
//! - An outdated pod that is down is restarted at once, because the new template may be its repair.

use std::collections::BTreeSet;

use holdfast_client::proto::v1::topology_member::Role;
use holdfast_client::proto::v1::{TopologyMember, TopologyResponse};

use crate::commands::members::wait::Goal;
use crate::output::{is_reachable, name_or_id};

/// As in the chart. Without authentication, any client can add a member whose URL has a higher ordinal.
const REPLICAS_MAX: usize = 7;

/// What the chart's values call for.
pub(super) struct Desired<'a> {
    /// Of the StatefulSet.
    pub(super) name: &'a str,
    pub(super) replicas: usize,
    /// With `{pod}` for the name of the pod.
    pub(super) peer_url: &'a str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum PodStatus {
    /// Not created yet, or terminating.
    Missing,
    NotReady,
    Ready,
}

#[derive(Clone, Debug)]
pub(super) struct Pod {
    pub(super) uid: String,
    pub(super) status: PodStatus,
    /// It was created from another template than the current one.
    pub(super) is_outdated: bool,
    /// The clients' Service no longer selects it.
    pub(super) is_retired: bool,
    /// The scheduler's reason, while no node accepts the pod.
    pub(super) unscheduled_because: Option<String>,
}

pub(super) struct Observed {
    /// By ordinal, one for each replica of the StatefulSet.
    pub(super) pods: Vec<Pod>,
    /// With fewer zones than this, the StatefulSet's template allows one pod in each.
    pub(super) zones_min: usize,
    /// All pods have been ready for the StatefulSet's `minReadySeconds`.
    pub(super) are_pods_available: bool,
    /// The error is why no member has answered.
    pub(super) topology: Result<TopologyResponse, String>,
    /// This Job has created the cluster, or has found the recorded one.
    pub(super) is_initialized: bool,
}

/// A number is the ordinal of a pod.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Step {
    Scale {
        replicas: usize,
    },
    Initialize,
    Add(usize),
    /// Takes the pod out of the clients' Service, so that the clients which its member drops do not come back to it.
    Retire(usize),
    /// Undoes that, for a pod that is to stay after all.
    Reinstate(usize),
    /// By its name, or by its ID if it has never started.
    Decommission(String),
    /// `successor` is the ID of the member that is to lead before the restart.
    Restart {
        ordinal: usize,
        successor: Option<u64>,
    },
    Wait(String),
    Fail(String),
    Done,
}

impl Desired<'_> {
    pub(super) fn pod_name(&self, ordinal: usize) -> String {
        format!("{}-{ordinal}", self.name)
    }

    pub(super) fn peer_url(&self, ordinal: usize) -> String {
        self.peer_url.replace("{pod}", &self.pod_name(ordinal))
    }

    /// `None` for a member outside of the StatefulSet. Reads the URL, because an added member may have no name yet.
    pub(super) fn ordinal_of(&self, member: &TopologyMember) -> Option<usize> {
        let (_scheme, host) = self.peer_url.split_once("://")?;
        let (_scheme, own_host) = member.peer_urls.first()?.split_once("://")?;
        let (before, after) = host.split_once("{pod}")?;
        own_host
            .strip_prefix(&format!("{before}{}-", self.name))?
            .strip_suffix(after)?
            .parse()
            .ok()
            .filter(|at| *at < REPLICAS_MAX)
    }

    /// Adds the likely cause to a reason to wait.
    pub(super) fn with_unscheduled_pod(&self, reason: String, observed: &Observed) -> String {
        let mut pods = observed.pods.iter().enumerate();
        let Some((ordinal, cause)) = pods.find_map(|(at, pod)| Some((at, pod.unscheduled_because.as_ref()?))) else {
            return reason;
        };
        format!("{reason}; pod {} has no node (see docs/start/helm.md#zones): {cause}", self.pod_name(ordinal))
    }

    pub(super) fn next_step(&self, observed: &Observed) -> Step {
        let all = observed.topology.as_ref().map_or(&[][..], |topology| &topology.members);
        let members: Vec<_> = all.iter().filter_map(|member| Some((self.ordinal_of(member)?, member))).collect();
        if let Some((ordinal, member)) = members.iter().find(|(at, it)| !it.peer_urls.contains(&self.peer_url(*at))) {
            let (is, wanted) = (member.peer_urls.join(","), self.peer_url(*ordinal));
            return Step::Fail(format!("peer URL differs: {is}, not {wanted}; set tls.peer.enabled back"));
        }
        let replicas = members.iter().map(|(ordinal, _)| ordinal + 1).fold(self.replicas, usize::max);
        let can_shrink = observed.is_initialized && observed.topology.is_ok();
        if observed.pods.len() < replicas || (observed.pods.len() > replicas && can_shrink) {
            return Step::Scale { replicas };
        }
        if let Some(ordinal) = observed.pods.iter().take(self.replicas).position(|pod| pod.is_retired) {
            return Step::Reinstate(ordinal);
        }
        let is_up = |ordinal| members.iter().any(|(at, member)| *at == ordinal && is_reachable(member));
        let is_down = |ordinal, pod: &Pod| pod.status == PodStatus::NotReady && !is_up(ordinal);
        if let Some((ordinal, _)) =
            observed.pods.iter().enumerate().find(|(at, pod)| pod.is_outdated && is_down(*at, pod))
        {
            return Step::Restart { ordinal, successor: None };
        }
        match &observed.topology {
            _ if !observed.is_initialized => Step::Initialize,
            Ok(topology) => self.change_members(observed, topology, &members),
            Err(reason) => Step::Wait(reason.clone()),
        }
    }

    fn change_members(
        &self,
        observed: &Observed,
        topology: &TopologyResponse,
        members: &[(usize, &TopologyMember)],
    ) -> Step {
        let pods = &observed.pods;
        let stays = |member: &&TopologyMember| self.ordinal_of(member).is_none_or(|ordinal| ordinal < self.replicas);
        let obstacles_of = |member: &TopologyMember| {
            let obstacles = Goal::Ready(&name_or_id(&member.name, member.id)).obstacles(topology);
            obstacles.unwrap_or_else(|failure| vec![failure.message().to_owned()])
        };
        if let Some(reason) = topology.members.iter().filter(stays).flat_map(obstacles_of).next() {
            return Step::Wait(reason);
        }
        let is_serving = |ordinal: &usize| pods[*ordinal].status == PodStatus::Ready && !pods[*ordinal].is_retired;
        if let Some(ordinal) = (self.replicas..pods.len()).find(is_serving) {
            return Step::Retire(ordinal);
        }
        // Members that are not ready go first, because the others may be needed for the quorum.
        let surplus = members.iter().filter(|(ordinal, _)| *ordinal >= self.replicas);
        if let Some((_, member)) = surplus.max_by_key(|(ordinal, member)| (!obstacles_of(member).is_empty(), ordinal)) {
            return Step::Decommission(name_or_id(&member.name, member.id));
        }
        if let Some(ordinal) = (0..self.replicas).find(|ordinal| members.iter().all(|(at, _)| at != ordinal)) {
            return Step::Add(ordinal);
        }
        if let Some(ordinal) = pods.iter().position(|pod| pod.status != PodStatus::Ready) {
            return Step::Wait(format!("pod {} is not ready", self.pod_name(ordinal)));
        }
        let outdated = members.iter().filter(|(ordinal, _)| pods[*ordinal].is_outdated);
        let Some(&(ordinal, member)) = outdated.max_by_key(|(ordinal, it)| (it.role() != Role::Leader, ordinal)) else {
            return Step::Done;
        };
        let zones: BTreeSet<&str> = members.iter().map(|(_, member)| member.zone.as_str()).collect();
        // The pod would not start again, because its volume ties it to a zone that has another member.
        if zones.len() < observed.zones_min.min(members.len()) {
            let count = zones.len();
            return Step::Fail(format!(
                "too few zones: the members are in {count}, and a restarted pod would get no node; set \
                 zones.minimum={count}, or see docs/start/helm.md#zones"
            ));
        }
        if !observed.are_pods_available {
            return Step::Wait("a pod has only just become ready".to_owned());
        }
        let followers = members.iter().filter(|(_, other)| other.role() == Role::Follower);
        let successor = followers.min_by_key(|(_, other)| other.lag_entries).filter(|_| member.role() == Role::Leader);
        Step::Restart { ordinal, successor: successor.map(|(_, other)| other.id) }
    }
}

#[cfg(test)]
mod tests {
    use holdfast_client::proto::v1::Availability;

    use super::*;

    fn desired(replicas: usize) -> Desired<'static> {
        Desired { name: "db", replicas, peer_url: "https://{pod}.ns.svc:2380" }
    }

    /// One word for each pod: `ok`, or what differs from a ready follower, joined by `+`. IDs count from 100.
    fn observed(words: &str) -> Observed {
        let (mut pods, mut members) = (Vec::new(), Vec::new());
        for (ordinal, word) in words.split(' ').enumerate() {
            let has = |part| word.split('+').any(|it| it == part);
            let status = match () {
                () if has("missing") => PodStatus::Missing,
                () if has("down") || has("behind") || has("outside") => PodStatus::NotReady,
                () => PodStatus::Ready,
            };
            pods.push(Pod {
                uid: String::new(),
                status,
                is_outdated: has("old"),
                is_retired: has("retired"),
                unscheduled_because: None,
            });
            let member = TopologyMember {
                id: 100 + ordinal as u64,
                name: desired(0).pod_name(ordinal),
                peer_urls: vec![desired(0).peer_url(ordinal)],
                client_urls: vec!["http://a".into()],
                role: if has("leader") { Role::Leader } else { Role::Follower }.into(),
                health: if has("down") { "unreachable" } else { "ok" }.into(),
                lag_entries: if has("behind") { 5000 } else { 0 },
                ..Default::default()
            };
            members.extend((!has("outside")).then_some(member));
        }
        let availability = if words.contains("leader") { Availability::Available } else { Availability::NoQuorum };
        let (availability, summary) = (availability.into(), "no quorum".into());
        let topology = Ok(TopologyResponse { members, availability, summary, ..Default::default() });
        Observed { pods, zones_min: 0, are_pods_available: !words.contains("new"), topology, is_initialized: true }
    }

    fn wait(reason: &str) -> Step {
        Step::Wait(reason.into())
    }

    fn restart(ordinal: usize, successor: Option<u64>) -> Step {
        Step::Restart { ordinal, successor }
    }

    #[test]
    fn running_pod_restarts_only_while_all_are_ready_and_the_leader_last() {
        for (pods, expected) in [
            ("leader ok ok", Step::Done),
            ("old old leader+old", restart(1, None)),
            ("ok ok leader+old", restart(2, Some(100))),
            ("down old leader+old", wait("member db-0 is unreachable")),
            ("behind old leader+old", wait("member db-0 is behind")),
            ("missing+old old leader+old", wait("pod db-0 is not ready")),
            ("new old leader+old", wait("a pod has only just become ready")),
            ("down+old old leader+old", restart(0, None)),
            ("down behind+old leader+old", wait("member db-0 is unreachable")),
            ("down down behind+old", wait("no quorum")),
            ("down down+old behind+old", restart(1, None)),
        ] {
            assert_eq!(desired(3).next_step(&observed(pods)), expected, "{pods}");
        }
        assert_eq!(desired(1).next_step(&observed("leader+old")), restart(0, None));
    }

    #[test]
    fn pod_that_would_get_no_node_is_not_restarted() {
        let step = |zones_min, zones: &str| {
            let mut observed = Observed { zones_min, ..observed("leader+old old old") };
            for (member, zone) in observed.topology.as_mut().unwrap().members.iter_mut().zip(zones.split(' ')) {
                member.zone = zone.to_owned();
            }
            desired(3).next_step(&observed)
        };
        assert!(matches!(step(3, "a a b"), Step::Fail(reason) if reason.contains("zones.minimum=2")));
        for (zones_min, zones) in [(3, "a b c"), (2, "a a b"), (5, "a b c"), (0, "a a a")] {
            assert_eq!(step(zones_min, zones), restart(2, None), "{zones_min}: {zones}");
        }
    }

    #[test]
    fn pod_goes_only_after_its_member() {
        for (replicas, pods, expected) in [
            (3, "leader ok ok ok ok", Step::Retire(3)),
            (5, "leader ok ok retired ok", Step::Reinstate(3)),
            (3, "leader ok ok retired retired", Step::Decommission("db-4".into())),
            (3, "leader ok ok ok outside", Step::Scale { replicas: 4 }),
            (3, "leader ok ok down retired", Step::Decommission("db-3".into())),
            (3, "leader ok ok outside retired", Step::Decommission("db-4".into())),
            (3, "leader down ok ok ok", wait("member db-1 is unreachable")),
            (1, "ok retired leader+retired", Step::Decommission("db-2".into())),
            (5, "leader ok ok", Step::Scale { replicas: 5 }),
            (5, "leader ok ok outside outside", Step::Add(3)),
            (5, "leader ok ok down outside", wait("member db-3 is unreachable")),
        ] {
            assert_eq!(desired(replicas).next_step(&observed(pods)), expected, "{replicas}: {pods}");
        }
        let silent = Observed { topology: Err("no answer".into()), ..observed("ok ok ok") };
        assert_eq!(desired(1).next_step(&silent), wait("no answer"));
        let mut reinstalled = observed("behind down down");
        reinstalled.pods.truncate(1);
        assert_eq!(desired(1).next_step(&reinstalled), Step::Scale { replicas: 3 });
    }

    #[test]
    fn member_with_a_made_up_ordinal_gets_no_pod() {
        let mut observed = observed("leader ok ok");
        let members = &mut observed.topology.as_mut().unwrap().members;
        members.push(TopologyMember { id: 7, peer_urls: vec![desired(0).peer_url(99_999)], ..members[1].clone() });
        assert_eq!(desired(3).next_step(&observed), Step::Done);
    }

    #[test]
    fn members_change_only_in_the_recorded_cluster_and_with_their_urls() {
        let unknown = Observed { is_initialized: false, ..observed("leader+old old old") };
        assert_eq!(desired(1).next_step(&unknown), Step::Initialize);
        let without_tls = Desired { peer_url: "http://{pod}.ns.svc:2380", ..desired(3) };
        assert!(matches!(without_tls.next_step(&observed("leader+old old down+old")), Step::Fail(_)));
    }
}

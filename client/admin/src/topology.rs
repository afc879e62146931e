//! Topology: zones, leadership, replication lag, and whether the cluster survives the loss of a zone. Holdfast only.
//!
//! Members that are cut off or outdated see another cluster than the leader, so `gatherer` queries several. The
//! leader's answer is returned if there is one; else that of a member that sees a working leader.

use std::cmp::Reverse;
use std::collections::BTreeSet;

use holdfast_proto::v1::topology_member::Role;
use holdfast_proto::v1::{Availability, TopologyMember, TopologyResponse};
use tonic::Status;

use crate::gatherer::{Scope, gather_topology};
use holdfast_client::retry::{self, RequestKind};
use holdfast_client::{Client, Error};

/// Health of a member that does not answer its peers.
pub(crate) const UNREACHABLE: &str = "unreachable";
/// Health of a removed member that is still running.
const REMOVED: &str = "removed";

/// Zones, leadership and lag.
#[easy_ext::ext(Topology)]
impl Client {
    /// The members by zone, and whether the cluster works, now and without any one zone. Any running member answers,
    /// with or without a quorum.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no member answers; [`Error::Rejected`] with code `Unimplemented` from a server other
    /// than Holdfast.
    pub async fn topology(&self) -> Result<TopologyResponse, Error> {
        let (mut replies, checked) = futures::join!(gather_topology(self, Scope::UntilLeader), self.check_endpoints());
        checked?;
        if replies.endpoint_failure.as_ref().is_some_and(|status| self.is_token_error(status.message())) {
            replies = gather_topology(self, Scope::UntilLeader).await;
        }
        let Some(mut best) = best_view(&replies.answers).cloned() else {
            let failure = replies.endpoint_failure.unwrap_or_else(|| Status::unavailable("no endpoint"));
            return Err(retry::into_error(RequestKind::Read, &failure));
        };
        best.warnings.extend(unreachable_for_peers(&best, &replies.answers));
        best.warnings.extend(removed(&best, &replies.answers));
        Ok(best)
    }
}

pub(crate) fn cluster_of(answer: &TopologyResponse) -> Option<u64> {
    answer.header.map(|header| header.cluster_id)
}

/// Whether the answer is from a removed member, and therefore outdated.
fn is_from_removed_member(answer: &TopologyResponse) -> bool {
    let id = answer.header.as_ref().map_or(0, |header| header.member_id);
    answer.members.iter().find(|member| member.id == id).is_none_or(|member| member.health == REMOVED)
}

/// Whether the answer is from a member that leads.
pub(crate) fn is_from_leader(answer: &TopologyResponse) -> bool {
    let id = answer.header.as_ref().map_or(0, |header| header.member_id);
    answer.members.iter().any(|member| member.id == id && member.role() == Role::Leader)
}

/// Whether the answer proves a leader with a quorum. Another member may miss it, because it is cut off itself.
pub(crate) fn sees_working_leader(answer: &TopologyResponse) -> bool {
    matches!(answer.availability(), Availability::Available | Availability::ReadOnly)
}

/// The leader's answer; without one, an answer of the newest term: the most pessimistic one that sees a working leader,
/// or else of all. Those of removed members count last, and those of a secondary after those of a primary.
pub(crate) fn best_view(answers: &[TopologyResponse]) -> Option<&TopologyResponse> {
    answers.iter().max_by_key(|answer| {
        let rank = match answer.availability() {
            Availability::Unknown => 4,
            Availability::Available => 3,
            Availability::ReadOnly => 2,
            Availability::NoLeader => 1,
            Availability::NoQuorum => 0,
        };
        let header = answer.header.as_ref();
        (
            answer.is_from_primary(),
            !is_from_removed_member(answer),
            is_from_leader(answer),
            header.map_or(0, |header| header.raft_term),
            sees_working_leader(answer),
            Reverse((rank, answer.tolerates_any_zone_loss, answer.voters_up)),
            header.map_or(0, |header| header.revision),
        )
    })
}

/// Members that answered this client, but are unreachable for the member that gave `best`.
fn unreachable_for_peers(best: &TopologyResponse, seen: &[TopologyResponse]) -> Vec<String> {
    let answered = |id: u64| seen.iter().any(|one| one.header.as_ref().is_some_and(|header| header.member_id == id));
    let is_cut_off = |member: &TopologyMember| {
        // Without a name it has only just started, and its peers do not know it yet.
        member.health == UNREACHABLE && !member.name.is_empty() && answered(member.id)
    };
    let cut_off = best.members.iter().filter(|member| is_cut_off(member));
    let warn = |member: &TopologyMember| {
        format!(
            "member unreachable for its peers: {} ({:x}); check the network to its peer URLs ({})",
            member.name,
            member.id,
            member.peer_urls.join(", ")
        )
    };
    cut_off.map(warn).collect()
}

/// Members that answered this client, but were removed from the cluster.
pub(crate) fn removed(best: &TopologyResponse, seen: &[TopologyResponse]) -> Vec<String> {
    let ids = seen
        .iter()
        .filter(|one| is_from_removed_member(one))
        .filter_map(|one| one.header.as_ref())
        .map(|of| of.member_id);
    let is_new = |id: &u64| best.header.as_ref().is_none_or(|header| header.member_id != *id);
    // A member that has just joined does not list itself yet.
    let is_joining = |id: &u64| {
        best.members.iter().any(|member| member.id == *id && matches!(member.role(), Role::Joining | Role::Learner))
    };
    let removed: BTreeSet<u64> = ids.filter(|id| is_new(id) && !is_joining(id)).collect();
    let warn = |id| format!("removed member still running: {id:x}; stop it");
    removed.into_iter().map(warn).collect()
}

#[cfg(test)]
mod tests {
    use holdfast_proto::etcdserverpb::ResponseHeader;

    use super::*;

    fn view(of: u64, availability: Availability, unreachable: &[u64]) -> TopologyResponse {
        let member = |id: u64| TopologyMember {
            id,
            name: format!("n{id}"),
            health: if unreachable.contains(&id) { UNREACHABLE } else { "ok" }.to_owned(),
            ..TopologyMember::default()
        };
        TopologyResponse {
            header: Some(ResponseHeader { member_id: of, ..ResponseHeader::default() }),
            members: (1..=3).map(member).collect(),
            availability: availability.into(),
            voters_up: 3 - u32::try_from(unreachable.len()).expect("few"),
            ..TopologyResponse::default()
        }
    }

    fn leader_view(of: u64, unreachable: &[u64]) -> TopologyResponse {
        let mut view = view(of, Availability::Available, unreachable);
        for member in &mut view.members {
            member.role = if member.id == of { Role::Leader } else { Role::Follower }.into();
        }
        view
    }

    #[test]
    fn topology_prefers_leader_then_newest_term_then_pessimistic_view() {
        let with_term = |mut view: TopologyResponse, term| {
            view.header.as_mut().expect("a header").raft_term = term;
            view
        };
        let optimistic = with_term(view(2, Availability::Available, &[]), 2);
        let pessimistic = with_term(view(3, Availability::Available, &[1]), 2);
        let outdated = with_term(view(1, Availability::NoQuorum, &[2, 3]), 1);
        // Its connection to the leader is broken, or the leader's name resolves to a wrong address there.
        let cut_off = with_term(view(2, Availability::NoLeader, &[1]), 2);
        assert_eq!(best_view(&[pessimistic.clone(), cut_off.clone()]), Some(&pessimistic));
        assert_eq!(best_view(&[outdated.clone(), cut_off.clone()]), Some(&cut_off));
        let mut seen = vec![outdated, pessimistic.clone(), optimistic];
        assert_eq!(best_view(&seen), Some(&pessimistic));
        let leader = with_term(leader_view(1, &[3]), 2);
        seen.insert(0, leader.clone());
        assert_eq!(best_view(&seen), Some(&leader));
    }

    #[test]
    fn topology_prefers_leader_view_and_names_unreachable_members() {
        let seen = [view(3, Availability::NoQuorum, &[1, 2]), leader_view(1, &[3])];
        let best = best_view(&seen).expect("two answers");
        assert_eq!(best, &seen[1]);
        let warnings = unreachable_for_peers(best, &seen);
        assert!(
            warnings.len() == 1 && warnings[0].starts_with("member unreachable for its peers: n3 (3)"),
            "{warnings:?}"
        );
        assert_eq!(
            unreachable_for_peers(best, &seen[1..]),
            Vec::<String>::new(),
            "a dead member is no member that is cut off"
        );
        assert_eq!(best_view(&[]), None);
        let mut starting = seen.clone();
        starting[1].members[2].name.clear();
        assert_eq!(
            unreachable_for_peers(&starting[1], &starting),
            Vec::<String>::new(),
            "a member that has only just started"
        );
    }

    #[test]
    fn topology_ranks_removed_member_last_and_names_it() {
        let mut stale = view(2, Availability::Available, &[]);
        stale.members[1].health = REMOVED.to_owned();
        let mut gone = view(3, Availability::Available, &[]);
        gone.members.pop();
        let seen = [stale, gone, view(1, Availability::NoLeader, &[])];
        let best = best_view(&seen).expect("three answers");
        assert_eq!(best, &seen[2]);
        let warnings = removed(best, &seen);
        assert_eq!(warnings.len(), 2, "{warnings:?}");
        assert!(warnings[0].starts_with("removed member still running: 2;"), "{warnings:?}");
        assert_eq!(removed(&seen[0], &seen[..1]), Vec::<String>::new(), "its own topology has a warning");
        let mut joined = best.clone();
        joined.members[2].role = Role::Joining.into();
        assert_eq!(removed(&joined, &seen).len(), 1, "a new member does not list itself yet");
    }
}

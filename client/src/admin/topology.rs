//! Topology: zones, leadership, replication lag, and whether the cluster survives the loss of a zone. Holdfast only.
//!
//! Members that are cut off or outdated see another cluster than the leader. So all endpoints are queried at once, and
//! if no leader of a working cluster answers, the members they list too. The leader's answer is returned if there is
//! one; else that of a member that sees a working leader.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use holdfast_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use holdfast_proto::etcdserverpb::{ResponseHeader, StatusRequest};
use holdfast_proto::metadata::{CLUSTER_ID, MEMBERS};
use holdfast_proto::reason::{Origin, Reason};
use holdfast_proto::status_text::NO_LOGIN;
use holdfast_proto::v1::topology_client::TopologyClient;
use holdfast_proto::v1::topology_member::Role;
use holdfast_proto::v1::{Availability, TopologyMember, TopologyRequest, TopologyResponse};
use tonic::{Code, Status};

use crate::client_core::ClientCore;
use crate::connection::connect::url_of;
use crate::connection::endpoints::Target;
use crate::retry::{self, RequestKind};
use crate::{Client, Error, not_connected, rt};

/// How long one member may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long one member may take to answer. The member itself waits one second for the other members.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The least time that is left for an answer of a member, to the client or to a peer.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(150);
/// Health of a member that does not answer its peers.
pub(crate) const UNREACHABLE: &str = "unreachable";
/// Health of a removed member that is still running.
const REMOVED: &str = "removed";

impl Client {
    /// The members by zone, and whether the cluster works, now and without any one zone. Any running member answers,
    /// with or without a quorum.
    ///
    /// # Errors
    /// [`Error::Unavailable`] if no member answers; [`Error::Rejected`] with code `Unimplemented` from a server other
    /// than Holdfast.
    pub async fn topology(&self) -> Result<TopologyResponse, Error> {
        let given = self.endpoints();
        let ((mut seen, mut failed), checked) =
            futures::join!(self.query_topology(&given, None), self.check_endpoints());
        checked?;
        if failed.as_ref().is_some_and(|status| self.core.is_token_error(status.message())) {
            (seen, failed) = self.query_topology(&given, None).await;
        }
        if let Some((cluster_id, urls)) = failed.as_ref().filter(|_| seen.is_empty()).and_then(cluster_found_by) {
            (seen, _) = self.query_topology(&urls, Some(cluster_id)).await;
        }
        let Some(best) = best_view(&seen) else {
            return Err(retry::into_error(
                RequestKind::Read,
                &failed.unwrap_or_else(|| Status::unavailable("no endpoint")),
            ));
        };
        if best.availability() != Availability::Available || !is_from_leader(best) {
            let is_given = |url: &String| given.iter().any(|known| url_of(known) == url_of(url));
            let others = best.members.iter().filter(|member| !member.client_urls.iter().any(is_given));
            let others: Vec<String> = others.filter_map(|member| member.client_urls.first().cloned()).collect();
            let (more, _) = self.query_topology(&others, cluster_of(best)).await;
            seen.extend(more);
        }
        let mut best = best_view(&seen).cloned().unwrap_or_default();
        best.warnings.extend(unreachable_for_peers(&best, &seen));
        best.warnings.extend(removed(&best, &seen));
        Ok(best)
    }

    /// The answers, and the most informative failure.
    async fn query_topology(
        &self,
        endpoints: &[String],
        cluster_id: Option<u64>,
    ) -> (Vec<TopologyResponse>, Option<Status>) {
        let deadline = rt::Instant::now() + self.core.options.request_timeout.min(ANSWER_TIMEOUT);
        let query = |endpoint| topology_at(&self.core, endpoint, cluster_id, TopologyRequest::default(), deadline);
        let response = join_all(endpoints.iter().map(String::as_str).map(query)).await;
        let (mut answers, mut failed) = (Vec::new(), None::<Status>);
        for answer in response {
            match answer {
                Ok(answer) => answers.push(answer),
                Err(status) if failed.as_ref().is_none_or(|known| explains_more(&status, known)) => {
                    failed = Some(status);
                }
                Err(_) => {}
            }
        }
        (answers, failed)
    }
}

/// The topology as seen by one member. Sent without a token, because tokens cannot be issued without a leader.
///
/// `cluster_id` is that of the cluster which has advertised `endpoint`. Another one gets no password or token.
pub(crate) async fn topology_at(
    core: &ClientCore,
    endpoint: &str,
    cluster_id: Option<u64>,
    mut request: TopologyRequest,
    deadline: rt::Instant,
) -> Result<TopologyResponse, Status> {
    let begun = rt::Instant::now();
    let slot = core.endpoints.pick(&Target::At(endpoint.to_owned()));
    let mut connection = core.open(&slot, deadline.min(begun + CONNECT_TIMEOUT)).await?;
    let left = || deadline.saturating_duration_since(rt::Instant::now());
    let silent = |_| Status::new(Code::DeadlineExceeded, format!("no response: {endpoint}"));
    let check_cluster = |header: Option<ResponseHeader>| match (header.unwrap_or_default().cluster_id, cluster_id) {
        (found, Some(expected)) if found != expected => {
            // An advertised URL may lead elsewhere, for example behind a tunnel.
            let mismatch = Reason::ClusterIdMismatch.words();
            Err(not_connected(format_args!("{endpoint}: {mismatch}: {found:x}, expected {expected:x}")))
        }
        _ => Ok(()),
    };
    if core.has_identity() {
        let mut member = MaintenanceClient::new(connection.channel.clone());
        // A member that is starting holds a call for a part of its timeout, and then reports what it waits for.
        let mut request_of_status = tonic::Request::new(StatusRequest {});
        request_of_status.set_timeout(left());
        let has_leader = match rt::timeout(left(), member.status(request_of_status)).await.map_err(silent)? {
            // Newer versions of etcd need a login for this. The next call shows that they have no topology.
            Err(status) if status.code() == Code::InvalidArgument => false,
            status => {
                let status = status?.into_inner();
                check_cluster(status.header)?;
                status.leader != 0
            }
        };
        if has_leader {
            connection = core.authenticate_connection(&slot, connection, deadline).await?;
            // A login waits for an election. The member would look frozen if its wait for the peers took the rest.
            let peer_wait = left().saturating_sub(ROUND_TRIP_MAX);
            if request.peer_wait_ms > 0 && peer_wait < ROUND_TRIP_MAX {
                return Err(not_connected(format_args!("{NO_LOGIN}: {endpoint}: too late for the request")));
            }
            request.peer_wait_ms = request.peer_wait_ms.min(peer_wait.as_millis() as u32);
        }
    }
    let mut request = tonic::Request::new(request);
    request.set_timeout(left());
    let answer = rt::timeout(left(), TopologyClient::new(connection.channel).topology(request)).await;
    let answer = answer.map_err(silent)??.into_inner();
    check_cluster(answer.header)?;
    Ok(answer)
}

pub(crate) fn cluster_of(answer: &TopologyResponse) -> Option<u64> {
    answer.header.map(|header| header.cluster_id)
}

/// The id and the client URLs of the cluster that a member has found while it waits to join.
pub(crate) fn cluster_found_by(rejection: &Status) -> Option<(u64, Vec<String>)> {
    let text = |name: &str| rejection.metadata().get(name)?.to_str().ok();
    let urls = text(MEMBERS)?.split(',').filter(|url| !url.is_empty()).map(str::to_owned);
    Some((u64::from_str_radix(text(CLUSTER_ID)?, 16).ok()?, urls.collect()))
}

/// A rejection explains more than a member that is not ready, and that more than a missing answer.
fn explains_more(status: &Status, known: &Status) -> bool {
    let rank = |status: &Status| match retry::classify(status) {
        retry::FailureKind::Rejected => 2,
        _ if Origin::of(status.message()) == Origin::Etcd => 1,
        _ => 0,
    };
    rank(status) > rank(known)
}

/// Whether the answer is from a removed member, and therefore outdated.
fn is_from_removed_member(answer: &TopologyResponse) -> bool {
    let id = answer.header.as_ref().map_or(0, |header| header.member_id);
    answer.members.iter().find(|member| member.id == id).is_none_or(|member| member.health == REMOVED)
}

/// Whether the answer is from a member that leads.
fn is_from_leader(answer: &TopologyResponse) -> bool {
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
    fn most_informative_failure_is_reported() {
        let rejected = Status::unavailable("connection refused");
        let waiting = Status::unavailable("etcdserver: no leader: waiting for bootstrap quorum: 1 of 2 ready");
        let denied = Status::permission_denied("etcdserver: permission denied");
        assert!(explains_more(&waiting, &rejected) && explains_more(&denied, &waiting));
        assert!(!explains_more(&rejected, &waiting) && !explains_more(&waiting, &waiting.clone()));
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

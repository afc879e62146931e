//! Queries several members for the topology, for `topology` and `diagnose`.
//!
//! All endpoints are queried at once. Their replies lead to further members, and a [`Scope`] decides when those are
//! queried. No URL is queried twice.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use futures::stream::FuturesUnordered;
use holdfast_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use holdfast_proto::etcdserverpb::{ResponseHeader, StatusRequest};
use holdfast_proto::metadata::{CLUSTER_ID, MEMBERS};
use holdfast_proto::reason::{Origin, Reason};
use holdfast_proto::status_text::NO_LOGIN;
use holdfast_proto::v1::topology_client::TopologyClient;
use holdfast_proto::v1::{Availability, TopologyRequest, TopologyResponse};
use tonic::{Code, Status};

use crate::topology::{best_view, cluster_of, is_from_leader};
use holdfast_client::internal::rt;
use holdfast_client::internal::url_of;
use holdfast_client::{Client, not_connected, retry};

/// How long one member may take to accept a connection.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long one member may take to answer. The member itself waits one second for the other members.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(3);
/// The same for [`Scope::AllMembers`], with connecting and logging in.
const QUICK_ANSWER_TIMEOUT: Duration = Duration::from_millis(1200);
/// How long a member then waits for the other members.
const QUICK_PEER_WAIT_MS: u32 = 600;
/// The least time that is left for an answer of a member, to the client or to a peer.
const ROUND_TRIP_MAX: Duration = Duration::from_millis(150);

/// Which members are queried besides the endpoints.
#[derive(Clone, Copy)]
pub(crate) enum Scope {
    /// The others only after all earlier queries have ended, and only if the leader of an available cluster has not
    /// answered.
    UntilLeader,
    /// Each member as soon as a reply lists it. Members wait only briefly for their peers, to answer before `end`.
    AllMembers { end: rt::Instant },
}

/// The answers of members, and the failures by URL.
#[derive(Default)]
pub(crate) struct Replies {
    pub(crate) answers: Vec<TopologyResponse>,
    pub(crate) failures: BTreeMap<String, Status>,
    /// The most informative failure among the client's own endpoints.
    pub(crate) endpoint_failure: Option<Status>,
}

/// Members that a reply has listed.
struct ListedMembers {
    cluster_id: Option<u64>,
    /// The client URLs of each member.
    urls: Vec<Vec<String>>,
}

/// Addresses that are queried together.
struct QueryBatch {
    addresses: Vec<String>,
    /// Of the cluster that has advertised them. `None` for the client's own endpoints.
    cluster_id: Option<u64>,
}

type Reply = Result<TopologyResponse, Status>;

pub(crate) async fn gather_topology(client: &Client, scope: Scope) -> Replies {
    let mut replies = Replies::default();
    let mut queried = BTreeSet::new();
    let mut queries = FuturesUnordered::new();
    let mut next = Some(QueryBatch { addresses: client.endpoints(), cluster_id: None });
    loop {
        for batch in next.map(|batch| scope.split(batch)).unwrap_or_default() {
            queried.extend(batch.addresses.iter().map(|address| url_of(address)));
            queries.push(query_batch(client, scope, batch));
        }
        let Some((batch, results)) = queries.next().await else { return replies };
        let newest = results.last().and_then(ListedMembers::from_reply);
        replies.add(&batch, results);
        let listed = match scope {
            Scope::UntilLeader => replies.members_that_may_know_more(),
            // A later query would take a slow member for a frozen one.
            Scope::AllMembers { end } => {
                newest.filter(|_| rt::time_until(end) > Duration::from_millis(QUICK_PEER_WAIT_MS.into()))
            }
        };
        next = listed.and_then(|listed| listed.without(&queried));
    }
}

impl Scope {
    /// A batch ends with its slowest member, so [`Scope::AllMembers`] has one for each address.
    fn split(self, batch: QueryBatch) -> Vec<QueryBatch> {
        let cluster_id = batch.cluster_id;
        match self {
            Self::UntilLeader => vec![batch],
            Self::AllMembers { .. } => {
                batch.addresses.into_iter().map(|address| QueryBatch { addresses: vec![address], cluster_id }).collect()
            }
        }
    }
}

impl Replies {
    fn add(&mut self, batch: &QueryBatch, results: Vec<Reply>) {
        for (address, result) in batch.addresses.iter().zip(results) {
            match result {
                Ok(answer) => self.answers.push(answer),
                Err(status) => {
                    let is_best = self.endpoint_failure.as_ref().is_none_or(|known| explains_more(&status, known));
                    if is_best && batch.cluster_id.is_none() {
                        self.endpoint_failure = Some(status.clone());
                    }
                    self.failures.insert(url_of(address), status);
                }
            }
        }
    }

    /// `None` once the leader of an available cluster has answered.
    fn members_that_may_know_more(&self) -> Option<ListedMembers> {
        match best_view(&self.answers) {
            Some(best) if best.availability() == Availability::Available && is_from_leader(best) => None,
            Some(best) => Some(ListedMembers::from_answer(best)),
            None => ListedMembers::from_rejection(self.endpoint_failure.as_ref()?),
        }
    }
}

impl ListedMembers {
    fn from_reply(reply: &Reply) -> Option<Self> {
        reply.as_ref().map_or_else(Self::from_rejection, |answer| Some(Self::from_answer(answer)))
    }

    fn from_answer(answer: &TopologyResponse) -> Self {
        let urls = answer.members.iter().map(|member| member.client_urls.clone()).collect();
        Self { cluster_id: cluster_of(answer), urls }
    }

    /// Those of the cluster that a member has found while it waits to join.
    fn from_rejection(rejection: &Status) -> Option<Self> {
        let text = |name: &str| rejection.metadata().get(name)?.to_str().ok();
        let urls = text(MEMBERS)?.split(',').filter(|url| !url.is_empty()).map(|url| vec![url.to_owned()]).collect();
        let cluster_id = u64::from_str_radix(text(CLUSTER_ID)?, 16).ok()?;
        Some(Self { cluster_id: Some(cluster_id), urls })
    }

    /// The first URL of each member that was queried at none of its URLs. `None` if there is no such member.
    fn without(self, queried: &BTreeSet<String>) -> Option<QueryBatch> {
        let new = self.urls.into_iter().filter(|urls| !urls.iter().any(|url| queried.contains(&url_of(url))));
        let addresses: Vec<String> = new.filter_map(|urls| urls.into_iter().next()).collect();
        (!addresses.is_empty()).then_some(QueryBatch { addresses, cluster_id: self.cluster_id })
    }
}

/// The replies are in the order of the batch's addresses.
async fn query_batch(client: &Client, scope: Scope, batch: QueryBatch) -> (QueryBatch, Vec<Reply>) {
    let now = rt::Instant::now();
    let (request, deadline) = match scope {
        Scope::UntilLeader => (TopologyRequest::default(), now + client.options().request_timeout.min(ANSWER_TIMEOUT)),
        Scope::AllMembers { end } => {
            (TopologyRequest { peer_wait_ms: QUICK_PEER_WAIT_MS }, end.min(now + QUICK_ANSWER_TIMEOUT))
        }
    };
    let query = |address| topology_at(client, address, batch.cluster_id, request, deadline);
    let queries: Vec<_> = batch.addresses.iter().map(String::as_str).map(query).collect();
    let results = join_all(queries).await;
    (batch, results)
}

/// The topology as seen by one member. Sent without a token, because tokens cannot be issued without a leader.
///
/// `cluster_id` is that of the cluster which has advertised `endpoint`. Another one gets no password or token.
async fn topology_at(
    client: &Client,
    endpoint: &str,
    cluster_id: Option<u64>,
    mut request: TopologyRequest,
    deadline: rt::Instant,
) -> Result<TopologyResponse, Status> {
    let begun = rt::Instant::now();
    let mut connection = client.connect_at(endpoint, deadline.min(begun + CONNECT_TIMEOUT)).await?;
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
    if client.options().login.is_some() {
        let mut member = MaintenanceClient::new(connection.channel());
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
            connection = connection.log_in(deadline).await?;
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
    let answer = rt::timeout(left(), TopologyClient::new(connection.channel()).topology(request)).await;
    let answer = answer.map_err(silent)??.into_inner();
    check_cluster(answer.header)?;
    Ok(answer)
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn most_informative_failure_is_reported() {
        let rejected = Status::unavailable("connection refused");
        let waiting = Status::unavailable("etcdserver: no leader: waiting for bootstrap quorum: 1 of 2 ready");
        let denied = Status::permission_denied("etcdserver: permission denied");
        assert!(explains_more(&waiting, &rejected) && explains_more(&denied, &waiting));
        assert!(!explains_more(&rejected, &waiting) && !explains_more(&waiting, &waiting.clone()));
    }

    #[test]
    fn member_is_queried_at_one_url_only() {
        let listed = || ListedMembers {
            cluster_id: Some(7),
            urls: vec![
                vec!["http://a:1".into(), "http://a:2".into()],
                vec![],
                vec!["http://b:1".into(), "http://b:2".into()],
            ],
        };
        let mut queried = BTreeSet::from([url_of("a:2")]);
        let batch = listed().without(&queried).expect("b is new");
        assert_eq!((batch.addresses, batch.cluster_id), (vec!["http://b:1".to_owned()], Some(7)));
        queried.insert(url_of("b:1"));
        assert!(listed().without(&queried).is_none());
    }
}

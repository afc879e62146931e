//! Finds the ID of a member that was added to a running cluster, by its peer URLs.
//!
//! The node stores that ID for good. A lagging member may still list an earlier member with the same URLs, so only the
//! newest list counts, and the node waits some seconds for the answer of a leader.

use std::collections::BTreeMap;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::types::{ClusterId, FeatureLevel, MemberId};
use holdfast_proto::peer::{HelloRequest, HelloResponse, MemberInfo};

use super::{BootstrapError, check_feature_level, check_minimum_level, other_urls, query_peers, recency};
use crate::net::Dialer;
use crate::node::StartError;
use crate::node::data_dir::identity::NodeIdentity;
use crate::node::settings::Settings;

const ATTEMPTS: u32 = 10;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

pub struct Joined {
    pub identity: NodeIdentity,
    /// The peer URLs of all members.
    pub addresses: BTreeMap<u64, Vec<String>>,
}

/// Requests this node's identity from the members of an existing cluster.
pub async fn join(settings: &Settings, dialer: &Dialer) -> Result<Joined, StartError> {
    let mut outcome = Err(BootstrapError::NoPeerReachable { urls: other_urls(settings) });
    let mut newest: Option<HelloResponse> = None;
    let mut with_leader = settings.clone();
    for _ in 0..ATTEMPTS {
        let mut has_leader_answered = false;
        for (_url, answer) in query_peers(&with_leader, dialer, HelloRequest::default()).await {
            if let Some(first) = newest.as_ref().filter(|first| first.cluster_id != answer.cluster_id) {
                let (first, second) = (ClusterId(first.cluster_id), ClusterId(answer.cluster_id));
                return Err(BootstrapError::ConflictingClusters { first, second }.into());
            }
            check_feature_level(settings, &answer)?;
            dialer.proofs().record_requirement(&answer);
            has_leader_answered |= answer.leader == answer.member_id && !answer.members.is_empty();
            newest = newest.into_iter().chain([answer]).max_by_key(recency);
        }
        if let Some(newest) = &newest {
            outcome = identify(settings, newest);
            with_leader.known_peer_urls = settings.known_peer_urls.iter().chain(leader_urls(newest)).cloned().collect();
        }
        if has_leader_answered && matches!(outcome, Ok(_) | Err(BootstrapError::AlreadyBootstrapped { .. })) {
            break;
        }
        rt::sleep(RETRY_INTERVAL).await;
    }
    // A member also starts during an outage, as in etcd. If its ID is outdated, it reports its removal later.
    Ok(outcome?)
}

/// `--initial-cluster` need not list the leader.
fn leader_urls(answer: &HelloResponse) -> impl Iterator<Item = &String> {
    answer.members.iter().filter(|member| member.id == answer.leader).flat_map(|leader| &leader.peer_urls)
}

fn identify(settings: &Settings, answer: &HelloResponse) -> Result<Joined, BootstrapError> {
    check_minimum_level(FeatureLevel::FIRST, [answer])?;
    let (cluster, urls) = (ClusterId(answer.cluster_id), &settings.advertise_peer_urls);
    let has_started = |member: &&MemberInfo| !member.client_urls.is_empty();
    // The member that this one replaces has the same URLs.
    let here = answer.members.iter().filter(|member| member.peer_urls.iter().any(|url| urls.contains(url)));
    let found =
        here.min_by_key(has_started).ok_or_else(|| BootstrapError::NotAMember { cluster, urls: urls.clone() })?;
    let (name, member) = (settings.name.clone(), MemberId(found.id));
    if has_started(&found) {
        return Err(BootstrapError::AlreadyBootstrapped { name, member });
    }
    let addresses = answer.members.iter().map(|member| (member.id, member.peer_urls.clone())).collect();
    Ok(Joined { identity: NodeIdentity { cluster, member, name }, addresses })
}

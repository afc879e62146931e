//! Membership changes through any member that responds, repeated until the list shows them.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use holdfast_base::rt;
use holdfast_node::net;
use holdfast_proto::etcdserverpb::cluster_client::ClusterClient;
use holdfast_proto::etcdserverpb::{
    Member, MemberAddRequest, MemberListRequest, MemberPromoteRequest, MemberRemoveRequest,
};
use holdfast_proto::peer::InitRequest;
use holdfast_proto::peer::bootstrap_client::BootstrapClient;
use holdfast_proto::peer::init_response::Result as InitResult;
use holdfast_proto::v1::DecommissionRequest;
use holdfast_proto::v1::members_client::MembersClient;

use super::cluster::SimCluster;
use crate::testbed::NodeIndex;

const CALL_TIMEOUT: Duration = Duration::from_secs(3);
/// The quorum may be lost for a while.
const ATTEMPTS: usize = 5;
const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// Returns whether the node is a voter or learner, as requested. A learner from an earlier, abandoned request is
/// promoted.
pub async fn add(cluster: &SimCluster, through: Vec<NodeIndex>, node_index: NodeIndex, is_learner: bool) -> bool {
    let url = cluster.region().peer_url(node_index);
    for attempt in 0..ATTEMPTS {
        let by = through[attempt % through.len()];
        if let Some(members) = list(cluster, by).await {
            match members.iter().find(|member| member.peer_ur_ls.contains(&url)) {
                Some(member) if member.is_learner == is_learner => return true,
                Some(member) => {
                    let request = MemberPromoteRequest { id: member.id };
                    call(cluster, by, move |mut client| async move { client.member_promote(request).await }).await;
                }
                None => {
                    let request = MemberAddRequest { peer_ur_ls: vec![url.clone()], is_learner };
                    call(cluster, by, move |mut client| async move { client.member_add(request).await }).await;
                }
            }
        }
        madsim::time::sleep(RETRY_INTERVAL).await;
    }
    false
}

/// Returns whether the node is no member in the end. With `--join`, it is decommissioned.
pub async fn remove(cluster: &SimCluster, through: Vec<NodeIndex>, node_index: NodeIndex) -> bool {
    let others: Vec<NodeIndex> = through.into_iter().filter(|node| *node != node_index).collect();
    let url = cluster.region().peer_url(node_index);
    for attempt in 0..ATTEMPTS {
        let by = others[attempt % others.len()];
        if let Some(members) = list(cluster, by).await {
            let Some(member) = members.iter().find(|member| member.peer_ur_ls.contains(&url)) else { return true };
            if cluster.joins() {
                let request = DecommissionRequest { name: format!("{:x}", member.id) };
                let channel = cluster.channel_to(by);
                let decommission = async move { MembersClient::new(channel).decommission(request).await };
                call(cluster, by, move |_| decommission).await;
            } else {
                let request = MemberRemoveRequest { id: member.id };
                call(cluster, by, move |mut client| async move { client.member_remove(request).await }).await;
            }
        }
        madsim::time::sleep(RETRY_INTERVAL).await;
    }
    false
}

/// One attempt of `holdfastctl init`, which begins at this peer URL. Returns whether it has created the cluster.
async fn init(mut url: String, request: InitRequest) -> bool {
    for _ in 0..2 {
        let mut client = BootstrapClient::new(net::connect(&url, &net::Dialer::default()).expect("a well-formed URL"));
        let Ok(Ok(answer)) = rt::timeout(CALL_TIMEOUT, client.init(request.clone())).await else { break };
        match answer.into_inner().result {
            Some(InitResult::Created(_)) => return true,
            Some(InitResult::FirstMemberUrl(first)) => url = first,
            Some(InitResult::Obstacle(_)) | None => break,
        }
    }
    false
}

/// Runs [`init`] through each node for ever, as every deployment may do. Only one attempt may create a cluster.
pub fn keep_initializing(cluster: &SimCluster, request: &InitRequest) -> Vec<rt::JoinHandle<()>> {
    let created = Arc::new(AtomicBool::new(false));
    let repeat = |node| {
        let (url, request, created) = (cluster.region().peer_url(node), request.clone(), Arc::clone(&created));
        cluster.client().spawn(async move {
            loop {
                rt::sleep(RETRY_INTERVAL).await;
                if init(url.clone(), request.clone()).await {
                    assert!(!created.swap(true, Ordering::Relaxed), "init has created a second cluster");
                }
            }
        })
    };
    (0..cluster.len()).map(repeat).collect()
}

/// Includes learners. `None` without a quorum.
pub async fn member_indexes(cluster: &SimCluster, through: &[NodeIndex]) -> Option<BTreeSet<NodeIndex>> {
    for by in through {
        if let Some(members) = list(cluster, *by).await {
            // An abandoned request may have added the next node.
            let nodes =
                (0..=cluster.len()).filter(|node_index| is_among(&members, &cluster.region().peer_url(*node_index)));
            return Some(nodes.collect());
        }
    }
    None
}

fn is_among(members: &[Member], url: &str) -> bool {
    members.iter().any(|member| member.peer_ur_ls.iter().any(|known| known == url))
}

/// By a linearizable read.
async fn list(cluster: &SimCluster, by: NodeIndex) -> Option<Vec<Member>> {
    let request = MemberListRequest { linearizable: true };
    let answer = call(cluster, by, move |mut client| async move { client.member_list(request).await }).await;
    answer.map(|answer| answer.members)
}

async fn call<T, F>(
    cluster: &SimCluster,
    by: NodeIndex,
    call: impl FnOnce(ClusterClient<net::Channel>) -> F + Send + 'static,
) -> Option<T>
where
    T: Send + 'static,
    F: Future<Output = Result<tonic::Response<T>, tonic::Status>> + Send + 'static,
{
    let channel = cluster.channel_to(by);
    let query = async move { rt::timeout(CALL_TIMEOUT, call(ClusterClient::new(channel))).await };
    let query = cluster.client().spawn(query);
    Some(query.await.ok()?.ok()?.ok()?.into_inner())
}

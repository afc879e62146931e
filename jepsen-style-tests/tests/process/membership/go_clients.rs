//! A member that cannot serve rejects calls so that etcd's Go client repeats them at its next endpoint.
//! `jepsen-style-tests/compat/go/etcd/clientv3` has the same cases with the real client.

use std::time::Duration;

use futures::StreamExt as _;
use holdfast_admin::JoinAs;
use holdfast_client::proto::metadata::DETAIL;
use holdfast_jepsen::testbed::process::{
    End, NodeIndex, ProcessCluster, ProcessClusterSpec, Rule, WAIT_TIMEOUT, until,
};
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{PutRequest, RangeRequest, WatchCreateRequest, WatchRequest};
use holdfast_proto::v3lockpb::LockRequest;
use holdfast_proto::v3lockpb::lock_client::LockClient;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status};

/// Far below the 5 s for which other clients wait.
const AT_ONCE: Duration = Duration::from_secs(2);

fn go_channel(cluster: &ProcessCluster, node: NodeIndex) -> Channel {
    let endpoint = Endpoint::from_shared(cluster.endpoint(node)).expect("a URL");
    endpoint.user_agent("grpc-go/1.83.2").expect("a header").connect_lazy()
}

async fn put(channel: Channel) -> Result<(), Status> {
    KvClient::new(channel).put(PutRequest { key: "key".into(), ..PutRequest::default() }).await.map(drop)
}

async fn watch(channel: Channel) -> Result<(), Status> {
    let create = RequestUnion::CreateRequest(WatchCreateRequest { key: "key".into(), ..Default::default() });
    let requests = futures::stream::iter([WatchRequest { request_union: Some(create) }]);
    let mut responses = WatchClient::new(channel).watch(requests.chain(futures::stream::pending())).await?.into_inner();
    responses.message().await.map(drop)
}

async fn rejection<T>(call: impl Future<Output = Result<T, Status>>) -> Status {
    let status =
        tokio::time::timeout(AT_ONCE, call).await.expect("an answer at once").map(drop).expect_err("a rejection");
    assert_eq!(status.code(), Code::Unavailable, "{status}");
    status
}

async fn expect_calls_repeated(channel: Channel, reason: &str) {
    let mut locks = LockClient::new(channel.clone());
    let lock = locks.lock(LockRequest { name: "lock".into(), lease: 0 });
    for write in [rejection(put(channel.clone())).await, rejection(lock).await] {
        assert_eq!(write.message(), "there is no connection available");
        assert!(format!("{:?}", write.metadata().get(DETAIL)).contains(reason), "{write:?}");
    }
    rejection(KvClient::new(channel).range(RangeRequest { key: "key".into(), ..RangeRequest::default() })).await;
}

async fn expect_watch_repeated(channel: Channel) {
    assert_ne!(rejection(watch(channel)).await.message(), "etcdserver: no leader", "that ends the watch");
}

#[tokio::test(flavor = "multi_thread")]
async fn go_client_is_sent_on_by_a_member_that_is_cut_off_or_removed() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3).proxied_peers(1)).await;
    let leader = cluster.wait_leader(None).await;
    let node = (leader + 1) % 3;
    for other in [leader, (leader + 2) % 3] {
        cluster.links().set_both(End::Node(node), End::Node(other), Rule::rejected());
    }
    until(WAIT_TIMEOUT, "the loss of its leader", || async {
        if cluster.status(node).await?.leader == 0 { Ok(()) } else { Err("it has one".to_owned()) }
    })
    .await;
    expect_calls_repeated(go_channel(&cluster, node), "has no leader").await;

    cluster.terminate(node).await;
    cluster.spawn(node);
    until(WAIT_TIMEOUT, "its start", || cluster.status(node)).await;
    expect_calls_repeated(go_channel(&cluster, node), "this member").await;
    expect_watch_repeated(go_channel(&cluster, node)).await;

    cluster.links().clear();
    cluster.wait_caught_up(node).await;
    assert_eq!(cluster.client().get("key").await.expect("a read").count, 0, "a rejected write was executed");
    cluster.wait_published(node).await;
    cluster.remove_member(node).await;
    cluster.wait_for_log(node, "member removed from cluster").await;
    expect_calls_repeated(go_channel(&cluster, node), "removed").await;
    expect_watch_repeated(go_channel(&cluster, node)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn go_client_is_served_by_a_standby_and_sent_on_by_other_roles() {
    let spec = ProcessClusterSpec::holdfast(1).proxied_peers(1).flag("--max-learners", 3);
    let mut cluster = ProcessCluster::start(&spec).await;
    for role in ["data", "standby", "witness"] {
        let node = cluster.add_machine("a");
        cluster.add_member(node, if role == "witness" { JoinAs::Voter } else { JoinAs::Learner }).await;
        cluster.add_flag(node, &format!("--role={role}"));
        cluster.links().close_ports(node);
        cluster.spawn(node);
        cluster.wait_for_log(node, "waiting for leader").await;
        let channel = go_channel(&cluster, node);
        expect_calls_repeated(channel.clone(), if role == "witness" { "witness" } else { "joining" }).await;
        cluster.links().open_ports(node);
        cluster.wait_for_log(node, "ready to serve client requests").await;
        if role == "standby" {
            let write = || async { put(channel.clone()).await.map_err(|status| status.to_string()) };
            until(AT_ONCE * 5, "a write through the standby", write).await;
            watch(channel).await.expect("a watch on the standby");
        } else {
            expect_watch_repeated(channel).await;
        }
    }
}

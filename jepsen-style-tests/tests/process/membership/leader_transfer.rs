//! Leadership is transferred only to members that can lead.

use std::time::Duration;

use futures::StreamExt as _;
use holdfast_jepsen::testbed::process::{NodeIndex, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};
use holdfast_node::net::{self, Dialer};
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{WatchCreateRequest, WatchRequest};
use holdfast_proto::health::HealthCheckRequest;
use holdfast_proto::health::health_check_response::ServingStatus;
use holdfast_proto::health::health_client::HealthClient;

/// Must be canceled without a leader, because of the metadata `hasleader`.
fn demanding_watch() -> tonic::Request<impl futures::Stream<Item = WatchRequest> + Send + 'static> {
    let create = RequestUnion::CreateRequest(WatchCreateRequest { key: "x".into(), ..WatchCreateRequest::default() });
    let once = futures::stream::iter([WatchRequest { request_union: Some(create) }]);
    let mut request = tonic::Request::new(once.chain(futures::stream::pending()));
    request.metadata_mut().insert("hasleader", tonic::metadata::MetadataValue::from_static("true"));
    request
}

async fn serving_status(channel: &net::Channel) -> Result<ServingStatus, String> {
    let response = HealthClient::new(channel.clone()).check(HealthCheckRequest::default()).await;
    response.map(|answer| answer.into_inner().status()).map_err(|status| status.to_string())
}

/// A leader without a quorum does not know whether it was replaced, so it sends clients to other members, as etcd does.
/// A follower without a leader does the same.
#[tokio::test(flavor = "multi_thread")]
async fn member_without_quorum_rejects_clients() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let leader = cluster.wait_leader(None).await;
    expect_leaderless(&mut cluster, leader).await;
    cluster.wait_formed().await;
    let leader = cluster.wait_leader(None).await;
    expect_leaderless(&mut cluster, (leader + 1) % 3).await;
}

/// Pauses all other members.
async fn expect_leaderless(cluster: &mut ProcessCluster, left: NodeIndex) {
    let channel = net::connect(&cluster.endpoint(left), &Dialer::default()).expect("a well-formed URL");
    let wait_for_status = |wanted| {
        let channel = &channel;
        until(WAIT_TIMEOUT, "the member's health status", move || async move {
            let reported = serving_status(channel).await;
            if reported == Ok(wanted) { Ok(()) } else { Err(format!("{reported:?}, not {wanted:?}")) }
        })
    };
    wait_for_status(ServingStatus::Serving).await;
    let watch = WatchClient::new(channel.clone()).watch(demanding_watch()).await.expect("a leader is there");
    let mut watch = watch.into_inner();
    assert!(watch.next().await.expect("an answer").expect("the watch is created").created);

    let others: Vec<NodeIndex> = (0..3).filter(|node| *node != left).collect();
    others.iter().for_each(|node| cluster.pause(*node));
    wait_for_status(ServingStatus::NotServing).await;
    let ended = tokio::time::timeout(Duration::from_secs(20), watch.next()).await.expect("the watch is ended");
    let status = ended.expect("a reason").expect_err("no event");
    assert_eq!(status.message(), "etcdserver: no leader");
    let rejected = WatchClient::new(channel.clone()).watch(demanding_watch()).await.expect_err("there is no leader");
    assert_eq!(rejected.message(), "etcdserver: no leader");

    others.iter().for_each(|node| cluster.resume(*node));
    wait_for_status(ServingStatus::Serving).await;
}

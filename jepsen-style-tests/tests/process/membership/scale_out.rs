//! Adding members to a running cluster.

use std::time::{Duration, Instant};

use futures::{Stream, StreamExt as _};
use holdfast_client::{Client, JoinAs, Options};
use holdfast_jepsen::testbed::process::{JoinMode, NodeIndex, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};
use holdfast_node::net::{self, Dialer};
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{LeaseKeepAliveRequest, RangeRequest, WatchCreateRequest, WatchRequest};
use holdfast_proto::v3electionpb::LeaderRequest;
use holdfast_proto::v3electionpb::election_client::ElectionClient;
use holdfast_proto::v3lockpb::LockRequest;
use holdfast_proto::v3lockpb::lock_client::LockClient;
use tonic::Code;

/// Far below the deadline of any request.
const AT_ONCE: Duration = Duration::from_secs(2);
const REMOVED: &str = "holdfast: member removed from cluster; use another";

/// As in etcd, the second member is added before it starts, and is listed as an unstarted voter. Unlike in etcd, the
/// cluster stays available. Once the new member has caught up, both are needed.
#[tokio::test(flavor = "multi_thread")]
async fn one_member_grows_to_two_and_is_answered_at_once() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let client = cluster.client();
    for number in 0..50 {
        client.put(format!("key/{number}"), "x").await.expect("a write");
    }
    let second = cluster.add_machine("b");
    let begun = Instant::now();
    let added = client.member_add([cluster.peer_url(second)], JoinAs::Voter).await.expect("the addition is answered");
    assert!(begun.elapsed() < AT_ONCE, "it took {:?}", begun.elapsed());
    let id = added.member.expect("the answer names the member").id;

    let listed = cluster.members().await.into_iter().find(|member| member.id == id).expect("it is listed");
    assert!(listed.name.is_empty() && !listed.is_learner, "a voter that has not started: {listed:?}");
    let warnings = client.topology().await.expect("the topology").warnings;
    let about = warnings.iter().filter(|warning| warning.contains(&format!("{id:x}"))).collect::<Vec<_>>();
    assert!(matches!(about[..], [one] if one.starts_with("member not started")), "{warnings:?}");
    let rejected =
        client.member_add(["http://127.0.0.1:9"], JoinAs::Voter).await.expect_err("a third before the second");
    assert!(rejected.to_string().contains("not enough started members"), "{rejected}");
    let rejected = client.member_promote(id).await.expect_err("it is no learner").to_string();
    assert!(rejected.contains("can only promote a learner"), "{rejected}");
    client.put("meanwhile", "x").await.expect("the cluster goes on with the member it has");

    let all = format!("n1={},n2={}", cluster.peer_url(0), cluster.peer_url(second));
    cluster.set_role(second, JoinMode::Joiner, &all);
    cluster.spawn(second);
    cluster.wait_for_log(0, "member promoted to voter").await;
    cluster.wait_caught_up(second).await;
    assert_eq!(client.get("meanwhile").await.expect("a read").count, 1);

    cluster.kill9(second);
    let alone = cluster.client_of(0, Duration::from_secs(2)).put("alone", "x").await;
    alone.expect_err("one of two voters is no quorum");
    cluster.spawn(second);
    until(WAIT_TIMEOUT, "write by both", || async { client.put("both", "x").await.map_err(|error| error.to_string()) })
        .await;
}

/// It is not notified and receives no more entries. It must reject requests at once, instead of waiting for entries.
#[tokio::test(flavor = "multi_thread")]
async fn removed_member_rejects_clients() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let leader = cluster.wait_leader(None).await;
    let removed = (leader + 1) % 3;
    cluster.wait_published(removed).await;
    cluster.remove_member(removed).await;
    // The removed member does not receive this write.
    cluster.client_of(leader, WAIT_TIMEOUT).put("key", "x").await.expect("a write");
    let channel = net::connect(&cluster.endpoint(removed), &Dialer::default()).expect("a well-formed URL");
    let begun = Instant::now();
    let request = RangeRequest { key: "key".into(), ..RangeRequest::default() };
    let rejected = KvClient::new(channel).range(request).await.expect_err("it does not know");
    assert_eq!((rejected.code(), rejected.message()), (Code::Unavailable, REMOVED));
    assert!(begun.elapsed() < AT_ONCE, "it took {:?}", begun.elapsed());
}

/// Long calls on a removed member must end with an error that makes clients use another member.
#[tokio::test(flavor = "multi_thread")]
async fn removed_member_ends_streams_and_reports_its_state() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let leader = cluster.wait_leader(None).await;
    let removed = (leader + 1) % 3;
    cluster.wait_published(removed).await;
    let client = cluster.client_of(leader, WAIT_TIMEOUT);
    let (lease, other) = (client.lease_grant(600).await.expect("a lease").id, client.lease_grant(600).await);
    let channel = net::connect(&cluster.endpoint(removed), &Dialer::default()).expect("a well-formed URL");
    let lock = |lease| LockRequest { name: "lock".into(), lease };
    LockClient::new(channel.clone()).lock(lock(lease)).await.expect("the lock is free");

    let create = RequestUnion::CreateRequest(WatchCreateRequest { key: "x".into(), ..WatchCreateRequest::default() });
    let create = open_with(WatchRequest { request_union: Some(create) });
    let mut watch = WatchClient::new(channel.clone()).watch(create).await.expect("a stream").into_inner();
    assert!(watch.next().await.expect("an answer").expect("the watch is created").created);
    let renewal = open_with(LeaseKeepAliveRequest { id: lease });
    let mut renewals =
        LeaseClient::new(channel.clone()).lease_keep_alive(renewal).await.expect("a stream").into_inner();
    assert!(renewals.next().await.expect("an answer").expect("the lease is renewed").ttl > 0);
    let observed = LeaderRequest { name: "election".into() };
    let mut observed = ElectionClient::new(channel.clone()).observe(observed).await.expect("a stream").into_inner();
    let (mut waiting, second) = (LockClient::new(channel.clone()), lock(other.expect("a lease").id));
    let waiting = tokio::spawn(async move { waiting.lock(second).await });
    // The call must wait for the lock, not for its own write.
    let local = cluster.client_of(removed, WAIT_TIMEOUT);
    until(WAIT_TIMEOUT, "waiter in the queue", || async {
        let count = local.get("lock/").prefix().count_only().await.map_err(|error| error.to_string())?.count;
        if count == 2 { Ok(()) } else { Err(format!("{count} keys")) }
    })
    .await;

    cluster.remove_member(removed).await;
    let ended = tokio::time::timeout(WAIT_TIMEOUT, async {
        [
            ("watch", watch.next().await.and_then(Result::err)),
            ("keep-alive", renewals.next().await.and_then(Result::err)),
            ("observe", observed.next().await.and_then(Result::err)),
            ("lock", waiting.await.expect("no panic").err()),
        ]
    });
    for (call, status) in ended.await.expect("all calls end") {
        let status = status.unwrap_or_else(|| panic!("{call} ended without a reason"));
        assert_eq!((status.code(), status.message()), (Code::Unavailable, REMOVED), "{call}");
    }
    shows_that_it_was_removed(&cluster, removed).await;
}

/// The first request of a stream that stays open.
fn open_with<T: Send + 'static>(first: T) -> impl Stream<Item = T> + Send + 'static {
    futures::stream::iter([first]).chain(futures::stream::pending())
}

async fn shows_that_it_was_removed(cluster: &ProcessCluster, removed: NodeIndex) {
    // Rejected requests have the same text in another field.
    let message = r#""msg":"member removed from cluster""#;
    cluster.wait_for_log(removed, message).await;
    let log = cluster.log_text(removed);
    assert_eq!(log.lines().filter(|line| line.contains(message)).count(), 1, "{log}");
    let (endpoint, alone) = (cluster.endpoint(removed), cluster.client_of(removed, AT_ONCE));
    let status = alone.status(&endpoint).await.expect("it answers");
    assert!(status.errors.iter().any(|error| error.contains("member removed from cluster")), "{:?}", status.errors);
    let stale = alone.get("x").serializable().await.expect_err("its state is outdated").to_string();
    assert!(stale.contains("member removed from cluster"), "{stale}");
    // Clients that also have its address write through another member.
    let endpoints = [endpoint, cluster.endpoint((removed + 1) % 3)];
    let client = Client::connect(endpoints, Options::default()).expect("endpoints");
    client.put("x", "written").await.expect("the removed member marks the write as not proposed");
    let topology = cluster.client().topology().await.expect("the others answer");
    assert_eq!(topology.members.len(), 2, "{topology:?}");
    let is_named = topology.warnings.iter().any(|warning| warning.starts_with("removed member still running"));
    assert!(is_named, "{:?}", topology.warnings);
}

//! Scenarios of a member that is removed while it runs. It is not notified, and receives no more entries.

use std::time::Duration;

use futures::{Stream, StreamExt as _};
use holdfast_admin::prelude::*;
use holdfast_base::types::Condition;
use holdfast_client::Options;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{SimCluster, Trace, members};
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::maintenance_client::MaintenanceClient;
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{
    LeaseKeepAliveRequest, RangeRequest, StatusRequest, WatchCreateRequest, WatchRequest,
};
use holdfast_proto::v3electionpb::LeaderRequest;
use holdfast_proto::v3electionpb::election_client::ElectionClient;
use holdfast_proto::v3lockpb::LockRequest;
use holdfast_proto::v3lockpb::lock_client::LockClient;
use madsim::time::{sleep, timeout};
use tonic::{Code, Status};

use super::{add_voter, has_stable_voters, wait_for};
use crate::scenarios::basic::{log_of, wait_calm};
use crate::scenarios::client::{as_client, assert_rejected, client_at, connect};
use crate::scenarios::overload::start;
use crate::under_many_seeds;

const TIMEOUT: Duration = Duration::from_secs(20);
/// Far below the deadline of any request.
const AT_ONCE: Duration = Duration::from_secs(2);
const REMOVED: &str = "member removed from cluster";

async fn remove(cluster: &SimCluster, leader: NodeIndex, node: NodeIndex) {
    let id = cluster.server(node).expect("it runs").member().member_id().0;
    client_at(leader, TIMEOUT).member_remove(id).await.expect("a removal");
}

/// The error must make clients use another member.
#[track_caller]
fn assert_removed<T>(result: Result<T, Status>) {
    let status = result.map(drop).expect_err("a rejection");
    assert_eq!(status.code(), Code::Unavailable, "{status}");
    assert_eq!(status.message(), format!("holdfast: {REMOVED}; use another"));
}

/// A stream that stays open after its first request.
fn open_with<T: Send + 'static>(first: T) -> impl Stream<Item = T> + Send + 'static {
    futures::stream::iter([first]).chain(futures::stream::pending())
}

/// A read is rejected at once, instead of waiting for entries that never come.
async fn read_on_removed_member(trace: Trace) {
    as_client(start(&trace).await, async |cluster| {
        let (leader, removed) = wait_calm(cluster).await;
        remove(cluster, leader, removed).await;
        client_at(leader, TIMEOUT).put("key", "").await.expect("a write");
        let request = RangeRequest { key: "key".into(), ..RangeRequest::default() };
        assert_removed(timeout(AT_ONCE, SimCluster::kv(removed).range(request)).await.expect("an answer at once"));
    })
    .await;
}

/// Streams and a call that waits for a lock end, and both sides report the removal.
async fn streams_on_removed_member(trace: Trace) {
    as_client(start(&trace).await, async move |cluster| {
        let (leader, removed) = wait_calm(cluster).await;
        let client = client_at(removed, TIMEOUT);
        let lease = client.lease_grant(600).await.expect("a lease").id;
        let other_lease = client.lease_grant(600).await.expect("a lease").id;
        let channel = || SimCluster::channel(removed);
        let lock = async |lease| LockClient::new(channel()).lock(LockRequest { name: "lock".into(), lease }).await;
        lock(lease).await.expect("the lock is free");

        let create = RequestUnion::CreateRequest(WatchCreateRequest { key: "key".into(), ..Default::default() });
        let watch = WatchClient::new(channel()).watch(open_with(WatchRequest { request_union: Some(create) })).await;
        let mut watch = watch.expect("a stream").into_inner();
        assert!(watch.message().await.expect("a response").expect("an open stream").created);
        let renewal = open_with(LeaseKeepAliveRequest { id: lease });
        let mut renewals = LeaseClient::new(channel()).lease_keep_alive(renewal).await.expect("a stream").into_inner();
        assert!(renewals.message().await.expect("a response").expect("an open stream").ttl > 0);
        let leaders = ElectionClient::new(channel()).observe(LeaderRequest { name: "election".into() }).await;
        let mut leaders = leaders.expect("a stream").into_inner();

        let remove_later = async {
            // The call must wait for the lock, not for its own write.
            sleep(Duration::from_secs(1)).await;
            assert_eq!(client.get("lock/").prefix().await.expect("a read").count, 2);
            remove(cluster, leader, removed).await;
        };
        let ends = async {
            assert_removed(futures::join!(lock(other_lease), remove_later).0);
            assert_removed(watch.message().await);
            assert_removed(renewals.message().await);
            assert_removed(leaders.message().await);
        };
        timeout(TIMEOUT, ends).await.expect("all calls end");
        check_reports(cluster, &trace, leader, removed).await;
    })
    .await;
}

async fn check_reports(cluster: &SimCluster, trace: &Trace, leader: NodeIndex, removed: NodeIndex) {
    let status = MaintenanceClient::new(SimCluster::channel(removed)).status(StatusRequest {}).await;
    let errors = status.expect("it answers").into_inner().errors;
    assert!(errors.iter().any(|error| error.contains(REMOVED)), "{errors:?}");
    assert_rejected(client_at(removed, AT_ONCE).get("key").serializable().await, REMOVED);

    let with_both = connect([removed, leader], Options::default());
    with_both.put("key", "").await.expect("the removed member marks the write as not proposed");
    let topology = with_both.topology().await.expect("a topology");
    assert_eq!(topology.members.len(), 2, "{topology:?}");
    assert!(topology.warnings.iter().any(|it| it.starts_with("removed member still running")), "{topology:?}");
    assert_eq!(log_of(cluster, trace, removed).iter().filter(|line| line.starts_with(REMOVED)).count(), 1);
}

/// The member was cut off during its removal, and has never heard of the member that leads now.
async fn removal_under_later_leader(trace: Trace) {
    let mut cluster = start(&trace).await;
    let (leader, removed) = wait_calm(&cluster).await;
    cluster.isolate(removed);
    assert!(members::remove(&cluster, vec![leader], removed).await, "a removal");
    let added = add_voter(&mut cluster, &trace).await;
    cluster.isolate(removed);
    let is_voter = |cluster: &SimCluster| cluster.members(added).is_some_and(|list| has_stable_voters(&list, 3));
    wait_for(&cluster, "a third voter", is_voter).await;
    wait_calm(&cluster).await;
    cluster.move_leader(leader, added).await.expect("a transfer");

    cluster.reconnect(removed);
    let server = cluster.server(removed).expect("it runs").components().clone();
    wait_for(&cluster, "the notice of the removal", |_| server.health.has(Condition::Removed)).await;
}

#[test]
fn removal_under_later_leader_under_many_seeds() {
    under_many_seeds(removal_under_later_leader);
}

#[test]
fn read_on_removed_member_under_many_seeds() {
    under_many_seeds(read_on_removed_member);
}

#[test]
fn streams_on_removed_member_under_many_seeds() {
    under_many_seeds(streams_on_removed_member);
}

//! Calls to a member whose peers are paused. A paused member keeps its connections open, and answers nothing.

use std::time::Duration;

use futures::channel::mpsc;
use futures::{Stream, StreamExt as _};
use holdfast_admin::JoinAs;
use holdfast_admin::prelude::*;
use holdfast_client::AttachedKeys;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{SimCluster, Trace};
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{LeaseKeepAliveRequest, WatchCreateRequest, WatchRequest};
use holdfast_proto::health::HealthCheckRequest;
use holdfast_proto::health::health_check_response::ServingStatus;
use holdfast_proto::health::health_client::HealthClient;
use madsim::time::{Instant, sleep, timeout};
use tonic::Request;

use super::{as_client, assert_rejected, client_at};
use crate::scenarios::basic::wait_calm;
use crate::scenarios::overload::start;
use crate::under_many_seeds;

const TIMEOUT: Duration = Duration::from_secs(20);

/// A lease with the shortest TTL, and the stream that renews it through a follower, outlast a paused leader.
async fn renewals_beside_paused_leader(trace: Trace) {
    as_client(start(&trace).await, async |cluster| {
        let (leader, follower) = wait_calm(cluster).await;
        let client = client_at(follower, TIMEOUT);
        let id = client.lease_grant(2).await.expect("a lease").id;
        client.put("session", "alive").lease(id).await.expect("a key of the lease");
        let (renewals, sent) = mpsc::unbounded::<LeaseKeepAliveRequest>();
        let answers = LeaseClient::new(SimCluster::channel(follower)).lease_keep_alive(sent).await;
        let mut answers = answers.expect("a stream").into_inner();
        for renewal in 0..12 {
            if renewal == 1 {
                cluster.pause(leader);
            }
            renewals.unbounded_send(LeaseKeepAliveRequest { id }).expect("the stream is open");
            let answer = answers.message().await.expect("a renewal").expect("the stream is open");
            assert!(answer.ttl > 0, "the lease is gone at renewal {renewal}");
            sleep(Duration::from_millis(300)).await;
        }
        assert_eq!(client.get("session").await.expect("a read").count, 1);
        cluster.resume(leader);
    })
    .await;
}

#[derive(Clone, Copy, Debug)]
enum Call {
    TimeToLive,
    Read,
    Write,
    MemberAdd,
}

/// A call that a follower has passed to the paused leader ends as soon as another member leads.
async fn calls_beside_paused_leader(trace: Trace) {
    as_client(start(&trace).await, async |cluster| {
        let lease = client_at(0, TIMEOUT).lease_grant(600).await.expect("a lease").id;
        for call in [Call::TimeToLive, Call::Read, Call::Write, Call::MemberAdd] {
            let (leader, follower) = wait_calm(cluster).await;
            let client = client_at(follower, TIMEOUT);
            client.get("key").await.expect("a read");
            cluster.pause(leader);
            let begun = Instant::now();
            let outcome = match call {
                Call::TimeToLive => {
                    client.lease_time_to_live(lease, AttachedKeys::Skip).await.map(|left| assert!(left.ttl > 0))
                }
                Call::Read => client.get("key").await.map(drop),
                Call::Write => client.put("key", "value").await.map(drop),
                Call::MemberAdd => client.member_add([cluster.next_peer_url()], JoinAs::Learner).await.map(drop),
            };
            if outcome.is_err() {
                // Only a change that has reached the old leader has an unknown outcome.
                assert!(matches!(call, Call::Write | Call::MemberAdd), "{call:?}: {outcome:?}");
                assert_rejected(outcome, "possibly due to connection lost");
            }
            assert!(begun.elapsed() < Duration::from_secs(5), "{call:?} took {:?}", begun.elapsed());
            cluster.resume(leader);
        }
    })
    .await;
}

/// A leader without a quorum does not know whether it was replaced, so it sends clients to other members, as etcd does.
/// A follower without a leader does the same.
async fn member_without_quorum(trace: Trace) {
    as_client(start(&trace).await, async |cluster| {
        let (leader, _) = wait_calm(cluster).await;
        pause_others(cluster, leader).await;
        let (_, follower) = wait_calm(cluster).await;
        pause_others(cluster, follower).await;
    })
    .await;
}

async fn pause_others(cluster: &SimCluster, left: NodeIndex) {
    let mut watches = WatchClient::new(SimCluster::channel(left));
    wait_health(left, ServingStatus::Serving).await;
    let mut watch = watches.watch(watch_that_requires_leader()).await.expect("a leader is there").into_inner();
    assert!(watch.message().await.expect("a response").expect("an open stream").created);

    let others = || (0..cluster.len()).filter(move |node| *node != left);
    others().for_each(|node| cluster.pause(node));
    wait_health(left, ServingStatus::NotServing).await;
    let ended = timeout(TIMEOUT, watch.message()).await.expect("the watch ends").expect_err("no event");
    let rejected = watches.watch(watch_that_requires_leader()).await.expect_err("there is no leader");
    assert_eq!([ended.message(), rejected.message()], ["etcdserver: no leader"; 2]);

    others().for_each(|node| cluster.resume(node));
    wait_health(left, ServingStatus::Serving).await;
}

fn watch_that_requires_leader() -> Request<impl Stream<Item = WatchRequest> + Send + 'static> {
    let create = RequestUnion::CreateRequest(WatchCreateRequest { key: "key".into(), ..Default::default() });
    let requests = futures::stream::iter([WatchRequest { request_union: Some(create) }]);
    let mut request = Request::new(requests.chain(futures::stream::pending()));
    request.metadata_mut().insert("hasleader", "true".parse().expect("plain text"));
    request
}

async fn wait_health(node: NodeIndex, wanted: ServingStatus) {
    let mut health = HealthClient::new(SimCluster::channel(node));
    let begun = Instant::now();
    while health.check(HealthCheckRequest::default()).await.expect("an answer").into_inner().status() != wanted {
        assert!(begun.elapsed() < TIMEOUT, "n{} does not report {wanted:?}", node + 1);
        sleep(Duration::from_millis(20)).await;
    }
}

#[test]
fn renewals_beside_paused_leader_under_many_seeds() {
    under_many_seeds(renewals_beside_paused_leader);
}

#[test]
fn calls_beside_paused_leader_under_many_seeds() {
    under_many_seeds(calls_beside_paused_leader);
}

#[test]
fn member_without_quorum_under_many_seeds() {
    under_many_seeds(member_without_quorum);
}

//! A paused leader keeps its connections open: requests forwarded to it must not wait for it.

use std::time::{Duration, Instant};

use futures::{SinkExt as _, StreamExt as _};
use holdfast_client::{AttachedKeys, JoinAs};
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT};
use holdfast_node::net::{self, Dialer};
use holdfast_proto::etcdserverpb::LeaseKeepAliveRequest;
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;

/// The shortest TTL that a server grants.
const TTL_S: i64 = 2;
const RENEWALS: usize = 12;

/// The leader is paused and soon replaced: the lease and the stream must survive.
#[tokio::test(flavor = "multi_thread")]
async fn lease_renewed_through_a_follower_survives_a_paused_leader() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let leader = cluster.wait_leader(None).await;
    let follower = (leader + 1) % 3;
    let client = cluster.client_of(follower, WAIT_TIMEOUT);
    let id = client.lease_grant(TTL_S).await.expect("a lease").id;
    client.put("session", "alive").lease(id).await.expect("a key of the lease");

    let (mut requests, stream) = futures::channel::mpsc::channel(1);
    let channel = net::connect(&cluster.endpoint(follower), &Dialer::default()).expect("a well-formed URL");
    let answers = LeaseClient::new(channel).lease_keep_alive(stream).await.expect("a stream");
    let mut answers = answers.into_inner();
    let mut longest = Duration::ZERO;
    for renewal in 0..RENEWALS {
        if renewal == 1 {
            cluster.pause(leader);
        }
        let begun = Instant::now();
        requests.send(LeaseKeepAliveRequest { id }).await.expect("the stream is open");
        let answer = answers.next().await.expect("an answer").unwrap_or_else(|status| panic!("{renewal}: {status}"));
        assert!(answer.ttl > 0, "renewal {renewal}: the lease is gone, after a wait of {:?}", begun.elapsed());
        longest = longest.max(begun.elapsed());
        tokio::time::sleep(Duration::from_millis(300)).await;
    }
    assert_eq!(client.get("session").await.expect("a read").count, 1, "the key of the lease");
    println!("leader paused: the longest of {RENEWALS} renewals took {} ms", longest.as_millis());
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_through_a_follower_do_not_wait_for_a_paused_leader() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let lease = cluster.client().lease_grant(600).await.expect("a lease").id;
    let new = cluster.add_machine("d");
    let url = cluster.peer_url(new);
    for call in ["a lease's time", "a read", "a write", "a change of members"] {
        let leader = cluster.wait_leader(None).await;
        let client = cluster.client_of((leader + 1) % 3, WAIT_TIMEOUT);
        // Now the connection is open, and the member has a leader.
        client.get("key").await.expect("a read");
        cluster.pause(leader);
        let begun = Instant::now();
        let answered = match call {
            "a lease's time" => client.lease_time_to_live(lease, AttachedKeys::Skip).await.map(|found| found.ttl > 0),
            "a read" => client.get("key").await.map(|_| true),
            "a write" => client.put("key", "value").await.map(|_| true),
            _ => client.member_add([url.clone()], JoinAs::Learner).await.map(|_| true),
        };
        let took = begun.elapsed();
        println!("leader paused: {call} took {} ms: {answered:?}", took.as_millis());
        // Writes and membership changes that reached the old leader have an unknown outcome, and must fail at once.
        match answered {
            Ok(is_right) => assert!(is_right, "{call}"),
            Err(error) => {
                assert!(["a write", "a change of members"].contains(&call), "{call}: {error}");
                assert!(error.to_string().contains("possibly due to connection lost"), "{call}: {error}");
            }
        }
        assert!(took < Duration::from_secs(5), "{call} waited for the paused leader: {took:?}");
        cluster.resume(leader);
        cluster.wait_caught_up(leader).await;
    }
}

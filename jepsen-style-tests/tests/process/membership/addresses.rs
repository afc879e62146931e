//! Peer URLs that change, and peer ports that the other members cannot reach.

use std::time::{Duration, Instant};

use holdfast_admin::prelude::*;
use holdfast_jepsen::testbed::process::{JoinMode, NodeIndex, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::{PutRequest, RangeRequest};
use tonic::transport::Endpoint;

/// For a write that needs no election. The default deadline of a member is 5 s.
const WRITE_TIMEOUT: Duration = Duration::from_secs(4);

/// Every member must forward the write, or commit it.
async fn write_through_all(cluster: &ProcessCluster, key: &str) {
    for index in 0..cluster.len() {
        let client = cluster.client_of(index, WRITE_TIMEOUT);
        client.put(format!("{key}/{index}"), "x").await.unwrap_or_else(|error| panic!("{key}/{index}: {error}"));
    }
}

/// As in docs/operate/members.md: the new URL is announced before the member listens there.
#[tokio::test(flavor = "multi_thread")]
async fn writes_continue_while_the_leader_changes_its_address() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let leader = cluster.wait_leader(None).await;
    let (id, client) = (cluster.member_id(leader).await, cluster.client());
    let new_url = cluster.change_peer_port(leader);
    client.member_update(id, [new_url]).await.expect("an update");
    // Longer than it takes to detect that nothing listens at the new URL.
    let begun = Instant::now();
    while begun.elapsed() < Duration::from_secs(6) {
        write_through_all(&cluster, "announced").await;
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    assert_eq!(cluster.leader().await, Some(leader), "no reason for an election");

    cluster.terminate(leader).await;
    cluster.restart(leader).await;
    cluster.move_leader(leader).await;
    write_through_all(&cluster, "moved").await;
    cluster.wait_equal_hashes().await;
}

/// Followers stay loyal, because entries and heartbeats reach them, but cannot forward writes.
#[tokio::test(flavor = "multi_thread")]
async fn leader_with_unreachable_peer_port_is_replaced() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3).proxied_peers(1)).await;
    let cut_off = cluster.wait_leader(None).await;
    cluster.links().close_ports(cut_off);
    let begun = Instant::now();
    let others: Vec<NodeIndex> = (0..3).filter(|index| *index != cut_off).collect();
    for through in &others {
        let client = cluster.client_of(*through, WRITE_TIMEOUT);
        until(WAIT_TIMEOUT, "a write through a member that does not reach the leader", || async {
            client.put(format!("through/{through}"), "x").await.map(drop).map_err(|error| error.to_string())
        })
        .await;
    }
    println!("port of the leader closed: writes after {:?}", begun.elapsed());
    cluster.wait_for_log(cut_off, "peer port unreachable").await;

    cluster.links().open_ports(cut_off);
    cluster.wait_caught_up(cut_off).await;
    write_through_all(&cluster, "open again").await;
    cluster.wait_equal_hashes().await;
}

/// A follower gets entries from its leader, but cannot forward writes to it. It must report that before clients give
/// up.
#[tokio::test(flavor = "multi_thread")]
async fn follower_that_cannot_reach_the_leader_rejects_at_once() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let leader = cluster.wait_leader(None).await;
    let follower = (leader + 1) % cluster.len();
    let id = cluster.member_id(leader).await;
    cluster.client().member_update(id, ["http://127.0.0.1:1".to_owned()]).await.expect("an update");
    // The update may have been committed without this follower.
    cluster.wait_caught_up(follower).await;
    // It loses its connection to the old URL.
    cluster.kill9(follower);
    cluster.spawn(follower);
    cluster.wait_for_log(follower, "leader unreachable, requests rejected").await;
    let begun = Instant::now();
    let mut kv = KvClient::new(Endpoint::from_shared(cluster.endpoint(follower)).expect("a URL").connect_lazy());
    let rejected = kv.put(PutRequest { key: "key".into(), ..PutRequest::default() }).await.expect_err("no way");
    assert_eq!(rejected.message(), "etcdserver: no leader");
    let rejected = kv.range(RangeRequest { key: "key".into(), ..RangeRequest::default() }).await.expect_err("no way");
    assert_eq!(rejected.message(), "etcdserver: no leader");
    assert!(begun.elapsed() < Duration::from_secs(1), "{:?}", begun.elapsed());
}

/// The cluster has changed since the unit files were written: this member is not in the list, or at another address.
#[tokio::test(flavor = "multi_thread")]
async fn member_restarts_with_outdated_initial_flags() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let name = cluster.name(0).to_owned();
    for outdated in ["gone=http://127.0.0.1:1".to_owned(), format!("{name}=http://127.0.0.1:1"), "invalid".to_owned()] {
        cluster.kill9(0);
        cluster.set_role(0, JoinMode::InitialMember, &outdated);
        cluster.restart(0).await;
        write_through_all(&cluster, &outdated).await;
    }
    cluster.wait_equal_hashes().await;
}

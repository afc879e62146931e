//! Scenarios of serializable reads through a member whose calls move to an upstream and back.

use std::time::Duration;

use holdfast_base::rt::{self, nemesis};
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};
use holdfast_proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, ResponseHeader, TxnRequest, request_op};
use madsim::net::NetSim;
use madsim::rand::{Rng, thread_rng};
use madsim::time::sleep;
use tonic::Request;

use crate::scenarios::overload::{put, start, start_with};
use crate::scenarios::watches::watch_all;
use crate::under_many_seeds;

const TIMEOUT: Duration = Duration::from_secs(10);
/// Keeps a member behind, but not so far that it is lagging.
const SLOW_DISK: Duration = Duration::from_millis(30);

/// With any of the three calls that have serializable reads.
async fn read(cluster: &SimCluster, node: NodeIndex, timeout: Duration) -> ResponseHeader {
    let mut request = Request::new(RangeRequest { key: "key".into(), serializable: true, ..RangeRequest::default() });
    request.set_timeout(timeout);
    let in_txn = |range| TxnRequest {
        success: vec![RequestOp { request: Some(request_op::Request::RequestRange(range)) }],
        ..TxnRequest::default()
    };
    let call = thread_rng().gen_range(0..3);
    let header = cluster.client().spawn(async move {
        let mut kv = SimCluster::kv(node);
        Ok::<_, tonic::Status>(match call {
            0 => kv.range(request).await?.into_inner().header,
            1 => kv.txn(request.map(in_txn)).await?.into_inner().header,
            _ => kv.range_stream(request).await?.into_inner().message().await?.and_then(|it| it.range_response?.header),
        })
    });
    header.await.expect("the client runs").expect("a serializable read needs no other member").expect("a header")
}

/// The disk of a slow follower hangs three times under writes. It is behind whenever it takes its calls back.
pub async fn proxied_reads_return_in_order(trace: Trace) {
    let cluster = start(&trace).await;
    let leader = cluster.wait_leader(None).await;
    let follower = (leader + 1) % cluster.len();
    nemesis::set_disk_latency(cluster.machine_id(follower), SLOW_DISK);
    cluster.client().spawn(async move {
        loop {
            let put = PutRequest { key: "key".into(), ..PutRequest::default() };
            SimCluster::kv(leader).put(put).await.ok();
            sleep(Duration::from_millis(1)).await;
        }
    });
    let (mut seen, mut moves) = (read(&cluster, follower, TIMEOUT).await, 0);
    for is_stalled in [true, false].repeat(3) {
        nemesis::set_disk_stalled(cluster.machine_id(follower), is_stalled);
        let since = rt::now();
        while rt::elapsed_since(since) < Duration::from_secs(2) {
            let header = read(&cluster, follower, TIMEOUT).await;
            assert!(header.revision >= seen.revision, "a read went back from {seen:?} to {header:?}");
            moves += usize::from(header.member_id != seen.member_id);
            seen = header;
        }
    }
    assert!(moves >= 2, "the calls did not move and return");
}

/// A member passes a write to one upstream, and the next read to another one that is behind.
pub async fn proxied_reads_change_upstream_in_order(trace: Trace) {
    let zones = ["a", "b", "c", "d", "e"].map(str::to_owned).to_vec();
    let cluster = start_with(&ClusterOptions { zones, ..ClusterOptions::default() }, &trace).await;
    let leader = cluster.wait_leader(None).await;
    let [lagging, behind, first, other] = [1, 2, 3, 4].map(|offset| (leader + offset) % cluster.len());
    // It answers last, so it is not the first upstream.
    cluster.pause(behind);
    start_lagging(&cluster, lagging, leader).await;
    // These two are no upstreams, and keep a quorum. An upstream without a leader would get no read.
    for node in [leader, other] {
        NetSim::current().clog_link(cluster.machine_id(lagging), cluster.machine_id(node));
    }
    cluster.resume(behind);
    sleep(Duration::from_secs(5)).await;

    nemesis::set_stalled_thread(cluster.machine_id(behind), Some("apply"));
    let written = put(&cluster, lagging, "key", &[], TIMEOUT).await.expect("an upstream answers").revision;
    // Until it knows that the write is committed.
    sleep(Duration::from_millis(200)).await;
    cluster.kill(first);
    let (header, ()) = futures::join!(read(&cluster, lagging, TIMEOUT), async {
        sleep(Duration::from_millis(150)).await;
        nemesis::set_stalled_thread(cluster.machine_id(behind), None);
    });
    assert_eq!(header.revision, written, "the read misses a write through its member");
    assert_eq!(header.member_id, read(&cluster, behind, TIMEOUT).await.member_id);
}

/// A member that cannot reach the revision of a relayed event answers in time, and soon without any delay.
pub async fn proxied_reads_outlast_their_upstreams(trace: Trace) {
    let cluster = start(&trace).await;
    let leader = cluster.wait_leader(None).await;
    let lagging = (leader + 1) % cluster.len();
    start_lagging(&cluster, lagging, leader).await;
    let mut events = watch_all(&cluster, lagging);
    events.recv().await.expect("an upstream has the watch");
    let written = put(&cluster, leader, "key", &[], TIMEOUT).await.expect("two members are a quorum").revision;
    events.recv().await.expect("a second event");
    let server = cluster.server(lagging).expect("it runs").components().clone();
    assert_eq!(server.reads.served_revision().0, written);

    (0..cluster.len()).filter(|node| *node != lagging).for_each(|node| cluster.kill(node));
    sleep(Duration::from_secs(5)).await;
    for (timeout, expected_ms) in [(Duration::from_secs(1), 400..900), (TIMEOUT, 1000..2000), (TIMEOUT, 0..200)] {
        let since = rt::now();
        assert!(read(&cluster, lagging, timeout).await.revision < written);
        let took = rt::elapsed_since(since);
        assert!(expected_ms.contains(&took.as_millis()), "a read with a timeout of {timeout:?} took {took:?}");
    }
    assert_eq!(server.member.state_metrics().out_of_order_reads.get(), 3);
}

async fn start_lagging(cluster: &SimCluster, node: NodeIndex, leader: NodeIndex) {
    nemesis::set_stalled_thread(cluster.machine_id(node), Some("apply"));
    put(cluster, leader, "key", &[], TIMEOUT).await.expect("the others are a quorum");
    sleep(Duration::from_secs(3)).await;
}

#[test]
fn proxied_reads_change_upstream_in_order_under_many_seeds() {
    under_many_seeds(proxied_reads_change_upstream_in_order);
}

#[test]
fn proxied_reads_outlast_their_upstreams_under_many_seeds() {
    under_many_seeds(proxied_reads_outlast_their_upstreams);
}

#[test]
fn proxied_reads_return_in_order_under_many_seeds() {
    under_many_seeds(proxied_reads_return_in_order);
}

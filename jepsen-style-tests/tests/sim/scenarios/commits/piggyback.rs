//! Commits that wait for the next entry. The campaigns do not reach them, because simulated clients are too slow.

use std::time::Duration;

use holdfast_base::env::probe::{self, Probe};
use holdfast_base::rt;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};
use holdfast_node::raft::EncodedBatch;
use holdfast_proto::etcdserverpb::PutRequest;
use holdfast_proto::log::Batch;
use holdfast_store::state::command;
use madsim::time::sleep;
use prost::Message as _;

use crate::scenarios::basic::{Acked, put_many, read};
use crate::scenarios::overload::put;
use crate::under_many_seeds;

const KEY: &str = "burst";
const BURST_WRITES: i64 = 25;
/// For a message, a sync and an apply. Below the heartbeat interval, because heartbeats carry the commit index too.
const DELIVERY_MAX: Duration = Duration::from_millis(50);

/// Followers get the last commit of a burst without a further write, also if the leader fails while it holds it.
pub async fn commit_piggyback(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace);
    put_many(&cluster, 0..5, &mut Acked::new()).await;
    sleep(Duration::from_secs(3)).await;
    let leader = cluster.wait_leader(None).await;
    let revision = |node| cluster.server(node).expect("it runs").member().revision().expect("a revision").0;
    let followers = [1, 2].map(|offset| (leader + offset) % cluster.len());

    let expected = revision(leader) + BURST_WRITES;
    assert!(write_burst(&cluster, leader).await > 0);
    sleep(DELIVERY_MAX).await;
    assert_eq!(followers.map(revision), [expected; 2]);

    put(&cluster, followers[0], "key", &[], Duration::from_secs(1)).await.expect("a write is forwarded");
    read(&cluster, followers[1], KEY.into()).await.expect("a read is answered");
    assert_eq!(write_burst(&cluster, leader).await, 0, "both followers have clients");

    sleep(Duration::from_secs(2)).await;
    let expected = revision(leader) + BURST_WRITES;
    assert!(write_burst(&cluster, leader).await > 0, "those clients are gone");
    cluster.kill(leader);
    cluster.wait_leader(Some(leader)).await;
    sleep(Duration::from_secs(2)).await;
    assert_eq!(followers.map(revision), [expected; 2]);
}

/// Proposes each put just after the commit of the last one. Returns how many commits had no message of their own.
async fn write_burst(cluster: &SimCluster, leader: usize) -> u64 {
    let earlier = probe::count(Probe::CommitPiggybacked);
    let burst = cluster.on_node(leader, Duration::from_secs(5), |node| async move {
        let (replica, put) = (node.member().replica(), PutRequest { key: KEY.into(), ..PutRequest::default() });
        let batch = Batch { commands: vec![command::put(put)], ..Batch::default() };
        for _ in 0..BURST_WRITES {
            let proposed = replica.submit(EncodedBatch(batch.encode_to_vec().into()), replica.term());
            proposed.await.expect("it leads").await.expect("it commits");
            // Lets replication see the commit first. A simulated sleep takes at least a millisecond.
            for _ in 0..100 {
                rt::yield_now().await;
            }
        }
    });
    burst.await.expect("the burst ends");
    probe::count(Probe::CommitPiggybacked) - earlier
}

#[test]
fn commit_piggyback_under_many_seeds() {
    under_many_seeds(commit_piggyback);
}

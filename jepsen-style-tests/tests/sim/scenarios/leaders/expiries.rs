//! Scenarios of a lease whose expiry is delayed.

use std::time::Duration;

use holdfast_base::env::probe::{self, Probe};
use holdfast_base::rt::nemesis;
use holdfast_base::types::{LeaseId, ScrubLimits};
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};
use holdfast_node::raft::EncodedBatch;
use holdfast_proto::etcdserverpb::PutRequest;
use holdfast_proto::log::Batch;
use holdfast_store::state::command;
use madsim::time::sleep;
use prost::Message as _;

use super::{ELECTIONS_TIME, start, start_with};
use crate::scenarios::basic::{Acked, check_everything, put_many, read};
use crate::scenarios::changes::wait_for;
use crate::scenarios::overload::{grant, renew};
use crate::under_many_seeds;

const KEY: &str = "leased";

/// Returns the lease of [`KEY`].
async fn put_leased_key(cluster: &SimCluster, node: NodeIndex, ttl_s: i64) -> i64 {
    let lease = grant(cluster, node, ttl_s).await;
    let request = PutRequest { key: KEY.into(), value: "value".into(), lease, ..PutRequest::default() };
    let put = cluster.client().spawn(async move { SimCluster::kv(node).put(request).await });
    put.await.expect("the client runs").expect("a quorum");
    lease
}

/// The followers' disks hang, so an expiry is not committed before its deadline. It may still be committed later, so
/// the leader must not renew the lease, either before or after that deadline.
async fn uncommitted_expiry(trace: Trace) {
    let mut acked = Acked::new();
    // Without scrubs, the expiry is the next entry.
    let options = ClusterOptions { scrub: ScrubLimits::default(), ..ClusterOptions::default() };
    let (cluster, leader, followers) = start_with(&options, &trace, &mut acked).await;
    let lease = put_leased_key(&cluster, leader, 3).await;
    let (revision, _) = cluster.converge().await;
    sleep(Duration::from_secs(1)).await;
    let last_index = || cluster.server(leader).expect("it runs").member().status().last_log_index;
    let before = last_index();
    followers.into_iter().for_each(|node| nemesis::set_disk_stalled(cluster.machine_id(node), true));
    wait_for(&cluster, "an expiry", |_| last_index() > before).await;
    assert_eq!(renew(&cluster, leader, lease).await, None, "a renewal did not wait for the expiry");
    assert!(probe::count(Probe::RenewalTooLate) > 0);
    wait_for(&cluster, "the deadline of the expiry", |_| probe::count(Probe::ExpiryRepeated) > 0).await;
    assert_eq!(renew(&cluster, leader, lease).await, None, "a renewal did not wait for the repeated expiry");

    followers.into_iter().for_each(|node| nemesis::set_disk_stalled(cluster.machine_id(node), false));
    sleep(ELECTIONS_TIME).await;
    assert_eq!(renew(&cluster, leader, lease).await, Some(0));
    assert_eq!(read(&cluster, leader, KEY.into()).await, Some(None));
    assert_eq!(cluster.converge().await.0, revision.next(), "one deletion");
    check_everything(&cluster, &trace, &acked).await;
}

/// An expiry enters the log in a later term than the one that decided it. It must have no effect, because the new
/// leader may have renewed the lease. Raft rejects such a proposal from a leader, so the scenario submits the entry.
async fn expiry_of_earlier_term(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, old_leader, [leader, _]) = start(&trace, &mut acked).await;
    let lease = put_leased_key(&cluster, old_leader, 60).await;
    let old_term = cluster.server(old_leader).expect("it runs").member().status().term;
    cluster.move_leader(old_leader, leader).await.expect("a transfer");
    put_many(&cluster, 5..6, &mut acked).await;

    let batch = Batch { commands: vec![command::lease_expire(&[LeaseId(lease)], old_term)], ..Batch::default() };
    let committed = cluster.on_node(leader, ELECTIONS_TIME, |node| async move {
        let replica = node.member().replica();
        let submitted = replica.submit(EncodedBatch(batch.encode_to_vec().into()), replica.term()).await;
        submitted.expect("it leads").await.is_ok()
    });
    assert_eq!(committed.await, Some(true));
    acked.push((KEY.into(), "value".into()));
    put_many(&cluster, 6..7, &mut acked).await;
    check_everything(&cluster, &trace, &acked).await;
    assert!(probe::count(Probe::ExpiryOfOldTerm) > 0);
}

#[test]
fn uncommitted_expiry_under_many_seeds() {
    under_many_seeds(uncommitted_expiry);
}

#[test]
fn expiry_of_earlier_term_under_many_seeds() {
    under_many_seeds(expiry_of_earlier_term);
}

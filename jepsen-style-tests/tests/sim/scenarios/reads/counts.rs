//! The counts of ranges on each member, at old revisions and across a restart, a snapshot and a repair.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use holdfast_base::env::probe::{self, Probe};
use holdfast_base::rt;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{SimCluster, Trace};
use holdfast_proto::etcdserverpb::request_op::Request;
use holdfast_proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest};
use madsim::time::sleep;

use crate::scenarios::basic::{Acked, put_without};
use crate::scenarios::changes::{wait_for, wait_within};
use crate::scenarios::snapshots::{REPAIR_TIME_MAX, start};
use crate::under_many_seeds;

/// Enough for several segments.
const KEYS: u64 = 2000;
const TXN_PUTS: usize = 128;

/// The numbers of the keys at each revision.
type Model = BTreeMap<i64, BTreeSet<u64>>;

fn key(number: u64) -> bytes::Bytes {
    format!("counted/{number:04}").into()
}

async fn write(cluster: &SimCluster, node: NodeIndex, operations: Vec<Request>) -> i64 {
    let success = operations.into_iter().map(|request| RequestOp { request: Some(request) }).collect();
    let txn = async move { SimCluster::kv(node).txn(TxnRequest { success, ..TxnRequest::default() }).await };
    let response = cluster.client().spawn(txn).await.expect("the client runs").expect("a quorum");
    response.into_inner().header.expect("a header").revision
}

/// Creates keys all over the range, and deletes a part of it.
async fn change(cluster: &SimCluster, leader: NodeIndex, model: &mut Model, txns: usize) {
    let mut keys = model.last_key_value().map(|(_, keys)| keys.clone()).unwrap_or_default();
    for _ in 0..txns {
        let numbers: BTreeSet<_> = (0..TXN_PUTS).map(|_| rt::random_u64() % KEYS).collect();
        let put = |number: &u64| Request::RequestPut(PutRequest { key: key(*number), ..PutRequest::default() });
        let revision = write(cluster, leader, numbers.iter().map(put).collect()).await;
        keys.extend(numbers);
        model.insert(revision, keys.clone());
    }
    let first = rt::random_u64() % (KEYS - 200);
    let deletion = DeleteRangeRequest { key: key(first), range_end: key(first + 200), prev_kv: false };
    keys.retain(|number| !(first..first + 200).contains(number));
    model.insert(write(cluster, leader, vec![Request::RequestDeleteRange(deletion)]).await, keys);
}

/// Compares the counts of a member with the model, and with the keys that a scan returns.
async fn check(cluster: &SimCluster, node: NodeIndex, model: &Model) {
    let is_counted = |cluster: &SimCluster| cluster.server(node)?.member().key_counts().total();
    wait_for(cluster, "the count", |cluster| is_counted(cluster).is_some()).await;
    // Until the segments are split.
    sleep(Duration::from_secs(2)).await;
    let earlier = probe::count(Probe::RangeCountedBySegments);
    for (&revision, keys) in model.iter().rev().step_by(3) {
        let (first, end) = (rt::random_u64() % 300, KEYS - rt::random_u64() % 300);
        let all = RangeRequest { key: key(first), range_end: key(end), revision, ..RangeRequest::default() };
        let read = async |request| {
            let range = cluster.client().spawn(async move { SimCluster::kv(node).range(request).await });
            range.await.expect("the client runs").expect("a read").into_inner()
        };
        let counted = read(RangeRequest { count_only: true, ..all.clone() }).await.count as usize;
        let paged = read(RangeRequest { limit: 10, ..all.clone() }).await.count as usize;
        let scanned = read(RangeRequest { keys_only: true, ..all }).await.kvs.len();
        assert_eq!([counted, paged, scanned], [keys.range(first..end).count(); 3], "{first}..{end} at {revision}");
    }
    assert!(probe::count(Probe::RangeCountedBySegments) > earlier);
}

pub async fn counts_across_states(trace: Trace) {
    let (mut acked, mut model) = (Acked::new(), Model::new());
    let (cluster, leader, follower) = start(&trace, &mut acked).await;
    change(&cluster, leader, &mut model, 20).await;
    check(&cluster, follower, &model).await;

    cluster.kill(follower);
    change(&cluster, leader, &mut model, 2).await;
    cluster.restart(follower);
    check(&cluster, follower, &model).await;

    // Without a restart, so that the snapshot replaces a state that has counts.
    let store = cluster.server(follower).expect("it runs").member().store().clone();
    let behind = cluster.server(leader).expect("it runs").member().status().last_log_index;
    let installs = store.installs();
    cluster.isolate(follower);
    change(&cluster, leader, &mut model, 2).await;
    put_without(&cluster, follower, 1000..1250, &mut acked).await;
    let is_purged =
        |cluster: &SimCluster| cluster.server(leader).expect("it runs").member().status().purged_index > behind;
    wait_within(REPAIR_TIME_MAX, &cluster, "a purge", is_purged).await;
    cluster.reconnect(follower);
    wait_within(REPAIR_TIME_MAX, &cluster, "a snapshot", |_| store.installs() > installs).await;
    change(&cluster, leader, &mut model, 1).await;
    check(&cluster, follower, &model).await;

    store.record_damage("planted by the scenario");
    change(&cluster, leader, &mut model, 2).await;
    wait_within(REPAIR_TIME_MAX, &cluster, "a repair", |_| store.damage().is_none()).await;
    change(&cluster, leader, &mut model, 1).await;
    for node in [follower, leader] {
        check(&cluster, node, &model).await;
    }
}

#[test]
fn counts_under_many_seeds() {
    under_many_seeds(counts_across_states);
}

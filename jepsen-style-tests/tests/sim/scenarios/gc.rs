//! Scenarios of GC, which deletes old versions after a compaction.

use std::time::Duration;

use holdfast_base::env::CrashPolicy;
use holdfast_base::env::probe::{self, Probe};
use holdfast_base::types::ScrubLimits;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};
use holdfast_proto::etcdserverpb::request_op::Request;
use holdfast_proto::etcdserverpb::{CompactionRequest, PutRequest, RequestOp, TxnRequest};
use holdfast_store::mvcc;
use madsim::time::sleep;
use tonic::Code;

use super::basic::{Acked, put_many};
use super::changes::wait_for;
use super::overload::{put, range, start, start_with};
use crate::under_many_seeds;

/// GC waits while a flush could fill the disk. So does a physical compaction that repeats an earlier one,
/// unless its member stops.
pub async fn gc_on_short_disk(trace: Trace) {
    let cluster = start(&trace).await;
    let leader = cluster.wait_leader(None).await;
    let revision = put(&cluster, leader, "key", &[], Duration::from_secs(10)).await.expect("a write").revision;
    let set_free_mib = |mib: u64| {
        for disk in (0..cluster.len()).map(|node| cluster.disk(node)) {
            disk.set_capacity_bytes(disk.used_bytes() + mib * 1024 * 1024);
        }
    };
    let compact = |node, physical| {
        let request = CompactionRequest { revision, physical };
        cluster.client().spawn(async move { SimCluster::kv(node).compact(request).await })
    };
    set_free_mib(50);
    sleep(Duration::from_secs(10)).await;
    compact(leader, false).await.expect("the client runs").expect("a compaction needs no space");
    let follower = (leader + 1) % cluster.len();
    let (repeated, interrupted) = (compact(leader, true), compact(follower, true));
    sleep(Duration::from_secs(3)).await;
    assert!(trace.text().contains("disk full, gc waiting"));
    assert!(!repeated.is_finished(), "the call did not wait for GC");
    let engine = cluster.server(leader).expect("it runs").member().store().engine();
    let backlog = || mvcc::gc_backlog(&*engine.view()).expect("a whole state");
    assert_eq!(backlog(), revision);

    cluster.on_node(follower, Duration::from_secs(3), |node| async move { node.stop().await }).await.expect("a stop");
    let status = interrupted.await.expect("the client runs").expect_err("GC has not run");
    assert_eq!(status.message(), "etcdserver: server stopped");

    set_free_mib(1024);
    let status = repeated.await.expect("the client runs").expect_err("the revision is compacted");
    assert_eq!(status.code(), Code::OutOfRange, "{status}");
    assert_eq!(backlog(), 0);
}

/// A compaction covers more versions than one step of GC deletes, and a member loses power soon after the first step.
/// GC must finish on all members, and keep the newest version of each key.
pub async fn gc_in_steps(trace: Trace) {
    const KEYS: usize = 128;
    const VERSIONS: i64 = 10;
    let options = ClusterOptions { scrub: ScrubLimits::default(), ..ClusterOptions::default() };
    let cluster = start_with(&options, &trace).await;
    let leader = cluster.wait_leader(None).await;
    let compacted = cluster.client().spawn(async move {
        let mut revision = 0;
        for version in 1..=VERSIONS {
            let put_key = |number| {
                let key = format!("many-{number}").into();
                let put = PutRequest { key, value: version.to_string().into(), ..PutRequest::default() };
                RequestOp { request: Some(Request::RequestPut(put)) }
            };
            let txn = TxnRequest { success: (0..KEYS).map(put_key).collect(), ..TxnRequest::default() };
            revision = SimCluster::kv(leader).txn(txn).await?.into_inner().header.expect("a header").revision;
        }
        SimCluster::kv(leader).compact(CompactionRequest { revision, physical: false }).await
    });
    compacted.await.expect("the client runs").expect("a quorum");
    wait_for(&cluster, "a first step", |_| probe::count(Probe::GcInSteps) > 0).await;
    cluster.crash(leader, CrashPolicy::KeepSubset);
    cluster.restart(leader);

    // Every member applies this write after the compaction.
    put_many(&cluster, 0..1, &mut Acked::new()).await;
    cluster.converge().await;
    for node in 0..3 {
        let engine = cluster.server(node).expect("it runs").member().store().engine();
        wait_for(&cluster, "the end of GC", |_| mvcc::gc_backlog(&*engine.view()).expect("a whole state") == 0).await;
    }
    cluster.converge().await;
    let newest = range(&cluster, "many-", "many.").await.kvs;
    assert_eq!(newest.len(), KEYS);
    assert!(newest.iter().all(|kv| kv.version == VERSIONS && kv.value == VERSIONS.to_string()), "{newest:?}");
}

#[test]
fn gc_in_steps_under_many_seeds() {
    under_many_seeds(gc_in_steps);
}

#[test]
fn gc_on_short_disk_under_many_seeds() {
    under_many_seeds(gc_on_short_disk);
}

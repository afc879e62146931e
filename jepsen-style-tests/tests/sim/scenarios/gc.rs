//! Scenarios of GC, which deletes old versions after a compaction.

use std::time::Duration;

use holdfast_jepsen::testbed::sim::{SimCluster, Trace};
use holdfast_proto::etcdserverpb::CompactionRequest;
use holdfast_store::mvcc;
use madsim::time::sleep;
use tonic::Code;

use super::overload::{put, start};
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

#[test]
fn gc_on_short_disk_under_many_seeds() {
    under_many_seeds(gc_on_short_disk);
}

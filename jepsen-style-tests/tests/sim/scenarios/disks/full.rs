//! Scenarios of disks that reject writes although they report free space, as at the limit of a quota. The member gets
//! no warning, so its log or its state must wait.

use std::path::Path;
use std::time::Duration;

use holdfast_base::env::probe::{self, Probe};
use holdfast_base::types::ScrubLimits;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};
use holdfast_proto::etcdserverpb::DeleteRangeRequest;
use holdfast_store::wal::WalOptions;
use madsim::net::NetSim;
use madsim::time::sleep;

use super::try_large_put;
use crate::scenarios::basic::{Acked, check_everything, put_many, put_without};
use crate::scenarios::changes::wait_for;
use crate::under_many_seeds;

/// More than half of a message of the leader, so that each entry needs a message and a segment of its own.
const LARGE_ENTRY_BYTES: usize = 270 * 1024;
/// More large entries than a leader reads for a follower that does not answer.
const BACKLOG_ENTRIES: u64 = 12;

/// Returns a cluster that makes no checkpoints and purges no entries by itself, and its leader.
async fn start(trace: &Trace, log: WalOptions, acked: &mut Acked) -> (SimCluster, NodeIndex) {
    let options = ClusterOptions {
        log,
        snapshot_entries: 10_000,
        catch_up_entries_max: 5000,
        scrub: ScrubLimits::default(),
        ..ClusterOptions::default()
    };
    let cluster = SimCluster::start(&options, trace.clone());
    put_many(&cluster, 0..5, acked).await;
    // Until the members have written their own first entries.
    sleep(Duration::from_secs(3)).await;
    let leader = cluster.wait_leader(None).await;
    (cluster, leader)
}

/// No file can grow from now on, even after the member has deleted others.
fn exhaust_quota(cluster: &SimCluster, node: NodeIndex) {
    let disk = cluster.disk(node);
    for dir in ["/data", "/data/wal"] {
        disk.set_free_bytes(Path::new(dir), 1 << 40);
    }
    disk.set_capacity_bytes(0);
}

/// When its space is back, the member must catch up and serve clients, without a restart.
async fn check_recovery(cluster: &SimCluster, trace: &Trace, node: NodeIndex, acked: &mut Acked) {
    assert_eq!(cluster.take_halted(node), None);
    cluster.disk(node).clear_faults();
    cluster.converge().await;
    let health = cluster.server(node).expect("it runs").components().health.clone();
    wait_for(cluster, "a healthy member", |_| !health.is_degraded()).await;
    put_many(cluster, 100..105, acked).await;
    check_everything(cluster, trace, acked).await;
    assert_eq!(probe::count(Probe::NodeRestartedItself), 0);
}

/// A follower has no space for the next segment of its log. The others go on writing.
async fn log_without_space(trace: Trace) {
    let mut acked = Acked::new();
    let log = WalOptions { slots: 8, ..ClusterOptions::default().log };
    let (cluster, leader) = start(&trace, log, &mut acked).await;
    let follower = (leader + 1) % 3;
    exhaust_quota(&cluster, follower);
    put_without(&cluster, follower, 5..30, &mut acked).await;
    wait_for(&cluster, "a log that waits", |_| probe::count(Probe::LogWaitedForSpace) > 0).await;
    sleep(Duration::from_secs(3)).await;
    check_recovery(&cluster, &trace, follower, &mut acked).await;
}

/// A follower's log has space, but its state has none for a full memtable. The others go on writing.
async fn state_without_space(trace: Trace) {
    let mut acked = Acked::new();
    let log = WalOptions { data_bytes: 256 * 1024, ..ClusterOptions::default().log };
    let (cluster, leader) = start(&trace, log, &mut acked).await;
    let follower = (leader + 1) % 3;
    exhaust_quota(&cluster, follower);
    for number in 0..25 {
        assert!(try_large_put(&cluster, leader, number, &mut acked).await, "a write failed");
    }
    wait_for(&cluster, "an apply that waits", |_| probe::count(Probe::ApplyWaitedForSpace) > 0).await;
    sleep(Duration::from_secs(3)).await;
    check_recovery(&cluster, &trace, follower, &mut acked).await;
}

/// Deletes a long key that does not exist, which takes space in the log but none in the state.
async fn write_large_entry(node: NodeIndex) -> Result<(), tonic::Status> {
    let request = DeleteRangeRequest { key: vec![b'x'; LARGE_ENTRY_BYTES].into(), ..DeleteRangeRequest::default() };
    SimCluster::kv(node).delete_range(request).await.map(drop)
}

/// A leader needs space to save its vote for a successor, and purges entries that it is still sending to a follower.
/// The leader must not halt, and the follower must catch up.
async fn purge_under_replication(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader) = start(&trace, ClusterOptions::default().log, &mut acked).await;
    let lagging = (leader + 1) % 3;
    let successor = (leader + 2) % 3;
    let log_of = |node| cluster.server(node).map(|server| server.member().replica().log().clone());
    let log = log_of(leader).expect("it runs");
    cluster.kill(lagging);
    let last_shared = log.last().expect("an entry").index;
    for _ in 0..BACKLOG_ENTRIES {
        cluster.client().spawn(write_large_entry(leader)).await.expect("the client runs").expect("a quorum");
    }
    put_without(&cluster, lagging, 5..6, &mut acked).await;
    let triggered = cluster.on_node(leader, Duration::from_secs(1), |node| async move {
        node.member().replica().trigger_snapshot().await.is_ok()
    });
    assert_eq!(triggered.await, Some(true));
    wait_for(&cluster, "a checkpoint", |_| log.covered().is_some_and(|last| last.index > last_shared)).await;

    // Otherwise the lagging follower would learn of the next term, and end the stream.
    NetSim::current().clog_link(cluster.machine_id(successor), cluster.machine_id(lagging));
    cluster.restart(lagging);
    let last_received = || log_of(lagging)?.last().map(|last| last.index);
    wait_for(&cluster, "a stream of entries", |_| last_received() >= Some(last_shared + 2)).await;
    cluster.pause(lagging);
    exhaust_quota(&cluster, leader);
    let _any_outcome = cluster.client().spawn(write_large_entry(leader));
    let last_purged = || log.purged().map(|purged| purged.index);
    wait_for(&cluster, "a purge of the backlog", |_| last_purged() >= Some(last_shared + BACKLOG_ENTRIES - 1)).await;
    cluster.resume(lagging);
    wait_for(&cluster, "a read of purged entries", |_| probe::count(Probe::PurgedWhileSent) > 0).await;
    cluster.reconnect(lagging);
    check_recovery(&cluster, &trace, leader, &mut acked).await;
}

#[test]
fn log_without_space_under_many_seeds() {
    under_many_seeds(log_without_space);
}

#[test]
fn state_without_space_under_many_seeds() {
    under_many_seeds(state_without_space);
}

#[test]
fn purge_under_replication_under_many_seeds() {
    under_many_seeds(purge_under_replication);
}

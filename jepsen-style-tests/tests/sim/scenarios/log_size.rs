//! Scenarios of the limits for the size of the Raft log.

use std::time::Duration;

use holdfast_base::rt::nemesis;
use holdfast_base::types::MemberRole;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};
use holdfast_node::health::Availability;
use holdfast_node::member::Deadline;
use holdfast_node::raft::LogSizeLimits;
use holdfast_proto::etcdserverpb::PutRequest;
use madsim::time::sleep;

use super::basic::{Acked, check_everything, put_without};
use super::changes::wait_for;
use super::overload::start_with;
use super::topology_of;
use crate::under_many_seeds;

/// A file with the default options.
const SEGMENT_BYTES: u64 = 28 * 1024;
/// About as many fill it.
const SEGMENT_PUTS: usize = 120;
const TARGET_SEGMENTS: u64 = 1;
const SEGMENTS_MAX: u64 = 4;
/// Written between two checks of the size.
const EXCESS_SEGMENTS: u64 = 2;
const WITNESS: NodeIndex = 2;
const NEVER: u64 = 1_000_000;

fn options(snapshot_entries: u64) -> ClusterOptions {
    let log_size =
        LogSizeLimits { target_bytes: TARGET_SEGMENTS * SEGMENT_BYTES, bytes_max: SEGMENTS_MAX * SEGMENT_BYTES };
    ClusterOptions { snapshot_entries, catch_up_entries_max: NEVER, log_size, ..ClusterOptions::default() }
}

fn segments(cluster: &SimCluster, node: NodeIndex) -> u64 {
    cluster.server(node).map_or(u64::MAX, |server| server.member().replica().log_file_bytes() / SEGMENT_BYTES)
}

/// Writes through the other two nodes, whose logs must stay within the limit.
async fn write_segments(cluster: &SimCluster, without: NodeIndex, count: usize, acked: &mut Acked) {
    for number in acked.len()..acked.len() + count * SEGMENT_PUTS {
        put_without(cluster, without, number..number + 1, acked).await;
        sleep(Duration::from_millis(10)).await;
        let sizes = [1, 2].map(|offset| segments(cluster, (without + offset) % 3));
        assert!(sizes.iter().all(|size| *size <= SEGMENTS_MAX + EXCESS_SEGMENTS), "logs of {sizes:?} segments");
    }
}

async fn wait_small_logs(cluster: &SimCluster) {
    wait_for(cluster, "small logs", |cluster| (0..3).all(|node| segments(cluster, node) <= TARGET_SEGMENTS)).await;
}

/// A member catches up from the log of a new leader after a short absence, and from a snapshot after a long one.
pub async fn log_for_absent_member(trace: Trace) {
    let (cluster, mut acked) = (SimCluster::start(&options(NEVER), trace.clone()), Acked::new());
    let leader = cluster.wait_leader(None).await;
    let absent = (leader + 1) % 3;
    write_segments(&cluster, absent, 2, &mut acked).await;
    wait_small_logs(&cluster).await;

    cluster.kill(absent);
    write_segments(&cluster, absent, 2, &mut acked).await;
    cluster.kill(leader);
    cluster.restart(absent);
    cluster.wait_leader(Some(leader)).await;
    cluster.restart(leader);
    cluster.converge().await;
    assert!(!trace.text().contains("snapshot install started"), "the log was not kept");
    wait_small_logs(&cluster).await;

    cluster.kill(absent);
    write_segments(&cluster, absent, 7, &mut acked).await;
    assert_eq!(trace.text().matches("raft log not kept for member").count(), 2, "one warning from each other member");
    let sizes = [1, 2].map(|offset| segments(&cluster, (absent + offset) % 3));
    assert!(sizes.iter().all(|size| *size >= SEGMENTS_MAX), "{sizes:?}: entries after a snapshot would be missing");
    cluster.restart(absent);
    check_everything(&cluster, &trace, &acked).await;
    wait_small_logs(&cluster).await;
}

/// A follower answers, but is always behind the limit of entries. The leader must purge what that follower has, and
/// send it a snapshot only when it lacks more than the maximum size.
pub async fn log_for_slow_member(trace: Trace) {
    let (cluster, mut acked) = (SimCluster::start(&options(4), trace.clone()), Acked::new());
    let leader = cluster.wait_leader(None).await;
    let slow = (leader + 1) % 3;
    write_segments(&cluster, slow, 1, &mut acked).await;
    let is_cut_off = |since: usize| trace.text()[since..].contains("next entry unavailable");
    let start = trace.text().len();
    nemesis::set_disk_latency(cluster.machine_id(slow), Duration::from_millis(600));
    write_segments(&cluster, slow, 7, &mut acked).await;
    assert!(!is_cut_off(start), "the follower lacked little");

    // Each of these fills a segment.
    let burst = cluster.client().spawn(async move {
        let put = PutRequest { key: "large".into(), value: vec![0; 12 * 1024].into(), ..PutRequest::default() };
        for _ in 0..60 {
            SimCluster::kv(leader).put(put.clone()).await.expect("a write");
            sleep(Duration::from_millis(10)).await;
        }
    });
    burst.await.expect("the client runs");
    nemesis::set_disk_latency(cluster.machine_id(slow), Duration::from_millis(1));
    check_everything(&cluster, &trace, &acked).await;
    assert!(is_cut_off(start), "the follower blocked no purge");
}

/// A witness sends no snapshot, so it keeps more than its target for a data member, also across its own restart,
/// and while that member has voted but acknowledged no entry. Beyond its maximum, the status must not suggest to wait.
pub async fn log_of_witness(trace: Trace) {
    let options = ClusterOptions { roles: [(WITNESS, MemberRole::Witness)].into(), ..options(50) };
    let (cluster, mut acked) = (start_with(&options, &trace).await, Acked::new());
    write_segments(&cluster, WITNESS, 2, &mut acked).await;
    wait_small_logs(&cluster).await;
    cluster.kill(1);
    write_segments(&cluster, 1, 2, &mut acked).await;
    cluster.kill(0);
    cluster.kill(WITNESS);
    cluster.restart(WITNESS);
    sleep(Duration::from_secs(5)).await;
    nemesis::set_disk_latency(cluster.machine_id(1), Duration::from_millis(30));
    cluster.restart(1);
    wait_for(&cluster, "the witness as leader", |cluster| cluster.leader() == Some(WITNESS)).await;
    nemesis::set_disk_stalled(cluster.machine_id(1), true);
    sleep(Duration::from_secs(5)).await;
    nemesis::set_disk_stalled(cluster.machine_id(1), false);
    nemesis::set_disk_latency(cluster.machine_id(1), Duration::from_millis(1));
    write_segments(&cluster, 0, 6, &mut acked).await;

    cluster.kill(1);
    cluster.restart(0);
    wait_for(&cluster, "the witness as leader", |cluster| cluster.leader() == Some(WITNESS)).await;
    sleep(Duration::from_secs(5)).await;
    let topology = cluster.on_node(WITNESS, Duration::from_secs(5), |node| async move {
        topology_of(&node, Deadline::after_ms(1000)).await
    });
    let topology = topology.await.expect("a topology");
    assert_eq!(topology.assessment.availability, Availability::NoQuorum);
    assert!(topology.warnings.iter().any(|it| it.text.contains("the witness has purged")), "{topology:?}");
    cluster.restart(1);
    check_everything(&cluster, &trace, &acked).await;
}

/// A witness that is short of space gives up the entries for a data member, and logs that.
pub async fn log_on_short_disk(trace: Trace) {
    let options = ClusterOptions { roles: [(WITNESS, MemberRole::Witness)].into(), ..options(50) };
    let (cluster, mut acked) = (start_with(&options, &trace).await, Acked::new());
    cluster.kill(1);
    write_segments(&cluster, 1, 2, &mut acked).await;
    let warnings = || trace.text().matches("raft log not kept for member").count();
    assert!(segments(&cluster, WITNESS) > TARGET_SEGMENTS && warnings() == 0, "the log was not kept");

    let disk = cluster.disk(WITNESS);
    disk.set_capacity_bytes(disk.used_bytes() + 200 * 1024 * 1024);
    wait_for(&cluster, "a small log", |cluster| segments(cluster, WITNESS) <= TARGET_SEGMENTS).await;
    assert_eq!(warnings(), 1);
    cluster.restart(1);
    check_everything(&cluster, &trace, &acked).await;
}

#[test]
fn log_for_absent_member_under_many_seeds() {
    under_many_seeds(log_for_absent_member);
}

#[test]
fn log_for_slow_member_under_many_seeds() {
    under_many_seeds(log_for_slow_member);
}

#[test]
fn log_of_witness_under_many_seeds() {
    under_many_seeds(log_of_witness);
}

#[test]
fn log_on_short_disk_under_many_seeds() {
    under_many_seeds(log_on_short_disk);
}

//! Scenarios of damage to single files, which a start or the regular check of all files must find.

use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_base::env::probe::{self, Probe};
use holdfast_base::env::{CrashPolicy, Disk as _, FaultyDisk};
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::corruption::{STATE_DIR, flip};
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};
use holdfast_proto::etcdserverpb::PutRequest;
use madsim::net::NetSim;
use madsim::time::sleep;

use crate::scenarios::basic::{Acked, check_everything, put_many};
use crate::scenarios::changes::wait_for;
use crate::under_many_seeds;

/// Of the index record of a segment's sixth entry: see docs/internals/formats.md, "Raft log".
const INDEX_RECORD_OFFSET: u64 = 4096 + 5 * 64;

/// Returns a cluster whose logs have one segment, and its leader.
async fn start(trace: &Trace, acked: &mut Acked) -> (SimCluster, NodeIndex) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    put_many(&cluster, 0..10, acked).await;
    cluster.converge().await;
    let leader = cluster.wait_leader(None).await;
    (cluster, leader)
}

fn first_segment(disk: &FaultyDisk) -> PathBuf {
    let dir = Path::new("/data/wal");
    dir.join(disk.list(dir).expect("a log").iter().find(|name| name.ends_with(".seg")).expect("a segment"))
}

/// All members are down, and each has the same damage to an index record and to two small files. No member has a whole
/// peer, so each must start from the redundancy on its own disk, and as the member that it was.
async fn same_files_damaged_at_start(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, _) = start(&trace, &mut acked).await;
    let member_ids = || [0, 1, 2].map(|node| cluster.server(node).expect("it runs").member().member_id());
    let ids_before = member_ids();
    for node in 0..3 {
        cluster.kill(node);
        let disk = cluster.disk(node);
        disk.flip_bit(&first_segment(&disk), INDEX_RECORD_OFFSET, 3);
        disk.flip_bit(Path::new("/data/IDENTITY"), 20, 3);
        disk.delete(&Path::new(STATE_DIR).join("CURRENT-GENERATION"));
        cluster.restart(node);
    }
    put_many(&cluster, 10..15, &mut acked).await;
    check_everything(&cluster, &trace, &acked).await;
    assert_eq!(member_ids(), ids_before);
    assert_eq!(probe::count(Probe::IndexRecordRebuilt), 3);
    assert_eq!(probe::count(Probe::FileRestoredFromCopy), 6);
}

/// The header and an index record of a running member's log are damaged. The check writes them again, so that the next
/// start finds nothing to repair.
async fn log_damaged_while_running(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader) = start(&trace, &mut acked).await;
    let disk = cluster.disk(leader);
    disk.flip_bit(&first_segment(&disk), 0, 3);
    disk.flip_bit(&first_segment(&disk), INDEX_RECORD_OFFSET, 3);
    wait_for(&cluster, "two rewrites", |_| probe::count(Probe::LogFileRewritten) == 2).await;

    cluster.crash(leader, CrashPolicy::LoseUnsynced);
    cluster.restart(leader);
    put_many(&cluster, 10..15, &mut acked).await;
    check_everything(&cluster, &trace, &acked).await;
    assert_eq!(probe::count(Probe::IndexRecordRebuilt), 0);
    assert!(!trace.text().contains("segment header rebuilt"));
}

/// The file of a running member's state is damaged, but no request reads it. The check finds that, and starts a repair.
async fn state_damaged_while_running(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader) = start(&trace, &mut acked).await;
    let follower = (leader + 1) % 3;
    let store = cluster.server(follower).expect("it runs").member().store().clone();
    store.engine().flush().expect("a flush");
    cluster.disk(follower).flip_bit(&store.engine_dir().join("IMAGE"), 100, 3);
    wait_for(&cluster, "a failed check", |_| probe::count(Probe::DamageFoundByCheck) > 0).await;
    wait_for(&cluster, "a repair", |_| store.damage().is_none()).await;
    store.engine().verify().expect("a whole state");
    put_many(&cluster, 10..15, &mut acked).await;
    check_everything(&cluster, &trace, &acked).await;
}

/// An entry is corrupt on the only member that has it, and the others cannot elect a leader without that member. It
/// must drop the entry, and keep all earlier ones.
async fn uncommitted_entry_corrupt_at_start(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader) = start(&trace, &mut acked).await;
    let followers = [(leader + 1) % 3, (leader + 2) % 3];
    followers.into_iter().for_each(|node| cluster.kill(node));
    let log = cluster.server(leader).expect("it runs").member().replica().log().clone();
    let last_shared = log.last();
    let request = PutRequest { key: "uncommitted".into(), ..PutRequest::default() };
    let _unanswered = cluster.client().spawn(async move { SimCluster::kv(leader).put(request).await });
    wait_for(&cluster, "a synced entry", |_| log.last_synced() > last_shared).await;
    cluster.kill(leader);
    flip(&cluster.disk(leader), 3, |bytes| bytes - 1).expect("the log has entries");

    let [first, second] = followers.map(|node| cluster.machine_id(node));
    NetSim::current().clog_link(first, second);
    NetSim::current().clog_link(second, first);
    (0..3).for_each(|node| cluster.restart(node));
    wait_for(&cluster, "a dropped entry", |_| probe::count(Probe::UncommittedEntryDropped) > 0).await;
    wait_for(&cluster, "a leader", |cluster| cluster.leader().is_some()).await;
    cluster.reconnect(followers[0]);
    // Until all members follow one leader.
    sleep(Duration::from_secs(2)).await;
    put_many(&cluster, 10..15, &mut acked).await;
    check_everything(&cluster, &trace, &acked).await;
}

#[test]
fn same_files_damaged_at_start_under_many_seeds() {
    under_many_seeds(same_files_damaged_at_start);
}

#[test]
fn log_damaged_while_running_under_many_seeds() {
    under_many_seeds(log_damaged_while_running);
}

#[test]
fn state_damaged_while_running_under_many_seeds() {
    under_many_seeds(state_damaged_while_running);
}

#[test]
fn uncommitted_entry_corrupt_at_start_under_many_seeds() {
    under_many_seeds(uncommitted_entry_corrupt_at_start);
}

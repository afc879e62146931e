//! Scenarios of offers of a snapshot that come from a deposed leader, or after an interrupted transfer.

use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_base::env::probe::{self, Probe};
use holdfast_base::env::{Disk as _, FaultyDisk};
use holdfast_base::rt::nemesis;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};
use madsim::net::NetSim;

use super::DISK_LATENCY;
use crate::scenarios::basic::{Acked, check_everything, put_many, put_without};
use crate::scenarios::changes::{wait_for, wait_within};
use crate::under_many_seeds;

const INCOMING_DIR: &str = "/data/incoming";
/// Stands for the id of another transfer.
const EARLIER_TRANSFER: &str = "0000";
/// An offer that was sent while the follower was away takes 10 s to time out.
const OFFER_TIME_MAX: Duration = Duration::from_secs(40);
/// The leader seldom makes a new checkpoint between two offers.
const INTERRUPTIONS_MAX: usize = 10;

/// Returns a cluster, its leader, and a follower that is down and needs a snapshot.
async fn start(trace: &Trace, acked: &mut Acked) -> (SimCluster, NodeIndex, NodeIndex) {
    let options = ClusterOptions { snapshot_entries: 20, ..ClusterOptions::default() };
    let cluster = SimCluster::start(&options, trace.clone());
    put_many(&cluster, 0..5, acked).await;
    cluster.converge().await;
    let leader = cluster.wait_leader(None).await;
    let follower = (leader + 1) % 3;
    cluster.kill(follower);
    let status = || cluster.server(leader).expect("it runs").member().status();
    let last_shared = status().last_log_index;
    put_without(&cluster, follower, 5..55, acked).await;
    wait_for(&cluster, "a purge", |_| status().purged_index > last_shared).await;
    (cluster, leader, follower)
}

/// A leader that receives nothing has been replaced, and still offers its snapshot. The follower must reject it, and
/// keep the writes of the new leader.
async fn offer_of_deposed_leader(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, deposed, follower) = start(&trace, &mut acked).await;
    // Then it does not step down without a quorum.
    cluster.server(deposed).expect("it runs").member().replica().disable_elections();
    cluster.isolate(deposed);
    cluster.restart(follower);
    put_without(&cluster, deposed, 55..60, &mut acked).await;
    let leadership = || cluster.server(follower).expect("it runs").member().replica().leadership();
    let before = leadership();

    NetSim::current().unclog_link(cluster.machine_id(deposed), cluster.machine_id(follower));
    let is_rejected = |_: &SimCluster| probe::count(Probe::StaleSnapshotRejected) > 0;
    wait_within(OFFER_TIME_MAX, &cluster, "a rejected offer", is_rejected).await;
    assert_eq!(leadership(), before);
    cluster.reconnect(deposed);
    put_many(&cluster, 60..65, &mut acked).await;
    check_everything(&cluster, &trace, &acked).await;
}

/// The directory of a transfer that has received its file, and is not being installed yet.
fn received_transfer(disk: &FaultyDisk) -> Option<PathBuf> {
    let mut names = disk.list(Path::new(INCOMING_DIR)).ok()?;
    names.retain(|name| name != EARLIER_TRANSFER && !name.starts_with("installing"));
    let mut dirs = names.iter().map(|name| Path::new(INCOMING_DIR).join(name));
    dirs.find(|dir| disk.contents(&dir.join("IMAGE")).is_some_and(|bytes| !bytes.is_empty()))
}

/// A follower has a file of an offer from an interrupted transfer. The leader must not send that file again.
///
/// Two checkpoints of RocksDB share most files, but those of the simulator's engine share none. So the scenario gives
/// the interrupted transfer another id.
async fn offer_of_received_file(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, _, follower) = start(&trace, &mut acked).await;
    let disk = cluster.disk(follower);
    let is_kept = || probe::count(Probe::SnapshotFileKept) > 0;
    nemesis::set_disk_latency(cluster.machine_id(follower), DISK_LATENCY);
    for _ in 0..INTERRUPTIONS_MAX {
        cluster.restart(follower);
        wait_within(OFFER_TIME_MAX, &cluster, "a file", |_| is_kept() || received_transfer(&disk).is_some()).await;
        let Some(transfer) = received_transfer(&disk).filter(|_| !is_kept()) else { break };
        cluster.kill(follower);
        disk.rename(&transfer, &Path::new(INCOMING_DIR).join(EARLIER_TRANSFER)).expect("a rename");
    }
    assert!(is_kept(), "the file was not kept");
    check_everything(&cluster, &trace, &acked).await;
    assert!(trace.text().contains("missing_files=0"), "the file was sent again");
}

#[test]
fn offer_of_deposed_leader_under_many_seeds() {
    under_many_seeds(offer_of_deposed_leader);
}

#[test]
fn offer_of_received_file_under_many_seeds() {
    under_many_seeds(offer_of_received_file);
}

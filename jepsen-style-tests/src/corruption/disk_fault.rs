//! Disks that fail, fill up or lose power while clients write.

use std::time::Duration;

use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::index;

use super::scenario::Scenario;
use crate::testbed::process::{Load, ProcessCluster, SmallDisk, WriteLog};

const WRITERS: usize = 8;
/// Entries cross the borders of sectors and blocks.
const VALUE_BYTES: usize = 700;
/// Before the fault.
const WRITES_MAX: u64 = 1000;
const FAULT_MS_MAX: u64 = 4000;
/// A full disk has up to this much space left, so that different writes are the first to fail.
const FREE_BYTES_MAX: u64 = 256 * 1024;

/// Hits one or more disks, and makes them work again. Members that have ended are not started. Returns what was done,
/// and the writes, whose keys begin with `prefix`.
pub async fn inflict(
    scenario: Scenario,
    cluster: &mut ProcessCluster,
    disks: &mut [SmallDisk],
    prefix: &str,
    random: &mut StdRng,
) -> (Vec<String>, WriteLog) {
    let load = Load::start(cluster, prefix, WRITERS, VALUE_BYTES);
    load.wait_writes(random.random_range(1..=WRITES_MAX)).await;
    let count = random.random_range(1..=disks.len());
    let hit = index::sample(random, disks.len(), count).into_vec();
    for index in hit.iter().copied() {
        match scenario {
            Scenario::DiskFull => disks[index].fill(random.random_range(0..FREE_BYTES_MAX)),
            Scenario::DiskFailure => disks[index].fail().expect("ext4 can be shut down"),
            _ => {
                disks[index].lose_power().expect("ext4 can be shut down");
                cluster.kill9(index);
            }
        }
    }
    let lasts_ms = random.random_range(0..FAULT_MS_MAX);
    tokio::time::sleep(Duration::from_millis(lasts_ms)).await;
    for index in hit.iter().copied() {
        if scenario == Scenario::DiskFull {
            disks[index].clear();
        } else {
            cluster.kill9(index);
            disks[index].mount_again().expect("its member has ended");
        }
    }
    let done = hit.iter().map(|index| format!("{} for {lasts_ms} ms", cluster.name(*index))).collect();
    (done, load.stop().await)
}

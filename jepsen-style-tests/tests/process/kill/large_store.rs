//! A store of two gigabytes: duration of a restart, and recovery of a member that lost its data.
//!
//! It takes minutes and four times `HOLDFAST_BIG_MB` (2048) of disk space.

use std::time::{Duration, Instant};

use futures::future::join_all;
use futures::{Stream, StreamExt as _, stream};
use holdfast_admin::JoinAs;
use holdfast_client::{Client, Priority, Put, Txn};
use holdfast_jepsen::testbed::process::{Hash, Load, ProcessCluster, ProcessClusterSpec, skip, until};
use rand::Rng;

use super::{BREATH, PREFIX, VALUE_BYTES};

/// Many, as the store is measured and not the requests.
const PUTS_IN_A_TXN: usize = 128;
const FILLERS: usize = 4;
/// The store is filled in parts, each with its own rate.
const PARTS: usize = 10;
const URGENT_KEYS: u32 = 100;
/// In flight.
const URGENT_WRITES_MAX: usize = 32;
/// For operations that copy or read the whole store.
const LIMIT: Duration = Duration::from_secs(900);

fn setting(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().unwrap_or_else(|_| panic!("{name}={text:?}: not a number")))
}

fn megabytes() -> usize {
    setting("HOLDFAST_BIG_MB", 2048)
}

/// Does not compress.
fn noise(length: usize) -> Vec<u8> {
    let mut bytes = vec![0; length];
    rand::rng().fill_bytes(&mut bytes);
    bytes
}

/// Consecutive numbers are spread over the key space, which is the expensive case for an LSM tree.
fn key(number: usize) -> String {
    format!("big/{:016x}", (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15))
}

async fn fill(client: Client, numbers: std::ops::Range<usize>, value_bytes: usize) {
    for first in numbers.clone().step_by(PUTS_IN_A_TXN) {
        let batch = first..numbers.end.min(first + PUTS_IN_A_TXN);
        // After a failure the same keys are written again.
        until(LIMIT, "answer to a filler", || async {
            let puts = batch.clone().map(|number| Put::new(key(number), noise(value_bytes)));
            puts.fold(client.txn(), Txn::then).await.map(drop).map_err(|error| error.to_string())
        })
        .await;
    }
}

/// Yields `rate` times a second, and never for 0. A thread keeps the time, because tokio's timers count in whole
/// milliseconds.
fn ticks(rate: usize) -> impl Stream<Item = u32> {
    let (sender, mut receiver) = tokio::sync::mpsc::channel(1);
    if let Some(interval) = Duration::from_secs(1).checked_div(rate as u32) {
        let begun = Instant::now();
        std::thread::spawn(move || {
            for tick in (0..).take_while(|_| !sender.is_closed()) {
                std::thread::sleep((interval * tick).saturating_sub(begun.elapsed()));
                let _skipped_if_late = sender.try_send(tick);
            }
        });
    }
    stream::poll_fn(move |context| receiver.poll_recv(context)).chain(stream::pending())
}

/// Adds log entries until dropped. The writes have P0 and are evenly spaced, so that the leader combines few of them.
/// Clients that wait for their answers would all send at once, and share an entry.
async fn write_urgently(cluster: &ProcessCluster, member: usize) {
    let client = &cluster.client_of(member, LIMIT).with_priority(Priority::P0);
    let write = |tick| async move {
        client.put(format!("urgent/{}", tick % URGENT_KEYS), noise(VALUE_BYTES)).await.expect("an urgent write");
    };
    ticks(setting("HOLDFAST_BIG_URGENT_RATE", 0)).for_each_concurrent(URGENT_WRITES_MAX, write).await;
}

/// Waits until they are equal, so no client may write.
async fn equal_hashes(cluster: &ProcessCluster) -> Hash {
    until(LIMIT, "equal hash on all nodes", || async {
        let hashes = join_all((0..cluster.len()).map(|index| cluster.hash_kv_within(index, LIMIT))).await;
        let hashes = hashes.into_iter().collect::<Result<Vec<_>, _>>()?;
        if hashes.iter().all(|hash| *hash == hashes[0]) { Ok(hashes[0]) } else { Err(format!("{hashes:?}")) }
    })
    .await
}

fn seconds(since: Instant) -> String {
    format!("{:.1} s", since.elapsed().as_secs_f64())
}

fn mib(bytes: u64) -> u64 {
    bytes / (1024 * 1024)
}

/// For all copies, temporary duplicates during compactions and checkpoints, and other programs.
fn has_free_space(cluster: &ProcessCluster) -> bool {
    let needed = u64::try_from(megabytes()).expect("a small number") * 1024 * 1024 * (cluster.len() as u64 + 1);
    let df = std::process::Command::new("df").args(["--output=avail", "-B1"]).arg(cluster.folder()).output();
    let out = df.map(|ran| String::from_utf8_lossy(&ran.stdout).into_owned()).unwrap_or_default();
    let free: u64 = out.lines().last().and_then(|line| line.trim().parse().ok()).unwrap_or(0);
    if free < needed {
        skip(format!("{} MiB are free, {} are needed", mib(free), mib(needed)));
    }
    free >= needed
}

async fn filled(cluster: &ProcessCluster) {
    let value_bytes = setting("HOLDFAST_BIG_VALUE_BYTES", 4096);
    let each = megabytes() * 1024 * 1024 / value_bytes / PARTS / FILLERS;
    for part in 0..PARTS {
        let begun = Instant::now();
        let firsts = (0..FILLERS).map(|filler| (part * FILLERS + filler) * each);
        join_all(firsts.map(|first| fill(cluster.client(), first..first + each, value_bytes))).await;
        let rate = (each * FILLERS) as f64 / begun.elapsed().as_secs_f64();
        println!("{} values of {value_bytes} bytes; the last part at {rate:.0} a second", (part + 1) * FILLERS * each);
    }
    equal_hashes(cluster).await;
    let size = cluster.status(0).await.expect("a node answers").db_size;
    println!("the store holds {} MiB", size / (1024 * 1024));
}

/// Measures the time from SIGKILL to each kind of read.
async fn restarted(cluster: &mut ProcessCluster, index: usize) {
    cluster.kill9(index);
    let begun = Instant::now();
    cluster.spawn(index);
    let client = cluster.client_of(index, Duration::from_secs(1));
    until(LIMIT, "answer from the state", || async {
        client.get(key(0)).serializable().await.map(drop).map_err(|error| error.to_string())
    })
    .await;
    println!("restart after kill -9: reads its state after {}", seconds(begun));
    cluster.wait_serving_locally(index, LIMIT).await;
    println!("  is up to date after {}; it uses {} MiB of memory", seconds(begun), mib(cluster.resident_bytes(index)));
    // Not compared yet: while clients write, the members answer with different revisions.
    cluster.hash_kv_within(index, LIMIT).await.expect("the restarted member reads its state");
    println!("  with all of the store read once: {} MiB", mib(cluster.resident_bytes(index)));
}

#[tokio::test(flavor = "multi_thread")]
#[ignore = "takes minutes and gigabytes"]
async fn large_store_recovers_and_is_transferred() {
    let members = setting("HOLDFAST_BIG_MEMBERS", 3);
    assert!(members >= 2, "HOLDFAST_BIG_MEMBERS={members}: a transfer needs two members");
    let spec = ProcessClusterSpec::from_env(members).flag("--quota-backend-bytes", (4 * megabytes() as u64) << 20);
    let spec = match std::env::var("HOLDFAST_BIG_SNAPSHOT_RATE") {
        Ok(rate) => spec.flag("--max-snapshot-rate", rate),
        Err(_) => spec,
    };
    let mut cluster = ProcessCluster::start(&spec).await;
    if !has_free_space(&cluster) {
        return;
    }
    filled(&cluster).await;
    let load = Load::start(&cluster, PREFIX, setting("HOLDFAST_BIG_WRITERS", 2), VALUE_BYTES);
    load.wait_writes(BREATH).await;
    let follower = (cluster.wait_leader(None).await + 1) % members;
    restarted(&mut cluster, follower).await;

    let leader = cluster.wait_leader(None).await;
    let emptied = (leader + members - 1) % members;
    // In this order, because one of two members is no quorum.
    cluster.remove_member(emptied).await;
    cluster.kill9(emptied);
    cluster.wipe(emptied);
    cluster.add_member(emptied, JoinAs::Voter).await;
    let first_index = cluster.status(leader).await.expect("the leader answers").raft_index;
    let (begun, before) = (Instant::now(), load.acknowledged());
    load.reset_availability();
    cluster.spawn(emptied);
    tokio::select! {
        biased;
        () = cluster.wait_caught_up_within(emptied, LIMIT) => {}
        () = write_urgently(&cluster, leader) => {}
    }
    let (seen, written) = (load.availability(), load.acknowledged() - before);
    println!(
        "an emptied member has everything after {}; meanwhile {written} writes, none for {} ms at most; {} MiB memory",
        seconds(begun),
        seen.longest_gap.as_millis(),
        mib(cluster.resident_bytes(emptied))
    );
    let entries = cluster.status(leader).await.expect("the leader answers").raft_index - first_index;
    println!("  the log grew by {:.0} entries a second", entries as f64 / begun.elapsed().as_secs_f64());
    assert!(written > 0, "writes stood still while the member joined");
    // It joined from a checkpoint.
    cluster.wait_for_log(emptied, "snapshot offer received").await;
    let write_log = load.stop().await;
    let hash = equal_hashes(&cluster).await;
    let findings = write_log.check(&cluster.client(), PREFIX).await;
    println!("{findings}; all replicas equal: {hash:?}");
}

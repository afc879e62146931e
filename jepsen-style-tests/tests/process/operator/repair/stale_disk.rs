//! A member with an older copy of its data directory, as after restoring a virtual machine's disk, must fail to start
//! with a clear message; the others must report it, and writes continue.

use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_admin::JoinAs;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfastctl_bin, run, until,
};

const LIMIT: Duration = Duration::from_secs(20);
const EXIT_START_FAILED: i32 = 1;
const OLDER: &str = "stale data directory";

fn copy(from: &Path, to: &Path) {
    let args = ["-a", &from.display().to_string(), &to.display().to_string()].map(str::to_owned);
    let ran = run(Path::new("cp"), &args, "", LIMIT);
    assert_eq!(ran.code, Some(0), "{}", ran.combined_output());
}

/// The node must not run.
pub fn keep_copy(cluster: &ProcessCluster, index: NodeIndex) -> PathBuf {
    let kept = cluster.folder().join(format!("{}-copy", cluster.name(index)));
    copy(cluster.data_dir(index), &kept);
    kept
}

pub fn restore_copy(cluster: &ProcessCluster, index: NodeIndex, kept: &Path) {
    std::fs::remove_dir_all(cluster.data_dir(index)).expect("the data directory can be removed");
    copy(kept, cluster.data_dir(index));
}

async fn write(cluster: &ProcessCluster, numbers: std::ops::Range<usize>) {
    let client = cluster.client();
    for number in numbers {
        let key = format!("key/{number}");
        // A leader election may be in progress.
        until(WAIT_TIMEOUT, "write", || async {
            client.put(key.clone(), "x").await.map(drop).map_err(|error| error.to_string())
        })
        .await;
    }
}

async fn expect_start_rejected(cluster: &mut ProcessCluster, index: NodeIndex) {
    cluster.spawn(index);
    let status = cluster.wait_exit(index).await;
    assert_eq!(status.code(), Some(EXIT_START_FAILED), "{}", cluster.logs(index));
    assert!(cluster.log_text(index).contains(OLDER), "{}", cluster.logs(index));
    assert!(cluster.log_text(index).contains("replace the member"), "{}", cluster.logs(index));
}

/// The follower is stopped, and its data replaced by a copy from 100 writes ago.
async fn with_old_follower() -> (ProcessCluster, NodeIndex, PathBuf) {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    write(&cluster, 0..20).await;
    let follower = (cluster.wait_leader(None).await + 1) % 3;
    cluster.terminate(follower).await;
    let kept = keep_copy(&cluster, follower);
    cluster.restart(follower).await;
    write(&cluster, 20..120).await;
    cluster.wait_caught_up(follower).await;
    cluster.kill9(follower);
    restore_copy(&cluster, follower, &kept);
    (cluster, follower, kept)
}

#[tokio::test(flavor = "multi_thread")]
async fn older_copy_of_follower_disk_is_rejected() {
    let (mut cluster, follower, _) = with_old_follower().await;
    expect_start_rejected(&mut cluster, follower).await;
    write(&cluster, 120..140).await;

    let leader = cluster.wait_leader(None).await;
    let args = ["--endpoints", &cluster.endpoint(leader), "topology"].map(str::to_owned);
    let shown = run(&holdfastctl_bin(), &args, "", LIMIT);
    assert!(shown.combined_output().contains("stale(disk)"), "{}", shown.combined_output());
    assert!(shown.combined_output().contains(OLDER), "{}", shown.combined_output());
    let args = ["--endpoints", &cluster.endpoint(leader), "status"].map(str::to_owned);
    let advice = run(&holdfastctl_bin(), &args, "", LIMIT).combined_output();
    assert!(advice.contains("replace the member") && !advice.contains("systemctl start"), "{advice}");

    // As the message advises.
    cluster.remove_member(follower).await;
    cluster.wipe(follower);
    cluster.add_member(follower, JoinAs::Voter).await;
    cluster.restart(follower).await;
    cluster.wait_equal_hashes().await;
}

/// The leader that received the acknowledgements has restarted since, so the others must have them too.
#[tokio::test(flavor = "multi_thread")]
async fn older_copy_is_rejected_after_leader_change() {
    let (mut cluster, follower, _) = with_old_follower().await;
    let leader = cluster.wait_leader(None).await;
    cluster.kill9(leader);
    cluster.restart(leader).await;
    write(&cluster, 120..140).await;
    expect_start_rejected(&mut cluster, follower).await;
    write(&cluster, 140..160).await;
}

/// A leader acknowledges its own entries.
#[tokio::test(flavor = "multi_thread")]
async fn older_copy_of_leader_disk_is_rejected() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    write(&cluster, 0..20).await;
    let leader = cluster.wait_leader(None).await;
    cluster.terminate(leader).await;
    let kept = keep_copy(&cluster, leader);
    cluster.restart(leader).await;
    cluster.move_leader(leader).await;
    write(&cluster, 20..120).await;
    assert_eq!(cluster.leader().await, Some(leader));
    cluster.kill9(leader);
    restore_copy(&cluster, leader, &kept);
    cluster.wait_leader(Some(leader)).await;
    expect_start_rejected(&mut cluster, leader).await;
    write(&cluster, 120..140).await;
}

/// The others detect it from their own disks.
#[tokio::test(flavor = "multi_thread")]
async fn older_copy_is_rejected_after_full_outage() {
    let (mut cluster, follower, kept) = with_old_follower().await;
    let others: Vec<NodeIndex> = (0..3).filter(|index| *index != follower).collect();
    // Written every few seconds if there are changes.
    let read = |index: NodeIndex| std::fs::read(cluster.data_dir(index).join("ACKNOWLEDGED")).unwrap_or_default();
    let before: Vec<Vec<u8>> = others.iter().map(|index| read(*index)).collect();
    write(&cluster, 120..121).await;
    until(WAIT_TIMEOUT, "file of what members acknowledged", || async {
        let is_written = others.iter().zip(&before).all(|(index, before)| read(*index) != *before);
        if is_written { Ok(()) } else { Err("it is as it was".to_owned()) }
    })
    .await;
    others.iter().for_each(|index| cluster.kill9(*index));
    restore_copy(&cluster, follower, &kept);

    (0..3).for_each(|index| cluster.spawn(index));
    cluster.wait_exit(follower).await;
    assert!(cluster.log_text(follower).contains(OLDER), "{}", cluster.logs(follower));
    let client = cluster.client();
    until(WAIT_TIMEOUT, "write by the two others", || async {
        client.put("after", "x").await.map(drop).map_err(|error| error.to_string())
    })
    .await;
    assert_eq!(client.get("key/").prefix().await.expect("a read").count, 121);
}

/// With current data, members must not wait for each other forever.
#[tokio::test(flavor = "multi_thread")]
async fn members_start_again_after_an_outage_of_all() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    write(&cluster, 0..20).await;
    (0..3).for_each(|index| cluster.kill9(index));
    // One of them stays down.
    (0..2).for_each(|index| cluster.spawn(index));
    write(&cluster, 20..40).await;
    (0..2).for_each(|index| cluster.kill9(index));
    // A single member serves its own state, and waits for the others.
    cluster.spawn(1);
    let alone = cluster.client_of(1, LIMIT);
    until(WAIT_TIMEOUT, "serializable read from the one that is left", || async {
        alone.get("key/0").serializable().await.map_err(|error| error.to_string())
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn removed_member_does_not_start() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    write(&cluster, 0..20).await;
    let removed = (cluster.wait_leader(None).await + 1) % 3;
    cluster.kill9(removed);
    cluster.remove_member(removed).await;
    cluster.spawn(removed);
    let status = cluster.wait_exit(removed).await;
    assert_eq!(status.code(), Some(EXIT_START_FAILED), "{}", cluster.logs(removed));
    let logged = cluster.log_text(removed);
    assert!(logged.contains("member removed from cluster") && logged.contains("member add"), "{logged}");
    assert!(!logged.contains("ready to serve client requests"), "{logged}");
}

/// It is not ready, and detects its removal when the others are back.
#[tokio::test(flavor = "multi_thread")]
async fn removed_member_that_starts_alone_stops_later() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    write(&cluster, 0..20).await;
    let leader = cluster.wait_leader(None).await;
    let (removed, other) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.kill9(removed);
    cluster.remove_member(removed).await;
    cluster.kill9(leader);
    cluster.kill9(other);
    cluster.spawn(removed);
    cluster.wait_for_log(removed, "connection limits").await;
    [leader, other].into_iter().for_each(|index| cluster.spawn(index));
    cluster.wait_exit(removed).await;
    let logged = cluster.log_text(removed);
    assert!(logged.contains("member removed from cluster"), "{logged}");
    assert!(!logged.contains("ready to serve client requests"), "{logged}");
}

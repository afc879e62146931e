//! Two of three members lose their disks and restart with the flags that bootstrapped the cluster; the third has the
//! data. They bootstrap only with a confirmation, and only if they do not reach it. The third does not serve beside the
//! new cluster.

use std::time::Duration;

use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};

const LIMIT: Duration = Duration::from_secs(20);
const EXIT_START_FAILED: i32 = 1;
const HALTED: i32 = 70;
const SURVIVOR: usize = 2;
const READY: &str = "ready to serve client requests";

async fn put(cluster: &ProcessCluster, key: &'static str) {
    let client = cluster.client();
    until(WAIT_TIMEOUT, "write", || async { client.put(key, "x").await.map_err(|error| error.to_string()) }).await;
}

async fn with_data() -> ProcessCluster {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    put(&cluster, "old").await;
    cluster.wait_equal_hashes().await;
    cluster
}

fn lose_disks(cluster: &mut ProcessCluster) {
    for index in 0..SURVIVOR {
        cluster.kill9(index);
        cluster.wipe(index);
    }
}

async fn found_anew(cluster: &mut ProcessCluster) {
    for index in 0..SURVIVOR {
        cluster.add_flag(index, "--confirm-new-cluster=always");
        cluster.spawn(index);
    }
    for index in 0..SURVIVOR {
        cluster.wait_for_log(index, READY).await;
    }
}

async fn expect_no_new_cluster(cluster: &mut ProcessCluster) {
    for index in 0..SURVIVOR {
        let status = cluster.wait_exit(index).await;
        assert_eq!(status.code(), Some(EXIT_START_FAILED), "{}", cluster.logs(index));
        assert!(cluster.log_text(index).contains("has already been bootstrapped"), "{}", cluster.log_text(index));
    }
    let survivor = cluster.client_of(SURVIVOR, LIMIT);
    until(WAIT_TIMEOUT, "serializable read from the member with the data", || async {
        let read = survivor.get("old").serializable().await.map_err(|error| error.to_string())?;
        if read.count == 1 { Ok(()) } else { Err("the key is not there".to_owned()) }
    })
    .await;
}

/// The survivor starts after the new cluster.
#[tokio::test(flavor = "multi_thread")]
async fn member_with_old_data_rejects_a_cluster_bootstrapped_again() {
    let mut cluster = with_data().await;
    cluster.kill9(SURVIVOR);
    lose_disks(&mut cluster);
    found_anew(&mut cluster).await;
    cluster.spawn(SURVIVOR);
    let status = cluster.wait_exit(SURVIVOR).await;
    // Its own queries or the new leader's heartbeat: either may be first.
    assert!([Some(EXIT_START_FAILED), Some(HALTED)].contains(&status.code()), "{}", cluster.logs(SURVIVOR));
    let log = cluster.log_text(SURVIVOR);
    assert!(log.contains("cluster bootstrapped twice"), "{log}");
    put(&cluster, "new").await;

    // As the error message recommends.
    cluster.wipe(SURVIVOR);
    cluster.spawn(SURVIVOR);
    cluster.wait_caught_up(SURVIVOR).await;
    cluster.wait_equal_hashes().await;
    assert_eq!(cluster.client().get("old").await.expect("a read").count, 0);
}

/// All start at once, as after a power failure.
#[tokio::test(flavor = "multi_thread")]
async fn emptied_members_found_nothing_beside_one_that_starts_with_data() {
    let mut cluster = with_data().await;
    cluster.terminate(SURVIVOR).await;
    lose_disks(&mut cluster);
    (0..=SURVIVOR).for_each(|index| cluster.spawn(index));
    expect_no_new_cluster(&mut cluster).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn emptied_members_found_nothing_beside_one_that_runs() {
    let mut cluster = with_data().await;
    lose_disks(&mut cluster);
    (0..SURVIVOR).for_each(|index| cluster.spawn(index));
    expect_no_new_cluster(&mut cluster).await;
}

/// The survivor is paused while the others bootstrap the new cluster.
#[tokio::test(flavor = "multi_thread")]
async fn member_with_old_data_stops_when_it_reaches_a_cluster_bootstrapped_again() {
    let mut cluster = with_data().await;
    cluster.pause(SURVIVOR);
    lose_disks(&mut cluster);
    found_anew(&mut cluster).await;
    cluster.resume(SURVIVOR);
    let status = cluster.wait_exit(SURVIVOR).await;
    assert_eq!(status.code(), Some(HALTED), "{}", cluster.logs(SURVIVOR));
    assert!(cluster.log_text(SURVIVOR).contains("cluster bootstrapped twice"), "{}", cluster.log_text(SURVIVOR));
    put(&cluster, "new").await;
    assert_eq!(cluster.client().get("old").await.expect("a read").count, 0);
}

//! Bootstrapping a cluster, late initial members, and initial members whose disk was lost.

use std::time::{Duration, Instant};

use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};

/// For an initial member that is waiting.
const STOP_LIMIT: Duration = Duration::from_secs(5);

async fn put(cluster: &ProcessCluster, key: &'static str) {
    let client = cluster.client();
    until(WAIT_TIMEOUT, "write", || async { client.put(key, "x").await.map_err(|error| error.to_string()) }).await;
}

/// Two initial members of three bootstrap the cluster. The third starts late and is admitted.
#[tokio::test(flavor = "multi_thread")]
async fn two_of_three_found_the_cluster_and_the_third_may_be_late() {
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(3));
    cluster.spawn(0);
    cluster.wait_for_log(0, "waiting for bootstrap quorum").await;
    let begun = Instant::now();
    cluster.terminate(0).await;
    assert!(begun.elapsed() < STOP_LIMIT, "a waiting initial member stopped too slowly");

    cluster.spawn(0);
    cluster.spawn(1);
    put(&cluster, "by two").await;
    cluster.spawn(2);
    cluster.wait_caught_up(2).await;
    put(&cluster, "by three").await;
    cluster.wait_equal_hashes().await;
    // The late member votes like the others.
    cluster.kill9(0);
    put(&cluster, "without the first").await;
    cluster.restart(0).await;
    cluster.wait_equal_hashes().await;
}

/// Does not bootstrap a cluster alone, and is rejected as soon as it reaches another member.
#[tokio::test(flavor = "multi_thread")]
async fn initial_member_with_lost_disk_does_not_bootstrap_and_is_rejected() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    put(&cluster, "precious").await;
    cluster.wait_equal_hashes().await;
    (0..3).for_each(|index| cluster.kill9(index));
    cluster.wipe(2);
    cluster.spawn(2);
    cluster.wait_for_log(2, "waiting for bootstrap quorum").await;
    assert!(cluster.is_running(2), "it waits");
    cluster.spawn(0);
    let status = cluster.wait_exit(2).await;
    assert!(!status.success());
    assert!(cluster.log_text(2).contains("has already been bootstrapped"), "{}", cluster.log_text(2));
    cluster.spawn(1);
    put(&cluster, "after").await;
    assert_eq!(cluster.client().get("precious").await.expect("a read").count, 1);
}

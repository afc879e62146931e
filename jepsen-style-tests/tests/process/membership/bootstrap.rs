//! Bootstrapping a cluster while an initial member is late.

use std::time::{Duration, Instant};

use holdfast_admin::prelude::*;
use holdfast_base::types::FeatureLevel;
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};

/// For an initial member that is waiting.
const STOP_LIMIT: Duration = Duration::from_secs(5);

async fn put(cluster: &ProcessCluster, key: &'static str) {
    let client = cluster.client();
    until(WAIT_TIMEOUT, "write", || async { client.put(key, "x").await.map_err(|error| error.to_string()) }).await;
}

/// Two initial members of three bootstrap the cluster, if the operator confirms it. The third starts late and is
/// admitted.
#[tokio::test(flavor = "multi_thread")]
async fn two_of_three_found_the_cluster_and_the_third_may_be_late() {
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(3));
    cluster.spawn(0);
    cluster.wait_for_log(0, "waiting for bootstrap quorum").await;
    let begun = Instant::now();
    cluster.terminate(0).await;
    assert!(begun.elapsed() < STOP_LIMIT, "a waiting initial member stopped too slowly");

    (0..2).for_each(|index| cluster.spawn(index));
    for index in 0..2 {
        cluster.wait_for_log(index, r#""ready":2,"needed":3"#).await;
    }
    for index in 0..2 {
        let log = cluster.log_text(index);
        let code: String = log[log.find("quorum-").expect("a code")..].chars().take("quorum-".len() + 8).collect();
        cluster.kill9(index);
        cluster.add_flag(index, &format!("--confirm-new-cluster={code}"));
        cluster.spawn(index);
    }
    put(&cluster, "by two").await;
    let level = cluster.client().topology().await.expect("a topology").feature_level;
    assert_eq!(level, FeatureLevel::SUPPORTED.0, "the first write has all features");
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

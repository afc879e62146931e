//! Needs `holdfast` in `PATH`, as `make test` arranges.

use std::net::TcpStream;

use holdfast_testing::Cluster;

#[tokio::test]
async fn leader_is_killed_frozen_and_restarted_and_nothing_outlives_the_cluster() {
    let mut cluster = Cluster::start().await;
    let client = cluster.client();
    client.put("key", "kept").await.unwrap();

    let killed = cluster.kill_leader().await;
    assert_ne!(cluster.leader().await, killed);
    cluster.restart(killed).await;
    let frozen = cluster.freeze_leader().await;
    assert_ne!(cluster.leader().await, frozen);
    cluster.resume(frozen);

    (0..3).for_each(|member| cluster.kill(member));
    for member in 0..3 {
        cluster.restart(member).await;
    }
    cluster.leader().await;
    assert_eq!(client.get("key").entry().await.unwrap().unwrap().value, "kept");

    cluster.freeze(0);
    let endpoints = cluster.endpoints();
    drop(cluster);
    assert!(endpoints.iter().all(|endpoint| TcpStream::connect(endpoint.trim_start_matches("http://")).is_err()));
}

#[tokio::test]
#[should_panic(expected = "cluster not started")]
async fn invalid_argument_fails_the_start() {
    Cluster::start_with(&["--members", "0"]).await;
}

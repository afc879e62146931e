//! The limit for the rate at which a leader sends its snapshot.

use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, http_get, metric_value, until,
};
use rand::Rng as _;

/// Kills the follower, and writes until it needs a snapshot.
async fn leave_behind(cluster: &mut ProcessCluster, follower: usize) {
    cluster.kill9(follower);
    let leader = cluster.wait_leader(Some(follower)).await;
    let client = cluster.client_of(leader, WAIT_TIMEOUT);
    let missed = cluster.status(leader).await.expect("a status").raft_index + 1;
    until(WAIT_TIMEOUT, "a purge", || async {
        client.put("key", "x").await.map_err(|error| error.to_string())?;
        let purged = metric_value(&http_get(&cluster.endpoint(leader), "/metrics").1, "holdfast_raft_purged_index");
        if purged > Some(missed as f64) { Ok(()) } else { Err(format!("{purged:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limit_is_suspended_when_the_quorum_needs_the_receiver() {
    let spec = ProcessClusterSpec::holdfast(3).flag("--snapshot-count", 50).flag("--snapshot-catchup-entries", 10);
    let mut cluster = ProcessCluster::start(&spec.flag("--max-snapshot-rate", "1MiB")).await;
    let mut value = vec![0; 1 << 20];
    rand::rng().fill_bytes(&mut value);
    for key in 0..16 {
        cluster.client().put(key.to_string(), value.clone()).await.expect("a write");
    }
    let receiver = (cluster.wait_leader(None).await + 1) % 3;
    leave_behind(&mut cluster, receiver).await;
    cluster.spawn(receiver);
    // On a busy machine, the leader may have changed.
    let leader = until(WAIT_TIMEOUT, "a transfer", || async {
        let sender = (0..3).find(|node| cluster.log_text(*node).contains("snapshot transfer started"));
        sender.ok_or_else(|| "no member has logged one".to_owned())
    })
    .await;
    cluster.kill9(3 - leader - receiver);
    cluster.wait_for_log(leader, "writes wait for a quorum").await;
    let client = cluster.client_of(leader, WAIT_TIMEOUT);
    until(WAIT_TIMEOUT, "a write", || async { client.put("key", "y").await.map_err(|error| error.to_string()) }).await;
}

//! Leases when the leader, which alone has their deadlines, is killed.

use std::time::{Duration, Instant};

use holdfast_client::AttachedKeys;
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};

const TTL_S: i64 = 6;

fn ttl() -> Duration {
    Duration::from_secs(TTL_S.unsigned_abs())
}

async fn is_there(client: &holdfast_client::Client, key: &str) -> bool {
    until(WAIT_TIMEOUT, "answer to a read", || async {
        client.get(key).await.map(|answer| answer.count == 1).map_err(|error| error.to_string())
    })
    .await
}

/// Without renewals it expires.
pub async fn renewed_lease_survives(rounds: usize) {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(3)).await;
    let client = cluster.client();
    let lease = client.lease_grant(TTL_S).await.expect("a lease is granted").id;
    client.put("session", "alive").lease(lease).await.expect("a key is attached");
    let mut keeper = client.lease_keep_alive(lease).await.expect("a lease is renewed");
    for round in 0..rounds {
        let leader = cluster.wait_leader(None).await;
        cluster.kill9(leader);
        for _ in 0..2 {
            let renewed =
                tokio::time::timeout(WAIT_TIMEOUT, keeper.renewed()).await.expect("no renewal for a long time");
            renewed.unwrap_or_else(|error| panic!("round {round}: the lease was lost: {error}"));
        }
        assert!(is_there(&client, "session").await, "round {round}: the key of a renewed lease is gone");
        cluster.restart(leader).await;
    }
    let dropped = Instant::now();
    drop(keeper);
    until(WAIT_TIMEOUT, "end of a lease that is not renewed", || async {
        if is_there(&client, "session").await { Err("its key is there".to_owned()) } else { Ok(()) }
    })
    .await;
    cluster.wait_equal_hashes().await;
    println!("lease renewed over {rounds} leaders; gone {} ms after its last keeper", dropped.elapsed().as_millis());
}

/// The lease is too short for checkpoints, so the new leader does not have the remaining TTL.
pub async fn lease_does_not_expire_early(rounds: usize) {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(3)).await;
    let client = cluster.client();
    let mut lived = Vec::new();
    for round in 0..rounds {
        let key = format!("brief/{round}");
        let leader = cluster.wait_leader(None).await;
        // Before the request is sent, as the lease cannot begin earlier.
        let begun = Instant::now();
        let lease = client.lease_grant(TTL_S).await.expect("a lease is granted").id;
        client.put(key.as_str(), "").lease(lease).await.expect("a key is attached");
        cluster.kill9(leader);
        until(WAIT_TIMEOUT, "end of the lease", || async {
            if is_there(&client, &key).await { Err("its key is there".to_owned()) } else { Ok(()) }
        })
        .await;
        let life = begun.elapsed();
        assert!(life >= ttl(), "round {round}: a lease of {:?} ended after {life:?}", ttl());
        lived.push(life.as_millis());
        cluster.restart(leader).await;
    }
    cluster.wait_equal_hashes().await;
    println!("lease of {} ms, leader killed: lived {lived:?} ms", ttl().as_millis());
}

/// An idle lease runs out while leaders change, and a renewal takes back the checkpoint of another.
#[tokio::test(flavor = "multi_thread")]
async fn remaining_time_of_a_lease_survives_changes_of_leader() {
    const LONG_TTL_S: i64 = 60;
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let (client, begun) = (cluster.client().with_timeout(WAIT_TIMEOUT), Instant::now());
    let grant = async || client.lease_grant(LONG_TTL_S).await.expect("a lease is granted").id;
    let (idle, renewed) = (grant().await, grant().await);
    let remaining_s =
        async |id| client.lease_time_to_live(id, AttachedKeys::Skip).await.expect("the leader answers").ttl;
    for _ in 0..2 {
        tokio::time::sleep(Duration::from_millis(2800)).await;
        cluster.move_leader((cluster.wait_leader(None).await + 1) % 3).await;
    }
    let (leader, renewed_at) = (cluster.wait_leader(None).await, Instant::now());
    client.lease_keep_alive_once(renewed).await.expect("a renewal");
    cluster.kill9(leader);
    cluster.wait_leader(Some(leader)).await;
    for (id, since) in [(idle, begun), (renewed, renewed_at)] {
        let left_s = remaining_s(id).await;
        // Whole seconds are rounded down.
        assert!(left_s + 1 >= LONG_TTL_S - since.elapsed().as_secs() as i64, "the lease will end early: {left_s} s");
        assert!(id == renewed || left_s <= LONG_TTL_S - 3, "the lease was restarted: {left_s} s");
    }
}

/// Each of these renewals waits for the log, because its lease has a checkpoint.
#[tokio::test(flavor = "multi_thread")]
async fn leases_that_are_renewed_one_by_one_do_not_expire() {
    const LONG_TTL_S: i64 = 20;
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let client = cluster.client();
    let leases = futures::future::try_join_all((0..300).map(|_| client.lease_grant(LONG_TTL_S))).await.expect("leases");
    tokio::time::sleep(Duration::from_secs(2)).await;
    for lease in leases {
        assert_eq!(client.lease_keep_alive_once(lease.id).await.expect("the lease is alive").ttl, LONG_TTL_S);
    }
}

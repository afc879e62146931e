//! The rate limit, large responses of the watch, and the loss of members on both sides.

use std::time::Instant;

use holdfast_client::Put;
use holdfast_jepsen::testbed::process::{Load, ProcessCluster, ProcessClusterSpec};

use super::fixture::{Migration, has_etcd, history, keys, put};

const MIB: usize = 1 << 20;

async fn fill(migration: &Migration, mebibytes: usize) {
    let (etcd, value) = (migration.at_source("root"), "x".repeat(MIB / 4));
    for number in 0..4 * mebibytes {
        put(&etcd, &format!("bulk/{number}"), &value).await;
    }
}

async fn restart_leader(cluster: &mut ProcessCluster) {
    let leader = cluster.wait_leader(None).await;
    cluster.kill9(leader);
    cluster.wait_leader(Some(leader)).await;
    cluster.restart(leader).await;
}

fn restart_all(cluster: &mut ProcessCluster) {
    (0..cluster.len()).for_each(|node| cluster.kill9(node));
    (0..cluster.len()).for_each(|node| cluster.spawn(node));
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_keeps_to_its_rate_limit() {
    if !has_etcd() {
        return;
    }
    let migration = Migration::from_etcd().await;
    fill(&migration, 6).await;
    let begun = Instant::now();
    migration.start("--rate 1MiB");
    assert!(begun.elapsed().as_secs() >= 5, "{:?}", begun.elapsed());
    migration.expect_equal_keys().await;
}

/// The larger backlog needs fragments. With them, etcd would take minutes for the deletion.
#[tokio::test(flavor = "multi_thread")]
async fn backlog_and_deletion_of_many_keys_are_followed_without_another_copy() {
    const KEYS_PER_TXN: usize = 5_000;
    if !has_etcd() {
        return;
    }
    let mut migration = Migration::new(&ProcessClusterSpec::etcd(1).flag("--max-txn-ops", KEYS_PER_TXN), 1).await;
    let (etcd, holdfast) = (migration.at_source("root"), migration.at_target("root"));
    for first in (0..100_000).step_by(KEYS_PER_TXN) {
        let puts = (first..first + KEYS_PER_TXN).map(|number| Put::new(format!("short/{number:06}"), ""));
        puts.fold(etcd.txn(), |txn, put| txn.then(put)).await.unwrap();
    }
    migration.start("");
    let followed = migration.wait_status("comparison", |status| status["comparison"].is_object()).await;

    for mebibytes in [5, 34] {
        migration.target.kill9(0);
        for _ in 0..mebibytes {
            put(&etcd, "large", &"x".repeat(MIB)).await;
        }
        let last = put(&etcd, "last", "value").await;
        migration.target.spawn(0);
        assert_eq!(keys(&holdfast, "last").await[0].mod_revision, last);
    }
    etcd.delete("short/").prefix().await.unwrap();
    migration.expect_equal_keys().await;
    assert_eq!(migration.wait_phase("following").await["comparison"], followed["comparison"], "it has copied again");
}

#[tokio::test(flavor = "multi_thread")]
async fn migration_survives_kills_on_both_sides_while_it_copies_and_follows() {
    if !has_etcd() {
        return;
    }
    let mut migration = Migration::new(&ProcessClusterSpec::etcd(3), 3).await;
    fill(&migration, 8).await;
    let at_etcd = Load::start(&migration.source, "etcd/", 1, 16);
    // At this rate, the copy outlasts the kills.
    migration.start("--rate 32KiB --no-wait");
    let is_downloading = |status: &serde_json::Value| status["progress"]["copy"]["done_bytes"].as_u64() > Some(0);
    migration.wait_status("download", is_downloading).await;
    restart_leader(&mut migration.target).await;
    migration.wait_status("download", is_downloading).await;
    restart_all(&mut migration.source);
    at_etcd.wait_writes(10).await;
    migration.wait_phase("copying").await;
    migration.start("--rate 0");

    let forwarded = Load::start(&migration.target, "forwarded/", 1, 16);
    forwarded.wait_writes(10).await;
    restart_leader(&mut migration.target).await;
    forwarded.wait_writes(10).await;
    restart_leader(&mut migration.source).await;
    forwarded.wait_writes(10).await;
    restart_all(&mut migration.target);
    forwarded.wait_writes(10).await;
    restart_all(&mut migration.source);
    forwarded.wait_writes(10).await;
    let at_etcd = at_etcd.stop().await;
    migration.wait_healthy().await;
    let (etcd, holdfast) = (migration.at_source("root"), migration.at_target("root"));
    let forwarded = forwarded.stop().await;
    let last = put(&etcd, "forwarded", "last").await;
    migration.cut_over();

    at_etcd.check(&holdfast, "etcd/").await;
    forwarded.check(&holdfast, "forwarded/").await;
    let (found, expected) = (history(&holdfast, "", 2, last).await, history(&etcd, "", 2, last).await);
    assert!(found.iter().zip(&expected).all(|(found, expected)| found == expected), "the histories differ");
    migration.target.wait_equal_hashes().await;
}

//! One prefix moves out of another Holdfast.

use futures::StreamExt as _;
use holdfast_client::{Compare, Get, Put};
use holdfast_jepsen::testbed::process::{Load, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT};
use tokio::time::timeout;

use super::fixture::{Migration, events_until, expect_error, history, keys, put};
use crate::archive::fixture::{ctl, expect};

const SWITCHED_OFF: &str = "switched off";

/// Each kind of read of this key is rejected, with the URL of the cluster that has it.
async fn expect_reads_elsewhere(cluster: &ProcessCluster, key: &'static str, other: &ProcessCluster) {
    let (client, url) = (cluster.client(), other.endpoint(0));
    expect_error(client.get(key).await, &url);
    expect_error(client.get(key).serializable().await, &url);
    expect_error(client.get("").prefix().await, &url);
    expect_error(client.txn().then(Get::new(key)).await, &url);
    expect_error(client.watch(key).await.map(drop), &url);
    expect(&ctl(cluster, &format!("history {key}")), 1, &[&url]);
}

#[tokio::test(flavor = "multi_thread")]
async fn prefix_moves_out_of_a_cluster_that_goes_on() {
    let migration = Migration::new(&ProcessClusterSpec::holdfast(1), 1).await;
    let (old, new) = (migration.at_source("root"), migration.at_target("root"));
    let (lease, shared) = (old.lease_grant(600).await.unwrap().id, old.lease_grant(600).await.unwrap().id);
    let first = old.put("jobs/leased", "value").lease(lease).await.unwrap().header.unwrap().revision;
    for key in ["jobs/shared", "jobs0", "jobs"] {
        old.put(key, "value").lease(shared).await.unwrap();
    }
    let staying = Load::start(&migration.source, "other/", 1, 16);
    migration.start("--prefix jobs/");
    assert_eq!(keys(&new, "jobs/").await, keys(&old, "jobs/").await);
    expect_error(new.put("other", "wrong").await, &migration.source.endpoint(0));
    expect_reads_elsewhere(&migration.target, "jobs0", &migration.source).await;
    expect_error(new.get("jobs").await, "outside the prefix");
    expect(&migration.ctl("endpoint health"), 0, &[]);
    let mut left_behind = old.watch("jobs/leased").await.unwrap();

    let mut watch = new.watch("jobs/").prefix().start_revision(first).await.unwrap();
    let moving = Load::start_with_clients(vec![new.clone()], new.clone(), "jobs/load/", 16);
    expect(&migration.ctl("migrate cutover --yes"), 1, &["lease"]);
    let detached = put(&new, "jobs/shared", "without a lease").await;
    let before = history(&old, "jobs/", first, detached).await;
    moving.wait_writes(10).await;
    migration.cut_over();
    moving.wait_writes(10).await;
    staying.wait_writes(10).await;
    let (moved, stayed) =
        (moving.stop().await.check(&new, "jobs/load/").await, staying.stop().await.check(&old, "other/").await);
    assert_eq!((moved.failed, moved.unknown, stayed.failed, stayed.unknown), (0, 0, 0, 0));
    let last = put(&new, "jobs/last", "value").await;
    let seen = events_until(&mut watch, last).await;
    assert_eq!(seen, history(&new, "jobs/", first, last).await);
    assert!(seen.starts_with(&before));

    expect_error(old.put("jobs/late", "value").await, SWITCHED_OFF);
    expect_reads_elsewhere(&migration.source, "jobs/leased", &migration.target).await;
    expect_error(timeout(WAIT_TIMEOUT, left_behind.next()).await.unwrap().unwrap(), &migration.target.endpoint(0));
    let by_old_value = old.txn().when(Compare::value("jobs/leased").equal("value")).then(Put::new("other", "wrong"));
    expect_error(by_old_value.await, &migration.target.endpoint(0));
    expect_error(old.delete("j").range("k").await, SWITCHED_OFF);
    expect_error(old.lease_revoke(lease).await, SWITCHED_OFF);
    new.lease_revoke(lease).await.unwrap();
    assert_eq!(keys(&new, "jobs/leased").await, []);
    put(&new, "other", "any key is allowed now").await;

    expect(&migration.ctl("migrate finish"), 0, &[]);
    for words in ["switch on prefix-writes", "del", "switch off prefix-writes --reason moved"] {
        expect(&ctl(&migration.source, &format!("{words} --prefix jobs/")), 0, &[]);
    }
    assert_eq!(keys(&old, "jobs").await.len(), 2, "only the neighbours of the prefix are left");
    expect_error(old.put("jobs/late", "value").await, SWITCHED_OFF);
    assert_eq!(keys(&new, "jobs/last").await.len(), 1);
}

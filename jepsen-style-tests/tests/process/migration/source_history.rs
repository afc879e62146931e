//! A source whose history no longer continues that of the new cluster.

use std::time::Duration;

use holdfast_admin::prelude::*;

use super::fixture::{Migration, etcdutl, expect_error, has_etcd, keys, put};
use crate::archive::fixture::{expect, run_words};

/// For requests that cannot succeed.
const SHORT_TIMEOUT: Duration = Duration::from_secs(2);

#[tokio::test(flavor = "multi_thread")]
async fn source_that_has_compacted_needed_events_is_copied_again() {
    if !has_etcd() {
        return;
    }
    let mut migration = Migration::from_etcd().await;
    let (etcd, holdfast) = (migration.at_source("root"), migration.at_target("root"));
    for key in ["kept", "changed", "deleted", "created-again"] {
        put(&etcd, key, "first").await;
    }
    migration.start("");
    migration.target.kill9(0);
    etcd.delete("created-again").await.unwrap();
    etcd.delete("deleted").await.unwrap();
    put(&etcd, "created-again", "second").await;
    let compacted = put(&etcd, "changed", "second").await;
    put(&etcd, "changed", "third").await;
    etcd.compact(compacted).physical().await.unwrap();

    migration.target.spawn(0);
    migration.expect_equal_keys().await;
    assert_eq!(holdfast.get("changed").revision(compacted).await.unwrap().kvs[0].value, "second");
    expect_error(holdfast.get("deleted").revision(compacted - 1).await, "compacted");
    migration.cut_over();
}

/// The restored etcd has the same cluster ID, and its revision is past that of Holdfast when they meet again.
#[tokio::test(flavor = "multi_thread")]
async fn source_that_was_restored_fails_the_migration() {
    let (true, Some(etcdutl)) = (has_etcd(), etcdutl()) else { return };
    let mut migration = Migration::from_etcd().await;
    let (etcd, holdfast) = (migration.at_source("root"), migration.at_target("root"));
    put(&etcd, "key", "saved").await;
    let (file, mut snapshot) = (migration.source.folder().join("old.db"), Vec::new());
    etcd.snapshot(&migration.source.endpoint(0), &mut snapshot).await.unwrap();
    std::fs::write(&file, snapshot).unwrap();
    migration.start("");
    put(&holdfast, "key", "lost by the restore").await;
    migration.expect_equal_keys().await;

    migration.target.kill9(0);
    migration.source.kill9(0);
    migration.source.wipe(0);
    let names = ["--name=", "--data-dir=", "--initial-cluster=", "--initial-cluster-token=", "--initial-advertise-"];
    let mut flags = migration.source.args(0);
    flags.retain(|flag| names.iter().any(|name| flag.starts_with(name)));
    expect(&run_words(&etcdutl, &format!("snapshot restore {} {}", file.display(), flags.join(" "))), 0, &[]);
    migration.source.restart(0).await;
    for key in ["key", "other"] {
        put(&migration.at_source("root"), key, "after the restore").await;
    }
    migration.target.spawn(0);

    assert!(holdfast.get("key").await.is_err(), "a linearizable read was served from the old history");
    assert!(migration.wait_phase("failed").await["reason"].is_string());
    expect_error(holdfast.get("key").serializable().await, "failed");
    expect(&migration.ctl("migrate cutover --yes"), 1, &["FAILED"]);
    expect(&migration.ctl(&format!("migrate start {}", migration.source_flags())), 1, &["failed"]);
    assert!(migration.ctl("status").out().contains("docs/runbooks/migration.md"));
    put(&migration.at_source("root"), "key", "etcd is not fenced").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn other_cluster_at_the_address_is_neither_read_nor_written() {
    if !has_etcd() {
        return;
    }
    let mut migration = Migration::from_etcd().await;
    let holdfast = migration.at_target("root");
    let first = put(&migration.at_source("root"), "key", "first").await;
    migration.start("");

    let own_dir = migration.source.data_dir(0).to_owned();
    migration.source.kill9(0);
    migration.source.set_data_dir(0, own_dir.with_file_name("other"));
    migration.source.add_flag(0, "--initial-cluster-token=other");
    migration.source.restart(0).await;
    let other = migration.at_source("root");
    for _ in 0..3 {
        put(&other, "foreign", "value").await;
    }
    assert!(holdfast.with_timeout(SHORT_TIMEOUT).put("key", "wrong").await.is_err());
    assert!(holdfast.with_timeout(SHORT_TIMEOUT).get("key").await.is_err());
    migration.wait_problem("cluster").await;
    assert_ne!(migration.ctl("migrate cutover --yes").code, Some(0));
    assert_eq!(keys(&other, "key").await, []);
    assert_eq!(other.alarms().await.unwrap().alarms, []);

    migration.source.kill9(0);
    migration.source.set_data_dir(0, own_dir);
    migration.source.restart(0).await;
    migration.wait_healthy().await;
    assert_eq!(put(&holdfast, "key", "second").await, first + 1);
    migration.expect_equal_keys().await;
}

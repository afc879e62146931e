//! One prefix moves out of another Holdfast.

use holdfast_jepsen::testbed::process::{Load, ProcessClusterSpec};

use super::fixture::{Migration, events_until, expect_error, history, keys, put};
use crate::archive::fixture::{ctl, expect};

const SWITCHED_OFF: &str = "switched off";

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
    assert_eq!(keys(&new, "").await, keys(&old, "jobs/").await);
    expect_error(new.put("other", "wrong").await, "prefix");

    let mut watch = new.watch("jobs/").prefix().start_revision(first).await.unwrap();
    let moving = Load::start_with_clients(vec![new.clone()], new.clone(), "jobs/load/", 16);
    expect(&migration.ctl("migrate cutover --yes"), 1, &["lease"]);
    let detached = put(&new, "jobs/shared", "without a lease").await;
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
    assert!(seen.starts_with(&history(&old, "jobs/", first, detached).await));

    expect_error(old.put("jobs/late", "value").await, SWITCHED_OFF);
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

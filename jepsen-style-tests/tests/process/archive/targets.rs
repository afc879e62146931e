//! A restore gives the state at its target, or reports how it may differ.

use std::time::Duration;

use holdfast_admin::prelude::*;
use holdfast_client::proto::text::exact_utc_text;
use holdfast_client::proto::v1::inject_fault_request::Fault;
use holdfast_jepsen::testbed::process::{CommandOutput, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};

use super::fixture::{Store, archived, ctl, expect, next_second, started};

/// Into a new directory.
fn restore(store: &Store, to: &str) -> CommandOutput {
    store.restore(&format!("--to {to} --data-dir {}/{:x}", store.folder.path().display(), rand::random::<u64>()))
}

async fn put(cluster: &ProcessCluster, value: &str) -> i64 {
    cluster.client().put("app/key", value).await.expect("a write").header.unwrap().revision
}

/// For three seconds.
async fn slow_clock(cluster: &ProcessCluster, node: usize) {
    let (client, endpoint) = (cluster.client(), cluster.endpoint(node));
    client.inject_fault(&endpoint, Fault::Clock, Duration::from_secs(60)).await.expect("a fault");
}

/// Keeps the clock slow until `status` has the text.
async fn expect_problem(cluster: &ProcessCluster, node: usize, text: &str) {
    until(WAIT_TIMEOUT, text, || async {
        slow_clock(cluster, node).await;
        let status = ctl(cluster, "status").out();
        if status.contains(text) { Ok(()) } else { Err(status) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn slow_clock_of_the_leader_is_named_and_restores_no_later_write() {
    let store = Store::new();
    let cluster = started(&store.spec(3).flag("--allow-gameday", true)).await;
    let leader = cluster.wait_leader(None).await;
    let (before, time) = (put(&cluster, "before").await, next_second().await);
    slow_clock(&cluster, leader).await;
    put(&cluster, "after").await;
    let problem = format!("clock differs: member {} is 60 s behind", cluster.name(leader));
    expect_problem(&cluster, leader, &problem).await;

    archived(&cluster).await;
    expect(&restore(&store, &time), 0, &[&format!("Restored revision {before},")]);
    expect(&ctl(&cluster, &format!("restore --prefix app/ --to {time}")), 0, &["1 key restored"]);
}

/// A single member has no other clock.
#[tokio::test(flavor = "multi_thread")]
async fn restore_warns_of_a_clock_that_went_back() {
    let store = Store::new();
    let cluster = started(&store.spec(1).flag("--allow-gameday", true)).await;
    put(&cluster, "before").await;
    let time = next_second().await;
    slow_clock(&cluster, 0).await;
    put(&cluster, "after").await;
    expect_problem(&cluster, 0, "clock went back").await;
    archived(&cluster).await;
    expect(&restore(&store, &time), 0, &["warning: the leader's clock went back"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn idle_cluster_is_restored_to_a_time_after_its_last_write() {
    let store = Store::new();
    let cluster = started(&store.spec(1)).await;
    let (revision, time) = (put(&cluster, "last").await, next_second().await);
    archived(&cluster).await;
    until(WAIT_TIMEOUT, "restore without a warning", || async {
        let restored = restore(&store, &time);
        expect(&restored, 0, &[&format!("Restored revision {revision},")]);
        tokio::time::sleep(Duration::from_millis(500)).await;
        if restored.err().contains("warning") { Err(restored.err()) } else { Ok(()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn times_are_exact_and_those_of_the_listing_restore_its_revisions() {
    let store = Store::new();
    let cluster = started(&store.spec(1)).await;
    next_second().await;
    let revision = put(&cluster, "wanted").await;
    tokio::time::sleep(Duration::from_millis(5)).await;
    let between = exact_utc_text(holdfast_base::rt::wall_unix_ms());
    put(&cluster, "later").await;
    archived(&cluster).await;
    expect(&restore(&store, &between), 0, &[&format!("Restored revision {revision},")]);
    expect(&ctl(&cluster, &format!("restore --prefix app/ --to {between} --dry-run")), 0, &["then: wanted"]);

    let listing = ctl(&cluster, "backup list").out();
    let range: Vec<_> = listing.lines().last().unwrap().split([' ', ')']).collect();
    let ["Restorable", "from", first, _, first_revision, _, "to", last, _, last_revision, _] = range[..] else {
        panic!("{listing}")
    };
    for (time, revision) in [(first, first_revision), (last, last_revision)] {
        let restored = restore(&store, time);
        expect(&restored, 0, &[&format!("Restored revision {revision},")]);
        assert_eq!(restored.err(), "");
        let in_cluster = ctl(&cluster, &format!("restore --prefix app/ --to {time} --dry-run"));
        expect(&in_cluster, 0, &[&format!("Revision {revision} ({time})")]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_to_a_revision_has_no_later_user() {
    let store = Store::new();
    let old = started(&store.spec(1)).await;
    expect(&ctl(&old, "user add before:secret"), 0, &[]);
    let revision = put(&old, "good").await;
    expect(&ctl(&old, "user add intruder:secret"), 0, &[]);
    // This base has the same revision.
    expect(&ctl(&old, "backup now"), 0, &[]);
    put(&old, "bad").await;
    archived(&old).await;

    let mut new = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(1));
    let flags = format!("--members {}={} --data-dir {}", new.name(0), new.peer_url(0), new.folder().display());
    expect(&store.restore(&format!("--to revision {revision} {flags}")), 1, &["intruder", "--users"]);
    expect(&store.restore(&format!("--to revision {revision} --users restored {flags}")), 0, &[]);
    new.spawn(0);
    new.wait_formed().await;
    assert_eq!(ctl(&new, "user list").out(), "before\n");
}

//! A restore gives the state at its target, or reports how it may differ.

use std::time::Duration;

use holdfast_client::proto::v1::inject_fault_request::Fault;
use holdfast_jepsen::testbed::process::{CommandOutput, ProcessCluster, WAIT_TIMEOUT, expect_status, until};

use crate::fixture::{Store, archived, ctl, expect, next_second, started};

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

pub async fn slow_leader() {
    let store = Store::new();
    let cluster = started(&store.spec(3).flag("--allow-gameday", true)).await;
    let leader = cluster.wait_leader(None).await;
    let (before, time) = (put(&cluster, "before").await, next_second().await);
    slow_clock(&cluster, leader).await;
    put(&cluster, "after").await;
    let problem = format!("clock differs: member {} is 60 s behind", cluster.name(leader));
    expect_status(&[format!("--endpoints={}", cluster.endpoint(leader))], 10, &[&problem]).await;

    archived(&cluster).await;
    expect(&restore(&store, &time), 0, &[&format!("Restored revision {before},")]);
    expect(&ctl(&cluster, &format!("restore --prefix app/ --to {time}")), 0, &["1 key restored"]);
}

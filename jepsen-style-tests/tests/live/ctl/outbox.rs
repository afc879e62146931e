//! `holdfastctl outbox` on the directory of an application that has dead letters.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use holdfast_client::outbox::{DeadLetter, Outbox, OutboxOptions, OutboxStats};
use holdfast_client::{Client, Put};
use holdfast_jepsen::testbed::process::{command, holdfastctl_bin};

use crate::cluster::start_holdfast;

const TIMEOUT: Duration = Duration::from_secs(60);

async fn open(dir: &Path, client: &Client) -> Outbox {
    Outbox::open(dir, client, OutboxOptions::default()).await.expect("opens")
}

/// How often the key was written since its creation.
async fn version(client: &Client, key: &str) -> i64 {
    client.get(key).await.expect("read").kvs.first().map_or(0, |kv| kv.version)
}

fn assert_prints(ctl: &mut Command, expected: &str) {
    let output = ctl.output().expect("runs");
    assert!(output.status.success() && String::from_utf8_lossy(&output.stdout).contains(expected), "{output:?}");
}

#[tokio::test]
async fn dead_letter_holds_up_its_keys_until_retried_or_dropped() {
    let Some(cluster) = start_holdfast(1).await else { return };
    let (dir, client) = (tempfile::tempdir().expect("a folder"), cluster.client());
    let outbox = open(dir.path(), &client).await;
    let retried = outbox.enqueue(Put::new("a", "").lease(7)).await.expect("enqueued");
    let dropped = outbox.enqueue(Put::new("b", "").lease(8)).await.expect("enqueued");
    for key in ["a", "b", "c"] {
        outbox.enqueue(Put::new(key, "later")).await.expect("enqueued");
    }
    let stats = outbox.flush(TIMEOUT).await;
    assert_eq!((stats.pending, stats.dead_letters), (2, 2));
    assert!(matches!(outbox.list()[0].dead_letter, Some(DeadLetter::Rejected { .. })));
    assert_eq!((version(&client, "a").await, version(&client, "c").await), (0, 1));

    let ctl = |words: &str| {
        let mut ctl = command(&holdfastctl_bin());
        ctl.args(["outbox", "--dir"]).arg(dir.path()).args(words.split(' '));
        ctl
    };
    assert_prints(&mut ctl("list"), "put, a, rejected: etcdserver: requested lease not found\n");
    let in_use = ctl(&format!("drop {dropped}")).output().expect("runs");
    assert!(String::from_utf8_lossy(&in_use.stderr).contains("outbox in use"), "{in_use:?}");
    outbox.close().await;
    assert_prints(&mut ctl(&format!("drop {dropped}")), "2 pending, 1 dead letter");

    let outbox = open(dir.path(), &client).await;
    client.lease_grant_with_id(7, 600).await.expect("granted");
    outbox.retry(retried).await.expect("pending again");
    assert_eq!(outbox.flush(TIMEOUT).await, OutboxStats::default());
    assert_eq!((version(&client, "a").await, version(&client, "b").await), (2, 1));
}

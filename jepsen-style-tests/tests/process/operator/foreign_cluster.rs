//! Nodes configured with members of another cluster: neither cluster may accept data from the other.

use std::time::Duration;

use holdfast_admin::JoinAs;
use holdfast_admin::prelude::*;
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfast_bin, run, until};

use super::invalid_start::expect_words;

/// A joining node tries ten times before it gives up.
const LIMIT: Duration = Duration::from_secs(30);
const KEYS: usize = 30;

async fn cluster_with_keys(nodes: usize, prefix: &str) -> ProcessCluster {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(nodes)).await;
    put(&cluster, prefix, 0..KEYS).await;
    cluster
}

async fn put(cluster: &ProcessCluster, prefix: &str, numbers: std::ops::Range<usize>) {
    let client = cluster.client();
    for number in numbers {
        client.put(format!("{prefix}/{number:03}"), format!("{number}")).await.expect("a write is acknowledged");
    }
}

/// Has all of its own keys, none of the other cluster's, and accepts writes.
async fn expect_unharmed(cluster: &mut ProcessCluster, prefix: &str, keys: usize) {
    put(cluster, prefix, keys..keys + 1).await;
    let all = cluster.client().get("").prefix().await.expect("a read");
    assert_eq!(all.count, i64::try_from(keys + 1).expect("a small number"));
    assert!(all.kvs.iter().all(|kv| kv.key.starts_with(prefix.as_bytes())), "keys of another cluster");
}

/// Command line of a new node with the members of `cluster` as its initial cluster.
fn foreign_node_args(cluster: &mut ProcessCluster, state: &str, token: &str) -> Vec<String> {
    let peers: Vec<String> =
        (0..cluster.len()).map(|node| format!("{}={}", cluster.name(node), cluster.peer_url(node))).collect();
    let new = cluster.add_machine("d");
    let all = format!("{},{}={}", peers.join(","), cluster.name(new), cluster.peer_url(new));
    let replaced = ["--initial-cluster=", "--initial-cluster-token=", "--initial-cluster-state="];
    let mut args = cluster.args(new);
    args.retain(|arg| !replaced.iter().any(|flag| arg.starts_with(flag)));
    args.extend(
        [all, token.to_owned(), state.to_owned()].iter().zip(replaced).map(|(value, flag)| flag.to_owned() + value),
    );
    args
}

#[tokio::test(flavor = "multi_thread")]
async fn nodes_of_another_cluster_are_rejected_without_effect() {
    let mut cluster = cluster_with_keys(3, "ours").await;
    new_nodes_are_rejected(&mut cluster).await;
    wiped_member_with_other_token_is_rejected(&mut cluster).await;
}

/// Nodes that would bootstrap a new cluster with existing members, or join without having been added.
async fn new_nodes_are_rejected(cluster: &mut ProcessCluster) {
    let before = cluster.wait_equal_hashes().await;
    let same_cluster_other_list = foreign_node_args(cluster, "new", "process-world");
    let other_token = foreign_node_args(cluster, "new", "another-token");
    let not_added = foreign_node_args(cluster, "existing", "process-world");
    for args in [same_cluster_other_list, other_token] {
        let ran = run(&holdfast_bin(), &args, "", LIMIT);
        expect_words(&ran, &["cluster ID mismatch", &cluster.peer_url(0), "--initial-cluster-token", "member add"]);
    }
    let ran = run(&holdfast_bin(), &not_added, "", LIMIT);
    expect_words(&ran, &["not a cluster member", "member add"]);
    cluster.forget_machines(3);
    assert_eq!(cluster.wait_equal_hashes().await, before, "a foreign node changed data");
    expect_unharmed(cluster, "ours", KEYS).await;
}

/// Must be rejected too, as it could vote twice.
async fn wiped_member_with_other_token_is_rejected(cluster: &mut ProcessCluster) {
    let keys = cluster.client().get("ours/").prefix().await.expect("a read").kvs;
    cluster.kill9(2);
    cluster.wipe(2);
    let mut args = cluster.args(2);
    args.push("--initial-cluster-token=another-token".to_owned());
    args.retain(|arg| arg != "--initial-cluster-token=process-world");
    let ran = run(&holdfast_bin(), &args, "", LIMIT);
    expect_words(&ran, &["cluster ID mismatch", "--initial-cluster-token"]);
    assert_eq!(cluster.client().get("ours/").prefix().await.expect("a read").kvs, keys);
}

/// Another cluster adds one of our members as its learner: the member must reject its entries.
#[tokio::test(flavor = "multi_thread")]
async fn adding_a_foreign_member_harms_neither_cluster() {
    let mut ours = cluster_with_keys(1, "ours").await;
    let mut theirs = cluster_with_keys(1, "theirs").await;
    let leader = ours.wait_leader(None).await;
    let before = (ours.wait_equal_hashes().await, ours.status(leader).await.expect("a leader answers").raft_term);
    let client = theirs.client();
    until(WAIT_TIMEOUT, "addition of a member", || async {
        client.member_add([ours.peer_url(leader)], JoinAs::Learner).await.map_err(|error| error.to_string())
    })
    .await;
    theirs.wait_for_log(0, "cluster ID mismatch").await;
    put(&theirs, "theirs", KEYS..KEYS * 2).await;
    let after = (ours.wait_equal_hashes().await, ours.status(leader).await.expect("a leader answers").raft_term);
    assert_eq!(after, before, "a foreign node changed data");
    expect_unharmed(&mut ours, "ours", KEYS).await;
    expect_unharmed(&mut theirs, "theirs", KEYS * 2).await;
}

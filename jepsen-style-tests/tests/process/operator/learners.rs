//! Automatic promotion of learners.

use std::time::Duration;

use holdfast_client::JoinAs;
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};

/// Longer than an automatic promotion takes.
const LONG_ENOUGH: Duration = Duration::from_secs(6);

async fn is_learner(cluster: &ProcessCluster, id: u64) -> bool {
    let members = cluster.members().await;
    members.iter().find(|member| member.id == id).expect("the learner is a member").is_learner
}

#[tokio::test(flavor = "multi_thread")]
async fn synced_learner_is_promoted_if_enabled() {
    let mut cluster =
        ProcessCluster::start(&ProcessClusterSpec::holdfast(1).flag("--auto-promote-learners", true)).await;
    cluster.client().put("a", "1").await.expect("a write");
    let joiner = cluster.add_machine("b");
    let id = cluster.add_member(joiner, JoinAs::Learner).await;
    assert!(is_learner(&cluster, id).await, "one that has not started yet is not in sync");
    tokio::time::sleep(LONG_ENOUGH).await;
    assert!(is_learner(&cluster, id).await, "one that has not started yet is never in sync");
    cluster.spawn(joiner);
    until(WAIT_TIMEOUT, "promotion", || async {
        if is_learner(&cluster, id).await { Err("it is a learner still".to_owned()) } else { Ok(()) }
    })
    .await;
    cluster.client().put("a", "2").await.expect("both voters take part");
}

#[tokio::test(flavor = "multi_thread")]
async fn learner_is_not_promoted_by_default() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    cluster.client().put("a", "1").await.expect("a write");
    let joiner = cluster.add_machine("b");
    let id = cluster.add_member(joiner, JoinAs::Learner).await;
    cluster.spawn(joiner);
    cluster.wait_for_log(joiner, "ready to serve client requests").await;
    tokio::time::sleep(LONG_ENOUGH).await;
    assert!(is_learner(&cluster, id).await, "its promotion was not requested");
}

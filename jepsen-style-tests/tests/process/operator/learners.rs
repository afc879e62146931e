//! `--auto-promote-learners`. The simulator has the cases in which a learner must not be promoted.

use holdfast_admin::JoinAs;
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};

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
    cluster.spawn(joiner);
    until(WAIT_TIMEOUT, "promotion", || async {
        if is_learner(&cluster, id).await { Err("it is a learner still".to_owned()) } else { Ok(()) }
    })
    .await;
    cluster.client().put("a", "2").await.expect("both voters take part");
}

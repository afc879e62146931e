//! A new member, from its first start until it has the data.

use std::time::Duration;

use holdfast_client::JoinAs;
use holdfast_jepsen::testbed::process::{End, JoinMode, NodeIndex, ProcessCluster, ProcessClusterSpec, Rule};
use holdfast_jepsen::testbed::process::{WAIT_TIMEOUT, until};

const LAGGING: NodeIndex = 0;
const LEADER: NodeIndex = 2;
const NEW: NodeIndex = 3;

/// Three members that all list an unstarted fourth one, and its ID.
async fn with_unstarted_member() -> (ProcessCluster, u64) {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3).proxied_peers(1)).await;
    cluster.move_leader(LEADER).await;
    assert_eq!(cluster.add_machine("a"), NEW);
    let id = add(&cluster).await;
    cluster.wait_caught_up(LAGGING).await;
    let all: Vec<_> = (0..=NEW).map(|index| format!("{}={}", cluster.name(index), cluster.peer_url(index))).collect();
    cluster.set_role(NEW, JoinMode::Joiner, &all.join(","));
    (cluster, id)
}

async fn add(cluster: &ProcessCluster) -> u64 {
    let client = cluster.client_of(LEADER, WAIT_TIMEOUT);
    let adding = || async {
        client.member_add([cluster.peer_url(NEW)], JoinAs::Learner).await.map_err(|error| error.to_string())
    };
    until(WAIT_TIMEOUT, "added member", adding).await.member.expect("the answer names the member").id
}

fn cut_off_from_majority(cluster: &ProcessCluster, index: NodeIndex, rule: Rule) {
    for other in [1, LEADER] {
        cluster.links().set_both(End::Node(index), End::Node(other), rule);
    }
}

async fn remove_without_lagging_member(cluster: &ProcessCluster, id: u64) {
    cut_off_from_majority(cluster, LAGGING, Rule::held());
    cluster.client_of(LEADER, WAIT_TIMEOUT).member_remove(id).await.expect("a removal");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_member_ignores_the_list_of_a_lagging_member() {
    let (mut cluster, removed) = with_unstarted_member().await;
    remove_without_lagging_member(&cluster, removed).await;
    let id = add(&cluster).await;
    cluster.spawn(NEW);
    cluster.wait_for_log(NEW, "ready to serve client requests").await;
    assert_eq!(cluster.member_id(NEW).await, id);
}

#[tokio::test(flavor = "multi_thread")]
async fn member_without_entries_detects_its_removal() {
    let (mut cluster, removed) = with_unstarted_member().await;
    remove_without_lagging_member(&cluster, removed).await;
    cut_off_from_majority(&cluster, NEW, Rule::rejected());
    cluster.spawn(NEW);
    cluster.wait_for_log(NEW, "waiting for leader").await;
    cluster.links().clear();
    cluster.wait_for_log(NEW, "member removed from cluster").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn new_member_serves_no_reads_from_its_empty_state() {
    check_rejects_until_caught_up(with_unstarted_member().await.0, NEW).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn late_initial_member_serves_no_reads_from_its_empty_state() {
    let spec = ProcessClusterSpec::holdfast(3).proxied_peers(1).flag("--confirm-new-cluster", "always");
    let mut cluster = ProcessCluster::prepare(&spec);
    (0..2).for_each(|index| cluster.spawn(index));
    cluster.wait_for_log(0, "ready to serve client requests").await;
    check_rejects_until_caught_up(cluster, 2).await;
}

async fn check_rejects_until_caught_up(mut cluster: ProcessCluster, late: NodeIndex) {
    cluster.client_of(0, WAIT_TIMEOUT).put("key", "x").await.expect("a write");
    cluster.links().close_ports(late);
    cluster.spawn(late);
    cluster.wait_for_log(late, "waiting for leader").await;
    let client = cluster.client_of(late, Duration::from_secs(1));
    let read = || async { client.get("key").serializable().await.map_err(|error| error.to_string()) };
    until(WAIT_TIMEOUT, "rejections by the new member", || async {
        let topology = client.topology().await.expect_err("its list of members is outdated").to_string();
        let errors = [read().await.expect_err("it has no data"), topology];
        if errors.iter().all(|error| error.contains("this member is joining")) {
            Ok(())
        } else {
            Err(errors.join("; "))
        }
    })
    .await;
    until(WAIT_TIMEOUT, "diagnosis of the new member", || async {
        let problems = format!("{:?}", client.diagnose().await);
        if problems.contains("it runs, and is catching up") { Ok(()) } else { Err(problems) }
    })
    .await;
    cluster.links().open_ports(late);
    cluster.wait_caught_up(late).await;
    assert_eq!(until(WAIT_TIMEOUT, "a read", read).await.count, 1);
}

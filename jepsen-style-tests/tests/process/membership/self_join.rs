//! Members with `--join`, through `holdfastctl`. `archive/runbooks.rs` restores into them.

use holdfast_jepsen::testbed::process::{
    Load, NodeIndex, ProcessCluster, ProcessClusterSpec, expect_status, holdfastctl_bin,
};

use crate::archive::fixture::{ctl, expect, run_words};

fn initialized() -> ProcessCluster {
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(3));
    (0..3).for_each(|node| cluster.spawn_empty(node));
    expect(&ctl(&cluster, "init --timeout=60s"), 0, &["created"]);
    expect(&ctl(&cluster, "put precious data"), 0, &[]);
    cluster
}

async fn wait_ready(cluster: &ProcessCluster, node: NodeIndex) {
    cluster.wait_for_log(node, "ready to serve").await;
    expect(&ctl(cluster, "wait --ready --timeout=60s"), 0, &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn members_join_replace_themselves_and_leave_under_writes() {
    let mut cluster = initialized();
    expect(&ctl(&cluster, "init"), 0, &["exists already"]);
    let load = Load::start(&cluster, "w", 3, 16);
    let (lost, old_id) = (0, cluster.member_id(0).await);
    cluster.spawn_empty(lost);
    wait_ready(&cluster, lost).await;
    assert!(cluster.member_id(lost).await != old_id && cluster.members().await.len() == 3);

    let added = cluster.add_machine("a");
    cluster.spawn_empty(added);
    wait_ready(&cluster, added).await;
    expect(&ctl(&cluster, "move-leader n4"), 0, &[]);
    for _ in 0..2 {
        expect(&ctl(&cluster, "member decommission n4"), 0, &["n4 decommissioned"]);
    }
    cluster.wait_for_log(added, "n4 was decommissioned").await;
    cluster.spawn_empty(added);
    cluster.wait_for_log(added, "n4 was decommissioned").await;
    assert_eq!(cluster.members().await.len(), 3);

    expect(&ctl(&cluster, &format!("member add n4 --peer-urls={}", cluster.peer_url(added))), 0, &[]);
    wait_ready(&cluster, added).await;
    load.wait_writes(50).await;
    load.stop().await;
    cluster.wait_equal_hashes().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn emptied_majority_waits_and_init_creates_nothing() {
    let mut cluster = initialized();
    let cluster_id = cluster.client().member_list().await.unwrap().header.unwrap().cluster_id;
    (0..3).for_each(|node| cluster.kill9(node));
    (0..2).for_each(|node| cluster.spawn_empty(node));
    cluster.wait_for_log(0, "waiting to join").await;
    expect(&ctl(&cluster, "init --timeout=2s"), 1, &["must answer and be empty", &cluster.peer_url(2)]);
    expect(&ctl(&cluster, "--user=root:secret status"), 2, &["it is empty"]);

    cluster.spawn(2);
    cluster.wait_for_log(0, "has no leader").await;
    // As in a pod, where `holdfastctl` knows only the member beside it.
    let of_emptied = [format!("--endpoints={}", cluster.endpoint(0))];
    expect_status(&of_emptied, 11, &["1 of 3 up", "NO QUORUM", "it waits to join"]).await;
    expect(&run_words(&holdfastctl_bin(), &format!("{} topology", of_emptied[0])), 11, &["NO QUORUM"]);
    expect(&ctl(&cluster, "init"), 0, &["exists already"]);
    expect(&ctl(&cluster, "init --cluster-id=1"), 1, &["cluster ID mismatch"]);
    let survivor = cluster.client_of(2, std::time::Duration::from_secs(10));
    assert_eq!(survivor.get("precious").serializable().await.unwrap().kvs[0].value, "data");

    (0..3).for_each(|node| cluster.kill9(node));
    (0..3).for_each(|node| cluster.spawn_empty(node));
    cluster.wait_for_log(2, "waiting to join").await;
    expect(&ctl(&cluster, &format!("init --timeout=1s --cluster-id={cluster_id:x}")), 1, &["not found"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn new_machine_needs_the_right_cluster_and_a_free_name() {
    let mut cluster = initialized();
    wrong_cluster_and_name_in_use_are_rejected(&mut cluster).await;
    new_machine_takes_the_name_of_a_lost_one(&mut cluster).await;
}

async fn wrong_cluster_and_name_in_use_are_rejected(cluster: &mut ProcessCluster) {
    for (flag, error) in [("--initial-cluster-token=other", "wrong cluster"), ("--name=n2", "name in use")] {
        let stranger = cluster.add_machine("a");
        cluster.add_flag(stranger, flag);
        cluster.spawn_empty(stranger);
        assert_eq!(cluster.wait_exit(stranger).await.code(), Some(2));
        assert!(cluster.log_text(stranger).contains(error), "{}", cluster.log_text(stranger));
    }
    cluster.forget_machines(3);
    assert_eq!(cluster.members().await.len(), 3);
}

async fn new_machine_takes_the_name_of_a_lost_one(cluster: &mut ProcessCluster) {
    cluster.kill9(2);
    let successor = cluster.add_machine("c");
    cluster.add_flag(successor, "--name=n3");
    cluster.spawn_empty(successor);
    wait_ready(cluster, successor).await;
    let members = cluster.members().await;
    assert!(members.len() == 3 && members.iter().any(|it| it.peer_ur_ls == [cluster.peer_url(successor)]));
}

/// The first member lists only itself, so it cannot find the others after the loss of its disk.
#[tokio::test(flavor = "multi_thread")]
async fn init_creates_no_cluster_beside_one_that_has_grown() {
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(1));
    cluster.spawn_empty(0);
    expect(&ctl(&cluster, "init --timeout=60s"), 0, &["created"]);
    for zone in ["b", "c"] {
        let added = cluster.add_machine(zone);
        cluster.spawn_empty(added);
        wait_ready(&cluster, added).await;
    }
    expect(&ctl(&cluster, "move-leader n2"), 0, &[]);
    cluster.spawn_empty(0);
    let init = run_words(&holdfastctl_bin(), &format!("--endpoints={} init --timeout=10s", cluster.endpoint(0)));
    expect(&init, 1, &["n1 is called by a cluster that exists"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn roles_are_kept_by_init_and_by_a_join() {
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(4));
    cluster.add_flag(0, "--role=witness");
    cluster.add_flag(1, "--role=read-replica");
    (0..4).for_each(|node| cluster.spawn_empty(node));
    expect(&ctl(&cluster, "init --timeout=60s"), 0, &["created"]);
    for node in [0, 1] {
        cluster.spawn_empty(node);
        wait_ready(&cluster, node).await;
    }
    expect(&ctl(&cluster, "topology"), 0, &["3 of 3 voters up", "witness", "read-replica"]);
}

/// The first with `--join` in place of its flags, the second with unchanged flags after `member add`.
#[tokio::test(flavor = "multi_thread")]
async fn members_of_a_cluster_with_etcds_flags_are_replaced() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    expect(&ctl(&cluster, "put precious data"), 0, &[]);
    let flags = cluster.args(1).join(" ");
    cluster.spawn_empty(0);
    wait_ready(&cluster, 0).await;

    expect(&ctl(&cluster, "member remove n2"), 0, &[]);
    cluster.kill9(1);
    cluster.wipe(1);
    expect(&ctl(&cluster, &format!("member add n2 --peer-urls={}", cluster.peer_url(1))), 0, &[]);
    assert!(cluster.args(1).join(" ") == flags && flags.contains("--initial-cluster-state=new"));
    cluster.spawn(1);
    wait_ready(&cluster, 1).await;
    cluster.kill9(1);
    cluster.restart(1).await;
    cluster.wait_equal_hashes().await;
}

//! Witnesses and standbys with real files. The simulator has their faults.

use holdfast_admin::JoinAs;
use holdfast_admin::prelude::*;
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, expect_status};

use super::observe::status::endpoints;
use super::repair::corruption::{expect_values, wait_logs_purged, write_values};
use super::{ctl, expect_in_order};

#[tokio::test(flavor = "multi_thread")]
async fn witness_joins_without_keys_and_brings_a_data_member_up_to_date() {
    let mut cluster = ProcessCluster::start(
        &ProcessClusterSpec::holdfast(2).flag("--snapshot-count", 20).flag("--snapshot-catchup-entries", 5),
    )
    .await;
    for number in 0..100 {
        cluster.client().put(format!("secret/{number}"), "").await.expect("a write");
    }
    wait_logs_purged(&cluster).await;
    let witness = cluster.add_machine("c");
    cluster.add_member(witness, JoinAs::Voter).await;
    cluster.add_flag(witness, "--role=witness");
    cluster.spawn(witness);
    cluster.wait_for_log(witness, "snapshot install").await;
    expect_status(&endpoints(&cluster, &[witness]), 0, &["3 of 3 up", "Roles:     witness n3"]).await;
    let read = cluster.client_of(witness, std::time::Duration::from_secs(1)).get("secret/1").serializable().await;
    expect_in_order(&read.expect_err("it has no keys").to_string(), &["witness"]);
    ctl(&cluster, &["scrub", "--now"], 0).await;
    expect_in_order(&ctl(&cluster, &["endpoint", "health", "--cluster"], 0).await, &["witness n3 is skipped"]);

    cluster.kill9(1);
    write_values(&cluster).await;
    cluster.kill9(0);
    cluster.spawn(1);
    expect_status(&endpoints(&cluster, &[1]), 10, &["Writes:    yes", "leader n2"]).await;
    expect_values(&cluster, 1).await;

    cluster.terminate(witness).await;
    for (node, role, error) in [(witness, "data", "data directory of a witness"), (0, "witness", "with data")] {
        cluster.add_flag(node, &format!("--role={role}"));
        cluster.spawn(node);
        assert!(!cluster.wait_exit(node).await.success());
        cluster.wait_for_log(node, error).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn standby_replaces_a_dead_voter() {
    let spec = ProcessClusterSpec::holdfast(3).flag("--standby-delay", "5s").flag("--preferred-leader-zones", "b");
    let mut cluster = ProcessCluster::start(&spec).await;
    let standby = cluster.add_machine("c");
    cluster.add_member(standby, JoinAs::Learner).await;
    cluster.add_flag(standby, "--role=standby");
    cluster.spawn(standby);
    let first = endpoints(&cluster, &[0]);
    expect_status(&first, 0, &["leader n2", "leader preferred in zone b; standby n4"]).await;
    for command in [&["gameday", "member"][..], &["upgrade", "run", "--restart-command=: {member}"]] {
        expect_in_order(&ctl(&cluster, command, 11).await, &["a standby might replace a voter"]);
    }
    cluster.kill9(2);
    expect_status(&first, 10, &["member unreachable: n3", "standby n4"]).await;
    expect_status(&first, 0, &["3 of 3 up", "or of any one zone"]).await;
    expect_in_order(&ctl(&cluster, &["events", "--kind=membership"], 0).await, &["standby replaced voter", "n3"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn last_voter_with_data_is_not_removed() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let witness = cluster.add_machine("c");
    cluster.add_member(witness, JoinAs::Voter).await;
    cluster.add_flag(witness, "--role=witness");
    cluster.spawn(witness);
    expect_status(&endpoints(&cluster, &[0]), 10, &["2 of 2 up", "witness n2"]).await;
    let (client, id) = (cluster.client_of(0, std::time::Duration::from_secs(10)), cluster.member_id(0).await);
    let error = client.member_remove(id).await.expect_err("the keys would be lost");
    expect_in_order(&error.to_string(), &["last voter with data"]);
}

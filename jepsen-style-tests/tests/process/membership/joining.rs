//! A new member, from its first start until it has the data.

use std::time::Duration;

use holdfast_admin::JoinAs;
use holdfast_admin::prelude::*;
use holdfast_jepsen::testbed::process::{NodeIndex, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};

#[tokio::test(flavor = "multi_thread")]
async fn new_member_serves_no_reads_from_its_empty_state() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1).proxied_peers(1)).await;
    let new = cluster.add_machine("b");
    cluster.add_member(new, JoinAs::Learner).await;
    check_rejects_until_caught_up(cluster, new).await;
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

//! `holdfastctl events` and `incident`.

use std::time::Duration;

use holdfast_admin::prelude::*;
use holdfast_jepsen::testbed::process::{Load, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};

use crate::operator::{ctl, expect_in_order};

/// Waits until the member's own journal has the event of `author`.
async fn wait_event(cluster: &ProcessCluster, node: usize, author: usize, message: &str) {
    until(WAIT_TIMEOUT, message, || async {
        let journal = cluster.client_of(node, WAIT_TIMEOUT).events(0..u64::MAX).await.map_err(|it| it.to_string())?;
        let is_there = journal.events.iter().any(|it| it.message == message && it.member == cluster.name(author));
        if is_there { Ok(()) } else { Err(format!("{:?}", journal.events)) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn last_member_has_the_events_of_all_after_a_restart() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    ctl(&cluster, &["switch", "off", "large-ranges", "--reason", "ticket 17"], 0).await;
    cluster.terminate(1).await;
    cluster.add_flag(1, "--quota-backend-bytes=123456789");
    cluster.restart(1).await;
    wait_event(&cluster, 0, 1, "setting changed").await;

    (1..3).for_each(|node| cluster.kill9(node));
    cluster.terminate(0).await;
    cluster.spawn(0);
    wait_event(&cluster, 0, 1, "setting changed").await;
    let events = ctl(&cluster, &["events", "--from=10m"], 0).await;
    expect_in_order(&events, &["leader elected", "switch turned off", "ticket 17", "setting changed", "123456789"]);
    expect_in_order(&events, &["no answer from n2, n3"]);
    assert!(!ctl(&cluster, &["events", "--kind=switch"], 0).await.contains("leader elected"));
}

#[tokio::test(flavor = "multi_thread")]
async fn report_of_a_lost_quorum_has_impact_duration_and_cause() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let load = Load::start(&cluster, "load/", 2, 100);
    load.wait_writes(50).await;
    (1..3).for_each(|node| cluster.kill9(node));
    cluster.wait_for_log(0, "leader lost").await;
    ctl(&cluster, &["put", "key", "value"], 1).await;
    (1..3).for_each(|node| cluster.spawn(node));
    load.wait_writes(50).await;
    for node in 1..3 {
        cluster.wait_for_log(node, "serving client traffic").await;
    }
    load.stop().await;

    // Writes may work before each member has noticed that its peers are back.
    let report = until(WAIT_TIMEOUT, "the end of the incident", || async {
        let report = ctl(&cluster, &["incident", "--from=2m"], 0).await;
        if report.contains(", until ") { Ok(report) } else { Err(report) }
    })
    .await;
    assert!(report.lines().any(|line| line == "## Summary"), "{report}");
    assert!(!report.contains("another member answers there"), "{report}");
    let summary = ["requests failed", "without a leader", "| Detection |", "| Duration |", ", until "];
    expect_in_order(&report, &[&summary[..], &["**peer unreachable**", "xychart-beta", "ready to serve"]].concat());
    assert!(!report.contains("| Impact | 0 of") && !report.contains("; 0s without"), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn report_of_a_failover_has_the_time_without_a_leader() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let leader = cluster.wait_leader(None).await;
    cluster.kill9(leader);
    cluster.wait_leader(Some(leader)).await;
    let report = ctl(&cluster, &["incident", "--from=2m"], 0).await;
    assert!(report.contains("s without a leader") && !report.contains("; 0s without"), "{report}");
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_login_is_reported_without_a_quorum() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    for command in ["user add root:secret", "user grant-role root root", "auth enable"] {
        ctl(&cluster, &command.split(' ').collect::<Vec<_>>(), 0).await;
    }
    let client = cluster.client_of(0, Duration::from_secs(1));
    let needs_login = || async {
        match client.events(0..u64::MAX).await {
            Err(error) if error.message().contains("user name is empty") => Ok(()),
            other => Err(format!("{other:?}")),
        }
    };
    until(WAIT_TIMEOUT, "a rejection with a quorum", needs_login).await;
    (1..3).for_each(|node| cluster.kill9(node));
    until(WAIT_TIMEOUT, "a rejection without a quorum", needs_login).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn report_counts_a_request_that_a_switch_has_just_rejected() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    ctl(&cluster, &["switch", "off", "tenant", "--prefix=batch/", "--reason=flood"], 0).await;
    ctl(&cluster, &["put", "batch/key", "value"], 1).await;
    expect_in_order(&ctl(&cluster, &["incident", "--from=2m"], 0).await, &[", 1 were rejected"]);
}

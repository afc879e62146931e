//! `holdfastctl gameday`, under load.

use std::time::Duration;

use holdfast_jepsen::testbed::process::{Load, ProcessCluster, ProcessClusterSpec};

use super::{ctl, expect_in_order};

/// For a machine that runs other tests too. compat/gaps.sh measures the gaps on a quiet one.
const MAX_GAP: &str = "--max-gap=5s";

async fn start() -> ProcessCluster {
    ProcessCluster::start(&ProcessClusterSpec::holdfast(3).flag("--allow-gameday", true)).await
}

#[tokio::test(flavor = "multi_thread")]
async fn faults_take_effect_and_no_request_fails() {
    let cluster = start().await;
    let load = Load::start(&cluster, "load/", 2, 100);
    let leader = cluster.wait_leader(None).await;
    expect_in_order(&ctl(&cluster, &["gameday", "zone", "--duration=3s", MAX_GAP], 0).await, &["PASSED", "cut off"]);
    assert_ne!(cluster.wait_leader(None).await, leader, "the leader's zone was not cut off");

    for fault in ["latency", "clock"] {
        let report = ctl(&cluster, &["gameday", fault, "--duration=2s", MAX_GAP, "-w=json"], 0).await;
        let report = report.lines().find_map(|line| line.strip_prefix("stdout: ")).expect("a report");
        let report: serde_json::Value = serde_json::from_str(report).expect("JSON");
        let p90 = Duration::from_micros(report["during"]["p90_us"].as_u64().expect("a number"));
        assert!(fault == "clock" || p90 >= Duration::from_millis(50), "no latency was injected: {report}");
    }
    let found = load.stop().await.check(&cluster.client(), "load/").await;
    assert_eq!((found.failed, found.unknown), (0, 0));
    expect_in_order(&ctl(&cluster, &["events"], 0).await, &["game day started", "fault injected", "game day passed"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn second_fault_aborts_it_and_a_degraded_cluster_gets_none() {
    let mut cluster = start().await;
    let gameday = ctl(&cluster, &["gameday", "disk", "n1", "--duration=1h", "--amount=5ms", MAX_GAP], 10);
    cluster.wait_for_log(0, "fault injected").await;
    for command in [["gameday", "member"], ["upgrade", "plan"]] {
        expect_in_order(&ctl(&cluster, &command, 11).await, &["another command disturbs the cluster: gameday"]);
    }
    expect_in_order(&ctl(&cluster, &["status"], 10).await, &["game day in progress: member n1"]);
    cluster.kill9(2);
    cluster.wait_for_log(0, "fault ended").await;
    expect_in_order(&ctl(&cluster, &["gameday", "member"], 11).await, &["nothing was injected", "n3 is unreachable"]);
    cluster.restart(2).await;
    expect_in_order(&gameday.await, &["ABORTED: member n3 is unreachable too"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn it_is_off_by_default() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    expect_in_order(&ctl(&cluster, &["gameday", "member"], 11).await, &["nothing was injected", "--allow-gameday"]);
}

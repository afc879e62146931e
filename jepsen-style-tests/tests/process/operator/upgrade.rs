//! `holdfastctl upgrade run`, under load.

use std::pin::pin;
use std::time::Duration;

use holdfast_admin::prelude::*;
use holdfast_client::proto::v1::inject_fault_request::Fault;
use holdfast_jepsen::testbed::process::{Load, ProcessCluster, ProcessClusterSpec};

use super::{ctl, expect_in_order};

struct Rollout {
    output: String,
    /// Such as `new-n2`.
    restarts: Vec<String>,
}

/// Each command of the tool leaves a file, and waits until this test has restarted the member. The new version is slow
/// from restart number `slow_from` on, counted from 1.
async fn roll_out(cluster: &mut ProcessCluster, slow_from: Option<usize>, flags: &[&str], code: i32) -> Rollout {
    let folder = cluster.folder().to_owned();
    let command = |flag: &str, version: &str| {
        let file = folder.join(format!("{version}-{{member}}")).display().to_string();
        format!("--{flag}-command=touch {file}; while [ -e {file} ]; do sleep 0.05; done")
    };
    let commands = [command("restart", "new"), command("rollback", "old")];
    let args = ["upgrade", "run", &commands[0], &commands[1], "--observe=1s", "--max-gap=5s"];
    let mut tool = pin!(ctl(cluster, &[&args, flags].concat(), code));
    let (mut restarts, mut slow) = (Vec::new(), None);
    loop {
        if let Ok(output) = tokio::time::timeout(Duration::from_millis(50), &mut tool).await {
            return Rollout { output, restarts };
        }
        if let Some(node) = slow {
            let (client, latency) = (cluster.client(), Duration::from_millis(400));
            // The next round repeats it.
            let _failed = client.inject_fault(&cluster.endpoint(node), Fault::Latency, latency).await;
        }
        for (version, node) in ["new", "old"].into_iter().flat_map(|version| (0..3).map(move |node| (version, node))) {
            let request = format!("{version}-{}", cluster.name(node));
            if folder.join(&request).exists() {
                cluster.terminate(node).await;
                cluster.restart(node).await;
                std::fs::remove_file(folder.join(&request)).expect("a removal");
                restarts.push(request);
                slow = (slow_from == Some(restarts.len())).then_some(node);
            }
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn members_restart_with_the_leader_last_and_no_request_fails() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    cluster.move_leader(0).await;
    let load = Load::start(&cluster, "load/", 2, 100);
    expect_in_order(&ctl(&cluster, &["upgrade", "plan"], 0).await, &["1. n2", "2. n3", "3. n1", "leader", "READY"]);
    // Other tests change the latency.
    let rollout = roll_out(&mut cluster, None, &["--finish", "--max-latency-rise=1000"], 0).await;
    assert_eq!(rollout.restarts, ["new-n2", "new-n3", "new-n1"]);
    expect_in_order(&rollout.output, &["all members upgraded", "feature level"]);
    let found = load.stop().await.check(&cluster.client(), "load/").await;
    assert_eq!((found.failed, found.unknown), (0, 0));
}

#[tokio::test(flavor = "multi_thread")]
async fn slower_version_is_rolled_back_in_reverse_order() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3).flag("--allow-gameday", true)).await;
    cluster.move_leader(0).await;
    let rollout = roll_out(&mut cluster, Some(2), &["--max-latency-rise=8"], 10).await;
    assert_eq!(rollout.restarts, ["new-n2", "new-n3", "old-n3", "old-n2"]);
    expect_in_order(&rollout.output, &["UPGRADE STOPPED: at n3: latency", "rolled back: n3", "rolled back: n2"]);
    expect_in_order(&ctl(&cluster, &["events", "--kind=upgrade"], 0).await, &["UPGRADE STOPPED"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn command_without_effect_and_member_that_is_down_stop_it() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let args = ["upgrade", "run", "--restart-command=true {member}", "--observe=1s", "--member-timeout=2s"];
    expect_in_order(&ctl(&cluster, &args, 11).await, &["still the same process", "NOT ROLLED BACK"]);
    let hanging =
        [&args[..2], &["--restart-command=exec sleep 9 # {member}", "--rollback-command=: {member}"], &args[3..]];
    expect_in_order(&ctl(&cluster, &hanging.concat(), 11).await, &["did not end", "NOT ROLLED BACK", "may still run"]);
    cluster.kill9(2);
    cluster.wait_leader(Some(2)).await;
    expect_in_order(&ctl(&cluster, &args, 11).await, &["NOT READY", "n3 is unreachable"]);
}

//! `holdfastctl probe`.

use std::io::{BufRead as _, BufReader};
use std::process::{Child, Stdio};

use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, command, holdfastctl_bin, http_get, until,
};

use crate::operator::{ctl, expect_in_order};

struct Daemon(Child);

impl Drop for Daemon {
    fn drop(&mut self) {
        let _has_ended = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn checks_fail_without_a_cluster_and_pass_again_with_it() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    expect_in_order(&ctl(&cluster, &["probe", "--once"], 0).await, &["write: ok", "read: ok", "watch: ok", "lock: ok"]);
    assert_eq!(cluster.client().get("/holdfast/").prefix().await.expect("a read").count, 0, "keys were left behind");

    let endpoint = format!("--endpoints={}", cluster.endpoint(0));
    let args = [&endpoint, "--command-timeout=1s", "probe", "--interval=100ms", "--listen=127.0.0.1:0"];
    let mut daemon = Daemon(command(&holdfastctl_bin()).args(args).stderr(Stdio::piped()).spawn().expect("a process"));
    let mut log = BufReader::new(daemon.0.stderr.take().expect("a pipe")).lines();
    let first = log.next().expect("a line").expect("text");
    let url = first.split_once(" at ").expect("the address").1.trim_end_matches("/metrics");
    let all_are = async |success: u8| {
        until(WAIT_TIMEOUT, "results of all checks", || async {
            let metrics = http_get(url, "/metrics").1;
            let has = |check| metrics.contains(&format!("holdfast_probe_success{{check=\"{check}\"}} {success}"));
            if ["write", "read", "watch", "lock"].into_iter().all(has) { Ok(()) } else { Err(metrics) }
        })
        .await;
    };
    all_are(1).await;
    cluster.kill9(0);
    all_are(0).await;
    expect_in_order(&ctl(&cluster, &["--command-timeout=200ms", "probe", "--once"], 11).await, &["write: FAILED"]);
    cluster.restart(0).await;
    all_are(1).await;
}

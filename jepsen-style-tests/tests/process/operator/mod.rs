//! Mistakes of operators and faults of disks must lead to a clear message, without loss of acknowledged writes.

pub(crate) mod auth;
mod clients;
mod data_dir;
mod degraded;
mod dev;
mod disks;
mod foreign_cluster;
mod gameday;
mod invalid_start;
mod learners;
mod no_quorum;
mod observe;
mod permissions;
mod reference;
mod repair;
mod roles;
mod tools;
mod upgrade;
mod versions;

use std::net::TcpListener;

use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfastctl_bin, run};
use observe::log_output::OutputFault;

/// Starts `holdfastctl` at once. The result is its output, and panics unless the exit code is `code`.
fn ctl(cluster: &ProcessCluster, args: &[&str], code: i32) -> impl Future<Output = String> + use<> {
    let mut words = vec![format!("--endpoints={}", cluster.endpoints().join(","))];
    words.extend(args.iter().map(|word| (*word).to_owned()));
    let running = tokio::task::spawn_blocking(move || run(&holdfastctl_bin(), &words, "", 3 * WAIT_TIMEOUT));
    async move {
        let ran = running.await.expect("the tool ends in time");
        println!("{}", ran.combined_output());
        assert_eq!(ran.code, Some(code));
        ran.combined_output()
    }
}

#[track_caller]
fn expect_in_order(text: &str, parts: &[&str]) {
    let mut rest = text;
    for part in parts {
        rest = rest.split_once(part).unwrap_or_else(|| panic!("{part:?} is missing or too early in:\n{text}")).1;
    }
}

async fn stopped_node(writes: usize) -> ProcessCluster {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let client = cluster.client();
    for number in 0..writes {
        client.put(format!("key/{number}"), format!("value/{number}")).await.expect("a write is acknowledged");
    }
    cluster.kill9(0);
    cluster
}

#[tokio::test(flavor = "multi_thread")]
async fn port_in_use_is_reported() {
    let taken = TcpListener::bind("127.0.0.1:0").expect("a loopback port");
    invalid_start::port_in_use(taken.local_addr().expect("a bound port has an address").port());
}

#[tokio::test(flavor = "multi_thread")]
async fn data_dir_of_another_node_is_rejected() {
    invalid_start::data_of_another(stopped_node(3).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn damaged_identity_is_restored_from_its_copy() {
    repair::corruption::identity(stopped_node(3).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn missing_wal_fails_startup() {
    repair::corruption::log_gone(stopped_node(3).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn two_damaged_votes_stop_the_start() {
    repair::corruption::both_votes(stopped_node(3).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn one_damaged_vote_is_rebuilt() {
    repair::corruption::one_vote(stopped_node(3).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn damage_is_named_offline_without_a_change() {
    repair::corruption::verified_offline(stopped_node(3).await);
}

#[tokio::test(flavor = "multi_thread")]
async fn unreadable_directory_is_reported() {
    permissions::unreadable_data_dir(stopped_node(3).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_survives_full_log_output_disk() {
    observe::log_output::leader_keeps_serving(OutputFault::DiskFull).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_survives_closed_log_pipe() {
    observe::log_output::leader_keeps_serving(OutputFault::ReaderGone).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_survives_blocked_log_pipe() {
    observe::log_output::leader_keeps_serving(OutputFault::ReaderStalled).await;
}

//! Membership and leadership, on real processes and files.

mod addresses;
mod bootstrap;
mod bootstrapped_twice;
mod directory;
mod go_clients;
mod joining;
mod links;
mod scale_out;
mod self_join;
mod snapshots;

use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec};

#[tokio::test(flavor = "multi_thread")]
async fn second_process_on_same_directories_is_rejected() {
    directory::in_use(ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await).await;
}

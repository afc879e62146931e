//! Limits and switches can be listed during an incident. commands.txt has the other commands.

use holdfast_client::{Client, Options, Switch};

use crate::cluster::Cluster;
use crate::command::command;

#[tokio::test]
async fn switches_are_listed_without_quorum() {
    let Some(mut cluster) = Cluster::start_holdfast(3).await else { return };
    let client = cluster.client(Options::default());
    client.switch_off(Switch::LargeRanges, "ann", "scans").await.expect("off");
    // After a linearizable read, this member has applied the switch.
    let survivor = cluster.endpoints().remove(0);
    let survivor_client = Client::connect([&survivor], Options::default()).expect("options");
    survivor_client.policy().await.expect("read");
    cluster.kill(1);
    cluster.kill(2);

    let mut ctl = command(env!("CARGO_BIN_EXE_holdfastctl").as_ref());
    let output = ctl.args(["--endpoints", &survivor, "switch", "list"]).output().expect("runs");
    assert!(String::from_utf8_lossy(&output.stdout).contains("by ann: scans\n"), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains("may be outdated"), "{output:?}");
}

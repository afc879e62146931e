//! Changes of master keys, and switchovers, while some readers of an encrypted archive lack a key.

use holdfast_client::proto::v1::replication_client::ReplicationClient;
use holdfast_client::proto::v1::replication_status::Role;
use holdfast_client::proto::v1::{DemoteRequest, ReplicationStatus};
use holdfast_jepsen::testbed::process::{ProcessCluster, holdfastctl_bin};

use super::fixture::Region;
use crate::archive::encryption::key_file;
use crate::archive::fixture::{Store, archived, ctl, expect, run_words, started};

/// Replaces the file atomically, because members read it at any time.
fn install(keys: &[&str], file: &str) {
    let content: String = keys.iter().map(|key| std::fs::read_to_string(key).expect("a key")).collect();
    std::fs::write(format!("{file}.new"), content).expect("a file");
    std::fs::rename(format!("{file}.new"), file).expect("a rename");
}

/// One empty member.
fn region(name: &str, key_file: &str) -> Region {
    let store = Store::directory();
    let spec = store.spec(1).flag("--initial-cluster-token", name).flag("--archive-key-file", key_file);
    let mut cluster = ProcessCluster::prepare(&spec);
    cluster.use_join(0);
    cluster.spawn(0);
    Region { cluster, store }
}

async fn wait_for_report(primary: &Region, ids: &[&str]) {
    let has_ids = |status: &ReplicationStatus| {
        status.secondaries.iter().flat_map(|secondary| &secondary.member_keys).any(|member| member.ids == ids)
    };
    primary.wait_for("report with the keys", has_ids).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn key_is_not_removed_while_a_member_may_have_only_that() {
    let store = Store::directory();
    let [(old, old_id), (new, _), (file, _)] = ["old", "new", "file"].map(|name| key_file(&store, name));
    install(&[&old], &file);
    let mut cluster = started(&store.spec(3).flag("--archive-key-file", &file)).await;
    cluster.terminate(2).await;
    cluster.add_flag(2, &format!("--archive-key-file={old}"));
    cluster.restart(2).await;
    expect(&ctl(&cluster, &format!("backup keys add {new}")), 0, &[]);
    install(&[&new], &file);
    let remove = format!("--endpoints={} backup keys remove {old_id}", cluster.endpoint(0));
    let program = holdfastctl_bin();
    expect(&run_words(&program, &remove), 1, &[&format!("member {} lacks the key", cluster.name(2))]);
    cluster.terminate(2).await;
    expect(&run_words(&program, &remove), 1, &[&format!("member {} does not answer", cluster.name(2)), "--force"]);
    expect(&run_words(&program, &format!("{remove} --force")), 0, &[]);
}

#[tokio::test(flavor = "multi_thread")]
async fn removal_and_switchover_wait_until_the_other_cluster_has_the_key() {
    let keys = Store::directory();
    let [(old, old_id), (new, new_id), (of_east, _), (of_west, _)] =
        ["old", "new", "east", "west"].map(|name| key_file(&keys, name));
    install(&[&old], &of_east);
    install(&[&old], &of_west);
    let (east, west) = (region("east", &of_east), region("west", &of_west));
    expect(&east.ctl("init --timeout=60s"), 0, &["created"]);
    archived(&east.cluster).await;
    west.follow(&east).await;
    wait_for_report(&east, &[&old_id]).await;

    expect(&east.ctl(&format!("backup keys add {new}")), 0, &[]);
    install(&[&new], &of_east);
    let remove = format!("backup keys remove {old_id}");
    expect(&east.ctl(&remove), 1, &["secondary west", "lacks the key"]);
    // The archive of west has only the old key.
    expect(&east.switch_to(&west), 1, &["could not read each other's archive", "wrong key"]);
    expect(&west.ctl(&format!("backup keys add {new}")), 0, &[]);
    expect(&east.ctl(&format!("{remove} --force")), 0, &[]);
    // `holdfastctl` would wait for the secondary, which has stalled.
    let successor = west.wait_role(Role::Secondary).await.cluster;
    let demoted = ReplicationClient::new(east.channel(0)).demote(DemoteRequest { epoch: 0, successor }).await;
    assert!(demoted.unwrap_err().message().contains("the last report of secondary west"));

    install(&[&new], &of_west);
    wait_for_report(&east, &[&new_id]).await;
    expect(&east.ctl(&format!("backup keys add {old}")), 0, &[]);
    expect(&east.ctl(&remove), 0, &[]);
    east.put("key", "value").await;
    expect(&east.switch_to(&west), 0, &[]);
}

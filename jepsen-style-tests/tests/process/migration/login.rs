//! The login for the source is only in a file of each member.

use std::path::Path;

use holdfast_client::Client;
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};

use super::fixture::{PASSWORD, enable_authentication, put};
use crate::archive::fixture::{Store, ctl, expect, started};

const FILE: &str = "MIGRATION-LOGIN";

/// The names of the files below `dir` that have the password. LZ4 keeps the first occurrence of a text as it is.
fn files_with_password(dir: &Path) -> Vec<String> {
    let mut found = Vec::new();
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        found.extend(files_with_password(&entry.path()));
        let content = std::fs::read(entry.path()).unwrap_or_default();
        if String::from_utf8_lossy(&content).contains(PASSWORD) {
            found.push(entry.file_name().to_string_lossy().into_owned());
        }
    }
    found
}

async fn wait_files(cluster: &ProcessCluster, is_expected: bool) {
    until(WAIT_TIMEOUT, "files with the login", || async {
        let found: Vec<_> = (0..cluster.len()).map(|node| cluster.data_dir(node).join(FILE).exists()).collect();
        if found.iter().all(|it| *it == is_expected) { Ok(()) } else { Err(format!("{found:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn login_is_in_no_backup_and_survives_a_change_of_leader() {
    let store = Store::directory();
    let (source, target) = (ProcessClusterSpec::holdfast(1).flag("--bcrypt-cost", 4), store.spec(3));
    let (source, mut target) = tokio::join!(ProcessCluster::start(&source), started(&target));
    let old: Client = source.client().with_timeout(WAIT_TIMEOUT);
    put(&old, "key", "value").await;
    enable_authentication(&old).await;
    let as_root = |cluster: &ProcessCluster, words: &str| {
        expect(&ctl(cluster, &format!("--command-timeout 30s --user root:{PASSWORD} {words}")), 0, &[]);
    };
    let leader = target.wait_leader(None).await;
    let start = format!("migrate start --from {} --from-user root:{PASSWORD}", source.endpoint(0));
    expect(&ctl(&target, &start), 0, &[]);
    as_root(&target, "backup now");

    // One member restarts with its file, and one without.
    target.kill9(leader);
    as_root(&target, "put key through-the-next-leader");
    let damaged = (leader + 1) % 3;
    target.kill9(damaged);
    std::fs::remove_file(target.data_dir(damaged).join(FILE)).unwrap();
    [leader, damaged].into_iter().for_each(|node| target.spawn(node));
    target.wait_caught_up(leader).await;
    wait_files(&target, true).await;
    let file = target.data_dir(leader).join(FILE);
    let content = std::fs::read(&file).unwrap();
    for words in ["migrate cutover --yes", "backup now", "migrate finish"] {
        as_root(&target, words);
    }
    wait_files(&target, false).await;
    // As a member that was down at the end.
    target.kill9(leader);
    std::fs::write(&file, content).unwrap();
    target.spawn(leader);
    wait_files(&target, false).await;
    assert_eq!(files_with_password(&store.dir()), [""; 0]);
    assert_eq!(files_with_password(&target.data_dir(leader).join("state")), [""; 0]);
}

//! `holdfast config check` and `holdfastctl config show`.

use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, holdfast_bin};

use crate::archive::fixture::{ctl, expect, run_words};

#[tokio::test(flavor = "multi_thread")]
async fn typo_in_a_file_is_found_before_a_member_is_stopped() {
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(3));
    let file = cluster.folder().join("holdfast.yaml");
    let check =
        |flags: &str| run_words(&holdfast_bin(), &format!("config check --config-file={}{flags}", file.display()));
    std::fs::write(&file, "max-txn-ops: 200\n").unwrap();
    expect(&check(""), 0, &["are valid"]);
    let missing = " --listen-client-urls=https://127.0.0.1:1 --cert-file=/none.pem --key-file=/none.key";
    expect(&check(missing), 2, &["/none."]);
    expect(&check(&format!("{missing} --without-files")), 0, &["are valid"]);

    cluster.add_flag(1, &format!("--config-file={}", file.display()));
    (0..3).for_each(|node| cluster.spawn(node));
    cluster.wait_formed().await;
    let shown = ctl(&cluster, "config show");
    expect(&shown, 0, &[]);
    let rows: Vec<_> = shown.out().lines().map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
    assert!(rows.contains(&format!("max-txn-ops (DIFFERS) n2 {} 200", file.display())), "{rows:?}");
    assert!(rows.contains(&"max-txn-ops (DIFFERS) n1, n3 default 128".to_owned()), "{rows:?}");
    assert!(rows.contains(&"name n1 flag n1".to_owned()), "{rows:?}");

    std::fs::write(&file, "max-txn-ops: 300\n").unwrap();
    expect(&ctl(&cluster, "config show"), 0, &["a restart of n2 would change max-txn-ops"]);
    std::fs::write(&file, "max-txn-opps: 200\n").unwrap();
    expect(&check(""), 2, &["max-txn-opps"]);
    expect(&ctl(&cluster, "config show"), 10, &["n2 would not start again", "max-txn-opps"]);
    let upgrade = "upgrade run --restart-command=false-{member}";
    expect(&ctl(&cluster, upgrade), 11, &["NOT READY", "n2 would not start again", "max-txn-opps"]);
}

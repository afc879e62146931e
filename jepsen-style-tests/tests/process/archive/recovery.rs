//! `holdfastctl recover`.

use std::time::Instant;

use holdfast_jepsen::testbed::process::{
    Load, NodeIndex, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfastctl_bin, run, until,
};

use super::fixture::{Store, archived, ctl, empty_members, expect, next_second, run_words, started};

/// Returns the revision.
fn put(cluster: &ProcessCluster, key: &str) -> i64 {
    let output = ctl(cluster, &format!("--command-timeout=60s put {key} value -w json"));
    expect(&output, 0, &[]);
    serde_json::from_str::<serde_json::Value>(&output.out()).unwrap()["header"]["revision"].as_i64().unwrap()
}

fn keys(cluster: &ProcessCluster) -> String {
    let output = ctl(cluster, "--command-timeout=60s get k/ --prefix --keys-only");
    expect(&output, 0, &[]);
    output.out().split_whitespace().collect::<Vec<_>>().join(" ")
}

async fn wait_for_key(cluster: &ProcessCluster, node: NodeIndex, key: &str) {
    let words = format!("--endpoints={} get {key} --raw --consistency=s", cluster.endpoint(node));
    let read = || async {
        Some(run_words(&holdfastctl_bin(), &words)).filter(|it| it.code == Some(0)).ok_or_else(String::new)
    };
    until(WAIT_TIMEOUT, key, read).await;
}

pub(crate) async fn wait_for_voters(cluster: &ProcessCluster, flags: &str, count: usize) {
    until(WAIT_TIMEOUT, "all voters", || async {
        let status = ctl(cluster, &format!("{flags}status")).combined_output();
        if status.contains(&format!("{count} of {count} ")) { Ok(()) } else { Err(status) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn best_survivor_continues_and_returning_members_join_with_their_lost_writes() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(5)).await;
    put(&cluster, "k/all");
    expect(&ctl(&cluster, "recover --yes"), 1, &["a quorum answers"]);
    cluster.kill9(0);
    put(&cluster, "k/second");
    wait_for_key(&cluster, 1, "k/second").await;
    cluster.kill9(1);
    let lost = put(&cluster, "k/lost");
    (2..5).for_each(|node| cluster.kill9(node));
    (0..2).for_each(|node| cluster.spawn(node));

    let plan = ["the member n2", "there is no archive", "n1  sets its data aside", "n3  DOES NOT ANSWER"];
    expect(&ctl(&cluster, "recover --dry-run"), 0, &plan);
    expect(&ctl(&cluster, "recover"), 1, &["Type yes if these are stopped: n3, n4, n5", "nothing changed"]);
    // Two operators, each of whom knows one member.
    let operators = [0, 1].map(|node| {
        let args = [format!("--endpoints={}", cluster.endpoint(node)), "recover".to_owned(), "-w=json".to_owned()];
        tokio::task::spawn_blocking(move || run(&holdfastctl_bin(), &args, "yes\n", 2 * WAIT_TIMEOUT))
    });
    let [first, second] = futures::future::try_join_all(operators).await.unwrap().try_into().ok().unwrap();
    [&first, &second].into_iter().for_each(|output| expect(output, 0, &["cluster_id"]));
    assert_eq!(first.out().split(',').next(), second.out().split(',').next());
    assert_eq!(keys(&cluster), "k/all k/second");
    assert!(put(&cluster, "k/new") > lost);
    expect(&ctl(&cluster, "recover --yes"), 0, &["recovered already"]);

    (2..5).for_each(|node| cluster.spawn(node));
    wait_for_voters(&cluster, "", 5).await;
    assert_eq!(keys(&cluster), "k/all k/new k/second");
    expect(&ctl(&cluster, "recover --lost-writes"), 0, &["\"k/lost\"", "1 lost change", "list is complete"]);
    expect(&ctl(&cluster, "recover --lost-writes n1"), 0, &["0 lost changes"]);
    expect(&ctl(&cluster, "recover --discard --yes"), 0, &["Deleted on n1", "Deleted on n5"]);
    assert!((0..5).all(|node| !cluster.data_dir(node).join("set-aside").exists()));
    expect(&ctl(&cluster, "recover --undo --yes"), 1, &["no member that answers has set data aside"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn archive_is_taken_if_it_has_more_or_all_members_are_empty() {
    let store = Store::new();
    let mut cluster = empty_members(&store.spec(3));
    expect(&ctl(&cluster, "init --timeout=60s"), 0, &["created"]);
    put(&cluster, "k/all");
    wait_for_key(&cluster, 2, "k/all").await;
    cluster.kill9(2);
    put(&cluster, "k/archived");
    archived(&cluster).await;
    for node in 0..2 {
        cluster.kill9(node);
        cluster.wipe(node);
    }
    (0..3).for_each(|node| cluster.spawn(node));
    let plan = ["the archive", "more than any member", "n1  is empty", "n3  begins", "recovered from"];
    expect(&ctl(&cluster, "recover --yes"), 0, &plan);
    assert_eq!(keys(&cluster), "k/all k/archived");

    wait_for_voters(&cluster, "", 3).await;
    let lost = put(&cluster, "k/second");
    archived(&cluster).await;
    expect(&ctl(&cluster, "backup drill"), 0, &["Whole recovery:  about"]);
    for node in 0..3 {
        cluster.kill9(node);
        cluster.wipe(node);
    }
    (0..3).for_each(|node| cluster.spawn(node));
    expect(&ctl(&cluster, "recover --yes"), 0, &["no member has data", "It serves"]);
    assert_eq!(keys(&cluster), "k/all k/archived k/second");
    assert!(put(&cluster, "k/third") > lost);
}

#[tokio::test(flavor = "multi_thread")]
async fn witness_is_no_source_and_joins_again() {
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(5));
    (0..5).for_each(|node| cluster.use_join(node));
    cluster.add_flag(0, "--role=witness");
    (0..5).for_each(|node| cluster.spawn(node));
    expect(&ctl(&cluster, "init --timeout=60s"), 0, &["created"]);
    wait_for_voters(&cluster, "", 5).await;
    put(&cluster, "k/all");
    wait_for_key(&cluster, 1, "k/all").await;
    (2..5).for_each(|node| cluster.kill9(node));
    expect(&ctl(&cluster, "recover --yes"), 0, &["the member n2", "n1  sets its data aside", "It serves"]);
    wait_for_voters(&cluster, "", 2).await;
    assert_eq!(keys(&cluster), "k/all");
}

#[tokio::test(flavor = "multi_thread")]
async fn running_cluster_goes_back_in_time_and_forth_again() {
    let store = Store::new();
    let cluster = started(&store.spec(3)).await;
    put(&cluster, "k/before");
    let time = next_second().await;
    let newest = put(&cluster, "k/after");
    expect(&ctl(&cluster, "recover --to 2020-01-01T00:00:00Z --yes"), 1, &["not in the archive"]);
    expect(&ctl(&cluster, "recover --to revision 999999 --dry-run"), 1, &["in the future"]);
    let neighbour = started(&store.spec(1).flag("--confirm-new-cluster", "always")).await;
    let id = neighbour.status(0).await.unwrap().header.unwrap().cluster_id;
    expect(&ctl(&cluster, &format!("recover --to {time} --timeline {id:x} --yes")), 1, &["neither this cluster"]);
    expect(&ctl(&cluster, "user add ann:secret"), 0, &[]);
    let application = cluster.client();
    application.put("application", "before").await.unwrap();

    expect(&ctl(&cluster, &format!("recover --to {time} --yes")), 0, &["all writes after", "It serves"]);
    assert_eq!(keys(&cluster), "k/before");
    application.put("application", "after").await.expect("a client that follows the recovery");
    application.delete("application").await.unwrap();
    expect(&ctl(&cluster, "user list"), 0, &["ann"]);
    let first = put(&cluster, "k/between");
    assert!(first > newest);
    expect(&ctl(&cluster, &format!("recover --to {time} --yes")), 0, &["recovered already", "--again"]);
    wait_for_voters(&cluster, "", 3).await;
    expect(&ctl(&cluster, "recover --lost-writes"), 0, &["\"k/after\"", "2 lost changes"]);

    expect(&ctl(&cluster, "recover --undo --yes"), 0, &["has set aside", "It serves"]);
    assert_eq!(keys(&cluster), "k/after k/before");
    assert!(put(&cluster, "k/last") > first);
    wait_for_voters(&cluster, "", 3).await;
    expect(&ctl(&cluster, "recover --lost-writes"), 10, &["\"k/between\"", "3 lost changes"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn force_new_cluster_acts_once() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    put(&cluster, "k/all");
    wait_for_key(&cluster, 0, "k/all").await;
    (0..3).for_each(|node| cluster.kill9(node));
    cluster.add_flag(0, "--force-new-cluster");
    cluster.spawn(0);
    assert_eq!(keys(&cluster), "k/all");
    assert_eq!(ctl(&cluster, "member list").out().lines().count(), 1);

    (1..3).for_each(|node| cluster.spawn(node));
    wait_for_voters(&cluster, "", 3).await;
    (0..3).for_each(|node| cluster.kill9(node));
    cluster.spawn(0);
    cluster.wait_for_log(0, "the last start had it too").await;
}

/// Each round loses the disks of a majority under load. The archive or the survivor must have what was acknowledged:
/// with the leader among the lost, the last writes may be on neither, so the leader survives.
#[tokio::test(flavor = "multi_thread")]
async fn acknowledged_writes_survive_recoveries_under_load() {
    let store = Store::new();
    let mut cluster = empty_members(&store.spec(3));
    expect(&ctl(&cluster, "init --timeout=60s"), 0, &["created"]);
    for round in 0..std::env::var("ROUNDS").map_or(2, |rounds| rounds.parse().unwrap()) {
        let (prefix, survivor) = (format!("load/{round}/"), cluster.wait_leader(None).await);
        let load = Load::start(&cluster, &prefix, 4, 100);
        load.wait_writes(100 + rand::random_range(0..200)).await;
        let lost = || (0..3).filter(move |node| *node != survivor);
        lost().for_each(|node| cluster.kill9(node));
        let written = load.stop().await;
        if round % 2 == 1 {
            cluster.kill9(survivor);
            cluster.spawn(survivor);
        }
        lost().for_each(|node| cluster.spawn_empty(node));
        let begun = Instant::now();
        expect(&ctl(&cluster, "recover --yes"), 0, &["It serves"]);
        println!(
            "round {round}: {:.1?}; {}",
            begun.elapsed(),
            written.try_check_newest(&cluster.client(), &prefix).await.unwrap()
        );
        wait_for_voters(&cluster, "", 3).await;
    }
}

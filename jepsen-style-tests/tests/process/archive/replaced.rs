//! A restored cluster stops the one that it replaces, and a copy stops nothing.

use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfast_bin, holdfastctl_bin, run,
};

use super::fixture::{Store, archived, ctl, empty_members, expect, offered_code, run_words, started};

/// Not even a read that needs no quorum.
async fn serves_nothing(cluster: &ProcessCluster, node: usize, by: &str) {
    cluster.wait_for_log(node, "docs/runbooks/wrong-data.md#cluster-replaced").await;
    let on_node = |words| run_words(&holdfastctl_bin(), &format!("--endpoints={} {words}", cluster.endpoint(node)));
    let rejected = || async {
        let read = on_node("get key --consistency=s --command-timeout=1s");
        assert_ne!(read.code, Some(0), "{}", read.combined_output());
        Some(()).filter(|()| read.err().contains(by)).ok_or(read.err())
    };
    holdfast_jepsen::testbed::process::until(WAIT_TIMEOUT, "the name of the new cluster", rejected).await;
    expect(&on_node("put key other --command-timeout=1s"), 2, &["cluster replaced", by]);
    expect(&on_node("status"), 2, &["its cluster was replaced", by, "wrong-data.md#cluster-replaced"]);
}

async fn cluster_id(cluster: &ProcessCluster) -> String {
    let read = cluster.client().with_timeout(WAIT_TIMEOUT).get("key").await.unwrap();
    assert_eq!(read.kvs[0].value, "value");
    format!("{:x}", read.header.unwrap().cluster_id)
}

#[tokio::test(flavor = "multi_thread")]
async fn restore_with_the_same_archive_stops_the_old_cluster_and_a_copy_does_not() {
    let store = Store::directory();
    let mut old = started(&store.spec(3)).await;
    old.client().put("key", "value").await.unwrap();
    let timeline = archived(&old).await.timeline;
    let restore = format!("init --timeout=60s --restore-from {} --to latest --timeline {timeline}", store.location.url);
    expect(&ctl(&old, &restore), 1, &["exists already", "nothing was restored"]);

    let secondary = empty_members(&ProcessClusterSpec::holdfast(1));
    expect(&ctl(&secondary, &format!("init --timeout=60s --follow {}", store.location.url)), 0, &[]);
    let copy = empty_members(&ProcessClusterSpec::holdfast(1));
    expect(&ctl(&copy, &restore), 0, &["created from", "this is a copy"]);
    let new = empty_members(&store.spec(1));
    expect(&ctl(&new, &restore), 1, &["old cluster is running", "answers at"]);
    expect(&ctl(&new, &format!("{restore} --confirm-new-cluster always")), 1, &["old cluster is running"]);
    old.client().put("key", "value").await.unwrap();

    (0..3).for_each(|node| old.kill9(node));
    expect(&ctl(&new, &restore), 0, &["created from"]);
    let id = cluster_id(&new).await;
    (0..2).for_each(|node| old.spawn(node));
    for node in 0..2 {
        serves_nothing(&old, node, &id).await;
    }

    secondary.wait_for_log(0, &format!("({id}); create this secondary again")).await;
    expect(&ctl(&secondary, "replication promote --force --yes"), 1, &["replaced by the restored cluster"]);

    // The same backup again takes the place of its first restore, which is running.
    archived(&new).await;
    let third = empty_members(&store.spec(1));
    let rejected = ctl(&third, &restore);
    expect(&rejected, 1, &[&format!("a member of {id} answers")]);
    let confirmed = format!("{restore} --confirm-new-cluster {}", offered_code(&rejected.err()));
    expect(&ctl(&third, &confirmed), 0, &["created from"]);
    serves_nothing(&new, 0, &cluster_id(&third).await).await;
    cluster_id(&copy).await;

    std::fs::rename(store.dir(), store.folder.path().join("away")).unwrap();
    old.kill9(0);
    old.spawn(0);
    serves_nothing(&old, 0, &id).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copy_that_gets_the_archive_of_its_source_is_no_successor() {
    let store = Store::directory();
    let mut old = started(&store.spec(1)).await;
    old.client().put("key", "value").await.unwrap();
    let timeline = archived(&old).await.timeline;
    let restore = format!("init --timeout=60s --restore-from {} --to latest --timeline {timeline}", store.location.url);
    let mut copy = empty_members(&ProcessClusterSpec::holdfast(1));
    expect(&ctl(&copy, &restore), 0, &["this is a copy"]);
    copy.kill9(0);
    copy.add_flag(0, &format!("--archive-url={}", store.location.url));
    copy.spawn(0);
    archived(&copy).await;
    expect(&ctl(&old, "--command-timeout=60s backup now"), 0, &[]);

    old.kill9(0);
    let new = empty_members(&store.spec(1));
    let created = ctl(&new, &restore);
    expect(&created, 0, &["created from"]);
    assert!(!created.err().contains("copy"), "{}", created.err());
    copy.kill9(0);
    copy.spawn(0);
    cluster_id(&copy).await;
}

/// Without an archive, and without `init`: the survivor becomes a cluster of its own.
#[tokio::test(flavor = "multi_thread")]
async fn restore_at_a_peer_url_stops_the_members_that_return() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    cluster.client().put("key", "value").await.unwrap();
    let file = cluster.folder().join("backup.db").display().to_string();
    let save = format!("--endpoints={} snapshot save {file}", cluster.endpoint(0));
    expect(&run_words(&holdfastctl_bin(), &save), 0, &[]);
    cluster.kill9(0);
    cluster.wipe(0);
    let (url, dir) = (cluster.peer_url(0), cluster.data_dir(0).display());
    let restore = format!("snapshot restore {file} --name n1 --initial-advertise-peer-urls {url} --data-dir {dir}");
    expect(&run_words(&holdfast_bin(), &restore), 0, &[]);
    let start = tokio::task::block_in_place(|| run(&holdfast_bin(), &cluster.args(0), "", WAIT_TIMEOUT));
    expect(&start, 1, &["old cluster is running"]);

    (1..3).for_each(|node| cluster.kill9(node));
    cluster.spawn(0);
    cluster.wait_published(0).await;
    let read = cluster.client_of(0, WAIT_TIMEOUT).get("key").await.unwrap();
    let id = format!("{:x}", read.header.unwrap().cluster_id);
    cluster.spawn(1);
    serves_nothing(&cluster, 1, &id).await;
    // The last one learns it from the stopped member.
    cluster.kill9(0);
    cluster.spawn(2);
    serves_nothing(&cluster, 2, &id).await;
}

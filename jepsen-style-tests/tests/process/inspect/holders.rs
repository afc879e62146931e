//! `locks` and `lease list`.

use futures::StreamExt as _;
use holdfast_client::proto::v3electionpb::CampaignRequest;
use holdfast_client::proto::v3electionpb::election_client::ElectionClient;
use holdfast_client::proto::v3lockpb::LockRequest;
use holdfast_client::proto::v3lockpb::lock_client::LockClient;
use holdfast_client::{Client, Compare, Connector as _, Get, Options, Put, TcpConnector};
use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, Program, WAIT_TIMEOUT, find_or_skip, until,
};

use super::fixture::{FEW_KEYS, Scene, expect_lines};
use crate::archive::fixture::{ctl, expect};

const TTL_S: i64 = 600;

/// The transaction of `Mutex.Lock` and `Election.Campaign` in Go's package `concurrency`. Returns the lease and the
/// token, as they are printed.
async fn enqueue_as_go_does(client: &Client, name: &str, value: &str) -> (String, String) {
    let lease = client.lease_grant(TTL_S).await.unwrap().id;
    let key = format!("{name}/{lease:x}");
    let create = client.txn().when(Compare::create_revision(&*key).equal(0)).then(Put::new(&*key, value).lease(lease));
    let token = create.otherwise(Get::new(&*key)).await.unwrap().header.unwrap().revision;
    (format!("{lease:016x}"), format!(" {token} "))
}

/// Follows docs/runbooks/stuck-lock.md. The holder has written its key as a Go program does.
pub async fn who_holds_this_lock(scene: &Scene) {
    let (stuck, next) = (scene.add_user("stuck", "locks/").await, scene.add_user("next", "locks/").await);
    let (lease, token) = enqueue_as_go_does(&stuck, "locks/report", "").await;
    let waiter = tokio::spawn(async move { next.lock("locks/report", TTL_S).await });
    let listed = until(WAIT_TIMEOUT, "waiter", || async {
        let listed = scene.ctl("locks");
        if listed.out().contains("waiter") { Ok(listed) } else { Err(listed.combined_output()) }
    })
    .await;
    let holder: &[&str] = &["locks/report", " lock ", " 1 ", "holder", &lease, &token, "stuck", "127.", " s ", " min"];
    expect_lines(&listed, &[&["NAME"], holder, &["waiter", "next", "127."]]);

    let key = format!("locks/report/{}", lease.trim_start_matches('0'));
    expect(&scene.ctl("lease list"), 0, &[&format!("\n{lease}  "), "of 600s left", "to stuck from 127.", &key]);
    expect(&scene.ctl(&format!("lease timetolive {lease} --keys")), 0, &[&key]);
    assert!(!waiter.is_finished());
    expect(&scene.ctl(&format!("lease revoke {lease}")), 0, &["revoked"]);
    let lock = tokio::time::timeout(WAIT_TIMEOUT, waiter).await.unwrap().unwrap().unwrap();
    let holder: &[&str] = &["locks/report", " 0 ", "holder", &format!(" {} ", lock.token()), "next"];
    expect_lines(&scene.ctl("locks locks/"), &[&["NAME"], holder]);
    lock.unlock().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_names_the_holder_and_the_runbook_releases_the_lock() {
    who_holds_this_lock(&Scene::start(1, FEW_KEYS).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn locks_and_elections_of_every_client_are_listed() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let client = cluster.client();
    expect(&ctl(&cluster, "locks"), 0, &["No locks"]);
    client.put("blocked/config", "a value").await.unwrap();
    for (name, value) in [("blocked", ""), ("go-election", "host-a"), ("go-election", "host-b"), ("go-mutex", "")] {
        enqueue_as_go_does(&client, name, value).await;
    }
    let _held =
        (client.campaign("rust-election", "host-c", TTL_S).await.unwrap(), client.lock("rust-lock", TTL_S).await);
    // A client may choose a negative ID, which has a sign in the key.
    let lease = client.lease_grant_with_id(-2, TTL_S).await.unwrap().id;
    let channel = TcpConnector::new(Options::default()).connect(&cluster.endpoint(0)).await.unwrap();
    let campaign = CampaignRequest { name: "service-election".into(), lease, value: "host-d".into() };
    ElectionClient::new(channel.clone()).campaign(campaign).await.unwrap();
    LockClient::new(channel).lock(LockRequest { name: "service-lock".into(), lease }).await.unwrap();
    client.put("service/main/leader", "as Patroni does").lease(lease).await.unwrap();

    let expected: [&[&str]; 13] = [
        &["NAME"],
        &["blocked", " lock ", " 1 ", "foreign"],
        &["waiter"],
        &["go-election", " election ", " 1 ", "leader", "host-a"],
        &["waiter", "host-b"],
        &["go-mutex", " lock ", "holder"],
        &["rust-election", " election ", "leader", "host-c"],
        &["rust-lock", " lock ", "holder"],
        &["service-election", " election ", "leader", "host-d"],
        &["service-lock", " lock ", "holder", "fffffffffffffffe"],
        &[],
        &["blocked has no holder", "blocked/config"],
        &["stuck-lock.md"],
    ];
    expect_lines(&ctl(&cluster, "locks"), &expected);
    expect(&ctl(&cluster, "lease list"), 0, &["3 keys: ", "service/main/leader"]);
    expect(&ctl(&cluster, "lease revoke fffffffffffffffe"), 0, &["revoked"]);
    expect(&ctl(&cluster, "locks service"), 0, &["No locks"]);
    for words in ["lock list", "lock ls jobs/", "elect list", "elect --listen ls"] {
        expect(&ctl(&cluster, words), 128, &["`holdfastctl locks` lists"]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_list_reads_all_pages_and_works_without_a_quorum() {
    const LEASES: i64 = 1001;
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(2)).await;
    let (leader, client) = (cluster.wait_leader(None).await, cluster.client());
    let grant = async |id| drop(client.lease_grant_with_id(id, TTL_S).await.unwrap());
    futures::stream::iter(1..=LEASES).for_each_concurrent(50, grant).await;
    enqueue_as_go_does(&client, "jobs", "").await;
    let expect_all = |out: String| {
        assert!(out.starts_with(&format!("found {} leases\n", LEASES + 1)), "{out}");
        let ids = out.lines().skip(1).map(|line| i64::from_str_radix(line.split(' ').next().unwrap(), 16).unwrap());
        assert!(ids.take(LEASES as usize).eq(1..=LEASES), "{out}");
    };
    expect_all(ctl(&cluster, "lease list").out());

    cluster.wait_caught_up(1 - leader).await;
    cluster.kill9(leader);
    expect_all(ctl(&cluster, "lease list --consistency s").out());
    expect(&ctl(&cluster, "locks --consistency s"), 0, &["jobs", "holder"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_list_shows_the_ids_of_an_etcd() {
    let Some(etcd) = find_or_skip(Program::Etcd) else { return };
    let cluster = ProcessCluster::start(&ProcessClusterSpec::etcd(1).program(etcd)).await;
    cluster.client().lease_grant_with_id(10, TTL_S).await.unwrap();
    assert_eq!(ctl(&cluster, "lease list").out(), "found 1 leases\n000000000000000a\n");
}

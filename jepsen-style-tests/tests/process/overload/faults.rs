//! The Rust client while members and links fail.

use std::cell::Cell;
use std::time::{Duration, Instant};

use futures::future::join_all;
use holdfast_client::{Client, Idempotency, Options};
use holdfast_jepsen::testbed::process::{End, ProcessCluster, ProcessClusterSpec, Rule};
use tokio::time::sleep;

const CLIENTS: usize = 50;
const FAULT_TIME: Duration = Duration::from_millis(1500);
const FAULT_KINDS: usize = 3;

fn set_links(cluster: &ProcessCluster, node: usize, rule: Rule) {
    let others = (0..cluster.len()).filter(|other| *other != node).map(End::Node);
    others.chain([End::Clients]).for_each(|other| cluster.links().set_both(End::Node(node), other, rule));
}

/// Kills, cuts off or pauses the leader for a while.
async fn fail_leader(cluster: &mut ProcessCluster, round: usize) {
    let leader = cluster.wait_leader(None).await;
    match round % FAULT_KINDS {
        0 => {
            cluster.kill9(leader);
            sleep(FAULT_TIME).await;
            cluster.restart(leader).await;
        }
        1 => {
            set_links(cluster, leader, Rule::held());
            sleep(2 * FAULT_TIME).await;
            cluster.links().clear();
        }
        _ => {
            cluster.pause(leader);
            sleep(2 * FAULT_TIME).await;
            cluster.resume(leader);
        }
    }
}

/// Each client puts one key, again and again until that is acknowledged. Goes on until `increments` are acknowledged,
/// and each kind of fault has happened. Returns their number, the key's version, and the faults.
async fn count(options: Options, increments: u64) -> (u64, i64, usize) {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3).proxied(1)).await;
    let connect = |_| Client::connect(cluster.endpoints(), options.clone()).expect("endpoints are well-formed");
    let clients: Vec<Client> = (0..CLIENTS).map(connect).collect();
    let (begun, faults) = (Cell::new(0), Cell::new(0));
    let is_done = || begun.get() >= increments && faults.get() >= FAULT_KINDS;
    let increment = async |client: &Client| {
        while !is_done() {
            begun.set(begun.get() + 1);
            while let Err(error) = client.put("counter", "").await {
                assert!(options.idempotency == Idempotency::Off, "the client gave up: {error}");
            }
        }
    };
    let inject = async {
        while !is_done() {
            sleep(FAULT_TIME).await;
            fail_leader(&mut cluster, faults.get()).await;
            faults.set(faults.get() + 1);
        }
    };
    futures::join!(join_all(clients.iter().map(increment)), inject);
    cluster.wait_equal_hashes().await;
    (begun.get(), cluster.client().get("counter").await.expect("a read").kvs[0].version, faults.get())
}

#[tokio::test(flavor = "multi_thread")]
async fn increments_count_once_through_kills_partitions_and_pauses() {
    let increments = std::env::var("HOLDFAST_INCREMENTS").map_or(2000, |text| text.parse().expect("a number"));
    let options = Options { request_timeout: Duration::from_secs(120), ..Options::default() };
    let (acknowledged, counted, faults) = count(options, increments).await;
    println!("{acknowledged} increments by {CLIENTS} clients, {faults} faults: the counter is {counted}");
    assert_eq!(counted.cast_unsigned(), acknowledged);
}

#[tokio::test(flavor = "multi_thread")]
async fn increments_without_keys_count_twice() {
    let options = Options { idempotency: Idempotency::Off, request_timeout: FAULT_TIME, ..Options::default() };
    let (acknowledged, counted, faults) = count(options, 2000).await;
    println!("{acknowledged} increments without keys, {faults} faults: the counter is {counted}");
    assert!(
        counted.cast_unsigned() > acknowledged,
        "no write was executed twice, so the test with keys proves nothing"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn client_copes_with_a_slow_member_a_flapping_link_and_a_dead_zone() {
    const PHASE: Duration = Duration::from_secs(4);
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3).proxied(1)).await;
    let (client, begun) = (cluster.client().with_timeout(Duration::from_secs(10)), Instant::now());
    let (is_over, failures) = (Cell::new(false), Cell::new(0));
    let work = async |number: usize| {
        while !is_over.get() {
            let key = format!("key/{number}");
            let results = [client.put(key.clone(), "v").await.map(drop), client.get(key).await.map(drop)];
            for error in results.into_iter().filter_map(Result::err) {
                println!("after {:?}: {error}", begun.elapsed());
                failures.set(failures.get() + 1);
            }
            sleep(Duration::from_millis(10)).await;
        }
    };
    let inject = async {
        set_links(&cluster, cluster.wait_leader(None).await, Rule::delayed(Duration::from_millis(150), Duration::ZERO));
        sleep(PHASE).await;
        cluster.links().clear();
        let leader = cluster.wait_leader(None).await;
        for rule in [Rule::rejected(), Rule::default(), Rule::held(), Rule::default()].repeat(2) {
            cluster.links().set_both(End::Node(leader), End::Clients, rule);
            sleep(PHASE / 8).await;
        }
        // A dead zone closes no connection.
        let leader = cluster.wait_leader(None).await;
        set_links(&cluster, leader, Rule::held());
        cluster.pause(leader);
        sleep(2 * PHASE).await;
        is_over.set(true);
    };
    futures::join!(join_all((0..16).map(work)), inject);
    let stats = client.stats();
    println!("{} failures; {stats:?}", failures.get());
    assert!(failures.get() * 1000 <= stats.requests, "{} of {} requests failed", failures.get(), stats.requests);
    let budget = stats.requests / 10 + 200 + 10 * (begun.elapsed().as_secs() + 1);
    assert!((1..=budget).contains(&(stats.retries + stats.hedges)), "{stats:?}");
}

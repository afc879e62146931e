//! Entries, counters, updates and live copies.

use std::time::Duration;

use futures::future::try_join_all;
use holdfast_client::{Add, Client, Error, ErrorKind, LeaseId, Options, PrefixState, Put, json};
use holdfast_jepsen::testbed::process::{ProcessCluster, WAIT_TIMEOUT};

use crate::cluster::{find_leader, start, start_holdfast};

const HOUR: Duration = Duration::from_secs(3600);

#[tokio::test]
async fn key_comes_as_an_entry_or_as_its_type() -> Result<(), Error> {
    let cluster = start(1).await;
    let client = cluster.client();
    assert_eq!(client.get("tags").json::<Vec<String>>().await?, None);
    let written = client.put("tags", json(&["red"])?).ttl(HOUR).await?;
    assert_eq!(client.get("tags").json().await?, Some(vec!["red".to_owned()]));
    let entry = client.get("tags").entry().await?.expect("written");
    assert_eq!((entry.text()?, entry.lease), (r#"["red"]"#, Some(LeaseId(written.lease))));
    assert_eq!(entry.json::<u32>().expect_err("no number").kind(), ErrorKind::InvalidValue);

    client.update_json("tags", |tags: Option<Vec<String>>| tags.unwrap_or_default()[..0].to_vec()).await?;
    assert_eq!(client.get("tags").entry().await?.expect("updated").lease, entry.lease);
    assert!(!client.txn().when(entry.unchanged()).await?.succeeded);
    Ok(())
}

#[tokio::test]
async fn concurrent_updates_and_additions_all_count() -> Result<(), Error> {
    let Some(cluster) = start_holdfast(1).await else { return Ok(()) };
    let client = cluster.client().with_timeout(WAIT_TIMEOUT);
    try_join_all((0..16).map(|_| client.update_json("n", |n: Option<i64>| n.unwrap_or(0) + 1))).await?;
    let mut sums = try_join_all((0..16).map(|_| client.add("n", 1).into_future())).await?;
    sums.sort_unstable();
    assert_eq!(sums, Vec::from_iter(17..=32));

    let response = client.txn().then(Put::new("text", "x").ttl(HOUR)).then(Add::new("n", -2)).await?;
    assert_eq!(response.puts().map(|put| put.sum).collect::<Vec<_>>(), [None, Some(30)]);
    assert_eq!(client.add("text", 1).await.expect_err("no number").kind(), ErrorKind::InvalidValue);
    let without_ttl = client.txn().then(Put::new("text", "y").ttl(Duration::ZERO)).await;
    assert_eq!(without_ttl.expect_err("zero").kind(), ErrorKind::InvalidArgument);
    client.put("text", "z").ttl(HOUR).await?;
    assert_eq!(client.leases().await?.leases.len(), 1, "the first lease of the key has ended");
    Ok(())
}

#[tokio::test]
async fn etcd_rejects_an_addition_and_gets_a_ttl_in_two_writes() -> Result<(), Error> {
    let cluster = ProcessCluster::start_etcd(1).await;
    let client = cluster.client();
    let written = client.put("n", "7").ttl(HOUR).await?;
    assert_eq!(client.add("n", 1).await.expect_err("unknown to etcd").kind(), ErrorKind::Unsupported);
    let entry = client.get("n").entry().await?.expect("written");
    assert_eq!((entry.text()?, entry.lease), ("7", Some(LeaseId(written.lease))));
    Ok(())
}

fn pairs(state: &PrefixState) -> Vec<String> {
    state.entries().map(|entry| format!("{}={}", entry.key_text(), entry.value.escape_ascii())).collect()
}

#[tokio::test]
async fn live_copy_has_whole_transactions_and_survives_a_compaction() -> Result<(), Error> {
    let mut cluster = start(3).await;
    let client = cluster.client().with_timeout(WAIT_TIMEOUT);
    let follower = (find_leader(&cluster, &client).await + 1) % 3;
    client.put("c/old", "0").await?;
    let mut copy = Client::connect([cluster.endpoint(follower)], Options::default())?.live_copy("c/").await?;
    assert_eq!(pairs(&copy.changed().await?), ["c/old=0"]);
    client.txn().then(Put::new("c/a", "1")).then(Put::new("c/b", "1")).await?;
    assert_eq!(pairs(&copy.changed().await?), ["c/a=1", "c/b=1", "c/old=0"]);
    let elsewhere = client.put("d", "").await?.header.unwrap_or_default().revision;
    assert_eq!(copy.reached(elsewhere).await?.revision().0, elsewhere);

    cluster.kill9(follower);
    let killed_at = std::time::Instant::now();
    client.delete("c/old").await?;
    client.put("c/a", "2").await?;
    client.compact(client.put("d", "").await?.header.unwrap_or_default().revision).await?;
    let outage = killed_at.elapsed();
    assert!(copy.staleness() >= outage && copy.state().get("c/old").is_some());
    cluster.restart(follower).await;
    let last = copy.reached(client.put("c/b", "2").await?.header.unwrap_or_default().revision).await?;
    assert_eq!(pairs(&last), ["c/a=2", "c/b=2"]);
    while copy.staleness() >= killed_at.elapsed() {
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

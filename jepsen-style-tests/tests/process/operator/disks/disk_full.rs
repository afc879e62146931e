//! A node whose disk fills up.

use holdfast_admin::prelude::*;
use holdfast_client::Client;
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, SmallDisk, WAIT_TIMEOUT, until};

/// Enough for two log segments, the state, and the reserve.
const DISK_MB: u64 = 700;
/// Below the limit in `node/src/control/space/mod.rs` (256 MiB), growing writes are rejected.
const SCARCE: u64 = 200 * 1024 * 1024;
const VALUE_BYTES: usize = 10_000;
/// On a completely full disk.
const DELETES: usize = 40;
const NO_SPACE: &str = "etcdserver: mvcc: database space exceeded";

fn value(number: usize) -> String {
    format!("{number:<VALUE_BYTES$}")
}

fn key(number: usize) -> String {
    format!("key/{number:05}")
}

/// Returns the number of acknowledged writes.
async fn write_until_rejected(client: &Client, from: usize) -> usize {
    let begun = std::time::Instant::now();
    for number in from.. {
        if let Err(rejected) = client.put(key(number), value(number)).await {
            assert!(rejected.to_string().contains(NO_SPACE), "{rejected}");
            return number;
        }
        assert!(begun.elapsed() < WAIT_TIMEOUT, "NOSPACE does not arrive");
    }
    unreachable!("numbers do not end");
}

async fn expect_all(client: &Client, from: usize, to: usize) {
    let all = client.get("key/").prefix().await.expect("a read");
    assert_eq!(all.count, i64::try_from(to - from).expect("a small number"));
    for (kv, number) in all.kvs.iter().zip(from..to) {
        assert_eq!((&kv.key[..], &kv.value[..]), (key(number).as_bytes(), value(number).as_bytes()));
    }
}

/// A single node, whose disk has the only copy of the data.
#[tokio::test(flavor = "multi_thread")]
async fn full_disk_loses_nothing_and_writes_resume() {
    let Some(disk) = SmallDisk::mount_or_skip(DISK_MB) else { return };
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(1));
    cluster.set_data_dir(0, disk.root().join("data"));
    cluster.spawn(0);
    cluster.wait_formed().await;
    let client = cluster.client();
    for number in 0..100 {
        client.put(key(number), value(number)).await.expect("there is free space");
    }

    disk.fill(SCARCE);
    let written = write_until_rejected(&client, 100).await;
    let alarms = client.alarms().await.expect("alarms are listed").alarms;
    assert_eq!(alarms.len(), 1, "{alarms:?}");
    cluster.wait_for_log(0, "NOSPACE").await;
    expect_all(&client, 0, written).await;
    for number in 0..10 {
        assert_eq!(client.delete(key(number)).await.expect("deletes go on").deleted, 1);
    }
    expect_all(&client, 10, written).await;

    disk.fill(0);
    expect_all(&client, 10, written).await;
    no_flush_on_a_full_disk(&cluster, &client).await;
    delete_on_a_full_disk(&mut cluster, &client, 10).await;
    let gone = 10 + DELETES;
    cluster.kill9(0);

    // The reserved space may be enough to start; otherwise the node waits for space.
    cluster.spawn(0);
    until(WAIT_TIMEOUT, "answer of a node that starts on a full disk", || async {
        if cluster.log_text(0).contains("disk full, startup waiting") {
            return Ok(());
        }
        client.get("key/00099").serializable().await.map(drop).map_err(|error| error.to_string())
    })
    .await;
    assert!(cluster.is_running(0), "{}", cluster.logs(0));

    disk.clear();
    until(WAIT_TIMEOUT, "end of the alarm", || async {
        client.put("after", "x").await.map(drop).map_err(|error| error.to_string())
    })
    .await;
    expect_all(&client, gone, written).await;
    assert!(client.alarms().await.expect("alarms are listed").alarms.is_empty());
}

/// Operations that flush must be rejected: after a flush without space, RocksDB would reject all writes.
async fn no_flush_on_a_full_disk(cluster: &ProcessCluster, client: &Client) {
    let endpoint = cluster.endpoint(0);
    let rejected = client.snapshot(&endpoint, &mut tokio::io::sink()).await.expect_err("a checkpoint flushes");
    assert!(!rejected.to_string().contains("corrupt"), "{rejected}");
    assert!(rejected.to_string().contains(NO_SPACE), "{rejected}");
    let rejected = client.defragment(&endpoint).await.expect_err("it flushes, too");
    assert!(rejected.to_string().contains(NO_SPACE), "{rejected}");
    let now = client.get("key/").prefix().limit(1).await.expect("a read").header.expect("a header").revision;
    client.compact(now).await.expect("a compaction needs no space");
}

/// Deletes use the space that the log has reserved. The node must keep running.
async fn delete_on_a_full_disk(cluster: &mut ProcessCluster, client: &Client, from: usize) {
    for number in from..from + DELETES {
        let deleted = client.delete(key(number)).await;
        assert!(cluster.is_running(0), "{}", cluster.logs(0));
        assert_eq!(deleted.expect("the log has a reserve").deleted, 1);
    }
}

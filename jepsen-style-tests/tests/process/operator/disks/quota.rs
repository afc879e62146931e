//! The quota: which writes it rejects, and how the alarm ends.

use std::time::Duration;

use holdfast_admin::prelude::*;
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};

const QUOTA_BYTES: usize = 8 * 1024 * 1024;
const VALUE_BYTES: usize = 256 * 1024;

/// Until the quota is exceeded and the alarm is active on all members.
async fn fill(client: &holdfast_client::Client) {
    for number in 0..200 {
        match client.put(format!("large/{number:03}"), vec![b'x'; VALUE_BYTES]).await {
            Ok(_) => tokio::time::sleep(Duration::from_millis(20)).await,
            Err(error) => {
                assert!(error.to_string().contains("etcdserver: mvcc: database space exceeded"), "{error}");
                return;
            }
        }
    }
    panic!("{} bytes were taken with a quota of {QUOTA_BYTES}", 200 * VALUE_BYTES);
}

#[tokio::test(flavor = "multi_thread")]
async fn exceeded_quota_rejects_writes_until_space_is_free() {
    let cluster =
        ProcessCluster::start(&ProcessClusterSpec::holdfast(1).flag("--quota-backend-bytes", QUOTA_BYTES)).await;
    let client = cluster.client();
    client.put("small", "x").await.expect("there is free space at first");
    fill(&client).await;
    assert_eq!(client.get("small").await.expect("a read").count, 1, "reads go on");
    client.put("small", "y").await.expect_err("nothing may grow");

    let deleted = client.delete("large/").prefix().await.expect("what frees space goes on");
    let revision = deleted.header.expect("a header").revision;
    client.compact(revision).await.expect("a compaction frees space");
    until(WAIT_TIMEOUT, "end of the alarm", || async {
        client.put("small", "z").await.map(drop).map_err(|error| error.to_string())
    })
    .await;
    assert!(client.alarms().await.expect("alarms are listed").alarms.is_empty());
    cluster.wait_for_log(0, "alarm disarmed").await;
}

/// Few large values, far below the quota.
#[tokio::test(flavor = "multi_thread")]
async fn compacted_history_is_freed_without_defragmentation() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let (client, mut value) = (cluster.client(), vec![0; VALUE_BYTES]);
    let mut revision = 0;
    for _ in 0..40 {
        rand::fill(&mut value[..]);
        revision = client.put("large", &*value).await.expect("a write").header.expect("a header").revision;
    }
    client.defragment(&cluster.endpoint(0)).await.expect("all versions are in a file");
    client.compact(revision).physical().await.expect("a compaction");
    // Fills a memtable, so that the deletions are flushed. These values take no space in a file.
    for _ in 0..66 {
        client.put("zeros", vec![0; VALUE_BYTES]).await.expect("a write");
    }
    until(WAIT_TIMEOUT, "a small state", || async {
        let bytes = cluster.status(0).await.expect("a status").db_size;
        if bytes < 20 * VALUE_BYTES as i64 { Ok(()) } else { Err(format!("{bytes} bytes")) }
    })
    .await;
}

/// The request for the alarm gets less time than a write takes, but is executed.
#[tokio::test(flavor = "multi_thread")]
async fn alarm_is_logged_though_its_request_timed_out() {
    let spec = ProcessClusterSpec::holdfast(1).flag("--quota-backend-bytes", 1).flag("--request-timeout", "1ms");
    let mut cluster = ProcessCluster::prepare(&spec);
    cluster.spawn(0);
    cluster.wait_for_log(0, "alarm raised").await;
    assert_eq!(cluster.log_text(0).matches("alarm raised").count(), 1, "{}", cluster.log_text(0));
}

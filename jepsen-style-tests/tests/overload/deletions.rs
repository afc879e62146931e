//! The limit for the keys of one deletion.

use holdfast_client::{Delete, Error};
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec};

fn expect_too_large(error: &Error) {
    assert!(error.to_string().contains("deletion too large: more than 10 keys"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_of_too_many_keys_is_rejected_and_works_in_parts() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1).flag("--max-delete-keys", 10)).await;
    let client = cluster.client();
    for number in 0..=10 {
        client.put(format!("key/{number:02}"), "").await.unwrap();
    }
    expect_too_large(&client.delete("key/").prefix().await.unwrap_err());
    cluster.terminate(0).await;
    cluster.restart(0).await;
    let both = client.txn().then(Delete::new("key/0").prefix()).then(Delete::new("key/1").prefix());
    expect_too_large(&both.await.unwrap_err());
    assert_eq!(client.delete("key/0").prefix().await.unwrap().deleted, 10);
    assert_eq!(client.delete("key/").prefix().await.unwrap().deleted, 1);
}

//! A counter and a key with a TTL, for the tests that move data to another cluster.

use holdfast_client::{Add, AttachedKeys, Client, Put};

/// Writes both in one revision, and returns the lease.
pub async fn write(client: &Client) -> i64 {
    let written = client.txn().then(Add::new("counter", 41)).then(Put::new("expiring", "value").ttl(600)).await;
    written.unwrap().puts().last().unwrap().lease
}

/// Also on etcd.
pub async fn expect_kept(client: &Client, lease: i64) {
    assert_eq!(client.get("counter").json().await.unwrap(), Some(41));
    let left = client.lease_time_to_live(lease, AttachedKeys::List).await.unwrap();
    assert!((1..=601).contains(&left.ttl) && left.keys == ["expiring"], "{left:?}");
}

/// Makes two revisions.
pub async fn expect_working(client: &Client, lease: i64) {
    expect_kept(client, lease).await;
    assert_eq!(client.add("counter", 1).await.unwrap(), 42);
    client.put("expiring", "for good").await.unwrap();
    assert_eq!(client.lease_time_to_live(lease, AttachedKeys::Skip).await.unwrap().ttl, -1);
}

//! Leases: grant, renewal, revocation, and how their end is reported.

use std::time::{Duration, Instant};

use holdfast_client::{AttachedKeys, Code, Error};

use crate::cluster::{start, start_holdfast};

#[tokio::test]
async fn lease_lifecycle_from_grant_to_revoke() {
    let cluster = start(1).await;
    let client = cluster.client();
    let lease = client.lease_grant_with_id(0x1234, 60).await.expect("grant");
    assert_eq!((lease.id, lease.ttl), (0x1234, 60));
    let again = client.lease_grant_with_id(0x1234, 60).await.expect_err("taken");
    assert_eq!(again.message(), "etcdserver: lease already exists");

    client.put("mine", "1").lease(lease.id).await.expect("put");
    client.put("other", "1").await.expect("put");
    client.lease_attach(lease.id, "other").await.expect("attach");
    let response = client.lease_time_to_live(lease.id, AttachedKeys::List).await.expect("ttl");
    assert_eq!((response.granted_ttl, response.keys.len()), (60, 2));
    assert_eq!(client.leases().await.expect("list").leases.len(), 1);
    assert_eq!(client.lease_keep_alive_once(lease.id).await.expect("renewed").ttl, 60);

    client.lease_revoke(lease.id).await.expect("revoke");
    assert_eq!(client.get("").prefix().await.expect("get").count, 0, "its keys went with it");
    assert_eq!(client.lease_time_to_live(lease.id, AttachedKeys::Skip).await.expect("ttl").ttl, -1);
    let gone = client.lease_revoke(lease.id).await.expect_err("gone");
    assert!(matches!(gone, Error::Rejected { code: Code::NotFound, .. }), "{gone:?}");
    assert!(matches!(client.lease_keep_alive_once(lease.id).await, Err(Error::LeaseGone { id: 0x1234 })));
    assert!(matches!(client.lease_keep_alive(lease.id).await, Err(Error::LeaseGone { .. })));
}

#[tokio::test]
async fn keep_alive_extends_lease_and_reports_its_loss() {
    let cluster = start(1).await;
    let client = cluster.client();
    let lease = client.lease_grant(2).await.expect("grant");
    let mut keeper = client.lease_keep_alive(lease.id).await.expect("kept");
    let beats = lease.ttl * 3 + 2;
    for _ in 0..beats {
        assert_eq!(keeper.renewed().await.expect("renewed").ttl, lease.ttl);
        assert!(keeper.remaining() > Duration::ZERO);
    }
    // More than the TTL has passed by now: renewals come at every third of it, the first at once.
    client.lease_revoke(lease.id).await.expect("still there");
    assert!(matches!(keeper.lost().await, Error::LeaseGone { .. }));
    assert_eq!(keeper.remaining(), Duration::ZERO);
    assert!(matches!(keeper.renewed().await, Err(Error::LeaseGone { .. })));
}

#[tokio::test]
async fn put_with_ttl_expires_and_leaves_no_lease_if_rejected() {
    let cluster = start(1).await;
    let client = cluster.client();
    let hour = Duration::from_secs(3600);
    let rejected = client.put("missing", "").ignore_value().ttl(hour).await;
    assert!(matches!(rejected, Err(Error::Rejected { .. })), "{rejected:?}");
    for invalid in [client.put("k", "v").lease(7).ttl(hour), client.put("k", "v").ttl(Duration::ZERO)] {
        assert!(matches!(invalid.await, Err(Error::InvalidArgument(_))));
    }
    assert_eq!(client.leases().await.expect("list").leases, []);

    let begun = Instant::now();
    let written = client.put("k", "v").ttl(Duration::from_millis(1)).await.expect("put");
    while let Some(kv) = client.get("k").await.expect("get").kvs.first() {
        assert!(kv.lease == written.lease && begun.elapsed() < Duration::from_secs(30), "{kv:?}");
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    assert!(written.ttl_s >= 1 && begun.elapsed().as_secs() >= written.ttl_s.unsigned_abs(), "{written:?}");
}

#[tokio::test]
async fn put_with_ttl_and_idempotency_key_is_executed_once() {
    let Some(cluster) = start_holdfast(1).await else { return };
    let (client, hour) = (cluster.client(), Duration::from_secs(3600));
    let put = |value| client.with_idempotency_key("once", hour).put("k", value).ttl(hour);
    let first = put("v").await.expect("put");
    assert_eq!(put("v").await.expect("repeated").lease, first.lease);
    assert!(put("other").await.expect_err("reused").message().contains("idempotency key"));
    let kv = client.get("k").await.expect("get").kvs.remove(0);
    assert_eq!((kv.version, kv.lease), (1, first.lease));
    assert_eq!(client.leases().await.expect("list").leases.len(), 1);

    client.lease_revoke(first.lease).await.expect("revoked");
    put("v").await.expect("repeated after the end of the lease");
    assert_eq!(client.get("k").await.expect("get").count, 0);
}

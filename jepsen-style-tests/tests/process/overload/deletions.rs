//! Commands that change more rows than they contain: deletions, and the end of leases.

use holdfast_client::{Delete, Put};
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};

use super::{expect_error, metric};

/// After a restart, all leases with the same TTL end at the same moment.
#[tokio::test(flavor = "multi_thread")]
async fn large_leases_expire_one_after_another() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1).flag("--max-txn-ops", 3000)).await;
    let (client, mut renewals) = (cluster.client(), Vec::new());
    for (prefix, keys) in [("a", 3000), ("b", 3000), ("c", 3000), ("d", 1), ("e", 1)] {
        let lease = client.lease_grant(5).await.unwrap().id;
        renewals.push(client.lease_keep_alive(lease).await.unwrap());
        let puts = (0..keys).map(|number| Put::new(format!("{prefix}/{number}"), "").lease(lease));
        puts.fold(client.txn(), |txn, put| txn.then(put)).await.unwrap();
    }
    drop(renewals);
    cluster.terminate(0).await;
    cluster.restart(0).await;
    until(WAIT_TIMEOUT, "the end of all leases", || async {
        let leases = metric(&cluster, 0, "holdfast_leases");
        let commands = cluster.log_text(0).matches("leases expired").count();
        if (leases, commands) == (0.0, 3) { Ok(()) } else { Err(format!("{leases} leases, {commands} commands")) }
    })
    .await;
    assert!(client.get("").prefix().await.unwrap().kvs.is_empty());
}

#[tokio::test(flavor = "multi_thread")]
async fn small_transaction_cannot_write_too_many_values_again() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1).flag("--max-delete-keys", 10)).await;
    let client = cluster.client();
    for number in 0..50 {
        client.put(format!("key/{number}"), vec![0; 1_400_000]).await.unwrap();
    }
    let touch = |keys| (0..keys).fold(client.txn(), |txn, n| txn.then(Put::new(format!("key/{n}"), "").ignore_value()));
    expect_error(touch(50).await, "transaction too large");
    for number in 1..50 {
        client.put(format!("key/{number}"), "small").await.unwrap();
    }
    touch(50).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_cannot_return_too_many_values() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1).flag("--max-delete-keys", 100)).await;
    let client = cluster.client();
    for number in 0..60 {
        client.put(format!("key/{number:02}"), vec![0; 1_400_000]).await.unwrap();
    }
    let too_large = "deletion too large: prev_kv";
    expect_error(client.delete("key/").prefix().prev_kv().await, too_large);
    let parts = (0..6).map(|part| Delete::new(format!("key/{part}")).prefix().prev_kv());
    expect_error(parts.fold(client.txn(), |txn, delete| txn.then(delete)).await, too_large);
    assert_eq!(client.delete("key/00").prefix().prev_kv().await.unwrap().prev_kvs.len(), 1);
    assert_eq!(client.delete("key/").prefix().await.unwrap().deleted, 59);
}

//! Commands that change more rows than they contain: deletions, and the end of leases.

use holdfast_client::{Client, Delete, Put};
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};

use super::policy::{PASSWORD, login};
use super::{expect_error, metric};

const TOO_LARGE: &str = "deletion too large: more than 10 keys";

fn spec() -> ProcessClusterSpec {
    ProcessClusterSpec::holdfast(1).flag("--max-delete-keys", 10).flag("--bcrypt-cost", 4)
}

async fn put_eleven_keys(client: &Client) {
    for number in 0..=10 {
        client.put(format!("key/{number:02}"), "").await.unwrap();
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn deletion_of_too_many_keys_is_rejected_and_works_in_parts() {
    let mut cluster = ProcessCluster::start(&spec()).await;
    let client = cluster.client();
    put_eleven_keys(&client).await;
    expect_error(client.delete("key/").prefix().await, TOO_LARGE);
    cluster.terminate(0).await;
    cluster.restart(0).await;
    let both = client.txn().then(Delete::new("key/0").prefix()).then(Delete::new("key/1").prefix());
    expect_error(both.await, TOO_LARGE);
    assert_eq!(client.delete("key/0").prefix().await.unwrap().deleted, 10);
    assert_eq!(client.delete("key/").prefix().await.unwrap().deleted, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn limit_neither_rejects_a_repetition_nor_reveals_the_size_of_a_forbidden_range() {
    let cluster = ProcessCluster::start(&spec()).await;
    let client = cluster.client();
    let delete = |key| client.with_idempotency_key(key, WAIT_TIMEOUT).delete("key/").prefix();
    assert_eq!(delete("first").await.unwrap().deleted, 0);
    put_eleven_keys(&client).await;
    assert_eq!(delete("first").await.unwrap().deleted, 0);
    expect_error(delete("second").await, TOO_LARGE);

    for user in ["root", "eve"] {
        client.user_add(user, Some(PASSWORD)).await.unwrap();
    }
    client.role_add("root").await.unwrap();
    client.user_grant_role("root", "root").await.unwrap();
    client.auth_enable().await.unwrap();
    expect_error(login(&cluster, "eve").delete("key/").prefix().await, "permission denied");
    expect_error(login(&cluster, "root").delete("key/").prefix().await, TOO_LARGE);
}

#[tokio::test(flavor = "multi_thread")]
async fn full_lease_takes_no_further_key() {
    let mut cluster = ProcessCluster::start(&spec()).await;
    let client = cluster.client();
    let lease = client.lease_grant(3600).await.unwrap().id;
    let attach = |keys| (0..keys).fold(client.txn(), |txn, n| txn.then(Put::new(format!("key/{n}"), "").lease(lease)));
    expect_error(attach(11).await, "lease too large");
    attach(10).await.unwrap();
    expect_error(client.put("other", "").lease(lease).await, "lease too large");
    cluster.terminate(0).await;
    cluster.restart(0).await;
    until(WAIT_TIMEOUT, "ten counted keys", || async {
        let keys = metric(&cluster, 0, "etcd_debugging_mvcc_keys_total");
        if keys == 10.0 { Ok(()) } else { Err(format!("{keys}")) }
    })
    .await;
    expect_error(client.txn().then(Put::new("other", "").lease(lease)).await, "lease too large");
    client.put("key/0", "changed").lease(lease).await.unwrap();
    client.put("key/0", "without a lease").await.unwrap();
    client.put("other", "").lease(lease).await.unwrap();
    client.lease_revoke(lease).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn long_keys_count_several_times() {
    let cluster = ProcessCluster::start(&spec()).await;
    let client = cluster.client();
    let lease = client.lease_grant(3600).await.unwrap().id;
    let [first, second] = ["a", "b"].map(|letter| letter.repeat(5 * 128 + 1));
    client.put(first, "").lease(lease).await.unwrap();
    expect_error(client.put(&*second, "").lease(lease).await, "lease too large");
    client.put(second, "").await.unwrap();
    expect_error(client.delete("").prefix().await, TOO_LARGE);
    assert_eq!(client.delete("b").prefix().await.unwrap().deleted, 1);
}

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
    let cluster = ProcessCluster::start(&spec()).await;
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

//! Scenarios of `--max-delete-keys`, which limits the keys of a deletion and of a lease.

use std::time::Duration;

use holdfast_admin::prelude::*;
use holdfast_client::{Client, Delete, Login, Options, Put};
use holdfast_jepsen::testbed::sim::{SimCluster, Trace};

use super::start_changed;
use crate::scenarios::basic::one_member;
use crate::scenarios::changes::wait_for;
use crate::scenarios::client::{as_client, assert_rejected, client_at, connect};
use crate::under_many_seeds;

const TIMEOUT: Duration = Duration::from_secs(60);
const TOO_LARGE: &str = "deletion too large: more than 10 keys";

async fn with_limit_of_ten(trace: Trace, test: impl AsyncFnOnce(&SimCluster, &Client) + Send + 'static) {
    let cluster = start_changed(&one_member(), &trace, |settings| settings.limits.delete_keys_max = 10).await;
    as_client(cluster, async move |cluster| test(cluster, &client_at(0, TIMEOUT)).await).await;
}

async fn put_eleven_keys(client: &Client) {
    for number in 0..=10 {
        client.put(format!("key/{number:02}"), "").await.expect("a write");
    }
}

/// The member then counts its keys again.
async fn restart(cluster: &SimCluster) {
    cluster.stop_gracefully(0).await;
    cluster.kill(0);
    cluster.restart(0);
    cluster.wait_leader(None).await;
}

/// A deletion of too many keys is rejected, also as several in one transaction. Its parts are accepted.
async fn deletion_in_parts(trace: Trace) {
    with_limit_of_ten(trace, async |cluster, client| {
        put_eleven_keys(client).await;
        assert_rejected(client.delete("key/").prefix().await, TOO_LARGE);
        restart(cluster).await;
        let both = client.txn().then(Delete::new("key/0").prefix()).then(Delete::new("key/1").prefix());
        assert_rejected(both.await, TOO_LARGE);
        assert_eq!(client.delete("key/0").prefix().await.expect("a deletion").deleted, 10);
        assert_eq!(client.delete("key/").prefix().await.expect("a deletion").deleted, 1);
    })
    .await;
}

/// The limit neither rejects a repetition, nor reveals the size of a range to a user without permission.
async fn repeated_and_forbidden_deletions(trace: Trace) {
    with_limit_of_ten(trace, async |_, client| {
        let delete = |key: &str| client.with_idempotency_key(key, TIMEOUT).delete("key/").prefix();
        assert_eq!(delete("first").await.expect("a deletion").deleted, 0);
        put_eleven_keys(client).await;
        assert_eq!(delete("first").await.expect("a repetition").deleted, 0);
        assert_rejected(delete("second").await, TOO_LARGE);

        for user in ["root", "eve"] {
            client.user_add(user, Some(user)).await.expect("a user");
        }
        client.user_grant_role("root", "root").await.expect("a grant");
        client.auth_enable().await.expect("authentication");
        for (user, error) in [("eve", "permission denied"), ("root", TOO_LARGE)] {
            let login = Some(Login { user: user.to_owned(), password: user.to_owned() });
            let client = connect([0], Options { login, ..Options::default() });
            assert_rejected(client.delete("key/").prefix().await, error);
        }
    })
    .await;
}

/// A lease with ten keys takes no further one, also after a restart. Its own keys can be written.
async fn full_lease(trace: Trace) {
    with_limit_of_ten(trace, async |cluster, client| {
        let lease = client.lease_grant(3600).await.expect("a lease").id;
        let put = |number: usize| Put::new(format!("key/{number}"), "").lease(lease);
        let attach = |keys: usize| (0..keys).fold(client.txn(), |txn, number| txn.then(put(number)));
        assert_rejected(attach(11).await, "lease too large");
        attach(10).await.expect("as many as the limit");
        assert_rejected(client.put("other", "").lease(lease).await, "lease too large");

        restart(cluster).await;
        let counted = |cluster: &SimCluster| cluster.server(0)?.member().key_counts().total();
        wait_for(cluster, "ten counted keys", |cluster| counted(cluster) == Some(10)).await;
        assert_rejected(client.txn().then(put(10)).await, "lease too large");
        client.put("key/0", "changed").lease(lease).await.expect("a key of the lease");
        client.put("key/0", "without a lease").await.expect("a write");
        client.put("other", "").lease(lease).await.expect("the lease has nine keys");
        client.lease_revoke(lease).await.expect("a revocation");
    })
    .await;
}

/// A key counts once for each 128 bytes.
async fn long_keys(trace: Trace) {
    with_limit_of_ten(trace, async |_, client| {
        let lease = client.lease_grant(3600).await.expect("a lease").id;
        let [first, second] = ["a", "b"].map(|letter| letter.repeat(5 * 128 + 1));
        client.put(first, "").lease(lease).await.expect("a key that counts six times");
        assert_rejected(client.put(&*second, "").lease(lease).await, "lease too large");
        client.put(second, "").await.expect("a write");
        assert_rejected(client.delete("").prefix().await, TOO_LARGE);
        assert_eq!(client.delete("b").prefix().await.expect("a deletion").deleted, 1);
    })
    .await;
}

#[test]
fn deletion_in_parts_under_many_seeds() {
    under_many_seeds(deletion_in_parts);
}

#[test]
fn repeated_and_forbidden_deletions_under_many_seeds() {
    under_many_seeds(repeated_and_forbidden_deletions);
}

#[test]
fn full_lease_under_many_seeds() {
    under_many_seeds(full_lease);
}

#[test]
fn long_keys_under_many_seeds() {
    under_many_seeds(long_keys);
}

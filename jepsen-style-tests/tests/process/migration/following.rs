//! Before the cut-over: the start, what clients may do meanwhile, and the abort.

use holdfast_admin::prelude::*;
use holdfast_admin::{Access, PermittedKeys};
use holdfast_client::proto::etcdserverpb::AuthenticateRequest;
use holdfast_client::proto::etcdserverpb::auth_client::AuthClient;
use holdfast_client::proto::v3lockpb::LockRequest;
use holdfast_client::proto::v3lockpb::lock_client::LockClient;
use holdfast_client::{AttachedKeys, Client, Compare, Delete, Get, Guard, Put, Txn};
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};
use tonic::transport::Endpoint;

use super::fixture::{DENIED, Migration, PASSWORD, expect_error, has_etcd, history, keys, put};
use crate::archive::fixture::{ctl, expect};

/// In the rejection of a call that has to wait for the cut-over.
const NOT_YET: &str = "migration";

/// Calls the server's lock service, which the Rust client does not use.
async fn lock_as_ann(cluster: &ProcessCluster, name: &'static str, lease: i64) -> Result<(), tonic::Status> {
    let channel = Endpoint::from_shared(cluster.endpoint(0)).unwrap().timeout(WAIT_TIMEOUT).connect_lazy();
    let login = AuthenticateRequest { name: "ann".to_owned(), password: PASSWORD.to_owned() };
    let token = AuthClient::new(channel.clone()).authenticate(login).await?.into_inner().token;
    let mut request = tonic::Request::new(LockRequest { name: name.into(), lease });
    request.metadata_mut().insert("token", token.parse().unwrap());
    LockClient::new(channel).lock(request).await.map(drop)
}

/// etcd would execute all of these, because they reach it with the login of root.
async fn expect_denied(ann: &Client, secret_lease: i64) {
    // First, because the lease and its key may not have arrived yet.
    expect_error(ann.lease_revoke(secret_lease).await, DENIED);
    expect_error(ann.put("app/key", "x").lease(secret_lease).await, DENIED);
    expect_error(ann.lease_time_to_live(secret_lease, AttachedKeys::List).await, DENIED);
    expect_error(ann.lease_keep_alive_once(secret_lease).await, DENIED);
    expect_error(ann.get("secret").await, DENIED);
    expect_error(ann.watch("secret").await, DENIED);
    expect_error(ann.put("config/mode", "x").await, DENIED);
    expect_error(ann.put("drop/key", "x").prev_kv().await, DENIED);
    expect_error(ann.delete("drop/key").prev_kv().await, DENIED);
    expect_error(ann.delete("app/").from_key().await, DENIED);
    expect_error(ann.compact(2).await, DENIED);
    let transactions = [
        Txn::new().when(Compare::value("secret").equal("guess")),
        Txn::new().then(Get::new("secret")),
        Txn::new().then(Put::new("secret", "x")),
        Txn::new().otherwise(Delete::new("secret")),
        Txn::new().then(Put::new("app/other", "x").lease(secret_lease)),
    ];
    for txn in transactions {
        expect_error(ann.txn().then(Put::new("app/key", "x")).then(txn.clone()).await, DENIED);
        expect_error(txn.with(ann).await, DENIED);
    }
}

async fn wait_access(client: &Client, key: &str, is_allowed: bool) {
    until(WAIT_TIMEOUT, "change of users", || async {
        match client.put(key, "value").await {
            Ok(_) if is_allowed => Ok(()),
            Err(error) if !is_allowed && error.message().contains(DENIED) => Ok(()),
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn forwarded_calls_have_the_permissions_of_their_user() {
    if !has_etcd() {
        return;
    }
    let migration = Migration::from_secured_etcd(1).await;
    let (etcd, root, ann) = (migration.at_source("root"), migration.at_target("root"), migration.at_target("ann"));
    put(&etcd, "config/mode", "on").await;
    migration.start("");

    let lease = ann.lease_grant(600).await.unwrap().id;
    let nested = Txn::new().when(Compare::value("config/mode").equal("on")).then(Put::new("app/key", "1").lease(lease));
    ann.txn().then(nested).then(Put::new("drop/key", "1")).await.unwrap();
    ann.lease_keep_alive_once(lease).await.unwrap();
    lock_as_ann(&migration.target, "app/lock", lease).await.unwrap();
    assert_eq!(etcd.lease_time_to_live(lease, AttachedKeys::List).await.unwrap().keys.len(), 2);

    let secret_lease = etcd.lease_grant(600).await.unwrap().id;
    let revision = etcd.put("secret", "value").lease(secret_lease).await.unwrap().header.unwrap().revision;
    expect_denied(&ann, secret_lease).await;
    assert!(lock_as_ann(&migration.target, "secret", lease).await.unwrap_err().message().contains(DENIED));
    expect_error(migration.target.client().put("app/key", "x").await, "user name is empty");
    expect_error(root.user_add("eve", Some(PASSWORD)).await, NOT_YET);
    expect_error(root.user_grant_role("ann", "root").await, NOT_YET);
    expect_error(root.auth_disable().await, NOT_YET);
    expect_error(root.guarded(Guard::key("secret", revision)).put("app/key", "x").await, NOT_YET);
    expect(&migration.ctl("--idempotency-key once put app/key x"), 1, &[NOT_YET]);
    assert_eq!(etcd.get("secret").await.unwrap().header.unwrap().revision, revision);
    ann.lease_revoke(lease).await.unwrap();
    assert_eq!(keys(&etcd, "app/").await, []);

    etcd.user_add("bob", Some(PASSWORD)).await.unwrap();
    etcd.user_grant_role("bob", "ann").await.unwrap();
    etcd.role_grant_permission("ann", Access::Write, PermittedKeys::prefix("new/")).await.unwrap();
    etcd.role_revoke_permission("ann", PermittedKeys::prefix("app/")).await.unwrap();
    wait_access(&ann, "app/key", false).await;
    wait_access(&migration.at_target("bob"), "new/key", true).await;
    migration.expect_equal_keys().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn abort_leaves_etcd_as_it_was_and_start_continues() {
    if !has_etcd() {
        return;
    }
    let migration = Migration::from_etcd().await;
    let (etcd, holdfast) = (migration.at_source("root"), migration.at_target("root"));
    let first = put(&etcd, "key", "at etcd").await;
    let start = format!("migrate start {}", migration.source_flags());
    let used = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    put(&used.client().with_timeout(WAIT_TIMEOUT), "own", "value").await;
    expect(&ctl(&used, &start), 1, &["not empty"]);
    expect(&ctl(&used, "get own"), 0, &["value"]);
    expect(&migration.ctl(&format!("{start} --prefix app/")), 1, &["prefix"]);

    migration.start("");
    assert_eq!(put(&holdfast, "key", "through Holdfast").await, first + 1);
    expect(&migration.ctl("migrate abort"), 0, &[]);
    expect_error(holdfast.put("key", "wrong").await, "aborted");
    expect_error(holdfast.get("key").serializable().await, "aborted");
    expect(&migration.ctl("migrate cutover --yes"), 1, &["aborted"]);
    assert!(migration.ctl("status").out().contains("docs/runbooks/migration.md"));
    assert_eq!(etcd.alarms().await.unwrap().alarms, []);
    assert_eq!(etcd.leases().await.unwrap().leases, []);
    assert_eq!(put(&etcd, "key", "at etcd again").await, first + 2, "the migration has made no revision");

    migration.start("");
    migration.cut_over();
    assert_eq!(history(&holdfast, "", first, first + 2).await, history(&etcd, "", first, first + 2).await);
    expect(&migration.ctl("migrate abort"), 1, &[]);
    assert_eq!(put(&holdfast, "key", "at Holdfast").await, first + 3);
}

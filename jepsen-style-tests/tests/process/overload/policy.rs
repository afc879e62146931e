//! Limits of tenants, and switches.

use std::time::{Duration, Instant};

use futures::future::{join_all, try_join_all};
use holdfast_admin::prelude::*;
use holdfast_admin::{Access, Limit, PermittedKeys, Switch, Tenant};
use holdfast_client::proto::etcdserverpb::kv_client::KvClient;
use holdfast_client::proto::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use holdfast_client::proto::metadata::DETAIL;
use holdfast_client::proto::v3lockpb::lock_client::LockClient;
use holdfast_client::proto::v3lockpb::{LockRequest, UnlockRequest};
use holdfast_client::{Client, Compare, Error, Get, Login, Options, Put, Txn};
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};
use tokio::time::timeout;
use tonic::Request;
use tonic_types::StatusExt as _;

use super::{channel, expect_error, metric};

const PASSWORD: &str = "password";

fn prefix(prefix: &str) -> Tenant {
    Tenant::Prefix(prefix.into())
}

fn login(cluster: &ProcessCluster, user: &str) -> Client {
    let options =
        Options { login: Some(Login { user: user.to_owned(), password: PASSWORD.to_owned() }), ..Options::default() };
    Client::connect([cluster.endpoint(0)], options).expect("an endpoint")
}

#[tokio::test(flavor = "multi_thread")]
async fn tenants_are_held_to_their_limits() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3).flag("--bcrypt-cost", 4)).await;
    let client = cluster.client();
    rates(&cluster).await;
    rates_of_running_reads(&cluster).await;
    rates_of_kept_values(&cluster).await;

    client.put("ann/old", "1").await.expect("a write");
    for user in ["root", "ann", "bob"] {
        client.user_add(user, Some(PASSWORD)).await.expect("a user");
        client.role_add(user).await.expect("a role");
        let own_keys = PermittedKeys::prefix(format!("{user}/"));
        client.role_grant_permission(user, Access::Readwrite, own_keys).await.expect("a permission");
        client.user_grant_role(user, user).await.expect("a role of a user");
    }
    client.auth_enable().await.expect("authentication");
    let [root, ann, bob] = ["root", "ann", "bob"].map(|user| login(&cluster, user));
    let (of_ann, limit) = (Tenant::User("ann".into()), Limit { keys: 2, stored_bytes: 100, ..Limit::default() });
    expect_error(ann.set_limit(of_ann.clone(), limit).await, "permission denied");
    root.set_limit(of_ann.clone(), limit).await.expect("root may");
    expect_error(ann.put("ann/large", vec![0; 100]).await, "user ann has 8 of 100 bytes");
    ann.put("ann/new", "1").await.expect("a second key");
    expect_error(ann.put("ann/third", "1").await, "user ann has 2 of 2 keys");
    assert_eq!(metric(&cluster, 0, r#"holdfast_requests_rejected_total{priority="p1",reason="storage_limit"}"#), 2.0);
    assert_eq!(metric(&cluster, 0, "holdfast_storage_limit_usage_ratio"), 1.0);

    root.put("box", "1").await.expect("a key that bob may not read");
    root.set_limit(prefix("bo"), Limit { keys: 1, ..Limit::default() }).await.expect("root may");
    expect_error(bob.put("bob/new", "1").await, "a limit that also counts keys of others");
    expect_error(root.put("bob/new", "1").await, "prefix bo has 1 of 1 keys");
    root.set_limit(prefix("bo"), Limit::default()).await.expect("root may");

    root.switch_off(Switch::Tenant(prefix("ann/")), "eve", "a secret").await.expect("root may");
    expect_error(ann.get("ann/new").await, "switched off: prefix ann/, by eve (as root): a secret");
    expect_error(bob.get("ann/new").await, "permission denied");
    let log_end = async || root.status(&cluster.endpoint(0)).await.expect("a status").raft_index;
    let before = log_end().await;
    for _ in 0..50 {
        expect_error(bob.put("ann/new", "").await, "permission denied");
    }
    assert!(log_end().await < before + 50, "writes without permission have entered the log");
    root.delete("ann/new").await.expect("root cleans up");
    root.switch_off(Switch::Tenant(Tenant::User("bob".into())), "root", "loop").await.expect("root may");
    expect_error(bob.put("bob/a", "").await, "switched off: user bob, by root: loop");
    root.put("root/a", "").await.expect("other tenants go on");
}

async fn rates(cluster: &ProcessCluster) {
    let client = cluster.client_of(0, WAIT_TIMEOUT);
    client.put("heavy/a", vec![0; 500_000]).await.expect("a write");
    client.set_limit(prefix("fast/"), Limit { requests_per_s: 5, ..Limit::default() }).await.expect("a limit");
    client.set_limit(prefix("heavy/"), Limit { bytes_per_s: 1000, ..Limit::default() }).await.expect("a limit");
    let kv = KvClient::new(channel(cluster));
    let get = async |key: &'static str| kv.clone().range(RangeRequest { key: key.into(), ..Default::default() }).await;
    let (begun, mut served) = (Instant::now(), 0);
    for _ in 0..200 {
        served += u32::from(get("fast/a").await.is_ok());
        get("other").await.expect("other tenants go on");
    }
    assert!(served >= 5 && f64::from(served) <= 5.0 * (begun.elapsed().as_secs_f64() + 1.0), "{served}");
    let series = r#"holdfast_requests_rejected_total{priority="p1",reason="rate_limit"}"#;
    assert_eq!(metric(cluster, 0, series), f64::from(200 - served));
    client.get("fast/a").await.expect("the client waits for its turn");

    client.get("h").prefix().await.expect("the response to a wider range does not count");
    get("heavy/a").await.expect("the size of a response is known only afterwards");
    let rejected = get("heavy/a").await.expect_err("the debt is not paid");
    assert_eq!(rejected.message(), "etcdserver: too many requests");
    assert_eq!(rejected.metadata().get(DETAIL).expect("a detail"), "prefix heavy/ is limited to 1000 bytes per second");
    expect_error(client.get("heavy/a").await, "too many requests: prefix heavy/ is limited to 1000 bytes per second");
    let delay = rejected.get_details_retry_info().and_then(|info| info.retry_delay).expect("RetryInfo");
    assert!((30..=60).contains(&delay.as_secs()), "{delay:?}");
}

async fn rates_of_running_reads(cluster: &ProcessCluster) {
    let client = cluster.client_of(0, WAIT_TIMEOUT);
    for key in (0..40).map(|number| format!("stream/{number}")).chain(["burst/a".to_owned()]) {
        client.put(key, vec![0; 200_000]).await.expect("a write");
    }
    for tenant in ["burst/", "stream/"] {
        client.set_limit(prefix(tenant), Limit { bytes_per_s: 5000, ..Limit::default() }).await.expect("a limit");
    }
    let kv = KvClient::new(channel(cluster));
    let all_of = |name| RangeRequest {
        key: format!("{name}/").into(),
        range_end: format!("{name}0").into(),
        ..Default::default()
    };
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    let reads = join_all((0..threads + 100).map(async |_| kv.clone().range(all_of("burst")).await)).await;
    assert!((1..=threads).contains(&reads.iter().flatten().count()), "reads that arrive together ignore the rate");

    let mut kv = kv.max_decoding_message_size(usize::MAX);
    let mut chunks = kv.range_stream(all_of("stream")).await.expect("a stream").into_inner();
    chunks.message().await.expect("the first chunk");
    assert!(timeout(Duration::from_millis(500), chunks.message()).await.is_err(), "a stream ignores the rate");
    client.switch_off(Switch::Tenant(prefix("stream/")), "eve", "incident 6").await.expect("a switch");
    assert!(chunks.message().await.map(drop).expect_err("it is off").message().contains("switched off"));
}

async fn rates_of_kept_values(cluster: &ProcessCluster) {
    let client = cluster.client_of(0, WAIT_TIMEOUT);
    client.put("kept/a", vec![0; 500_000]).await.expect("a write");
    client.set_limit(prefix("kept/"), Limit { bytes_per_s: 5000, ..Limit::default() }).await.expect("a limit");
    client.put("free", vec![0; 500_000]).await.expect("a write");
    let of_other = client.txn().then(Put::new("kept/b", "")).then(Put::new("free", "").ignore_value());
    of_other.await.expect("a value that does not count for the prefix");
    let mut kv = KvClient::new(channel(cluster));
    let again = PutRequest { key: "kept/a".into(), ignore_value: true, ..PutRequest::default() };
    kv.put(again.clone()).await.expect("the tenant has no debt");
    let rejected = kv.put(again).await.expect_err("the value was written again");
    assert_eq!(rejected.metadata().get(DETAIL).expect("a detail"), "prefix kept/ is limited to 5000 bytes per second");
}

#[tokio::test(flavor = "multi_thread")]
async fn switches_turn_features_off_and_on() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let client = cluster.client().with_timeout(WAIT_TIMEOUT);
    for first in (0..20_000).step_by(16) {
        let puts = (first..first + 16).map(|key| Put::new(format!("key/{key:05}"), ""));
        puts.fold(client.txn(), Txn::then).await.expect("a write");
    }
    expect_error(client.switch_off(Switch::LargeRanges, "eve", " ").await, "need an author and a reason");
    for switch in [Switch::LargeRanges, Switch::WatchHistory] {
        client.switch_off(switch, "eve", "incident 7").await.expect("a switch");
    }
    cluster.kill9(0);
    cluster.restart(0).await;
    let read_all = || client.get("key/").prefix();
    let watch_from = |revision| client.watch("key/").prefix().start_revision(revision);
    expect_error(read_all().await, "switched off: large-ranges, by eve: incident 7");
    let write_and_read = |prefix| client.txn().then(Put::new("other", "")).then(Get::new(prefix).prefix());
    expect_error(write_and_read("key/").await, "switched off: large-ranges");
    write_and_read("key/000").await.expect("a smaller range");
    let all_empty = Compare::value("key/").prefix().equal("");
    expect_error(client.txn().when(all_empty).then(Put::new("other", "")).await, "switched off: large-ranges");
    expect_error(client.delete("key/").prefix().prev_kv().await, "switched off: large-ranges");
    // The deletion alone is small enough.
    expect_guard_switched_off(&cluster, "key/0", "key/1").await;
    let warnings = client.topology().await.expect("a topology").warnings;
    assert!(warnings.iter().any(|text| text.starts_with("switched off: large-ranges, watch-history")), "{warnings:?}");
    expect_error(watch_from(2).await, "switched off: watch-history");
    assert_eq!(client.get("key/0").prefix().await.expect("a smaller range").count, 10_000);
    drop(watch_from(1200).await.expect("a client that reconnects"));
    assert_eq!(metric(&cluster, 0, r#"holdfast_switches_off{feature="large-ranges"}"#), 1.0);
    for switch in [Switch::LargeRanges, Switch::WatchHistory] {
        client.switch_on(switch).await.expect("a switch");
    }
    assert_eq!(read_all().await.expect("it is on again").count, 20_000);
    drop(watch_from(2).await.expect("it is on again"));

    let locks = LockClient::new(channel(&cluster));
    let lock = locks.clone().lock(LockRequest { name: "key/lock".into(), lease: 0 }).await.expect("a lock");
    let session = client.session(60).await.expect("a session");
    let clients_lock = session.lock("key/other").await.expect("a lock");
    let keyed = client.with_idempotency_key("used", WAIT_TIMEOUT);
    keyed.put("other", "").await.expect("a write");
    client.switch_off(Switch::Tenant(prefix("key/")), "eve", "incident 8").await.expect("a switch");
    expect_guard_switched_off(&cluster, "other", "").await;
    let grants = || metric(&cluster, 0, "etcd_debugging_lease_granted_total");
    let before = grants();
    locks.clone().lock(LockRequest { name: "key/new".into(), lease: 0 }).await.expect_err("it is off");
    assert_eq!(grants(), before, "a rejected lock was granted a lease");
    let unlock = async |key| locks.clone().unlock(UnlockRequest { key }).await;
    let key = lock.into_inner().key;
    let repeated = try_join_all((0..500).map(async |_| keyed.delete(key.clone()).await.or_else(unless_reused))).await;
    expect_error(repeated, "switched off");
    let release = async |key| unlock(key).await.map(drop).map_err(|status| status.to_string());
    until(WAIT_TIMEOUT, "a tenant can release its locks", || release(key.clone())).await;
    clients_lock.unlock().await.expect("also those that it has built from transactions");
    assert!(unlock("key/00007".into()).await.expect_err("no key of a lock").message().contains("switched off"));
    until(WAIT_TIMEOUT, "a release may be repeated", || release("key/lock/1".into())).await;
    let flood = try_join_all((0..500).map(|_| unlock("key/lock/1".into()))).await;
    assert!(flood.expect_err("but not without a limit").message().contains("switched off"));
}

/// For a deletion whose guard reads all of `key/`.
async fn expect_guard_switched_off(cluster: &ProcessCluster, start: &'static str, end: &'static str) {
    let mut guarded = Request::new(DeleteRangeRequest { key: start.into(), range_end: end.into(), prev_kv: true });
    for (name, value) in [("holdfast-guard-name", "key"), ("holdfast-guard-token", "2")] {
        guarded.metadata_mut().insert(name, value.parse().expect("plain text"));
    }
    let status = KvClient::new(channel(cluster)).delete_range(guarded).await.map(drop).expect_err("it is off");
    assert!(status.message().contains("switched off"), "{status}");
}

fn unless_reused<T: Default>(error: Error) -> Result<T, Error> {
    if error.message().contains("key reused") { Ok(T::default()) } else { Err(error) }
}

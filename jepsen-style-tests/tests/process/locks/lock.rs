//! The Lock service.

use std::time::{Duration, Instant};

use holdfast_client::proto::v3lockpb::{LockRequest, LockResponse};
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT};
use tokio::task::JoinHandle;
use tonic::{Code, Request, Response, Status};

use super::stubs::{
    A_WHILE, LONG_TTL_S, SHORT_TTL_S, Stubs, code_through_recipe, created, is_holdfast, lease, queue_of,
};

#[tokio::test(flavor = "multi_thread")]
async fn lock_is_exclusive_and_fifo() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(3)).await;
    let client = cluster.client();
    let (one, other) = (Stubs::of(&cluster, 0).await, Stubs::of(&cluster, 1).await);
    let (first, second) = (lease(&client, LONG_TTL_S).await, lease(&client, LONG_TTL_S).await);

    let held = one.acquire("jobs", first).await.expect("a free lock is given at once");
    let token = held.metadata().get("holdfast-fencing-token").map(|token| token.to_str().expect("digits").to_owned());
    let held = held.into_inner();
    assert_eq!(held.key, format!("jobs/{first:x}"));
    let header = held.header.expect("answers have headers");
    let revision = created(&client, &held.key).await;
    assert_eq!(header.revision, revision);
    if is_holdfast(&cluster) {
        assert_eq!(token, Some(revision.to_string()), "the token is the create revision of the key");
    }
    let again = one.acquire("jobs", first).await.expect("the holder has it already").into_inner();
    assert_eq!(again.key, held.key);

    let waiter = other.clone();
    let mut waiting = tokio::spawn(async move { waiter.acquire("jobs", second).await });
    queue_of(&client, "jobs", 2).await;
    assert!(tokio::time::timeout(A_WHILE, &mut waiting).await.is_err(), "a lock has two holders");
    other.release(&held.key).await.expect("any client may unlock");
    let next = waiting.await.expect("no panic").expect("the lock passes on");
    let later = next.metadata().get("holdfast-fencing-token").map(|token| token.to_str().expect("digits").to_owned());
    let next = next.into_inner();
    assert_eq!(next.key, format!("jobs/{second:x}"));
    let newer = created(&client, &next.key).await;
    assert!(newer > revision, "tokens grow");
    assert!(next.header.expect("answers have headers").revision > newer, "the answer is of when it was the first");
    if is_holdfast(&cluster) {
        assert_eq!(later, Some(newer.to_string()));
    }
    other.release(&next.key).await.expect("unlocked");
    other.release(&next.key).await.expect("unlocking twice is unlocking once");
    queue_of(&client, "jobs", 0).await;
}

/// Each check has a lock of its own. The first counts all leases, and the last leaves one that expires.
#[tokio::test(flavor = "multi_thread")]
async fn lock_calls_are_canceled_repeated_and_rejected() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(1)).await;
    canceled_waiter_leaves_the_queue(&cluster).await;
    repeated_call_keeps_its_queue_position(&cluster).await;
    lock_errors_match_etcd(&cluster).await;
}

async fn lock_errors_match_etcd(cluster: &ProcessCluster) {
    let (client, stubs) = (cluster.client(), Stubs::of(cluster, 0).await);
    let unknown = stubs.acquire("errors", 77).await.expect_err("there is no such lease");
    let code = code_through_recipe(cluster, Code::NotFound);
    assert_eq!((unknown.code(), unknown.message()), (code, "etcdserver: requested lease not found"));
    let nameless = stubs.release(b"").await.expect_err("there is no such key");
    let code = code_through_recipe(cluster, Code::InvalidArgument);
    assert_eq!((nameless.code(), nameless.message()), (code, "etcdserver: key is not provided"));

    // The server creates a lease of a minute, which is not renewed.
    let held = stubs.acquire("errors", 0).await.expect("locked").into_inner();
    let key = std::str::from_utf8(&held.key).expect("text").to_owned();
    let made = i64::from_str_radix(key.strip_prefix("errors/").expect("in its queue"), 16).expect("a lease");
    let ttl = client.lease_time_to_live(made, holdfast_client::AttachedKeys::List).await.expect("the lease exists");
    assert_eq!((ttl.granted_ttl, ttl.keys.len()), (60, 1));
}

async fn canceled_waiter_leaves_the_queue(cluster: &ProcessCluster) {
    let (client, stubs) = (cluster.client(), Stubs::of(cluster, 0).await);
    let mut leases = Vec::new();
    for _ in 0..4 {
        leases.push(lease(&client, LONG_TTL_S).await);
    }
    let held = stubs.acquire("jobs", leases[0]).await.expect("locked").into_inner();

    // The client disconnects, but its lease stays.
    let (gone, id) = (Stubs::of(cluster, 0).await, leases[1]);
    let waiting = tokio::spawn(async move { gone.acquire("jobs", id).await });
    queue_of(&client, "jobs", 2).await;
    waiting.abort();
    queue_of(&client, "jobs", 1).await;

    // The client's deadline passes.
    let mut request = Request::new(LockRequest { name: "jobs".into(), lease: leases[2] });
    request.set_timeout(A_WHILE);
    let late = stubs.lock().lock(request).await.expect_err("the lock is held");
    assert!(matches!(late.code(), Code::DeadlineExceeded | Code::Cancelled), "{late:?}");
    queue_of(&client, "jobs", 1).await;

    // Neither of them blocks the next client.
    let (next, id) = (stubs.clone(), leases[3]);
    let waiting = tokio::spawn(async move { next.acquire("jobs", id).await });
    queue_of(&client, "jobs", 2).await;
    stubs.release(&held.key).await.expect("unlocked");
    waiting.await.expect("no panic").expect("the lock passes on");

    // A lease created by the server is revoked too.
    let before = client.leases().await.expect("leases").leases.len();
    let mut request = Request::new(LockRequest { name: "jobs".into(), lease: 0 });
    request.set_timeout(A_WHILE);
    stubs.lock().lock(request).await.expect_err("the lock is held");
    queue_of(&client, "jobs", 1).await;
    if is_holdfast(cluster) {
        assert_eq!(client.leases().await.expect("leases").leases.len(), before);
    }
}

/// A call on its own connection, for the lock `repeated`, which is held.
async fn waiting_call(cluster: &ProcessCluster, lease: i64) -> JoinHandle<Result<Response<LockResponse>, Status>> {
    let stubs = Stubs::of(cluster, 0).await;
    let mut waiting = tokio::spawn(async move { stubs.acquire("repeated", lease).await });
    assert!(tokio::time::timeout(A_WHILE, &mut waiting).await.is_err(), "a lock has two holders");
    waiting
}

/// A client that calls again with the same lease gets the lock, though the end of its first call is noticed later.
async fn repeated_call_keeps_its_queue_position(cluster: &ProcessCluster) {
    if !is_holdfast(cluster) {
        return;
    }
    let (client, stubs) = (cluster.client(), Stubs::of(cluster, 0).await);
    let (first, second) = (lease(&client, LONG_TTL_S).await, lease(&client, LONG_TTL_S).await);
    let held = stubs.acquire("repeated", first).await.expect("locked").into_inner();
    let (gone, mut again) = (waiting_call(cluster, second).await, waiting_call(cluster, second).await);
    gone.abort();
    assert!(tokio::time::timeout(A_WHILE, &mut again).await.is_err(), "it waits");
    stubs.release(&held.key).await.expect("unlocked");
    let next = again.await.expect("no panic").expect("the lock passes on").into_inner();
    assert_eq!(next.key, format!("repeated/{second:x}"));

    // If both calls are gone, nothing remains.
    let (gone, again) = (waiting_call(cluster, first).await, waiting_call(cluster, first).await);
    queue_of(&client, "repeated", 2).await;
    gone.abort();
    again.abort();
    queue_of(&client, "repeated", 1).await;
    created(&client, &next.key).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lock_ends_with_its_lease() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(3)).await;
    let client = cluster.client();
    let (one, other) = (Stubs::of(&cluster, 0).await, Stubs::of(&cluster, 1).await);
    let (brief, long) = (lease(&client, SHORT_TTL_S).await, lease(&client, LONG_TTL_S).await);
    let begun = Instant::now();
    one.acquire("jobs", brief).await.expect("locked");
    tokio::time::timeout(WAIT_TIMEOUT, other.acquire("jobs", long))
        .await
        .expect("in time")
        .expect("the lock passes on");
    assert!(begun.elapsed() > Duration::from_secs(1), "the lease had its time");

    // A waiter whose lease ends gets an error at once; with etcd only when the lock is free.
    if is_holdfast(&cluster) {
        let ends = lease(&client, LONG_TTL_S).await;
        let waiter = one.clone();
        let waiting = tokio::spawn(async move { waiter.acquire("jobs", ends).await });
        queue_of(&client, "jobs", 2).await;
        client.lease_revoke(ends).await.expect("revoked");
        let response = tokio::time::timeout(WAIT_TIMEOUT, waiting).await.expect("in time").expect("no panic");
        let response = response.expect_err("its key is gone");
        assert_eq!((response.code(), response.message()), (Code::Unknown, "mutex: session is expired"));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn waiter_survives_leader_change() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(3)).await;
    let client = cluster.client();
    let leader = cluster.wait_leader(None).await;
    let followers: Vec<usize> = (0..3).filter(|index| *index != leader).collect();
    let (one, other) = (Stubs::of(&cluster, followers[0]).await, Stubs::of(&cluster, followers[1]).await);
    let (first, second) = (lease(&client, LONG_TTL_S).await, lease(&client, LONG_TTL_S).await);
    let held = one.acquire("jobs", first).await.expect("locked").into_inner();
    let waiting = tokio::spawn(async move { other.acquire("jobs", second).await });
    queue_of(&client, "jobs", 2).await;
    cluster.kill9(leader);
    cluster.wait_leader(Some(leader)).await;
    client.delete(held.key.to_vec()).await.expect("unlocked");
    let next = tokio::time::timeout(WAIT_TIMEOUT, waiting).await.expect("in time").expect("no panic");
    assert_eq!(next.expect("the lock passes on").into_inner().key, format!("jobs/{second:x}"));
}

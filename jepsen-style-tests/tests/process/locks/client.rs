//! Locks and elections of the Rust client.

use std::time::Duration;

use futures::StreamExt;
use futures::future::join_all;
use holdfast_admin::prelude::*;
use holdfast_admin::{Access, PermittedKeys};
use holdfast_client::{Client, Code, Error, Leadership, Lock, Login, Options};
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};

use super::stubs::{A_WHILE, LONG_TTL_S, Stubs, is_holdfast, lease, queue_of};

#[tokio::test(flavor = "multi_thread")]
async fn client_lock_reports_its_loss() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(1)).await;
    let client = cluster.client();
    // With a short TTL, as a lost lease is noticed at the next renewal, after a third of it.
    let first = client.lock("jobs", 6).await.expect("a free lock is given at once");
    assert_eq!(first.key(), format!("jobs/{:x}", first.session().lease()).as_bytes());

    // A client that gives up leaves the queue.
    let given_up = tokio::time::timeout(A_WHILE, client.lock("jobs", LONG_TTL_S)).await;
    assert!(given_up.is_err(), "a lock has two holders");
    queue_of(&client, "jobs", 1).await;

    // A holder that loses its session is notified, and the next client gets the lock, here through the gRPC API.
    let (stubs, other) = (Stubs::of(&cluster, 0).await, lease(&client, LONG_TTL_S).await);
    let waiting = tokio::spawn(async move { stubs.acquire("jobs", other).await });
    queue_of(&client, "jobs", 2).await;
    client.lease_revoke(first.session().lease()).await.expect("the lease ends");
    let why = tokio::time::timeout(WAIT_TIMEOUT, first.lost()).await.expect("in time");
    assert!(matches!(why, Error::LeaseGone { .. }), "{why:?}");
    let held = waiting.await.expect("no panic").expect("the lock passes on").into_inner();

    if is_holdfast(&cluster) {
        let rejected = first.guarded().put("x", "late").await.expect_err("the lock has moved on");
        assert!(matches!(rejected, Error::Rejected { code: Code::FailedPrecondition, .. }), "{rejected:?}");
        assert!(rejected.message().contains("since newer revision"), "{rejected}");
        let rejected = first.guarded().delete("x").await.expect_err("the lock has moved on");
        assert!(matches!(rejected, Error::Rejected { code: Code::FailedPrecondition, .. }), "{rejected:?}");
        assert_eq!(client.get("x").await.expect("read").count, 0);
    }
    client.delete(held.key.to_vec()).await.expect("unlocked");
    let next = client.lock("jobs", LONG_TTL_S).await.expect("the lock is free");
    assert!(next.token() > first.token(), "tokens grow");
    if is_holdfast(&cluster) {
        next.guarded().put("x", "good").await.expect("the holder writes");
        let txn = next.guarded().txn().then(holdfast_client::Put::new("y", "good"));
        assert!(txn.await.expect("the holder writes").succeeded);
    } else {
        let rejected = next.guarded().put("x", "good").await.expect_err("etcd knows nothing of guards");
        assert_eq!(rejected.code(), Some(Code::Unimplemented));
    }
    next.unlock().await.expect("unlocked");
    queue_of(&client, "jobs", 0).await;
    assert_eq!(client.leases().await.expect("leases").leases.len(), 1, "sessions end with their locks");
}

/// In the same and in different sessions.
#[tokio::test(flavor = "multi_thread")]
async fn client_locks_survive_leader_loss() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(3)).await;
    let client = cluster.client();
    let session = client.session(LONG_TTL_S).await.expect("a session");
    let first = session.lock("jobs").await.expect("locked");
    let waiter = client.clone();
    let waiting = tokio::spawn(async move { waiter.lock("jobs", LONG_TTL_S).await });
    queue_of(&client, "jobs", 2).await;
    let leader = cluster.wait_leader(None).await;
    cluster.kill9(leader);
    first.unlock().await.expect("unlocked, as soon as there is a leader");
    let next = tokio::time::timeout(WAIT_TIMEOUT, waiting).await.expect("in time").expect("no panic");
    let next = next.expect("the lock passes on");
    drop(next);
    queue_of(&client, "jobs", 0).await;
    session.close().await.expect("closed");
}

#[tokio::test(flavor = "multi_thread")]
async fn client_locks_and_elects() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(1)).await;
    client_locks_again_in_one_session(&cluster).await;
    client_election_reports_leader_to_observers(&cluster).await;
}

/// A program that takes and releases the same lock again and again in one session.
async fn client_locks_again_in_one_session(cluster: &ProcessCluster) {
    let client = cluster.client();
    let session = client.session(LONG_TTL_S).await.expect("a session");
    let mut tokens = Vec::new();
    for _ in 0..100 {
        let lock = session.lock("jobs").await.expect("no other client wants it");
        let held = client.get(lock.key()).await.expect("read").kvs.into_iter().next();
        assert_eq!(held.map(|kv| kv.create_revision), Some(lock.token()), "released by an earlier handle");
        tokens.push(lock.token());
        // Released in the background.
        drop(lock);
    }
    assert!(tokens.is_sorted_by(|earlier, later| earlier < later), "{tokens:?}");

    let (first, second) = (session.lock("jobs").await.expect("locked"), session.lock("jobs").await.expect("held"));
    assert_eq!(first.token(), second.token());
    drop(first);
    let given_up = tokio::time::timeout(A_WHILE, client.lock("jobs", LONG_TTL_S)).await;
    assert!(given_up.is_err(), "a lock has two holders");
    // Released though the caller does not wait for the answer.
    assert!(futures::FutureExt::now_or_never(second.unlock()).is_none());
    queue_of(&client, "jobs", 0).await;
}

async fn campaign(client: &Client, value: &str) -> Result<Leadership, Error> {
    client.campaign("chief", value, LONG_TTL_S).await
}

async fn client_election_reports_leader_to_observers(cluster: &ProcessCluster) {
    let client = cluster.client();
    assert_eq!(client.leader("chief").await.expect("the query succeeds"), None);
    let mut leaders = client.observe("chief");
    let first = campaign(&client, "one").await.expect("elected");
    let candidate = client.clone();
    let waiting = tokio::spawn(async move { campaign(&candidate, "two").await });
    queue_of(&client, "chief", 2).await;
    first.proclaim("one a").await.expect("it leads");
    assert_eq!(client.leader("chief").await.expect("the query succeeds").expect("a leader").value, "one a");
    first.resign().await.expect("resigned");
    let second = waiting.await.expect("no panic").expect("the leadership passes on");
    let mut reported = Vec::new();
    while reported.last().is_none_or(|value| value != "two") {
        let next = tokio::time::timeout(WAIT_TIMEOUT, leaders.next()).await.expect("in time").expect("it goes on");
        reported.push(String::from_utf8(next.expect("it goes on").value.to_vec()).expect("text"));
    }
    // The observer may have started late.
    assert!(reported == ["one", "one a", "two"] || reported == ["one a", "two"] || reported == ["two"], "{reported:?}");
    client.lease_revoke(second.session().lease()).await.expect("the lease ends");
    let rejected = second.proclaim("late").await.expect_err("it leads no more");
    assert!(matches!(rejected, Error::Rejected { .. }), "{rejected:?}");
}

/// A new leader restarts the TTL, so the session outlives the calls that have failed.
#[tokio::test(flavor = "multi_thread")]
async fn client_leaves_no_key_in_a_queue_after_an_outage() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(1)).await;
    let client = cluster.client_of(0, Duration::from_secs(2));
    let session = client.session(5).await.expect("a session");
    let _held = session.lock("held").await.expect("locked");
    let released = session.lock("released").await.expect("locked");
    // As if the creation below was executed, and its response lost.
    let key = format!("wanted/{:x}", session.lease());
    client.put(key, "").lease(session.lease()).await.expect("a key");

    cluster.pause(0);
    let kill = async {
        tokio::time::sleep(Duration::from_secs(1)).await;
        cluster.kill9(0);
    };
    let (wanted, again, unlocked, ()) =
        tokio::join!(session.lock("wanted"), session.lock("held"), released.unlock(), kill);
    cluster.restart(0).await;
    for (name, length) in [("wanted", 0), ("released", 0), ("held", 1)] {
        queue_of(&client, name, length).await;
    }
    for result in [wanted.map(drop), again.map(drop), unlocked] {
        assert!(matches!(result, Err(Error::OutcomeUnknown { .. })), "{result:?}");
    }
}

/// The failed deletion could still arrive, so the next lock must have another key.
#[tokio::test(flavor = "multi_thread")]
async fn client_does_not_reuse_the_key_of_a_failed_unlock() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(1)).await;
    let session = cluster.client_of(0, Duration::from_secs(2)).session(5).await.expect("a session");
    // The client removes the keys in their order, so that of the last lock is still there below.
    let locks = join_all((10..50).map(|name| session.lock(name.to_string()))).await;
    let token = locks.last().and_then(|lock| lock.as_ref().ok()).expect("locked").token();
    cluster.kill9(0);
    let unlocked = join_all(locks.into_iter().flatten().map(Lock::unlock)).await;
    assert!(unlocked.iter().all(Result::is_err));
    cluster.restart(0).await;
    let lock =
        until(WAIT_TIMEOUT, "the lock", || async { session.lock("49").await.map_err(|error| error.to_string()) });
    assert!(lock.await.token() > token);
}

/// The session lives on, so its key would block the queue for ever.
#[tokio::test(flavor = "multi_thread")]
async fn client_removes_the_key_of_a_rejected_unlock_once_it_may() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(1).flag("--bcrypt-cost", 4)).await;
    let admin = cluster.client();
    for name in ["root", "ann"] {
        admin.role_add(name).await.expect("a role");
        admin.user_add(name, Some(name)).await.expect("a user");
        admin.user_grant_role(name, name).await.expect("a role of a user");
    }
    admin.auth_enable().await.expect("authentication");
    let [root, ann] = ["root", "ann"].map(|name| {
        let login = Some(Login { user: name.to_owned(), password: name.to_owned() });
        Client::connect(cluster.endpoints(), Options { login, ..Options::default() }).expect("a client")
    });
    root.user_grant_role("ann", "root").await.expect("all permissions");
    let session = ann.session(LONG_TTL_S).await.expect("a session");
    let locks = [session.lock("a").await, session.lock("b").await];
    root.user_revoke_role("ann", "root").await.expect("no permissions");
    for lock in locks {
        let unlocked = lock.expect("locked").unlock().await;
        assert!(matches!(unlocked, Err(Error::Rejected { .. })), "{unlocked:?}");
    }
    // The removal of `a`, which is still rejected, must not hold up that of `b`.
    for name in ["b", "a"] {
        queue_of(&root, name, 1).await;
        root.role_grant_permission("ann", Access::Readwrite, PermittedKeys::prefix(name)).await.expect("a permission");
        queue_of(&root, name, 0).await;
    }
}

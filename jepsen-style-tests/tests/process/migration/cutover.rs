//! The cut-over: what is kept, and that at most one cluster accepts writes.

use std::time::Duration;

use holdfast_admin::prelude::*;
use holdfast_client::proto::authorizes_while_fenced;
use holdfast_client::{AttachedKeys, Client, Delete, Options, Put};
use holdfast_jepsen::testbed::process::{
    End, Load, ProcessClusterSpec, Rule, WAIT_TIMEOUT, command, holdfastctl_bin, until,
};

use super::fixture::{
    DENIED, FENCED, Migration, PASSWORD, events_until, expect_error, has_etcd, history, keys, put, revision_of,
    wait_deleted,
};
use crate::archive::fixture::{ctl, expect};

/// Long enough for a renewal on a busy machine.
const TTL_S: i64 = 5;

/// Writes versions, deletions, a key that was created again, and a revoked lease. Returns the compacted revision.
async fn write_history(client: &Client) -> i64 {
    let mut compacted = 0;
    for number in 0..10 {
        compacted = put(client, &format!("app/{}", number % 3), &number.to_string()).await;
    }
    let revoked = client.lease_grant(600).await.unwrap().id;
    client.put("app/revoked", "value").lease(revoked).await.unwrap();
    client.txn().then(Put::new("large", "x".repeat(700_000))).then(Delete::new("app/1")).await.unwrap();
    client.lease_revoke(revoked).await.unwrap();
    client.put("app/1", [0, 255]).await.unwrap();
    client.put([255, 0], "").await.unwrap();
    client.compact(compacted).await.unwrap();
    compacted
}

async fn users_of(client: &Client) -> String {
    let (users, roles) = (client.user_list().await.unwrap().users, client.role_list().await.unwrap().roles);
    format!(
        "{:?}",
        (users, roles, client.user_get("ann").await.unwrap().roles, client.role_get("ann").await.unwrap().perm)
    )
}

/// A version that lets ann act as root while it is fenced needs the operator's word that she cannot reach it.
async fn cut_over_without_opening_etcd(migration: &Migration) {
    let (root, ann) = (migration.at_source("root"), migration.at_source("ann"));
    let version = root.status(&migration.source.endpoint(0)).await.unwrap().version;
    if authorizes_while_fenced(&version) {
        migration.cut_over();
        expect_error(ann.role_add("of-ann").await, DENIED);
    } else {
        expect(&migration.ctl("migrate cutover --yes"), 1, &[version.as_str(), "--etcd-is-isolated"]);
        assert_eq!(root.alarms().await.unwrap().alarms, []);
        expect_error(ann.role_add("of-ann").await, DENIED);
        expect(&migration.ctl("migrate cutover --yes --etcd-is-isolated"), 0, &[]);
        ann.role_add("of-ann").await.expect("the reason for the rejection");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn cutover_keeps_history_users_watches_and_locks_and_fences_etcd() {
    if !has_etcd() {
        return;
    }
    let mut migration = Migration::from_secured_etcd(3).await;
    let (etcd, root, ann) = (migration.at_source("root"), migration.at_target("root"), migration.at_target("ann"));
    let compacted = write_history(&etcd).await;
    let lease = etcd.lease_grant(600).await.unwrap().id;
    let copied = etcd.put("app/leased", "value").lease(lease).await.unwrap().header.unwrap().revision;
    let (users, events) = (users_of(&etcd).await, history(&etcd, "", compacted + 1, copied).await);
    let oldest = etcd.get("").prefix().revision(compacted).await.unwrap().kvs;
    let wrong_login = migration.source_flags().replace(PASSWORD, "wrong");
    expect(&migration.ctl(&format!("migrate start {wrong_login}")), 1, &["authentication failed"]);
    expect(&migration.ctl(&format!("migrate check {}", migration.source_flags())), 0, &[]);
    migration.start("");

    let mut watch = ann.watch("app/").prefix().start_revision(copied + 1).await.unwrap();
    let lock = ann.lock("app/lock", 60).await.unwrap();
    let load = Load::start_with_clients(vec![ann.clone(), ann.clone()], ann.clone(), "app/load/", 16);
    load.wait_writes(20).await;
    expect(&migration.ctl("migrate verify"), 0, &["equal"]);
    cut_over_without_opening_etcd(&migration).await;
    // The second run finds that all is done.
    migration.cut_over();
    load.wait_writes(20).await;
    let written = load.stop().await.check(&ann, "app/load/").await;
    assert_eq!((written.failed, written.unknown), (0, 0));
    lock.guarded().put("app/guarded", "still the holder").await.unwrap();
    let last = put(&ann, "app/last", "value").await;
    let seen: Vec<i64> = events_until(&mut watch, last).await.iter().map(revision_of).collect();
    assert_eq!(seen, Vec::from_iter(copied + 1..=last));

    let cutover_revision = migration.wait_phase("moved").await["cutover_revision"].clone();
    assert_eq!(etcd.get("app/last").await.unwrap().header.unwrap().revision, cutover_revision);
    assert_eq!(history(&root, "", compacted + 1, copied).await[..events.len()], events);
    assert_eq!(root.get("").prefix().revision(compacted).await.unwrap().kvs, oldest);
    expect_error(root.get("app/0").revision(compacted - 1).await, "compacted");
    let kept = root.lease_time_to_live(lease, AttachedKeys::List).await.unwrap();
    assert_eq!((kept.granted_ttl, kept.keys), (600, vec!["app/leased".into()]));
    assert_eq!(users_of(&root).await, users);
    expect_error(ann.put("large", "x").await, DENIED);
    root.user_add("bob", None).await.unwrap();

    expect_error(etcd.put("app/late", "value").await, FENCED);
    expect(&migration.ctl("migrate finish"), 0, &[]);
    migration.wait_phase("finished").await;
    migration.source.kill9(0);
    migration.source.spawn(0);
    expect_error(migration.at_source("root").put("app/late", "value").await, FENCED);
}

#[tokio::test(flavor = "multi_thread")]
async fn moved_lease_lives_while_it_is_renewed_at_etcd() {
    if !has_etcd() {
        return;
    }
    let migration = Migration::from_etcd().await;
    let (etcd, holdfast) = (migration.at_source("root"), migration.at_target("root"));
    migration.start("");
    let mut sessions = Vec::new();
    for (client, key) in [(&holdfast, "moved"), (&etcd, "left-behind"), (&etcd, "abandoned")] {
        let lease = client.lease_grant(TTL_S).await.unwrap().id;
        sessions.push(client.lease_keep_alive(lease).await.unwrap());
        client.put(key, "value").lease(lease).await.unwrap();
    }
    let _watch = etcd.watch("key").await.unwrap();
    expect(&migration.ctl("migrate cutover"), 1, &["--yes"]);
    migration.cut_over();

    drop(sessions.pop());
    wait_deleted(&holdfast, "abandoned").await;
    migration.wait_status("held lease", |status| status["progress"]["held_leases"] == 1).await;
    assert_eq!(keys(&holdfast, "left-behind").await.len(), 1);

    let fence = etcd.alarms().await.unwrap().alarms.remove(0);
    etcd.alarm_disarm(fence.member_id, fence.alarm()).await.unwrap();
    migration.wait_problem("fence").await;
    expect(&migration.ctl("migrate finish --yes"), 0, &[]);
    wait_deleted(&holdfast, "left-behind").await;
    assert_eq!(keys(&holdfast, "moved").await.len(), 1);
}

/// Kills the leader, another member and `holdfastctl` while etcd is fenced. `etcd` bypasses the proxy. Returns the
/// killed members.
async fn interrupt_cutover(migration: &mut Migration, etcd: &Client) -> [usize; 2] {
    let (links, leader) = (migration.source.links().clone(), migration.target.wait_leader(None).await);
    // The steps after the fence then take long enough to be interrupted.
    links.set(End::Node(0), End::Clients, Rule::delayed(Duration::from_millis(250), Duration::ZERO));
    let mut cutover = command(&holdfastctl_bin());
    cutover.args(["--endpoints", &migration.target.endpoint(leader), "migrate", "cutover", "--yes"]);
    let mut cutover = cutover.spawn().unwrap();
    until(WAIT_TIMEOUT, "fence", || async { etcd.alarms().await.unwrap().alarms.pop().ok_or_else(String::new) }).await;
    links.set(End::Node(0), End::Clients, Rule::held());
    let killed = [leader, (leader + 1) % 3];
    killed.iter().for_each(|node| migration.target.kill9(*node));
    cutover.kill().unwrap();
    cutover.wait().unwrap();
    links.clear();
    killed
}

#[tokio::test(flavor = "multi_thread")]
async fn cutover_that_loses_its_quorum_is_undone_when_the_quorum_returns() {
    if !has_etcd() {
        return;
    }
    let mut migration = Migration::new(&ProcessClusterSpec::etcd(1).proxied(1), 3).await;
    let url = migration
        .source
        .args(0)
        .into_iter()
        .find_map(|arg| Some(arg.strip_prefix("--listen-client-urls=")?.to_owned()));
    let etcd = Client::connect(url, Options::default()).unwrap().with_timeout(WAIT_TIMEOUT);
    let holdfast = migration.at_target("root");
    let first = put(&etcd, "key", "first").await;
    migration.start("");

    let killed = interrupt_cutover(&mut migration, &etcd).await;
    expect_error(etcd.put("key", "wrong").await, FENCED);
    let status = ctl(&migration.target, "migrate status").combined_output();
    for text in ["NO QUORUM", "alarm disarm", "docs/runbooks/migration.md"] {
        assert!(status.contains(text), "{text:?} is not in\n{status}");
    }

    migration.target.spawn(killed[1]);
    assert!(migration.wait_phase("following").await["reason"].is_string());
    assert_eq!(put(&holdfast, "key", "second").await, first + 1);
    assert_eq!(put(&etcd, "key", "third").await, first + 2);
    migration.target.restart(killed[0]).await;
    migration.cut_over();
    migration.expect_equal_keys().await;
    expect_error(etcd.put("key", "wrong").await, FENCED);
    assert_eq!(put(&holdfast, "key", "fourth").await, first + 3);
}

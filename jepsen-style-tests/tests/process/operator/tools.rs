//! The tools while members are down or paused, or a zone is lost.

use std::time::{Duration, Instant};

use holdfast_admin::JoinAs;
use holdfast_admin::prelude::*;
use holdfast_jepsen::testbed::process::{
    CommandOutput, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfastctl_bin, run, until,
};

/// The default of `--command-timeout`, with a margin for a busy machine.
const LIMIT: Duration = Duration::from_secs(20);

/// As documented in docs/operate/status.md.
const OK: i32 = 0;
const AT_RISK: i32 = 10;
const UNAVAILABLE: i32 = 11;
const NO_ANSWER: i32 = 2;

fn ctl(endpoints: &[String], words: &str) -> CommandOutput {
    let mut args = vec![format!("--endpoints={}", endpoints.join(","))];
    args.extend(words.split(' ').map(str::to_owned));
    tokio::task::block_in_place(|| run(&holdfastctl_bin(), &args, "", LIMIT))
}

/// Runs the commands side by side, so that their waits for a member overlap. Each must succeed within `limit`.
fn expect_success_within(limit: Duration, endpoints: &[String], commands: &[&str]) {
    let expect_success = |words: &str| {
        let begun = Instant::now();
        let ran = ctl(endpoints, words);
        assert_eq!(ran.code, Some(0), "{words}: {}", ran.combined_output());
        assert!(begun.elapsed() < limit, "{words} took {:?}", begun.elapsed());
    };
    tokio::task::block_in_place(|| {
        std::thread::scope(|scope| {
            for words in commands {
                scope.spawn(move || expect_success(words));
            }
        });
    });
}

/// An election may be in progress. The first line must begin with `begin`.
async fn expect_topology(endpoints: &[String], code: i32, begin: &str) -> CommandOutput {
    until(WAIT_TIMEOUT, &format!("topology that reports {begin:?}"), || async {
        let ran = ctl(endpoints, "topology");
        if ran.code == Some(code) && ran.out().starts_with(begin) { Ok(ran) } else { Err(ran.combined_output()) }
    })
    .await
}

#[tokio::test(flavor = "multi_thread")]
async fn topology_counts_members_that_are_up() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let all = cluster.endpoints();
    let leader = cluster.wait_leader(None).await;
    let (frozen, last) = ((leader + 1) % 3, (leader + 2) % 3);
    expect_topology(&all, OK, "OK: 3 of 3 voters up").await;

    cluster.pause(frozen);
    let ran = expect_topology(&all, AT_RISK, "AT RISK: 2 of 3 voters up").await;
    assert!(ran.out().contains("unreachable"), "{}", ran.combined_output());
    assert!(ran.err().contains(&format!("member unreachable: {}", cluster.name(frozen))), "{}", ran.combined_output());

    cluster.kill9(last);
    let lost = "NO QUORUM: 1 of 3 voters up, 2 needed";
    expect_topology(&all, UNAVAILABLE, lost).await;
    // Any running member can answer, given only its own address.
    expect_topology(&[cluster.endpoint(leader)], UNAVAILABLE, lost).await;
    let unanswered = ctl(&[cluster.endpoint(last), cluster.endpoint(frozen)], "topology");
    assert_eq!(unanswered.code, Some(NO_ANSWER), "{}", unanswered.combined_output());
    // `member list` works without a quorum.
    let list = ctl(&[cluster.endpoint(leader)], "member list");
    assert!(list.code == Some(0) && list.out().lines().count() == 3, "{}", list.combined_output());
    assert!(list.err().contains("not confirmed by a quorum"), "{}", list.combined_output());

    cluster.resume(frozen);
    expect_topology(&all, AT_RISK, "AT RISK: 2 of 3 voters up").await;
    cluster.spawn(last);
    expect_topology(&all, OK, "OK: 3 of 3 voters up").await;
}

/// The kernel accepts connections for a paused process.
#[tokio::test(flavor = "multi_thread")]
async fn tools_skip_frozen_member() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let leader = cluster.wait_leader(None).await;
    for frozen in [(leader + 1) % 3, leader] {
        cluster.pause(frozen);
        cluster.wait_leader(Some(frozen)).await;
        let all = cluster.endpoints();
        // The first endpoint is selected at random.
        for _round in 0..6 {
            let commands = ["put k v", "get k", "lease grant 60", "lock l true", "member list", "alarm list"];
            expect_success_within(Duration::from_secs(5), &all, &commands);
        }
        let status = ctl(&all, "endpoint status");
        assert_eq!((status.code, status.out().lines().count()), (Some(1), 2), "{}", status.combined_output());
        cluster.resume(frozen);
        cluster.wait_caught_up(frozen).await;
    }
}

/// It was added, and has no client URL yet.
#[tokio::test(flavor = "multi_thread")]
async fn tools_show_a_member_without_client_url() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let added = cluster.client().member_add(["http://127.0.0.1:9"], JoinAs::Learner).await.expect("an addition");
    let id = added.member.expect("the answer names the member").id;
    for words in ["endpoint status --cluster", "endpoint health --cluster"] {
        let ran = ctl(&cluster.endpoints(), words);
        assert_eq!(ran.code, Some(1), "{words}: {}", ran.combined_output());
        let out = ran.out();
        let row = out.lines().find(|line| line.starts_with(&format!("member {id:x}")));
        assert!(row.is_some_and(|row| row.contains("no client URL")), "{words}: {}", ran.combined_output());
        assert_eq!(out.lines().count(), 2, "{words}: {}", ran.combined_output());
    }
    let defrag = ctl(&cluster.endpoints(), "defrag --cluster");
    assert_eq!(defrag.code, Some(0), "{}", defrag.combined_output());
    assert!(defrag.err().contains("no client URL"), "{}", defrag.combined_output());
}

/// A starting member rejects requests early enough to repeat them on another one.
#[tokio::test(flavor = "multi_thread")]
async fn tools_skip_starting_member() {
    let working = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let mut waiting = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(3));
    waiting.spawn(0);
    waiting.wait_for_log(0, "waiting for bootstrap quorum").await;
    // The other initial members are down.
    let topology = ctl(&waiting.endpoints(), "topology");
    assert_eq!(topology.code, Some(NO_ANSWER), "{}", topology.combined_output());
    let reason = "waiting for bootstrap quorum: 1 of 3 ready; no answer from ";
    assert!(topology.err().contains(reason), "{}", topology.combined_output());
    let endpoints = [waiting.endpoint(0), working.endpoint(0)];
    // The first endpoint is selected at random.
    expect_success_within(Duration::from_secs(4), &endpoints, &["put k v"; 8]);
}

#[tokio::test(flavor = "multi_thread")]
async fn hash_of_a_revision_survives_its_compaction() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let (client, endpoint) = (cluster.client(), cluster.endpoint(0));
    for (key, value) in [("a", "1"), ("b", "1"), ("a", "2")] {
        client.put(key, value).await.expect("a write");
    }
    let revision = client.delete("b").await.expect("a deletion").header.expect("a header").revision;
    client.put("a", "3").await.expect("a later write");
    let hash = async |revision| client.hash_kv(&endpoint, revision).await.expect("a hash").hash;
    let before = hash(revision).await;
    assert!(before != hash(revision - 1).await && before != hash(revision + 1).await);
    for compacted in [revision - 1, revision] {
        client.compact(compacted).physical().await.expect("a compaction");
        assert_eq!(hash(revision).await, before, "after the compaction of {compacted}");
    }
}

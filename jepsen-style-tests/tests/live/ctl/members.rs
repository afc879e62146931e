//! `wait`, and members by name, while members fail. commands.txt has them on a healthy cluster.

use std::io::{BufRead, BufReader};
use std::process::{Command, Stdio};

use holdfast_admin::prelude::*;
use holdfast_jepsen::testbed::process::{command, holdfastctl_bin};

use crate::cluster::{addresses, find_leader, start_holdfast};

fn holdfastctl(endpoints: &str, words: &str) -> Command {
    let mut ctl = command(&holdfastctl_bin());
    ctl.args(["--endpoints", endpoints]).args(words.split(' '));
    ctl
}

#[track_caller]
fn expect(endpoints: &str, words: &str, code: i32, expected: &str) {
    let output = holdfastctl(endpoints, words).output().expect("runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(output.status.code() == Some(code) && text.contains(expected), "{words}: {}\n{text}", output.status);
}

#[tokio::test]
async fn only_the_member_that_is_down_may_stop() {
    let Some(mut cluster) = start_holdfast(3).await else { return };
    let first = &cluster.endpoint(0);
    expect(first, "wait --ready --timeout 30s", 0, "READY");
    expect(first, "wait --ok-to-stop n9", 128, "has n1, n2, n3");
    cluster.kill9(2);
    expect(first, "wait --ok-to-stop n3 --timeout 30s", 0, "OK TO STOP: n3");
    expect(first, "wait --ready n2 --timeout 30s", 0, "READY: n2");
    expect(first, "wait --ok-to-stop n2 --timeout 1s", 11, "NOT OK TO STOP: n2: 1 of 3 voters would be left");
    expect(first, "wait --ready --timeout 0", 11, "NOT READY: member n3 is unreachable");
    cluster.kill9(1);
    expect(first, "wait --ok-to-stop n3 --timeout 0", 11, "NO QUORUM");
    expect(first, "member remove n9", 128, "has n1, n2, n3");
    cluster.kill9(0);
    expect(first, "wait --ready --timeout 1s", 2, "not running");
}

#[tokio::test]
async fn advice_for_a_pod_uses_kubectl() {
    let Some(mut cluster) = start_holdfast(3).await else { return };
    let first = &cluster.endpoint(0);
    cluster.kill9(2);
    expect(first, "wait --ok-to-stop n3 --timeout 30s", 0, "");
    expect(first, "status", 10, "run:   systemctl start holdfast      # on n3\n");
    expect(first, "member update n3 --peer-urls http://kv-2.prod.svc.invalid:2380", 0, "updated");
    expect(first, "wait --ready n1 --timeout 30s", 0, "");
    expect(first, "status", 10, "run:   kubectl -n prod describe pod kv-2\n");
    // The console shows the member's own answer.
    let topology = cluster.client().topology().await.expect("an answer");
    assert!(topology.problems.iter().any(|it| it.command == "kubectl -n prod describe pod kv-2"), "{topology:?}");
    expect("kv-2.prod.svc.invalid:2379", "status", 2, "run:   kubectl -n prod ");
}

#[tokio::test]
async fn wait_outlasts_frozen_members_but_not_a_wrong_password() {
    let Some(mut cluster) = start_holdfast(3).await else { return };
    let all = &cluster.endpoints().join(",");
    for words in ["user add root:secret", "user grant-role root root", "auth enable"] {
        expect(all, words, 0, "");
    }
    expect(all, "--user root:wrong wait --ready --timeout 30s", 1, "authentication failed");
    expect(all, "wait --ready --timeout 30s", 1, "use --user");

    (0..3).for_each(|member| cluster.pause(member));
    let mut wait = holdfastctl(all, "--user root:secret wait --ready --timeout 60s");
    let mut wait = wait.stderr(Stdio::piped()).stdout(Stdio::null()).spawn().expect("runs");
    let mut reasons = BufReader::new(wait.stderr.take().expect("piped")).lines().map(|line| line.expect("text"));
    assert!(reasons.next().is_some_and(|line| line.starts_with("Waiting: no answer")));
    cluster.resume(0);
    assert!(reasons.any(|line| line.contains("NO QUORUM")));
    (1..3).for_each(|member| cluster.resume(member));
    let rest: Vec<_> = reasons.collect();
    assert!(wait.wait().expect("reaped").success(), "{rest:?}");
}

#[tokio::test]
async fn members_are_changed_by_name_through_a_follower() {
    let Some(cluster) = start_holdfast(3).await else { return };
    let client = cluster.client();
    let leader = find_leader(&cluster, &client).await;
    let (given, target) = ((leader + 1) % 3, (leader + 2) % 3);
    let follower = &cluster.endpoint(given);
    let [leader, target] = [leader, target].map(|member| cluster.name(member));
    expect(follower, "wait --ready --timeout 30s", 0, "READY");
    expect(follower, &format!("move-leader {target}"), 0, "Leadership transferred");
    expect(follower, "status", 10, &format!("leader {target}"));
    expect(follower, &format!("member promote {leader}"), 1, "can only promote a learner");

    let members = client.member_list().await.expect("a list").members;
    let old = members.iter().find(|member| member.name == leader).expect("listed");
    let update = format!("member update {leader} --peer-urls {},http://127.0.0.1:9", old.peer_ur_ls[0]);
    expect(follower, &update, 0, &format!("{:x} updated", old.id));
    expect(follower, &format!("member remove {leader}"), 0, &format!("{:x} removed", old.id));
}

#[tokio::test]
async fn endpoints_of_unrelated_clusters_are_an_error() {
    let (Some(one), Some(other)) = (start_holdfast(1).await, start_holdfast(1).await) else { return };
    for cluster in [&one, &other] {
        // A new cluster describes itself once it has applied its first entries.
        cluster.client().put("k", "v").await.expect("written");
    }
    let endpoints = [addresses(&one), addresses(&other)].concat();
    for words in ["put k v", "get k", "lock k true", "topology"] {
        let output = holdfastctl(&endpoints.join(","), words).output().expect("runs");
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(error.contains("unrelated") && endpoints.iter().all(|it| error.contains(it)), "{words}: {output:?}");
    }
}

//! `holdfastctl status` names the cause of an incident and the next command, and the first alert agrees. The tests of
//! full disks, damaged states and expired certificates check it too.

use std::time::Duration;

use holdfast_admin::JoinAs;
use holdfast_admin::prelude::*;
use holdfast_client::{Client, Get, Login, Options, Put};
use holdfast_jepsen::testbed::process::{
    End, ProcessCluster, ProcessClusterSpec, Rule, WAIT_TIMEOUT, expect_first_alert, expect_status, holdfastctl_bin,
    run, until,
};
use rand::Rng;

use crate::archive::fixture::{ctl, expect};

pub fn endpoints(cluster: &ProcessCluster, nodes: &[usize]) -> Vec<String> {
    let urls: Vec<String> = nodes.iter().map(|node| cluster.endpoint(*node)).collect();
    vec![format!("--endpoints={}", urls.join(","))]
}

#[tokio::test(flavor = "multi_thread")]
async fn killed_and_frozen_members_are_distinguished() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let (all, first) = (endpoints(&cluster, &[0, 1, 2]), endpoints(&cluster, &[0]));
    expect_status(&all, 0, &["Writes:    yes", "the loss of 1 more voter, or of any one zone", "Problems:  0"]).await;

    cluster.pause(1);
    let frozen = ["member unreachable: n2", ": frozen", "since: ", "systemctl status holdfast      # on n2"];
    let last_spare = ["one more failure stops writes", "Problems:  1"];
    let status = expect_status(&all, 10, &[&frozen[..], &last_spare].concat()).await;
    expect_first_alert(&cluster.endpoints(), "HoldfastMemberDown", &status).await;

    cluster.resume(1);
    cluster.kill9(2);
    let killed = [": not running", "systemctl start holdfast      # on n3"];
    let status = expect_status(&all, 10, &[killed, last_spare].concat()).await;
    expect_first_alert(&cluster.endpoints(), "HoldfastMemberDown", &status).await;

    cluster.pause(1);
    let stopped =
        ["Writes:    NO", "--consistency=s", "none in zone b, c", "1. NO QUORUM", "s)\n   run:   holdfastctl topology"];
    let texts = [&frozen[..], &killed, &stopped].concat();
    expect_status(&all, 11, &texts).await;
    expect_first_alert(&cluster.endpoints(), "HoldfastNoQuorum", &expect_status(&first, 11, &texts).await).await;

    cluster.kill9(0);
    expect_status(&all, 2, &["No member answers", ": not running", ": frozen", "Problems:  3"]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn member_that_is_cut_off_from_its_peers_is_not_called_dead() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3).proxied_peers(1)).await;
    [1, 2].into_iter().for_each(|other| cluster.links().set_both(End::Node(0), End::Node(other), Rule::held()));
    // Its own view is that of a lost quorum.
    let texts = ["Writes:    yes", "member unreachable: n1", "answers this client, but not its peers"];
    expect_status(&endpoints(&cluster, &[0]), 10, &texts).await;
}

async fn enable_auth(cluster: &ProcessCluster) -> Login {
    let (client, login) = (cluster.client(), Login { user: "root".to_owned(), password: "password".to_owned() });
    client.user_add("root", Some(login.password.as_str())).await.expect("a user");
    client.role_add("root").await.expect("a role");
    client.user_grant_role("root", "root").await.expect("a role of a user");
    client.auth_enable().await.expect("authentication");
    login
}

#[tokio::test(flavor = "multi_thread")]
async fn login_during_an_election_does_not_make_members_look_frozen() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3).flag("--bcrypt-cost", 4)).await;
    let login = enable_auth(&cluster).await;
    let root = Client::connect(cluster.endpoints(), Options { login: Some(login), ..Options::default() });
    let leader = cluster.wait_leader(None).await;
    cluster.pause(leader);
    let problems = root.expect("endpoints").diagnose().await.expect("a diagnosis").problems;
    assert!(problems.iter().filter(|problem| problem.text.contains("frozen")).count() <= 1, "{problems:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_that_receives_a_snapshot_does_not_count_for_writes() {
    let spec = ProcessClusterSpec::holdfast(3).flag("--snapshot-count", 20).flag("--snapshot-catchup-entries", 1);
    catch_up_slowly(spec, "receiving a snapshot").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn voter_that_lacks_few_large_entries_does_not_count_for_writes() {
    catch_up_slowly(ProcessClusterSpec::holdfast(3), "its log lacks").await;
}

/// Stops a follower, which then misses a minute's worth of its link. Returns the leader, it, and the other follower.
async fn leave_follower_behind(cluster: &mut ProcessCluster) -> [usize; 3] {
    let leader = cluster.wait_leader(None).await;
    let receiver = (leader + 1) % 3;
    cluster.kill9(receiver);
    let (client, mut value) = (cluster.client_of(leader, Duration::from_secs(30)), vec![0; 200_000]);
    for key in 0..300 {
        rand::rng().fill_bytes(&mut value);
        // The small values follow, so that the checkpoint has the large ones.
        client.put(key.to_string(), if key < 150 { value.clone() } else { Vec::new() }).await.expect("a put");
    }
    cluster.links().set_both(End::Node(leader), End::Node(receiver), Rule::throttled(500_000));
    [leader, receiver, (leader + 2) % 3]
}

#[tokio::test(flavor = "multi_thread")]
async fn root_gets_the_status_while_a_new_leader_waits_for_a_voter() {
    let spec = ProcessClusterSpec::holdfast(3).flag("--bcrypt-cost", 4).proxied_peers(1);
    let mut cluster = ProcessCluster::start(&spec).await;
    let [leader, receiver, other] = leave_follower_behind(&mut cluster).await;
    let options = Options { login: Some(enable_auth(&cluster).await), ..Options::default() };
    // So that the next leader has applied `auth enable`.
    Client::connect([cluster.endpoint(other)], options).expect("an endpoint").get("key").await.expect("a get");
    cluster.links().set_both(End::Node(other), End::Node(receiver), Rule::throttled(500_000));
    cluster.kill9(leader);
    cluster.spawn(receiver);
    for order in [&[other][..], &[receiver, leader, other]] {
        let args = [endpoints(&cluster, order), vec!["--user=root:password".to_owned()]].concat();
        expect_status(&args, 11, &["Writes:    NO", "1. CATCHING UP"]).await;
    }
}

async fn catch_up_slowly(spec: ProcessClusterSpec, progress: &str) {
    let mut cluster = ProcessCluster::start(&spec.proxied_peers(1)).await;
    let [leader, receiver, other] = leave_follower_behind(&mut cluster).await;
    let (all, client) = (endpoints(&cluster, &[0, 1, 2]), cluster.client_of(leader, Duration::from_secs(30)));
    cluster.spawn(receiver);
    expect_status(&all, 10, &["Writes:    yes", "one more failure stops writes", progress]).await;

    cluster.kill9(other);
    expect_status(&all, 11, &["Writes:    NO", "Reads:     yes", "1. CATCHING UP", progress, "to bring back"]).await;
    expect_first_alert(&cluster.endpoints(), "HoldfastNoQuorum", "docs/runbooks/quorum-loss.md").await;

    cluster.links().set_both(End::Node(leader), End::Node(receiver), Rule::default());
    expect_status(&all, 10, &["Writes:    yes", "Problems:  1"]).await;
    client.put("after", "").await.expect("a put");
}

#[tokio::test(flavor = "multi_thread")]
async fn new_member_does_not_report_earlier_membership_changes() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let replaced = (cluster.wait_leader(None).await + 1) % 3;
    // So that the first members and the removal do not arrive in one append.
    for _ in 0..20 {
        cluster.client().put("key", vec![0; 1_000_000]).await.expect("a put");
    }
    cluster.kill9(replaced);
    cluster.remove_member(replaced).await;
    cluster.wipe(replaced);
    cluster.add_member(replaced, JoinAs::Voter).await;
    cluster.spawn(replaced);
    cluster.wait_caught_up_within(replaced, Duration::from_secs(60)).await;
    assert!(!cluster.log_text(replaced).contains("removed member"));
}

#[tokio::test(flavor = "multi_thread")]
async fn advertised_url_of_another_cluster_gets_no_login_and_stops_maintenance() {
    let other = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3).flag("--bcrypt-cost", 4)).await;
    cluster.terminate(1).await;
    cluster.add_flag(1, &format!("--advertise-client-urls={}", other.endpoint(0)));
    cluster.restart(1).await;
    let mut args = endpoints(&cluster, &[0]);
    let texts = ["member unreachable for this client: n2", "leads to another cluster"];
    expect_status(&args, 10, &texts).await;

    let Login { user, password } = enable_auth(&cluster).await;
    // It would reject the password, and `status` does not report a rejection beside a working leader.
    let admin = other.client();
    admin.user_add("root", None).await.expect("a user");
    admin.user_grant_role("root", "root").await.expect("a role of a user");
    admin.auth_enable().await.expect("authentication");
    args.push(format!("--user={user}:{password}"));
    expect_status(&args, 10, &texts).await;

    for (command, too_late) in [("gameday member n3", "--allow-gameday"), ("upgrade plan", "READY.")] {
        let args: Vec<_> = args.iter().cloned().chain(command.split(' ').map(str::to_owned)).collect();
        until(WAIT_TIMEOUT, "a refusal", || async {
            let output =
                tokio::task::block_in_place(|| run(&holdfastctl_bin(), &args, "", WAIT_TIMEOUT)).combined_output();
            assert!(!output.contains(too_late), "{command} went on: {output}");
            if output.contains("cluster ID mismatch") { Ok(()) } else { Err(output) }
        })
        .await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn quotas_and_missing_zones_are_problems_before_writes_stop() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3).zones(&["a", "b", ""])).await;
    let all = endpoints(&cluster, &[0, 1, 2]);
    expect_status(&all, 10, &["the loss of 1 more voter; zones are unknown", "Problems:  1"]).await;

    // Random, so that the size is the same in memory and in files.
    let mut value = vec![0; 1_000_000];
    for number in 0..4 {
        rand::rng().fill_bytes(&mut value);
        cluster.client().put(format!("large/{number}"), value.clone()).await.expect("a write");
    }
    let leader = cluster.wait_leader(None).await;
    for (offset, quota, problem) in [(1, 4_600_000, "quota nearly full: n"), (2, 1_000_000, "quota too small: n")] {
        let follower = (leader + offset) % 3;
        cluster.kill9(follower);
        cluster.add_flag(follower, &format!("--quota-backend-bytes={quota}"));
        cluster.spawn(follower);
        expect_status(&all, 10, &["Writes:    yes", &format!("{problem}{}", follower + 1), "alarms.md#nospace"]).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn switches_and_differing_settings_are_not_green() {
    let mut cluster = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(3));
    let flags = [
        (0, "--quota-backend-bytes=1073741824"),
        (1, "--auto-compaction-retention=2h"),
        (2, "--auto-compaction-retention=120m"),
        (2, "--max-txn-ops=500"),
    ];
    flags.into_iter().for_each(|(node, flag)| cluster.add_flag(node, flag));
    (0..3).for_each(|node| cluster.spawn(node));
    cluster.wait_formed().await;
    let all = endpoints(&cluster, &[0, 1, 2]);
    let differing = ["--quota-backend-bytes is 1", "is 2h on n2, n3; not set on n1", "is 128 on n1, n2; 500 on n3"];
    expect_status(&all, 10, &[&differing[..], &["Writes:    yes\n", "Problems:  3"]].concat()).await;

    expect(&ctl(&cluster, "switch off prefix-writes --prefix a/ --reason test"), 0, &[]);
    expect_status(&all, 10, &["Writes:    yes, except"]).await;
    expect(&ctl(&cluster, "switch off prefix-writes --all --reason test"), 0, &[]);
    expect_status(&all, 11, &["Writes:    NO, they are switched off", "Reads:     yes"]).await;
    expect(&ctl(&cluster, "topology"), 11, &["READ ONLY"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn large_responses_to_keyed_writes_are_a_problem_and_stop_no_write() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let client = cluster.client().with_timeout(WAIT_TIMEOUT);
    client.put("large", vec![0; 60_000]).await.expect("a put");
    for round in 0..50 {
        let keyed = (0..50).map(|key| client.with_idempotency_key(format!("{round}-{key}"), Duration::from_secs(900)));
        let writes = keyed.map(async |keyed| keyed.txn().then(Get::new("large")).then(Put::new("small", "")).await);
        futures::future::try_join_all(writes).await.expect("space for the records");
    }
    expect_status(&endpoints(&cluster, &[0]), 10, &["idempotency records nearly full"]).await;
    expect(&ctl(&cluster, "events"), 0, &["idempotency records nearly full"]);
}

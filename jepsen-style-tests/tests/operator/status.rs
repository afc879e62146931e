//! `holdfastctl status` names the cause of an incident and the next command, and the first alert agrees. The tests of
//! full disks, damaged states and expired certificates check it too.

use holdfast_client::{Client, Login, Options};
use holdfast_jepsen::testbed::process::{
    End, ProcessCluster, ProcessClusterSpec, Rule, expect_first_alert, expect_status,
};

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

#[tokio::test(flavor = "multi_thread")]
async fn login_during_an_election_does_not_make_members_look_frozen() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3).flag("--bcrypt-cost", 4)).await;
    let (client, login) = (cluster.client(), Login { user: "root".to_owned(), password: "password".to_owned() });
    client.user_add("root", Some(login.password.as_str())).await.expect("a user");
    client.role_add("root").await.expect("a role");
    client.user_grant_role("root", "root").await.expect("a role of a user");
    client.auth_enable().await.expect("authentication");
    let root = Client::connect(cluster.endpoints(), Options { login: Some(login), ..Options::default() });
    let leader = cluster.wait_leader(None).await;
    cluster.pause(leader);
    let problems = root.expect("endpoints").diagnose().await.expect("a diagnosis").problems;
    assert!(problems.iter().filter(|problem| problem.text.contains("frozen")).count() <= 1, "{problems:?}");
}

//! With authentication on, the peer port serves only members, also without TLS.

use holdfast_jepsen::testbed::process::{NodeIndex, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};
use holdfast_node::net::{self, Dialer};
use holdfast_node::raft::{PeerError, peer_client};
use holdfast_proto::peer::raft_client::RaftClient;
use holdfast_proto::peer::{Envelope, HelloRequest, ProposeRequest, VoteRequest};

use super::{login_of_root, set_up};
use crate::archive::fixture::{ctl, expect};

const NOT_RECORDED: &str = "at a peer URL that is recorded for it";

async fn with_users() -> ProcessCluster {
    let spec = ProcessClusterSpec::holdfast(3).flag("--bcrypt-cost", 4).flag("--audit-log-path", "stderr");
    let mut cluster = ProcessCluster::prepare(&spec);
    (0..3).for_each(|node| cluster.spawn_empty(node));
    expect(&ctl(&cluster, "init --timeout=60s"), 0, &["created"]);
    expect(&ctl(&cluster, "wait --ready --timeout=60s"), 0, &[]);
    set_up(&cluster).await;
    cluster
}

fn as_root(cluster: &ProcessCluster, command: &str) {
    expect(&ctl(cluster, &format!("--user {} {command}", login_of_root())), 0, &[]);
}

async fn wait_ready(cluster: &ProcessCluster, node: NodeIndex) {
    cluster.wait_for_log(node, "ready to serve").await;
    as_root(cluster, "wait --ready --timeout=60s");
}

#[tokio::test(flavor = "multi_thread")]
async fn only_members_and_announced_ones_pass_the_peer_port() {
    let mut cluster = with_users().await;
    let leader = cluster.wait_leader(None).await;
    let url = cluster.peer_url(leader);
    let hello = peer_client(net::connect(&url, &Dialer::default()).unwrap()).hello(HelloRequest::default()).await;
    let hello = hello.expect("Hello needs no proof").into_inner();
    let from_member = *hello.voters.iter().find(|id| **id != hello.member_id).unwrap();
    let (cluster_id, to_member) = (hello.cluster_id, hello.member_id);
    let envelope = Some(Envelope { cluster_id, from_member, to_member, ..Envelope::default() });
    let channel = net::connect(&url, &Dialer::default()).unwrap();
    let proposed = peer_client(channel.clone()).propose(ProposeRequest { envelope, ..Default::default() }).await;
    let voted = RaftClient::new(channel).vote(VoteRequest { envelope, ..Default::default() }).await;
    for rejection in [proposed.unwrap_err(), voted.unwrap_err()] {
        assert_eq!(PeerError::of(&rejection), Some(PeerError::NotProven), "{rejection}");
    }

    // A new name, and the name of a member that is down, both at an unknown URL.
    let lost = (leader + 1) % 3;
    cluster.kill9(lost);
    let (added, impostor) = (cluster.add_machine("a"), cluster.add_machine("a"));
    cluster.add_flag(impostor, &format!("--name={}", cluster.name(lost)));
    [added, impostor].into_iter().for_each(|node| cluster.spawn_empty(node));
    for node in [added, impostor] {
        cluster.wait_for_log(node, NOT_RECORDED).await;
    }
    cluster.wait_for_log(added, "member add n4").await;
    cluster.wait_for_log(impostor, &format!("member update {}", cluster.name(lost))).await;
    cluster.kill9(impostor);
    cluster.forget_machines(impostor);

    cluster.spawn_empty(lost);
    wait_ready(&cluster, lost).await;
    as_root(&cluster, &format!("member add n4 --peer-urls={}", cluster.peer_url(added)));
    wait_ready(&cluster, added).await;
    until(WAIT_TIMEOUT, "audit lines of both joins", || async {
        let text: String = (0..4).map(|node| cluster.log_text(node)).collect();
        let has_line = |node| text.contains(&format!("\"about\":\"join {} as ", cluster.name(node)));
        if has_line(lost) && has_line(added) { Ok(()) } else { Err("a line is missing".to_owned()) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn follower_accepts_a_leader_that_was_added_while_it_was_down() {
    let mut cluster = with_users().await;
    let follower = (cluster.wait_leader(None).await + 1) % 3;
    let added = cluster.add_machine("a");
    cluster.kill9(follower);
    as_root(&cluster, &format!("member add n4 --learner --peer-urls={}", cluster.peer_url(added)));
    cluster.spawn_empty(added);
    cluster.wait_for_log(added, "ready to serve").await;
    for command in ["member promote n4", "move-leader n4"] {
        until(WAIT_TIMEOUT, command, || async {
            let output = ctl(&cluster, &format!("--user {} {command}", login_of_root()));
            if output.code == Some(0) { Ok(()) } else { Err(output.combined_output()) }
        })
        .await;
    }
    cluster.spawn(follower);
    wait_ready(&cluster, follower).await;
    assert_eq!(cluster.wait_leader(None).await, added);
}

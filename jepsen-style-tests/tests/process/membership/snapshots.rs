//! Snapshots that a leader offers to its followers.

use std::time::Duration;

use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, http_get, metric_value, until,
};
use holdfast_node::net::{self, Dialer};
use holdfast_proto::peer::raft_client::RaftClient;
use holdfast_proto::peer::{Envelope, LogId, Membership, SnapshotFile, SnapshotOffer, Vote};
use rand::Rng as _;
use tonic::Code;

/// The leader repeats an offer if the answer to its install was lost.
#[tokio::test(flavor = "multi_thread")]
async fn snapshot_that_a_member_has_already_needs_no_disk_space() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3).flag("--snapshot-count", 10)).await;
    let client = cluster.client();
    let offer = async |index: u64| {
        let leader = cluster.wait_leader(None).await;
        let follower = (leader + 1) % cluster.len();
        let header = cluster.status(leader).await.expect("a status").header.expect("a header");
        let (cluster_id, from_member, to_member) =
            (header.cluster_id, header.member_id, cluster.member_id(follower).await);
        let vote = Some(Vote { term: header.raft_term, node: from_member, committed: true });
        let offer = SnapshotOffer {
            envelope: Some(Envelope { cluster_id, from_member, to_member, ..Envelope::default() }),
            vote,
            last_log: Some(LogId { term: header.raft_term, index }),
            membership: Some(Membership::default()),
            files: vec![SnapshotFile { name: "huge".to_owned(), length: 1 << 60, ..SnapshotFile::default() }],
            ..SnapshotOffer::default()
        };
        let channel = net::connect(&cluster.peer_url(follower), &Dialer::default()).expect("a well-formed URL");
        let answer = RaftClient::new(channel).offer_snapshot(offer).await;
        answer.map(|answer| answer.into_inner().vote == vote).map_err(|status| status.code())
    };
    for (index, expected) in [(10, Ok(true)), (1_000_000, Err(Code::ResourceExhausted))] {
        until(WAIT_TIMEOUT, "answer to the offer", || async {
            client.put("key", "x").await.map_err(|error| error.to_string())?;
            let answer = offer(index).await;
            if answer == expected { Ok(()) } else { Err(format!("entry {index}: {answer:?}")) }
        })
        .await;
    }
}

fn with_short_log() -> ProcessClusterSpec {
    ProcessClusterSpec::holdfast(3).flag("--snapshot-count", 50).flag("--snapshot-catchup-entries", 10)
}

/// Kills the follower, and writes until it needs a snapshot.
async fn leave_behind(cluster: &mut ProcessCluster, leader: usize, follower: usize) {
    let client = cluster.client_of(leader, WAIT_TIMEOUT);
    cluster.kill9(follower);
    let missed = cluster.status(leader).await.expect("a status").raft_index + 1;
    // A hold would last for a minute.
    until(Duration::from_secs(40), "a purge", || async {
        client.put("key", "x").await.map_err(|error| error.to_string())?;
        let purged = metric_value(&http_get(&cluster.endpoint(leader), "/metrics").1, "holdfast_raft_purged_index");
        if purged > Some(missed as f64) { Ok(()) } else { Err(format!("{purged:?}")) }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn finished_transfer_does_not_hold_the_log_during_the_next_outage() {
    let mut cluster = ProcessCluster::start(&with_short_log()).await;
    let leader = cluster.wait_leader(None).await;
    let follower = (leader + 1) % 3;
    let mut outage = async || {
        leave_behind(&mut cluster, leader, follower).await;
        cluster.restart(follower).await;
        cluster.wait_caught_up(follower).await;
    };
    outage().await;
    // The leader checks its receivers twice a second.
    tokio::time::sleep(Duration::from_secs(3)).await;
    outage().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn rate_limit_is_suspended_when_the_quorum_needs_the_receiver() {
    let mut cluster = ProcessCluster::start(&with_short_log().flag("--max-snapshot-rate", "1MiB")).await;
    let mut value = vec![0; 1 << 20];
    rand::rng().fill_bytes(&mut value);
    for key in 0..16 {
        cluster.client().put(key.to_string(), value.clone()).await.expect("a write");
    }
    let leader = cluster.wait_leader(None).await;
    leave_behind(&mut cluster, leader, (leader + 1) % 3).await;
    cluster.spawn((leader + 1) % 3);
    cluster.wait_for_log(leader, "snapshot transfer started").await;
    cluster.kill9((leader + 2) % 3);
    cluster.wait_for_log(leader, "writes wait for a quorum").await;
    let client = cluster.client_of(leader, WAIT_TIMEOUT);
    until(WAIT_TIMEOUT, "a write", || async { client.put("key", "y").await.map_err(|error| error.to_string()) }).await;
}

//! Scenarios of a follower that has received its snapshot.

use std::time::Duration;

use holdfast_jepsen::testbed::sim::{SimCluster, Trace};
use holdfast_node::net::{self, Dialer};
use holdfast_proto::peer::raft_client::RaftClient;
use holdfast_proto::peer::{Envelope, LogId, Membership, SnapshotFile, SnapshotOffer, Vote};
use madsim::time::sleep;
use tonic::Code;

use super::{leave_behind, start};
use crate::scenarios::basic::Acked;
use crate::scenarios::client::{client_at, on_client};
use crate::under_many_seeds;

/// The leader repeats an offer if the answer to its install was lost. A snapshot that the follower has already needs
/// no disk space.
async fn repeated_offer(trace: Trace) {
    let (cluster, leader, follower) = start(&trace, &mut Acked::new()).await;
    let read = client_at(leader, Duration::from_secs(5)).get("key").into_future();
    let header = on_client(&cluster, read).await.expect("a read").header.expect("a header");
    let envelope = Envelope {
        cluster_id: header.cluster_id,
        from_member: header.member_id,
        to_member: cluster.server(follower).expect("it runs").member().member_id().0,
        ..Envelope::default()
    };
    let vote = Some(Vote { term: header.raft_term, node: header.member_id, committed: true });
    for (index, expected) in [(10, Ok(vote)), (1_000_000, Err(Code::ResourceExhausted))] {
        let offer = SnapshotOffer {
            envelope: Some(envelope),
            vote,
            last_log: Some(LogId { term: header.raft_term, index }),
            membership: Some(Membership::default()),
            files: vec![SnapshotFile { name: "huge".to_owned(), length: 1 << 60, ..SnapshotFile::default() }],
            ..SnapshotOffer::default()
        };
        let channel = net::connect(&SimCluster::peer_url(follower), &Dialer::default()).expect("a well-formed URL");
        let answer = on_client(&cluster, async move { RaftClient::new(channel).offer_snapshot(offer).await }).await;
        let answer = answer.map(|answer| answer.into_inner().vote).map_err(|status| status.code());
        assert_eq!(answer, expected, "offer of entry {index}");
    }
}

/// The leader keeps its log for a minute for a receiver that is down. A finished transfer must not count as that.
async fn outage_after_finished_transfer(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader, follower) = start(&trace, &mut acked).await;
    for _ in 0..2 {
        // This waits for a purge.
        leave_behind(&cluster, leader, follower, &mut acked).await;
        cluster.restart(follower);
        cluster.converge().await;
        // The leader checks its receivers twice a second.
        sleep(Duration::from_secs(3)).await;
    }
}

#[test]
fn repeated_offer_under_many_seeds() {
    under_many_seeds(repeated_offer);
}

#[test]
fn outage_after_finished_transfer_under_many_seeds() {
    under_many_seeds(outage_after_finished_transfer);
}

//! Scenarios of read indexes that a follower's request confirms, without heartbeats.

use std::time::Duration;

use futures::future::join_all;
use holdfast_node::env::probe::{self, Probe};
use holdfast_node::ops::Deadline;
use holdfast_node::types::MemberId;

use super::changes::wait_for;
use super::scenarios::{Acked, put_many, read};
use super::{ClusterOptions, SimCluster, Trace};

/// Only another voter in the leader's term confirms it.
pub async fn follower_reads_of_three(trace: Trace) {
    follower_reads(trace, &["a", "b", "c"]).await;
}

/// A leader and one follower are no quorum.
pub async fn follower_reads_of_five(trace: Trace) {
    follower_reads(trace, &["a", "b", "c", "a", "b"]).await;
}

async fn follower_reads(trace: Trace, zones: &[&str]) {
    let options = ClusterOptions { zones: zones.iter().map(|&zone| zone.to_owned()).collect(), ..Default::default() };
    let (cluster, mut acked) = (SimCluster::start(&options, trace), Acked::new());
    put_many(&cluster, 0..5, &mut acked).await;
    // Until the members have written their own first entries.
    madsim::time::sleep(Duration::from_secs(3)).await;
    let leader = cluster.wait_leader(None).await;
    let (follower, two_suffice) = ((leader + 1) % zones.len(), zones.len() == 3);

    let _earlier = probe::take();
    let (key, value) = acked.last().cloned().expect("something was written");
    assert_eq!(read(&cluster, follower, key).await, Some(Some(value)));
    assert_eq!(probe::take().contains_key(&Probe::ReadConfirmedByRequest), two_suffice);

    // Heartbeats get no response from now on, while openraft's lease still lasts.
    cluster.isolate(leader);
    let [leader_id, follower_id] =
        [leader, follower].map(|node| cluster.server(node).expect("it runs").ops().member_id());
    let confirmed = cluster.on_node(leader, Duration::from_secs(2), |node| async move {
        let (ops, term) = (node.ops(), node.ops().replica().term());
        let other_terms = [0, term - 1, term + 1].map(|term| (follower_id, term));
        let other_members = [leader_id, MemberId(7)].map(|member| (member, term));
        let requests = [(follower_id, term)].into_iter().chain(other_terms).chain(other_members);
        let answers: Vec<_> =
            requests.map(|(id, term)| ops.read_index_for(id, term, Deadline::after_ms(500))).collect();
        join_all(answers).await.iter().map(Result::is_ok).collect::<Vec<bool>>()
    });
    assert_eq!(confirmed.await.expect("answers in time"), [two_suffice, false, false, false, false, false]);

    // The disk may be an old copy, until a message of the leader has checked it.
    cluster.kill(follower);
    cluster.restart(follower);
    wait_for(&cluster, "the restart", |cluster| cluster.server(follower).is_some()).await;
    assert_eq!(cluster.server(follower).expect("it runs").ops().replica().confirming_term(leader_id), 0);
}

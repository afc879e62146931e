//! Scenarios of read indexes: which requests confirm one without heartbeats, and which reads may share one.

use std::time::Duration;

use futures::future::join_all;
use holdfast_base::env::probe::{self, Probe};
use holdfast_base::rt::nemesis;
use holdfast_base::types::MemberId;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};
use holdfast_node::member::Deadline;

use crate::scenarios::basic::{Acked, put_many, read};
use crate::scenarios::changes::wait_for;
use crate::scenarios::overload::put;
use crate::under_many_seeds;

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

    let earlier = probe::count(Probe::ReadConfirmedByRequest);
    let (key, value) = acked.last().cloned().expect("something was written");
    assert_eq!(read(&cluster, follower, key).await, Some(Some(value)));
    assert_eq!(probe::count(Probe::ReadConfirmedByRequest) > earlier, two_suffice);

    // Heartbeats get no response from now on, while openraft's lease still lasts.
    cluster.isolate(leader);
    let [leader_id, follower_id] =
        [leader, follower].map(|node| cluster.server(node).expect("it runs").member().member_id());
    let confirmed = cluster.on_node(leader, Duration::from_secs(2), |node| async move {
        let (server, term) = (node.components(), node.member().replica().term());
        let other_terms = [0, term - 1, term + 1].map(|term| (follower_id, term));
        let other_members = [leader_id, MemberId(7)].map(|member| (member, term));
        let requests = [(follower_id, term)].into_iter().chain(other_terms).chain(other_members);
        let answers: Vec<_> =
            requests.map(|(id, term)| server.member.read_index_for(id, term, Deadline::after_ms(500))).collect();
        join_all(answers).await.iter().map(Result::is_ok).collect::<Vec<bool>>()
    });
    assert_eq!(confirmed.await.expect("answers in time"), [two_suffice, false, false, false, false, false]);

    // The disk may be an old copy, until a message of the leader has checked it.
    cluster.kill(follower);
    cluster.restart(follower);
    wait_for(&cluster, "the restart", |cluster| cluster.server(follower).is_some()).await;
    assert_eq!(cluster.server(follower).expect("it runs").member().replica().confirming_term(leader_id), 0);
}

/// A read that arrives during a round needs the next one, because another leader may have been elected meanwhile.
pub async fn late_reader(trace: Trace) {
    read_during_round(trace, false).await;
}

/// The same if that next round is in flight at the same time.
pub async fn overlapping_rounds(trace: Trace) {
    read_during_round(trace, true).await;
}

async fn read_during_round(trace: Trace, do_rounds_overlap: bool) {
    const PAUSE: Duration = Duration::from_millis(100);
    let cluster = SimCluster::start(&ClusterOptions::default(), trace);
    put_many(&cluster, 0..5, &mut Acked::new()).await;
    madsim::time::sleep(Duration::from_secs(3)).await;
    let leader = cluster.wait_leader(None).await;
    let barrier = || {
        cluster.on_node(leader, Duration::from_secs(5), |node| async move {
            node.components().reads.read_barrier(Deadline::after_ms(2000)).await.is_ok()
        })
    };

    if do_rounds_overlap {
        // Rounds overlap once the link is measured.
        assert_eq!(barrier().await, Some(true));
    }
    let earlier = probe::count(Probe::ReadRoundsOverlap);

    // The first round gets its index, and then waits until the leader has applied this put.
    nemesis::set_disk_stalled(cluster.machine_id(leader), true);
    let follower = (leader + 1) % cluster.len();
    put(&cluster, follower, "key", &[], Duration::from_secs(1)).await.expect("the followers are a quorum");
    let late = async {
        madsim::time::sleep(PAUSE).await;
        cluster.isolate(leader);
        barrier().await
    };
    let recovery = async {
        madsim::time::sleep(2 * PAUSE).await;
        nemesis::set_disk_stalled(cluster.machine_id(leader), false);
    };
    let (early, late, ()) = futures::join!(barrier(), late, recovery);
    assert_eq!((early, late), (Some(true), Some(false)));
    assert_eq!(probe::count(Probe::ReadRoundsOverlap) > earlier, do_rounds_overlap);
}

/// A replaced leader that reaches the others again gets their answers, but no confirmation.
pub async fn replaced_leader_reads(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace);
    put_many(&cluster, 0..5, &mut Acked::new()).await;
    madsim::time::sleep(Duration::from_secs(3)).await;
    let leader = cluster.wait_leader(None).await;
    cluster.isolate(leader);
    cluster.wait_leader(Some(leader)).await;
    cluster.reconnect(leader);
    let confirmed = cluster.on_node(leader, Duration::from_secs(5), |node| async move {
        node.member().read_index_for(node.member().member_id(), 0, Deadline::after_ms(2000)).await.is_ok()
    });
    assert_eq!(confirmed.await, Some(false));
}

#[test]
fn follower_reads_under_many_seeds() {
    under_many_seeds(follower_reads_of_three);
    under_many_seeds(follower_reads_of_five);
}

#[test]
fn late_reader_under_many_seeds() {
    under_many_seeds(late_reader);
    under_many_seeds(overlapping_rounds);
    under_many_seeds(replaced_leader_reads);
}

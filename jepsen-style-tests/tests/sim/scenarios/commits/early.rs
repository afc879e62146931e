//! A follower commits its writes before the leader does (`node/src/raft/transport/early_commit.rs`).

use std::path::Path;
use std::time::Duration;

use futures::future::join_all;
use holdfast_base::rt::{self, nemesis};
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};
use holdfast_node::member::Deadline;
use holdfast_node::net;
use holdfast_node::raft::GateMode;
use holdfast_proto::etcdserverpb::DeleteRangeRequest;
use madsim::net::NetSim;
use madsim::time::sleep;

use crate::scenarios::basic::{Acked, put_many, read};
use crate::scenarios::changes::wait_for;
use crate::scenarios::overload::put;
use crate::under_many_seeds;

const THREE: &[&str] = &["a", "b", "c"];
/// Between members.
const ROUND_TRIP: Duration = Duration::from_millis(80);
const TIMEOUT: Duration = Duration::from_secs(5);

struct Setup {
    cluster: SimCluster,
    leader: NodeIndex,
    followers: Vec<NodeIndex>,
}

/// An idle cluster with long links.
async fn start(trace: Trace, zones: &[&str]) -> Setup {
    let options = ClusterOptions { zones: zones.iter().map(|&zone| zone.to_owned()).collect(), ..Default::default() };
    let cluster = SimCluster::start(&options, trace);
    // Before the streams of entries are opened, which keep their delay.
    let faults = net::LinkFaults { delay: Some((ROUND_TRIP / 2, ROUND_TRIP / 2)), ..Default::default() };
    net::set_link_faults(faults, (0..zones.len()).map(|node| cluster.machine_id(node)).collect());
    put_many(&cluster, 0..5, &mut Acked::new()).await;
    // Until the members have written their own first entries.
    sleep(Duration::from_secs(3)).await;
    let leader = cluster.wait_leader(None).await;
    let followers: Vec<_> = (0..zones.len()).filter(|node| *node != leader).collect();
    put(&cluster, followers[0], "key", &[], TIMEOUT).await.expect("a put");
    sleep(2 * ROUND_TRIP).await;
    Setup { cluster, leader, followers }
}

async fn round_trips_of_a_put(Setup { cluster, followers, .. }: &Setup) -> u32 {
    let started_at = rt::now();
    put(cluster, followers[0], "key", &[], TIMEOUT).await.expect("a put");
    rt::elapsed_since(started_at).div_duration_f64(ROUND_TRIP) as u32
}

async fn put_takes_one_round_trip_with_three_voters(trace: Trace) {
    let setup = start(trace, THREE).await;
    for _ in 0..10 {
        assert_eq!(round_trips_of_a_put(&setup).await, 1);
    }
}

async fn leader_and_one_follower_are_no_quorum_of_five(trace: Trace) {
    assert_eq!(round_trips_of_a_put(&start(trace, &["a", "b", "c", "a", "b"]).await).await, 2);
}

pub async fn unsynced_copy_does_not_count(trace: Trace) {
    let Setup { cluster, leader, followers } = start(trace, THREE).await;
    cluster.isolate(followers[1]);
    nemesis::set_disk_stalled(cluster.machine_id(leader), true);
    assert!(put(&cluster, followers[0], "key", &[], 10 * ROUND_TRIP).await.is_err(), "only one member has synced it");
}

pub async fn read_index_covers_early_commits(trace: Trace) {
    let Setup { cluster, leader, followers } = start(trace, THREE).await;
    let replica = |node| cluster.server(node).expect("it runs").member().replica().clone();
    let (before, follower) = (replica(followers[0]).applied(), replica(followers[0]));
    let read = async {
        follower.wait_applied(before.index + 1).await.expect("it runs");
        let (id, written) = (follower.peers().member_id(), follower.applied());
        assert!(replica(leader).status().committed_index < written.index, "the leader does not know yet");
        let indexes = cluster.on_node(leader, TIMEOUT, move |node| async move {
            let (member, deadline) = (node.member(), Deadline::after(TIMEOUT));
            let (of_follower, of_leader, by_heartbeats, lowered) = futures::join!(
                member.read_index_for(id, written.term, deadline),
                member.read_index_for(member.member_id(), 0, deadline),
                member.read_index_as_leader(deadline),
                member.replica().without_unsynced(written),
            );
            [of_follower.ok(), of_leader.ok(), by_heartbeats.ok(), lowered]
        });
        assert_eq!(indexes.await, Some([Some(written); 4]));
    };
    let (answer, ()) = futures::join!(put(&cluster, followers[0], "key", &[], TIMEOUT), read);
    answer.expect("a put");
}

/// The write has notices, but the disks of both followers stall before they have it.
async fn reads_do_not_wait_for_entries_that_no_follower_has_synced(trace: Trace) {
    let Setup { cluster, leader, followers } = start(trace, THREE).await;
    followers.iter().for_each(|node| nemesis::set_disk_stalled(cluster.machine_id(*node), true));
    assert!(put(&cluster, followers[0], "late", &[], 2 * ROUND_TRIP).await.is_err());
    let barrier = |node| {
        cluster.on_node(node, TIMEOUT, |node| async move {
            node.components().reads.read_barrier(Deadline::after(6 * ROUND_TRIP)).await.is_ok()
        })
    };
    assert_eq!(join_all([leader, followers[0], followers[1]].map(barrier)).await, [Some(true); 3]);
}

/// The follower answers a put, and starts again from an older copy of its disk. Its acknowledgement is lost, so the
/// leader cannot detect that copy.
pub async fn read_sees_an_early_commit_that_its_follower_has_lost(trace: Trace) {
    let Setup { cluster, leader, followers } = start(trace, THREE).await;
    let (writer, status) = (followers[0], || cluster.server(leader).expect("it runs").member().replica().status());
    let set_stalled = |node, is_stalled| nemesis::set_disk_stalled(cluster.machine_id(node), is_stalled);
    let (before, old_copy) = (status(), cluster.disk(writer).copy(rt::random_u64()));
    set_stalled(followers[1], true);
    let lose_acknowledgement = async {
        wait_for(&cluster, "the proposal", |_| status().last_log_index > before.last_log_index).await;
        NetSim::current().clog_link(cluster.machine_id(writer), cluster.machine_id(leader));
    };
    futures::join!(put(&cluster, writer, "early", &[], TIMEOUT), lose_acknowledgement).0.expect("a put");

    cluster.isolate(writer);
    cluster.kill(writer);
    // The copy has the locks of the process that ran when it was made.
    old_copy.kill();
    cluster.replace_disk(writer, old_copy);
    cluster.restart(writer);
    // Until the leader has closed the stream with the acknowledgement, and before it gives up on its quorum.
    sleep(Duration::from_millis(2300)).await;
    assert!(cluster.server(writer).is_some(), "it has started");
    set_stalled(writer, true);
    cluster.reconnect(writer);
    let recover = async {
        sleep(6 * ROUND_TRIP).await;
        assert_eq!((status().term, status().committed_index), (before.term, before.committed_index));
        set_stalled(writer, false);
    };
    let (value, ()) = futures::join!(read(&cluster, leader, "early".into()), recover);
    assert!(value.expect("an answer").is_some(), "the read has missed the put");
}

/// The next leader's log ends before the read index.
async fn read_ends_if_its_index_is_never_committed(trace: Trace) {
    let Setup { cluster, leader, followers } = start(trace, THREE).await;
    let set_stalled =
        |is_stalled| followers.iter().for_each(|node| nemesis::set_disk_stalled(cluster.machine_id(*node), is_stalled));
    set_stalled(true);
    let lost_put = async |number: u32| {
        sleep(number * ROUND_TRIP / 4).await;
        assert!(put(&cluster, followers[0], "key", &[], 3 * ROUND_TRIP).await.is_err(), "no follower syncs");
    };
    join_all((0..6).map(lost_put)).await;
    let status = || cluster.server(leader).expect("it runs").member().replica().status();
    let read_index = status().last_log_index;
    let read = cluster.on_node(leader, 5 * TIMEOUT, |node| async move {
        node.components().reads.read_barrier(Deadline::after(4 * TIMEOUT)).await.is_ok()
    });
    let failover = async {
        // After the read is confirmed, and before the followers can report what they have synced.
        sleep(ROUND_TRIP + ROUND_TRIP / 4).await;
        cluster.isolate(leader);
        followers.iter().for_each(|node| cluster.kill(*node));
        set_stalled(false);
        followers.iter().for_each(|node| cluster.restart(*node));
        cluster.wait_leader(Some(leader)).await;
        cluster.reconnect(leader);
    };
    assert_eq!(futures::join!(read, failover).0, Some(true));
    assert!(status().applied_index < read_index);
}

/// The other follower is down, so an entry that this one cannot store is never committed.
async fn reads_do_not_wait_for_a_follower_without_space(trace: Trace) {
    let Setup { cluster, leader, followers } = start(trace, THREE).await;
    let replica = |node| cluster.server(node).expect("it runs").member().replica().clone();
    cluster.isolate(followers[1]);
    sleep(TIMEOUT).await;
    cluster.disk(followers[0]).set_free_bytes(Path::new("/data"), 1 << 20);
    wait_for(&cluster, "a full disk", |_| replica(followers[0]).entry_gate().mode() == GateMode::FromReserve).await;
    let delete = || {
        let (node, request) = (followers[0], DeleteRangeRequest { key: "key".into(), ..Default::default() });
        let delete = async move { rt::timeout(5 * ROUND_TRIP, SimCluster::kv(node).delete_range(request)).await };
        async { matches!(cluster.client().spawn(delete).await, Ok(Ok(Ok(_)))) }
    };
    assert!(delete().await);
    nemesis::set_disk_stalled(cluster.machine_id(followers[0]), true);
    assert!(!delete().await);
    assert_eq!(read(&cluster, leader, "key".into()).await, Some(None));
    let status = replica(leader).status();
    assert!(status.committed_index < status.last_log_index);
}

#[test]
fn early_commits_under_many_seeds() {
    under_many_seeds(put_takes_one_round_trip_with_three_voters);
    under_many_seeds(leader_and_one_follower_are_no_quorum_of_five);
    under_many_seeds(unsynced_copy_does_not_count);
    under_many_seeds(read_index_covers_early_commits);
    under_many_seeds(reads_do_not_wait_for_entries_that_no_follower_has_synced);
    under_many_seeds(read_sees_an_early_commit_that_its_follower_has_lost);
    under_many_seeds(read_ends_if_its_index_is_never_committed);
    under_many_seeds(reads_do_not_wait_for_a_follower_without_space);
}

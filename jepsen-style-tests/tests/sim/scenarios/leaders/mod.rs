//! Scenarios of leaders that lose their followers, or fail to transfer their leadership.

mod deposed;
mod expiries;
pub mod suspicions;

use std::time::Duration;

use holdfast_base::rt::nemesis;
use holdfast_base::types::{Condition, LeaseId};
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace, members};
use holdfast_node::member::Deadline;
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::{LeaseGrantRequest, PutRequest};
use madsim::net::NetSim;
use madsim::time::{sleep, timeout};

use super::basic::{Acked, check_everything, log_of, put_many, put_without};
use super::changes::wait_for;
use crate::under_many_seeds;

/// Enough for several elections.
const ELECTIONS_TIME: Duration = Duration::from_secs(5);
const LEASE: LeaseId = LeaseId(7);

/// Returns an idle cluster, its leader and the followers.
async fn start(trace: &Trace, acked: &mut Acked) -> (SimCluster, NodeIndex, [NodeIndex; 2]) {
    start_with(&ClusterOptions::default(), trace, acked).await
}

async fn start_with(
    options: &ClusterOptions,
    trace: &Trace,
    acked: &mut Acked,
) -> (SimCluster, NodeIndex, [NodeIndex; 2]) {
    let cluster = SimCluster::start(options, trace.clone());
    put_many(&cluster, 0..5, acked).await;
    // Until the members have written their own first entries.
    sleep(Duration::from_secs(3)).await;
    let leader = cluster.wait_leader(None).await;
    (cluster, leader, [(leader + 1) % 3, (leader + 2) % 3])
}

/// Has the leader append an entry, and does not wait for its commit.
async fn append_entry(cluster: &SimCluster, leader: NodeIndex) {
    let last_index = || cluster.server(leader).expect("it runs").member().status().last_log_index;
    let (before, request) = (last_index(), PutRequest { key: "uncommitted".into(), ..PutRequest::default() });
    let _any_outcome = cluster.client().spawn(async move { SimCluster::kv(leader).put(request).await });
    wait_for(cluster, "an entry", |_| last_index() > before).await;
}

/// A new leader can send, but receives nothing. Its followers know that their logs are shorter, and must replace it.
pub async fn deaf_leader(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader, followers) = start(&trace, &mut acked).await;
    followers.into_iter().for_each(|node| cluster.kill(node));
    append_entry(&cluster, leader).await;
    sleep(Duration::from_millis(100)).await;
    cluster.kill(leader);

    // The followers cannot elect one another, and the member with the longer log rejects their pre-votes.
    let (net, [first, second]) = (NetSim::current(), followers.map(|node| cluster.machine_id(node)));
    let between_followers = [(first, second), (second, first)];
    between_followers.into_iter().for_each(|(from, to)| net.clog_link(from, to));
    followers.into_iter().for_each(|node| cluster.restart(node));
    sleep(ELECTIONS_TIME).await;
    cluster.restart(leader);
    wait_for(&cluster, "a leader", |cluster| cluster.leader() == Some(leader)).await;

    [first, second].into_iter().for_each(|from| net.clog_link(from, cluster.machine_id(leader)));
    between_followers.into_iter().for_each(|(from, to)| net.unclog_link(from, to));
    timeout(ELECTIONS_TIME, cluster.wait_leader(Some(leader))).await.expect("the deaf leader is not replaced");
    put_without(&cluster, leader, 5..10, &mut acked).await;
    cluster.reconnect(leader);
    check_everything(&cluster, &trace, &acked).await;
}

/// The same during a rolling change of the election timeout: the followers wait longer than the leader pauses.
pub async fn deaf_leader_with_shorter_timeout(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader, followers) = start(&trace, &mut acked).await;
    for node in followers {
        cluster.kill(node);
        cluster.change_settings(node, |settings| settings.timing.election_ms *= 5);
        cluster.restart(node);
        sleep(ELECTIONS_TIME).await;
    }
    assert_eq!(cluster.leader(), Some(leader));
    for node in followers {
        NetSim::current().clog_link(cluster.machine_id(node), cluster.machine_id(leader));
    }
    timeout(6 * ELECTIONS_TIME, cluster.wait_leader(Some(leader))).await.expect("the deaf leader is not replaced");
    put_without(&cluster, leader, 5..10, &mut acked).await;
    cluster.reconnect(leader);
    check_everything(&cluster, &trace, &acked).await;
}

/// An isolated leader steps down, which raises its term. On its return it must not depose its successor.
pub async fn returning_leader(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader, [follower, _]) = start(&trace, &mut acked).await;
    let leadership = |node| cluster.server(node).expect("it runs").member().replica().leadership();
    cluster.isolate(leader);
    wait_for(&cluster, "the end of its leadership", |_| !leadership(leader).is_leader).await;
    let before = leadership(follower);
    cluster.reconnect(leader);
    sleep(ELECTIONS_TIME).await;
    assert_eq!((leadership(follower), leadership(leader).leader), (before, before.leader));
    check_everything(&cluster, &trace, &acked).await;
}

/// A leader wakes up after its successor has stepped down, and learns of the vote with which it did so.
pub async fn leader_that_outlasts_its_successor(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, first, _) = start(&trace, &mut acked).await;
    cluster.isolate(first);
    cluster.pause(first);
    let second = cluster.wait_leader(Some(first)).await;
    let third = 3 - first - second;
    cluster.kill(third);
    wait_for(&cluster, "the end of its leadership", |cluster| cluster.leader() == Some(first)).await;
    // Only the response to a heartbeat brings that vote.
    cluster.server(second).expect("it runs").member().replica().disable_elections();
    cluster.reconnect(first);
    cluster.resume(first);
    sleep(ELECTIONS_TIME).await;
    assert_eq!(cluster.take_halted(first), None);
    cluster.kill(second);
    [second, third].into_iter().for_each(|node| cluster.restart(node));
    put_many(&cluster, 5..10, &mut acked).await;
    check_everything(&cluster, &trace, &acked).await;
}

/// Always the same ID, for six seconds.
async fn grant_lease(node: NodeIndex) -> Result<(), tonic::Status> {
    LeaseClient::new(SimCluster::channel(node)).lease_grant(LeaseGrantRequest { id: LEASE.0, ttl: 6 }).await.map(drop)
}

/// A leader has just been cut off. It must not renew a lease, because its successor would not know of that.
pub async fn renewal_on_isolated_leader(trace: Trace) {
    let (cluster, leader, _) = start(&trace, &mut Acked::new()).await;
    cluster.client().spawn(grant_lease(leader)).await.expect("the client runs").expect("a lease");
    let renew = || {
        cluster.on_node(leader, ELECTIONS_TIME, |node| async move {
            node.components().leases.renew_leases_as_leader(&[LEASE], Deadline::after_ms(1000)).await.ok()
        })
    };
    assert_eq!(renew().await.expect("an answer"), Some(vec![6]));
    cluster.isolate(leader);
    assert_eq!(renew().await.expect("an answer"), None, "renewed without a quorum");
}

/// A repair of the leader's state skips an expiry, and a new grant of that ID. The new lease must get its whole TTL.
pub async fn lease_across_repair(trace: Trace) {
    // The only voter cannot transfer its leadership.
    let cluster = SimCluster::start(&ClusterOptions { zones: vec!["a".into()], ..ClusterOptions::default() }, trace);
    let leader = cluster.wait_leader(None).await;
    assert!(members::add(&cluster, vec![leader], 1, true).await, "a learner");
    let learner = cluster.join("b");
    let has_joined = |cluster: &SimCluster| {
        cluster.server(learner).is_some_and(|node| !node.components().health.has(Condition::Joining))
    };
    wait_for(&cluster, "the learner's start", has_joined).await;
    let [server, source] = [leader, learner].map(|node| cluster.server(node).expect("it runs").components().clone());
    cluster.client().spawn(grant_lease(leader)).await.expect("the client runs").expect("a lease");
    sleep(Duration::from_millis(5800)).await;

    nemesis::set_stalled_thread(cluster.machine_id(leader), Some("apply"));
    wait_for(&cluster, "an expiry", |_| source.member.lease_count() == 0).await;
    let _unknown_outcome = cluster.client().spawn(grant_lease(leader));
    wait_for(&cluster, "a new lease", |_| source.member.lease_count() == 1).await;
    if madsim::rand::random() {
        // Until the leader has given up waiting for the outcome of the expiry.
        sleep(Duration::from_secs(6)).await;
    }
    server.member.store().record_difference("damaged by the test", vec![source.member.member_id().0]);
    wait_for(&cluster, "a repair", |_| server.member.store().damage().is_none()).await;
    nemesis::set_stalled_thread(cluster.machine_id(leader), None);

    sleep(Duration::from_millis(5800)).await;
    assert_eq!(server.member.lease_count(), 1, "the new lease ended early");
    wait_for(&cluster, "its expiry", |_| server.member.lease_count() == 0).await;
}

/// The quorum is lost for longer than a TTL, and returns to the same leader. Clients must get the time to renew.
pub async fn lease_across_quorum_loss(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader, followers) = start(&trace, &mut acked).await;
    cluster.client().spawn(grant_lease(leader)).await.expect("the client runs").expect("a lease");
    followers.into_iter().for_each(|node| cluster.kill(node));
    sleep(Duration::from_secs(8)).await;
    cluster.restart(followers[0]);
    let server = cluster.server(leader).expect("it runs").components().clone();
    wait_for(&cluster, "a quorum", |_| server.member.replica().live_leader().is_some()).await;
    sleep(Duration::from_secs(5)).await;
    assert_eq!(server.member.lease_count(), 1);
    wait_for(&cluster, "an expiry", |_| server.member.lease_count() == 0).await;
    cluster.restart(followers[1]);
    check_everything(&cluster, &trace, &acked).await;
}

/// Followers whose disks hang do not count toward the quorum, although heartbeats need no disk.
pub async fn hung_followers(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader, followers) = start(&trace, &mut acked).await;
    let has_quorum =
        |cluster: &SimCluster| cluster.server(leader).expect("it runs").member().replica().is_live_leader();
    followers.into_iter().for_each(|node| nemesis::set_disk_stalled(cluster.machine_id(node), true));
    append_entry(&cluster, leader).await;
    wait_for(&cluster, "the loss of the quorum", |cluster| !has_quorum(cluster)).await;
    followers.into_iter().for_each(|node| nemesis::set_disk_stalled(cluster.machine_id(node), false));
    put_many(&cluster, 5..10, &mut acked).await;
    check_everything(&cluster, &trace, &acked).await;
}

/// The target of a transfer cannot save its vote. The call fails as soon as another member leads, and names it.
pub async fn lost_transfer(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader, [target, _]) = start(&trace, &mut acked).await;
    nemesis::set_disk_stalled(cluster.machine_id(target), true);
    let status = cluster.move_leader(leader, target).await.expect_err("the target cannot lead");
    let elected = cluster.wait_leader(Some(target)).await;
    assert_eq!(status.code(), tonic::Code::FailedPrecondition, "{status}");
    assert!(status.message().contains(&format!("n{} was elected instead", elected + 1)), "{status}");
    nemesis::set_disk_stalled(cluster.machine_id(target), false);
    check_everything(&cluster, &trace, &acked).await;
}

/// A transfer fails while appends wait for the leader's disk. The leader must step down when its disk returns.
pub async fn failed_transfer_on_hung_disk(trace: Trace) {
    let (mut acked, mut options) = (Acked::new(), ClusterOptions::default());
    options.log.pending_bytes_max = 4096;
    let (cluster, leader, followers) = start_with(&options, &trace, &mut acked).await;
    nemesis::set_disk_stalled(cluster.machine_id(leader), true);
    for _ in 0..2 {
        let request = PutRequest { key: "waiting".into(), value: vec![0; 3000].into(), ..PutRequest::default() };
        let _any_outcome = cluster.client().spawn(async move { SimCluster::kv(leader).put(request).await });
        sleep(Duration::from_millis(20)).await;
    }
    wait_for(&cluster, "a transfer", |_| trace.tail(10).contains("transfer starting")).await;
    followers.into_iter().for_each(|node| cluster.kill(node));
    sleep(ELECTIONS_TIME).await;
    nemesis::set_disk_stalled(cluster.machine_id(leader), false);
    sleep(Duration::from_secs(1)).await;
    assert!(!cluster.server(leader).expect("it runs").member().replica().is_leader());
    followers.into_iter().for_each(|node| cluster.restart(node));
    put_many(&cluster, 5..10, &mut acked).await;
    check_everything(&cluster, &trace, &acked).await;
}

/// A transfer is logged as done only if its target leads, and does not wait for a frozen voter.
pub async fn automatic_transfers(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader, followers) = start(&trace, &mut acked).await;
    let logged = || ["transfer starting", "leadership transferred"].map(|text| trace.text().matches(text).count());
    let transfer_from = async |node| {
        let started = cluster.on_node(node, Duration::from_millis(500), |node| async move {
            // The deadline is that of the wait for the next leader.
            let _unknown = node.components().leadership.transfer_before_stop(Deadline::after_ms(0)).await;
        });
        started.await.expect("the transfer starts before the status of a frozen voter times out");
        sleep(ELECTIONS_TIME).await;
    };
    transfer_from(followers[0]).await;
    assert_eq!(logged(), [0, 0], "a follower has nothing to transfer");

    followers.into_iter().for_each(|node| nemesis::set_disk_stalled(cluster.machine_id(node), true));
    transfer_from(leader).await;
    assert_eq!(logged(), [1, 0], "no follower can save a vote");
    followers.into_iter().for_each(|node| nemesis::set_disk_stalled(cluster.machine_id(node), false));
    // Until the members no longer report their disk waits.
    sleep(Duration::from_secs(60)).await;

    let (leader, before) = (cluster.wait_leader(None).await, logged());
    let frozen = (leader + 1) % 3;
    cluster.isolate(frozen);
    transfer_from(leader).await;
    assert_eq!(logged(), before.map(|count| count + 1));
    cluster.reconnect(frozen);
    check_everything(&cluster, &trace, &acked).await;
}

/// The leader logs each outage of a follower once. Calls from before its end do not start another one.
pub async fn returning_follower(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, _, [follower, _]) = start(&trace, &mut acked).await;
    let logged = || ["peer unreachable", "peer reachable"].map(|message| trace.text().matches(message).count());
    // Its pre-votes would log outages of the others.
    cluster.server(follower).expect("it runs").member().replica().disable_elections();
    for round in 5..10 {
        let before = logged();
        cluster.isolate(follower);
        put_without(&cluster, follower, round..round + 1, &mut acked).await;
        // Each outage ends at another point of the timeout of appends.
        sleep(Duration::from_millis(450) * round as u32).await;
        cluster.reconnect(follower);
        sleep(Duration::from_secs(10)).await;
        assert_eq!(logged(), before.map(|count| count + 1));
    }
    check_everything(&cluster, &trace, &acked).await;
}

/// A member that has logged the outage of a peer as the leader also logs its end as a follower.
async fn peer_returns_to_former_leader(trace: Trace) {
    let (cluster, leader, [next, killed]) = start(&trace, &mut Acked::new()).await;
    let peer = format!("peer_id={}", cluster.server(killed).expect("it runs").member().member_id());
    let expect_last_line = async |message: &str| {
        sleep(3 * ELECTIONS_TIME).await;
        let mut log = log_of(&cluster, &trace, leader);
        log.retain(|line| line.contains(&peer) && line.contains("reachable event="));
        assert!(log.last().is_some_and(|line| line.starts_with(message)), "{log:#?}");
    };
    cluster.kill(killed);
    expect_last_line("peer unreachable").await;
    cluster.move_leader(leader, next).await.expect("a transfer");
    cluster.restart(killed);
    expect_last_line("peer reachable").await;
}

#[test]
fn deaf_leader_under_many_seeds() {
    under_many_seeds(deaf_leader);
    under_many_seeds(deaf_leader_with_shorter_timeout);
}

#[test]
fn lease_across_quorum_loss_under_many_seeds() {
    under_many_seeds(lease_across_quorum_loss);
}

#[test]
fn renewal_on_isolated_leader_under_many_seeds() {
    under_many_seeds(renewal_on_isolated_leader);
}

#[test]
fn lease_across_repair_under_many_seeds() {
    under_many_seeds(lease_across_repair);
}

#[test]
fn failed_transfer_on_hung_disk_under_many_seeds() {
    under_many_seeds(failed_transfer_on_hung_disk);
}

#[test]
fn returning_leader_under_many_seeds() {
    under_many_seeds(returning_leader);
    under_many_seeds(leader_that_outlasts_its_successor);
}

#[test]
fn hung_followers_under_many_seeds() {
    under_many_seeds(hung_followers);
}

#[test]
fn automatic_transfers_under_many_seeds() {
    under_many_seeds(automatic_transfers);
}

#[test]
fn lost_transfer_under_many_seeds() {
    under_many_seeds(lost_transfer);
}

#[test]
fn returning_follower_under_many_seeds() {
    under_many_seeds(returning_follower);
}

#[test]
fn peer_returns_to_former_leader_under_many_seeds() {
    under_many_seeds(peer_returns_to_former_leader);
}

//! Scenarios of new learners: their promotion, and their start beside a member whose list of members is outdated.

use std::time::Duration;

use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{SimCluster, Trace, members};
use holdfast_node::member::LearnerPromotion;
use madsim::net::NetSim;
use madsim::time::{Instant, sleep};

use super::{has_stable_voters, wait_for};
use crate::scenarios::basic::{Acked, log_of, one_member, put_many, wait_calm};
use crate::scenarios::overload::{start, start_changed};
use crate::under_many_seeds;

/// After this time an event is considered not to happen.
const A_WHILE: Duration = Duration::from_secs(20);
/// A new member that reaches no leader queries its peers ten times.
const JOIN_TIME_MAX: Duration = Duration::from_secs(60);
/// The learner beside three voters.
const NEW: NodeIndex = 3;

/// A learner is promoted only with `--auto-promote-learners`, and only once it has started.
async fn learner_promotion(trace: Trace, promotion: LearnerPromotion) {
    let cluster = start_changed(&one_member(), &trace, |settings| settings.learners = promotion).await;
    let has_voters = |voters| cluster.stable_members(0).is_some_and(|list| has_stable_voters(&list, voters));
    let mut acked = Acked::new();
    put_many(&cluster, 0..5, &mut acked).await;
    assert!(members::add(&cluster, vec![0], 1, true).await, "the learner was not added");
    sleep(A_WHILE).await;
    assert!(has_voters(1), "a learner that has not started was promoted");

    cluster.join("b");
    cluster.converge().await;
    sleep(A_WHILE).await;
    let voters = if promotion == LearnerPromotion::BecomeVoters { 2 } else { 1 };
    assert!(has_voters(voters), "not {voters} voters with {promotion:?}");
    put_many(&cluster, 5..10, &mut acked).await;
    cluster.converge().await;
}

/// Adds [`NEW`], and removes it while one follower is cut off. Returns the leader, and that follower.
async fn start_with_outdated_member(trace: &Trace) -> (SimCluster, NodeIndex, NodeIndex) {
    let cluster = start(trace).await;
    assert!(members::add(&cluster, vec![0], NEW, true).await, "the learner was not added");
    // A new member queries this one first.
    let (mut leader, outdated) = (wait_calm(&cluster).await.0, 0);
    if leader == outdated {
        cluster.move_leader(leader, 2).await.expect("a calm cluster changes its leader");
        leader = wait_calm(&cluster).await.0;
    }
    cluster.isolate(outdated);
    assert!(members::remove(&cluster, vec![leader], NEW).await, "the learner was not removed");
    (cluster, leader, outdated)
}

async fn wait_for_log(cluster: &SimCluster, trace: &Trace, message: &str) {
    let begun = Instant::now();
    while !log_of(cluster, trace, NEW).iter().any(|line| line.starts_with(message)) {
        assert!(begun.elapsed() < JOIN_TIME_MAX, "no {message:?} in {:#?}", log_of(cluster, trace, NEW));
        sleep(Duration::from_secs(1)).await;
    }
}

/// A learner that was added twice takes its second id, although one member still lists the first.
async fn learner_added_again(trace: Trace) {
    let (cluster, leader, _) = start_with_outdated_member(&trace).await;
    assert!(members::add(&cluster, vec![leader], NEW, true).await, "the learner was not added again");
    cluster.join("a");
    wait_for(&cluster, "the learner's start", |cluster| cluster.server(NEW).is_some()).await;
    let id = cluster.server(NEW).expect("it runs").member().member_id();
    assert!(cluster.members(leader).expect("it runs").get(id).is_some(), "it has the id that was removed");
    wait_for_log(&cluster, &trace, "ready to serve client requests").await;
}

/// A removed learner reaches only the member that still lists it. It gets no entry, and must detect its removal when
/// it reaches the others.
async fn learner_removed_before_its_start(trace: Trace) {
    let (cluster, _, outdated) = start_with_outdated_member(&trace).await;
    cluster.join("a");
    cluster.isolate(NEW);
    let [one, other] = [NEW, outdated].map(|node| cluster.machine_id(node));
    NetSim::current().unclog_link(one, other);
    NetSim::current().unclog_link(other, one);
    wait_for_log(&cluster, &trace, "waiting for leader").await;
    cluster.reconnect(NEW);
    wait_for_log(&cluster, &trace, "member removed from cluster").await;
}

#[test]
fn learner_promotion_under_many_seeds() {
    for promotion in [LearnerPromotion::Stay, LearnerPromotion::BecomeVoters] {
        under_many_seeds(move |trace| learner_promotion(trace, promotion));
    }
}

#[test]
fn learner_added_again_under_many_seeds() {
    under_many_seeds(learner_added_again);
}

#[test]
fn learner_removed_before_its_start_under_many_seeds() {
    under_many_seeds(learner_removed_before_its_start);
}

//! Scenarios of membership changes.

mod learners;
mod removal;
mod replacement;

use std::time::Duration;

use holdfast_base::env::CrashPolicy;
use holdfast_base::rt;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};
use holdfast_node::raft::MemberList;
use holdfast_proto::etcdserverpb::MemberAddRequest;

use super::basic::{Acked, check_everything, put_many, put_without};
use crate::under_many_seeds;

/// After that a change is stuck.
const LIMIT: Duration = Duration::from_secs(20);

/// Retries until the voter is accepted, and starts it.
pub(super) async fn add_voter(cluster: &mut SimCluster, trace: &Trace) -> NodeIndex {
    for through in (0..cluster.len()).cycle() {
        let request = MemberAddRequest { peer_ur_ls: vec![cluster.next_peer_url()], is_learner: false };
        let added = cluster.client().spawn(async move {
            let mut admin = SimCluster::admin(through);
            rt::timeout(Duration::from_secs(1), admin.member_add(request)).await
        });
        match added.await {
            Ok(Ok(Ok(_))) => break,
            // An earlier attempt without response was executed.
            Ok(Ok(Err(status))) if status.message().contains("Peer URLs already exists") => break,
            Ok(Ok(Err(status))) => trace.log(format!("voter not added yet: {}", status.message())),
            _ => trace.log("no answer to the member addition"),
        }
        madsim::time::sleep(Duration::from_millis(100)).await;
    }
    cluster.join("d")
}

pub(super) async fn wait_for(cluster: &SimCluster, what: &str, is_so: impl FnMut(&SimCluster) -> bool) {
    wait_within(LIMIT, cluster, what, is_so).await;
}

pub(super) async fn wait_within(
    limit: Duration,
    cluster: &SimCluster,
    what: &str,
    mut is_so: impl FnMut(&SimCluster) -> bool,
) {
    let waiting = async {
        while !is_so(cluster) {
            madsim::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let in_time = madsim::time::timeout(limit, waiting).await;
    assert!(in_time.is_ok(), "{what} within {limit:?}");
}

pub(super) fn has_stable_voters(members: &MemberList, voters: usize) -> bool {
    members.joint_voters.is_none() && members.voters().count() == voters
}

/// The leader loses power when a follower has the joint configuration. The next leader must complete the change.
pub async fn interrupted_membership_change(trace: Trace) {
    let mut cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let mut acked = Acked::new();
    cluster.wait_leader(None).await;
    put_many(&cluster, 0..20, &mut acked).await;
    let fourth = add_voter(&mut cluster, &trace).await;

    let leader = cluster.wait_leader(None).await;
    let others =
        move |cluster: &SimCluster| (0..cluster.len()).filter(move |index| *index != leader).collect::<Vec<_>>();
    wait_for(&cluster, "a joint configuration at a follower", |cluster| {
        others(cluster)
            .into_iter()
            .any(|index| cluster.members(index).is_some_and(|members| members.joint_voters.is_some()))
    })
    .await;
    trace.log("a follower knows the joint configuration");
    cluster.crash(leader, CrashPolicy::LoseUnsynced);
    put_without(&cluster, leader, 20..40, &mut acked).await;
    wait_for(&cluster, "one configuration of four voters", |cluster| {
        let next = cluster.leader().and_then(|next| cluster.members(next));
        next.is_some_and(|members| has_stable_voters(&members, 4))
    })
    .await;
    trace.log("the change is done");

    cluster.restart(leader);
    put_many(&cluster, 40..60, &mut acked).await;
    wait_for(&cluster, "the same members everywhere", |cluster| {
        (0..cluster.len()).all(|index| cluster.members(index).is_some_and(|members| has_stable_voters(&members, 4)))
    })
    .await;
    cluster.crash(fourth, CrashPolicy::LoseUnsynced);
    put_without(&cluster, fourth, 60..70, &mut acked).await;
    cluster.restart(fourth);
    check_everything(&cluster, &trace, &acked).await;
}

#[test]
fn interrupted_membership_change_under_many_seeds() {
    under_many_seeds(interrupted_membership_change);
}

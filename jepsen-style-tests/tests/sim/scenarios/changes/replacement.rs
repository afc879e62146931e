//! Scenario of a member that replaces itself; see `node/self_replacement.rs`.

use std::time::Duration;

use holdfast_base::env::CrashPolicy;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::corruption::corrupt_both_votes;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};
use holdfast_node::raft::MemberList;
use madsim::rand::{Rng, thread_rng};

use super::{has_stable_voters, wait_for};
use crate::scenarios::basic::{Acked, check_everything, put_many, put_without};
use crate::under_many_seeds;

/// A member loses both copies of its vote, and replaces itself while clients write and members lose power. It must end
/// as a voter with a new id, and no member may halt.
pub async fn interrupted_self_replacement(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let mut acked = Acked::new();
    let written = thread_rng().gen_range(20..200);
    put_many(&cluster, 0..written, &mut acked).await;
    cluster.converge().await;
    let lost = thread_rng().gen_range(0..3);
    let old_id = cluster.server(lost).expect("it runs").member().member_id();
    cluster.crash(lost, CrashPolicy::LoseUnsynced);
    corrupt_both_votes(&cluster.disk(lost));
    cluster.restart(lost);
    futures::join!(put_without(&cluster, lost, 200..240, &mut acked), power_losses(&cluster, lost));

    let is_replaced =
        |list: MemberList| has_stable_voters(&list, 3) && list.members.len() == 3 && list.get(old_id).is_none();
    wait_for(&cluster, "three voters without the old id", |cluster| {
        assert_eq!((0..3).find_map(|node| cluster.take_halted(node)), None, "node halted");
        (0..3).all(|node| cluster.stable_members(node).is_some_and(is_replaced))
    })
    .await;

    // These writes need the new member for their quorum.
    let other = (lost + 1) % 3;
    cluster.crash(other, CrashPolicy::LoseUnsynced);
    put_without(&cluster, other, 240..250, &mut acked).await;
    cluster.restart(other);
    check_everything(&cluster, &trace, &acked).await;
}

/// Mostly of `lost`. The pauses range from milliseconds to seconds, like the steps of a replacement.
async fn power_losses(cluster: &SimCluster, lost: NodeIndex) {
    for _ in 0..thread_rng().gen_range(0..8) {
        let pause_ms_max = 1 << thread_rng().gen_range(4..12);
        madsim::time::sleep(Duration::from_millis(thread_rng().gen_range(0..pause_ms_max))).await;
        let node = if thread_rng().gen_bool(0.5) { lost } else { thread_rng().gen_range(0..3) };
        cluster.crash_in_disk_call(node, CrashPolicy::ALL[thread_rng().gen_range(0..CrashPolicy::ALL.len())]);
        madsim::time::sleep(Duration::from_millis(thread_rng().gen_range(50..300))).await;
        cluster.restart(node);
    }
}

#[test]
fn interrupted_self_replacement_under_many_seeds() {
    under_many_seeds(interrupted_self_replacement);
}

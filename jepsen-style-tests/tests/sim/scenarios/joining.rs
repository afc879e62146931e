//! Scenarios of members with `--join`: `init`, lost disks, growing and shrinking.

use std::path::Path;
use std::time::Duration;

use holdfast_base::env::{CrashPolicy, Disk as _};
use holdfast_base::rt;
use holdfast_base::types::FeatureLevel;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::archive::{self, ArchiveCopy};
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace, members};
use holdfast_node::raft::MemberList;
use holdfast_proto::peer::InitRequest;
use holdfast_proto::peer::init_request::{Archive, Source};
use madsim::rand::{Rng, thread_rng};
use madsim::time::{sleep, timeout};

use super::basic::{Acked, check_everything, put_many, put_without};
use super::changes::{has_stable_voters, wait_for};
use crate::under_many_seeds;

/// After this time an event is considered not to happen.
const A_WHILE: Duration = Duration::from_secs(10);
pub(super) const TEN_YEARS_MS: i64 = 10 * 365 * 24 * 3_600_000;

/// Three nodes, on each of which `init` runs again and again.
fn start(trace: &Trace) -> SimCluster {
    let cluster = SimCluster::start(&ClusterOptions { joins: true, ..ClusterOptions::default() }, trace.clone());
    members::keep_initializing(&cluster, &InitRequest::default());
    cluster
}

fn lose_disk(cluster: &SimCluster, node: NodeIndex) {
    cluster.kill(node);
    cluster.wipe(node);
    cluster.restart(node);
}

/// Until the first `voters` nodes are the only members, and all vote.
pub(super) async fn wait_for_voters(cluster: &SimCluster, voters: usize) {
    wait_for(cluster, "all members to vote", |cluster| {
        assert_eq!((0..cluster.len()).find_map(|node| cluster.take_halted(node)), None, "node halted");
        let ids: Option<Vec<_>> = (0..voters).map(|node| Some(cluster.server(node)?.member().member_id())).collect();
        let is_done = |list: MemberList| {
            let has_all = ids.as_ref().is_some_and(|ids| ids.iter().all(|id| list.get(*id).is_some()));
            has_all && has_stable_voters(&list, voters) && list.members.len() == voters
        };
        (0..voters).all(|node| cluster.stable_members(node).is_some_and(is_done))
    })
    .await;
}

/// The pauses range from milliseconds to seconds, like the steps of `init` and of a join.
async fn power_losses(cluster: &SimCluster) {
    for _ in 0..thread_rng().gen_range(0..8) {
        let pause_ms_max = 1 << thread_rng().gen_range(4..11);
        sleep(Duration::from_millis(thread_rng().gen_range(0..pause_ms_max))).await;
        let node = if thread_rng().gen_bool(0.3) { 0 } else { thread_rng().gen_range(0..cluster.len()) };
        cluster.crash_in_disk_call(node, CrashPolicy::ALL[thread_rng().gen_range(0..CrashPolicy::ALL.len())]);
        sleep(Duration::from_millis(thread_rng().gen_range(50..300))).await;
        cluster.restart(node);
    }
}

/// Nodes lose power while several `init` run. They end in one cluster, at the newest feature level.
pub async fn interrupted_init(trace: Trace) {
    let (cluster, mut acked) = (start(&trace), Acked::new());
    futures::join!(put_many(&cluster, 0..20, &mut acked), power_losses(&cluster));
    wait_for_voters(&cluster, 3).await;
    let level = |cluster: &SimCluster| cluster.server(0).and_then(|node| node.member().feature_level().ok());
    wait_for(&cluster, "the feature level", |it| level(it) == Some(FeatureLevel::SUPPORTED)).await;
    check_everything(&cluster, &trace, &acked).await;
}

/// The first member is cut off as soon as it has created the cluster. It must not accept a write alone.
pub async fn first_member_alone(trace: Trace) {
    let (cluster, mut acked) = (start(&trace), Acked::new());
    wait_for(&cluster, "the first member", |cluster| cluster.server(0).is_some()).await;
    cluster.isolate(0);
    assert!(timeout(A_WHILE, put_many(&cluster, 0..1, &mut acked)).await.is_err(), "a write has only one copy");
    cluster.reconnect(0);
    put_many(&cluster, 1..20, &mut acked).await;
    wait_for_voters(&cluster, 3).await;
    check_everything(&cluster, &trace, &acked).await;
}

/// A member loses its disk while the only other copy of some writes is away. It must not elect a leader with the third
/// one. When the copy is back, it replaces itself.
pub async fn emptied_member(trace: Trace) {
    let (cluster, mut acked) = (start(&trace), Acked::new());
    wait_for_voters(&cluster, 3).await;
    // Until each state on disk has the members.
    put_many(&cluster, 100..300, &mut acked).await;
    let leader = cluster.wait_leader(None).await;
    let (lost, behind) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.crash(behind, CrashPolicy::LoseUnsynced);
    put_without(&cluster, behind, 0..20, &mut acked).await;
    cluster.crash(leader, CrashPolicy::LoseUnsynced);
    // The third one may not have saved what the others acknowledged, which would expose the empty member too.
    for file in ["/data/ACKNOWLEDGED", "/data/ACKNOWLEDGED.copy"] {
        let _never_saved = cluster.disk(behind).remove_file(Path::new(file));
    }
    lose_disk(&cluster, lost);
    cluster.restart(behind);
    sleep(A_WHILE).await;
    assert_eq!(cluster.leader(), None, "leader elected without acknowledged writes");
    assert!(cluster.server(lost).is_none() && !cluster.is_stopped(lost), "the empty member does not wait");

    cluster.restart(leader);
    futures::join!(put_many(&cluster, 20..40, &mut acked), power_losses(&cluster));
    wait_for_voters(&cluster, 3).await;
    check_everything(&cluster, &trace, &acked).await;
}

/// Two members lose their disks while the third is away. They wait, although `init` runs. Once the third is empty too,
/// `init` restores the archive, through power losses.
pub async fn lost_cluster(trace: Trace) {
    let options = ClusterOptions { joins: true, archive: Some(archive::settings()), ..ClusterOptions::default() };
    let (cluster, mut acked) = (SimCluster::start(&options, trace.clone()), Acked::new());
    let plain_inits = members::keep_initializing(&cluster, &InitRequest::default());
    put_many(&cluster, 0..150, &mut acked).await;
    wait_for_voters(&cluster, 3).await;
    cluster.converge().await;
    ArchiveCopy::when_caught_up(&cluster, cluster.wait_leader(None).await).await.expect("a whole archive");

    let away = thread_rng().gen_range(0..3);
    cluster.kill(away);
    (0..3).filter(|node| *node != away).for_each(|node| lose_disk(&cluster, node));
    sleep(A_WHILE).await;
    assert!((0..3).all(|node| cluster.server(node).is_none()), "an empty cluster has replaced the lost one");

    plain_inits.iter().for_each(madsim::task::JoinHandle::abort);
    sleep(A_WHILE).await;
    lose_disk(&cluster, away);
    // The simulator's clocks begin before the first revision that a clock can give.
    (0..3).for_each(|node| rt::nemesis::bump_wall(cluster.machine_id(node), TEN_YEARS_MS));
    let source = Source::Archive(Archive { url: archive::settings().location.url, ..Archive::default() });
    members::keep_initializing(&cluster, &InitRequest { source: Some(source), ..InitRequest::default() });
    futures::join!(put_many(&cluster, 150..170, &mut acked), power_losses(&cluster));
    wait_for_voters(&cluster, 3).await;
    check_everything(&cluster, &trace, &acked).await;
}

/// From three members to five, to three, and to five again, while clients write and nodes lose power. Decommissioned
/// members stay out, with their data or without, until they are added again.
pub async fn grow_and_shrink(trace: Trace) {
    let (cluster, mut acked) = (start(&trace), Acked::new());
    put_many(&cluster, 0..150, &mut acked).await;
    let added = [cluster.join("a"), cluster.join("b")];
    futures::join!(put_many(&cluster, 150..170, &mut acked), power_losses(&cluster));
    wait_for_voters(&cluster, 5).await;

    let decommission = async {
        for node in added {
            while !members::remove(&cluster, vec![0, 1, 2], node).await {}
        }
    };
    futures::join!(decommission, put_many(&cluster, 170..190, &mut acked), power_losses(&cluster));
    lose_disk(&cluster, added[0]);
    sleep(A_WHILE).await;
    assert!(added.iter().all(|node| cluster.server(*node).is_none()), "a decommissioned member runs");
    wait_for_voters(&cluster, 3).await;

    let announce = async {
        for node in added {
            while !members::add(&cluster, vec![0, 1, 2], node, false).await {}
        }
    };
    futures::join!(announce, put_many(&cluster, 190..210, &mut acked), power_losses(&cluster));
    wait_for_voters(&cluster, 5).await;
    check_everything(&cluster, &trace, &acked).await;
}

#[test]
fn interrupted_init_under_many_seeds() {
    under_many_seeds(interrupted_init);
}

#[test]
fn first_member_alone_under_many_seeds() {
    under_many_seeds(first_member_alone);
}

#[test]
fn emptied_member_under_many_seeds() {
    under_many_seeds(emptied_member);
}

#[test]
fn lost_cluster_under_many_seeds() {
    under_many_seeds(lost_cluster);
}

#[test]
fn grow_and_shrink_under_many_seeds() {
    under_many_seeds(grow_and_shrink);
}

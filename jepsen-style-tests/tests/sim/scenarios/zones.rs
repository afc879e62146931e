//! Scenarios of witnesses, standbys, read replicas and preferred zones.

use std::cell::Cell;
use std::time::Duration;

use holdfast_base::env::CrashPolicy;
use holdfast_base::types::MemberRole;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::corruption::flip;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace, members};
use holdfast_node::member::Placement;
use holdfast_store::storage::{Column, Scan};
use madsim::rand::{Rng, thread_rng};
use madsim::time::sleep;

use super::basic::{Acked, check_everything, put_many, put_until_acked, put_without, read};
use super::changes::wait_for;
use super::overload::start_with;
use crate::under_many_seeds;

const WITNESS: NodeIndex = 2;

async fn start_with_witness(trace: &Trace) -> SimCluster {
    start_with(&ClusterOptions { roles: [(WITNESS, MemberRole::Witness)].into(), ..Default::default() }, trace).await
}

fn check_witness_has_no_keys(cluster: &SimCluster) {
    let witness = cluster.server(WITNESS).expect("the witness runs");
    let all = Scan { from: &[], to: None, backwards: false };
    let scanned = witness.member().store().engine().view().scan(Column::History, all, &mut |key, _| {
        panic!("the witness has the key {key:?}");
    });
    scanned.expect("the state is readable");
}

fn applied(cluster: &SimCluster, node: NodeIndex) -> Option<u64> {
    cluster.server(node).map(|server| server.member().status().applied_index)
}

/// The witness gets a snapshot without keys. Then it has the only live copy of writes that fill several snapshot
/// intervals, also across a power loss, and must pass them to the data member that missed them.
pub async fn witness(trace: Trace) {
    let (cluster, mut acked) = (start_with_witness(&trace).await, Acked::new());
    cluster.crash(WITNESS, CrashPolicy::KeepPrefix);
    put_many(&cluster, 0..300, &mut acked).await;
    cluster.restart(WITNESS);
    wait_for(&cluster, "a witness that is up to date", |cluster| applied(cluster, WITNESS) == applied(cluster, 0))
        .await;
    check_witness_has_no_keys(&cluster);

    let leader = cluster.wait_leader(Some(WITNESS)).await;
    let behind = 1 - leader;
    cluster.crash(behind, CrashPolicy::LoseUnsynced);
    put_without(&cluster, behind, 300..550, &mut acked).await;
    if thread_rng().gen_bool(0.5) {
        cluster.crash(WITNESS, CrashPolicy::KeepSubset);
        cluster.restart(WITNESS);
    }
    put_without(&cluster, behind, 550..700, &mut acked).await;
    cluster.crash(leader, CrashPolicy::KeepSubset);
    cluster.restart(behind);
    wait_for(&cluster, "a data member as leader", |cluster| cluster.leader() == Some(behind)).await;
    put_without(&cluster, leader, 700..720, &mut acked).await;
    cluster.restart(leader);
    check_everything(&cluster, &trace, &acked).await;
    check_witness_has_no_keys(&cluster);
}

/// An entry that only the leader and the witness have rots on the witness, which must not purge it.
pub async fn witness_with_corrupt_log(trace: Trace) {
    let (cluster, mut acked) = (start_with_witness(&trace).await, Acked::new());
    let leader = cluster.wait_leader(Some(WITNESS)).await;
    let behind = 1 - leader;
    cluster.crash(behind, CrashPolicy::LoseUnsynced);
    put_without(&cluster, behind, 0..50, &mut acked).await;
    // The state is flushed, so that it covers the entry.
    cluster.stop_gracefully(WITNESS).await;
    cluster.kill(WITNESS);
    flip(&cluster.disk(WITNESS), 3, |bytes| bytes * 3 / 4).expect("the log has entries");
    cluster.restart(WITNESS);
    sleep(Duration::from_secs(5)).await;
    cluster.crash(leader, CrashPolicy::KeepSubset);
    cluster.restart(behind);
    wait_for(&cluster, "a data member as leader", |cluster| cluster.leader() == Some(behind)).await;
    cluster.restart(leader);
    check_everything(&cluster, &trace, &acked).await;
}

/// One member after another fails, without time to catch up between. Writes resume during each fault.
pub async fn witness_under_faults(trace: Trace) {
    let (cluster, mut acked, written) = (start_with_witness(&trace).await, Acked::new(), Cell::new(0));
    let has_ended = Cell::new(false);
    let writes = async {
        while !has_ended.get() {
            put_until_acked(&cluster, None, written.get(), &mut acked).await;
            written.set(written.get() + 1);
        }
    };
    let faults = async {
        for _ in 0..8 {
            let (node, is_crash) = (thread_rng().gen_range(0..3), thread_rng().gen_bool(0.6));
            if is_crash {
                cluster.crash(node, CrashPolicy::KeepSubset)
            } else {
                cluster.isolate(node)
            }
            let wanted = written.get() + thread_rng().gen_range(2..8);
            wait_for(&cluster, "writes with two members", |_| written.get() >= wanted).await;
            if is_crash {
                cluster.restart(node)
            } else {
                cluster.reconnect(node)
            }
            sleep(Duration::from_millis(thread_rng().gen_range(0..1500))).await;
        }
        has_ended.set(true);
    };
    futures::join!(writes, faults);
    check_everything(&cluster, &trace, &acked).await;
}

async fn add_learner(cluster: &SimCluster, zone: &str) -> NodeIndex {
    assert!(members::add(cluster, vec![0, 1, 2], cluster.len(), true).await, "the learner was not added");
    cluster.join(zone)
}

/// By name, as the leader knows them. Empty during a change.
fn voters(cluster: &SimCluster) -> Vec<String> {
    let members = cluster.leader().and_then(|leader| cluster.stable_members(leader)).unwrap_or_default();
    let mut names: Vec<String> = members.voters().map(|voter| voter.member.name.clone()).collect();
    names.sort();
    names
}

/// A standby replaces a voter only after the delay, and only with a quorum. A read replica never does, and serves
/// reads throughout.
pub async fn standby(trace: Trace) {
    const DELAY: Duration = Duration::from_secs(10);
    let roles = [(3, MemberRole::ReadReplica), (4, MemberRole::Standby)].into();
    let placement = Placement { standby_delay: DELAY, ..Placement::default() };
    let (cluster, mut acked) =
        (start_with(&ClusterOptions { roles, placement, ..Default::default() }, &trace).await, vec![]);
    let replica = add_learner(&cluster, "c").await;
    cluster.converge().await;
    add_learner(&cluster, "c").await;
    put_many(&cluster, 0..20, &mut acked).await;

    cluster.crash(2, CrashPolicy::KeepPrefix);
    sleep(DELAY / 2).await;
    cluster.restart(2);
    sleep(DELAY).await;
    [1, 2].into_iter().for_each(|node| cluster.isolate(node));
    sleep(DELAY * 2).await;
    [1, 2].into_iter().for_each(|node| cluster.reconnect(node));
    put_many(&cluster, 20..40, &mut acked).await;
    assert_eq!(voters(&cluster), ["n1", "n2", "n3"], "a voter was replaced too early, or without a quorum");

    cluster.crash(2, CrashPolicy::LoseUnsynced);
    wait_for(&cluster, "the standby as a voter", |cluster| voters(cluster) == ["n1", "n2", "n5"]).await;
    // The cluster survives another loss.
    cluster.crash(0, CrashPolicy::LoseUnsynced);
    put_many(&cluster, 40..45, &mut acked).await;
    for (key, value) in acked {
        assert_eq!(read(&cluster, replica, key).await, Some(Some(value)), "the read replica misses a write");
    }
    trace.log("the standby has replaced n3");
}

/// Leadership goes to the best zone that is up, comes back, and then stays.
pub async fn preferred_zones(trace: Trace) {
    let placement = Placement { leader_zones: vec!["c".to_owned(), "b".to_owned()], ..Placement::default() };
    let (cluster, mut acked) = (start_with(&ClusterOptions { placement, ..Default::default() }, &trace).await, vec![]);
    let leads = async |node: NodeIndex| {
        // The wait doubles with each transfer by a member.
        let in_time = madsim::time::timeout(Duration::from_secs(60), async {
            while cluster.leader() != Some(node) {
                sleep(Duration::from_millis(100)).await;
            }
        });
        assert!(in_time.await.is_ok(), "n{} does not lead", node + 1);
    };
    leads(2).await;
    put_many(&cluster, 0..10, &mut acked).await;
    cluster.crash(2, CrashPolicy::KeepPrefix);
    put_without(&cluster, 2, 10..20, &mut acked).await;
    leads(1).await;
    cluster.restart(2);
    leads(2).await;
    let term = || cluster.server(2).map(|server| server.member().status().term);
    let first_term = term();
    sleep(Duration::from_secs(20)).await;
    assert_eq!(term(), first_term, "leadership left the best zone");
    check_everything(&cluster, &trace, &acked).await;
}

#[test]
fn witnesses_under_many_seeds() {
    under_many_seeds(witness);
    under_many_seeds(witness_under_faults);
    under_many_seeds(witness_with_corrupt_log);
}

#[test]
fn standbys_under_many_seeds() {
    under_many_seeds(standby);
}

#[test]
fn preferred_zones_under_many_seeds() {
    under_many_seeds(preferred_zones);
}

//! Scenarios of bootstrapping a cluster, and of initial members that lost their disk.

use std::path::Path;
use std::time::Duration;

use holdfast_base::env::{CrashPolicy, Disk};
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};
use madsim::rand::{Rng, thread_rng};

use super::basic::{Acked, check_everything, log_of, put_many, put_without};
use crate::under_many_seeds;

/// After this time an event is considered not to happen.
const A_WHILE: Duration = Duration::from_secs(10);

/// The node must not run. A power loss before its next start would restore the files.
fn empty_disk(cluster: &SimCluster, index: NodeIndex) {
    cluster.disk(index).remove_dir_all(Path::new("/data")).expect("there was something");
}

/// Initial members start at different times and lose power during the bootstrap; one may start when the cluster already
/// serves requests. All must end up in one cluster.
pub async fn interrupted_bootstrap(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let late: Option<NodeIndex> = thread_rng().gen_bool(0.5).then(|| thread_rng().gen_range(0..cluster.len()));
    if let Some(late) = late {
        cluster.crash(late, CrashPolicy::LoseUnsynced);
    }
    for _ in 0..thread_rng().gen_range(0..6) {
        madsim::time::sleep(Duration::from_millis(thread_rng().gen_range(0..500))).await;
        let crashed = thread_rng().gen_range(0..cluster.len());
        if Some(crashed) != late {
            cluster.crash(crashed, CrashPolicy::ALL[thread_rng().gen_range(0..CrashPolicy::ALL.len())]);
            madsim::time::sleep(Duration::from_millis(thread_rng().gen_range(0..500))).await;
            cluster.restart(crashed);
        }
    }
    let mut acked = Acked::new();
    match late {
        Some(late) => {
            put_without(&cluster, late, 0..20, &mut acked).await;
            cluster.restart(late);
        }
        None => put_many(&cluster, 0..20, &mut acked).await,
    }
    put_many(&cluster, 20..60, &mut acked).await;
    check_everything(&cluster, &trace, &acked).await;
}

/// An initial member loses its disk. Alone it must not bootstrap a new cluster; with an outdated member it must not
/// elect a leader; and once there is a leader, it must be rejected. No acknowledged write is lost.
pub async fn lost_initial_member(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let mut acked = Acked::new();
    let leader = cluster.wait_leader(None).await;
    let (lost, behind) = ((leader + 1) % 3, (leader + 2) % 3);
    put_many(&cluster, 0..20, &mut acked).await;
    // These writes are only on the leader and on the node that loses its disk.
    cluster.crash(behind, CrashPolicy::LoseUnsynced);
    put_without(&cluster, behind, 20..40, &mut acked).await;

    cluster.crash(leader, CrashPolicy::LoseUnsynced);
    cluster.crash(lost, CrashPolicy::LoseUnsynced);
    empty_disk(&cluster, lost);
    trace.log(format!("n{} has lost its disk", lost + 1));
    let lines_before = log_of(&cluster, &trace, lost).len();
    cluster.restart(lost);
    madsim::time::sleep(A_WHILE).await;
    assert!(cluster.server(lost).is_none(), "it bootstrapped the cluster again, alone");
    assert!(!cluster.is_stopped(lost), "it does not wait for the others");
    let log = log_of(&cluster, &trace, lost).split_off(lines_before);
    assert!(log.iter().any(|line| line.starts_with("waiting for bootstrap quorum")), "{log:#?}");

    cluster.restart(behind);
    madsim::time::sleep(A_WHILE).await;
    assert!(cluster.server(lost).is_none(), "it started beside a member without the newest writes");
    assert_eq!(cluster.leader(), None, "leader elected without acknowledged writes");

    cluster.restart(leader);
    let found = cluster.wait_leader(None).await;
    assert_eq!(found, leader, "only the old leader has everything");
    madsim::time::sleep(A_WHILE).await;
    let rejected = cluster.take_halted(lost).expect("it is rejected");
    assert!(rejected.contains("has already been bootstrapped"), "{rejected}");
    put_without(&cluster, lost, 40..45, &mut acked).await;
    for (key, value) in &acked {
        let read = super::basic::read(&cluster, behind, key.clone()).await;
        assert_eq!(read, Some(Some(value.clone())), "acknowledged write lost: {key:?}");
    }
    trace.log(format!("all {} acknowledged writes are there", acked.len()));
}

#[test]
fn interrupted_bootstrap_under_many_seeds() {
    under_many_seeds(interrupted_bootstrap);
}

#[test]
fn lost_initial_member_under_many_seeds() {
    under_many_seeds(lost_initial_member);
}

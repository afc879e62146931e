//! Scenarios of disks that are slow, hang or lose power.

use std::time::Duration;

use holdfast_node::env::CrashPolicy;
use holdfast_node::env::probe::{self, Probe};
use holdfast_node::rt::nemesis;

use super::scenarios::{Acked, check_everything, put_many, put_without};
use super::{ClusterOptions, SimCluster, Trace};
use crate::testbed::NodeIndex;

/// Maximum for a disk call; each takes at least a fifth of it.
const HANG: Duration = Duration::from_secs(60);
/// Until writes succeed again and another member leads.
const OUTAGE_MAX: Duration = Duration::from_secs(3);
/// Each disk call takes 160 to 800 ms; openraft waits 150 ms for a vote.
const SLOW_DISK_LATENCY: Duration = Duration::from_millis(800);
const SLOW_ELECTION_MAX: Duration = Duration::from_secs(30);
/// Of disk calls without faults.
const DEFAULT_DISK_LATENCY: Duration = Duration::from_micros(1500);

fn heal_disk(cluster: &SimCluster, index: NodeIndex) {
    nemesis::set_disk_latency(cluster.machine_id(index), DEFAULT_DISK_LATENCY);
}

/// While the leader's disk hangs, writes through the other nodes continue, and another member leads within three
/// seconds and stays leader. Afterwards the old leader catches up.
pub async fn hung_disk(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let mut acked = Acked::new();
    let hung = cluster.wait_leader(None).await;
    put_many(&cluster, 0..30, &mut acked).await;

    nemesis::set_disk_latency(cluster.machine_id(hung), HANG);
    trace.log(format!("the disk of the leader, n{}, hangs", hung + 1));
    let begun = madsim::time::Instant::now();
    let leads = async {
        let next = madsim::time::timeout(OUTAGE_MAX, cluster.wait_leader(Some(hung))).await;
        let next = next.expect("no other leader in time");
        trace.log(format!("n{} leads after {:?}", next + 1, begun.elapsed()));
        next
    };
    let writes = async {
        for number in 30..60 {
            let requested_at = madsim::time::Instant::now();
            put_without(&cluster, hung, number..number + 1, &mut acked).await;
            assert!(requested_at.elapsed() < OUTAGE_MAX, "a write took {:?}", requested_at.elapsed());
            madsim::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let (next, ()) = futures::join!(leads, writes);
    put_without(&cluster, hung, 60..80, &mut acked).await;

    heal_disk(&cluster, hung);
    madsim::time::sleep(HANG).await;
    assert_eq!(cluster.leader(), Some(next), "leadership moved again");
    put_many(&cluster, 80..100, &mut acked).await;
    check_everything(&cluster, &trace, &acked).await;
}

/// The leader dies while one or both of the other members take longer for a vote than openraft waits. They elect one.
///
/// The disks are healed before the next write: with all disk calls this slow, leaders do not last (docs/TESTING.md).
pub async fn slow_disk_election(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let mut acked = Acked::new();
    put_many(&cluster, 0..10, &mut acked).await;
    for slow_members in 1..=2 {
        cluster.converge().await;
        let leader = cluster.wait_leader(None).await;
        for offset in 1..=slow_members {
            nemesis::set_disk_latency(cluster.machine_id((leader + offset) % 3), SLOW_DISK_LATENCY);
        }
        cluster.kill(leader);
        let begun = madsim::time::Instant::now();
        let elected = madsim::time::timeout(SLOW_ELECTION_MAX, cluster.wait_leader(Some(leader))).await;
        let elected = elected.expect("no leader in time");
        trace.log(format!("n{} leads after {:?} with {slow_members} slow disks", elected + 1, begun.elapsed()));
        (0..3).for_each(|index| heal_disk(&cluster, index));
        put_without(&cluster, leader, 10 * slow_members..10 * slow_members + 2, &mut acked).await;
        cluster.restart(leader);
    }
    check_everything(&cluster, &trace, &acked).await;
}

/// A follower loses power again and again while it writes entries. It never takes a torn write for corruption.
pub async fn torn_writes(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let mut acked = Acked::new();
    let follower = (cluster.wait_leader(None).await + 1) % 3;
    put_many(&cluster, 0..5, &mut acked).await;
    for round in 1..=8 {
        cluster.converge().await;
        cluster.crash_in_disk_call(follower, CrashPolicy::KeepSubset);
        put_without(&cluster, follower, round * 5..(round + 1) * 5, &mut acked).await;
        madsim::time::sleep(Duration::from_millis(100)).await;
        cluster.restart(follower);
    }
    check_everything(&cluster, &trace, &acked).await;
    assert!(!probe::take().contains_key(&Probe::CorruptEntryFound), "a power loss left a corrupt entry");
}

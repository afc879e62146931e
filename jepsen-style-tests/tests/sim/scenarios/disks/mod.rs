//! Scenarios of disks that are slow, hang or lose power.

mod full;
mod stale;
mod torn;

use std::time::Duration;

use bytes::Bytes;
use holdfast_base::env::CrashPolicy;
use holdfast_base::env::probe::{self, Probe};
use holdfast_base::rt::{self, nemesis};
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};
use holdfast_proto::etcdserverpb::{DeleteRangeRequest, PutRequest};

use super::basic::{Acked, check_everything, put_many, put_with_timeout, put_without, read};
use crate::under_many_seeds;

/// Maximum for a disk call; each takes at least a fifth of it.
const HANG: Duration = Duration::from_secs(60);
/// Until writes succeed again and another member leads.
const OUTAGE_MAX: Duration = Duration::from_secs(3);
/// Each disk call takes 160 to 800 ms; the first timeout of a vote is 150 ms.
const SLOW_DISK_LATENCY: Duration = Duration::from_millis(800);
const SLOW_ELECTION_MAX: Duration = Duration::from_secs(30);
const SLOW_PUT_TIMEOUT: Duration = Duration::from_secs(7);
/// Of disk calls without faults.
const DEFAULT_DISK_LATENCY: Duration = Duration::from_micros(1500);

fn heal_disk(cluster: &SimCluster, index: NodeIndex) {
    nemesis::set_disk_latency(cluster.machine_id(index), DEFAULT_DISK_LATENCY);
}

/// One attempt to put a value of eight sectors. Returns whether it was acknowledged.
async fn try_large_put(cluster: &SimCluster, node: NodeIndex, number: usize, acked: &mut Acked) -> bool {
    let key = Bytes::from(format!("large-{number}"));
    let value = Bytes::from(vec![b'v'; 4096]);
    let request = PutRequest { key: key.clone(), value: value.clone(), ..PutRequest::default() };
    let put = async move { rt::timeout(OUTAGE_MAX, SimCluster::kv(node).put(request)).await };
    let is_acked = matches!(cluster.client().spawn(put).await, Ok(Ok(Ok(_))));
    if is_acked {
        acked.push((key, value));
    }
    is_acked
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

/// The leader dies while one or both of the other members take longer for a vote than its first timeout. They elect
/// one, which commits writes.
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
        let put = put_with_timeout(&cluster, Some(leader), 10 * slow_members, SLOW_PUT_TIMEOUT, &mut acked);
        madsim::time::timeout(SLOW_ELECTION_MAX, put).await.expect("no write in time");
        trace.log(format!("writes are back after {:?} with {slow_members} slow disks", begun.elapsed()));
        (0..3).for_each(|index| heal_disk(&cluster, index));
        cluster.restart(leader);
    }
    check_everything(&cluster, &trace, &acked).await;
}

/// Both followers take longer for a sync than the leader waits for a heartbeat. Under constant writes the leader stays,
/// and its linearizable reads do not wait for the followers' disks.
pub async fn slow_followers(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let mut acked = Acked::new();
    put_many(&cluster, 0..5, &mut acked).await;
    cluster.converge().await;
    let (leader, (key, value)) = (cluster.wait_leader(None).await, acked[0].clone());
    for offset in 1..=2 {
        nemesis::set_disk_latency(cluster.machine_id((leader + offset) % 3), SLOW_DISK_LATENCY);
    }
    let writes = async {
        for number in 5..10 {
            put_with_timeout(&cluster, None, number, SLOW_PUT_TIMEOUT, &mut acked).await;
        }
    };
    let reads = async {
        for _ in 0..50 {
            let found = madsim::time::timeout(SLOW_DISK_LATENCY / 5, read(&cluster, leader, key.clone())).await;
            assert_eq!(found.expect("a read waited for a disk"), Some(Some(value.clone())));
            assert_eq!(cluster.leader(), Some(leader));
            madsim::time::sleep(Duration::from_millis(50)).await;
        }
    };
    futures::join!(writes, reads);
    (0..3).for_each(|index| heal_disk(&cluster, index));
    check_everything(&cluster, &trace, &acked).await;
}

/// The disks of the leader and of one follower are slow. The leader stays and commits, because an election would need a
/// vote from one of the two.
pub async fn slow_majority(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let mut acked = Acked::new();
    put_many(&cluster, 0..5, &mut acked).await;
    cluster.converge().await;
    let leader = cluster.wait_leader(None).await;
    for (index, numbers) in [((leader + 1) % 3, 5..10), (leader, 10..25)] {
        nemesis::set_disk_latency(cluster.machine_id(index), SLOW_DISK_LATENCY * 2);
        for number in numbers {
            put_with_timeout(&cluster, None, number, SLOW_PUT_TIMEOUT, &mut acked).await;
            madsim::time::sleep(Duration::from_secs(1)).await;
            assert_eq!(cluster.leader(), Some(leader));
        }
    }
    assert!(trace.text().contains("no quorum with faster disks"));
    (0..3).for_each(|index| heal_disk(&cluster, index));
    check_everything(&cluster, &trace, &acked).await;
}

/// The leader and one follower are short of space, and the disk of the other follower stalls again and again. That one
/// has more space, but would return leadership at its next stall.
pub async fn impaired_members(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let mut acked = Acked::new();
    put_many(&cluster, 0..5, &mut acked).await;
    cluster.converge().await;
    let leader = cluster.wait_leader(None).await;
    let (short, slow) = ((leader + 1) % 3, (leader + 2) % 3);
    nemesis::set_disk_latency(cluster.machine_id(slow), SLOW_DISK_LATENCY);
    put_many(&cluster, 5..10, &mut acked).await;
    for index in [short, leader] {
        madsim::time::sleep(Duration::from_secs(2)).await;
        cluster.disk(index).set_capacity_bytes(cluster.disk(index).used_bytes() + 200 * 1024 * 1024);
    }
    for _ in 0..30 {
        // With only this member's space left, the alarm NOSPACE lets only deletions pass.
        let delete = DeleteRangeRequest { key: "absent".into(), ..Default::default() };
        let _outcome = cluster
            .on_node(
                leader,
                SLOW_PUT_TIMEOUT,
                move |_| async move { SimCluster::kv(leader).delete_range(delete).await },
            )
            .await;
        madsim::time::sleep(Duration::from_secs(1)).await;
    }
    let count = |text| trace.text().matches(text).count();
    assert_eq!(["leadership transfer starting", "leadership transfer skipped"].map(count), [0, 1]);

    heal_disk(&cluster, slow);
    super::changes::wait_within(Duration::from_secs(40), &cluster, "a transfer", |cluster| {
        cluster.leader() == Some(slow)
    })
    .await;
    [short, leader].into_iter().for_each(|index| cluster.disk(index).set_capacity_bytes(u64::MAX));
    madsim::time::sleep(Duration::from_secs(10)).await;
    check_everything(&cluster, &trace, &acked).await;
}

/// The target of a leadership transfer takes longer for its vote than openraft waits. The old leader must not compete.
pub async fn slow_transfer_target(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let mut acked = Acked::new();
    put_many(&cluster, 0..5, &mut acked).await;
    cluster.converge().await;
    let leader = cluster.wait_leader(None).await;
    let (target, third) = ((leader + 1) % 3, (leader + 2) % 3);
    cluster.server(third).expect("it runs").member().replica().disable_elections();
    let target_id = cluster.server(target).expect("it runs").member().member_id();
    nemesis::set_disk_stalled(cluster.machine_id(target), true);
    let started = cluster.on_node(leader, Duration::from_secs(1), |node| async move {
        node.member().replica().transfer_to(target_id, "test").await.is_ok()
    });
    assert_eq!(started.await, Some(true));
    madsim::time::sleep(Duration::from_millis(500)).await;
    nemesis::set_disk_stalled(cluster.machine_id(target), false);
    madsim::time::sleep(Duration::from_secs(3)).await;
    assert_eq!(cluster.leader(), Some(target));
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
    assert_eq!(probe::count(Probe::CorruptEntryFound), 0, "a power loss left a corrupt entry");
}

#[test]
fn slow_transfer_target_under_many_seeds() {
    under_many_seeds(slow_transfer_target);
}

#[test]
fn elections_with_slow_disks_under_many_seeds() {
    under_many_seeds(slow_disk_election);
}

#[test]
fn followers_with_slow_disks_under_many_seeds() {
    under_many_seeds(slow_followers);
}

#[test]
fn majority_with_slow_disks_under_many_seeds() {
    under_many_seeds(slow_majority);
}

#[test]
fn torn_writes_under_many_seeds() {
    under_many_seeds(torn_writes);
}

#[test]
fn hung_disks_under_many_seeds() {
    under_many_seeds(hung_disk);
}

#[test]
fn impaired_members_under_many_seeds() {
    under_many_seeds(impaired_members);
}

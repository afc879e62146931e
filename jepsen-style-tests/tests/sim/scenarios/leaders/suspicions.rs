//! Scenarios of elections that begin before the election timeout, and of those that must not begin.

use std::cell::Cell;
use std::time::Duration;

use holdfast_base::rt;
use holdfast_base::rt::nemesis;
use holdfast_base::types::ScrubLimits;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};
use holdfast_node::member::Placement;
use holdfast_node::net;
use madsim::net::NetSim;
use madsim::time::sleep;

use crate::scenarios::basic::{Acked, check_everything, read};
use crate::scenarios::changes::wait_for;
use crate::scenarios::overload::{put, start_with};
use crate::under_many_seeds;

const MS: Duration = Duration::from_millis(1);
/// The election timer acts no sooner after a failure: its shortest timeout, less the interval of heartbeats.
const TIMER_MIN: Duration = Duration::from_millis(350);
const TIMEOUT: Duration = Duration::from_secs(5);

/// Returns a cluster that has measured its links, its leader and a follower.
async fn start(options: &ClusterOptions, trace: &Trace) -> (SimCluster, NodeIndex, NodeIndex) {
    let cluster = start_with(options, trace).await;
    // Until the first probes, which wait for the start of a member, no longer count.
    sleep(Duration::from_secs(12)).await;
    let leader = cluster.wait_leader(None).await;
    let follower = (leader + 1) % cluster.len();
    (cluster, leader, follower)
}

fn term(cluster: &SimCluster, node: NodeIndex) -> u64 {
    cluster.server(node).expect("it runs").member().replica().term()
}

fn in_zones(zones: &[&str]) -> ClusterOptions {
    ClusterOptions { zones: zones.iter().map(|zone| (*zone).to_owned()).collect(), ..ClusterOptions::default() }
}

/// Writes through `node` for as long as `faults` runs. Some writes may fail.
async fn with_writes(cluster: &SimCluster, node: NodeIndex, faults: impl Future<Output = ()>) {
    let is_done = Cell::new(false);
    let writes = async {
        while !is_done.get() {
            let _any_outcome = put(cluster, node, "key", &[], TIMEOUT).await;
            sleep(10 * MS).await;
        }
    };
    futures::join!(writes, async {
        faults.await;
        is_done.set(true);
    });
}

/// A write or a read that waits at a follower ends the term of a frozen or isolated leader, in a single election.
async fn silent_leader(trace: Trace) {
    let (cluster, leader, follower) = start(&ClusterOptions::default(), &trace).await;
    let (term_before, failed_at) = (term(&cluster, follower), rt::now());
    match madsim::rand::random() {
        true => cluster.pause(leader),
        false => cluster.isolate(leader),
    }
    let request = async {
        match madsim::rand::random() {
            true => drop(put(&cluster, follower, "key", &[], TIMEOUT).await.expect("a write")),
            false => drop(read(&cluster, follower, "key".into()).await.expect("a read")),
        }
    };
    let election = async {
        wait_for(&cluster, "an election", |cluster| term(cluster, follower) > term_before).await;
        assert!(rt::elapsed_since(failed_at) < TIMER_MIN, "after {:?}", rt::elapsed_since(failed_at));
    };
    futures::join!(request, election);
    cluster.resume(leader);
    cluster.reconnect(leader);
    check_everything(&cluster, &trace, &Acked::new()).await;
    assert_eq!(term(&cluster, follower), term_before + 1);
}

/// The leader and a follower of five crash. No request waits, and the member in the next best zone takes over.
async fn crashed_zone(trace: Trace) {
    let placement = Placement { leader_zones: vec!["a".to_owned(), "c".to_owned()], ..Placement::default() };
    let mut options = ClusterOptions { placement, ..in_zones(&["a", "a", "b", "c", "b"]) };
    // Without its entries, all logs have the same length.
    options.scrub = ScrubLimits::default();
    let (cluster, _, _) = start(&options, &trace).await;
    wait_for(&cluster, "a leader in the best zone", |cluster| cluster.leader().is_some_and(|node| node < 2)).await;
    sleep(Duration::from_secs(2)).await;
    let (term_before, failed_at) = (term(&cluster, 3), rt::now());
    cluster.kill(0);
    cluster.kill(1);
    wait_for(&cluster, "a leader", |cluster| cluster.leader().is_some()).await;
    assert!(rt::elapsed_since(failed_at) < TIMER_MIN, "after {:?}", rt::elapsed_since(failed_at));
    assert_eq!((cluster.leader(), term(&cluster, 3)), (Some(3), term_before + 1));
}

/// A follower with waiting writes loses its link to the leader. The other follower keeps the leader in office.
pub async fn one_bad_link(trace: Trace) {
    // Without the scrub's entries, the follower's log is long enough to win.
    let options = ClusterOptions { scrub: ScrubLimits::default(), ..ClusterOptions::default() };
    let (cluster, leader, follower) = start(&options, &trace).await;
    let term_before = term(&cluster, leader);
    let (net, [one, other]) = (NetSim::current(), [leader, follower].map(|node| cluster.machine_id(node)));
    with_writes(&cluster, follower, async {
        net.clog_link(one, other);
        net.clog_link(other, one);
        sleep(Duration::from_secs(2)).await;
        cluster.reconnect(follower);
    })
    .await;
    check_everything(&cluster, &trace, &Acked::new()).await;
    assert_eq!(term(&cluster, follower), term_before);
}

/// Every leader pauses again and again, as under a CPU quota. The members soon wait for that.
async fn pausing_leaders(trace: Trace) {
    let (cluster, _, follower) = start(&ClusterOptions::default(), &trace).await;
    let term_before = term(&cluster, follower);
    with_writes(&cluster, follower, async {
        for _ in 0..10 {
            let leader = cluster.wait_leader(None).await;
            cluster.pause(leader);
            sleep(200 * MS).await;
            cluster.resume(leader);
            sleep(Duration::from_secs(1)).await;
        }
    })
    .await;
    check_everything(&cluster, &trace, &Acked::new()).await;
    // A member learns only from its own suspicions, and the first leader had none.
    assert!(term(&cluster, follower) <= term_before + 2, "{} elections", term(&cluster, follower) - term_before);
}

/// Writes are late because of long links, and of a leader's disk that stalls. The leader stays.
async fn slow_leader(trace: Trace) {
    let (cluster, leader, follower) = start(&ClusterOptions::default(), &trace).await;
    let faults = net::LinkFaults { delay: Some((20 * MS, 40 * MS)), ..Default::default() };
    net::set_link_faults(faults, (0..cluster.len()).map(|node| cluster.machine_id(node)).collect());
    // Until the members have measured the new links.
    sleep(Duration::from_secs(2)).await;
    let term_before = term(&cluster, follower);
    with_writes(&cluster, follower, async {
        for _ in 0..10 {
            nemesis::set_disk_stalled(cluster.machine_id(leader), true);
            sleep(300 * MS).await;
            nemesis::set_disk_stalled(cluster.machine_id(leader), false);
            sleep(500 * MS).await;
        }
    })
    .await;
    assert_eq!(term(&cluster, follower), term_before);
}

#[test]
fn silent_leader_under_many_seeds() {
    under_many_seeds(silent_leader);
}

#[test]
fn crashed_zone_under_many_seeds() {
    under_many_seeds(crashed_zone);
}

#[test]
fn one_bad_link_under_many_seeds() {
    under_many_seeds(one_bad_link);
}

#[test]
fn pausing_leaders_under_many_seeds() {
    under_many_seeds(pausing_leaders);
}

#[test]
fn slow_leader_under_many_seeds() {
    under_many_seeds(slow_leader);
}

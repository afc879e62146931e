//! Nodes are killed, stopped and lose their data while clients write.
//!
//! HOLDFAST_KILL_ROUNDS sets the number of rounds (default 3; the published results use 100).
//! HOLDFAST_JEPSEN_SERVER=etcd runs the tests on etcd. An outage lasts from the
//! signal to the response to the first write sent after it.

mod graceful;
mod large_store;
mod leases;
mod paused;

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use holdfast_jepsen::testbed::process::{Findings, Load, NodeIndex, ProcessCluster, ProcessClusterSpec};

const WRITERS: usize = 8;
const VALUE_BYTES: usize = 100;
const PREFIX: &str = "load/";
/// Writes between two faults.
const BREATH: u64 = 50;

fn rounds() -> usize {
    match std::env::var("HOLDFAST_KILL_ROUNDS") {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("HOLDFAST_KILL_ROUNDS is {text:?}, not a number")),
        Err(_) => 3,
    }
}

/// For faults that take longer.
fn few_rounds() -> usize {
    rounds().div_ceil(5)
}

fn report(what: &str, mut outages: Vec<Duration>, findings: Findings) {
    outages.sort();
    let ms: Vec<u128> = outages.iter().map(Duration::as_millis).collect();
    let (p50, max) = (ms[ms.len() / 2], ms[ms.len() - 1]);
    println!("{what}: {} rounds, outage p50 {p50} ms, max {max} ms; {findings}", ms.len());
    println!("  outages in ms: {ms:?}");
}

/// All nodes must be equal and have every acknowledged write.
async fn stop_load_and_verify(cluster: &mut ProcessCluster, load: Load) -> Findings {
    let write_log = load.stop().await;
    cluster.wait_equal_hashes().await;
    let findings = write_log.check(&cluster.client(), PREFIX).await;
    assert!(findings.acknowledged > 0, "nothing was written, so nothing was tested");
    findings
}

/// In each round kills the nodes selected by `choose`, and restarts them.
async fn kill_and_restart(what: &str, rounds: usize, choose: impl Fn(NodeIndex, usize) -> Vec<NodeIndex>) {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(3)).await;
    let load = Load::start(&cluster, PREFIX, WRITERS, VALUE_BYTES);
    let mut outages = Vec::with_capacity(rounds);
    for round in 0..rounds {
        load.wait_writes(BREATH).await;
        let leader = cluster.wait_leader(None).await;
        let targets = choose(leader, round);
        let quorum_lives = targets.len() < cluster.len().div_ceil(2);
        let kill = || {
            targets.iter().for_each(|target| cluster.kill9(*target));
            if !quorum_lives {
                targets.iter().for_each(|target| cluster.spawn(*target));
            }
        };
        outages.push(load.outage(kill).await);
        if quorum_lives {
            load.wait_writes(BREATH).await;
            targets.iter().for_each(|target| cluster.spawn(*target));
        }
        for target in targets {
            cluster.wait_caught_up(target).await;
        }
    }
    let findings = stop_load_and_verify(&mut cluster, load).await;
    report(what, outages, findings);
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_leader_kills_lose_nothing() {
    kill_and_restart("leader killed", rounds(), |leader, _| vec![leader]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn repeated_follower_kills_lose_nothing() {
    kill_and_restart("follower killed", rounds(), |leader, round| vec![(leader + 1 + round % 2) % 3]).await;
}

/// The outage includes the start of the nodes.
#[tokio::test(flavor = "multi_thread")]
async fn all_nodes_are_killed_at_once() {
    kill_and_restart("all killed and started", few_rounds(), |_, _| vec![0, 1, 2]).await;
}

/// Without a quorum only serializable reads succeed.
#[tokio::test(flavor = "multi_thread")]
async fn minority_acknowledges_no_write_after_two_nodes_are_killed() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(3)).await;
    let load = Load::start(&cluster, PREFIX, WRITERS, VALUE_BYTES);
    let mut outages = Vec::new();
    for round in 0..few_rounds() {
        load.wait_writes(BREATH).await;
        // The leader in one round, a follower in the next.
        let leader = cluster.wait_leader(None).await;
        let survivor = if round % 2 == 0 { leader } else { (leader + 1) % 3 };
        let killed: Vec<NodeIndex> = (0..3).filter(|index| *index != survivor).collect();
        killed.iter().for_each(|index| cluster.kill9(*index));

        let alone = cluster.client_of(survivor, Duration::from_secs(3));
        let write = alone.put("alone", "x").await;
        assert!(write.is_err(), "a node without a quorum acknowledged a write: {write:?}");
        let read = alone.get("load/").prefix().limit(1).await;
        assert!(read.is_err(), "a node without a quorum answered a linearizable read: {read:?}");
        let old = alone.get("load/").prefix().limit(1).serializable().await;
        assert_eq!(old.expect("a serializable read needs no quorum").kvs.len(), 1);

        let back = || killed.iter().for_each(|index| cluster.spawn(*index));
        outages.push(load.outage(back).await);
        for index in killed {
            cluster.wait_caught_up(index).await;
        }
    }
    let findings = stop_load_and_verify(&mut cluster, load).await;
    report("two killed and started, outage from the start on", outages, findings);
}

/// The leader leaves without an election timeout.
#[tokio::test(flavor = "multi_thread")]
async fn rolling_restart_loses_nothing() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(3)).await;
    let load = Load::start(&cluster, PREFIX, WRITERS, VALUE_BYTES);
    let leader = cluster.wait_leader(None).await;
    let mut longest = Duration::ZERO;
    for index in [(leader + 1) % 3, (leader + 2) % 3, leader] {
        load.wait_writes(BREATH).await;
        let begun = Instant::now();
        let status = cluster.terminate(index).await;
        // etcd exits with the signal it received.
        let by_signal = std::os::unix::process::ExitStatusExt::signal(&status) == Some(15);
        assert!(status.success() || by_signal, "{} ended with {status}", cluster.name(index));
        longest = longest.max(load.outage(|| ()).await + begun.elapsed());
        cluster.restart(index).await;
    }
    let findings = stop_load_and_verify(&mut cluster, load).await;
    println!(
        "rolling restart: at most {} ms until a node was gone and a write answered; {findings}",
        longest.as_millis()
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn everything_is_there_after_all_nodes_were_stopped() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(3)).await;
    let load = Load::start(&cluster, PREFIX, WRITERS, VALUE_BYTES);
    load.wait_writes(500).await;
    let write_log = load.stop().await;
    let before = cluster.wait_equal_hashes().await;
    for index in 0..3 {
        cluster.terminate(index).await;
    }
    (0..3).for_each(|index| cluster.spawn(index));
    cluster.wait_formed().await;
    assert_eq!(cluster.wait_equal_hashes().await, before, "a restart changed the history");
    let findings = write_log.check(&cluster.client(), PREFIX).await;
    println!("all stopped and started: {findings}");
}

/// A follower that was down while the log was purged recovers from a checkpoint.
#[tokio::test(flavor = "multi_thread")]
async fn wiped_node_is_rejected_and_rejoins_as_new_member() {
    let spec = ProcessClusterSpec::from_env(3).flag("--snapshot-count", 500);
    let mut cluster = ProcessCluster::start(&spec).await;
    let load = Load::start(&cluster, PREFIX, WRITERS, 1000);
    // More than the log keeps for lagging followers.
    load.wait_writes(2_000).await;
    let leader = cluster.wait_leader(None).await;
    let emptied = (leader + 1) % 3;
    cluster.kill9(emptied);
    cluster.wipe(emptied);

    cluster.spawn(emptied);
    let status = cluster.wait_exit(emptied).await;
    assert!(!status.success(), "a node whose vote is lost started as if it were new");
    let logged = cluster.log_text(emptied);
    assert!(logged.contains("has already been bootstrapped"), "{logged}");
    load.wait_writes(BREATH).await;

    cluster.remove_member(emptied).await;
    let removed_at = load.acknowledged();
    if cluster.data_dir(emptied).exists() {
        cluster.wipe(emptied);
    }
    cluster.add_member(emptied, holdfast_admin::JoinAs::Voter).await;
    cluster.restart(emptied).await;
    assert!(load.acknowledged() > removed_at, "writes stood still while the node joined");
    load.wait_writes(BREATH).await;
    let ids: BTreeSet<u64> = cluster.members().await.iter().map(|member| member.id).collect();
    assert_eq!(ids.len(), 3);
    let findings = stop_load_and_verify(&mut cluster, load).await;
    println!("emptied, removed, added again: {findings}");
}

/// After its promotion the node is needed for the quorum.
#[tokio::test(flavor = "multi_thread")]
async fn learner_joins_and_is_promoted_under_load() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(3)).await;
    let load = Load::start(&cluster, PREFIX, WRITERS, VALUE_BYTES);
    load.wait_writes(200).await;
    let joiner = cluster.add_machine("d");
    let id = cluster.add_member(joiner, holdfast_admin::JoinAs::Learner).await;
    cluster.spawn(joiner);
    cluster.wait_caught_up(joiner).await;
    let rejected = cluster.client_of(joiner, Duration::from_secs(2)).put("to-a-learner", "x").await;
    assert!(rejected.is_err(), "a learner took a write: {rejected:?}");
    cluster.promote(id).await;
    load.wait_writes(BREATH).await;
    let listed = cluster.members().await.into_iter().find(|member| member.id == id).expect("the new member is listed");
    assert!(!listed.is_learner && listed.name == cluster.name(joiner), "{listed:?}");
    let leader = cluster.wait_leader(None).await;
    let outage = load.outage(|| cluster.kill9(leader)).await;
    cluster.restart(leader).await;
    let findings = stop_load_and_verify(&mut cluster, load).await;
    println!("learner promoted, then the leader killed: outage {} ms; {findings}", outage.as_millis());
}

#[tokio::test(flavor = "multi_thread")]
async fn paused_leader_serves_no_stale_read() {
    paused::no_stale_read(rounds()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn renewed_lease_survives_leader_loss() {
    leases::renewed_lease_survives(few_rounds() + 1).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn lease_does_not_expire_early() {
    leases::lease_does_not_expire_early(few_rounds()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn graceful_leader_stop_causes_no_outage() {
    graceful::stopped(rounds()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn leadership_that_is_moved_is_not_missed() {
    graceful::moved(rounds()).await;
}

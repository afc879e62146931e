//! Scenarios of checkpoints and snapshots that meet a repair, a full disk or a slow link.

mod offers;
mod receivers;

use std::path::Path;
use std::time::Duration;

use futures::FutureExt as _;
use holdfast_base::env::Disk as _;
use holdfast_base::rt::nemesis;
use holdfast_base::types::{Condition, LeaseId};
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::corruption::STATE_DIR;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace, members};
use holdfast_node::member::Deadline;
use holdfast_node::net;
use holdfast_proto::etcdserverpb::PutRequest;
use holdfast_store::storage::{Batch, Column};
use madsim::net::NetSim;
use madsim::time::sleep;

use super::basic::{Acked, check_everything, put_without};
use super::changes::{wait_for, wait_within};
use super::corruption::put_until_purged;
use super::topology_of;
use crate::under_many_seeds;

/// Slow enough for a scenario to act between two disk calls.
const DISK_LATENCY: Duration = Duration::from_millis(20);
/// From the return of a peer: the timeouts of an attempt without it, the longest backoff, and the next attempt.
pub const REPAIR_TIME_MAX: Duration = Duration::from_secs(40);
const ENOSPC: i32 = 28;

/// Returns a cluster with purged logs, its leader and a follower.
pub async fn start(trace: &Trace, acked: &mut Acked) -> (SimCluster, NodeIndex, NodeIndex) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    put_until_purged(&cluster, acked).await;
    let leader = cluster.wait_leader(None).await;
    (cluster, leader, (leader + 1) % 3)
}

/// Leaves nothing to purge after a restart. A purge overwrites a file, and halts the node after [`fill_disk`].
async fn purge_whole_log(cluster: &SimCluster, node: NodeIndex) {
    let purged = cluster.on_node(node, Duration::from_secs(5), |node| async move {
        let replica = node.member().replica();
        while replica.log().purged() < Some(replica.applied()) {
            replica.trigger_snapshot().await.expect("it runs");
            replica.purge_log(replica.applied().index).await.expect("it runs");
            sleep(Duration::from_millis(50)).await;
        }
    });
    purged.await.expect("a purge in time");
}

/// Stops the follower, and writes until it needs a snapshot. Returns the last index that it may have.
async fn leave_behind(cluster: &SimCluster, leader: NodeIndex, follower: NodeIndex, acked: &mut Acked) -> u64 {
    purge_whole_log(cluster, follower).await;
    cluster.kill(follower);
    let server = cluster.server(leader).expect("it runs");
    let behind = server.member().status().last_log_index;
    put_without(cluster, follower, 1000..1250, acked).await;
    wait_for(cluster, "a purge", |_| server.member().status().purged_index > behind).await;
    behind
}

/// The disk still reports free space, as if another program had filled it just after each check.
fn fill_disk(cluster: &SimCluster, node: NodeIndex) {
    cluster.disk(node).fail_writes(ENOSPC);
}

fn applied_index(cluster: &SimCluster, node: NodeIndex) -> Option<u64> {
    cluster.server(node).map(|server| server.member().status().applied_index)
}

/// While a follower's checkpoint waits, a repair brings a state that is ahead of its log. It must go on applying.
pub async fn checkpoint_across_repair(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader, follower) = start(&trace, &mut acked).await;
    let link = (cluster.machine_id(leader), cluster.machine_id(follower));
    NetSim::current().clog_link(link.0, link.1);
    put_without(&cluster, follower, 1000..1003, &mut acked).await;
    // The repair skips the leader once it is known to be unreachable.
    sleep(Duration::from_secs(10)).await;

    fill_disk(&cluster, follower);
    let triggered = cluster.on_node(follower, Duration::from_secs(1), |node| async move {
        node.member().replica().trigger_snapshot().await.is_ok()
    });
    assert_eq!(triggered.await, Some(true));
    sleep(Duration::from_millis(50)).await;
    cluster.disk(follower).clear_faults();
    let before = applied_index(&cluster, follower);
    cluster.server(follower).expect("it runs").member().store().record_damage("damaged by the test");
    wait_for(&cluster, "a newer state", |cluster| applied_index(cluster, follower) > before).await;
    // Until the checkpoint is retried.
    sleep(Duration::from_secs(6)).await;

    NetSim::current().unclog_link(link.0, link.1);
    put_without(&cluster, follower, 1003..1006, &mut acked).await;
    check_everything(&cluster, &trace, &acked).await;
}

/// The install of a snapshot waits for disk space. The follower must answer heartbeats meanwhile.
pub async fn slow_snapshot_install(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader, follower) = start(&trace, &mut acked).await;
    let behind = leave_behind(&cluster, leader, follower, &mut acked).await;
    nemesis::set_disk_latency(cluster.machine_id(follower), DISK_LATENCY);
    cluster.restart(follower);
    wait_for(&cluster, "the leader's state", |cluster| applied_index(cluster, follower) > Some(behind)).await;

    // The last step of the install is a checkpoint.
    fill_disk(&cluster, follower);
    sleep(Duration::from_secs(3)).await;
    assert_eq!(cluster.server(leader).expect("it runs").member().replica().started().len(), 3, "heartbeats unanswered");
    cluster.disk(follower).clear_faults();
    check_everything(&cluster, &trace, &acked).await;
}

/// Returns a cluster, and a follower that has received a whole snapshot. Its install begins in about half a second.
async fn receive_snapshot(trace: &Trace, acked: &mut Acked) -> (SimCluster, NodeIndex) {
    let (cluster, leader, follower) = start(trace, acked).await;
    leave_behind(&cluster, leader, follower, acked).await;
    nemesis::set_disk_latency(cluster.machine_id(follower), DISK_LATENCY);
    cluster.restart(follower);
    let incoming = || cluster.disk(follower).list(Path::new("/data/incoming")).unwrap_or_default();
    let has_offer = |cluster: &SimCluster| cluster.server(follower).is_some() && !incoming().is_empty();
    wait_for(&cluster, "an offer", has_offer).await;
    // The install waits for the disk for longer than a stop takes, and later calls overtake it.
    nemesis::set_disk_latency(cluster.machine_id(follower), 25 * DISK_LATENCY);
    wait_for(&cluster, "a whole snapshot", |_| incoming().iter().any(|name| name.starts_with("installing"))).await;
    sleep(DISK_LATENCY).await;
    nemesis::set_disk_latency(cluster.machine_id(follower), Duration::ZERO);
    (cluster, follower)
}

/// The disk fills up between the transfer of a snapshot and its install, which must wait for space with the same files.
pub async fn snapshot_install_on_full_disk(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, follower) = receive_snapshot(&trace, &mut acked).await;
    let (count, text) = (|message: &str| trace.text().matches(message).count(), trace.text());
    // With its id. A newer snapshot may follow, if the leader's hold on its log ended just as this one was offered.
    let offer = text[text.rfind("offer received").expect("an offer")..].split(" missing").next().expect("a text");
    let (disk, offers) = (cluster.disk(follower), count(offer));
    disk.set_capacity_bytes(disk.used_bytes());
    sleep(Duration::from_secs(12)).await;
    assert_eq!(cluster.take_halted(follower), None);
    assert_eq!(count("disk full, snapshot install waiting"), 1);
    disk.clear_faults();
    check_everything(&cluster, &trace, &acked).await;
    assert_eq!(count(offer), offers, "the snapshot was sent again");
}

/// The part of an install that finds the disk full.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum InstallStep {
    ReplaceState,
    Checkpoint,
}

/// The disk stays full during the install of a snapshot. The member must vote again without an operator.
pub async fn snapshot_install_without_space(trace: Trace, step: InstallStep) {
    let mut acked = Acked::new();
    let (cluster, follower) = receive_snapshot(&trace, &mut acked).await;
    let (disk, leader) = (cluster.disk(follower), cluster.wait_leader(None).await);
    if step == InstallStep::Checkpoint {
        let before = applied_index(&cluster, follower);
        nemesis::set_disk_latency(cluster.machine_id(follower), DISK_LATENCY);
        wait_for(&cluster, "the leader's state", |cluster| applied_index(cluster, follower) > before).await;
    }
    // Another program also takes the space that the member frees at first.
    for _ in 0..2000 {
        disk.set_capacity_bytes(disk.used_bytes());
        sleep(Duration::from_millis(1)).await;
    }
    sleep(Duration::from_secs(20)).await;
    cluster.kill(leader);
    wait_for(&cluster, "a new leader", |cluster| cluster.leader().is_some()).await;
    assert!(trace.text().contains("no space to install a snapshot"), "the install did not wait");
    assert_eq!(cluster.take_halted(follower), None);
    disk.clear_faults();
    cluster.restart(leader);
    // Until it has seen the free space, it may send a client to another member.
    let health = cluster.server(follower).expect("it runs").components().health.clone();
    wait_for(&cluster, "a healthy member", |_| !health.is_degraded()).await;
    check_everything(&cluster, &trace, &acked).await;
}

/// What becomes of a member whose transfer was interrupted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LostReceiver {
    StaysDown,
    IsRemoved,
}

/// The leader postpones a checkpoint for an interrupted transfer. It must make it later, without further writes.
pub async fn postponed_checkpoint(trace: Trace, receiver: LostReceiver) {
    let mut acked = Acked::new();
    let (cluster, follower) = receive_snapshot(&trace, &mut acked).await;
    cluster.kill(follower);
    let leader = cluster.wait_leader(None).await;
    put_without(&cluster, follower, 2000..2003, &mut acked).await;
    let server = cluster.server(leader).expect("it runs").components().clone();
    let before = server.member.status().snapshot_index;
    let triggered = cluster.on_node(leader, Duration::from_secs(1), |node| async move {
        node.member().replica().trigger_snapshot().await.is_ok()
    });
    assert_eq!(triggered.await, Some(true));
    sleep(Duration::from_secs(3)).await;
    assert_eq!(server.member.status().snapshot_index, before, "the checkpoint was not postponed");
    if receiver == LostReceiver::IsRemoved {
        assert!(members::remove(&cluster, vec![leader], follower).await);
    } else {
        sleep(Duration::from_secs(60)).await;
    }
    wait_for(&cluster, "a checkpoint", |_| server.member.status().snapshot_index > before).await;
    trace.log("the postponed checkpoint was made");
}

/// Each sync of a rebuild fails in turn. The unused state must not stay, because the next attempt may need its space.
pub async fn failed_rebuild(trace: Trace) {
    let (cluster, mut acked) = (SimCluster::start(&ClusterOptions::default(), trace.clone()), Acked::new());
    let follower = (cluster.wait_leader(None).await + 1) % 3;
    put_without(&cluster, follower, 0..3, &mut acked).await;
    let (disk, store) = (cluster.disk(follower), cluster.server(follower).expect("it runs").member().store().clone());
    nemesis::set_disk_latency(cluster.machine_id(follower), DISK_LATENCY);
    let failures = || trace.text().matches("state repair failed, retrying").count();
    for syncs in 0.. {
        // Until the log and the checkpoint of the last repair are synced.
        sleep(Duration::from_secs(3)).await;
        store.record_damage("damaged by the test");
        let rebuilt = Path::new("/data/incoming/installing-rebuilt");
        wait_for(&cluster, "a rebuild", |_| disk.exists(rebuilt).expect("a disk")).await;
        let before = failures();
        disk.fail_sync_after(syncs);
        wait_for(&cluster, "its end", |_| failures() > before || store.damage().is_none()).await;
        disk.clear_faults();
        assert!(!disk.exists(rebuilt).expect("a disk"), "left after {syncs} syncs");
        if failures() == before {
            assert!(syncs > 2, "the install was never affected");
            break;
        }
        wait_for(&cluster, "a repair", |_| store.damage().is_none()).await;
    }
    check_everything(&cluster, &trace, &acked).await;
}

/// Raft stops just before or during the install of a snapshot. The member must not halt.
pub async fn stop_during_snapshot_install(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, follower) = receive_snapshot(&trace, &mut acked).await;
    cluster.on_node(follower, Duration::from_secs(5), |node| async move { node.stop().await }).await.expect("a stop");
    sleep(Duration::from_secs(2)).await;
    assert_eq!(cluster.take_halted(follower), None);
    cluster.kill(follower);
    cluster.restart(follower);
    check_everything(&cluster, &trace, &acked).await;
}

/// A follower has no space for the snapshot that it needs. It answers heartbeats, but must not count as up.
pub async fn rejected_snapshot(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader, follower) = start(&trace, &mut acked).await;
    leave_behind(&cluster, leader, follower, &mut acked).await;
    nemesis::set_disk_latency(cluster.machine_id(follower), DISK_LATENCY);
    cluster.restart(follower);
    wait_for(&cluster, "a start", |cluster| cluster.server(follower).is_some()).await;
    fill_disk(&cluster, follower);
    // Longer than the timeout of an offer that was sent while the follower was down.
    sleep(Duration::from_secs(15)).await;
    assert!(trace.text().contains("no space for snapshot"), "no offer was rejected");
    let voters_up = cluster.on_node(leader, Duration::from_secs(5), |node| async move {
        topology_of(&node, Deadline::after_ms(1000)).await.assessment.voters_up
    });
    assert_eq!(voters_up.await, Some(2));
    cluster.disk(follower).clear_faults();
    check_everything(&cluster, &trace, &acked).await;
}

/// The only follower needs a snapshot, over a link that is too slow for heartbeats. The snapshot must arrive.
pub async fn snapshot_without_quorum(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader, follower) = start(&trace, &mut acked).await;
    let behind = leave_behind(&cluster, leader, follower, &mut acked).await;
    let (third, delay) = ((leader + 2) % 3, Duration::from_millis(350));
    cluster.kill(third);
    let faults = net::LinkFaults { delay: Some((delay, delay)), ..Default::default() };
    net::set_link_faults(faults, [cluster.machine_id(leader), cluster.machine_id(follower)].into());
    cluster.restart(follower);
    wait_for(&cluster, "the leader's state", |cluster| applied_index(cluster, follower) > Some(behind)).await;
    net::set_link_faults(Default::default(), [cluster.machine_id(leader), cluster.machine_id(follower)].into());
    cluster.restart(third);
    check_everything(&cluster, &trace, &acked).await;
}

/// A damaged leader has no quorum for long. It must stay, because only it can bring a returning voter up to date.
pub async fn damaged_leader_without_quorum(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader, follower) = start(&trace, &mut acked).await;
    cluster.kill(follower);
    put_without(&cluster, follower, 1000..1003, &mut acked).await;
    cluster.kill((leader + 2) % 3);
    let store = cluster.server(leader).expect("it runs").member().store().clone();
    store.record_damage("damaged by the test");
    sleep(Duration::from_secs(30)).await;
    assert_eq!(cluster.leader(), Some(leader));
    cluster.restart(follower);
    wait_within(REPAIR_TIME_MAX, &cluster, "a repair", |_| store.damage().is_none()).await;
    cluster.restart((leader + 2) % 3);
    check_everything(&cluster, &trace, &acked).await;
}

/// Damage stops the leader's apply. It must not transfer to a member from whose state it could not repair its own.
pub async fn blocked_leader_with_lagging_follower(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader, follower) = start(&trace, &mut acked).await;
    cluster.kill((leader + 2) % 3);
    nemesis::set_stalled_thread(cluster.machine_id(follower), Some("apply"));
    let put = |key: &'static str| {
        let request = PutRequest { key: key.into(), ..PutRequest::default() };
        cluster.client().spawn(async move { SimCluster::kv(leader).put(request).await })
    };
    put("whole").await.expect("the client runs").expect("a quorum");
    let (server, mut batch) = (cluster.server(leader).expect("it runs").components().clone(), Batch::default());
    batch.put(Column::Current, "damaged", "no row");
    server.member.store().engine().write(batch).expect("a write");
    let _any_outcome = put("damaged");
    wait_for(&cluster, "damage", |_| server.health.has(Condition::ApplyBlocked)).await;
    let status = cluster.move_leader(leader, follower).await.expect_err("the target is behind");
    assert!(status.message().contains("bad leader transferee"), "{status}");
    sleep(Duration::from_secs(3)).await;
    assert_eq!(cluster.leader(), Some(leader));
    nemesis::set_stalled_thread(cluster.machine_id(follower), None);
    cluster.restart((leader + 2) % 3);
    wait_within(REPAIR_TIME_MAX, &cluster, "a repair", |_| server.member.store().damage().is_none()).await;
    check_everything(&cluster, &trace, &acked).await;
}

/// A restarted member applies its log before it is ready. Its count of all keys waits too, for up to a minute.
pub async fn replay_before_ready(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader, follower) = start(&trace, &mut acked).await;
    let server = |node| cluster.server(node).expect("it runs").components().clone();
    let is_ready = || cluster.server(follower).expect("it runs").ready().now_or_never().is_some();
    let total = |node| server(node).member.key_counts().total();
    for (keys, stall_s, is_counted) in [(1000..1003, 10, false), (1003..1006, 70, true)] {
        nemesis::set_stalled_thread(cluster.machine_id(follower), Some("apply"));
        put_without(&cluster, follower, keys, &mut acked).await;
        let committed = |node| server(node).member.status().committed_index;
        wait_for(&cluster, "the commit", |_| committed(follower) == committed(leader)).await;
        cluster.kill(follower);
        cluster.restart(follower);
        wait_for(&cluster, "a start", |cluster| cluster.server(follower).is_some()).await;
        assert_eq!(
            server(follower).health.conditions().state_name(),
            "lagging",
            "an upgrade would restart the next member"
        );
        sleep(Duration::from_secs(stall_s)).await;
        assert_eq!(total(follower).is_some(), is_counted, "after {stall_s} s");
        assert!(!is_ready(), "ready during the replay");
        assert_eq!(
            server(follower).member.key_counts().lease_weight(LeaseId(1)),
            Some(0),
            "leases are counted at once"
        );
        nemesis::set_stalled_thread(cluster.machine_id(follower), None);
        let keys = total(leader).expect("counted");
        wait_for(&cluster, "readiness and the count", |_| is_ready() && total(follower) == Some(keys)).await;
    }
    check_everything(&cluster, &trace, &acked).await;
}

/// While every member replays its log, the topology reports the outage and its cause.
pub async fn all_members_replay(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, leader, _) = start(&trace, &mut acked).await;
    let set_stalled = |thread| (0..3).for_each(|node| nemesis::set_stalled_thread(cluster.machine_id(node), thread));
    set_stalled(Some("apply"));
    let request = PutRequest { key: "unapplied".into(), ..PutRequest::default() };
    let _unanswered = cluster.client().spawn(async move { SimCluster::kv(leader).put(request).await });
    sleep(Duration::from_secs(1)).await;
    (0..3).for_each(|node| cluster.kill(node));
    (0..3).for_each(|node| cluster.restart(node));
    let leader = cluster.wait_leader(None).await;
    let topology = cluster.on_node(leader, Duration::from_secs(5), |node| async move {
        sleep(Duration::from_millis(300)).await;
        topology_of(&node, Deadline::after_ms(1000)).await
    });
    let topology = topology.await.expect("a topology");
    let outage = topology.assessment.outage().expect("no member serves clients");
    assert!(outage.text.contains("until a voter has replayed its log"), "{}", outage.text);
    let replaying = topology.warnings.iter().filter(|warning| warning.text.contains("it replays its log"));
    assert_eq!(replaying.count(), 3, "{:?}", topology.warnings);
    set_stalled(None);
    check_everything(&cluster, &trace, &acked).await;
}

/// A member starts without its state, and its disk fills up while it replaces that. It must wait for space.
pub async fn state_recovery_on_full_disk(trace: Trace) {
    let mut acked = Acked::new();
    let (cluster, _, follower) = start(&trace, &mut acked).await;
    nemesis::set_disk_latency(cluster.machine_id(follower), DISK_LATENCY);
    let repairs = || trace.text().matches("state repaired").count();
    for (round, delay_ms) in (0..).step_by(10).enumerate() {
        cluster.kill(follower);
        cluster.disk(follower).remove_dir_all(Path::new(STATE_DIR)).expect("a state");
        cluster.restart(follower);
        sleep(Duration::from_millis(delay_ms)).await;
        // From then on the member overwrites files of its log, and halts if even that fails.
        if repairs() > round {
            break;
        }
        fill_disk(&cluster, follower);
        sleep(Duration::from_secs(1)).await;
        assert_eq!(cluster.take_halted(follower), None, "disk full after {delay_ms} ms");
        cluster.disk(follower).clear_faults();
        wait_for(&cluster, "a start", |cluster| cluster.server(follower).is_some()).await;
    }
    // As after a crash just before the last step of a replacement.
    cluster.kill(follower);
    let set_aside = Path::new(STATE_DIR).with_extension("damaged");
    cluster.disk(follower).create_dir_all(&set_aside).expect("a directory");
    cluster.restart(follower);
    check_everything(&cluster, &trace, &acked).await;
    assert!(!cluster.disk(follower).exists(&set_aside).expect("a disk"), "the damaged state is kept");
}

#[test]
fn checkpoint_across_repair_under_many_seeds() {
    under_many_seeds(checkpoint_across_repair);
}

#[test]
fn slow_snapshot_install_under_many_seeds() {
    under_many_seeds(slow_snapshot_install);
}

#[test]
fn stop_during_snapshot_install_under_many_seeds() {
    under_many_seeds(stop_during_snapshot_install);
}

#[test]
fn snapshot_install_on_full_disk_under_many_seeds() {
    under_many_seeds(snapshot_install_on_full_disk);
}

#[test]
fn snapshot_install_without_space_under_many_seeds() {
    for step in [InstallStep::ReplaceState, InstallStep::Checkpoint] {
        under_many_seeds(move |trace| snapshot_install_without_space(trace, step));
    }
}

#[test]
fn postponed_checkpoint_under_many_seeds() {
    for receiver in [LostReceiver::StaysDown, LostReceiver::IsRemoved] {
        under_many_seeds(move |trace| postponed_checkpoint(trace, receiver));
    }
}

#[test]
fn failed_rebuild_under_many_seeds() {
    under_many_seeds(failed_rebuild);
}

#[test]
fn state_recovery_on_full_disk_under_many_seeds() {
    under_many_seeds(state_recovery_on_full_disk);
}

#[test]
fn snapshot_without_quorum_under_many_seeds() {
    under_many_seeds(snapshot_without_quorum);
}

#[test]
fn rejected_snapshot_under_many_seeds() {
    under_many_seeds(rejected_snapshot);
}

#[test]
fn damaged_leader_without_quorum_under_many_seeds() {
    under_many_seeds(damaged_leader_without_quorum);
}

#[test]
fn replay_before_ready_under_many_seeds() {
    under_many_seeds(replay_before_ready);
}

#[test]
fn blocked_leader_under_many_seeds() {
    under_many_seeds(blocked_leader_with_lagging_follower);
}

#[test]
fn all_members_replay_under_many_seeds() {
    under_many_seeds(all_members_replay);
}

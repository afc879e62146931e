//! Scenarios of corrupt logs and states.

mod files;

use std::time::Duration;

use holdfast_base::env::CrashPolicy;
use holdfast_base::rt;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::corruption::flip;
use holdfast_jepsen::testbed::sim::{ClusterOptions, LOG_SLOTS, SimCluster, Trace};
use holdfast_proto::v1::scrubbed_member::Result as MemberResult;
use holdfast_proto::v1::{ScrubResult, ScrubbedMember};
use holdfast_store::storage::{Batch, Column, Scan, ScanStep, Store};
use holdfast_store::wal::WalOptions;

use super::basic::{Acked, check_everything, put_many, put_without};
use super::changes::wait_for;
use crate::under_many_seeds;

/// When the leader finds a corrupt entry that a follower lacks.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CorruptionTime {
    AtStart,
    /// After a start that has not read the entry's segment, and before any further commit.
    AfterStart,
    /// When it has to send the entry.
    WhileLeading,
}

/// A leader that cannot read an entry for a follower must neither stop nor block, but send a snapshot.
pub async fn leader_with_corrupt_log(trace: Trace, when: CorruptionTime) {
    let options = ClusterOptions::default();
    // No automatic purge, and no cached entries.
    let log = WalOptions { cache_bytes_max: 0, ..options.log.clone() };
    let cluster = SimCluster::start(&ClusterOptions { snapshot_entries: 10_000, log, ..options }, trace.clone());
    let mut acked = Acked::new();
    let leader = cluster.wait_leader(None).await;
    let (lagging, other) = ((leader + 1) % 3, (leader + 2) % 3);
    put_many(&cluster, 0..20, &mut acked).await;
    cluster.crash(lagging, CrashPolicy::LoseUnsynced);
    put_without(&cluster, lagging, 20..50, &mut acked).await;
    assert_eq!(purged_at(&cluster, leader), Some(0), "nothing was purged yet");

    if when == CorruptionTime::AfterStart {
        put_without(&cluster, lagging, 100..100 + LOG_SLOTS as usize, &mut acked).await;
    }

    let missed_byte = |bytes: usize| if when == CorruptionTime::AfterStart { bytes / 4 } else { bytes / 4 * 3 };
    match when {
        CorruptionTime::AtStart | CorruptionTime::AfterStart => {
            // Graceful, so that the state on disk is as recent as the log.
            cluster.stop_gracefully(leader).await;
            cluster.kill(leader);
            let what = flip(&cluster.disk(leader), 3, missed_byte).expect("the log has entries");
            trace.log(format!("n{}: {what} flips", leader + 1));
            cluster.restart(leader);
            if when == CorruptionTime::AtStart {
                put_without(&cluster, lagging, 50..60, &mut acked).await;
            }
            // Only two nodes are left, so the one with the corrupt entry must lead.
            cluster.crash(other, CrashPolicy::KeepPrefix);
        }
        CorruptionTime::WhileLeading => {
            let what = flip(&cluster.disk(leader), 3, missed_byte).expect("the log has entries");
            trace.log(format!("n{}: {what} flips", leader + 1));
        }
    }
    cluster.restart(lagging);
    if when != CorruptionTime::WhileLeading {
        put_without(&cluster, other, 60..80, &mut acked).await;
        assert_eq!(cluster.leader(), Some(leader));
        cluster.restart(other);
    }
    put_many(&cluster, 80..100, &mut acked).await;
    check_everything(&cluster, &trace, &acked).await;
    madsim::time::sleep(Duration::from_secs(10)).await;
    let server = cluster.server(leader).expect("it runs");
    assert_eq!(server.member().replica().unreadable_entries(), 0, "the log starts after the corrupt entries");
    assert!(purged_at(&cluster, leader) > Some(0), "nothing was corrupt, so nothing was tested");
}

/// A start leaves the entries that the state covers to the first file check, which must find their damage.
pub async fn applied_entry_corrupt_at_start(trace: Trace) {
    let options = ClusterOptions { snapshot_entries: 10_000, ..ClusterOptions::default() };
    let cluster = SimCluster::start(&options, trace.clone());
    let mut acked = Acked::new();
    let follower = (cluster.wait_leader(None).await + 1) % 3;
    put_many(&cluster, 0..LOG_SLOTS as usize + 20, &mut acked).await;
    cluster.stop_gracefully(follower).await;
    cluster.kill(follower);
    for distance in (0..1000).step_by(40) {
        flip(&cluster.disk(follower), 3, |bytes| bytes / 4 + distance).expect("the log has entries");
    }
    cluster.restart(follower);
    wait_for(&cluster, "a start", |cluster| cluster.server(follower).is_some()).await;
    assert_eq!(purged_at(&cluster, follower), Some(0), "the start has read the entry");
    wait_for(&cluster, "a purge of the corrupt entries", |cluster| purged_at(cluster, follower) > Some(0)).await;
    check_everything(&cluster, &trace, &acked).await;
    for line in ["log entry corrupt", "applied log entry unreadable"] {
        assert_eq!(trace.text().matches(line).count(), 1, "{line}");
    }
}

/// The report of an earlier scrub arrives last. It must not replace the newer one, and starts a repair only if the
/// newer one has not compared the member.
pub async fn late_scrub_report(trace: Trace) {
    use MemberResult::{Different, Equal, NotCompared};
    let cluster = SimCluster::start(&ClusterOptions::default(), trace);
    let leader = cluster.wait_leader(None).await;
    let follower = (leader + 1) % 3;
    wait_for(&cluster, "a start", |cluster| cluster.server(follower).is_some()).await;
    let source = cluster.server(follower).expect("it runs").member().member_id().0;
    let reports = [
        (20, Equal, (20, false)),
        (10, Different, (20, false)),
        (30, NotCompared, (30, false)),
        (25, Different, (30, true)),
    ];
    for (commit_index, result, expected) in reports {
        let kept = cluster.on_node(leader, Duration::from_secs(1), move |node| async move {
            let server = node.components();
            let members =
                vec![ScrubbedMember { id: server.member.member_id().0, result: result.into(), ..Default::default() }];
            server
                .scrubber
                .accept_scrub_report(ScrubResult { commit_index, members, ..Default::default() }, vec![source])
                .await;
            (server.scrubber.last_scrub().expect("a result").commit_index, server.member.store().is_different())
        });
        assert_eq!(kept.await, Some(expected), "after the report at {commit_index}");
    }
}

/// A committed entry is corrupt on one of the two members that have it, and the other is down. The third never had it.
/// No member may lead until the whole copy is back.
pub async fn only_whole_copy_is_down(trace: Trace) {
    let options = ClusterOptions { snapshot_entries: 10_000, ..ClusterOptions::default() };
    let cluster = SimCluster::start(&options, trace.clone());
    let mut acked = Acked::new();
    let leader = cluster.wait_leader(None).await;
    let (lagging, damaged) = ((leader + 1) % 3, (leader + 2) % 3);
    put_many(&cluster, 0..10, &mut acked).await;
    cluster.crash(lagging, CrashPolicy::LoseUnsynced);
    put_without(&cluster, lagging, 10..20, &mut acked).await;
    // At once, because a member drops no entry that it knows to be committed.
    cluster.kill(leader);
    cluster.kill(damaged);
    let what = flip(&cluster.disk(damaged), 3, |bytes| bytes - 1).expect("the log has entries");
    trace.log(format!("n{}: {what} flips", damaged + 1));

    cluster.restart(lagging);
    cluster.restart(damaged);
    madsim::time::sleep(Duration::from_secs(20)).await;
    assert_eq!(cluster.leader(), None, "leader elected without a committed entry");
    cluster.restart(leader);
    put_many(&cluster, 20..30, &mut acked).await;
    check_everything(&cluster, &trace, &acked).await;
}

/// Each value is whole on one member only, and the log is purged. The members merge their states while clients write,
/// and while one of them loses power.
pub async fn all_states_damaged(trace: Trace) {
    let cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let mut acked = Acked::new();
    let written = put_until_purged(&cluster, &mut acked).await;
    (0..3).for_each(|node| damage_rows(cluster.server(node).expect("it runs").member().store(), node));
    let power_loss = async {
        madsim::time::sleep(Duration::from_millis(rt::random_u64() % 1000)).await;
        let node = (rt::random_u64() % 3) as NodeIndex;
        cluster.crash(node, CrashPolicy::KeepSubset);
        cluster.restart(node);
    };
    futures::join!(put_many(&cluster, written..written + 60, &mut acked), power_loss);
    // At its start, a damaged member waits 20 s for a snapshot before it serves its rows.
    madsim::time::sleep(Duration::from_secs(60)).await;
    for node in 0..3 {
        assert_eq!(cluster.server(node).expect("it runs").member().store().damage(), None, "n{}", node + 1);
    }
    check_everything(&cluster, &trace, &acked).await;
}

/// Cuts off the last byte of two in three rows of History, and of every third range of Versions and Current.
fn damage_rows(store: &Store, node: NodeIndex) {
    let (engine, mut batch) = (store.engine(), Batch::default());
    for column in [Column::History, Column::Versions, Column::Current] {
        let mut number = 0;
        let mut damage = |key: &[u8], row: &[u8]| {
            let is_damaged = if column == Column::History { number % 3 != node } else { number / 5 % 3 == node };
            if is_damaged {
                batch.put(column, key.to_vec(), row[..row.len() - 1].to_vec());
            }
            number += 1;
            ScanStep::Next
        };
        let all = Scan { from: b"", to: None, backwards: false };
        engine.view().seek_scan(column, all, &mut damage).expect("a whole state");
    }
    engine.write(batch).and_then(|()| engine.flush()).expect("a write");
    store.record_damage("rows damaged by the test");
}

/// Writes until all three members have purged entries and converged. Returns the number of writes.
pub(super) async fn put_until_purged(cluster: &SimCluster, acked: &mut Acked) -> usize {
    let mut written = 0;
    while (0..3).any(|node| purged_at(cluster, node) <= Some(0)) {
        put_many(cluster, written..written + 30, acked).await;
        written += 30;
    }
    cluster.converge().await;
    written
}

fn purged_at(cluster: &SimCluster, node: NodeIndex) -> Option<u64> {
    cluster.server(node).map(|server| server.member().status().purged_index)
}

#[test]
fn applied_entry_corrupt_at_start_under_many_seeds() {
    under_many_seeds(applied_entry_corrupt_at_start);
}

#[test]
fn late_scrub_report_under_many_seeds() {
    under_many_seeds(late_scrub_report);
}

#[test]
fn leader_with_corrupt_log_under_many_seeds() {
    for when in [CorruptionTime::AtStart, CorruptionTime::AfterStart, CorruptionTime::WhileLeading] {
        under_many_seeds(move |trace| leader_with_corrupt_log(trace, when));
    }
}

#[test]
fn all_states_damaged_under_many_seeds() {
    under_many_seeds(all_states_damaged);
}

#[test]
fn only_whole_copy_is_down_under_many_seeds() {
    under_many_seeds(only_whole_copy_is_down);
}

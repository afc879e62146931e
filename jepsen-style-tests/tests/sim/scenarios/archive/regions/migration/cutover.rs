//! Cut-overs that are interrupted while the source is fenced, and those with slow or hung disks, or with a secondary.

use std::time::Duration;

use futures::join;
use holdfast_admin::prelude::*;
use holdfast_jepsen::nemesis::Fault;
use holdfast_jepsen::testbed::sim::migration::{SOURCE, TARGET};
use holdfast_jepsen::testbed::sim::{Region, Trace};
use holdfast_jepsen::testbed::{FaultResult, NodeIndex};
use holdfast_proto::etcdserverpb::AlarmType;
use holdfast_proto::v1::policy_client::PolicyClient;
use holdfast_proto::v1::{self, MigrationPhase as Phase, SetSwitchRequest, switch, tenant};
use madsim::rand::{Rng as _, thread_rng};
use madsim::time::sleep;

use super::super::{count_keys, key, put_keys, switch as switch_primary, wait_equal};
use super::{A_WHILE, Fixture, any_prefix, run};
use crate::under_many_seeds;

/// Begins a cut-over, and calls `interrupt` with the target's leader when the source has the fence. Returns that node.
async fn interrupt_cutover(it: &Fixture<'_>, interrupt: impl AsyncFnOnce(NodeIndex)) -> NodeIndex {
    let leader = it.regions.cluster(TARGET).wait_leader(None).await;
    let at_fence = async {
        while it.migration.fences().is_none_or(|fences| fences.is_empty()) {
            sleep(Duration::from_millis(1)).await;
        }
        interrupt(leader).await;
    };
    let (_any_outcome, ()) = join!(it.migration.cut_over(), at_fence);
    leader
}

/// The target loses its quorum at some moment of a cut-over. The source stays fenced, because the promotion may be in a
/// log. With a quorum, and without an operator, exactly one of the clusters accepts writes again.
pub async fn lost_quorum(trace: Trace) {
    run(trace, 2, any_prefix(), async |it| {
        it.follow().await;
        let (cluster, first) = (it.regions.cluster(TARGET), thread_rng().gen_range(0..2));
        interrupt_cutover(&it, async |_| {
            sleep(Duration::from_millis(thread_rng().gen_range(0..150))).await;
            (first..first + 2).for_each(|node| cluster.kill(node));
        })
        .await;
        sleep(A_WHILE).await;
        it.assert_source_is_fenced().await;
        (first..first + 2).for_each(|node| cluster.restart(node));
        let status = it.wait_status("the end of the attempt", |status| status.phase() != Phase::CuttingOver).await;
        if status.phase() == Phase::Following {
            assert!(!status.reason.is_empty());
            it.wait_no_fence().await;
        }
        it.complete().await;
    })
    .await;
}

/// The leader of the first attempt is paused, and its successor undoes that attempt and completes a second one. Then
/// the old leader goes on without its peers, and a request that lifts the first fence arrives.
pub async fn late_lifting(trace: Trace) {
    run(trace, 2, any_prefix(), async |it| {
        it.follow().await;
        let cluster = it.regions.cluster(TARGET);
        let old_leader = interrupt_cutover(&it, async |leader| cluster.pause(leader)).await;
        let first_fence = it.wait_status("the undoing", |status| status.phase() == Phase::Following).await.fence_id;
        it.wait_no_fence().await;
        it.complete().await;

        cluster.isolate(old_leader);
        cluster.resume(old_leader);
        lift(&it, first_fence).await;
        sleep(A_WHILE).await;
        it.assert_source_is_fenced().await;
        cluster.reconnect(old_leader);
        sleep(A_WHILE).await;
        it.assert_source_is_fenced().await;

        // The same request does lift the right fence, which the target reports.
        lift(&it, it.migration.row().fence_id).await;
        it.wait_no_fence().await;
        it.wait_problem("lost its fence").await;
    })
    .await;
}

async fn lift(it: &Fixture<'_>, id: u64) {
    let prefix = it.migration.source.prefix.clone();
    if prefix.is_empty() {
        return drop(it.source.alarm_disarm(id, AlarmType::Corrupt).await.expect("an answer"));
    }
    let tenant = Some(v1::Tenant { tenant: Some(tenant::Tenant::Prefix(prefix)) });
    let switch = Some(v1::Switch { feature: switch::Feature::PrefixWrites.into(), tenant, id, ..Default::default() });
    let mut policy = PolicyClient::new(it.migration.channel(SOURCE));
    policy.set_switch(SetSwitchRequest { switch, is_on: true }).await.expect("an answer");
}

/// A client writes to the source up to the fence, and the target's disks are slow, so that events are on their way.
pub async fn lagging_target(trace: Trace) {
    run(trace, 2, any_prefix(), async |it| {
        it.follow().await;
        for node in 0..3 {
            let fault = Fault::SlowDisk { node, longest: Duration::from_millis(25) };
            assert_eq!(it.regions.testbed(TARGET).inject_fault(&fault).await, FaultResult::Injected);
        }
        let write = async {
            for _ in (0..500).take_while(|_| !it.migration.has_moved()) {
                let _any_outcome = it.migration.put(SOURCE, it.migration.key("late")).await;
                sleep(Duration::from_millis(10)).await;
            }
        };
        join!(it.migration.complete(), write).0.expect("a cut-over");
        assert_eq!(Some(it.migration.row().cutover_revision), it.migration.revision(SOURCE));
        it.wait_equal().await;
    })
    .await;
}

/// The disk of a new leader hangs before it has taken up the migration. No client's write shows that to Raft.
pub async fn hung_leader(trace: Trace) {
    run(trace, 2, any_prefix(), async |it| {
        it.follow().await;
        let (testbed, cluster) = (it.regions.testbed(TARGET), it.regions.cluster(TARGET));
        let node = (cluster.wait_leader(None).await + 1) % 3;
        assert_eq!(testbed.inject_fault(&Fault::MoveLeader { to: node }).await, FaultResult::Injected);
        sleep(Duration::from_millis(thread_rng().gen_range(50..150))).await;
        assert_eq!(testbed.inject_fault(&Fault::HungDisk { node }).await, FaultResult::Injected);
        put_keys(&it.source, 10..20).await;
        it.wait_equal().await;
        testbed.end_fault(&Fault::HungDisk { node }).await;
        it.complete().await;
    })
    .await;
}

/// A secondary follows the target from before the copy, or from after it. It takes the target's place in the end.
pub async fn secondary_of_target(trace: Trace) {
    const SECONDARY: Region = Region(2);
    run(trace, 3, any_prefix(), async |it| {
        let lease = it.source.lease_grant(600).await.expect("a lease").id;
        it.source.put(key(0), "leased").lease(lease).await.expect("a put");
        let init_secondary = it.regions.init_secondary(SECONDARY, TARGET, Duration::ZERO);
        if thread_rng().gen_bool(0.5) {
            init_secondary.await;
            it.follow().await;
        } else {
            it.follow().await;
            it.target.create_base(|_| {}).await.expect("a base");
            init_secondary.await;
        }
        let secondary = it.regions.client(&[SECONDARY], None);
        put_keys(&it.target, 10..20).await;
        secondary.put(key(99), "").await.expect_err("a secondary forwards no write");
        it.complete().await;
        put_keys(&it.target, 20..30).await;
        it.migration.finish().await.expect("the end of the migration");
        wait_equal(it.regions, &[TARGET, SECONDARY]).await;
        assert!(it.regions.compared_positions() > 0);

        switch_primary(&it.target, &secondary).await;
        // With the one that `complete` has written, if that is below the prefix.
        assert!((30..=31).contains(&count_keys(&secondary).await.expect("a read")));
        assert!(secondary.lease_keep_alive_once(lease).await.expect("a moved lease").ttl > 0);
        it.assert_source_is_fenced().await;
    })
    .await;
}

#[test]
fn lost_quorum_under_many_seeds() {
    under_many_seeds(lost_quorum);
}

#[test]
fn late_lifting_under_many_seeds() {
    under_many_seeds(late_lifting);
}

#[test]
fn lagging_target_under_many_seeds() {
    under_many_seeds(lagging_target);
}

#[test]
fn hung_leader_under_many_seeds() {
    under_many_seeds(hung_leader);
}

#[test]
fn secondary_of_target_under_many_seeds() {
    under_many_seeds(secondary_of_target);
}

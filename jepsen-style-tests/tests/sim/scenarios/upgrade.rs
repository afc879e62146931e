//! Scenarios of members that support different feature levels.
//!
//! The next level does not exist yet. So the level in a node's settings represents its version, and keys with a prefix
//! represent data in a new format: they are written only through a member that finds the cluster at the new level.

use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::time::Duration;

use holdfast_base::env::CrashPolicy;
use holdfast_base::rt;
use holdfast_base::types::FeatureLevel;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, Trace};
use holdfast_node::node::Node;
use holdfast_proto::etcdserverpb::PutRequest;
use holdfast_proto::v1::FinishUpgradeRequest;
use holdfast_proto::v1::upgrade_client::UpgradeClient;
use holdfast_store::storage::{Column, Scan};
use madsim::rand::{Rng, thread_rng};

use super::basic::{Acked, check_everything, put_many, put_without};
use super::changes::add_voter;
use crate::under_many_seeds;

const OLD: FeatureLevel = FeatureLevel::SUPPORTED;
const NEW: FeatureLevel = FeatureLevel(OLD.0 + 1);
/// A member of the old version could not read such keys.
const NEW_FORMAT: &str = "new-format/";
/// Maximum for a call, and for a member of the old version to stop.
const CALL_TIMEOUT: Duration = Duration::from_secs(3);
const REJECTION_TIMEOUT: Duration = Duration::from_secs(30);

/// From this key on, members are only upgraded.
const ROLLBACKS_UNTIL: usize = 60;

/// Restarts the node with another version, after an orderly stop or a power loss.
async fn change_version(cluster: &SimCluster, trace: &Trace, node: NodeIndex, level: FeatureLevel) {
    trace.log(format!("n{} changes to a version with level {level}", node + 1));
    if thread_rng().gen_bool(0.5) {
        cluster.stop_gracefully(node).await;
        cluster.kill(node);
    } else {
        cluster.crash(node, CrashPolicy::LoseUnsynced);
    }
    cluster.change_settings(node, |settings| settings.feature_level = level);
    cluster.restart(node);
}

/// The error of a rejected request is expected until all members are upgraded.
async fn finish_upgrade(cluster: &SimCluster, trace: &Trace, through: NodeIndex) {
    let call = cluster.client().spawn(async move {
        let mut client = UpgradeClient::new(SimCluster::channel(through));
        rt::timeout(CALL_TIMEOUT, client.finish(FinishUpgradeRequest {})).await
    });
    match call.await {
        Ok(Ok(Ok(finished))) => trace.log(format!("feature level {}", finished.into_inner().feature_level)),
        Ok(Ok(Err(status))) => trace.log(format!("upgrade not finished: {}", status.message())),
        _ => trace.log("no answer to the end of the upgrade"),
    }
}

fn level_at(cluster: &SimCluster, node: NodeIndex) -> Option<FeatureLevel> {
    cluster.server(node).map(|server| server.member().feature_level().expect("a readable state"))
}

fn is_finished(cluster: &SimCluster) -> bool {
    (0..cluster.len()).any(|node| level_at(cluster, node) == Some(NEW))
}

/// Writes data of the new format through each member that allows it.
async fn put_in_new_format(cluster: &SimCluster, number: usize) {
    for node in (0..cluster.len()).filter(|node| level_at(cluster, *node) == Some(NEW)) {
        let key = format!("{NEW_FORMAT}{number}-{node}").into();
        let put = cluster.client().spawn(async move {
            let request = PutRequest { key, ..PutRequest::default() };
            rt::timeout(CALL_TIMEOUT, SimCluster::kv(node).put(request)).await
        });
        // The member may be stopped by now.
        let _unanswered = put.await;
    }
}

fn has_new_format(node: &Node) -> bool {
    let (engine, mut is_found) = (node.member().store().engine(), false);
    let scan = Scan { from: NEW_FORMAT.as_bytes(), to: None, backwards: false };
    let scanned = engine.view().scan(Column::Current, scan, &mut |key, _| {
        is_found = key.starts_with(NEW_FORMAT.as_bytes());
        ControlFlow::Break(())
    });
    scanned.expect("a readable state");
    is_found
}

/// A member of the old version never has data of the new format, and stops only because of the cluster's level.
fn check_old_members(cluster: &SimCluster, versions: &BTreeMap<NodeIndex, FeatureLevel>) {
    for (node, _) in versions.iter().filter(|(_, level)| **level == OLD) {
        if let Some(server) = cluster.server(*node) {
            // Lower while a state that was never flushed waits for its log.
            assert!(level_at(cluster, *node) <= Some(OLD), "n{}", node + 1);
            assert!(!has_new_format(&server), "n{} cannot read its data", node + 1);
        }
        if let Some(reason) = cluster.take_halted(*node) {
            assert!(reason.contains("feature level") && is_finished(cluster), "n{}: {reason}", node + 1);
        }
    }
}

async fn wait_for_rejection(cluster: &SimCluster, node: NodeIndex) {
    let waiting = async {
        while !cluster.is_stopped(node) {
            check_old_members(cluster, &BTreeMap::from([(node, OLD)]));
            madsim::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let in_time = madsim::time::timeout(REJECTION_TIMEOUT, waiting).await;
    assert!(in_time.is_ok(), "n{} runs on without the cluster's feature level", node + 1);
    check_old_members(cluster, &BTreeMap::from([(node, OLD)]));
}

/// Members are upgraded and rolled back in any order while an operator tries to finish. Once the upgrade is finished, a
/// member of the old version is rejected, whether it was there before or joins. The others go on.
pub async fn rolling_upgrade(trace: Trace) {
    let mut cluster = SimCluster::start(&ClusterOptions::default(), trace.clone());
    let mut acked = Acked::new();
    put_many(&cluster, 0..10, &mut acked).await;
    let mut versions: BTreeMap<NodeIndex, FeatureLevel> = (0..cluster.len()).map(|node| (node, OLD)).collect();
    let mut number = 10;
    while !is_finished(&cluster) {
        let node = thread_rng().gen_range(0..cluster.len());
        let level = if number > ROLLBACKS_UNTIL || thread_rng().gen_bool(0.7) { NEW } else { OLD };
        versions.insert(node, level);
        let delay = Duration::from_millis(thread_rng().gen_range(0..3_000));
        let finishing = async {
            madsim::time::sleep(delay).await;
            finish_upgrade(&cluster, &trace, (node + 1) % cluster.len()).await;
        };
        futures::join!(change_version(&cluster, &trace, node, level), finishing);
        put_many(&cluster, number..number + 5, &mut acked).await;
        put_in_new_format(&cluster, number).await;
        check_old_members(&cluster, &versions);
        number += 5;
    }
    // One may have been rolled back at the moment when the others were ready.
    for (node, _) in versions.into_iter().filter(|(_, level)| *level == OLD) {
        wait_for_rejection(&cluster, node).await;
        change_version(&cluster, &trace, node, NEW).await;
    }
    put_in_new_format(&cluster, number).await;

    let node = thread_rng().gen_range(0..cluster.len());
    let is_alone = thread_rng().gen_bool(0.3);
    if is_alone {
        cluster.isolate(node);
    }
    change_version(&cluster, &trace, node, OLD).await;
    put_without(&cluster, node, number..number + 10, &mut acked).await;
    if is_alone {
        cluster.reconnect(node);
    }
    wait_for_rejection(&cluster, node).await;
    change_version(&cluster, &trace, node, NEW).await;

    let fourth = add_voter(&mut cluster, &trace).await;
    wait_for_rejection(&cluster, fourth).await;
    put_without(&cluster, fourth, number + 10..number + 20, &mut acked).await;
    change_version(&cluster, &trace, fourth, NEW).await;
    check_everything(&cluster, &trace, &acked).await;
}

/// A new cluster starts at the highest level that all its initial members support.
pub async fn initial_feature_level(trace: Trace) {
    let draw = |node| (node, if thread_rng().gen_bool(0.8) { NEW } else { OLD });
    let options = ClusterOptions { feature_levels: (0..3).map(draw).collect(), ..ClusterOptions::default() };
    let lowest = options.feature_levels.values().copied().min();
    let cluster = SimCluster::start(&options, trace.clone());
    let mut acked = Acked::new();
    put_many(&cluster, 0..20, &mut acked).await;
    madsim::time::sleep(Duration::from_secs(10)).await;
    for node in 0..cluster.len() {
        assert_eq!(level_at(&cluster, node), lowest, "n{}", node + 1);
    }
    check_everything(&cluster, &trace, &acked).await;
}

#[test]
fn rolling_upgrades_under_many_seeds() {
    under_many_seeds(rolling_upgrade);
}

#[test]
fn new_clusters_of_mixed_versions_under_many_seeds() {
    under_many_seeds(initial_feature_level);
}

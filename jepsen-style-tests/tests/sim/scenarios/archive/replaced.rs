//! Scenarios in which a lost cluster returns after a restore has replaced it.

use std::time::Duration;

use holdfast_admin::Switch;
use holdfast_admin::prelude::*;
use holdfast_base::env::CrashPolicy;
use holdfast_base::types::ScrubLimits;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::archive::{ArchiveCopy, settings};
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, StoreFaults, Trace, members};
use holdfast_proto::peer::InitRequest;
use holdfast_proto::peer::init_request::{Archive, Source};
use madsim::rand::{Rng as _, thread_rng};
use madsim::time::{Instant, sleep};

use crate::scenarios::basic::{Acked, put_many, read};
use crate::scenarios::changes::wait_for;
use crate::scenarios::client::{client_of, on_client};
use crate::scenarios::joining::{TEN_YEARS_MS, wait_for_voters};
use crate::under_many_seeds;

/// After this time an event is considered not to happen.
const A_WHILE: Duration = Duration::from_secs(30);
/// From when the evidence can be reached. A request to a store that is away may take ten seconds.
const STOP_TIME: Duration = Duration::from_secs(20);

async fn archived_cluster(trace: &Trace) -> (SimCluster, Acked) {
    // The simulator's clocks begin before the first revision that a clock can give.
    let options = ClusterOptions {
        scrub: ScrubLimits::default(),
        joins: true,
        archive: Some(settings()),
        wall_offset_ms: TEN_YEARS_MS,
        ..Default::default()
    };
    let (cluster, mut acked) = (SimCluster::start(&options, trace.clone()), Acked::new());
    let inits = members::keep_initializing(&cluster, &InitRequest::default());
    put_many(&cluster, 0..20, &mut acked).await;
    wait_for_voters(&cluster, 3).await;
    inits.iter().for_each(madsim::task::JoinHandle::abort);
    cluster.converge().await;
    ArchiveCopy::when_caught_up(&cluster, cluster.wait_leader(None).await).await.expect("a whole archive");
    (cluster, acked)
}

/// Starts the node as the only member of a new cluster, and repeats a restore.
fn keep_restoring(cluster: &SimCluster, node: NodeIndex) {
    cluster.kill(node);
    cluster.wipe(node);
    cluster.change_settings(node, |settings| settings.join_urls.clone_from(&settings.advertise_peer_urls));
    cluster.restart(node);
    let source = Source::Archive(Archive { url: settings().location.url, ..Archive::default() });
    members::keep_initializing(cluster, &InitRequest { source: Some(source), ..InitRequest::default() });
}

async fn wait_for_data(cluster: &SimCluster, node: NodeIndex, acked: &Acked) {
    wait_for(cluster, "the restored cluster", |cluster| cluster.server(node).is_some()).await;
    for (key, value) in acked {
        while read(cluster, node, key.clone()).await != Some(Some(value.clone())) {
            sleep(Duration::from_millis(100)).await;
        }
    }
}

/// The nodes lose power and start again at random, and none of them ever gets as far as serving.
async fn stay_stopped(cluster: &SimCluster, nodes: &[NodeIndex]) {
    let begun = Instant::now();
    while begun.elapsed() < A_WHILE {
        assert!(nodes.iter().all(|node| cluster.server(*node).is_none()), "a member of the replaced cluster serves");
        if thread_rng().gen_ratio(1, 200) {
            let node = nodes[thread_rng().gen_range(0..nodes.len())];
            cluster.crash(node, CrashPolicy::LoseUnsynced);
            cluster.restart(node);
        }
        sleep(Duration::from_millis(20)).await;
    }
}

/// A restore with the same archive waits while the old cluster runs, also if its uploads are switched off. Afterwards
/// the old members stop at their start, or as soon as they reach the archive.
pub async fn replaced_through_archive(trace: Trace) {
    replace_through_archive(trace, None).await;
}

async fn replace_through_archive(trace: Trace, switched_off: Option<Switch>) {
    let (cluster, acked) = archived_cluster(&trace).await;
    if let Some(switch) = switched_off {
        let client = client_of(&cluster, A_WHILE);
        on_client(&cluster, async move { client.switch_off(switch, "eve", "a test").await }).await.expect("a switch");
    }
    // Then its log is quiet, and it shows life in time only on request.
    sleep(Duration::from_secs(thread_rng().gen_range(30..90))).await;
    let new = cluster.join("a");
    cluster.isolate(new);
    keep_restoring(&cluster, new);
    sleep(A_WHILE).await;
    assert!(cluster.server(new).is_none(), "a running cluster was replaced");
    assert!((0..3).all(|node| cluster.server(node).is_some()), "a copy has stopped a running cluster");

    (0..3).for_each(|node| cluster.crash(node, CrashPolicy::KeepSubset));
    wait_for_data(&cluster, new, &acked).await;
    let returned: Vec<NodeIndex> = (0..thread_rng().gen_range(1..=3)).collect();
    let is_store_away = thread_rng().gen_bool(0.5);
    cluster.object_store().set_faults(if is_store_away { StoreFaults::AWAY } else { StoreFaults::default() });
    returned.iter().for_each(|node| cluster.restart(*node));
    if is_store_away {
        sleep(STOP_TIME).await;
        cluster.object_store().set_faults(StoreFaults::default());
        sleep(STOP_TIME).await;
    }
    stay_stopped(&cluster, &returned).await;
    trace.log(format!("{} old members stay stopped", returned.len()));
    cluster.end().await;
}

/// The restored cluster has the address of one old member. The others have lost their archive, and stop when they
/// reach that address, also if they have a leader by then.
pub async fn replaced_at_peer_url(trace: Trace) {
    let (cluster, acked) = archived_cluster(&trace).await;
    for node in 1..3 {
        cluster.kill(node);
        cluster.change_settings(node, |settings| settings.archive = None);
    }
    keep_restoring(&cluster, 0);
    wait_for_data(&cluster, 0, &acked).await;
    let is_cut_off = thread_rng().gen_bool(0.5);
    if is_cut_off {
        cluster.isolate(0);
    }
    (1..3).for_each(|node| cluster.restart(node));
    if is_cut_off {
        sleep(STOP_TIME).await;
        cluster.reconnect(0);
        sleep(STOP_TIME).await;
    }
    stay_stopped(&cluster, &[1, 2]).await;
    trace.log("the old members stay stopped");
    cluster.end().await;
}

#[test]
fn replaced_through_archive_under_many_seeds() {
    under_many_seeds(replaced_through_archive);
}

#[test]
fn replaced_with_uploads_off_under_many_seeds() {
    under_many_seeds(|trace| replace_through_archive(trace, Some(Switch::ArchiveUploads)));
}

#[test]
fn replaced_at_peer_url_under_many_seeds() {
    under_many_seeds(replaced_at_peer_url);
}

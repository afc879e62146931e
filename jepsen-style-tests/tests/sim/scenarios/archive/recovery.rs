//! Scenarios of `holdfastctl recover`, with two operators at once, power losses, and members that return.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::{join, join_all};
use holdfast_base::env::CrashPolicy;
use holdfast_base::types::ScrubLimits;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::archive::{ArchiveCopy, settings};
use holdfast_jepsen::testbed::sim::{ClusterOptions, SimCluster, StoreFaults, Trace, members};
use holdfast_node::net;
use holdfast_proto::etcdserverpb::{PutRequest, RangeRequest, ResponseHeader};
use holdfast_proto::peer::InitRequest;
use holdfast_proto::peer::bootstrap_client::BootstrapClient;
use holdfast_proto::v1::recovery_client::RecoveryClient;
use holdfast_proto::v1::recovery_status::Status;
use holdfast_proto::v1::{ExecuteRecoveryRequest, RecoveryRequest, RestoreTarget};
use madsim::rand::{Rng as _, thread_rng};
use madsim::time::{Instant, sleep, timeout};

use crate::scenarios::client::as_client;
use crate::scenarios::joining::{TEN_YEARS_MS, wait_for_voters};
use crate::under_many_seeds_for;

const SCENARIO_TIMEOUT: Duration = Duration::from_secs(900);
const CALL_TIMEOUT: Duration = Duration::from_secs(40);
const PAUSE: Duration = Duration::from_millis(200);

async fn start(members: usize, has_archive: bool, joins: bool, trace: &Trace) -> SimCluster {
    let options = ClusterOptions {
        zones: (0..members).map(|zone| zone.to_string()).collect(),
        scrub: ScrubLimits::default(),
        joins,
        archive: has_archive.then(settings),
        wall_offset_ms: TEN_YEARS_MS,
        ..Default::default()
    };
    let cluster = SimCluster::start(&options, trace.clone());
    let inits = members::keep_initializing(&cluster, &InitRequest::default());
    wait_for_voters(&cluster, members).await;
    inits.iter().for_each(madsim::task::JoinHandle::abort);
    cluster.converge().await;
    // A member whose disk does not show yet that it has joined is no source.
    sleep(Duration::from_secs(5)).await;
    for node in (0..members).filter_map(|node| cluster.server(node)) {
        node.member().store().engine().flush().expect("a flush");
    }
    cluster
}

async fn try_put(node: NodeIndex, key: &'static str) -> Option<ResponseHeader> {
    let request = PutRequest { key: key.into(), ..PutRequest::default() };
    timeout(Duration::from_secs(1), SimCluster::kv(node).put(request)).await.ok()?.ok()?.into_inner().header
}

/// Returns the revision.
async fn put(node: NodeIndex, key: &'static str) -> i64 {
    loop {
        match try_put(node, key).await {
            Some(header) => return header.revision,
            None => sleep(PAUSE).await,
        }
    }
}

async fn keys(node: NodeIndex) -> Vec<String> {
    let request = RangeRequest { key: "k/".into(), range_end: "k0".into(), ..RangeRequest::default() };
    loop {
        match timeout(Duration::from_secs(1), SimCluster::kv(node).range(request.clone())).await {
            Ok(Ok(found)) => {
                return found.get_ref().kvs.iter().map(|kv| kv.key[2..].escape_ascii().to_string()).collect();
            }
            _ => sleep(PAUSE).await,
        }
    }
}

/// Plans, or with a fingerprint executes, on the port that the node has for it.
async fn call(node: NodeIndex, request: &RecoveryRequest, fingerprint: Option<u64>) -> Option<Status> {
    let mut empty = BootstrapClient::new(net::connect(&SimCluster::peer_url(node), &net::Dialer::default()).ok()?);
    let mut running = RecoveryClient::new(SimCluster::channel(node));
    let calling = async {
        match fingerprint.map(|fingerprint| ExecuteRecoveryRequest { fingerprint }) {
            None => match empty.plan_recovery(request.clone()).await {
                Err(_) => running.plan(request.clone()).await,
                answer => answer,
            },
            Some(request) => match empty.execute_recovery(request).await {
                Err(_) => running.execute(request).await,
                answer => answer,
            },
        }
    };
    timeout(CALL_TIMEOUT, calling).await.ok()?.ok()?.into_inner().status
}

/// Runs the command at one node after another, until it is done. Returns the host, and the id of the cluster.
async fn operate(nodes: &[NodeIndex], request: &RecoveryRequest) -> (NodeIndex, u64) {
    loop {
        sleep(PAUSE).await;
        let node = nodes[thread_rng().gen_range(0..nodes.len())];
        let mut status = call(node, request, None).await;
        loop {
            let fingerprint = match status {
                Some(Status::Done(done)) => return (node, done.cluster_id),
                Some(Status::Plan(plan)) => plan.fingerprint,
                Some(Status::Running(running)) => running.fingerprint,
                _ => break,
            };
            status = call(node, request, Some(fingerprint)).await;
        }
    }
}

/// One of the nodes loses power at some moment of the recovery, and starts again at once.
async fn recover_under_faults(cluster: &SimCluster, nodes: &[NodeIndex]) {
    let request = RecoveryRequest::default();
    let fault = async {
        let node = nodes[thread_rng().gen_range(0..nodes.len())];
        let has_begun =
            |name: &&str| holdfast_base::env::Disk::exists(&cluster.disk(node), name.as_ref()).unwrap_or(true);
        let awaited = ["/data/recovery.tmp", "/data/recovery", "/data/set-aside"][thread_rng().gen_range(0..3)];
        let deadline = Instant::now() + Duration::from_secs(thread_rng().gen_range(1..30));
        while !has_begun(&awaited) && Instant::now() < deadline {
            sleep(Duration::from_millis(5)).await;
        }
        sleep(Duration::from_millis(thread_rng().gen_range(0..100))).await;
        cluster.crash(node, CrashPolicy::KeepSubset);
        cluster.restart(node);
    };
    let (operators, ()) = join(join_all([(); 2].map(|()| operate(nodes, &request))), fault).await;
    assert_eq!(operators[0].1, operators[1].1, "two operators have made two clusters");
}

/// Two of five survive, with logs of different lengths. Later the old majority returns, perhaps at first behind a
/// partition, where it takes writes.
pub async fn from_survivor(trace: Trace) {
    let cluster = start(5, false, thread_rng().gen_bool(0.5), &trace).await;
    as_client(cluster, async move |cluster| {
        put(0, "k/all").await;
        cluster.kill(0);
        put(1, "k/second").await;
        cluster.kill(1);
        let mut lost = put(2, "k/lost").await;
        (2..5).for_each(|node| cluster.crash(node, CrashPolicy::KeepSubset));
        (0..2).for_each(|node| cluster.restart(node));
        recover_under_faults(cluster, &[0, 1]).await;
        assert_eq!(keys(1).await, ["all", "second"]);
        let first = put(1, "k/new").await;

        let is_cut_off = thread_rng().gen_bool(0.5);
        (0..2).filter(|_| is_cut_off).for_each(|node| cluster.isolate(node));
        (2..5).for_each(|node| cluster.restart(node));
        if is_cut_off {
            lost = put(2, "k/forked").await;
            (0..2).for_each(|node| cluster.reconnect(node));
        }
        assert!(first > lost, "revision {first} after {lost}");
        wait_for_voters(cluster, 5).await;
        cluster.converge().await;
        assert_eq!(keys(4).await, ["all", "new", "second"]);
        trace.log("all members have joined the recovered cluster");
    })
    .await;
}

/// The member that is cut off is not recovered while the others upload. Then they are lost, and perhaps that one too.
pub async fn from_archive(trace: Trace) {
    let cluster = start(3, true, true, &trace).await;
    as_client(cluster, async move |cluster| {
        cluster.isolate(0);
        let lost = put(1, "k/archived").await;
        ArchiveCopy::when_caught_up(cluster, 1).await.expect("a whole archive");
        for to in [None, Some(RestoreTarget::revision(lost))] {
            let request = RecoveryRequest { to, ..RecoveryRequest::default() };
            let on_small_side = timeout(Duration::from_secs(40), operate(&[0], &request)).await;
            assert!(on_small_side.is_err(), "a cluster with a quorum was replaced");
        }

        let emptied = thread_rng().gen_range(0..2)..3;
        emptied.clone().for_each(|node| cluster.kill(node));
        emptied.clone().for_each(|node| cluster.wipe(node));
        emptied.for_each(|node| cluster.restart(node));
        cluster.reconnect(0);
        recover_under_faults(cluster, &[0, 1, 2]).await;
        wait_for_voters(cluster, 3).await;
        assert_eq!(keys(2).await, ["archived"]);
        assert!(put(2, "k/new").await > lost);
        cluster.converge().await;
        trace.log("the archive's writes are there");
    })
    .await;
}

/// The host is cut off at the switch, perhaps from the archive too. The two clusters never take writes side by side.
pub async fn step_back(trace: Trace) {
    let cluster = start(3, true, thread_rng().gen_bool(0.5), &trace).await;
    as_client(cluster, async move |cluster| {
        ArchiveCopy::when_caught_up(cluster, 0).await.expect("a whole archive");
        let target = put(0, "k/before").await;
        put(0, "k/after").await;
        // When a write was sent and answered, and by which cluster.
        let writes = RefCell::new(Vec::new());
        let writing = join_all((0..3).map(async |node| {
            loop {
                let sent = Instant::now();
                if let Some(header) = try_put(node, "load").await {
                    writes.borrow_mut().push((sent, Instant::now(), header.cluster_id));
                }
                sleep(PAUSE).await;
            }
        }));
        let going_back = async {
            let request = RecoveryRequest { to: Some(RestoreTarget::revision(target)), ..RecoveryRequest::default() };
            let (host, id) = operate(&[0, 1, 2], &request).await;
            cluster.isolate(host);
            cluster.object_store().set_faults(if thread_rng().gen_bool(0.5) {
                StoreFaults::AWAY
            } else {
                StoreFaults::default()
            });
            sleep(Duration::from_secs(20)).await;
            cluster.object_store().set_faults(StoreFaults::default());
            cluster.reconnect(host);
            put(host, "k/between").await;
            wait_for_voters(cluster, 3).await;
            sleep(Duration::from_secs(2)).await;
            id
        };
        let id = tokio::select! { biased; id = going_back => id, _ = writing => unreachable!() };
        let writes = writes.into_inner();
        let first_new = writes.iter().filter(|write| write.2 == id).map(|write| write.1).min().expect("a write");
        assert!(writes.iter().all(|write| write.2 == id || write.0 < first_new), "both clusters have taken writes");
        assert_eq!(keys(0).await, ["before", "between"]);

        let (host, _) = operate(&[0, 1, 2], &RecoveryRequest { is_undo: true, ..RecoveryRequest::default() }).await;
        sleep(Duration::from_secs(1)).await;
        assert_eq!(keys(host).await, ["after", "before"]);
        wait_for_voters(cluster, 3).await;
        trace.log("the step back is undone");
    })
    .await;
}

/// Each of two survivors is recovered while the other is away. When they meet, the later cluster takes the earlier in.
pub async fn rivals(trace: Trace) {
    let cluster = start(3, false, true, &trace).await;
    as_client(cluster, async move |cluster| {
        (0..3).for_each(|node| cluster.kill(node));
        for (node, key) in [(0, "k/earlier"), (1, "k/later")] {
            cluster.restart(node);
            operate(&[node], &RecoveryRequest::default()).await;
            sleep(Duration::from_secs(1)).await;
            put(node, key).await;
            cluster.kill(node);
        }
        for node in 0..3 {
            cluster.restart(node);
            sleep(Duration::from_secs(thread_rng().gen_range(0..10))).await;
        }
        wait_for_voters(cluster, 3).await;
        cluster.converge().await;
        let ids: BTreeSet<_> =
            (0..3).map(|node| cluster.server(node).map(|it| it.member().peers().cluster())).collect();
        assert_eq!((ids.len(), keys(0).await), (1, vec!["later".to_owned()]));
        trace.log("the later recovery has won");
    })
    .await;
}

#[test]
fn recovery_from_survivor_under_many_seeds() {
    under_many_seeds_for(SCENARIO_TIMEOUT, from_survivor);
}

#[test]
fn recovery_from_archive_under_many_seeds() {
    under_many_seeds_for(SCENARIO_TIMEOUT, from_archive);
}

#[test]
fn recovery_steps_back_under_many_seeds() {
    under_many_seeds_for(SCENARIO_TIMEOUT, step_back);
}

#[test]
fn recovery_by_rivals_under_many_seeds() {
    under_many_seeds_for(SCENARIO_TIMEOUT, rivals);
}

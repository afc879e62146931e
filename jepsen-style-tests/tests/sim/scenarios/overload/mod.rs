//! Scenarios of repeated writes, late writes, and renewals beside slow ones.

mod deletions;
pub mod floods;
pub mod policy;
mod sessions;

use std::collections::BTreeSet;
use std::time::Duration;

use futures::future::join_all;
use holdfast_base::env::CrashPolicy;
use holdfast_base::rt::{self, nemesis};
use holdfast_base::types::FeatureLevel;
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{self, ActiveMutant, ClusterOptions, SimCluster, Trace};
use holdfast_node::net;
use holdfast_node::node::settings::Settings;
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::{
    LeaseGrantRequest, LeaseKeepAliveRequest, LeaseRevokeRequest, PutRequest, RangeRequest, RangeResponse,
};
use holdfast_proto::metadata::{IDEMPOTENCY_KEY, IDEMPOTENCY_UNANSWERED, PRIORITY, REPLAYED};
use holdfast_proto::v1::TrafficRequest;
use holdfast_proto::v1::operations_client::OperationsClient;
use holdfast_proto::v3lockpb::LockRequest;
use holdfast_proto::v3lockpb::lock_client::LockClient;
use madsim::rand::{Rng, thread_rng};
use madsim::time::sleep;
use tonic::{Code, Request, Status};

use super::basic::{Acked, check_everything, put_many, put_without, read};
use crate::{SCENARIO_TIMEOUT, number, under_many_seeds};

const COUNTER: &str = "counter";
const CLIENTS: u64 = 6;
const FAULTS: usize = 8;
/// Shorter than an election, so that many attempts are still under way when the next begins.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(300);

/// Whether writes carry idempotency keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keys {
    With,
    Without,
}

pub(super) struct PutResult {
    pub revision: i64,
    is_replayed: bool,
}

pub(super) async fn start(trace: &Trace) -> SimCluster {
    start_with(&ClusterOptions::default(), trace).await
}

/// Returns when the cluster uses all features.
pub(super) async fn start_with(options: &ClusterOptions, trace: &Trace) -> SimCluster {
    start_changed(options, trace, |_| {}).await
}

/// Like [`start_with`], for settings that the options lack.
pub(super) async fn start_changed(
    options: &ClusterOptions,
    trace: &Trace,
    change: impl Fn(&mut Settings),
) -> SimCluster {
    let cluster = SimCluster::start(options, trace.clone());
    (0..cluster.len()).for_each(|node| cluster.change_settings(node, &change));
    let level = |node| cluster.server(node)?.member().feature_level().ok();
    while (0..cluster.len()).any(|node| level(node) != Some(FeatureLevel::SUPPORTED)) {
        sleep(Duration::from_millis(50)).await;
    }
    cluster
}

pub(super) async fn put(
    cluster: &SimCluster,
    node: NodeIndex,
    key: &str,
    metadata: &[(&'static str, String)],
    timeout: Duration,
) -> Result<PutResult, Status> {
    let mut request = Request::new(PutRequest { key: key.to_owned().into(), ..PutRequest::default() });
    request.set_timeout(timeout);
    for (name, value) in metadata {
        request.metadata_mut().insert(*name, value.parse().expect("plain text"));
    }
    let call = cluster.client().spawn(async move { rt::timeout(timeout, SimCluster::kv(node).put(request)).await });
    let response = call.await.expect("the client runs").map_err(|_| Status::deadline_exceeded("no response"))??;
    let is_replayed = response.metadata().contains_key(REPLAYED);
    Ok(PutResult { revision: response.into_inner().header.unwrap_or_default().revision, is_replayed })
}

pub(super) async fn range(cluster: &SimCluster, start: &'static str, end: &'static str) -> RangeResponse {
    let request = RangeRequest { key: start.into(), range_end: end.into(), ..RangeRequest::default() };
    let node = cluster.wait_leader(None).await;
    let call = cluster.client().spawn(async move { SimCluster::kv(node).range(request).await });
    call.await.expect("the client runs").expect("a healthy cluster answers").into_inner()
}

/// Repeats each increment at any member until it is acknowledged. Returns the revisions.
async fn increment_until(cluster: &SimCluster, client: u64, keys: Keys, end: &std::cell::Cell<bool>) -> Vec<i64> {
    let mut revisions = Vec::new();
    while !end.get() {
        let number = revisions.len() + 1;
        let mut metadata = vec![(IDEMPOTENCY_KEY, format!("client-{client}/{number}"))];
        // The others use free text.
        metadata.extend(client.is_multiple_of(2).then(|| (IDEMPOTENCY_UNANSWERED, number.to_string())));
        let metadata = if keys == Keys::With { &metadata[..] } else { &[] };
        loop {
            match put(cluster, thread_rng().gen_range(0..cluster.len()), COUNTER, metadata, ATTEMPT_TIMEOUT).await {
                Ok(put) => break revisions.push(put.revision),
                Err(status) if matches!(status.code(), Code::InvalidArgument | Code::FailedPrecondition) => {
                    panic!("repetition rejected: {status}")
                }
                Err(_) => sleep(Duration::from_millis(20)).await,
            }
        }
        sleep(Duration::from_millis(thread_rng().gen_range(0..100))).await;
    }
    revisions
}

async fn inject_faults(cluster: &SimCluster) {
    for _ in 0..FAULTS {
        sleep(Duration::from_millis(thread_rng().gen_range(200..1000))).await;
        let leader = cluster.wait_leader(None).await;
        let node = if thread_rng().gen_bool(0.7) { leader } else { (leader + 1) % cluster.len() };
        let fault = sleep(Duration::from_millis(thread_rng().gen_range(200..2500)));
        match thread_rng().gen_range(0..3) {
            0 => {
                cluster.crash(node, CrashPolicy::KeepSubset);
                fault.await;
                cluster.restart(node);
            }
            1 => {
                cluster.isolate(node);
                fault.await;
                cluster.reconnect(node);
            }
            _ => {
                cluster.pause(node);
                fault.await;
                cluster.resume(node);
            }
        }
    }
}

/// Clients increment a counter through power losses, partitions and pauses. Each increment counts once. Without keys
/// this panics with most seeds.
pub async fn exactly_once(trace: Trace, keys: Keys) {
    let (cluster, end) = (start(&trace).await, std::cell::Cell::new(false));
    let clients = join_all((0..CLIENTS).map(|client| increment_until(&cluster, client, keys, &end)));
    let faults = async {
        inject_faults(&cluster).await;
        end.set(true);
    };
    let revisions = futures::join!(clients, faults).0.concat();
    // Attempts that were given up may still arrive.
    sleep(Duration::from_secs(5)).await;
    cluster.converge().await;
    let counted = range(&cluster, COUNTER, "").await.kvs[0].version;
    assert_eq!(counted, revisions.len() as i64, "increments were counted twice");
    assert_eq!(revisions.iter().collect::<BTreeSet<_>>().len(), revisions.len(), "two increments share an outcome");
    trace.log(format!("{counted} increments counted once"));
}

/// A member that got its state as a snapshot answers a repetition from its own records.
pub async fn outcome_in_snapshot(trace: Trace) {
    let (cluster, mut acked) = (start(&trace).await, Acked::new());
    let leader = cluster.wait_leader(None).await;
    let (absent, key) = ((leader + 1) % cluster.len(), [(IDEMPOTENCY_KEY, "order-17".to_owned())]);
    let timeout = Duration::from_secs(5);
    cluster.crash(absent, CrashPolicy::LoseUnsynced);
    let first = put(&cluster, leader, COUNTER, &key, timeout).await.expect("two members are a quorum");
    put_without(&cluster, absent, 0..300, &mut acked).await;
    cluster.restart(absent);
    cluster.converge().await;
    while read(&cluster, absent, COUNTER.into()).await.is_none() {}
    let again = put(&cluster, absent, COUNTER, &key, timeout).await.expect("a healthy cluster answers");
    assert!(again.is_replayed && again.revision == first.revision, "the write was executed again");
    let other = put(&cluster, absent, "other", &key, timeout).await.map(|put| put.revision);
    assert!(other.as_ref().is_err_and(|status| status.code() == Code::InvalidArgument), "key reused: {other:?}");
    check_everything(&cluster, &trace, &acked).await;
}

/// A forwarded write that reaches the leader after its client's deadline is not proposed, and its neighbours are.
pub async fn late_write(trace: Trace) {
    let (cluster, mut acked) = (start(&trace).await, Acked::new());
    put_many(&cluster, 0..6, &mut acked).await;
    let follower = (cluster.wait_leader(None).await + 1) % cluster.len();
    let delay = Duration::from_millis(200);
    let faults = net::LinkFaults { delay: Some((delay, delay)), ..Default::default() };
    net::set_link_faults(faults, [cluster.machine_id(follower)].into());
    let send = async |key: &str, after_ms: u64, timeout_ms: u64| {
        sleep(Duration::from_millis(after_ms)).await;
        let result = put(&cluster, follower, key, &[], Duration::from_millis(timeout_ms)).await;
        assert_eq!(result.is_ok(), key != "late", "{key}: {:?}", result.err());
    };
    send("late", 0, 150).await;
    // The others wait 25 ms behind the early write. They leave in one message, which arrives 200 ms later.
    for timeout_ms in [20, 100, 150, 180] {
        sleep(Duration::from_secs(1)).await;
        futures::join!(send("early", 0, 5000), send("late", 10, timeout_ms), send("neighbour", 10, 5000));
    }
    sleep(Duration::from_secs(1)).await;
    net::set_link_faults(Default::default(), [cluster.machine_id(follower)].into());
    assert_eq!(range(&cluster, "late", "").await.count, 0, "a write was proposed after its deadline");
    check_everything(&cluster, &trace, &acked).await;
}

/// The same for a write that a lagging member passes to an upstream.
pub async fn late_proxied_write(trace: Trace) {
    let cluster = start(&trace).await;
    let leader = cluster.wait_leader(None).await;
    let lagging = (leader + 1) % cluster.len();
    nemesis::set_disk_stalled(cluster.machine_id(lagging), true);
    put(&cluster, leader, "key", &[], Duration::from_secs(5)).await.expect("two members are a quorum");
    sleep(Duration::from_secs(3)).await;
    let delay = Duration::from_millis(200);
    let faults = net::LinkFaults { delay: Some((delay, delay)), ..Default::default() };
    net::set_link_faults(faults, [cluster.machine_id(lagging)].into());
    put(&cluster, lagging, "early", &[], Duration::from_secs(1)).await.expect("an upstream answers");
    // This client does not cancel its call, like one whose cancellation is late too.
    let mut request = Request::new(PutRequest { key: "late".into(), ..PutRequest::default() });
    request.set_timeout(Duration::from_millis(150));
    let _failed = cluster.client().spawn(async move { SimCluster::kv(lagging).put(request).await }).await;
    sleep(Duration::from_secs(1)).await;
    assert_eq!(range(&cluster, "late", "").await.count, 0, "a write was proposed after its deadline");
}

/// A call of Lock whose deadline passes before its key is committed leaves no key.
pub async fn lock_with_short_deadline(trace: Trace) {
    let cluster = start(&trace).await;
    let node = thread_rng().gen_range(0..cluster.len());
    (0..cluster.len()).for_each(|node| nemesis::set_disk_latency(cluster.machine_id(node), Duration::from_millis(200)));
    let lease = grant(&cluster, node, 600).await;
    let locking = cluster.client().spawn(async move {
        let mut request = Request::new(LockRequest { name: "lock".into(), lease });
        request.set_timeout(Duration::from_millis(30));
        LockClient::new(SimCluster::channel(node)).lock(request).await.is_ok()
    });
    let is_held = locking.await.expect("the client runs");
    sleep(Duration::from_secs(10)).await;
    assert_eq!(range(&cluster, "lock/", "lock0").await.count, i64::from(is_held));
}

/// A call that its client cancels just before the deadline counts as failed. One that it cancels early does not.
pub async fn canceled_calls(trace: Trace) {
    let cluster = start(&trace).await;
    let node = cluster.wait_leader(None).await;
    let count_errors = async move || {
        let request = TrafficRequest { seconds: 3600, to_unix_s: rt::wall_unix_ms() / 1000 + 1 };
        let traffic = OperationsClient::new(SimCluster::channel(node)).traffic(request).await.expect("an answer");
        traffic.get_ref().members.iter().flat_map(|member| &member.samples).map(|sample| sample.errors).sum::<u64>()
    };
    (0..cluster.len()).for_each(|node| nemesis::set_disk_stalled(cluster.machine_id(node), true));
    for (canceled_after_ms, errors) in [(100, 0), (475, 1)] {
        let mut request = Request::new(PutRequest { key: "key".into(), ..PutRequest::default() });
        request.set_timeout(Duration::from_millis(500));
        let call = cluster.client().spawn(async move { SimCluster::kv(node).put(request).await });
        sleep(Duration::from_millis(canceled_after_ms)).await;
        call.abort();
        sleep(Duration::from_millis(10)).await;
        let counted = cluster.client().spawn(async move { count_errors().await }).await.expect("the client runs");
        assert_eq!(counted, errors, "canceled after {canceled_after_ms} ms");
    }
}

pub(super) async fn grant(cluster: &SimCluster, node: NodeIndex, ttl: i64) -> i64 {
    let request = LeaseGrantRequest { ttl, id: 0 };
    let call = async move { LeaseClient::new(SimCluster::channel(node)).lease_grant(request).await };
    cluster.client().spawn(call).await.expect("the client runs").expect("a quorum answers").into_inner().id
}

/// The TTL after a renewal. `None` if that takes longer than a few round trips.
pub(super) async fn renew(cluster: &SimCluster, node: NodeIndex, id: i64) -> Option<i64> {
    let renewing = async move {
        let renewal = futures::stream::iter([LeaseKeepAliveRequest { id }]);
        let mut answers =
            LeaseClient::new(SimCluster::channel(node)).lease_keep_alive(renewal).await.ok()?.into_inner();
        Some(answers.message().await.ok()??.ttl)
    };
    let call = cluster.client().spawn(async move { rt::timeout(Duration::from_millis(100), renewing).await });
    call.await.expect("the client runs").ok().flatten()
}

/// While the leader applies nothing, a renewal passes committed writes, but not the revocation of its own lease.
pub async fn renewal_beside_slow_apply(trace: Trace) {
    let cluster = start(&trace).await;
    let leader = cluster.wait_leader(None).await;
    let follower = (leader + 1) % cluster.len();
    let leases = move || LeaseClient::new(SimCluster::channel(follower));
    let id = grant(&cluster, follower, 60).await;
    cluster.converge().await;

    nemesis::set_disk_stalled(cluster.machine_id(leader), true);
    // With P0, because a leader has only two entries of each lane in flight.
    let urgent = [(PRIORITY, "p0".to_owned())];
    put(&cluster, follower, "key", &urgent, Duration::from_secs(1)).await.expect("the followers are a quorum");
    assert_eq!(renew(&cluster, leader, id).await, Some(60), "the renewal waited for the put");
    grant(&cluster, follower, 60).await;
    assert_eq!(renew(&cluster, leader, id).await, Some(60), "the renewal waited for another lease");
    let revoke = cluster.client().spawn(async move { leases().lease_revoke(LeaseRevokeRequest { id }).await });
    revoke.await.expect("the client runs").expect("the followers are a quorum");
    assert_ne!(renew(&cluster, leader, id).await, Some(60), "a revoked lease was renewed");
    nemesis::set_disk_stalled(cluster.machine_id(leader), false);
    cluster.converge().await;
    assert_eq!(renew(&cluster, leader, id).await, Some(0));
}

#[test]
fn increments_with_keys_count_once_under_many_seeds() {
    under_many_seeds(|trace| exactly_once(trace, Keys::With));
}

/// Proves that the test above can fail.
#[test]
fn increments_without_keys_count_twice() {
    let first = number("HOLDFAST_SIM_SEED", 1);
    let scenario = |trace| exactly_once(trace, Keys::Without);
    let panics =
        (first..first + 20).map(|seed| sim::try_run(seed, SCENARIO_TIMEOUT, ActiveMutant::default(), scenario));
    assert!(panics.filter_map(|run| run.panic).any(|message| message.contains("counted twice")));
}

#[test]
fn outcomes_in_snapshots_under_many_seeds() {
    under_many_seeds(outcome_in_snapshot);
}

#[test]
fn late_writes_under_many_seeds() {
    under_many_seeds(late_write);
}

#[test]
fn lock_with_short_deadline_under_many_seeds() {
    under_many_seeds(lock_with_short_deadline);
}

#[test]
fn late_proxied_write_under_many_seeds() {
    under_many_seeds(late_proxied_write);
}

#[test]
fn renewals_beside_slow_apply_under_many_seeds() {
    under_many_seeds(renewal_beside_slow_apply);
}

#[test]
fn canceled_calls_under_many_seeds() {
    under_many_seeds(canceled_calls);
}

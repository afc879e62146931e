//! Scenarios of the Rust client against simulated members.

mod failover;
mod holders;
mod paused;
mod policy;

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{BoxFuture, join_all};
use holdfast_admin::prelude::*;
use holdfast_admin::{Limit, Tenant};
use holdfast_base::rt::{self, nemesis};
use holdfast_client::{Channel, Client, Connector, Error, Options};
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{self, ActiveMutant, SimCluster, Trace};
use madsim::net::NetSim;
use madsim::rand::{Rng, thread_rng};
use madsim::time::{Instant, sleep};
use tonic::Status;

use super::overload::start;
use crate::{SCENARIO_TIMEOUT, number, under_many_seeds};

const CALLERS: usize = 6;
const PHASE: Duration = Duration::from_secs(4);

/// Whether the planted bug is on: the client's tokens for retries never run out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Budget {
    Kept,
    Ignored,
}

/// The address of a member is its index.
struct SimConnector;

impl Connector for SimConnector {
    fn connect(&self, address: &str) -> BoxFuture<'static, Result<Channel, Status>> {
        let index = address.parse().expect("an index");
        Box::pin(async move { Ok(SimCluster::channel(index)) })
    }
}

pub fn client_of(cluster: &SimCluster, request_timeout: Duration) -> Client {
    connect(0..cluster.len(), Options { request_timeout, ..Options::default() })
}

/// Calls only this node, and gives one attempt all the time.
pub fn client_at(node: NodeIndex, timeout: Duration) -> Client {
    connect([node], Options { request_timeout: timeout, read_attempt_timeout: timeout, ..Options::default() })
}

pub fn connect(nodes: impl IntoIterator<Item = NodeIndex>, options: Options) -> Client {
    let addresses = nodes.into_iter().map(|node| node.to_string());
    Client::with_connector(addresses, options, Arc::new(SimConnector)).expect("valid options")
}

pub async fn on_client<T: Send + 'static>(cluster: &SimCluster, call: impl Future<Output = T> + Send + 'static) -> T {
    cluster.client().spawn(call).await.expect("the client runs")
}

/// Runs the rest of a scenario on the clients' machine, from where it can call the nodes. No node may halt.
pub async fn as_client(cluster: SimCluster, test: impl AsyncFnOnce(&SimCluster) + Send + 'static) {
    let cluster = Arc::new(cluster);
    let inside = Arc::clone(&cluster);
    let run = move || async move { test(&inside).await };
    // A local task, so that the test need not be `Send`.
    on_client(&cluster, async move { madsim::task::spawn_local(run()).await }).await.expect("the client runs");
    assert_eq!((0..cluster.len()).find_map(|node| cluster.take_halted(node)), None, "node halted");
    cluster.end().await;
}

#[track_caller]
pub fn assert_rejected<T>(result: Result<T, Error>, text: &str) {
    let error = result.map(drop).expect_err("a rejection").to_string();
    assert!(error.contains(text), "no {text:?} in the error: {error}");
}

#[track_caller]
fn assert_within_budget(client: &Client, begun: Instant) {
    let stats = client.stats();
    let budget = stats.requests / 10 + 200 + 10 * (begun.elapsed().as_secs() + 1);
    assert!(stats.attempts <= stats.requests + budget, "retries exceed the budget: {stats:?}");
}

async fn degrade(cluster: &SimCluster, trace: &Trace) {
    let member = async || {
        let leader = cluster.wait_leader(None).await;
        if thread_rng().gen_bool(0.7) { leader } else { (leader + 1) % cluster.len() }
    };
    let (slow, latency) = (member().await, Duration::from_millis(thread_rng().gen_range(20..300)));
    trace.log(format!("member {slow} has a disk latency of {latency:?}"));
    nemesis::set_disk_latency(cluster.machine_id(slow), latency);
    sleep(PHASE).await;
    nemesis::set_disk_latency(cluster.machine_id(slow), Duration::ZERO);

    let (net, flapping, own) = (NetSim::current(), cluster.machine_id(member().await), cluster.client().id());
    trace.log("the client's link to a member flaps");
    for _ in 0..5 {
        // In one direction, so that also responses are lost.
        let (from, to) = if thread_rng().gen_bool(0.5) { (own, flapping) } else { (flapping, own) };
        net.clog_link(from, to);
        sleep(Duration::from_millis(thread_rng().gen_range(0..3000))).await;
        net.unclog_link(from, to);
        sleep(Duration::from_millis(thread_rng().gen_range(0..600))).await;
    }

    // A dead zone closes no connection.
    let dead = member().await;
    cluster.isolate(dead);
    cluster.pause(dead);
    sleep(2 * PHASE).await;
    cluster.reconnect(dead);
    cluster.resume(dead);
}

/// A slow member, a flapping link and a dead zone: every request succeeds, and every write is executed once.
pub async fn client_copes(trace: Trace) {
    let (cluster, is_over) = (start(&trace).await, Cell::new(false));
    let (client, begun) = (client_of(&cluster, Duration::from_secs(10)), Instant::now());
    let increment = async |caller: usize| {
        let (key, mut version) = (format!("counter/{caller}"), 0);
        while !is_over.get() {
            version += 1;
            on_client(&cluster, client.put(key.clone(), "").into_future()).await.expect("a write");
            let read = on_client(&cluster, client.get(key.clone()).into_future()).await.expect("a read");
            assert_eq!(read.kvs[0].version, version, "{key} was counted twice");
            sleep(Duration::from_millis(thread_rng().gen_range(0..400))).await;
        }
    };
    let faults = async {
        sleep(Duration::from_millis(500)).await;
        degrade(&cluster, &trace).await;
        is_over.set(true);
    };
    futures::join!(join_all((0..CALLERS).map(increment)), faults);
    assert_within_budget(&client, begun);
    let stats = client.stats();
    trace.log(format!("{} requests, {} retries, {} hedges", stats.requests, stats.retries, stats.hedges));
}

/// The same faults, while the calls of many callers travel in batches.
pub async fn batches_cope(trace: Trace) {
    const CALLS: usize = 24;
    let (cluster, is_over) = (start(&trace).await, Cell::new(false));
    let client = client_of(&cluster, Duration::from_secs(10));
    let increment_all = async {
        for version in (1..).take_while(|_| !is_over.get()) {
            let increment = |key: usize| {
                let (client, key) = (client.clone(), format!("counter/{key}"));
                async move {
                    client.put(key.clone(), "").await.expect("a write");
                    let read = client.get(key.clone()).await.expect("a read");
                    assert_eq!((&read.kvs[0].key[..], read.kvs[0].version), (key.as_bytes(), version));
                }
            };
            on_client(&cluster, join_all((0..CALLS).map(increment).collect::<Vec<_>>())).await;
            sleep(Duration::from_millis(thread_rng().gen_range(0..800))).await;
        }
    };
    let faults = async {
        sleep(Duration::from_secs(2)).await;
        degrade(&cluster, &trace).await;
        is_over.set(true);
    };
    futures::join!(increment_all, faults);
}

/// The members reject nearly all requests, and the retries stay within the budget.
pub async fn retry_storm(trace: Trace, budget: Budget) {
    const REQUESTS: u32 = 200;
    let cluster = start(&trace).await;
    let (client, begun) = (client_of(&cluster, Duration::from_secs(2)), Instant::now());
    if budget == Budget::Ignored {
        client.ignore_retry_budget();
    }
    let (admin, limit) = (client.clone(), Limit { requests_per_s: 10, ..Limit::default() });
    let set_limit = async move { admin.set_limit(Tenant::Prefix("batch/".into()), limit).await };
    on_client(&cluster, set_limit).await.expect("a limit");
    let write = async |number: u32| {
        rt::sleep(Duration::from_millis(5) * number).await;
        on_client(&cluster, client.put(format!("batch/{number}"), "").into_future()).await.is_err()
    };
    let failed = join_all((0..REQUESTS).map(write)).await.into_iter().filter(|has_failed| *has_failed).count();
    assert!(failed > REQUESTS as usize / 2, "only {failed} requests were rejected");
    assert_within_budget(&client, begun);
    trace.log(format!("{} attempts for {REQUESTS} requests", client.stats().attempts));
}

#[test]
fn client_copes_under_many_seeds() {
    under_many_seeds(client_copes);
}

#[test]
fn batches_cope_under_many_seeds() {
    under_many_seeds(batches_cope);
}

#[test]
fn retry_storm_under_many_seeds() {
    under_many_seeds(|trace| retry_storm(trace, Budget::Kept));
}

/// Proves that the test above can fail.
#[test]
fn ignored_retry_budget_is_found() {
    let scenario = |trace| retry_storm(trace, Budget::Ignored);
    let run = sim::try_run(number("HOLDFAST_SIM_SEED", 1), SCENARIO_TIMEOUT, ActiveMutant::default(), scenario);
    assert!(run.panic.as_ref().is_some_and(|message| message.contains("exceed the budget")), "{:?}", run.panic);
}

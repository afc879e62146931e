//! How long a client with all endpoints is held up by a member that is killed, frozen or cut off.

use std::cell::Cell;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::join_all;
use holdfast_client::{Client, Update, Watch};
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{SimCluster, Trace};
use madsim::net::NetSim;
use madsim::rand::{Rng, thread_rng};
use madsim::time::{Instant, sleep, timeout};

use super::{as_client, client_at, client_of};
use crate::scenarios::basic::wait_calm;
use crate::scenarios::overload::start;
use crate::under_many_seeds;

const TIMEOUT: Duration = Duration::from_secs(5);
/// The shortest election timeout. A call that is quicker has not waited for it.
const CALL_TIME_MAX: Duration = Duration::from_millis(400);
const WATCH_DELAY_MAX: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug)]
enum Fault {
    Kill,
    Freeze,
    CutOff,
}

impl Fault {
    fn begin(self, cluster: &SimCluster, node: NodeIndex) {
        match self {
            Self::Kill => cluster.kill(node),
            Self::Freeze => cluster.pause(node),
            Self::CutOff => cluster.isolate(node),
        }
    }

    /// Ends the fault a second later. After a shorter one, the members would give their next leader more time.
    async fn end(self, cluster: &SimCluster, node: NodeIndex) {
        sleep(Duration::from_secs(1)).await;
        match self {
            Self::Kill => cluster.restart(node),
            Self::Freeze => cluster.resume(node),
            Self::CutOff => cluster.reconnect(node),
        }
    }
}

/// A cluster in one region, with round trips of about 2 ms.
async fn start_near(trace: &Trace) -> SimCluster {
    let latency = Duration::from_micros(500)..Duration::from_micros(1500);
    NetSim::current().update_config(|config| config.send_latency = latency);
    start(trace).await
}

async fn timed<T>(call: impl IntoFuture<Output = T>) -> (T, Duration) {
    let begun = Instant::now();
    (call.await, begun.elapsed())
}

/// Writes and reads a key of its own until `is_over`. Returns the time of the slowest call.
async fn count_up(client: &Client, key: String, is_over: &Cell<bool>) -> Duration {
    let (mut version, mut slowest) = (0, Duration::ZERO);
    while !is_over.get() {
        version += 1;
        let (written, write_time) = timed(client.put(key.clone(), "")).await;
        written.expect("a write");
        let (read, read_time) = timed(client.get(key.clone())).await;
        assert_eq!(read.expect("a read").kvs[0].version, version, "{key} was counted twice");
        slowest = slowest.max(write_time).max(read_time);
        sleep(Duration::from_millis(5)).await;
    }
    slowest
}

/// No call fails or waits for an election timeout, and each write is executed once.
async fn calls_follow_failover(trace: Trace) {
    as_client(start_near(&trace).await, async move |cluster| {
        let callers = [1, 10][thread_rng().gen_range(0..2)];
        let cases = [(Fault::Kill, true), (Fault::Freeze, true), (Fault::CutOff, true), (Fault::Freeze, false)];
        let mut times = Vec::new();
        for (round, (fault, is_leader)) in cases.into_iter().enumerate() {
            let (leader, follower) = wait_calm(cluster).await;
            let node = if is_leader { leader } else { follower };
            let (client, is_over) = (client_of(cluster, TIMEOUT), Cell::new(false));
            let calls = join_all((0..callers).map(|caller| count_up(&client, format!("{round}/{caller}"), &is_over)));
            let faults = async {
                sleep(Duration::from_millis(thread_rng().gen_range(300..400))).await;
                fault.begin(cluster, node);
                sleep(CALL_TIME_MAX).await;
                is_over.set(true);
            };
            let slowest = futures::join!(calls, faults).0.into_iter().max().expect("a caller");
            assert!(slowest < CALL_TIME_MAX, "{fault:?} of n{}: {slowest:?}, {:?}", node + 1, client.stats());
            times.push(slowest.as_millis());
            fault.end(cluster, node).await;
        }
        println!("{callers} callers, slowest calls in ms: {times:?}");
    })
    .await;
}

/// As `holdfastctl` does it.
async fn new_client_passes_frozen_member(trace: Trace) {
    as_client(start_near(&trace).await, async move |cluster| {
        let mut times = Vec::new();
        for node in 0..cluster.len() {
            wait_calm(cluster).await;
            cluster.pause(node);
            let (client, begun) = (client_of(cluster, TIMEOUT), Instant::now());
            client.check_endpoints().await.expect("one cluster");
            client.put("key", "value").await.expect("a write");
            assert!(begun.elapsed() < CALL_TIME_MAX, "n{}: {:?}", node + 1, begun.elapsed());
            times.push(begun.elapsed().as_millis());
            Fault::Freeze.end(cluster, node).await;
        }
        println!("first writes in ms: {times:?}");
    })
    .await;
}

/// Returns the member that sent the event.
async fn expect_event(cluster: &SimCluster, watch: &mut Watch, revision: i64) -> NodeIndex {
    let Some(Ok(Update::Events { header, events })) = watch.next().await else { panic!("no events") };
    let revisions: Vec<_> = events.iter().filter_map(|event| Some(event.kv.as_ref()?.mod_revision)).collect();
    assert_eq!(revisions, [revision]);
    let id_of = |node| cluster.server(node).map(|server| server.member().member_id().0);
    assert_eq!(Some(header.leader_id), id_of(cluster.wait_leader(None).await));
    (0..cluster.len()).find(|node| id_of(*node) == Some(header.member_id)).expect("a member")
}

async fn put_at(node: NodeIndex, key: &str) -> i64 {
    client_at(node, TIMEOUT).put(key, "").await.expect("a write").header.expect("a header").revision
}

/// A client that only watches gets each event soon, also if its position was compacted while it was idle.
async fn watch_leaves_silent_member(trace: Trace) {
    as_client(start_near(&trace).await, async move |cluster| {
        let mut watch = client_of(cluster, TIMEOUT).watch("key").await.expect("a watch");
        let mut node = expect_event(cluster, &mut watch, put_at(0, "key").await).await;
        put_at(0, "other").await;
        put_at(0, "other").await;
        client_at(0, TIMEOUT).compact(put_at(0, "other").await).await.expect("a compaction");
        assert!(timeout(Duration::from_secs(31), watch.next()).await.is_err(), "an update without a change");
        let mut times = Vec::new();
        for fault in [Fault::Freeze, Fault::CutOff] {
            let idle_time = Duration::from_millis(thread_rng().gen_range(3000..3250));
            assert!(timeout(idle_time, watch.next()).await.is_err(), "an update without a change");
            fault.begin(cluster, node);
            let begun = Instant::now();
            let revision = put_at((node + 1) % cluster.len(), "key").await;
            let next = expect_event(cluster, &mut watch, revision).await;
            assert!(begun.elapsed() < WATCH_DELAY_MAX, "{fault:?}: {:?}", begun.elapsed());
            times.push(begun.elapsed().as_millis());
            fault.end(cluster, node).await;
            node = next;
        }
        println!("events after ms: {times:?}");
    })
    .await;
}

/// Whichever member freezes, the holder keeps its short lease, and the waiter gets the lock soon after its release.
async fn lock_passes_beside_frozen_member(trace: Trace) {
    as_client(start_near(&trace).await, async move |cluster| {
        for node in 0..cluster.len() {
            wait_calm(cluster).await;
            let lock = client_of(cluster, TIMEOUT).lock("jobs", 2).await.expect("a free lock");
            let waiter = client_of(cluster, TIMEOUT);
            let hold = async {
                sleep(Duration::from_millis(500)).await;
                cluster.pause(node);
                assert!(timeout(Duration::from_secs(3), lock.lost()).await.is_err(), "the lock was lost");
                lock.unlock().await.expect("a release");
                Instant::now()
            };
            let (next, released) = futures::join!(waiter.lock("jobs", 2), hold);
            assert!(released.elapsed() < CALL_TIME_MAX, "n{}: {:?}", node + 1, released.elapsed());
            next.expect("the lock").unlock().await.expect("a release");
            Fault::Freeze.end(cluster, node).await;
        }
    })
    .await;
}

#[test]
fn calls_follow_failover_under_many_seeds() {
    under_many_seeds(calls_follow_failover);
}

#[test]
fn new_client_passes_frozen_member_under_many_seeds() {
    under_many_seeds(new_client_passes_frozen_member);
}

#[test]
fn watch_leaves_silent_member_under_many_seeds() {
    under_many_seeds(watch_leaves_silent_member);
}

#[test]
fn lock_passes_beside_frozen_member_under_many_seeds() {
    under_many_seeds(lock_passes_beside_frozen_member);
}

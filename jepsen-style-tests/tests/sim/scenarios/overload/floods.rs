//! Scenarios of more load than a cluster can serve, beside locks and renewals.

use std::collections::BTreeSet;
use std::pin::pin;
use std::time::Duration;

use futures::future::{join_all, select, try_join_all};
use holdfast_base::rt::{ResponseKind, nemesis};
use holdfast_jepsen::testbed::NodeIndex;
use holdfast_jepsen::testbed::sim::{SimCluster, Trace};
use holdfast_node::net;
use holdfast_proto::etcdserverpb::request_op::Request as Op;
use holdfast_proto::etcdserverpb::{PutRequest, RangeRequest, RequestOp, TxnRequest};
use holdfast_proto::metadata::{PRIORITY, RETRY_AFTER_MS};
use holdfast_proto::v3lockpb::lock_client::LockClient;
use holdfast_proto::v3lockpb::{LockRequest, UnlockRequest};
use madsim::rand::{Rng, thread_rng};
use madsim::time::{Instant, sleep};
use tonic::{Request, Status};

use super::{PutResult, grant, put, range, renew, start};
use crate::under_many_seeds;

/// More than a short read may touch.
const SCANNED_KEYS: usize = 1100;
const SCAN_TIMEOUT: Duration = Duration::from_secs(30);
/// A response of this size counts until it is sent.
const LARGE_BYTES: usize = 300 * 1024;

/// The p99 of the time to take and release a lock, until `end`.
async fn lock_latency(cluster: &SimCluster, node: NodeIndex, end: Instant) -> Duration {
    let lease = grant(cluster, node, 60).await;
    let locking = cluster.client().spawn(async move {
        let (mut locks, mut times) = (LockClient::new(SimCluster::channel(node)), Vec::new());
        while Instant::now() < end {
            let begun = Instant::now();
            let key = locks.lock(LockRequest { name: "lock".into(), lease }).await?.into_inner().key;
            locks.unlock(UnlockRequest { key }).await?;
            times.push(begun.elapsed());
        }
        times.sort();
        Ok::<_, Status>(times[times.len() * 99 / 100])
    });
    locking.await.expect("the client runs").expect("locks are served")
}

/// Sends puts at a fixed rate, whether or not they are answered.
async fn flood(
    cluster: &SimCluster,
    node: NodeIndex,
    interval: Duration,
    count: u32,
) -> Vec<Result<PutResult, Status>> {
    let send = async |number: u32| {
        sleep(interval * number).await;
        put(cluster, node, &format!("load/{number:05}"), &[], Duration::from_secs(2)).await
    };
    join_all((0..count).map(send)).await
}

/// Up to ten times the writes that slow disks allow: the surplus is rejected and not executed, the rest is served,
/// locks and renewals stay fast, and the leader stays.
pub async fn overload(trace: Trace) {
    // In 8 s, the random disks alone move the measured capacity by a tenth.
    const FLOOD: Duration = Duration::from_secs(30);
    let cluster = start(&trace).await;
    let leader = cluster.wait_leader(None).await;
    let node = thread_rng().gen_range(0..cluster.len());
    (0..cluster.len()).for_each(|node| nemesis::set_disk_latency(cluster.machine_id(node), Duration::from_millis(40)));
    let term = || cluster.server(leader).map(|server| server.member().status().term);
    let (first_term, factor) = (term(), [1, 2, 5, 10][thread_rng().gen_range(0..4)]);
    let unloaded = lock_latency(&cluster, node, Instant::now() + Duration::from_secs(5)).await;
    let counted = std::cell::Cell::new(0);
    let write = async |_| {
        while put(&cluster, node, "capacity", &[], FLOOD).await.is_ok() {
            counted.set(counted.get() + 1);
        }
    };
    // Beside the locks, as in the flood: their entries take syncs too.
    select(pin!(join_all((0..8).map(write))), pin!(lock_latency(&cluster, node, Instant::now() + FLOOD))).await;
    let served_alone: u32 = counted.get();
    sleep(Duration::from_secs(1)).await;

    let loaded = async {
        // The lease is granted before the flood begins.
        let locks = lock_latency(&cluster, node, Instant::now() + FLOOD);
        let writes = async {
            sleep(Duration::from_millis(300)).await;
            flood(&cluster, node, FLOOD / (factor * served_alone), factor * served_alone).await
        };
        futures::join!(locks, writes, keep_lease(&cluster, node, Instant::now() + FLOOD))
    };
    let (loaded, results, ()) = loaded.await;
    let served = results.iter().filter(|result| result.is_ok()).count();
    trace.log(format!("{served} of {} served, {served_alone} alone; locks {loaded:?}, {unloaded:?}", results.len()));
    assert!(served >= served_alone as usize * 9 / 10, "goodput fell: {served} of {served_alone}");
    assert!(loaded <= unloaded * 2, "locks waited behind writes: {loaded:?}, alone {unloaded:?}");
    assert_eq!(term(), first_term, "the leader changed");

    let stored: BTreeSet<_> = range(&cluster, "load/", "load0").await.kvs.into_iter().map(|kv| kv.key).collect();
    let is_rejected = |status: &Status| status.metadata().contains_key(RETRY_AFTER_MS);
    let rejected = results.iter().enumerate().filter(|(_, result)| result.as_ref().is_err_and(is_rejected));
    let rejected: Vec<String> = rejected.map(|(number, _)| format!("load/{number:05}")).collect();
    assert!(rejected.len() >= (results.len() - served) * 8 / 10, "only {} writes were rejected early", rejected.len());
    assert!(rejected.iter().all(|key| !stored.contains(key.as_bytes())), "a rejected write was executed");
    // An unloaded lock and its release are two writes.
    for _ in 0..10 {
        put(&cluster, node, "after", &[], unloaded).await.expect("writes are fast after the flood");
    }
}

/// Reads all keys of [`scan_flood`].
async fn scan(cluster: &SimCluster, node: NodeIndex) -> Result<(), Status> {
    let mut request =
        Request::new(RangeRequest { key: "data/".into(), range_end: "data0".into(), ..Default::default() });
    request.set_timeout(SCAN_TIMEOUT);
    let call = cluster.client().spawn(async move { SimCluster::kv(node).range(request).await });
    assert_eq!(call.await.expect("the client runs")?.into_inner().kvs.len(), SCANNED_KEYS);
    Ok(())
}

/// 600 clients repeat scans that take seconds: the members keep serving them, the surplus is rejected before its
/// timeout, and locks, renewals and short reads stay fast.
pub async fn scan_flood(trace: Trace) {
    const FLOOD: Duration = Duration::from_secs(15);
    let cluster = start(&trace).await;
    let (leader, node) = (cluster.wait_leader(None).await, thread_rng().gen_range(0..cluster.len()));
    for key in 0..SCANNED_KEYS {
        put(&cluster, leader, &format!("data/{key}"), &[], FLOOD).await.expect("a healthy cluster answers");
    }
    cluster.converge().await;
    let row_time = Duration::from_micros(thread_rng().gen_range(500..1500));
    (0..cluster.len()).for_each(|node| nemesis::set_row_read_time(cluster.machine_id(node), row_time));
    let term = || cluster.server(leader).map(|server| server.member().status().term);
    let (first_term, unloaded) = (term(), lock_latency(&cluster, node, Instant::now() + FLOOD / 5).await);
    let scan_each = async || {
        let begun = Instant::now();
        try_join_all((0..cluster.len()).map(|node| scan(&cluster, node))).await.expect("a single scan is served");
        begun.elapsed()
    };
    // From the first scan, each member learns that these reads are long.
    scan_each().await;
    let (scan_time, end, served) = (scan_each().await, Instant::now() + FLOOD, std::cell::Cell::new(0));
    let late = std::cell::Cell::new(0);
    let scanner = async |number: usize| {
        sleep(Duration::from_millis(number as u64)).await;
        while Instant::now() < end {
            let sent = Instant::now();
            match scan(&cluster, number % cluster.len()).await {
                Ok(()) => served.set(served.get() + usize::from(Instant::now() < end + scan_time)),
                Err(status) => {
                    assert!(status.metadata().contains_key(RETRY_AFTER_MS), "{status}");
                    late.set(late.get() + usize::from(sent.elapsed() > SCAN_TIMEOUT * 9 / 10));
                    sleep(Duration::from_millis(thread_rng().gen_range(1000..3000))).await;
                }
            }
        }
    };
    let (_, loaded, (), ()) = futures::join!(
        join_all((0..600).map(scanner)),
        lock_latency(&cluster, node, end),
        keep_lease(&cluster, node, end),
        read_few_keys(&cluster, end)
    );
    // Whole scans of each member, with 5 % for the gaps between them.
    let (served, capacity) =
        (served.get(), (FLOOD + scan_time).div_duration_f64(scan_time * 21 / 20).floor() * cluster.len() as f64);
    trace.log(format!("{served} of {capacity:.1} scans of {scan_time:?}; locks {loaded:?}, {unloaded:?}"));
    // A queue of up to four reads is judged only when the running one ends.
    assert!(late.get() <= 4 * cluster.len(), "{} scans were rejected late", late.get());
    assert!(served as f64 >= 0.9 * capacity, "goodput fell: {served} of {capacity:.1}");
    assert!(loaded <= unloaded * 2, "locks waited behind scans: {loaded:?}, alone {unloaded:?}");
    assert_eq!(term(), first_term, "the leader changed");
    assert!(scan_each().await < scan_time * 2, "scans are slow after the flood");
}

/// Renews a short lease until `end`. Panics if that is slow.
async fn keep_lease(cluster: &SimCluster, node: NodeIndex, end: Instant) {
    let id = grant(cluster, node, 3).await;
    while Instant::now() < end {
        assert_eq!(renew(cluster, node, id).await, Some(3), "a renewal waited behind the load");
        sleep(Duration::from_millis(100)).await;
    }
}

/// Reads the last two keys of the scanned range until `end`. Panics if that is slow.
async fn read_few_keys(cluster: &SimCluster, end: Instant) {
    while Instant::now() < end {
        let sent = Instant::now();
        assert_eq!(range(cluster, "data/998", "data0").await.count, 2);
        assert!(sent.elapsed() < Duration::from_millis(200), "a short read waited behind scans");
        sleep(Duration::from_millis(100)).await;
    }
}

/// A transaction whose response has the key `large`, and is of this kind.
fn large_request(kind: ResponseKind) -> Request<TxnRequest> {
    let read = Op::RequestRange(RangeRequest { key: "large".into(), range_end: "m".into(), ..Default::default() });
    let write = Op::RequestPut(PutRequest { key: "written".into(), ..Default::default() });
    let ops = [read].into_iter().chain((kind == ResponseKind::Write).then_some(write));
    let success = ops.map(|op| RequestOp { request: Some(op) }).collect();
    let mut request = Request::new(TxnRequest { success, ..Default::default() });
    request.set_timeout(Duration::from_secs(1));
    if kind == ResponseKind::LongRead {
        request.metadata_mut().insert(PRIORITY, "p2".parse().expect("plain text"));
    }
    request
}

/// Clients request large responses of one kind and read none. The member holds only those that fit, serves the other
/// kinds meanwhile, and frees the memory although the clients stay.
pub async fn unread_responses(trace: Trace) {
    const KINDS: [ResponseKind; 3] = [ResponseKind::LongRead, ResponseKind::ShortRead, ResponseKind::Write];
    const CALLS: usize = 20;
    let cluster = start(&trace).await;
    let (node, fitting) = (thread_rng().gen_range(0..cluster.len()), thread_rng().gen_range(2..8));
    nemesis::set_response_bytes_max(cluster.machine_id(node), fitting * LARGE_BYTES);
    nemesis::set_row_read_time(cluster.machine_id(node), Duration::from_micros(1));
    let large = PutRequest { key: "large".into(), value: vec![7; LARGE_BYTES].into(), ..Default::default() };
    let stored = cluster.client().spawn(async move { SimCluster::kv(node).put(large).await });
    stored.await.expect("the client runs").expect("a healthy cluster answers");
    let send = |request| cluster.client().spawn(async move { SimCluster::kv(node).txn(request).await.map(drop) });
    let is_served = async |kind| send(large_request(kind)).await.expect("the client runs").is_ok();
    let writes = async || range(&cluster, "written", "").await.kvs.first().map_or(0, |kv| kv.version as usize);

    for kind in KINDS {
        let (writes_before, mut calls) = (writes().await, Vec::new());
        for _ in 0..CALLS {
            let mut request = large_request(kind);
            request.extensions_mut().insert(net::ClosedWindow);
            calls.push(send(request));
            sleep(Duration::from_millis(50)).await;
        }
        let end = Instant::now() + Duration::from_millis(1500);
        let ((), locks) = futures::join!(keep_lease(&cluster, node, end), lock_latency(&cluster, node, end));
        assert!(locks < Duration::from_millis(200), "locks waited for memory: {locks:?}");
        let (failed, held): (Vec<_>, Vec<_>) = calls.into_iter().partition(|call| call.is_finished());
        assert_eq!(held.len(), fitting, "responses held for {kind:?}");
        let errors = join_all(failed).await.into_iter().filter_map(|call| call.expect("the client runs").err());
        let rejected = errors.filter(|status| status.metadata().contains_key(RETRY_AFTER_MS)).count();
        match kind {
            ResponseKind::Write => assert_eq!(writes().await - writes_before, CALLS - rejected, "writes executed"),
            ResponseKind::ShortRead => assert_eq!(rejected, CALLS - fitting, "short reads rejected"),
            // They wait for memory until their deadline.
            ResponseKind::LongRead => {}
        }
        for other in KINDS {
            assert_eq!(is_served(other).await, other != kind, "{other:?} while the memory for {kind:?} is full");
        }
        sleep(Duration::from_secs(5)).await;
        assert!(is_served(kind).await, "stalled clients keep the memory for {kind:?}");
        held.iter().for_each(|call| call.abort());
    }
}

#[test]
fn overload_under_many_seeds() {
    under_many_seeds(overload);
}

#[test]
fn scan_flood_under_many_seeds() {
    under_many_seeds(scan_flood);
}

#[test]
fn unread_responses_under_many_seeds() {
    under_many_seeds(unread_responses);
}

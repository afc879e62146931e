//! Many clients read all keys at once, while others write and keep leases alive.
//!
//! HOLDFAST_SCAN_CLIENTS and HOLDFAST_SCAN_KEYS set the numbers; the published results use 600 and 1,000,000.
//! HOLDFAST_SCAN_TIMEOUT_S is the deadline of each scan.
//! HOLDFAST_SCAN_BUSY_THREADS adds threads that compete with the members for the cores.

#[cfg(target_os = "linux")]
mod hung_reads;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use bytes::Buf as _;
use futures::future::join_all;
use holdfast_admin::prelude::*;
use holdfast_client::proto::etcdserverpb::auth_client::AuthClient;
use holdfast_client::proto::etcdserverpb::kv_client::KvClient;
use holdfast_client::proto::etcdserverpb::range_request::{SortOrder, SortTarget};
use holdfast_client::proto::etcdserverpb::request_op::Request as Op;
use holdfast_client::proto::etcdserverpb::response_op::Response;
use holdfast_client::proto::etcdserverpb::{
    AuthenticateRequest, CompactionRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use holdfast_client::{Get, Put, Txn};
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT};
use prost::Message as _;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Request, Status};

const WRITERS: usize = 4;
const TTL_S: i64 = 4;
const PUT_P99_MAX: Duration = Duration::from_millis(1000);
const PUTS_IN_A_TXN: usize = 128;

fn number(variable: &str, default: usize) -> usize {
    match std::env::var(variable) {
        Ok(text) => text.parse().unwrap_or_else(|_| panic!("{variable} is {text:?}, not a number")),
        Err(_) => default,
    }
}

/// By default that of etcdctl. On a slow machine, a single scan of a million keys takes as long.
fn scan_timeout() -> Duration {
    Duration::from_secs(number("HOLDFAST_SCAN_TIMEOUT_S", 5) as u64)
}

/// Each client may time out twice.
fn scanning_time() -> Duration {
    2 * scan_timeout() + Duration::from_secs(2)
}

/// Sends a range request, and counts the bytes of the response without decoding them.
struct CountedRange;

impl Codec for CountedRange {
    type Encode = RangeRequest;
    type Decode = usize;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for CountedRange {
    type Item = RangeRequest;
    type Error = Status;

    fn encode(&mut self, request: RangeRequest, out: &mut EncodeBuf<'_>) -> Result<(), Status> {
        request.encode(out).map_err(|error| Status::internal(error.to_string()))
    }
}

impl Decoder for CountedRange {
    type Item = usize;
    type Error = Status;

    fn decode(&mut self, response: &mut DecodeBuf<'_>) -> Result<Option<usize>, Status> {
        let bytes = response.remaining();
        response.advance(bytes);
        Ok(Some(bytes))
    }
}

#[derive(Default)]
struct Scans {
    answered: AtomicUsize,
    rejected: AtomicUsize,
    timed_out: AtomicUsize,
}

impl Scans {
    /// Blocks for [`scanning_time`].
    fn run_clients(self: Arc<Self>, endpoints: Vec<String>, clients: usize) {
        let runtime = tokio::runtime::Runtime::new().expect("a runtime");
        for endpoint in endpoints.into_iter().cycle().take(clients) {
            runtime.spawn(Arc::clone(&self).run(endpoint));
        }
        std::thread::sleep(scanning_time());
    }

    /// Like `etcdctl get --prefix ""` in a loop.
    async fn run(self: Arc<Self>, endpoint: String) {
        loop {
            let counter = match tokio::time::timeout(scan_timeout(), scan(&endpoint)).await {
                Ok(Ok(_bytes)) => &self.answered,
                Ok(Err(status)) if status.code() == Code::ResourceExhausted => &self.rejected,
                Ok(Err(_)) | Err(_) => &self.timed_out,
            };
            counter.fetch_add(1, Ordering::Relaxed);
        }
    }
}

async fn scan(endpoint: &str) -> Result<usize, Status> {
    let channel = Endpoint::from_shared(endpoint.to_owned()).map_err(|error| Status::internal(error.to_string()))?;
    let channel = channel.connect().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let mut client = tonic::client::Grpc::new(channel).max_decoding_message_size(usize::MAX);
    client.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
    let everything = RangeRequest { key: vec![0].into(), range_end: vec![0].into(), ..RangeRequest::default() };
    let mut request = Request::new(everything);
    request.set_timeout(scan_timeout());
    let path = http::uri::PathAndQuery::from_static("/etcdserverpb.KV/Range");
    client.unary(request, path, CountedRange).await.map(tonic::Response::into_inner)
}

async fn fill(cluster: &ProcessCluster, keys: usize) {
    let client = cluster.client().with_timeout(WAIT_TIMEOUT);
    let write = |first: usize| {
        let names = first..keys.min(first + PUTS_IN_A_TXN);
        let puts = names.map(|key| Put::new(format!("key/{key:08}"), format!("value {key}")));
        let txn = puts.fold(client.txn(), Txn::then);
        async { txn.await.map(drop).expect("a transaction is written") }
    };
    let firsts: Vec<usize> = (0..keys).step_by(PUTS_IN_A_TXN).collect();
    for some in firsts.chunks(16) {
        join_all(some.iter().map(|first| write(*first))).await;
    }
}

/// Latencies of puts, one after the other, until `end`.
async fn write_until(cluster: &ProcessCluster, writer: usize, end: Instant) -> Vec<Duration> {
    let (client, mut latencies) = (cluster.client(), Vec::new());
    while Instant::now() < end {
        let begun = Instant::now();
        client.put(format!("writer/{writer}"), "x").await.unwrap_or_else(|error| panic!("put failed: {error}"));
        latencies.push(begun.elapsed());
    }
    latencies
}

#[tokio::test(flavor = "multi_thread")]
async fn scans_of_all_keys_cost_no_leadership_and_delay_no_writes() {
    let (clients, keys) = (number("HOLDFAST_SCAN_CLIENTS", 200), number("HOLDFAST_SCAN_KEYS", 40_000));
    let cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(3)).await;
    fill(&cluster, keys).await;
    let leader = cluster.wait_leader(None).await;
    let term = cluster.status(leader).await.expect("the leader answers").raft_term;
    let client = cluster.client();
    let lease = client.lease_grant(TTL_S).await.expect("a lease is granted").id;
    let keeper = client.lease_keep_alive(lease).await.expect("a lease is renewed");

    let scans = Arc::new(Scans::default());
    // On a runtime of their own, so that the puts wait only for the members.
    let (all, endpoints) = (Arc::clone(&scans), (0..cluster.len()).map(|index| cluster.endpoint(index)).collect());
    let scanners = tokio::task::spawn_blocking(move || all.run_clients(endpoints, clients));
    let end = Instant::now() + scanning_time();
    for _ in 0..number("HOLDFAST_SCAN_BUSY_THREADS", 0) {
        std::thread::spawn(move || while Instant::now() < end {});
    }
    let mut latencies = join_all((0..WRITERS).map(|writer| write_until(&cluster, writer, end))).await.concat();
    scanners.await.expect("no panic");

    latencies.sort();
    let (p50, p99) = (latencies[latencies.len() / 2], latencies[latencies.len() * 99 / 100]);
    let [answered, rejected, timed_out] =
        [&scans.answered, &scans.rejected, &scans.timed_out].map(|count| count.load(Ordering::Relaxed));
    println!(
        "{clients} clients read {keys} keys: {answered} answers, {rejected} rejected, {timed_out} timed out; {} puts, \
         p50 {p50:?}, p99 {p99:?}, longest {:?}",
        latencies.len(),
        latencies[latencies.len() - 1]
    );
    for index in 0..cluster.len() {
        println!("{}: {} MiB of memory", cluster.name(index), cluster.resident_bytes(index) / (1024 * 1024));
    }
    let now = cluster.status(cluster.wait_leader(None).await).await.expect("the leader answers").raft_term;
    assert_eq!(now, term, "the leader changed");
    assert!(keeper.remaining() > Duration::ZERO, "the lease was lost");
    assert!(p99 < PUT_P99_MAX, "puts took {p99:?}");
    assert!(answered > 0, "no scan was answered, so nothing was tested");
    let threads = cluster.nice_values(leader);
    assert!(threads.iter().any(|(name, _)| name == "reads-long"), "{threads:?}");
    assert!(threads.iter().all(|(_, nice)| *nice == threads[0].1), "a lock's owner could starve: {threads:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn ranges_of_a_write_do_not_hold_up_later_writes() {
    let keys = number("HOLDFAST_SCAN_KEYS", 15_000);
    let cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(3)).await;
    fill(&cluster, keys).await;
    let client = cluster.client_of(cluster.wait_leader(None).await, Duration::from_secs(60));
    let count = || Get::new("key/").prefix().count_only();
    let txn = client.txn().then(count()).then(Put::new("key/first", ""));
    let txn = tokio::spawn(std::iter::repeat_with(count).take(100).fold(txn, Txn::then).into_future());

    while client.get("key/first").await.expect("a get").count == 0 && !txn.is_finished() {}
    client.put("key/later", "").await.expect("a put");
    assert!(!txn.is_finished(), "the put waited for the ranges");

    let responses = txn.await.expect("no panic").expect("a transaction").responses;
    let counts = responses.into_iter().filter_map(|op| match op.response {
        Some(Response::ResponseRange(range)) => Some(range.count as usize),
        _ => None,
    });
    assert_eq!(counts.collect::<Vec<_>>(), [vec![keys], vec![keys + 1; 100]].concat());
}

fn raw_client(cluster: &ProcessCluster) -> KvClient<Channel> {
    KvClient::new(Endpoint::from_shared(cluster.endpoint(0)).expect("a URL").connect_lazy())
}

/// Visits all keys of its range, which a count does not.
fn oldest_key_from(from: String) -> RangeRequest {
    let range = RangeRequest { key: from.into(), range_end: "key0".into(), limit: 1, ..RangeRequest::default() };
    RangeRequest { sort_target: SortTarget::Mod.into(), sort_order: SortOrder::Ascend.into(), ..range }
}

fn ranges_and_put(range: RangeRequest, times: usize, key: String) -> TxnRequest {
    let put = Op::RequestPut(PutRequest { key: key.into(), ..PutRequest::default() });
    let ops = std::iter::repeat_n(Op::RequestRange(range), times).chain([put]);
    TxnRequest { success: ops.map(|op| RequestOp { request: Some(op) }).collect(), ..TxnRequest::default() }
}

/// A client would repeat a write that looks rejected.
#[tokio::test(flavor = "multi_thread")]
async fn write_whose_ranges_fail_has_an_unknown_outcome() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(1)).await;
    for key in ["a", "b", "c"] {
        cluster.client().put(key, vec![0; 1 << 20]).await.expect("a put");
    }
    let range = RangeRequest { key: "a".into(), range_end: "d".into(), ..RangeRequest::default() };
    let txn = ranges_and_put(range, 100, "written".into());
    let status = raw_client(&cluster).txn(txn).await.expect_err("300 MiB are too much");
    assert_eq!(
        (status.code(), status.message()),
        (Code::Unavailable, "etcdserver: request timed out, possibly due to connection lost")
    );
    assert_eq!(cluster.client().get("written").await.expect("a get").kvs[0].version, 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn compaction_does_not_fail_the_ranges_of_earlier_writes() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(1)).await;
    fill(&cluster, 11_000).await;
    let client = cluster.client_of(0, Duration::from_secs(60));
    let write = async |_writer| {
        let txn = client.txn().then(Put::new("key/00000000", ""));
        let counts = std::iter::repeat_with(|| Get::new("key/").prefix().count_only()).take(10);
        let last = counts.fold(txn, Txn::then).await.expect("a transaction").responses.pop().and_then(|op| op.response);
        assert!(matches!(last, Some(Response::ResponseRange(range)) if range.count == 11_000));
    };
    let compact = async {
        loop {
            let revision = client.put("other", "").await.expect("a put").header.unwrap_or_default().revision;
            let request = CompactionRequest { revision, physical: true };
            raw_client(&cluster).compact(request).await.expect("a compaction");
        }
    };
    tokio::select! {
        _ = join_all((0..8).map(write)) => {}
        () = compact => {}
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn flood_of_writes_with_large_ranges_is_rejected_before_the_log() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(1)).await;
    fill(&cluster, 11_000).await;
    let (client, kv) = (cluster.client().with_timeout(WAIT_TIMEOUT), raw_client(&cluster));
    let write = async |key: String, from: usize, ranges: usize| {
        let search = oldest_key_from(format!("key/{from:08}"));
        kv.clone().txn(ranges_and_put(search, ranges, key)).await.map(drop).map_err(|status| status.code())
    };
    // A member hands out turns only after it has seen large ranges.
    assert_eq!(write("earlier".into(), 0, 1).await, Ok(()));
    let flood = async {
        while client.get("first").await.expect("a get").count == 0 {}
        join_all((0..300).map(|number| write(format!("flood/{number}"), number, 1))).await
    };
    let (first, large) = tokio::join!(write("first".into(), 0, 100), flood);
    assert_eq!(first, Ok(()));
    let errors: Vec<_> = large.iter().filter_map(|result| result.err()).collect();
    assert!(!errors.is_empty() && errors.iter().all(|code| *code == Code::ResourceExhausted), "{errors:?}");
    let executed = client.get("flood/").prefix().count_only().await.expect("a count").count;
    assert_eq!(executed as usize, large.len() - errors.len());
}

/// Without permission, `too many requests` would reveal that the range is large. Few writes hold the turns here,
/// because a flood also overloads the pool that tries the ranges, and that rejects small ones too.
#[tokio::test(flavor = "multi_thread")]
async fn write_with_a_small_range_or_without_permission_takes_no_turn() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::from_env(1).flag("--bcrypt-cost", 4)).await;
    fill(&cluster, 11_000).await;
    let client = cluster.client();
    for user in ["root", "guest"] {
        client.user_add(user, Some("password")).await.expect("a user");
    }
    client.user_grant_role("root", "root").await.expect("a role of a user");
    client.auth_enable().await.expect("authentication");
    let channel = Endpoint::from_shared(cluster.endpoint(0)).expect("a URL").connect_lazy();
    let write = async |user: &str, from: &'static str, ranges: usize, timeout_s: u64| {
        let login = AuthenticateRequest { name: user.to_owned(), password: "password".to_owned() };
        let token = AuthClient::new(channel.clone()).authenticate(login).await.expect("a login").into_inner().token;
        let mut request = Request::new(ranges_and_put(oldest_key_from(from.into()), ranges, "written".into()));
        request.metadata_mut().insert("token", token.parse().expect("a header"));
        request.set_timeout(Duration::from_secs(timeout_s));
        KvClient::new(channel.clone()).txn(request).await.map_or_else(|status| status.code(), |_| Code::Ok)
    };
    assert_eq!(write("root", "key/", 1, 60).await, Code::Ok);
    let hold_turns = async |_| loop {
        write("root", "key/", 127, 60).await;
    };
    let without_turn = async {
        while write("root", "key/", 1, 4).await != Code::ResourceExhausted {}
        (write("guest", "key/", 1, 4).await, write("root", "key/00010990", 1, 4).await)
    };
    tokio::select! {
        _ = join_all((0..32).map(hold_turns)) => {}
        codes = without_turn => assert_eq!(codes, (Code::PermissionDenied, Code::Ok)),
    }
}

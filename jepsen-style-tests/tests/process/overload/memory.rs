//! All floods at once, against a member with 1 GiB of memory.
//!
//! HOLDFAST_TEST_CGROUP names the directory of a cgroup, of version 1 or 2, in which the test may create one with a
//! memory limit. Without it, the member gets its limit from a flag, and only its peak of resident memory is checked.

use std::collections::BTreeMap;
use std::io::Write as _;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::join_all;
use holdfast_admin::prelude::*;
use holdfast_client::proto::etcdserverpb::request_op::Request as Op;
use holdfast_client::proto::etcdserverpb::watch_request::RequestUnion::CreateRequest;
use holdfast_client::proto::etcdserverpb::{
    PutRequest, RangeRequest, RequestOp, TxnRequest, WatchCreateRequest, WatchRequest,
};
use holdfast_client::{Client, Put, Txn};
use holdfast_jepsen::testbed::process::{
    Cgroup, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, server_behind, skip, until,
};
use prost::Message;
use tokio::task::JoinSet;

use super::metric;

const MIB: usize = 1024 * 1024;
const LIMIT_BYTES: usize = 1024 * MIB;
const FLOOD_TIME: Duration = Duration::from_secs(60);
/// Then a client gives up its calls, and starts again on a new connection.
const ROUND_TIME: Duration = Duration::from_secs(15);
const KEYS: usize = 20_000;

fn limited_cgroup() -> Result<Cgroup, String> {
    let cgroup = Cgroup::create()?;
    cgroup.set("memory.max", LIMIT_BYTES).or_else(|_| cgroup.set("memory.limit_in_bytes", LIMIT_BYTES))?;
    let _may_have_no_swap = cgroup.set("memory.swap.max", 0).or_else(|_| cgroup.set("memory.swappiness", 0));
    Ok(cgroup)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Behaviour {
    Reads,
    NeverReads,
    /// It reads responses, but does not end its request.
    NeverEnds,
}

#[derive(Clone)]
struct Flood {
    path: &'static str,
    body: Bytes,
    behaviour: Behaviour,
    connections: usize,
    /// On each connection.
    calls: usize,
}

impl Flood {
    async fn run(self, endpoint: String) {
        loop {
            let round = tokio::time::timeout(ROUND_TIME, self.run_connection(&endpoint));
            let _ended = tokio::join!(round, tokio::time::sleep(Duration::from_secs(2)));
        }
    }

    /// Until the member closes the connection, or a client that reads has all responses.
    async fn run_connection(&self, endpoint: &str) -> Option<()> {
        let stream = tokio::net::TcpStream::connect(endpoint.trim_start_matches("http://")).await.ok()?;
        let window = if self.behaviour == Behaviour::NeverReads { 1 } else { MIB as u32 };
        let (client, connection) =
            h2::client::Builder::new().initial_window_size(window).handshake(stream).await.ok()?;
        tokio::select! {
            _ = connection => None,
            _ = join_all((0..self.calls).map(|_| self.call(client.clone(), endpoint))) => Some(()),
        }
    }

    async fn call(&self, client: h2::client::SendRequest<Bytes>, endpoint: &str) -> Option<()> {
        let content_type = if self.path.starts_with("v3/") { "application/json" } else { "application/grpc" };
        let mut head = http::Request::post(format!("{endpoint}/{}", self.path)).header("content-type", content_type);
        if self.body[0] == 1 {
            head = head.header("grpc-encoding", "gzip");
        }
        let (response, mut request) = client.ready().await.ok()?.send_request(head.body(()).ok()?, false).ok()?;
        request.send_data(self.body.clone(), self.behaviour != Behaviour::NeverEnds).ok()?;
        let mut response = response.await.ok()?.into_body();
        if self.behaviour == Behaviour::NeverReads {
            std::future::pending::<()>().await;
        }
        loop {
            let bytes = response.data().await?.ok()?.len();
            response.flow_control().release_capacity(bytes).ok()?;
        }
    }
}

fn frame(is_compressed: bool, message: &[u8]) -> Vec<u8> {
    [&[u8::from(is_compressed)][..], &(message.len() as u32).to_be_bytes(), message].concat()
}

fn grpc(message: &impl Message) -> Vec<u8> {
    frame(false, &message.encode_to_vec())
}

fn floods() -> Vec<Flood> {
    use Behaviour::{NeverEnds, NeverReads, Reads};
    const RANGE: &str = "etcdserverpb.KV/Range";
    const PUT: &str = "etcdserverpb.KV/Put";
    const WATCH: &str = "etcdserverpb.Watch/Watch";

    let get = |key: &'static str| grpc(&RangeRequest { key: key.into(), ..RangeRequest::default() });
    let scan = RangeRequest { key: "key/".into(), range_end: "key0".into(), ..RangeRequest::default() };
    let short_range = RangeRequest { key: "medium".into(), range_end: "n".into(), ..RangeRequest::default() };
    let put =
        |key: &'static str, bytes| PutRequest { key: key.into(), value: vec![7; bytes].into(), ..Default::default() };
    let ops = [Op::RequestRange(scan.clone()), Op::RequestPut(put("written", 1))];
    let txn = TxnRequest { success: ops.map(|op| RequestOp { request: Some(op) }).into(), ..TxnRequest::default() };
    let watch = |key: &[u8]| {
        let create = WatchCreateRequest { key: key.to_vec().into(), start_revision: 1, ..Default::default() };
        grpc(&WatchRequest { request_union: Some(CreateRequest(create)) })
    };
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::best());
    gzip.write_all(&put("compressed", MIB).encode_to_vec()).unwrap();
    let json = [&br#"{"key":"YQ==","value":""#[..], &vec![b'A'; 4_000_000]].concat();
    let rows = [
        (RANGE, get("large"), NeverReads, 4, 128),
        (RANGE, get("medium"), NeverReads, 20, 250),
        (RANGE, grpc(&short_range), NeverReads, 10, 250),
        ("v3/kv/range", br#"{"key":"bWVkaXVt"}"#.to_vec(), NeverReads, 10, 250),
        (RANGE, grpc(&scan), NeverReads, 4, 50),
        (RANGE, grpc(&scan), Reads, 100, 1),
        (PUT, grpc(&PutRequest { prev_kv: true, ignore_value: true, ..put("large", 0) }), NeverReads, 4, 75),
        (PUT, grpc(&put("watched", MIB)), Reads, 30, 1),
        ("etcdserverpb.KV/Txn", grpc(&txn), NeverReads, 2, 50),
        (PUT, grpc(&put("partial", 1_400_000))[..1_400_000].to_vec(), NeverEnds, 100, 2),
        ("v3/kv/put", json, NeverEnds, 50, 1),
        (PUT, frame(true, &gzip.finish().unwrap()), NeverEnds, 2, 100),
        (WATCH, watch(b"watched"), NeverReads, 20, 20),
        ("v3/watch", br#"{"create_request":{"key":"d2F0Y2hlZA=="}}"#.to_vec(), Reads, 100, 10),
        (WATCH, watch(b"idle"), NeverEnds, 5, 1000),
        (WATCH, watch(b"idle").repeat(1000), NeverEnds, 5, 20),
        (WATCH, watch(&vec![b'k'; MIB]), NeverEnds, 10, 20),
    ];
    let to_flood = |(path, body, behaviour, connections, calls)| Flood {
        path,
        body: Bytes::from(body),
        behaviour,
        connections,
        calls,
    };
    rows.map(to_flood).into()
}

/// Also fills the caches.
async fn fill(client: &Client) {
    let cached = || (0..1500).map(|key| format!("cached/{key}"));
    for key in cached() {
        client.put(key, vec![7; 100_000]).await.expect("a write");
    }
    for key in cached() {
        client.get(key).await.expect("a read");
    }
    client.put("large", vec![7; MIB]).await.expect("a write");
    client.put("medium", vec![7; 200_000]).await.expect("a write");
    for first in (0..KEYS).step_by(100) {
        let puts = (first..first + 100).map(|key| Put::new(format!("key/{key:08}"), vec![7; 200]));
        puts.fold(client.txn(), Txn::then).await.expect("a write");
    }
}

/// The highest use of each share that `status` shows during the floods, in percent.
async fn peaks_of_shares(client: &Client) -> BTreeMap<String, u64> {
    let (end, mut peaks) = (Instant::now() + FLOOD_TIME, BTreeMap::new());
    while Instant::now() < end {
        let members = client.topology().await.into_iter().flat_map(|topology| topology.members);
        for share in members.filter_map(|member| member.memory).flat_map(|memory| memory.shares) {
            let peak = peaks.entry(share.name).or_default();
            *peak = (100 * share.used_bytes / share.max_bytes).max(*peak);
        }
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
    peaks
}

#[tokio::test(flavor = "multi_thread")]
async fn member_with_one_gibibyte_survives_all_floods_at_once() {
    let (cgroup, folder) = (limited_cgroup(), tempfile::tempdir().expect("a temporary folder"));
    let spec = ProcessClusterSpec::holdfast(1).flag("--quota-backend-bytes", "16GiB");
    let spec = match &cgroup {
        Ok(cgroup) => {
            let path = cgroup.path();
            spec.program(server_behind(folder.path(), &format!("echo $$ > '{}/cgroup.procs' && exec", path.display())))
        }
        Err(reason) => {
            skip(format!("no cgroup, so only the resident memory is checked: {reason}"));
            spec.flag("--max-memory-bytes", LIMIT_BYTES)
        }
    };
    let mut cluster = ProcessCluster::start(&spec).await;
    let client = cluster.client().with_timeout(WAIT_TIMEOUT);
    fill(&client).await;

    let mut clients = JoinSet::new();
    for flood in floods().into_iter().flat_map(|flood| vec![flood.clone(); flood.connections]) {
        clients.spawn(flood.run(cluster.endpoint(0)));
    }
    let peaks = peaks_of_shares(&client).await;
    clients.shutdown().await;

    assert!(cluster.is_running(0), "the member was killed");
    let peak_bytes = cluster.peak_resident_bytes(0) as usize;
    println!("peak of {} MiB; of the shares, in percent: {peaks:?}", peak_bytes / MIB);
    assert!(peak_bytes < LIMIT_BYTES, "the member needed {} MiB", peak_bytes / MIB);
    assert_eq!(metric(&cluster, 0, "holdfast_memory_limit_bytes") as usize, LIMIT_BYTES);
    for share in ["block_cache", "partial_requests", "calls", "short_reads", "unsent"] {
        assert!(peaks.get(share).is_some_and(|percent| *percent > 50), "no flood has filled {share}: {peaks:?}");
    }
    until(WAIT_TIMEOUT, "the largest request, and large responses", || async {
        client.put("large", vec![1; 1_500_000]).prev_kv().await.map_err(|error| error.to_string())?;
        client.get("large").await.map_err(|error| error.to_string())?;
        client.get("key/").prefix().await.map(drop).map_err(|error| error.to_string())
    })
    .await;
}

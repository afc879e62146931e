//! What one client can do to a member, and what the operator sees meanwhile.

use std::time::{Duration, Instant};

use futures::future::join_all;
use holdfast_admin::prelude::*;
use holdfast_client::proto::etcdserverpb::compare::TargetUnion;
use holdfast_client::proto::etcdserverpb::kv_client::KvClient;
use holdfast_client::proto::etcdserverpb::request_op::Request as Op;
use holdfast_client::proto::etcdserverpb::{Compare, PutRequest, RangeRequest, RangeResponse, RequestOp, TxnRequest};
use holdfast_client::proto::v1::inject_fault_request::Fault;
use holdfast_client::{Client, Put, Txn};
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, until};
use tonic::transport::Endpoint;
use tonic::{Code, Request, Status};

use super::{channel, metric};

const VALUE_BYTES: usize = 1024 * 1024;
/// The budget for such responses, and twice as many reads.
const HELD_MAX: usize = 256;
const READS: usize = 2 * HELD_MAX;

/// Sends reads of one large value, and never reads their responses.
#[tokio::test(flavor = "multi_thread")]
async fn stalled_client_holds_bounded_memory_and_is_named() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1).flag("--max-memory-bytes", "8GiB")).await;
    let client = cluster.client().with_timeout(WAIT_TIMEOUT);
    client.put("large/a", vec![0; VALUE_BYTES]).await.expect("a write");
    let endpoint = Endpoint::from_shared(cluster.endpoint(0)).expect("an endpoint");
    let mut stalled = tonic::client::Grpc::new(endpoint.initial_stream_window_size(1).connect_lazy());
    stalled.ready().await.expect("a channel");
    let open = async |_| -> Result<tonic::Streaming<RangeResponse>, Status> {
        let (mut grpc, range) = (stalled.clone(), RangeRequest { key: "large/a".into(), ..RangeRequest::default() });
        grpc.ready().await.expect("a channel");
        let path = http::uri::PathAndQuery::from_static("/etcdserverpb.KV/Range");
        Ok(grpc.server_streaming(Request::new(range), path, tonic_prost::ProstCodec::default()).await?.into_inner())
    };
    let calls = join_all((0..READS).map(open)).await;
    // At once, because the warning ends soon after the last rejection.
    let warnings = client.topology().await.expect("a topology").warnings;
    let rejected = calls.iter().filter(|call| call.as_ref().is_err_and(|it| it.code() == Code::ResourceExhausted));
    // A slow machine may drop the first responses before the last read.
    let rejected = rejected.count();
    assert!(rejected >= HELD_MAX / 2, "the member holds any number of responses");
    let series = r#"holdfast_requests_rejected_total{priority="p1",reason="overload"}"#;
    assert_eq!(metric(&cluster, 0, series), rejected as f64);

    assert!(warnings.iter().any(|text| text.starts_with("overloaded: requests are rejected by")), "{warnings:?}");
    let events = client.events(0..u64::MAX).await.expect("events").events;
    assert!(events.iter().any(|it| it.kind == "overload" && format!("{it:?}").contains("large/")), "{events:?}");

    let replaced = client.put("large/a", vec![1; VALUE_BYTES]).prev_kv().await.expect("writes have their own budget");
    assert_eq!(replaced.prev_kv.map(|kv| kv.value.len()), Some(VALUE_BYTES));

    // Sooner than the 30 s after which a response is dropped in any case.
    let kv = KvClient::new(channel(&cluster));
    until(Duration::from_secs(20), "memory for other clients", || async {
        let read = kv.clone().range(RangeRequest { key: "large/a".into(), ..RangeRequest::default() }).await;
        read.map(drop).map_err(|status| status.to_string())
    })
    .await;
}

/// Repeats a write whose timeout is far shorter than its apply.
#[tokio::test(flavor = "multi_thread")]
async fn short_timeouts_do_not_fill_the_log() {
    const COST: Duration = Duration::from_millis(300);
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1).flag("--allow-gameday", true)).await;
    let client = cluster.client().with_timeout(WAIT_TIMEOUT);
    let txn = scanning_write(&client).await;
    let (mut kv, begun) = (KvClient::new(channel(&cluster)), Instant::now());
    for _ in 0..60 {
        client.inject_fault(&cluster.endpoint(0), Fault::Scan, COST).await.expect("a fault");
        let mut request = Request::new(txn.clone());
        request.set_timeout(COST / 10);
        let _timed_out = kv.txn(request).await;
    }
    let applied_meanwhile = begun.elapsed().div_duration_f64(COST) as i64;
    let executed = client.get("count").await.expect("a read").kvs[0].version;
    assert!(executed <= applied_meanwhile + 8, "{executed} writes have entered the log");
}

/// Each write waits for most of a second, for much longer than a burst may.
#[tokio::test(flavor = "multi_thread")]
async fn writes_with_a_far_deadline_wait_on_a_busy_member() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1).flag("--allow-gameday", true)).await;
    let client = cluster.client().with_timeout(WAIT_TIMEOUT);
    let (txn, kv) = (scanning_write(&client).await, KvClient::new(channel(&cluster)));
    let end = Instant::now() + Duration::from_millis(2500);
    client.inject_fault(&cluster.endpoint(0), Fault::Scan, Duration::from_millis(20)).await.expect("a fault");
    let write = async |_| {
        while Instant::now() < end {
            let mut request = Request::new(txn.clone());
            request.set_timeout(Duration::from_secs(30));
            kv.clone().txn(request).await.expect("there is time to wait");
        }
    };
    join_all((0..35).map(write)).await;
}

/// Each write takes half as long again on one follower, whose locks wait for its whole backlog.
#[tokio::test(flavor = "multi_thread")]
async fn leader_waits_for_a_slower_follower() {
    const COST: Duration = Duration::from_millis(100);
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3).flag("--allow-gameday", true)).await;
    cluster.move_leader(0).await;
    let client = cluster.client().with_timeout(WAIT_TIMEOUT);
    let (txn, mut kv, mut lags) = (scanning_write(&client).await, KvClient::new(channel(&cluster)), Vec::new());
    for _ in 0..40 {
        for (node, cost) in [(0, COST), (1, COST * 3 / 2)] {
            client.inject_fault(&cluster.endpoint(node), Fault::Scan, cost).await.expect("a fault");
        }
        kv.txn(txn.clone()).await.expect("a write");
        let status = client.status(&cluster.endpoint(1)).await.expect("a status");
        lags.push(status.raft_index.saturating_sub(status.raft_applied_index));
    }
    assert!(lags[30..].iter().any(|lag| *lag <= 4), "the follower stays behind: {lags:?}");
}

/// Creates 100 keys, and returns a write that compares them.
async fn scanning_write(client: &Client) -> TxnRequest {
    (0..100).map(|key| Put::new(format!("data/{key}"), "")).fold(client.txn(), Txn::then).await.expect("a write");
    let compare = Compare {
        key: "data/".into(),
        range_end: "data0".into(),
        target_union: Some(TargetUnion::Version(1)),
        ..Compare::default()
    };
    let put = Op::RequestPut(PutRequest { key: "count".into(), ..PutRequest::default() });
    TxnRequest { compare: vec![compare], success: vec![RequestOp { request: Some(put) }], failure: vec![] }
}

//! Unusual requests of other client libraries, and bursts after a pause, over a single connection.

use std::time::Duration;

use bytes::Bytes;
use futures::future::join_all;
use futures::{StreamExt, stream};
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT};
use holdfast_proto::etcdserverpb::auth_client::AuthClient;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{
    AuthenticateRequest, LeaseKeepAliveRequest, PutRequest, RangeRequest, WatchCreateRequest, WatchRequest,
    WatchResponse,
};
use http_body_util::Full;
use tonic::codec::CompressionEncoding;
use tonic::transport::Channel;
use tonic::{Code, Request, Streaming};
use tower::{Service, ServiceExt};

use super::auth::{ANNS_PASSWORD, channel, set_up};

fn put_of(key: &str, value: impl Into<Bytes>) -> PutRequest {
    PutRequest { key: key.to_owned().into(), value: value.into(), ..PutRequest::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn unusual_requests_are_served_or_rejected() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    requests_that_cannot_be_read_do_not_fill_the_log(&cluster).await;
    gzip_long_metadata_and_large_messages_are_treated_as_by_etcd(&cluster).await;
    oversized_request_is_rejected_and_connection_stays_usable(&cluster).await;
}

async fn oversized_request_is_rejected_and_connection_stays_usable(cluster: &ProcessCluster) {
    let client = cluster.client();
    let large = client.put("large", vec![b'x'; 1600 * 1024]).await;
    let rejected = large.expect_err("a request over the limit").to_string();
    assert!(rejected.contains("etcdserver: request is too large"), "{rejected}");
    client.put("small", "x").await.expect("the next one is served");
    assert_eq!(client.get("large").await.expect("a read").count, 0, "a rejected write leaves nothing");
}

/// Gzip, metadata of 60 KB, and a message above the server's limit.
async fn gzip_long_metadata_and_large_messages_are_treated_as_by_etcd(cluster: &ProcessCluster) {
    let plain = KvClient::new(channel(cluster, 0).await);
    let gzip = plain.clone().send_compressed(CompressionEncoding::Gzip).accept_compressed(CompressionEncoding::Gzip);
    gzip.clone().put(put_of("a", vec![b'x'; 100_000])).await.expect("etcd takes it too");

    let get = RangeRequest { key: "a".into(), ..RangeRequest::default() };
    let mut encodings = Vec::new();
    // The second client accepts gzip, but does not send it.
    for mut client in [gzip.clone(), plain.clone().accept_compressed(CompressionEncoding::Gzip)] {
        let answer = client.range(get.clone()).await.expect("served");
        encodings.push(answer.metadata().get("grpc-encoding").map(|value| value.to_str().expect("text").to_owned()));
        assert_eq!(answer.into_inner().kvs[0].value.len(), 100_000);
    }
    assert_eq!(encodings, [Some("gzip".to_owned()), None], "answers are compressed as their requests were");

    let mut with_metadata = Request::new(get);
    with_metadata.metadata_mut().insert("long", "a".repeat(60_000).parse().expect("ASCII"));
    plain.clone().range(with_metadata).await.expect("etcd takes it too");

    // 3 MB of zeros compress to 3 KB.
    for mut client in [plain, gzip] {
        let rejected = client.put(put_of("b", vec![0; 3_000_000])).await.expect_err("more than --max-request-bytes");
        assert_eq!(rejected.code(), Code::ResourceExhausted, "{rejected}");
        assert!(rejected.message().starts_with("grpc: received message "), "{rejected}");
    }
}

/// Violations of the gRPC protocol must not add lines to the log.
async fn requests_that_cannot_be_read_do_not_fill_the_log(cluster: &ProcessCluster) {
    const REQUESTS: usize = 20;
    let mut channel = channel(cluster, 0).await;
    let before = cluster.log_text(0).lines().count();
    // An unknown compression flag, gzip without its header, a truncated message, and invalid protobuf.
    let bodies: [&[u8]; 4] = [b"\x07\0\0\0\0", b"\x01\0\0\0\x01a", b"\0\0\0\0\x09\x01", b"\0\0\0\0\x02\xff\xff"];
    for method in ["KV/Put", "Watch/Watch", "Lease/LeaseKeepAlive"] {
        for body in bodies.into_iter().cycle().take(REQUESTS) {
            let request = http::Request::post(format!("{}/etcdserverpb.{method}", cluster.endpoint(0)))
                .header("content-type", "application/grpc")
                .header("te", "trailers")
                .body(tonic::body::Body::new(Full::new(Bytes::from_static(body))))
                .expect("a request");
            let answer = channel.ready().await.expect("connected").call(request).await.expect("the connection is open");
            http_body_util::BodyExt::collect(answer.into_body()).await.expect("an answer to its end");
        }
    }
    let logged = cluster.log_text(0);
    let new: Vec<&str> =
        logged.lines().skip(before).filter(|line| line.contains("rror") || line.contains("fail")).collect();
    assert!(new.is_empty(), "any client can fill the log with: {new:#?}");
}

/// It must survive on this connection.
async fn watch(channel: &Channel) -> Streaming<WatchResponse> {
    let create = WatchCreateRequest { key: "watched".into(), ..WatchCreateRequest::default() };
    let request = WatchRequest { request_union: Some(RequestUnion::CreateRequest(create)) };
    let requests = stream::once(async { request }).chain(stream::pending());
    let mut answers = WatchClient::new(channel.clone()).watch(requests).await.expect("a watch").into_inner();
    assert!(answers.message().await.expect("an answer").expect("the first one").created);
    answers
}

async fn goes_on(cluster: &ProcessCluster, mut watch: Streaming<WatchResponse>) {
    cluster.client().put("watched", "1").await.expect("a write");
    let next = tokio::time::timeout(WAIT_TIMEOUT, watch.message()).await.expect("an event in time");
    assert_eq!(next.expect("the connection is open").expect("an event").events.len(), 1);
}

/// After the pause, the server receives all requests and cancellations at once.
#[tokio::test(flavor = "multi_thread")]
async fn watch_survives_calls_canceled_during_a_pause() {
    const CALLS: usize = 5_000;
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let channel = channel(&cluster, 0).await;
    let watch = watch(&channel).await;
    cluster.pause(0);
    let calls = (0..CALLS).map(|_| {
        let mut client = KvClient::new(channel.clone());
        async move {
            let get = RangeRequest { key: "a".into(), ..RangeRequest::default() };
            tokio::time::timeout(Duration::from_secs(1), client.range(get)).await.is_err()
        }
    });
    let given_up = join_all(calls).await.into_iter().filter(|is_given_up| *is_given_up).count();
    cluster.resume(0);
    assert_eq!(given_up, CALLS);
    goes_on(&cluster, watch).await;
}

/// They accumulate at a member that waits for a new leader.
#[tokio::test(flavor = "multi_thread")]
async fn watch_survives_keep_alives_waiting_for_a_leader() {
    const RENEWALS: usize = 50_000;
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let leader = cluster.wait_leader(None).await;
    let channel = channel(&cluster, (leader + 1) % cluster.len()).await;
    let watch = watch(&channel).await;
    cluster.pause(leader);
    let renewals = stream::iter((0..RENEWALS).map(|_| LeaseKeepAliveRequest { id: 1 })).chain(stream::pending());
    let mut answers = LeaseClient::new(channel).lease_keep_alive(renewals).await.expect("a stream").into_inner();
    // A response, or an error for lack of a leader.
    let _either = tokio::time::timeout(WAIT_TIMEOUT, answers.message()).await.expect("something in time");
    cluster.resume(leader);
    // A write to the old leader could have an unknown outcome.
    cluster.wait_formed().await;
    goes_on(&cluster, watch).await;
}

/// More than the server can hash within the usual request timeout.
#[tokio::test(flavor = "multi_thread")]
async fn many_logins_at_once_are_all_served() {
    const LOGINS: usize = 400;
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1).flag("--bcrypt-cost", "7")).await;
    set_up(&cluster).await;
    // Without a deadline, so that the server's default applies.
    let request = AuthenticateRequest { name: "ann".to_owned(), password: ANNS_PASSWORD.to_owned() };
    let login = async |_| AuthClient::new(channel(&cluster, 0).await).authenticate(request.clone()).await;
    let logins = join_all((0..LOGINS).map(login)).await;
    let rejected: Vec<_> = logins.into_iter().filter_map(Result::err).collect();
    assert!(rejected.is_empty(), "{} of {LOGINS}: {}", rejected.len(), rejected[0]);
}

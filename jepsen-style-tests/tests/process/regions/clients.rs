//! Clients leave a cluster that is no longer the primary.

use std::io::{Read as _, Write as _};
use std::time::{Duration, Instant};

use futures::StreamExt as _;
use holdfast_client::proto::metadata::PRIMARY;
use holdfast_jepsen::testbed::process::{WAIT_TIMEOUT, until};
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::lease_client::LeaseClient;
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{
    LeaseKeepAliveRequest, PutRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use holdfast_proto::v3electionpb::LeaderRequest;
use holdfast_proto::v3electionpb::election_client::ElectionClient;
use holdfast_proto::v3lockpb::LockRequest;
use holdfast_proto::v3lockpb::lock_client::LockClient;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tonic::transport::{Channel, Endpoint};
use tonic::{Code, Status, Streaming};

use super::fixture::{Region, pair};
use crate::archive::fixture::expect;

fn address_of(region: &Region) -> String {
    region.cluster.endpoint(0).trim_start_matches("http://").to_owned()
}

/// A channel through a load balancer that keeps old connections, and the number of its connections so far.
async fn balanced(target: watch::Receiver<String>) -> (Channel, watch::Receiver<u32>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = Endpoint::from_shared(format!("http://{}", listener.local_addr().unwrap())).unwrap();
    let (count, counted) = watch::channel(0);
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            count.send_modify(|count| *count += 1);
            let address = target.borrow().clone();
            let mut server = TcpStream::connect(address).await.unwrap();
            tokio::spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut server).await });
        }
    });
    (endpoint.connect_lazy(), counted)
}

async fn put(channel: &Channel) -> Result<(), String> {
    let request = PutRequest { key: "key".into(), ..PutRequest::default() };
    KvClient::new(channel.clone()).put(request).await.map(drop).map_err(|status| status.to_string())
}

fn endless<T: Send>(first: T) -> impl futures::Stream<Item = T> + Send {
    futures::stream::iter([first]).chain(futures::stream::pending())
}

async fn open_watch(channel: &Channel) -> Streaming<WatchResponse> {
    let create = RequestUnion::CreateRequest(WatchCreateRequest { key: "key".into(), ..Default::default() });
    let requests = endless(WatchRequest { request_union: Some(create) });
    let mut responses = WatchClient::new(channel.clone()).watch(requests).await.unwrap().into_inner();
    assert!(responses.message().await.unwrap().unwrap().created);
    responses
}

async fn expect_resumable_end<T: std::fmt::Debug>(call: impl Future<Output = Result<T, Status>>) {
    let status = tokio::time::timeout(WAIT_TIMEOUT, call).await.expect("the call ends").unwrap_err();
    assert!(status.code() == Code::Unavailable && status.metadata().contains_key(PRIMARY), "{status:?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn streams_and_connections_leave_a_demoted_primary() {
    let (east, west) = pair(1).await;
    let (target, targets) = watch::channel(address_of(&east));
    let ((streams, _), (writes, _)) = (balanced(targets.clone()).await, balanced(targets).await);
    put(&writes).await.unwrap();
    let mut watch = open_watch(&streams).await;
    let id = east.cluster.client().lease_grant(600).await.unwrap().id;
    let renewals = LeaseClient::new(streams.clone()).lease_keep_alive(endless(LeaseKeepAliveRequest { id })).await;
    let mut renewals = renewals.unwrap().into_inner();
    renewals.message().await.unwrap();
    let leaders = ElectionClient::new(streams.clone()).observe(LeaderRequest { name: "lock".into() }).await;
    let (mut leaders, mut locks) = (leaders.unwrap().into_inner(), LockClient::new(streams.clone()));
    locks.lock(LockRequest { name: "lock".into(), lease: id }).await.unwrap();
    leaders.message().await.unwrap();
    let waiter = tokio::spawn(async move { locks.lock(LockRequest { name: "lock".into(), lease: 0 }).await });
    east.wait_ctl("get lock/ --prefix -w json", 0, "\"count\":2").await;

    target.send(address_of(&west)).unwrap();
    expect(&east.switch_to(&west), 0, &[]);
    expect_resumable_end(watch.message()).await;
    expect_resumable_end(renewals.message()).await;
    expect_resumable_end(leaders.message()).await;
    west.cluster.client().lease_revoke(id).await.unwrap();
    tokio::time::timeout(WAIT_TIMEOUT, waiter).await.unwrap().unwrap().expect("the waiter keeps its place");
    let mut later = open_watch(&east.channel(0)).await;
    for channel in [&writes, &streams] {
        until(WAIT_TIMEOUT, "write over a new connection", || put(channel)).await;
    }
    assert!(!tokio::time::timeout(WAIT_TIMEOUT, later.message()).await.unwrap().unwrap().unwrap().events.is_empty());

    let (_target, targets) = watch::channel(address_of(&east));
    let ((stuck, connections), begun) = (balanced(targets).await, Instant::now());
    while begun.elapsed() < Duration::from_secs(1) {
        put(&stuck).await.unwrap_err();
    }
    assert!(Duration::from_millis(500) * (*connections.borrow() - 1) <= begun.elapsed(), "it reconnects in a loop");

    let (mut http, mut response) = (std::net::TcpStream::connect(address_of(&east)).unwrap(), String::new());
    http.set_read_timeout(Some(WAIT_TIMEOUT)).unwrap();
    let body = r#"{"key":"YQ=="}"#;
    write!(http, "POST /v3/kv/put HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {}\r\n\r\n{body}", body.len())
        .unwrap();
    http.read_to_string(&mut response).expect("the server closes the connection");
    assert!(response.contains("connection: close") && response.contains(PRIMARY), "{response}");
}

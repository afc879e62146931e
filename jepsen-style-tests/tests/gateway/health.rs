//! gRPC health checking and reflection on the client port.

use std::time::Duration;

use futures::StreamExt;
use holdfast_node::net::{self, Dialer};
use holdfast_proto::etcdserverpb::PutRequest;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::health::HealthCheckRequest;
use holdfast_proto::health::health_check_response::ServingStatus;
use holdfast_proto::health::health_client::HealthClient;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;
use tonic::Code;
use tonic_reflection::pb::{v1, v1alpha};

use crate::server::{self, Server};
use crate::web::Web;

fn channel(server: &Server) -> net::Channel {
    channel_to(&server.web)
}

fn channel_to(web: &Web) -> net::Channel {
    net::connect(&format!("http://{}", web.address), &Dialer::default()).unwrap()
}

fn about(service: &str) -> HealthCheckRequest {
    HealthCheckRequest { service: service.to_owned() }
}

#[tokio::test(flavor = "multi_thread")]
async fn ready_node_serves_each_of_its_services() {
    let server = server::start().await;
    let mut health = HealthClient::new(channel(&server));
    for service in ["", "etcdserverpb.KV", "etcdserverpb.Watch", "holdfast.v1.Topology"] {
        let answer = health.check(about(service)).await.unwrap().into_inner();
        assert_eq!(answer.status(), ServingStatus::Serving, "{service:?}");
    }
    assert_eq!(health.check(about("no.such.Service")).await.unwrap_err().code(), Code::NotFound);

    let mut unknown = health.watch(about("no.such.Service")).await.unwrap().into_inner();
    assert_eq!(unknown.next().await.unwrap().unwrap().status(), ServingStatus::ServiceUnknown);
    let mut all = health.watch(about("")).await.unwrap().into_inner();
    assert_eq!(all.next().await.unwrap().unwrap().status(), ServingStatus::Serving);
    // There is no message while the status is unchanged; the stream ends when the node stops.
    assert!(tokio::time::timeout(Duration::from_millis(1500), all.next()).await.is_err());
    server.node.stop().await;
    assert_eq!(all.next().await.unwrap().unwrap_err().message(), "etcdserver: server stopped");
}

/// Checks the client port of an initial member that waits for others, then lets it continue.
async fn check_waiting_initial_member(web: &Web, go_on: oneshot::Sender<()>) {
    server::wait_well(web, "/livez").await;
    // The other member was not queried yet, for a moment.
    let begun = std::time::Instant::now();
    loop {
        let ready = web.request("GET", "/readyz", &[], "").await;
        assert_eq!(ready.status, 503);
        assert!(ready.body.starts_with("[-]started failed: etcdserver: no leader"), "{}", ready.body);
        if ready.body.contains("waiting for bootstrap quorum: 1 of 2 ready") {
            break;
        }
        assert!(begun.elapsed() < Duration::from_secs(20), "{}", ready.body);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    let classic = web.request("GET", "/health", &[], "").await;
    assert_eq!((classic.status, classic.body.as_str()), (503, r#"{"health":"false","reason":"RAFT NO LEADER"}"#));
    assert_eq!(web.request("GET", "/version", &[], "").await.status, 200);

    let mut health = HealthClient::new(channel_to(web));
    assert_eq!(health.check(about("")).await.unwrap().into_inner().status(), ServingStatus::NotServing);
    let mut watch = health.watch(about("etcdserverpb.KV")).await.unwrap().into_inner();
    assert_eq!(watch.next().await.unwrap().unwrap().status(), ServingStatus::NotServing);

    // A connection made before startup is complete remains usable.
    let mut early_connection = TcpStream::connect(web.address).await.unwrap();
    // Requests that arrive before startup is complete wait.
    let mut kv = KvClient::new(channel_to(web));
    let mut early = Box::pin(kv.put(PutRequest { key: b"early".as_slice().into(), ..PutRequest::default() }));
    assert!(tokio::time::timeout(Duration::from_millis(500), &mut early).await.is_err());
    go_on.send(()).unwrap();
    if let Err(status) = early.await {
        // Possible on an overloaded machine.
        assert_eq!(status.code(), Code::Unavailable, "{status}");
    }
    assert_eq!(watch.next().await.unwrap().unwrap_err().code(), Code::Unavailable);
    let mut watch = health.watch(about("etcdserverpb.KV")).await.unwrap().into_inner();
    while watch.next().await.unwrap().unwrap().status() != ServingStatus::Serving {}
    early_connection.write_all(b"GET /metrics HTTP/1.1\r\nhost: early\r\nconnection: close\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    early_connection.read_to_string(&mut answer).await.unwrap();
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
    assert_eq!(health.check(about("")).await.unwrap().into_inner().status(), ServingStatus::Serving);
}

#[tokio::test(flavor = "multi_thread")]
async fn waiting_initial_member_is_live_but_not_ready() {
    // Neither of two initial members can start alone.
    let urls = [server::free_address(), server::free_address()].map(|address| format!("http://{address}"));
    let members = format!("default={},other={}", urls[0], urls[1]);
    let web = Web { address: server::free_address() };
    let client = format!("http://{}", web.address);
    let one = [
        ("listen-peer-urls", urls[0].as_str()),
        ("initial-cluster", members.as_str()),
        ("listen-client-urls", client.as_str()),
    ];
    let two = [("name", "other"), ("listen-peer-urls", urls[1].as_str()), ("initial-cluster", members.as_str())];
    let (go_on, seen) = oneshot::channel();
    let other = async {
        seen.await.expect("the waiting member was queried");
        server::start_unready(&two).await
    };
    let check = check_waiting_initial_member(&web, go_on);
    let (server, other, ()) = tokio::join!(server::start_unready(&one), other, check);
    other.node.stop().await;
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_reflection_lists_services() {
    let server = server::start().await;
    let expected = ["etcdserverpb.KV", "etcdserverpb.Watch", "grpc.health.v1.Health", "holdfast.v1.Topology"];

    let mut client = v1::server_reflection_client::ServerReflectionClient::new(channel(&server));
    let list = v1::server_reflection_request::MessageRequest::ListServices(String::new());
    let request = v1::ServerReflectionRequest { host: String::new(), message_request: Some(list) };
    let mut answers = client.server_reflection_info(futures::stream::iter([request])).await.unwrap().into_inner();
    let answer = answers.next().await.unwrap().unwrap().message_response.unwrap();
    let v1::server_reflection_response::MessageResponse::ListServicesResponse(list) = answer else {
        panic!("{answer:?}");
    };
    let names: Vec<&str> = list.service.iter().map(|service| service.name.as_str()).collect();
    assert!(expected.iter().all(|name| names.contains(name)), "{names:?}");
    assert!(!names.iter().any(|name| name.contains("peer")), "{names:?}");

    let mut client = v1alpha::server_reflection_client::ServerReflectionClient::new(channel(&server));
    let symbol = "etcdserverpb.RangeRequest".to_owned();
    let symbol = v1alpha::server_reflection_request::MessageRequest::FileContainingSymbol(symbol);
    let request = v1alpha::ServerReflectionRequest { host: String::new(), message_request: Some(symbol) };
    let mut answers = client.server_reflection_info(futures::stream::iter([request])).await.unwrap().into_inner();
    let answer = answers.next().await.unwrap().unwrap().message_response.unwrap();
    let found = matches!(answer, v1alpha::server_reflection_response::MessageResponse::FileDescriptorResponse(_));
    assert!(found, "{answer:?}");
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_reflection_ends_its_stream_at_a_large_request() {
    let server = server::start().await;
    let mut client = v1::server_reflection_client::ServerReflectionClient::new(channel(&server));
    let requests = [4000, 5000, 0].map(|bytes| {
        let list = v1::server_reflection_request::MessageRequest::ListServices(String::new());
        v1::ServerReflectionRequest { host: "h".repeat(bytes), message_request: Some(list) }
    });
    let answers = client.server_reflection_info(futures::stream::iter(requests)).await.unwrap().into_inner();
    let answered = answers.filter_map(async |answer| answer.ok()).map(|answer| answer.valid_host.len());
    assert_eq!(answered.collect::<Vec<_>>().await, [4000]);
    server.node.stop().await;
}

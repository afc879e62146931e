//! Cases that scripts cannot express: clients that disconnect or keep sending, endless bodies, a stopping node.

use std::time::{Duration, Instant};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use sha2::{Digest, Sha256};

use crate::server::{self, Server};

const LIMIT: Duration = Duration::from_secs(10);

/// Waits until the node has this many watch streams.
async fn wait_streams(server: &Server, expected: usize) {
    let begun = Instant::now();
    while server.node.member().hub().counts().streams != expected {
        assert!(begun.elapsed() < LIMIT, "{:?}, expected {expected} streams", server.node.member().hub().counts());
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn client_disconnect_ends_its_watch() {
    let server = server::start().await;
    let mut lines = server.web.open("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#).await;
    assert_eq!((lines.status, lines.content_type.as_str()), (200, "application/json"));
    assert!(lines.next().await.unwrap().ends_with(r#""created":true}}"#));
    wait_streams(&server, 1).await;
    drop(lines);
    wait_streams(&server, 0).await;

    // Also a stream without an answer: the server sends nothing before the first request.
    let web = server.web.clone();
    let silent = tokio::spawn(async move { web.open("/v3/watch", "").await.status });
    wait_streams(&server, 1).await;
    silent.abort();
    assert!(silent.await.unwrap_err().is_cancelled());
    wait_streams(&server, 0).await;
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn open_stream_accepts_further_requests() {
    let server = server::start().await;
    server.web.post("/v3/lease/grant", r#"{"ID":7,"TTL":600}"#).await;
    let (sender, lines) = server.web.converse("/v3/lease/keepalive");
    sender.send(r#"{"ID":7}"#.to_owned()).await.unwrap();
    let mut lines = lines.await;
    assert!(lines.next().await.unwrap().ends_with(r#""ID":"7","TTL":"600"}}"#));
    // A JSON value may arrive in several chunks.
    for piece in [r#" {"I"#, r#"D":"8""#, "}"] {
        sender.send(piece.to_owned()).await.unwrap();
    }
    assert!(lines.next().await.unwrap().ends_with(r#""ID":"8"}}"#));
    drop(sender);
    assert_eq!(lines.next().await, None);
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn invalid_message_ends_the_request_stream() {
    let server = server::start().await;
    let first = server.web.post("/v3/watch", "bad").await;
    assert_eq!((first.status, first.content_type.as_str()), (400, "application/json"));
    assert!(first.body.contains(r#""code":3"#), "{}", first.body);
    let mut lines = server.web.open("/v3/watch", r#"{"create_request":{"key":"YQ=="}} bad"#).await;
    assert!(lines.next().await.unwrap().ends_with(r#""created":true}}"#));
    server.web.post("/v3/kv/put", r#"{"key":"YQ=="}"#).await;
    assert!(lines.next().await.unwrap().contains("events"));
    drop(lines);
    server.node.stop().await;
}

/// As in etcd, whose JSON gateway shares one gRPC connection with a limited number of streams.
#[tokio::test(flavor = "multi_thread")]
async fn calls_beyond_stream_limit_wait() {
    let server = server::start_with(&[("max-concurrent-streams", "2")]).await;
    let watch = r#"{"create_request":{"key":"YQ=="}}"#;
    let mut first = server.web.open("/v3/watch", watch).await;
    let mut second = server.web.open("/v3/watch", watch).await;
    assert!(first.next().await.unwrap().ends_with(r#""created":true}}"#));
    assert!(second.next().await.unwrap().ends_with(r#""created":true}}"#));
    let web = server.web.clone();
    let third = tokio::spawn(async move { web.post("/v3/kv/range", r#"{"key":"YQ=="}"#).await.status });
    tokio::time::sleep(Duration::from_millis(300)).await;
    assert!(!third.is_finished(), "it has no slot");
    drop(first);
    assert_eq!(tokio::time::timeout(LIMIT, third).await.unwrap().unwrap(), 200);
    drop(second);
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn stopping_node_ends_watches_with_error() {
    let server = server::start().await;
    let mut lines = server.web.open("/v3/watch", r#"{"create_request":{"key":"YQ=="}}"#).await;
    lines.next().await.unwrap();
    server.node.stop().await;
    let expected = concat!(
        r#"{"error":{"grpc_code":14,"http_code":503,"message":"etcdserver: server stopped","#,
        r#""http_status":"Service Unavailable","code":14}}"#
    );
    assert_eq!(lines.next().await.as_deref(), Some(expected));
    assert_eq!(lines.next().await, None);
}

#[tokio::test(flavor = "multi_thread")]
async fn watch_with_timeout_ends_with_deadline_exceeded() {
    let server = server::start().await;
    let watch = r#"{"create_request":{"key":"YQ=="}}"#;
    let answer = server.web.request("POST", "/v3/watch", &[("grpc-timeout", "300m")], watch).await;
    let lines: Vec<&str> = answer.body.lines().collect();
    assert_eq!((answer.status, lines.len()), (200, 2), "{}", answer.body);
    assert!(lines[0].ends_with(r#""created":true}}"#), "{}", lines[0]);
    assert!(
        lines[1].contains(r#""grpc_code":4,"http_code":504,"message":"context deadline exceeded""#),
        "{}",
        lines[1]
    );
    // A stream without any output can still report the error in its HTTP status.
    let silent = server.web.request("POST", "/v3/watch", &[("grpc-timeout", "100m")], "").await;
    assert_eq!(silent.status, 504, "{}", silent.body);
    wait_streams(&server, 0).await;
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn snapshot_streams_chunks_then_digest() {
    let server = server::start().await;
    server.web.post("/v3/kv/put", r#"{"key":"YQ==","value":"Yg=="}"#).await;
    let mut lines = server.web.open("/v3/maintenance/snapshot", "{}").await;
    let mut snapshot = Vec::new();
    while let Some(line) = lines.next().await {
        let line: serde_json::Value = serde_json::from_str(&line).unwrap();
        // The last chunk may contain only the digest; no chunk is empty.
        snapshot.extend(STANDARD.decode(line["result"]["blob"].as_str().unwrap()).unwrap());
    }
    let (file, digest) = snapshot.split_at(snapshot.len() - 32);
    assert_eq!(Sha256::digest(file).as_slice(), digest);
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn oversized_request_is_rejected() {
    let server = server::start_with(&[("max-request-bytes", "1000")]).await;
    let put = |bytes: usize| format!(r#"{{"key":"YQ==","value":"{}"}}"#, STANDARD.encode(vec![0; bytes]));
    let fits = server.web.post("/v3/kv/put", &put(900)).await;
    assert_eq!(fits.status, 200, "{}", fits.body);
    let over = server.web.post("/v3/kv/put", &put(1001)).await;
    assert_eq!(over.status, 400);
    assert!(over.body.contains("etcdserver: request is too large"), "{}", over.body);
    // Larger than any message may be: rejected before it is decoded.
    let far_over = server.web.post("/v3/kv/put", &put(600_000)).await;
    assert_eq!(far_over.status, 429);
    assert!(far_over.body.contains("received message larger than max (600007 vs. 525288)"), "{}", far_over.body);
    let endless = server.web.post("/v3/kv/put", &" ".repeat(3_000_000)).await;
    assert_eq!(endless.status, 429, "{}", endless.body);
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_and_hosts_are_let_in_by_the_lists() {
    let server = server::start_with(&[("cors", "https://a.example"), ("host-whitelist", "127.0.0.1")]).await;
    let origin = |answer: &crate::web::Answer| {
        answer.headers.get("access-control-allow-origin").map(|value| value.to_str().unwrap().to_owned())
    };
    for path in ["/v3/kv/range", "/version"] {
        let method = if path == "/version" { "GET" } else { "POST" };
        let good = server.web.request(method, path, &[("origin", "https://a.example")], r#"{"key":"YQ=="}"#).await;
        assert_eq!((good.status, origin(&good).as_deref()), (200, Some("https://a.example")), "{path}");
        let other = server.web.request(method, path, &[("origin", "https://b.example")], r#"{"key":"YQ=="}"#).await;
        assert_eq!((other.status, origin(&other)), (if method == "GET" { 200 } else { 403 }, None), "{path}");
    }
    // Browsers send this without a preflight.
    for origin in ["https://b.example", "null"] {
        let headers = [("origin", origin), ("content-type", "text/plain")];
        assert_eq!(server.web.request("POST", "/v3/kv/put", &headers, r#"{"key":"YQ=="}"#).await.status, 403);
    }
    let console = format!("http://{}", server.web.address);
    let own = server.web.request("POST", "/v3/kv/range", &[("origin", &console)], r#"{"key":"YQ=="}"#).await;
    assert!(own.status == 200 && !own.body.contains("kvs"), "{own:?}");
    server.node.stop().await;

    let server = server::start_unready(&[("host-whitelist", "db.example")]).await;
    let rebound = server.web.post("/v3/kv/range", r#"{"key":"YQ=="}"#).await;
    assert_eq!(rebound.status, 421, "{}", rebound.body);
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn pages_reach_neither_grpc_nor_the_peer_port() {
    let server = server::start().await;
    let member = server.node.member();
    let peer_url = member.members().members[0].member.peer_urls[0].clone();
    let peer_port = crate::web::Web { address: peer_url.trim_start_matches("http://").parse().unwrap() };
    for (port, path, content_type) in [
        (&server.web, "/etcdserverpb.Maintenance/Status", "application/grpc"),
        (&peer_port, "/holdfast.peer.v1.Peer/Hello", "application/grpc"),
        (&peer_port, "/holdfast.peer.v1.Peer/Hello", "text/plain"),
    ] {
        let answer = port.request("POST", path, &[("content-type", content_type)], "\0\0\0\0\0").await;
        assert_eq!(answer.status, 505, "{path} as {content_type}");
    }
    assert_eq!(peer_port.request("GET", "/version", &[], "").await.status, 200);
    let page = [("origin", "https://b.example"), ("content-type", "text/plain")];
    let read = server.web.request("GET", "/metrics", &page, "").await;
    assert!(!read.headers.contains_key("access-control-allow-origin"), "by default no page gets an answer");
    assert_eq!(server.web.request("POST", "/v3/kv/put", &page, r#"{"key":"YQ=="}"#).await.status, 403);
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_are_counted_by_method_and_code() {
    let server = server::start().await;
    for body in [r#"{"key":"YQ=="}"#, r#"{"key":"YQ=="}"#, "bad"] {
        server.web.post("/v3/kv/range", body).await;
    }
    server.web.post("/v3/nope", "").await;
    let metrics = server.web.request("GET", "/metrics", &[], "").await.body;
    let method = r#"grpc_method="Range",grpc_service="etcdserverpb.KV""#;
    for line in [
        format!("holdfast_gateway_requests_total{{{method},http_code=\"200\"}} 2"),
        format!("holdfast_gateway_requests_total{{{method},http_code=\"400\"}} 1"),
        r#"holdfast_gateway_requests_total{grpc_method="unknown",grpc_service="unknown",http_code="404"} 1"#.to_owned(),
        // The gRPC call behind it is counted too.
        format!("grpc_server_started_total{{{method},grpc_type=\"unary\"}} 2"),
    ] {
        assert!(metrics.lines().any(|found| found == line), "{line} is missing in\n{metrics}");
    }
    server.node.stop().await;
}

/// Above 64 KiB, JSON is converted outside the async threads.
#[tokio::test(flavor = "multi_thread")]
async fn large_values_are_written_and_read_as_json() {
    let server = server::start().await;
    let value = STANDARD.encode(vec![b'x'; 300_000]);
    let put = format!(r#"{{"key":"YQ==","value":"{value}","prev_kv":true}}"#);
    assert_eq!(server.web.post("/v3/kv/put", &put).await.status, 200);
    for (path, request) in [("/v3/kv/range", r#"{"key":"YQ=="}"#), ("/v3/kv/put", &put)] {
        let answer = server.web.post(path, request).await;
        assert_eq!(answer.status, 200, "{path}: {}", answer.body);
        assert!(answer.body.contains(&value), "{path}");
    }
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_call_needs_the_method_post() {
    let server = server::start().await;
    let put_of_a = || http_body_util::Full::new(bytes::Bytes::from_static(b"\0\0\0\0\x03\n\x01a"));
    assert_eq!(server.web.grpc_put("GET", "20S", put_of_a()).await.status(), 404);
    assert_eq!(server.node.member().revision().unwrap().0, 1);
    server.web.grpc_put("POST", "20S", put_of_a()).await;
    assert_eq!(server.node.member().revision().unwrap().0, 2);
    server.node.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn grpc_call_without_its_message_ends_with_deadline_exceeded() {
    let server = server::start().await;
    let response =
        server.web.grpc_put("POST", "50m", http_body_util::StreamBody::new(futures::stream::pending())).await;
    assert_eq!(response.headers()["grpc-status"], "4");
    server.node.stop().await;
}

//! Idle connections, and connections whose client is gone, must not harm a member.

mod call_memory;
mod dead_clients;
mod descriptor_limit;
mod incomplete_requests;
mod network;

use std::time::Duration;

use holdfast_jepsen::testbed::process::{metric_value, server_behind, try_http_get};

#[tokio::test(flavor = "multi_thread")]
async fn silent_connections_do_not_stop_writes_when_the_soft_limit_is_low() {
    descriptor_limit::writes_go_on("-S -n 1024").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_connections_do_not_stop_writes_when_the_hard_limit_is_1024() {
    descriptor_limit::writes_go_on("-n 1024").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn silent_connections_do_not_stop_writes_when_the_hard_limit_is_400() {
    descriptor_limit::writes_go_on("-n 400").await;
}

/// `series` is the metric's name with labels.
fn metric(endpoint: &str, series: &str) -> Result<f64, String> {
    let (_, answer) = try_http_get(endpoint, "/metrics", Duration::from_secs(5)).map_err(|error| error.to_string())?;
    metric_value(&answer, series).ok_or_else(|| format!("{series} is missing"))
}

/// Sends the start of a gRPC put on a new connection. The call stays open as long as the result, unless it is rejected.
async fn begin_grpc_put(endpoint: &str, start: bytes::Bytes) -> impl Sized + use<> {
    begin_grpc(format!("{endpoint}/etcdserverpb.KV/Put"), start).await
}

async fn begin_grpc(url: String, start: bytes::Bytes) -> impl Sized {
    let url: http::Uri = url.parse().unwrap();
    let stream = tokio::net::TcpStream::connect(url.authority().unwrap().as_str()).await.unwrap();
    let (mut client, connection) = h2::client::handshake(stream).await.unwrap();
    tokio::spawn(connection);
    let head = http::Request::post(url).header("content-type", "application/grpc").header("grpc-encoding", "gzip");
    let (response, mut body) = client.send_request(head.body(()).unwrap(), false).unwrap();
    body.send_data(start, false).unwrap();
    // Granted once the rest is sent.
    body.reserve_capacity(1);
    let sent = std::future::poll_fn(|context| body.poll_capacity(context));
    let _sent_or_rejected = tokio::time::timeout(Duration::from_secs(10), sent).await;
    (client, response, body)
}

//! Incomplete requests.

use std::io::Write as _;
use std::net::TcpStream;
use std::time::Duration;

use bytes::Bytes;
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec};

use super::{begin_grpc_put, metric};

const CONNECTIONS: usize = 300;
/// Sent bytes of a gRPC message and of a JSON text: all but the last.
const MESSAGE_BYTES: usize = 1_400_000;
const TEXT_BYTES: usize = 4_000_000;
/// The limit of 256 MiB, and as much again for copies and the allocator.
const GROWTH_MAX: f64 = 512.0 * 1024.0 * 1024.0;

fn grpc_start() -> Bytes {
    let length = u32::try_from(MESSAGE_BYTES + 1).expect("a small number").to_be_bytes();
    [&[0][..], &length, &vec![b'A'; MESSAGE_BYTES]].concat().into()
}

fn json_start() -> Vec<u8> {
    let begin = br#"{"key":"YQ==","value":""#;
    let whole = begin.len() + TEXT_BYTES + 1;
    let head = format!("POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: {whole}\r\n\r\n");
    [head.as_bytes(), begin, &vec![b'A'; TEXT_BYTES]].concat()
}

/// Incomplete requests cannot fill a member's memory, and other clients are served.
#[tokio::test(flavor = "multi_thread")]
async fn unfinished_requests_do_not_fill_the_memory() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let (client, endpoint) = (cluster.client(), cluster.endpoint(0));
    client.put("before", "x").await.expect("nothing is wrong yet");
    let memory = || metric(&endpoint, "process_resident_memory_bytes").expect("metrics are shown");
    let before = memory();

    let (grpc, json) = (grpc_start(), json_start());
    let (mut connections, mut most) = (Vec::new(), before);
    for number in 0..CONNECTIONS / 2 {
        let mut stream =
            TcpStream::connect(endpoint.trim_start_matches("http://")).expect("the port takes connections");
        stream.set_write_timeout(Some(Duration::from_secs(10))).expect("a timeout can be set");
        // The member may reject the request before it was sent completely.
        let _sent = stream.write_all(&json);
        connections.push((stream, begin_grpc_put(&endpoint, grpc.clone()).await));
        if number.is_multiple_of(10) {
            most = most.max(memory());
        }
    }
    most = most.max(memory());
    println!("memory grew from {before} to {most} bytes");
    assert!(most - before < GROWTH_MAX, "memory grew from {before} to {most} bytes");
    client.put("after", "x").await.expect("other clients are served");
    drop(connections);
}

//! More connections than a member may have open files.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::process::Command;
use std::time::Duration;

use holdfast_base::env::{DescriptorBudget, raise_open_files_limit};
use holdfast_jepsen::testbed::process::{ProcessCluster, ProcessClusterSpec, holdfastctl_bin, skip};

use super::{metric, server_behind};

/// To each port of each member.
const SILENT: usize = 1050;
/// Includes the open files of the test itself.
const OPEN_FILES: u64 = 2 * 3 * SILENT as u64 + 200;
const VALUE_BYTES: usize = 1_000_000;
/// Enough to open a new log segment, and files for a flush of the state.
const WRITES: usize = 90;

/// Nothing, part of a header, part of a body, part of an HTTP/2 preface.
const WORDS: [&[u8]; 4] = [
    b"",
    b"POST /v3/kv/put HTTP/1.1\r\nHos",
    b"POST /v3/kv/put HTTP/1.1\r\nHost: x\r\nContent-Length: 99\r\n\r\n{\"key\":",
    b"PRI * HTTP/2.0\r\n\r",
];

fn connect_silently(address: &str, silent: &mut Vec<TcpStream>) {
    for number in 0..SILENT {
        let mut stream = TcpStream::connect(address).expect("the port takes connections");
        // The member may have closed the connection already.
        let _sent = std::io::Write::write_all(&mut stream, WORDS[number % WORDS.len()]);
        silent.push(stream);
    }
}

/// `limit` has arguments of `ulimit`.
pub async fn writes_go_on(limit: &str) {
    raise_open_files_limit().expect("a process may raise its soft limit");
    let open_files_max = DescriptorBudget::of_process().open_files_max;
    if open_files_max < OPEN_FILES {
        return skip(format!("{OPEN_FILES} open files are needed, {open_files_max} are allowed (ulimit -Hn)"));
    }
    let folder = tempfile::tempdir().expect("a temporary folder");
    let program = server_behind(folder.path(), &format!("ulimit {limit} && exec"));
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3).program(program)).await;
    let client = cluster.client();
    client.put("before", "x").await.expect("nothing is wrong yet");

    let mut silent = Vec::new();
    for index in 0..cluster.len() {
        for url in [cluster.endpoint(index), cluster.peer_url(index)] {
            connect_silently(url.trim_start_matches("http://"), &mut silent);
        }
    }
    for number in 0..WRITES {
        let put = client.put(format!("key/{}", number % 10), vec![b'v'; VALUE_BYTES]).await;
        put.unwrap_or_else(|error| panic!("write {number}: {error}"));
    }
    for index in 0..cluster.len() {
        assert!(cluster.is_running(index), "{} has stopped", cluster.name(index));
        let endpoint = cluster.endpoint(index);
        assert_eq!(metric(&endpoint, "holdfast_accept_failures_total{port=\"client\"}"), Ok(0.0));
        assert_eq!(metric(&endpoint, "holdfast_accept_failures_total{port=\"peer\"}"), Ok(0.0));
        let (open, allowed) = (metric(&endpoint, "process_open_fds"), metric(&endpoint, "process_max_fds"));
        println!("{}: {open:?} of {allowed:?} descriptors are in use", cluster.name(index));
    }
    // A new leader needs new connections too.
    let leader = cluster.wait_leader(None).await;
    cluster.kill9(leader);
    let next = cluster.wait_leader(Some(leader)).await;
    let long_timeout_client = cluster.client_of(next, Duration::from_secs(10));
    long_timeout_client.put("after", "x").await.expect("two members of three take writes");
    drop(silent);
}

/// More than the connection limit of a member with 1,024 open files.
const WATCHES: usize = 450;

/// A connection with an active watch, whose first response was received.
fn watch(address: &str) -> TcpStream {
    const KEY: &str = r#"{"create_request":{"key":"a2V5"}}"#;
    let mut stream = TcpStream::connect(address).expect("the port takes connections");
    stream.set_read_timeout(Some(Duration::from_secs(10))).expect("a timeout can be set");
    let length = KEY.len();
    write!(stream, "POST /v3/watch HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\n\r\n{KEY}").expect("a request");
    assert!(stream.read(&mut [0; 1024]).expect("an answer") > 0, "the watch is rejected");
    stream
}

/// Operators are served even if all connections have a watch.
#[tokio::test(flavor = "multi_thread")]
async fn watches_on_all_connections_keep_no_operator_out() {
    let folder = tempfile::tempdir().expect("a temporary folder");
    let program = server_behind(folder.path(), "ulimit -n 1024 && exec");
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1).program(program)).await;
    let endpoint = cluster.endpoint(0);
    let address = endpoint.trim_start_matches("http://");
    let watches: Vec<_> = (0..WATCHES).map(|_| watch(address)).collect();

    let closed = |reason| metric(&endpoint, &format!("holdfast_connections_closed_total{{port=\"client\",{reason}}}"));
    assert!(closed("reason=\"in_use\"").expect("metrics are shown") > 0.0, "the limit was not reached");
    assert_eq!(closed("reason=\"rejected\""), Ok(0.0));
    for command in [&["put", "key", "x"][..], &["endpoint", "health"], &["member", "list"]] {
        let output = Command::new(holdfastctl_bin()).args(["--endpoints", &endpoint]).args(command).output();
        let output = output.expect("holdfastctl runs");
        assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    }
    drop(watches);
}

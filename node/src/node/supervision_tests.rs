//! A node halts when an essential task fails: tests exit code and log of a real process. A shutdown ends even if Raft's
//! core hangs, and does not wait for a watch that always has events. A leader goes on after a failed transfer.

// The child process is started with std, which is otherwise banned.
#![allow(clippy::disallowed_methods)]

use std::collections::BTreeMap;
use std::net::TcpListener;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use holdfast_base::rt;
use holdfast_base::types::MemberId;
use holdfast_proto::etcdserverpb::kv_client::KvClient;
use holdfast_proto::etcdserverpb::watch_client::WatchClient;
use holdfast_proto::etcdserverpb::watch_request::RequestUnion;
use holdfast_proto::etcdserverpb::{PutRequest, WatchCreateRequest, WatchRequest};
use holdfast_proto::log::outcome;
use holdfast_store::state::command;
use holdfast_store::storage::Store;
use parking_lot::Mutex;
use tonic::Code;
use tonic::transport::Endpoint;

use crate::config::{CompatMode, Sources, resolve};
use crate::member::Deadline;
use crate::node::Node;
use crate::node::io::{EXIT_HALTED, Io};
use crate::node::settings::Settings;
use crate::raft::Acknowledged;

/// Environment variable that selects the task to panic in the child process.
const CHILD_BREAKS: &str = "HOLDFAST_TEST_CHILD_BREAKS";

/// Not a test by itself: the child process.
#[tokio::test(flavor = "multi_thread")]
#[ignore = "a child of a_node_ends_with_what_it_cannot_live_without"]
async fn child_breaks() {
    let Ok(part) = std::env::var(CHILD_BREAKS) else { return };
    tracing_subscriber::fmt().with_writer(std::io::stderr).with_ansi(false).init();
    rt::log_panics();
    let folder = tempfile::tempdir().unwrap();
    let node = start(folder.path()).await;
    match part.as_str() {
        "task" => node.member().halt().supervise("lease-expiry", async { panic!("no lease 7") }),
        "core" => node.member().replica().panic_in_core().await,
        _ => panic!("unknown part"),
    }
    std::future::pending::<()>().await;
}

/// Starts a cluster of one and waits until it is ready.
async fn start(folder: &Path) -> Node {
    let free = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    let flags = [
        ("data-dir", folder.join("data").display().to_string()),
        ("listen-client-urls", "http://127.0.0.1:0".to_owned()),
        ("listen-peer-urls", format!("http://{free}")),
    ];
    let sources = Sources::gather(CompatMode::Holdfast, &flags, &BTreeMap::new(), None).unwrap();
    start_ready(resolve(&sources, |_| false).unwrap().settings).await
}

/// Its state is never closed: the node's last thread would do that while the process exits and frees RocksDB's globals,
/// which aborts.
pub(super) async fn start_ready(settings: Settings) -> Node {
    static KEPT_OPEN: Mutex<Vec<Arc<Store>>> = Mutex::new(Vec::new());
    let node = Node::start(settings, Io::real()).await.unwrap();
    KEPT_OPEN.lock().push(Arc::clone(node.member().store()));
    node.ready().await;
    node
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_completes_with_hung_raft_core() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(folder.path()).await;
    let (release, held) = std::sync::mpsc::channel::<()>();
    node.member().replica().block_core(move || held.recv().unwrap_or_default()).await;
    let stopped = rt::timeout(Duration::from_secs(30), node.stop()).await;
    drop(release);
    assert!(stopped.is_ok(), "the shutdown hangs with the core");
    // The core ends now. A later call gets an error, and does not panic.
    let failed = async { while node.member().replica().is_initialized().await.is_ok() {} };
    assert!(rt::timeout(Duration::from_secs(30), failed).await.is_ok(), "the core still runs");
}

fn put(key: impl Into<Bytes>, value_bytes: usize) -> PutRequest {
    PutRequest { key: key.into(), value: vec![b'v'; value_bytes].into(), ..PutRequest::default() }
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_ends_busy_watch() {
    const EVENTS: usize = 160;
    let folder = tempfile::tempdir().unwrap();
    let node = Arc::new(start(folder.path()).await);
    let url = format!("http://{}", node.client_addresses()[0]);
    // With the usual small window, the server can send only what the client reads.
    let channel = Endpoint::from_shared(url).unwrap().connect().await.unwrap();
    let mut writer = KvClient::new(channel.clone());
    for number in 0..EVENTS {
        writer.put(put(number.to_string(), 64 * 1024)).await.unwrap();
    }
    let all = WatchCreateRequest {
        key: b"\0"[..].into(),
        range_end: b"\0"[..].into(),
        start_revision: 1,
        ..WatchCreateRequest::default()
    };
    let create = WatchRequest { request_union: Some(RequestUnion::CreateRequest(all)) };
    let requests = futures::stream::iter([create]).chain(futures::stream::pending());
    let mut events = WatchClient::new(channel).watch(requests).await.unwrap().into_inner();
    assert!(events.message().await.unwrap().unwrap().created);

    let stopping = Arc::clone(&node);
    let stopped = rt::spawn(async move { stopping.stop().await });
    rt::sleep(Duration::from_secs(1)).await;
    let mut received = 0;
    let end = loop {
        match events.message().await {
            Ok(response) => received += response.expect("a status at the end").events.len(),
            Err(status) => break status,
        }
    };
    assert_eq!((end.code(), end.message()), (Code::Unavailable, "etcdserver: server stopped"));
    assert!(received < EVENTS, "the client continues at another member");
    stopped.await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn leader_resumes_after_failed_transfer() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(folder.path()).await;
    let term = node.member().replica().term();
    node.member().replica().transfer_to(MemberId(7), "test").await.unwrap();
    let written =
        node.components().writes.propose(command::put(put("a", 1)), Deadline::after_ms(30_000)).await.unwrap();
    assert!(matches!(written.result, Some(outcome::Result::Put(_))), "{written:?}");
    assert!(node.member().replica().term() > term, "it was elected again");
    node.stop().await;
}

#[test]
fn node_halts_when_a_supervised_part_panics() {
    let (_, module) = module_path!().split_once("::").unwrap();
    for (part, reason) in [
        ("task", "task panicked: lease-expiry: no lease 7 (node/src/node/supervision_tests.rs:"),
        ("core", "task panicked: raft: a broken core (node/src/raft/mod.rs:"),
    ] {
        let ended = Command::new(std::env::current_exe().unwrap())
            .args(["--exact", &format!("{module}::child_breaks"), "--ignored", "--nocapture"])
            .env(CHILD_BREAKS, part)
            .stdin(Stdio::null())
            .output()
            .unwrap();
        let stderr = String::from_utf8_lossy(&ended.stderr);
        assert_eq!(ended.status.code(), Some(i32::from(EXIT_HALTED)), "{stderr}");
        assert!(stderr.contains(reason), "{reason:?} is missing in\n{stderr}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn shutdown_saves_the_acknowledged_positions() {
    let folder = tempfile::tempdir().unwrap();
    let node = start(folder.path()).await;
    // Its own id, because the records of strangers are dropped.
    let (member, data_dir_id) = (node.member().member_id().0, 7);
    node.member().peers().acknowledged().record(member, data_dir_id, Default::default());
    node.stop().await;
    let saved = Acknowledged::load(&holdfast_base::env::RealDisk, &folder.path().join("data"), 1).unwrap();
    assert_eq!(saved.of(member).map(|record| record.data_dir_id), Some(data_dir_id));
}

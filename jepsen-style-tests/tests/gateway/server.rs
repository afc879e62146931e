//! A node in this process, with its own folder and free ports.

use std::collections::BTreeMap;
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use holdfast_node::config::{CompatMode, Sources, resolve};
use holdfast_node::node::Node;
use holdfast_node::node::io::Io;
use holdfast_store::storage::Store;
use parking_lot::Mutex;
use tempfile::TempDir;

use crate::web::Web;

/// How long a server may take until it answers.
const START_LIMIT: Duration = Duration::from_secs(30);

/// Otherwise the node's last thread closes RocksDB while the process exits and frees RocksDB's globals, which aborts.
static KEPT_OPEN: Mutex<Vec<Arc<Store>>> = Mutex::new(Vec::new());

pub struct Server {
    pub node: Node,
    pub web: Web,
    _folder: TempDir,
}

pub async fn start() -> Server {
    start_with(&[]).await
}

pub async fn start_with(more: &[(&'static str, &str)]) -> Server {
    let server = start_unready(more).await;
    wait_well(&server.web, "/readyz").await;
    server
}

/// Starts a node that may never be ready.
pub async fn start_unready(more: &[(&'static str, &str)]) -> Server {
    let folder = tempfile::tempdir().unwrap();
    let data_dir = folder.path().join("data").display().to_string();
    // The first of two equal flags wins.
    let mut flags: Vec<(&'static str, String)> = more.iter().map(|(name, text)| (*name, (*text).to_owned())).collect();
    flags.push(("data-dir", data_dir));
    flags.push(("listen-client-urls", "http://127.0.0.1:0".to_owned()));
    flags.push(("listen-peer-urls", format!("http://{}", free_address())));
    let sources = Sources::gather(CompatMode::Holdfast, &flags, &BTreeMap::new(), None).unwrap();
    let node = Node::start(resolve(&sources, |_| false).unwrap().settings, Io::real()).await.unwrap();
    KEPT_OPEN.lock().push(Arc::clone(node.member().store()));
    let address = node.client_addresses()[0];
    Server { node, web: Web { address }, _folder: folder }
}

/// Leaves the port in TIME_WAIT: a server can bind it, but the kernel does not hand it out again.
pub fn free_address() -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let _client = TcpStream::connect(address).unwrap();
    drop(listener.accept().unwrap());
    address
}

pub async fn wait_well(web: &Web, probe: &str) {
    let begun = Instant::now();
    loop {
        if web.try_request("GET", probe, &[], "").await.is_some_and(|answer| answer.status == 200) {
            return;
        }
        assert!(begun.elapsed() < START_LIMIT, "the server at {} is not well", web.address);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

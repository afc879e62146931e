//! The outbox delivers each write once and in order, through lost responses, kills and rejections.

use std::io::{BufRead, BufReader};
use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use futures::future::BoxFuture;
use holdfast_admin::prelude::*;
use holdfast_admin::{Switch, Tenant};
use holdfast_client::outbox::{Outbox, OutboxOptions, OutboxStats};
use holdfast_client::{Channel, Client, Connector, Delete, Options, Put, TcpConnector, Txn};
use holdfast_jepsen::testbed::process::ProcessCluster;
use tonic::Status;
use tower::ServiceExt;

use crate::cluster::start_holdfast;
use crate::examples::example;

const TIMEOUT: Duration = Duration::from_secs(60);

/// The server executes every put, and the client never gets the response.
struct LostResponses(TcpConnector);

impl Connector for LostResponses {
    fn connect(&self, address: &str) -> BoxFuture<'static, Result<Channel, Status>> {
        let connected = self.0.connect(address);
        Box::pin(async move {
            let channel = connected.await?;
            Ok(Channel::new(tower::service_fn(move |request: http::Request<tonic::body::Body>| {
                let is_put = request.uri().path().ends_with("/Put");
                let response = channel.clone().oneshot(request);
                async move {
                    let response = response.await;
                    if is_put { Err(Status::unknown("transport error")) } else { response }
                }
            })))
        })
    }
}

fn lossy_client(cluster: &ProcessCluster) -> Client {
    let connector = Arc::new(LostResponses(TcpConnector::new(Options::default())));
    Client::with_connector(cluster.endpoints(), Options::default(), connector).expect("options")
}

async fn open(dir: &Path, client: &Client) -> Outbox {
    Outbox::open(dir, client, OutboxOptions::default()).await.expect("opens")
}

/// How often the key was written since its creation.
async fn version(client: &Client, key: &str) -> i64 {
    client.get(key).await.expect("read").kvs.first().map_or(0, |kv| kv.version)
}

async fn wait_until(what: &str, is_reached: impl AsyncFn() -> bool) {
    let begun = Instant::now();
    while !is_reached().await {
        assert!(begun.elapsed() < TIMEOUT, "not reached: {what}");
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

#[tokio::test]
async fn write_with_lost_response_is_executed_once_across_restarts() {
    let Some(cluster) = start_holdfast(1).await else { return };
    let (dir, client) = (tempfile::tempdir().expect("a folder"), cluster.client());
    let outbox = open(dir.path(), &lossy_client(&cluster)).await;
    outbox.enqueue(Put::new("k", "first")).await.expect("enqueued");
    outbox.enqueue(Txn::new().then(Put::new("k", "second"))).await.expect("enqueued");
    wait_until("an attempt has failed", async || outbox.list()[0].last_error.is_some()).await;
    outbox.close().await;
    assert_eq!(version(&client, "k").await, 1);
    let on_disk = Outbox::inspect(dir.path()).await.expect("read");
    assert_eq!(on_disk.iter().map(|entry| entry.may_be_executed).collect::<Vec<_>>(), [true, false]);

    assert_eq!(open(dir.path(), &client).await.flush(TIMEOUT).await, OutboxStats::default());
    let kv = client.get("k").await.expect("read").kvs.remove(0);
    assert_eq!((kv.version, kv.value.as_ref()), (2, b"second".as_slice()));
}

#[tokio::test]
async fn sent_mark_that_the_disk_has_lost_is_written_again() {
    const MARK_OFFSET: u64 = 4;
    let Some(cluster) = start_holdfast(1).await else { return };
    let dir = tempfile::tempdir().expect("a folder");
    let outbox = open(dir.path(), &lossy_client(&cluster)).await;
    let id = outbox.enqueue(Put::new("k", "")).await.expect("enqueued");
    wait_until("an attempt has failed", async || outbox.list()[0].last_error.is_some()).await;

    let path = dir.path().join(format!("{id:016}.write"));
    let marked = std::fs::read(&path).expect("read");
    let file = std::fs::File::options().write(true).open(&path).expect("opens");
    file.write_all_at(&[0; 8], MARK_OFFSET).expect("written");
    wait_until("the first mark is back", async || std::fs::read(&path).expect("read") == marked).await;
}

#[tokio::test]
async fn killed_application_loses_and_repeats_no_write() {
    let Some(cluster) = start_holdfast(1).await else { return };
    let dir = tempfile::tempdir().expect("a folder");
    let application = || {
        let mut application = example("outbox");
        application.arg(cluster.endpoint(0)).arg(dir.path());
        application
    };
    let client = cluster.client();
    let delivered = async || client.get("orders/").prefix().count_only().await.expect("read").count;
    let mut acknowledged = Vec::new();
    for round in 0..20 {
        let delivered_before = delivered().await;
        let orders = (0..100).map(|n| format!("{round}-{n}"));
        let mut process = application().args(orders).stdout(Stdio::piped()).spawn().expect("starts");
        let mut lines = BufReader::new(process.stdout.take().expect("piped")).lines();
        acknowledged.extend(lines.by_ref().take(10 + round).map(|line| line.expect("text").replace(" is on disk", "")));
        // The kill must hit writes that are executed and still on disk.
        wait_until("the delivery has begun", async || delivered().await > delivered_before).await;
        process.kill().expect("killed");
        process.wait().expect("reaped");
    }
    // One run may be too short on a busy machine.
    let run = || {
        let output = application().output().expect("starts");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).expect("text")
    };
    wait_until("the outbox is empty", async || run().contains("holdfast_outbox_size_bytes 0")).await;

    let stored = client.get("orders/").prefix().await.expect("read").kvs;
    assert_eq!(stored.iter().find(|kv| kv.version != 1), None);
    assert_eq!(acknowledged.len(), (10..30).sum::<usize>());
    assert_eq!(acknowledged.iter().find(|order| stored.iter().all(|kv| kv.key != format!("orders/{order}"))), None);
}

#[tokio::test]
async fn writes_of_switched_off_tenant_wait_and_keep_their_order() {
    let Some(cluster) = start_holdfast(1).await else { return };
    let (dir, client) = (tempfile::tempdir().expect("a folder"), cluster.client());
    let switch = Switch::Tenant(Tenant::Prefix("t/".into()));
    client.switch_off(switch.clone(), "ann", "test").await.expect("off");
    let options = OutboxOptions { in_flight_max: 2, ..OutboxOptions::default() };
    let outbox = Outbox::open(dir.path(), &client, options).await.expect("opens");
    for n in 0..12 {
        outbox.enqueue(Put::new(format!("t/{}", n % 4), n.to_string())).await.expect("enqueued");
    }
    outbox.enqueue(Delete::new("t/2").range("t/9")).await.expect("enqueued");
    outbox.enqueue(Put::new("other", "")).await.expect("enqueued");
    wait_until("another tenant's write passes", async || version(&client, "other").await == 1).await;
    wait_until("a rejection clears the sent mark", async || !outbox.list()[0].may_be_executed).await;
    assert_eq!(outbox.stats().dead_letters, 0);
    wait_until("an operator sees the reason", async || {
        let on_disk = Outbox::inspect(dir.path()).await.expect("read");
        on_disk[0].last_error.as_ref().is_some_and(|error| error.contains("switched off"))
    })
    .await;

    client.switch_on(switch).await.expect("on");
    assert_eq!(outbox.flush(TIMEOUT).await, OutboxStats::default());
    assert_eq!(std::fs::read_dir(dir.path()).expect("listed").count(), 1, "only the marker is left");
    let stored = client.get("t/").prefix().await.expect("read").kvs;
    assert_eq!(
        stored.iter().map(|kv| (kv.value.as_ref(), kv.version)).collect::<Vec<_>>(),
        [(&b"8"[..], 3), (b"9", 3)]
    );
}

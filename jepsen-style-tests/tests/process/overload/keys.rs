//! Idempotency keys as metadata, as other clients send them.

use std::io::{Read as _, Write as _};
use std::time::Duration;

use futures::future::join_all;
use holdfast_admin::prelude::*;
use holdfast_admin::{Limit, Tenant};
use holdfast_client::{Error, Get, Idempotency, Options, Txn};
use holdfast_jepsen::testbed::process::{
    ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, holdfast_bin, holdfastctl_bin, run,
};

use super::{expect_error, metric};

const TTL: Duration = Duration::from_secs(3600);

#[tokio::test(flavor = "multi_thread")]
async fn outcomes_and_limits_survive_a_restart_and_a_restore() {
    let mut cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(1)).await;
    let put = |cluster: &ProcessCluster| cluster.client().with_idempotency_key("order-17", TTL).put("app/a", "1");
    let revision = async |cluster: &ProcessCluster| put(cluster).await.expect("a write").header.map(|it| it.revision);
    let first = revision(&cluster).await;
    let limit = Limit { keys: 1, ..Limit::default() };
    cluster.client().set_limit(Tenant::Prefix("app/".into()), limit).await.expect("a limit");
    cluster.kill9(0);
    cluster.restart(0).await;
    assert_eq!(revision(&cluster).await, first);

    let mut restored = ProcessCluster::prepare(&ProcessClusterSpec::holdfast(1));
    let (file, name, url) = (cluster.folder().join("saved.db"), restored.name(0), restored.peer_url(0));
    let save = format!("--endpoints={} snapshot save {}", cluster.endpoint(0), file.display());
    let restore = format!(
        "snapshot restore {} --name={name} --initial-cluster={name}={url} --initial-advertise-peer-urls={url} \
         --data-dir={}",
        file.display(),
        restored.data_dir(0).display()
    );
    for (program, words) in [(holdfastctl_bin(), save), (holdfast_bin(), restore)] {
        let ran = run(&program, &words.split(' ').map(str::to_owned).collect::<Vec<_>>(), "", WAIT_TIMEOUT);
        assert_eq!(ran.code, Some(0), "{}", ran.combined_output());
    }
    restored.spawn(0);
    restored.wait_formed().await;
    assert_eq!(revision(&restored).await, first);
    assert_eq!(metric(&restored, 0, "holdfast_idempotency_replays_total"), 1.0);
    expect_error(restored.client().put("app/b", "").await, "prefix app/ has 1 of 1 keys");
}

/// The whole HTTP response.
fn put_as_json(cluster: &ProcessCluster, node: usize, header: &str) -> String {
    let (endpoint, body) = (cluster.endpoint(node), r#"{"key":"anNvbg=="}"#);
    let address = endpoint.trim_start_matches("http://");
    let mut stream = std::net::TcpStream::connect(address).expect("a connection");
    stream.set_read_timeout(Some(WAIT_TIMEOUT)).expect("a timeout");
    let head = format!("POST /v3/kv/put HTTP/1.1\r\nHost: {address}\r\nConnection: close\r\nGrpc-Metadata-{header}");
    write!(stream, "{head}\r\nContent-Length: {}\r\n\r\n{body}", body.len()).expect("a request");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response");
    response
}

#[tokio::test(flavor = "multi_thread")]
async fn keys_work_for_every_write_and_over_json() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let (mut outcomes, timeout) = (Vec::new(), Duration::from_secs(10));
    cluster.client().put("large", vec![0; 100_000]).await.expect("a write");
    for node in 0..cluster.len() {
        let keyed = |key: &str| cluster.client_of(node, timeout).with_idempotency_key(key, TTL);
        let lease = keyed("grant").lease_grant(600).await.expect("a lease").id;
        let put = keyed("put").put("k", "v").lease(lease).await.expect("a put");
        let txn = keyed("txn").txn().then(holdfast_client::Put::new("l", "v")).then(Get::new("k")).await;
        let deleted = keyed("delete").delete("k").prev_kv().await.expect("a deletion");
        keyed("revoke").lease_revoke(lease).await.expect("the lease was there at the first attempt");
        outcomes.push((lease, put.header.map(|it| it.revision), txn.expect("a txn").responses, deleted.prev_kvs));
        match keyed("large").delete("large").prev_kv().await {
            Ok(deleted) => assert_eq!((node, deleted.prev_kvs.len()), (0, 1)),
            Err(error) => assert!(node > 0 && matches!(error, Error::ResponseLost { .. }), "{error}"),
        }
        expect_error(keyed("put").put("k", "other").await, "idempotency key reused with another request");
        let response = put_as_json(&cluster, node, "Holdfast-Idempotency-Key: json");
        assert_eq!(response.contains("grpc-metadata-holdfast-replayed: whole"), node > 0, "{response}");
    }
    assert!(outcomes.iter().all(|outcome| *outcome == outcomes[0] && outcome.3.len() == 1), "{outcomes:?}");
    assert_eq!(cluster.client().get("json").await.expect("a read").kvs[0].version, 1);
    assert!(put_as_json(&cluster, 0, "Holdfast-Priority: high").contains("need p0, p1 or p2"));
}

/// The large response is more than a message between members may have.
#[tokio::test(flavor = "multi_thread")]
async fn large_response_leaves_forwarded_neighbours_their_outcomes() {
    let cluster = ProcessCluster::start(&ProcessClusterSpec::holdfast(3)).await;
    let follower = (cluster.wait_leader(None).await + 1) % cluster.len();
    let options = Options { idempotency: Idempotency::Off, request_timeout: WAIT_TIMEOUT, ..Options::default() };
    let client = holdfast_client::Client::connect([cluster.endpoint(follower)], options).expect("an endpoint");
    client.put("large", vec![0; 1 << 20]).await.expect("a write");
    for _ in 0..3 {
        let reading = std::iter::repeat_n(Get::new("large"), 80).fold(client.txn(), Txn::then);
        let large = reading.then(holdfast_client::Put::new("written", "")).into_future();
        let small = |number| client.put(format!("small/{number}"), "").into_future();
        let (before, large, after) = futures::join!(join_all((0..20).map(small)), large, join_all((20..40).map(small)));
        assert_eq!(large.expect("the follower reads it itself").responses.len(), 81);
        before.into_iter().chain(after).for_each(|put| drop(put.expect("a neighbour")));
    }
}

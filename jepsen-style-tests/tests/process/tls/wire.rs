//! TLS versions, and connections to a TLS port that never complete a handshake.

use std::time::{Duration, Instant};

use futures::future::join_all;
use holdfast_jepsen::testbed::process::ProcessCluster;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

use super::fixture::{TlsFixture, authority_of, connect, http_get, put_as, start};

/// More than the limit of concurrent handshakes.
const SILENT: usize = 600;
/// Timeout of a handshake, with a margin.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(30);
/// For a normal client while others are silent.
const AT_ONCE: Duration = Duration::from_secs(5);

#[tokio::test(flavor = "multi_thread")]
async fn versions_are_kept_to() {
    let fixture = TlsFixture::new();
    let roots = fixture.authority.file();
    let (old, new) = (&rustls::version::TLS12, &rustls::version::TLS13);
    for (flag, good, bad) in [("--tls-min-version=TLS1.3", new, old), ("--tls-max-version=TLS1.2", old, new)] {
        let mut cluster = fixture.lay_out(1, fixture.tls());
        cluster.add_flag(0, flag);
        start(&mut cluster).await;
        let url = cluster.endpoint(0);
        let answer =
            http_get(connect(&url, &roots, None, &[good]).await, "/version").await.expect("a version that is spoken");
        assert!(answer.contains("etcdserver"), "{answer}");
        let rejected = connect(&url, &roots, None, &[bad]).await.expect_err("a version that is not");
        assert!(rejected.to_string().contains("ProtocolVersion"), "{flag}: {rejected}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn connections_without_a_handshake_are_closed() {
    let fixture = TlsFixture::new();
    let mut cluster = fixture.lay_out(1, fixture.tls());
    start(&mut cluster).await;
    plain_http_on_tls_port_gets_clear_error(&cluster).await;
    silent_connections_do_not_block_tls_clients(&fixture, &cluster).await;
}

async fn plain_http_on_tls_port_gets_clear_error(cluster: &ProcessCluster) {
    let mut stream = TcpStream::connect(authority_of(&cluster.endpoint(0))).await.expect("the port is open");
    stream.write_all(b"GET /health HTTP/1.1\r\nHost: x\r\n\r\n").await.expect("a request is sent");
    let mut answer = String::new();
    let read = tokio::time::timeout(AT_ONCE, stream.read_to_string(&mut answer)).await;
    read.expect("the connection ends at once").expect("and in order");
    assert!(answer.starts_with("HTTP/1.0 400 "), "{answer}");
    assert!(answer.contains("HTTP request to an HTTPS server"), "{answer}");
    cluster.wait_for_log(0, "does not speak TLS").await;
}

async fn silent_connections_do_not_block_tls_clients(fixture: &TlsFixture, cluster: &ProcessCluster) {
    let address = authority_of(&cluster.endpoint(0));
    let begun = Instant::now();
    let silent = join_all((0..SILENT).map(|_| TcpStream::connect(&address))).await;
    let mut silent: Vec<TcpStream> = silent.into_iter().map(|stream| stream.expect("accepted")).collect();
    let requested_at = Instant::now();
    put_as(cluster, fixture.tls()).await.expect("who speaks is served");
    assert!(requested_at.elapsed() < AT_ONCE, "it took {:?} beside idle connections", requested_at.elapsed());
    // The first is closed because there are too many, the last because of its timeout.
    let mut last = silent.pop().expect("some");
    let mut nothing = [0; 1];
    let ended = tokio::time::timeout(GIVEN_UP_AFTER, last.read(&mut nothing)).await.expect("it is given up");
    assert!(matches!(ended, Ok(0) | Err(_)), "{ended:?}");
    assert!(begun.elapsed() < GIVEN_UP_AFTER);
    let mut first = silent.swap_remove(0);
    let ended = tokio::time::timeout(AT_ONCE, first.read(&mut nothing)).await.expect("it was given up before");
    assert!(matches!(ended, Ok(0) | Err(_)), "{ended:?}");
}

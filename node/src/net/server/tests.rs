//! Tests of connection data and connection limits, over real sockets.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use axum::Extension;
use axum::routing::{get, post};
use holdfast_base::memory::{MemoryBudget, Share};
use holdfast_base::metrics::ConnectionMetrics;
use holdfast_base::rt;
use holdfast_base::tls::{ServerTls, ServerTlsConfig};
use rcgen::{BasicConstraints, CertificateParams, CertifiedIssuer, IsCa, KeyPair};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, PrivatePkcs8KeyDer, ServerName};
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::sync::oneshot;

use crate::net::{self, ClientCertificate, Connections, ServerOptions, Windows, bind, serve};

type Pair = (Vec<CertificateDer<'static>>, PrivateKeyDer<'static>);

pub(crate) fn options(connections_max: usize) -> ServerOptions {
    ServerOptions {
        is_peer_port: false,
        connections: Connections::new(connections_max, None, ConnectionMetrics::new().of_port("client")),
        streams_max: None,
        ping_interval: None,
        ping_timeout: Duration::from_secs(20),
        windows: Windows::CLIENTS,
    }
}

pub(crate) fn options_with_share(share: Share, bytes_max: usize) -> ServerOptions {
    let memory = net::PortMemory::of_clients(&MemoryBudget::default().with_share(share, bytes_max));
    let connections = Connections::new(100, Some(memory), ConnectionMetrics::new().of_port("client"));
    ServerOptions { connections, ..options(100) }
}

fn authority() -> CertifiedIssuer<'static, KeyPair> {
    let mut params = CertificateParams::default();
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn issue(authority: &CertifiedIssuer<'_, KeyPair>, host: &str) -> Pair {
    let key = KeyPair::generate().unwrap();
    let certificate = CertificateParams::new([host.to_owned()]).unwrap().signed_by(&key, authority).unwrap();
    (vec![certificate.der().clone()], PrivateKeyDer::from(PrivatePkcs8KeyDer::from(key.serialize_der())))
}

fn roots(authority: &CertifiedIssuer<'_, KeyPair>) -> Arc<RootCertStore> {
    let mut roots = RootCertStore::empty();
    roots.add(authority.der().clone()).unwrap();
    Arc::new(roots)
}

fn server(
    authority: &CertifiedIssuer<'_, KeyPair>,
    user_name_of: Option<fn(&CertificateDer<'_>) -> String>,
) -> ServerTls {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let verifier =
        WebPkiClientVerifier::builder_with_provider(roots(authority), Arc::clone(&provider)).build().unwrap();
    let (chain, key) = issue(authority, "127.0.0.1");
    let config = ServerConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_client_cert_verifier(verifier)
        .with_single_cert(chain, key)
        .unwrap();
    ServerTls::new(ServerTlsConfig { config: Arc::new(config), user_name_of })
}

async fn client_name(certificate: Option<Extension<ClientCertificate>>) -> String {
    certificate.map_or_else(|| "anonymous".to_owned(), |Extension(certificate)| certificate.user_name)
}

/// The response to one request, with or without TLS.
async fn serve_and_request(tls: Option<(&CertifiedIssuer<'_, KeyPair>, ServerTls)>) -> String {
    let (issuer, tls) = tls.map_or((None, None), |(issuer, tls)| (Some(issuer), Some(tls)));
    let bound = bind(SocketAddr::from(([127, 0, 0, 1], 0)), tls).await.unwrap();
    let address = bound.local_addr().unwrap();
    let (stop, stopped) = oneshot::channel::<()>();
    let routes = net::Handler::from(axum::Router::new().route("/", get(client_name)));
    let served = rt::spawn(serve(bound, routes, options(100), async { _ = stopped.await }));
    let stream = TcpStream::connect(address).await.unwrap();
    let answer = match issuer {
        None => request(stream).await,
        Some(issuer) => {
            let (chain, key) = issue(issuer, "alice.example");
            let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
            let config = ClientConfig::builder_with_provider(provider)
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_root_certificates(roots(issuer))
                .with_client_auth_cert(chain, key)
                .unwrap();
            let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
            let name = ServerName::try_from("127.0.0.1").unwrap();
            request(connector.connect(name, stream).await.unwrap()).await
        }
    };
    drop(stop);
    served.await.unwrap().unwrap();
    answer
}

async fn request(mut stream: impl AsyncReadExt + AsyncWriteExt + Unpin) -> String {
    stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n").await.unwrap();
    let mut answer = Vec::new();
    // Without a TLS close notification, this fails.
    let _ended = stream.read_to_end(&mut answer).await;
    String::from_utf8(answer).unwrap().rsplit("\r\n").next().unwrap().to_owned()
}

#[tokio::test]
async fn request_has_the_verified_client_name_if_configured() {
    let authority = authority();
    let named = server(&authority, Some(|_| "alice".to_owned()));
    assert_eq!(serve_and_request(Some((&authority, named))).await, "alice");
    assert_eq!(serve_and_request(Some((&authority, server(&authority, None)))).await, "anonymous");
    assert_eq!(serve_and_request(None).await, "anonymous");
}

/// Answers `/` at once, never finishes the response to `/open`, and never begins one to `/wait`.
struct LimitedServer {
    address: SocketAddr,
    options: ServerOptions,
    /// Calls of `/wait` that have arrived.
    waiting: Arc<AtomicUsize>,
    stop: oneshot::Sender<()>,
    served: rt::JoinHandle<std::io::Result<()>>,
}

impl LimitedServer {
    async fn start(connections_max: usize) -> Self {
        Self::start_with(options(connections_max)).await
    }

    async fn start_with(options: ServerOptions) -> Self {
        let bound = bind(SocketAddr::from(([127, 0, 0, 1], 0)), None).await.unwrap();
        let address = bound.local_addr().unwrap();
        let (stop, stopped) = oneshot::channel::<()>();
        let open = || axum::body::Body::from_stream(futures::stream::pending::<Result<bytes::Bytes, std::io::Error>>());
        let waiting = Arc::new(AtomicUsize::new(0));
        let arrived = Arc::clone(&waiting);
        let wait = move || {
            arrived.fetch_add(1, Ordering::SeqCst);
            std::future::pending::<()>()
        };
        let routes = axum::Router::new()
            .route("/", get(async || "answer"))
            .route("/open", get(async move || open()))
            .route("/wait", get(wait))
            .route("/post", post(async |body: bytes::Bytes| body));
        let routes = net::Handler::from(routes);
        let served = rt::spawn(serve(bound, routes, options.clone(), async { _ = stopped.await }));
        Self { address, options, waiting, stop, served }
    }

    async fn connect(&self) -> TcpStream {
        TcpStream::connect(self.address).await.unwrap()
    }

    /// A connection that has received the response headers for `path`.
    async fn connect_and_get(&self, path: &str) -> TcpStream {
        let mut stream = self.connect().await;
        get_on(&mut stream, path).await.expect("an answer");
        stream
    }

    async fn connect_many(&self, count: usize, sent_bytes: &[u8]) -> Vec<TcpStream> {
        let mut silent = Vec::new();
        for _ in 0..count {
            let mut stream = self.connect().await;
            // Earlier connections may be closed by now.
            let _sent = stream.write_all(sent_bytes).await;
            silent.push(stream);
        }
        silent
    }

    async fn stop(self) {
        drop(self.stop);
        self.served.await.unwrap().unwrap();
    }
}

/// A request on a kept-alive connection; `None` if it has ended.
async fn get_on(stream: &mut TcpStream, path: &str) -> Option<()> {
    stream.write_all(format!("GET {path} HTTP/1.1\r\nHost: x\r\n\r\n").as_bytes()).await.ok()?;
    let mut answer = Vec::new();
    while !answer.windows(4).any(|four| four == b"\r\n\r\n") {
        if stream.read_buf(&mut answer).await.ok()? == 0 {
            return None;
        }
    }
    Some(())
}

/// Lets the server see what was sent, and then `seconds` pass.
async fn skip(seconds: u64) {
    rt::sleep(Duration::from_millis(50)).await;
    tokio::time::pause();
    tokio::time::advance(Duration::from_secs(seconds)).await;
    tokio::time::resume();
    rt::sleep(Duration::from_millis(50)).await;
}

#[tokio::test]
async fn idle_http1_connection_stays_open_and_an_incomplete_head_does_not() {
    let server = LimitedServer::start(10).await;
    let (mut idle, mut slow) = (server.connect_and_get("/").await, server.connect_and_get("/").await);
    let mut new = server.connect().await;
    for stream in [&mut slow, &mut new] {
        stream.write_all(b"GET / HTTP/1.1\r\nHost: x\r\nAccept:").await.unwrap();
    }
    skip(3600).await;
    get_on(&mut idle, "/").await.expect("the idle connection is open");
    for mut stream in [slow, new] {
        rt::timeout(Duration::from_secs(5), stream.read_to_end(&mut Vec::new())).await.expect("closed").unwrap();
    }
    server.stop().await;
}

#[tokio::test]
async fn silent_connections_replace_one_another_and_not_clients() {
    // Nothing, partial headers, a partial body, a partial HTTP/2 preface.
    let half_a_body = b"POST /post HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n1234";
    for sent_bytes in [&b""[..], b"GET / HTTP/1.1\r\nHos", half_a_body, b"PRI * HTTP/2.0\r\n"] {
        let server = LimitedServer::start(20).await;
        let mut idle = server.connect_and_get("/").await;
        let mut stream = server.connect_and_get("/open").await;
        let silent = server.connect_many(100, sent_bytes).await;
        // Both new and existing clients are served at the limit.
        server.connect_and_get("/").await;
        get_on(&mut idle, "/").await.expect("an idle client keeps its connection");
        let open = &server.options.connections.metrics().open;
        assert!((3..=20).contains(&open.get()), "{} connections are open", open.get());
        let more = rt::timeout(Duration::from_millis(50), stream.read(&mut [0])).await;
        assert!(more.is_err(), "a stream under way keeps its connection: {more:?}");
        drop((silent, stream, idle));
        server.stop().await;
    }
}

#[tokio::test]
async fn longest_idle_clients_are_closed_first() {
    let server = LimitedServer::start(8).await;
    let mut clients = Vec::new();
    for _ in 0..8 {
        clients.push(server.connect_and_get("/").await);
        // Their ages are measured in milliseconds.
        rt::sleep(Duration::from_millis(3)).await;
    }
    get_on(&mut clients[0], "/").await.expect("nothing was closed yet");
    let _newcomer = server.connect_and_get("/").await;
    assert_eq!(get_on(&mut clients[1], "/").await, None, "the one that was idle longest was closed");
    for kept in [0, 2, 3, 4, 5, 6, 7] {
        get_on(&mut clients[kept], "/").await.unwrap_or_else(|| panic!("client {kept} was closed too"));
    }
    drop((clients, _newcomer));
    server.stop().await;
}

#[tokio::test]
async fn new_connection_is_rejected_when_all_are_in_use() {
    // Too few for a reserve.
    let server = LimitedServer::start(3).await;
    let mut streams = Vec::new();
    for _ in 0..3 {
        streams.push(server.connect_and_get("/open").await);
    }
    assert_eq!(get_on(&mut server.connect().await, "/").await, None);
    assert_eq!(server.options.connections.metrics().rejected.get(), 1);
    streams.pop();
    // The server detects the end a moment later.
    while get_on(&mut server.connect().await, "/").await.is_none() {
        rt::sleep(Duration::from_millis(5)).await;
    }
    drop(streams);
    server.stop().await;
}

/// Whether the server has closed the connection, or closes it now.
async fn is_closed(stream: &mut TcpStream) -> bool {
    rt::timeout(Duration::from_millis(50), stream.read(&mut [0])).await.is_ok()
}

#[tokio::test]
async fn requests_are_served_while_streams_use_all_connections() {
    let server = LimitedServer::start(16).await;
    let mut streams = Vec::new();
    // More than the limit, so the newest replace one another.
    for _ in 0..24 {
        streams.push(server.connect_and_get("/open").await);
    }
    for number in 0..8 {
        get_on(&mut server.connect().await, "/").await.unwrap_or_else(|| panic!("request {number} is rejected"));
    }
    for (number, stream) in streams.iter_mut().enumerate().take(12) {
        assert!(!is_closed(stream).await, "stream {number} is older than the reserve");
    }
    let metrics = server.options.connections.metrics();
    assert_eq!((metrics.closed_in_use.get(), metrics.rejected.get()), (9, 0));
    drop(streams);
    server.stop().await;
}

#[tokio::test]
async fn only_long_waiting_calls_are_closed() {
    let server = LimitedServer::start(4).await;
    let started = rt::now();
    let mut waiting = Vec::new();
    for _ in 0..4 {
        let mut stream = server.connect().await;
        // The last has begun a second request, after which HTTP/1 stops reading.
        let pipelined = if waiting.len() == 3 { "GET" } else { "" };
        stream.write_all(format!("GET /wait HTTP/1.1\r\nHost: x\r\n\r\n{pipelined}").as_bytes()).await.unwrap();
        waiting.push(stream);
    }
    while server.waiting.load(Ordering::SeqCst) < 4 {
        rt::sleep(Duration::from_millis(5)).await;
    }
    while get_on(&mut server.connect().await, "/").await.is_none() {
        rt::sleep(Duration::from_millis(20)).await;
    }
    assert!(
        rt::elapsed_since(started) > Duration::from_millis(500),
        "a call was cut off after {:?}",
        rt::elapsed_since(started)
    );
    assert!(is_closed(&mut waiting[3]).await && !is_closed(&mut waiting[0]).await);
    drop(waiting);
    server.stop().await;
}

#[tokio::test]
async fn first_call_of_an_old_connection_is_not_cut_off_at_once() {
    let server = LimitedServer::start(4).await;
    let mut streams = Vec::new();
    for _ in 0..4 {
        streams.push(server.connect().await);
    }
    // Longer than a call is protected.
    rt::sleep(Duration::from_millis(1100)).await;
    let called = rt::now();
    for stream in &mut streams {
        stream.write_all(b"GET /wait HTTP/1.1\r\nHost: x\r\n\r\n").await.unwrap();
    }
    while server.waiting.load(Ordering::SeqCst) < 4 {
        rt::sleep(Duration::from_millis(5)).await;
    }
    let is_rejected = get_on(&mut server.connect().await, "/").await.is_none();
    assert!(is_rejected || rt::elapsed_since(called) >= Duration::from_secs(1), "a new call was cut off");
    drop(streams);
    server.stop().await;
}

#[tokio::test]
async fn partial_messages_share_a_limit() {
    let server = LimitedServer::start_with(options_with_share(Share::PartialRequests, 1000)).await;
    let post = |length: usize| {
        let head = "POST /post HTTP/1.1\r\nHost: x\r\nContent-Length: 900\r\n\r\n";
        [head.as_bytes(), &vec![b'x'; length]].concat()
    };
    let mut first = server.connect().await;
    first.write_all(&post(800)).await.unwrap();
    // Until the server has read the partial message.
    rt::sleep(Duration::from_millis(100)).await;
    let answer = async |stream: &mut TcpStream| {
        let mut answer = vec![0; 4096];
        let length = stream.read(&mut answer).await.unwrap();
        String::from_utf8_lossy(&answer[..length]).into_owned()
    };
    let mut second = server.connect().await;
    second.write_all(&post(300)).await.unwrap();
    assert!(answer(&mut second).await.starts_with("HTTP/1.1 400"), "both together are too much");
    first.write_all(&[b'x'; 100]).await.unwrap();
    assert!(answer(&mut first).await.starts_with("HTTP/1.1 200"), "the rest of a message is taken");
    let mut third = server.connect().await;
    third.write_all(&post(900)).await.unwrap();
    assert!(answer(&mut third).await.starts_with("HTTP/1.1 200"), "what is complete does not count");
    drop((first, second, third));
    server.stop().await;
}

/// If the server had to accept first, the kernel would delay clients by a second.
#[tokio::test]
#[cfg(target_os = "linux")]
#[expect(clippy::disallowed_methods, reason = "the kernel's limit is no file of the node")]
async fn listen_backlog_holds_thousands_of_connections() {
    let most: usize = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap().trim().parse().unwrap();
    let bound = bind(SocketAddr::from(([127, 0, 0, 1], 0)), None).await.unwrap();
    let address = bound.local_addr().unwrap();
    for number in 0..most.min(4096) {
        // It stays queued, although the client has closed it.
        let connected = rt::timeout(Duration::from_millis(900), TcpStream::connect(address)).await;
        connected.unwrap_or_else(|_| panic!("connection {number} has to wait")).unwrap();
    }
}

#[tokio::test]
async fn client_that_answers_no_ping_is_disconnected() {
    let quickly = Some(Duration::from_millis(50));
    let options = ServerOptions { ping_interval: quickly, ping_timeout: Duration::from_millis(50), ..options(10) };
    let server = LimitedServer::start_with(options).await;
    let mut stream = server.connect().await;
    // An HTTP/2 preface with empty settings, but no answers to pings.
    stream.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").await.unwrap();
    // The server's settings, its pings, and the end of the connection.
    stream.read_to_end(&mut Vec::new()).await.unwrap();
    server.stop().await;
}

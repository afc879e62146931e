//! Clusters with certificates, and common requests.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use holdfast_client::{Client, Error, Options, Tls};
use holdfast_jepsen::testbed::process::{
    NodeIndex, ProcessCluster, ProcessClusterSpec, WAIT_TIMEOUT, metric_value, until,
};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, SupportedProtocolVersion};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

use super::authority::{Authority, Pair};

/// For requests that are expected to fail.
const SOON: Duration = Duration::from_secs(4);

pub struct TlsFixture {
    pub folder: tempfile::TempDir,
    pub authority: Authority,
}

impl TlsFixture {
    pub fn new() -> Self {
        let folder = tempfile::tempdir().expect("a temporary folder");
        let authority = Authority::new(folder.path(), "ca");
        Self { folder, authority }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    /// Trusts the authority.
    pub fn tls(&self) -> Tls {
        Tls::new().ca_file(self.authority.file())
    }

    pub fn tls_as(&self, pair: &Pair) -> Tls {
        self.tls().identity_files(&pair.certificate, &pair.key)
    }

    /// With TLS for clients. Starts nothing.
    pub fn lay_out(&self, nodes: usize, tls: Tls) -> ProcessCluster {
        let spec = ProcessClusterSpec::holdfast(nodes).https_for_clients(tls);
        let mut cluster = ProcessCluster::prepare(&spec);
        for node in 0..nodes {
            let own = self.authority.issue(&format!("n{}", node + 1), &hosts(&cluster, node));
            add_flag(&mut cluster, node, "cert-file", &own.certificate);
            add_flag(&mut cluster, node, "key-file", &own.key);
        }
        cluster
    }
}

/// The host in the client URL.
pub fn hosts(cluster: &ProcessCluster, node: NodeIndex) -> Vec<String> {
    let url = cluster.endpoint(node);
    let host = url.split("://").nth(1).and_then(|rest| rest.rsplit_once(':')).expect("a URL with a port").0;
    vec![host.to_owned()]
}

pub fn add_flag(cluster: &mut ProcessCluster, node: NodeIndex, name: &str, value: &Path) {
    cluster.add_flag(node, &format!("--{name}={}", value.display()));
}

pub async fn start(cluster: &mut ProcessCluster) {
    (0..cluster.len()).for_each(|node| cluster.spawn(node));
    cluster.wait_formed().await;
}

/// With a new client.
pub async fn put_as(cluster: &ProcessCluster, tls: Tls) -> Result<(), Error> {
    let options = Options { tls: Some(tls), connect_timeout: SOON, request_timeout: SOON, ..Options::default() };
    Client::connect([cluster.endpoint(0)], options)?.put("key", "value").await.map(|_| ())
}

/// `host:port` of a URL.
pub fn authority_of(url: &str) -> String {
    url.split("://").nth(1).expect("a URL").to_owned()
}

/// `shown` is the client certificate.
pub async fn connect(
    url: &str,
    roots: &Path,
    shown: Option<&Pair>,
    versions: &[&'static SupportedProtocolVersion],
) -> std::io::Result<TlsStream<TcpStream>> {
    connect_with(url, &client_config(roots, shown, versions)).await
}

/// Connections with the same one resume their sessions, if the server allows it.
pub fn client_config(
    roots: &Path,
    shown: Option<&Pair>,
    versions: &[&'static SupportedProtocolVersion],
) -> Arc<ClientConfig> {
    let mut store = RootCertStore::empty();
    for root in CertificateDer::pem_file_iter(roots).expect("a file") {
        store.add(root.expect("PEM")).expect("an authority");
    }
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let builder =
        ClientConfig::builder_with_provider(Arc::clone(&provider)).with_protocol_versions(versions).expect("versions");
    let builder = builder.with_root_certificates(store);
    let config = match shown {
        None => builder.with_no_client_auth(),
        Some(pair) => {
            let certificate = CertificateDer::from_pem_file(&pair.certificate).expect("PEM");
            let key = PrivateKeyDer::from_pem_file(&pair.key).expect("PEM");
            // Unchecked, so that any certificate can be shown with any key.
            let pair =
                CertifiedKey::new(vec![certificate], provider.key_provider.load_private_key(key).expect("a key"));
            builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))
        }
    };
    Arc::new(config)
}

pub async fn connect_with(url: &str, config: &Arc<ClientConfig>) -> std::io::Result<TlsStream<TcpStream>> {
    let address = authority_of(url);
    let host = address.rsplit_once(':').expect("a port").0.to_owned();
    let stream = TcpStream::connect(&address).await?;
    TlsConnector::from(Arc::clone(config)).connect(ServerName::try_from(host).expect("a host"), stream).await
}

/// GET over HTTP/1.1. With TLS 1.3 a client is rejected only when it reads.
pub async fn http_get(stream: std::io::Result<TlsStream<TcpStream>>, path: &str) -> std::io::Result<String> {
    exchange(stream?, &format!("GET {path} HTTP/1.1\r\nHost: x\r\nConnection: close\r\n\r\n")).await
}

pub async fn post(stream: std::io::Result<TlsStream<TcpStream>>, path: &str, json: &str) -> std::io::Result<String> {
    let length = json.len();
    let head = format!("POST {path} HTTP/1.1\r\nHost: x\r\nContent-Length: {length}\r\nConnection: close\r\n\r\n");
    exchange(stream?, &format!("{head}{json}")).await
}

async fn exchange(mut stream: TlsStream<TcpStream>, request: &str) -> std::io::Result<String> {
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    let read = tokio::time::timeout(WAIT_TIMEOUT, stream.read_to_end(&mut answer)).await;
    match read.expect("an answer comes to its end") {
        Ok(_) => {}
        // Some servers close without a TLS close notification.
        Err(error) if error.kind() == std::io::ErrorKind::UnexpectedEof && !answer.is_empty() => {}
        Err(error) => return Err(error),
    }
    Ok(String::from_utf8_lossy(&answer).into_owned())
}

pub async fn metric(cluster: &ProcessCluster, node: NodeIndex, roots: &Path, shown: Option<&Pair>, line: &str) -> u64 {
    let stream = connect(&cluster.endpoint(node), roots, shown, rustls::ALL_VERSIONS).await;
    let text = http_get(stream, "/metrics").await.expect("metrics");
    let value = metric_value(&text, line).map(|value| value as u64);
    value.unwrap_or_else(|| panic!("no {line} in\n{text}"))
}

/// In the log since the last start.
pub async fn wait_for_log_times(cluster: &ProcessCluster, node: NodeIndex, words: &str, times: usize) {
    until(WAIT_TIMEOUT, &format!("{times} times {words:?} of {}", cluster.name(node)), || async {
        let found = cluster.log_text(node).matches(words).count();
        if found >= times { Ok(()) } else { Err(format!("{found} times")) }
    })
    .await;
}

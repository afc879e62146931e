//! Connects to other members: name lookup, TCP, TLS and HTTP/2 preface.
//!
//! New connections read the current TLS settings, and so use a renewed certificate.

mod http2_preface;

pub(super) mod page;
pub(super) mod resolve;

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use holdfast_base::rt;
use http::Uri;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::TokioIo;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;
use tonic::Status;
use tonic::transport::Endpoint;
use tower::ServiceExt;

use super::injected_faults::WithInjectedFaults;
use super::server::batched_writes::BatchedWrites;
use super::{Channel, NotConnected, Traffic, Windows};
use crate::net::Dialer;
use http2_preface::PrefacedStream;
use resolve::Resolver;

/// Shared by all addresses of a member.
const TCP_TIMEOUT: Duration = Duration::from_millis(1000);
/// From name lookup to the member's first answer.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(2000);
/// Idle connections are probed this often, and closed after one unanswered probe.
const KEEP_ALIVE_INTERVAL: Duration = Duration::from_secs(5);

impl Traffic {
    fn windows(self) -> Windows {
        match self {
            Self::Prompt | Self::Bulk | Self::Source => Windows::MEMBERS,
            Self::Proxied => Windows::PROXIED,
        }
    }

    /// On slow links, probes wait behind megabytes sent earlier.
    fn keep_alive_timeout(self) -> Duration {
        match self {
            Self::Prompt | Self::Proxied => Duration::from_secs(5),
            Self::Bulk | Self::Source => Duration::from_secs(60),
        }
    }

    /// How long sent data may stay unacknowledged. By default, TCP retries for minutes with growing delays, even if the
    /// link works again.
    #[cfg(target_os = "linux")]
    fn unacknowledged_max(self) -> Duration {
        match self {
            Self::Prompt | Self::Proxied => Duration::from_secs(5),
            Self::Bulk | Self::Source => Duration::from_secs(30),
        }
    }
}

/// A channel for short messages, which connects on first use and after failures.
pub fn connect(url: &str, dialer: &Dialer) -> Result<Channel, Status> {
    connect_for(Traffic::Prompt, url, dialer)
}

/// Like [`connect`], for any kind of traffic.
pub fn connect_for(traffic: Traffic, url: &str, dialer: &Dialer) -> Result<Channel, Status> {
    let endpoint = Endpoint::from_shared(url.to_owned())
        .map_err(|error| Status::invalid_argument(format!("{url}: {error}")))?
        .initial_stream_window_size(traffic.windows().stream_bytes)
        .initial_connection_window_size(traffic.windows().connection_bytes)
        .http2_keep_alive_interval(KEEP_ALIVE_INTERVAL * if traffic == Traffic::Source { 4 } else { 1 })
        .keep_alive_timeout(traffic.keep_alive_timeout())
        .keep_alive_while_idle(traffic != Traffic::Source)
        // The library counts late responses to cancelled calls, and closes a connection after 1024 in its lifetime.
        .http2_max_local_error_reset_streams(None);
    let channel = endpoint.connect_with_connector_lazy(connector(endpoint.uri(), dialer, traffic)?);
    Ok(Channel::new(channel.map_err(|error| Status::from_error(error.into()))))
}

/// Opens the connections of one channel.
#[derive(Clone)]
struct Connector {
    tcp: HttpConnector<Resolver>,
    dialer: Dialer,
    /// What the member's certificate must be valid for. `None` without TLS.
    name: Option<ServerName<'static>>,
    /// `host:port`, for log lines.
    member: Arc<str>,
}

fn connector(url: &Uri, dialer: &Dialer, traffic: Traffic) -> Result<Connector, Status> {
    let name = if url.scheme_str() == Some("https") { Some(certificate_name(url, dialer)?) } else { None };
    let mut tcp = HttpConnector::new_with_resolver(dialer.resolver().clone());
    tcp.enforce_http(false);
    tcp.set_nodelay(true);
    tcp.set_connect_timeout(Some(TCP_TIMEOUT));
    #[cfg(target_os = "linux")]
    tcp.set_tcp_user_timeout(Some(traffic.unacknowledged_max()));
    let member = url.authority().map_or_else(|| url.to_string(), ToString::to_string).into();
    Ok(Connector { tcp, dialer: dialer.clone(), name, member })
}

fn certificate_name(url: &Uri, dialer: &Dialer) -> Result<ServerName<'static>, Status> {
    if dialer.tls.config().is_none() {
        return Err(Status::failed_precondition(format!(
            "no peer TLS configured: {url}; set --peer-cert-file, --peer-key-file and --peer-trusted-ca-file, or \
             --peer-auto-tls"
        )));
    }
    let host = url.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']').to_owned();
    ServerName::try_from(host.clone())
        .map_err(|error| Status::invalid_argument(format!("invalid host: {host:?} in {url}: {error}")))
}

/// With or without TLS.
trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

type MemberStream = TokioIo<WithInjectedFaults<BatchedWrites<PrefacedStream<Box<dyn Stream>>>>>;

fn into_member_stream(stream: PrefacedStream<Box<dyn Stream>>) -> MemberStream {
    TokioIo::new(WithInjectedFaults::new(BatchedWrites::for_client(stream), true))
}

impl Connector {
    async fn connect(self, url: Uri) -> Result<MemberStream, NotConnected> {
        let member = Arc::clone(&self.member);
        match rt::timeout(CONNECT_TIMEOUT, self.try_connect(url)).await {
            Ok(result) => result,
            Err(_elapsed) => Err(NotConnected::new(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("connect timeout: {member}, {CONNECT_TIMEOUT:?}"),
            ))),
        }
    }

    async fn try_connect(self, url: Uri) -> Result<MemberStream, NotConnected> {
        let tcp = self.tcp.oneshot(url).await.map_err(NotConnected::new)?.into_inner();
        let Some(name) = self.name else {
            let prefaced = PrefacedStream::new(Box::new(tcp) as Box<dyn Stream>).await;
            return prefaced.map(into_member_stream).map_err(NotConnected::new);
        };
        let config =
            self.dialer.tls.config().ok_or_else(|| NotConnected::new(io::Error::other("no peer TLS configured")))?;
        let greeting = async {
            let stream = TlsConnector::from(config).connect(name, tcp).await?;
            PrefacedStream::new(Box::new(stream) as Box<dyn Stream>).await
        };
        match greeting.await {
            Ok(stream) => {
                self.dialer.failures.clear(&*self.member);
                Ok(into_member_stream(stream))
            }
            Err(error) => {
                let (member, why) = (&*self.member, error.to_string());
                if self.dialer.failures.admit(member.to_owned(), &why, rt::now()).is_some() {
                    tracing::warn!(
                        peer = member,
                        error = why,
                        doc = "docs/runbooks/tls-errors.md",
                        "peer tls handshake failed"
                    );
                }
                Err(NotConnected::new(error))
            }
        }
    }
}

impl tower_service::Service<Uri> for Connector {
    type Response = MemberStream;
    type Error = NotConnected;
    type Future = Pin<Box<dyn Future<Output = Result<Self::Response, NotConnected>> + Send>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), NotConnected>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, url: Uri) -> Self::Future {
        Box::pin(self.clone().connect(url))
    }
}

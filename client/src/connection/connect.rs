//! Connecting: a [`Connector`] turns an address into a [`Channel`].
//!
//! The trait sits below gRPC and above the network, so a test or a simulator can replace the transport and keep real
//! protobuf encoding, statuses, metadata and streams.

use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use holdfast_proto::metadata::DETAIL;
use holdfast_proto::reason::Reason;
use tonic::{Code, Status};
use tower::ServiceExt;

use crate::Options;
use crate::connection::dial;

/// Flow control windows. A watch that is not read fills its own window; the connection's must be much larger, or a few
/// such watches would block every other request on it.
const STREAM_WINDOW_BYTES: u32 = 1024 * 1024;
const CONNECTION_WINDOW_BYTES: u32 = 128 * 1024 * 1024;

/// Carries HTTP requests to one endpoint. One type for every transport.
pub type Channel = tower::util::BoxCloneSyncService<
    http::Request<tonic::body::Body>,
    http::Response<tonic::body::Body>,
    tonic::Status,
>;

/// Error text of a request that was never sent. The text is etcd's, because etcd clients match on it. A Holdfast member
/// that cannot serve also sends it, but only to etcd's Go client.
pub const NO_CONNECTION: &str = Reason::NoConnection.text();

/// Makes connections.
///
/// `connect` returns a connected channel, or fails. A channel may reconnect by itself, but is usually dropped and
/// replaced by another call of `connect`. For a request that was certainly not sent, the channel must return
/// [`not_connected`], so that even a write is repeated elsewhere.
pub trait Connector: Send + Sync + 'static {
    /// Connects to `address`, as given to the client or announced by a member (`http://host:port` or `host:port`).
    fn connect(&self, address: &str) -> BoxFuture<'static, Result<Channel, Status>>;
}

/// The status of a request that was not sent.
#[must_use]
pub fn not_connected(reason: impl std::fmt::Display) -> Status {
    Status::new(Code::Unavailable, format!("{NO_CONNECTION}: {reason}"))
}

/// The reason given to [`not_connected`], or the message of another connector.
pub fn reason(status: &Status) -> &str {
    status.message().trim_start_matches(NO_CONNECTION).trim_start_matches(": ")
}

/// The status of a request whose deadline passed before it had a connection.
pub(crate) fn connect_deadline_exceeded(address: &str) -> Status {
    Status::new(Code::Unavailable, format!("{}{address}", Reason::NoTimeToConnect.text()))
}

/// Whether the request failed for lack of a connection.
pub(crate) fn is_not_connected(status: &Status) -> bool {
    matches!(Reason::of(status), Some(Reason::NoConnection | Reason::NoTimeToConnect))
}

pub(crate) fn is_connect_deadline_exceeded(status: &Status) -> bool {
    Reason::of(status) == Some(Reason::NoTimeToConnect)
}

/// HTTP/2 over TCP or a Unix socket, with TLS for `https` and `unixs` addresses.
#[derive(Clone, Debug)]
pub struct TcpConnector {
    options: Options,
}

impl TcpConnector {
    /// A connector with the timeouts and TLS settings of `options`.
    #[must_use]
    pub fn new(options: Options) -> Self {
        Self { options }
    }
}

impl Connector for TcpConnector {
    fn connect(&self, address: &str) -> BoxFuture<'static, Result<Channel, Status>> {
        let options = self.options.clone();
        let route = url_for(address, &options).map(|url| (url, unix_socket_path(address).map(PathBuf::from)));
        let address: Arc<str> = Arc::from(address);
        Box::pin(async move {
            let (url, socket) = route.map_err(not_connected)?;
            let endpoint = tonic::transport::Endpoint::from_shared(url)
                .map_err(|error| not_connected(describe(&error)))?
                .connect_timeout(options.connect_timeout)
                .initial_stream_window_size(STREAM_WINDOW_BYTES)
                .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
                .http2_keep_alive_interval(options.keep_alive_interval)
                .keep_alive_timeout(options.keep_alive_timeout)
                .keep_alive_while_idle(true)
                // h2 counts every answer that arrives long after its call was canceled, and closes the connection after
                // 1024 of them.
                .http2_max_local_error_reset_streams(None);
            let connected = match endpoint.uri().scheme_str() {
                #[cfg(feature = "tls")]
                Some("https") => {
                    let tls = options.tls.unwrap_or_default();
                    let connect = move |uri| dial::connect_tls(uri, socket.clone(), tls.clone());
                    endpoint.connect_with_connector(tower::service_fn(connect)).await
                }
                _ => {
                    endpoint
                        .connect_with_connector(tower::service_fn(move |uri| dial::connect(uri, socket.clone())))
                        .await
                }
            };
            let channel = connected.map_err(|error| not_connected(describe(&error)))?;
            Ok(Channel::new(channel.map_response(with_detail).map_err(move |error| status_of(error, &address))))
        })
    }
}

/// Appends the detail of an error to its text. Holdfast sends it apart, because etcd's clients compare whole texts.
pub(super) fn with_detail<B>(mut response: http::Response<B>) -> http::Response<B> {
    let headers = response.headers_mut();
    if let Some(Ok(detail)) = headers.get(DETAIL).map(http::HeaderValue::to_str)
        && let Some(Ok(text)) = headers.get(Status::GRPC_MESSAGE).map(http::HeaderValue::to_str)
        // The text is percent-encoded.
        && let Ok(both) = http::HeaderValue::try_from(format!("{text}: {}", detail.replace('%', "%25")))
    {
        headers.insert(Status::GRPC_MESSAGE, both);
    }
    response
}

/// An address as a URL. Like etcd's tools, accepts `host:port`.
#[must_use]
pub fn url_of(address: &str) -> String {
    if address.contains("://") { address.to_owned() } else { format!("http://{address}") }
}

fn unix_socket_path(address: &str) -> Option<&str> {
    address.strip_prefix("unix://").or_else(|| address.strip_prefix("unixs://"))
}

/// The URL of the requests to `address`. With TLS options, nothing crosses the network in plain text.
pub(crate) fn url_for(address: &str, options: &Options) -> Result<String, String> {
    match address.split_once("://") {
        Some((scheme, _)) if !cfg!(feature = "tls") && scheme.ends_with(['s', 'S']) => {
            Err(format!("endpoint needs TLS: {address}; turn on the Cargo feature `tls` of holdfast-client"))
        }
        Some(("unix", _)) => Ok("http://localhost".to_owned()),
        Some(("unixs", _)) => Ok("https://localhost".to_owned()),
        _ if !options.has_tls() => Ok(url_of(address)),
        None => Ok(format!("https://{address}")),
        Some((scheme, _)) if scheme.eq_ignore_ascii_case("https") => Ok(address.to_owned()),
        Some(_) => {
            Err(format!("TLS options with an endpoint without TLS: {address}; use https://, or remove the options"))
        }
    }
}

/// Text of a request without an answer from `address`. tonic's own is only "Timeout expired".
pub(crate) fn request_timeout_text(address: &str) -> String {
    format!("request timeout: {address}")
}

/// tonic's channel reconnects by itself. If that fails, the request was not sent, and the chain of causes contains a
/// `ConnectError`.
fn status_of(error: tonic::transport::Error, address: &str) -> Status {
    let mut cause: Option<&(dyn std::error::Error + 'static)> = Some(&error);
    while let Some(inner) = cause {
        if inner.is::<tonic::ConnectError>() {
            return not_connected(describe(&error));
        }
        if inner.is::<tonic::TimeoutExpired>() {
            // This code makes the client open another connection.
            return Status::cancelled(request_timeout_text(address));
        }
        cause = inner.source();
    }
    Status::from_error(Box::new(error))
}

/// An error with its causes: tonic's outermost text is only "transport error".
fn describe(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        let words = inner.to_string();
        if !text.contains(&words) {
            text.push_str(": ");
            text.push_str(&words);
        }
        cause = inner.source();
    }
    text
}

//! Accepts connections, and performs TLS handshakes.
//!
//! ```text
//!   accept --> a slot in the connection limit --+-- plain -------------------------------> ServerConnection
//!              (limits/)                        `-- TLS: a task for each handshake, 10 s --^
//! ```
//!
//! Accepting never waits for a client. Silent clients keep their slot until others need it; with TLS, for at most
//! [`HANDSHAKE_TIMEOUT`].

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{BoxStream, StreamExt};
use holdfast_base::rt;
use holdfast_base::rt::log_limit::LogLimit;
use holdfast_base::tls::slots::ServerTls;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::mpsc;
use tokio_rustls::TlsAcceptor;
use tokio_stream::wrappers::ReceiverStream;

use super::connection::ServerConnection;
use super::listener::Listener;
use super::maybe_tls::MaybeTlsStream;
use super::socket::Socket;
use crate::net::ClientCertificate;
use crate::net::limits::connections::Connections;
use crate::net::limits::run_queue::RunQueue;

/// Timeout of a TLS handshake.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// Connections that wait for the server after their handshake.
const READY_MAX: usize = 16;
/// Delay after a failure to accept, usually for lack of file descriptors.
const ACCEPT_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// Interval between checks of quiet connections for unreachable clients.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
/// Minimum interval between log lines for rejected handshakes.
const REJECTED_LOG_INTERVAL: Duration = Duration::from_secs(1);
const ACCEPT_FAILED_LOG_INTERVAL: Duration = Duration::from_secs(10);
/// The first byte of every TLS connection: a handshake record (RFC 8446, 5.1).
const TLS_HANDSHAKE: u8 = 22;
/// For clients without TLS. The text of Go's servers, which users search for.
const NOT_TLS_RESPONSE: &[u8] = b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";
/// How much more to read, so that the client can read the response before the connection ends.
const NOT_TLS_READ_MAX: u64 = 64 * 1024;
const NOT_TLS_READ_TIMEOUT: Duration = Duration::from_millis(500);

type Ready = mpsc::Sender<ServerConnection>;
type WeakReady = mpsc::WeakSender<ServerConnection>;

/// The accepted connections of a listener.
pub fn incoming(
    listener: Listener,
    tls: Option<ServerTls>,
    connections: Connections,
    queue: RunQueue,
) -> BoxStream<'static, ServerConnection> {
    let (ready, taken) = mpsc::channel(READY_MAX);
    rt::spawn(run_idle_checks(connections.clone(), ready.downgrade()));
    // It takes turns too, so that a flood of new connections waits in the kernel.
    queue.spawn(Box::pin(accept(listener, tls, connections, queue.clone(), ready)));
    ReceiverStream::new(taken).boxed()
}

/// Runs until the server stops accepting.
async fn run_idle_checks(connections: Connections, ready: WeakReady) {
    // Weak, so that the stream of connections ends with the accepting task.
    while ready.upgrade().is_some_and(|ready| !ready.is_closed()) {
        connections.check_idle();
        rt::sleep(CHECK_INTERVAL).await;
    }
}

async fn accept(listener: Listener, tls: Option<ServerTls>, connections: Connections, queue: RunQueue, ready: Ready) {
    let rejections = tls.map(|tls| Arc::new(RejectionLog { tls, log: LogLimit::new(REJECTED_LOG_INTERVAL) }));
    let failures = LogLimit::new(ACCEPT_FAILED_LOG_INTERVAL);
    loop {
        let accepted = tokio::select! {
            biased;
            () = ready.closed() => return,
            accepted = listener.accept() => accepted,
        };
        let (stream, from) = match accepted {
            Ok(accepted) => accepted,
            Err(error) if is_connection_error(&error) => continue,
            Err(error) => {
                accept_failed(&error, &connections, &failures);
                rt::sleep(ACCEPT_RETRY_INTERVAL).await;
                continue;
            }
        };
        let Some(slot) = connections.admit(from).await else { continue };
        // Fails if the connection has ended.
        let Ok(socket) = Socket::new(stream, slot) else { continue };
        match &rejections {
            None => {
                // Closed if the server has stopped.
                let _taken_or_closed = ready.send(ServerConnection::new(MaybeTlsStream::Plain(socket), None)).await;
            }
            Some(rejections) => {
                queue.spawn(Box::pin(complete_handshake(socket, from, Arc::clone(rejections), ready.clone())));
            }
        }
    }
}

/// Whether only this connection failed, so that the next may be accepted at once.
fn is_connection_error(error: &io::Error) -> bool {
    use io::ErrorKind::{ConnectionAborted, ConnectionRefused, ConnectionReset, Interrupted};
    matches!(error.kind(), ConnectionAborted | ConnectionRefused | ConnectionReset | Interrupted)
}

/// Closes an idle connection, because descriptors or memory have run out.
fn accept_failed(error: &io::Error, connections: &Connections, failures: &LogLimit) {
    let metrics = connections.metrics();
    metrics.accept_failures.inc();
    connections.close_longest_idle();
    if let Some(suppressed) = failures.admit(rt::now()) {
        tracing::warn!(
            port = metrics.port,
            %error,
            suppressed,
            doc = "docs/runbooks/machine.md#connection-limit",
            "accept failed"
        );
    }
}

async fn complete_handshake(socket: Socket, from: SocketAddr, rejections: Arc<RejectionLog>, ready: Ready) {
    let shaken = tokio::select! {
        biased;
        () = ready.closed() => return,
        shaken = rt::timeout(HANDSHAKE_TIMEOUT, tls_handshake(socket, &rejections.tls)) => shaken,
    };
    match shaken {
        Ok(Ok(Some(accepted))) => {
            // Closed if the server has stopped.
            let _taken_or_closed = ready.send(accepted).await;
        }
        // Probably a port check.
        Ok(Ok(None)) => {}
        Ok(Err(error)) => rejections.reject(from, &describe(&error)),
        Err(_) => rejections.reject(from, &format!("handshake timeout: {} s", HANDSHAKE_TIMEOUT.as_secs())),
    }
}

/// The reason for a failed handshake, unwrapped if it comes from our own certificate rules.
fn describe(error: &io::Error) -> String {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
    match inner {
        Some(rustls::Error::InvalidCertificate(rustls::CertificateError::Other(own))) => own.0.to_string(),
        // Clients that cannot sign with an offered algorithm send no certificate, or give up.
        Some(
            rustls::Error::NoCertificatesPresented
            | rustls::Error::AlertReceived(rustls::AlertDescription::HandshakeFailure),
        ) => {
            format!("{error}; a client's key must be RSA, P-256, P-384, P-521 or Ed25519")
        }
        _ => error.to_string(),
    }
}

/// `None` if the client sent nothing.
async fn tls_handshake(mut socket: Socket, tls: &ServerTls) -> io::Result<Option<ServerConnection>> {
    match socket.peek().await? {
        None => return Ok(None),
        Some(TLS_HANDSHAKE) => {}
        Some(_) if tls.is_optional() => return Ok(Some(ServerConnection::new(MaybeTlsStream::Plain(socket), None))),
        Some(_) => {
            reply_not_tls(&mut socket).await;
            return Err(io::Error::other("client does not speak TLS, this URL is https"));
        }
    }
    let config = tls.config();
    let stream = TlsAcceptor::from(Arc::clone(&config.config)).accept(socket).await?;
    let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
    let certificate = match (config.user_name_of, shown) {
        (Some(user_name_of), Some(shown)) => Some(ClientCertificate { user_name: user_name_of(shown) }),
        _ => None,
    };
    Ok(Some(ServerConnection::new(MaybeTlsStream::Tls(Box::new(stream)), certificate)))
}

/// Ignores errors, as the connection ends anyway.
async fn reply_not_tls(stream: &mut Socket) {
    let written = async {
        stream.write_all(NOT_TLS_RESPONSE).await?;
        stream.shutdown().await?;
        // Unread bytes would cause a reset, which may overtake the response.
        tokio::io::copy(&mut stream.take(NOT_TLS_READ_MAX), &mut tokio::io::sink()).await
    };
    let _at_its_end = rt::timeout(NOT_TLS_READ_TIMEOUT, written).await;
}

/// Counts and logs failed handshakes.
struct RejectionLog {
    tls: ServerTls,
    log: LogLimit,
}

impl RejectionLog {
    fn reject(&self, from: SocketAddr, why: &str) {
        self.tls.count_failed();
        if let Some(suppressed) = self.log.admit(rt::now()) {
            tracing::warn!(
                remote_addr = %from,
                error = why,
                suppressed,
                doc = "docs/runbooks/tls-errors.md",
                "rejected connection"
            );
        }
    }
}

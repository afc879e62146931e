//! Serves gRPC over TCP with tonic, and HTTP/1 on the same port.

use std::future::Future;
use std::io;
use std::net::SocketAddr;

use tokio::net::{TcpListener, TcpSocket};
use tonic::transport::Server;

use super::calls::CountCallsLayer;
use super::{Handler, ServerOptions, ServerTls, accept};

/// Connections completed by the kernel before the server accepts them. Also limited by the system (Linux:
/// `net.core.somaxconn`, 4096 by default).
const BACKLOG: u32 = 4096;
/// Cancelled calls per connection that the library has not passed on; with more, it closes the connection. `pace.rs`
/// keeps clients below this.
const GIVEN_UP_UNSEEN_MAX: usize = 16 * 1024;
/// Total size of a request's metadata, with 32 bytes per pair.
const METADATA_BYTES_MAX: u32 = 256 * 1024;

#[derive(Debug)]
pub struct BoundListener {
    listener: TcpListener,
    tls: Option<ServerTls>,
}

impl BoundListener {
    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.listener.local_addr()
    }
}

/// Binds the port. With `tls`, clients must use it.
pub async fn bind(address: SocketAddr, tls: Option<ServerTls>) -> io::Result<BoundListener> {
    let socket = if address.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    // Otherwise connections of the previous process would prevent a restart.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    Ok(BoundListener { listener: socket.listen(BACKLOG)?, tls })
}

/// Serves until `stop` resolves, then lets active requests finish.
pub async fn serve(
    bound: BoundListener,
    handler: Handler,
    options: ServerOptions,
    stop: impl Future<Output = ()> + Send,
) -> io::Result<()> {
    let incoming = accept::incoming(bound.listener, bound.tls, options.connections);
    Server::builder()
        .layer(CountCallsLayer::new(options.partial_bytes_max))
        .accept_http1(true)
        .max_concurrent_streams(options.streams_max)
        .http2_keepalive_interval(options.ping_interval)
        .http2_keepalive_timeout(Some(options.ping_timeout))
        .http2_max_pending_accept_reset_streams(Some(GIVEN_UP_UNSEEN_MAX))
        // Counts over the connection's whole lifetime, so long ones would reach any limit. `pace.rs` limits the cost of
        // resets.
        .http2_max_local_error_reset_streams(None)
        .http2_max_header_list_size(METADATA_BYTES_MAX)
        .initial_stream_window_size(options.windows.stream_bytes)
        .initial_connection_window_size(options.windows.connection_bytes)
        .serve_with_incoming_shutdown(handler, incoming, stop)
        .await
        .map_err(io::Error::other)
}

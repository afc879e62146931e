//! Serves HTTP/2 and HTTP/1 on one listener.
//!
//! ```text
//!   listener.rs -> accept.rs -> a connection -> calls.rs -> the handler of the port
//!
//!   a connection:  socket.rs, maybe_tls.rs, batched_writes.rs and connection.rs, run by connection_task.rs
//! ```
//!
//! With hyper directly: tonic's server clones and boxes a stack of services for every request.
//!
//! A client's connection is drained (GOAWAY) after a response that names another primary. A load balancer or DNS
//! chooses a cluster only for new connections.

#[cfg(test)]
pub mod tests;

pub(super) mod batched_writes;

mod head_timer;

mod connection_task;

pub(super) mod calls;

mod connection;

mod socket;

mod maybe_tls;

pub(super) mod listener;

mod accept;

use std::future::Future;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use calls::ConnectionService;
use connection_task::{CallExecutor, ConnectionTask};
use futures::StreamExt as _;
use head_timer::HeadTimer;
use holdfast_base::rt;
use holdfast_base::rt::watch::WatchReceiver as _;
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::server::conn::auto::Builder;
use tokio::sync::mpsc;

use super::limits::connections::Connection;
use super::limits::run_queue::RunQueue;
use super::{BoundListener, Handler, ServerOptions};

/// From the first byte of an HTTP/1 request to the end of its head.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// Cancelled calls per connection that the library has not passed on; with more, it closes the connection. `pace.rs`
/// keeps clients below this.
const GIVEN_UP_UNSEEN_MAX: usize = 16 * 1024;
/// Total size of a request's metadata, with 32 bytes per pair.
const METADATA_BYTES_MAX: u32 = 256 * 1024;
/// With the default of 16 KiB, a large append takes many reads and writes.
const PEER_FRAME_BYTES_MAX: u32 = 256 * 1024;
/// A connection is drained no sooner, so that a client that reaches only secondaries does not reconnect in a loop.
const DRAIN_AGE_MIN: Duration = Duration::from_millis(500);

/// Serves until `stop` resolves, then lets active requests finish.
pub async fn serve(
    bound: BoundListener,
    handler: Handler,
    options: ServerOptions,
    stop: impl Future<Output = ()> + Send,
) -> io::Result<()> {
    // Both channels only signal that their senders are dropped.
    let (accepting, stopped) = rt::watch::channel(());
    let (open, mut closed) = mpsc::channel::<()>(1);
    let queue = if options.is_peer_port { RunQueue::for_peers() } else { RunQueue::for_clients() };
    let incoming = accept::incoming(bound.listener, bound.tls, options.connections.clone(), queue.clone());
    let mut incoming = Box::pin(incoming.take_until(stop));
    while let Some(stream) = incoming.next().await {
        let queue = queue.for_connection();
        let service = ConnectionService {
            handler: handler.clone(),
            info: stream.info(),
            queue: queue.clone(),
            is_peer_port: options.is_peer_port,
        };
        let head_timer = HeadTimer(Arc::clone(&service.info.connection));
        let drained = drain_due(Arc::clone(&service.info.connection), rt::now());
        let stream = super::injected_faults::WithInjectedFaults::new(stream, options.is_peer_port);
        let (task, executor) = ConnectionTask::new(queue.clone());
        let connection =
            builder(&options, executor, head_timer).serve_connection(TokioIo::new(stream), service).into_owned();
        let (mut stopped, open) = (stopped.clone(), open.clone());
        // The connections of members carry the calls of many clients.
        let may_drain = !options.is_peer_port;
        let running = task.run(Box::pin(async move {
            let mut connection = pin!(connection);
            let ended = tokio::select! {
                biased;
                _ = stopped.changed() => None,
                () = drained, if may_drain => None,
                result = &mut connection => Some(result),
            };
            let result = match ended {
                Some(result) => result,
                None => {
                    connection.as_mut().graceful_shutdown();
                    connection.await
                }
            };
            if let Err(error) = result {
                tracing::debug!(%error, "connection failed");
            }
            drop(open);
        }));
        queue.spawn(Box::pin(running));
    }
    // Closes the port first, so that clients go to another member.
    drop((incoming, accepting, open));
    closed.recv().await;
    Ok(())
}

async fn drain_due(connection: Arc<Connection>, accepted: rt::Instant) {
    connection.drain_requested().await;
    rt::sleep(DRAIN_AGE_MIN.saturating_sub(rt::elapsed_since(accepted))).await;
}

fn builder(options: &ServerOptions, executor: CallExecutor, head_timer: HeadTimer) -> Builder<CallExecutor> {
    let mut builder = Builder::new(executor);
    builder.http1().timer(head_timer).header_read_timeout(HEAD_TIMEOUT);
    builder
        .http2()
        .timer(TokioTimer::new())
        // As grpc-go, which sends none.
        .auto_date_header(false)
        .max_concurrent_streams(options.streams_max)
        .keep_alive_interval(options.ping_interval)
        .keep_alive_timeout(options.ping_timeout)
        .max_pending_accept_reset_streams(GIVEN_UP_UNSEEN_MAX)
        // Counts over the connection's whole lifetime, so long ones would reach any limit. `pace.rs` limits the cost of
        // resets.
        .max_local_error_reset_streams(None)
        .max_frame_size(options.is_peer_port.then_some(PEER_FRAME_BYTES_MAX))
        .max_header_list_size(METADATA_BYTES_MAX)
        .initial_stream_window_size(options.windows.stream_bytes)
        .initial_connection_window_size(options.windows.connection_bytes);
    builder
}

//! The socket of an accepted connection: counted, closable, and with detection of vanished clients.
//!
//! If a client's machine or network fails, its connection stays open. This is detected within 30 s:
//!
//! - *Without data in transit*, by the kernel's keep-alive probes.
//! - *With data in transit*, by the time of the last acknowledgement ([`is_unreachable`]), because the kernel sends no
//!   probes, and retransmits for a quarter of an hour. `TCP_USER_TIMEOUT` would also close connections to slow or
//!   paused clients.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio_util::either::Either;
use tonic::transport::server::TcpConnectInfo;

use super::listener::{Stream, unmapped};
use crate::net::limits::connections::{ConnectionCommand, ConnectionSlot};

/// Idle time before the first probe.
const KEEPALIVE_TIME: Duration = Duration::from_secs(15);
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);
const KEEPALIVE_PROBES: u32 = 3;
/// Maximum time without an acknowledgement. Longer than [`KEEPALIVE_TIME`], so that a reachable client has answered a
/// probe.
const UNREACHABLE_AFTER: Duration = Duration::from_secs(20);

#[derive(Debug)]
pub struct Socket {
    // Dropped in this order: release the slot after the descriptor.
    stream: Stream,
    slot: ConnectionSlot,
    /// Returned by the next read.
    peeked: Option<u8>,
}

impl Socket {
    pub fn new(stream: Stream, slot: ConnectionSlot) -> io::Result<Self> {
        if let Either::Left(tcp) = &stream {
            // Send small responses at once: Nagle's algorithm would cost clients with delayed acknowledgements 40 ms.
            tcp.set_nodelay(true)?;
            set_keepalive(tcp)?;
        }
        Ok(Self { stream, slot, peeked: None })
    }

    /// `None` for a Unix socket.
    fn tcp(&self) -> Option<&TcpStream> {
        match &self.stream {
            Either::Left(tcp) => Some(tcp),
            Either::Right(_) => None,
        }
    }

    pub fn addresses(&self) -> TcpConnectInfo {
        TcpConnectInfo {
            local_addr: self.tcp().and_then(|tcp| tcp.local_addr().ok()).map(unmapped),
            remote_addr: self.tcp().and_then(|tcp| tcp.peer_addr().ok()).map(unmapped),
        }
    }

    pub fn slot(&self) -> &ConnectionSlot {
        &self.slot
    }

    /// The next byte, without consuming it. `None` at the end of the stream.
    pub async fn peek(&mut self) -> io::Result<Option<u8>> {
        let mut byte = [0];
        self.peeked = (self.read(&mut byte).await? > 0).then_some(byte[0]);
        Ok(self.peeked)
    }

    fn handle_command(&self, context: &Context<'_>) -> io::Result<()> {
        let connection = self.slot.connection();
        match connection.next_command(context.waker()) {
            ConnectionCommand::Continue => Ok(()),
            ConnectionCommand::Check if self.tcp().is_some_and(is_unreachable) => {
                connection.close_unreachable();
                Err(io::Error::new(io::ErrorKind::TimedOut, "client unreachable: no acknowledgements"))
            }
            ConnectionCommand::Check => Ok(()),
            ConnectionCommand::Close => Err(io::Error::new(io::ErrorKind::ConnectionAborted, "closed by this server")),
        }
    }
}

fn set_keepalive(stream: &TcpStream) -> io::Result<()> {
    let keepalive =
        TcpKeepalive::new().with_time(KEEPALIVE_TIME).with_interval(KEEPALIVE_INTERVAL).with_retries(KEEPALIVE_PROBES);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// Whether sent data was not acknowledged for [`UNREACHABLE_AFTER`].
#[cfg(target_os = "linux")]
fn is_unreachable(stream: &TcpStream) -> bool {
    let Some(info) = tcp_info(stream) else { return false };
    // Slow readers answer probes of their closed window, so two unanswered ones count like data.
    let is_waiting = info.tcpi_unacked > 0 || info.tcpi_probes > 1;
    is_waiting && u128::from(info.tcpi_last_ack_recv) >= UNREACHABLE_AFTER.as_millis()
}

#[cfg(not(target_os = "linux"))]
fn is_unreachable(_: &TcpStream) -> bool {
    false
}

/// See tcp(7), `TCP_INFO`.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "no library has this option")]
fn tcp_info(stream: &TcpStream) -> Option<libc::tcp_info> {
    use std::os::fd::AsRawFd;

    // SAFETY: all fields are integers, for which zeros are a value.
    let mut info: libc::tcp_info = unsafe { std::mem::zeroed() };
    let mut length = libc::socklen_t::try_from(size_of::<libc::tcp_info>()).ok()?;
    // SAFETY: `stream` is borrowed, so its descriptor is open; the kernel writes at most `length` bytes to `info`.
    let result = unsafe {
        libc::getsockopt(stream.as_raw_fd(), libc::IPPROTO_TCP, libc::TCP_INFO, (&raw mut info).cast(), &raw mut length)
    };
    (result == 0).then_some(info)
}

impl AsyncRead for Socket {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        this.handle_command(context)?;
        if let Some(byte) = this.peeked.take_if(|_| buffer.remaining() > 0) {
            buffer.put_slice(&[byte]);
            return Poll::Ready(Ok(()));
        }
        let before = buffer.filled().len();
        ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
        if buffer.filled().len() > before {
            this.slot.connection().record_read();
        }
        Poll::Ready(Ok(()))
    }
}

/// Writes check for orders too, for connections that only wait to send. So do flushes, because HTTP/1 neither reads nor
/// writes while a pipelined request waits for the one before it.
impl AsyncWrite for Socket {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.handle_command(context)?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.handle_command(context)?;
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.handle_command(context)?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

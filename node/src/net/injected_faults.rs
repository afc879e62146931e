//! Applies the fault of a game day to a connection between members.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use holdfast_base::rt::{self, InjectedFault};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// `stream` must buffer what is written until it is flushed.
#[derive(Debug)]
pub struct WithInjectedFaults<S> {
    stream: S,
    /// Connections of clients are not affected.
    is_peer: bool,
    /// Since the first write after a flush.
    delay: Option<Pin<Box<rt::Sleep>>>,
}

impl<S> WithInjectedFaults<S> {
    pub fn new(stream: S, is_peer: bool) -> Self {
        Self { stream, is_peer, delay: None }
    }

    /// Fails while the member is cut off.
    fn fault(&self) -> io::Result<Option<InjectedFault>> {
        match self.is_peer.then(rt::injected_fault).flatten() {
            Some(InjectedFault::Isolation) => Err(io::Error::new(io::ErrorKind::ConnectionReset, "game day")),
            fault => Ok(fault),
        }
    }

    fn before_write(&mut self) -> io::Result<()> {
        if let Some(InjectedFault::Latency(delay)) = self.fault()? {
            self.delay.get_or_insert_with(|| Box::pin(rt::sleep(delay)));
        }
        Ok(())
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for WithInjectedFaults<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.fault()?;
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for WithInjectedFaults<S> {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.before_write()?;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.before_write()?;
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if let Some(delay) = &mut self.delay {
            ready!(delay.as_mut().poll(context));
        }
        ready!(Pin::new(&mut self.stream).poll_flush(context))?;
        self.delay = None;
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

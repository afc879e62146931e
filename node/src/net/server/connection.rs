//! An accepted connection, as seen by the HTTP/2 library.

use std::io;
use std::mem::MaybeUninit;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tonic::transport::server::TcpConnectInfo;

use super::batched_writes::BatchedWrites;
use super::maybe_tls::MaybeTlsStream;
use crate::net::ClientCertificate;
use crate::net::http2::rewrite_authority::AuthorityRewriter;
use crate::net::limits::connections::Connection;

/// Read size while bytes must be inspected.
const READ_BYTES: usize = 16 * 1024;

/// Reads go through [`AuthorityRewriter`], writes through [`BatchedWrites`].
#[derive(Debug)]
pub struct ServerConnection {
    stream: BatchedWrites<MaybeTlsStream>,
    certificate: Option<ClientCertificate>,
    authority_rewriter: AuthorityRewriter,
    /// Inspected, but not read yet.
    inspected: BytesMut,
}

impl ServerConnection {
    pub fn new(stream: MaybeTlsStream, certificate: Option<ClientCertificate>) -> Self {
        let stream = BatchedWrites::for_server(stream);
        Self { stream, certificate, authority_rewriter: AuthorityRewriter::default(), inspected: BytesMut::new() }
    }

    pub fn info(&self) -> ConnectionInfo {
        let socket = self.stream.get_ref().socket();
        ConnectionInfo {
            tcp: socket.addresses(),
            certificate: self.certificate.clone(),
            connection: Arc::clone(socket.slot().connection()),
        }
    }

    /// Writes, then limits reads if the client does not take its responses.
    fn poll_and_pace<T>(&mut self, write: impl FnOnce(Pin<&mut BatchedWrites<MaybeTlsStream>>) -> T) -> T {
        let written = write(Pin::new(&mut self.stream));
        self.authority_rewriter.pace.set_blocked(self.stream.is_blocked());
        written
    }
}

impl AsyncRead for ServerConnection {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        loop {
            if !this.inspected.is_empty() {
                let length = this.inspected.len().min(buffer.remaining());
                buffer.put_slice(&this.inspected[..length]);
                this.inspected.advance(length);
                return Poll::Ready(Ok(()));
            }
            ready!(this.authority_rewriter.pace.poll_read(context));
            if this.authority_rewriter.is_empty() {
                let before = buffer.filled().len();
                ready!(Pin::new(&mut this.stream).poll_read(context, buffer))?;
                let arrived = &buffer.filled()[before..];
                let passable = this.authority_rewriter.pass_through_len(arrived);
                let is_end = arrived.is_empty();
                this.authority_rewriter.rewrite(&arrived[passable..], &mut this.inspected);
                buffer.set_filled(before + passable);
                if passable > 0 || is_end {
                    return Poll::Ready(Ok(()));
                }
                continue;
            }
            let mut bytes = [MaybeUninit::uninit(); READ_BYTES];
            let mut arrived = ReadBuf::uninit(&mut bytes);
            ready!(Pin::new(&mut this.stream).poll_read(context, &mut arrived))?;
            if arrived.filled().is_empty() {
                // End of the stream. Drop the incomplete frame that is held.
                return Poll::Ready(Ok(()));
            }
            this.authority_rewriter.rewrite(arrived.filled(), &mut this.inspected);
        }
    }
}

impl AsyncWrite for ServerConnection {
    fn poll_write(mut self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_and_pace(|stream| stream.poll_write(context, bytes))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.poll_and_pace(|stream| stream.poll_write_vectored(context, slices))
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_and_pace(|stream| stream.poll_flush(context))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.poll_and_pace(|stream| stream.poll_shutdown(context))
    }
}

/// What the requests of a connection know about it.
#[derive(Debug)]
pub struct ConnectionInfo {
    pub tcp: TcpConnectInfo,
    pub certificate: Option<ClientCertificate>,
    pub connection: Arc<Connection>,
}

//! A connection that is established only when the member has answered the HTTP/2 preface.
//!
//! TCP connects even to a paused process, and in TLS 1.3 the server checks the client's certificate after the client's
//! handshake, so a rejection would end the first message without a reason. HTTP/2 servers must answer the preface, so
//! it is sent here, and dropped when the library sends it.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};

/// The client preface of every HTTP/2 connection (RFC 9113, 3.4).
const CLIENT_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Buffer for the member's first bytes.
const FIRST_READ_BYTES: usize = 1024;

/// A connection whose preface was sent and answered.
#[derive(Debug)]
pub struct PrefacedStream<S> {
    stream: S,
    /// Received, but not read yet.
    received: BytesMut,
    /// Bytes of the preface that the library has yet to repeat.
    preface_bytes_left: usize,
}

impl<S: AsyncRead + AsyncWrite + Unpin> PrefacedStream<S> {
    pub async fn new(mut stream: S) -> io::Result<Self> {
        stream.write_all(CLIENT_PREFACE).await?;
        stream.flush().await?;
        let mut received = BytesMut::with_capacity(FIRST_READ_BYTES);
        if stream.read_buf(&mut received).await? == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "connection closed before the HTTP/2 preface"));
        }
        Ok(Self { stream, received, preface_bytes_left: CLIENT_PREFACE.len() })
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for PrefacedStream<S> {
    fn poll_read(self: Pin<&mut Self>, context: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        if this.received.is_empty() {
            return Pin::new(&mut this.stream).poll_read(context, buffer);
        }
        let length = this.received.len().min(buffer.remaining());
        buffer.put_slice(&this.received[..length]);
        this.received.advance(length);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for PrefacedStream<S> {
    fn poll_write(self: Pin<&mut Self>, context: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let this = self.get_mut();
        if this.preface_bytes_left == 0 {
            return Pin::new(&mut this.stream).poll_write(context, bytes);
        }
        let length = this.preface_bytes_left.min(bytes.len());
        this.preface_bytes_left -= length;
        Poll::Ready(Ok(length))
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.preface_bytes_left == 0 {
            return Pin::new(&mut self.stream).poll_write_vectored(context, slices);
        }
        let first = slices.iter().find(|slice| !slice.is_empty()).map_or(&[][..], |slice| &**slice);
        self.poll_write(context, first)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(context)
    }

    fn poll_shutdown(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn preface_is_sent_once_and_the_first_bytes_are_kept() {
        let (ours, mut theirs) = tokio::io::duplex(1024);
        theirs.write_all(b"first").await.unwrap();
        let mut prefaced = PrefacedStream::new(ours).await.unwrap();
        // Like the library, in pieces and followed by data.
        prefaced.write_all(&CLIENT_PREFACE[..10]).await.unwrap();
        prefaced.write_all(&[&CLIENT_PREFACE[10..], b"more"].concat()).await.unwrap();
        theirs.write_all(b" second").await.unwrap();
        let mut received = [0; 12];
        prefaced.read_exact(&mut received).await.unwrap();
        assert_eq!(&received, b"first second");
        drop(prefaced);
        let mut arrived = Vec::new();
        theirs.read_to_end(&mut arrived).await.unwrap();
        assert_eq!(arrived, [CLIENT_PREFACE, b"more"].concat());
    }

    #[tokio::test]
    async fn connection_closed_without_data_is_an_error() {
        let (ours, theirs) = tokio::io::duplex(1024);
        drop(theirs);
        PrefacedStream::new(ours).await.unwrap_err();
    }
}

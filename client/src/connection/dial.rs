//! Connections, plain or TLS, that count as established only once the server has answered.
//!
//! The kernel accepts connections for a hanging process, and TLS 1.3 clients finish the handshake before the server
//! checks their certificate. A request sent then would have an unknown outcome. So the client sends the HTTP/2
//! connection preface itself and waits for the server's SETTINGS. The preface is dropped when the HTTP/2 library sends
//! it again.

use std::io;
use std::path::PathBuf;
use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::{Buf, BytesMut};
use http::Uri;
use hyper_util::rt::TokioIo;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, ReadBuf};
use tokio::net::{TcpStream, UnixStream};

const HTTP_PORT: u16 = 80;
#[cfg(feature = "tls")]
const HTTPS_PORT: u16 = 443;
/// The HTTP/2 connection preface (RFC 9113, 3.4).
const HTTP2_PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
/// Buffer for the server's first bytes.
const FIRST_READ_BYTES_MAX: usize = 1024;
/// First bytes of a server that speaks HTTP/1 only.
const HTTP_1: &[u8] = b"HTTP/1";
/// First bytes of a server that expects TLS: an alert record (RFC 8446, 5.1). Go's and Holdfast's servers answer in
/// HTTP/1 instead, with the words of `TLS_REQUIRED_TEXT`.
const TLS_ALERT: &[u8] = &[0x15, 0x03];
const TLS_REQUIRED_TEXT: &[u8] = b"HTTPS server";

pub(crate) trait Stream: AsyncRead + AsyncWrite + Send + Unpin {}
impl<S: AsyncRead + AsyncWrite + Send + Unpin> Stream for S {}

type Connection<S> = TokioIo<PrefacedStream<S>>;

/// Connects to the Unix `socket`, or else to the host of `uri`, and waits for its first bytes.
pub(crate) async fn connect(uri: Uri, socket: Option<PathBuf>) -> io::Result<Connection<Box<dyn Stream>>> {
    let stream = open(host_of(&uri), uri.port_u16().unwrap_or(HTTP_PORT), socket).await?;
    Ok(TokioIo::new(PrefacedStream::new(stream).await?))
}

/// Like [`connect`], with TLS; the server's certificate must match the host.
#[cfg(feature = "tls")]
pub(crate) async fn connect_tls(
    uri: Uri,
    socket: Option<PathBuf>,
    tls: crate::Tls,
) -> io::Result<Connection<tokio_rustls::client::TlsStream<Box<dyn Stream>>>> {
    let host = host_of(&uri);
    let name = tls.name_at(host).map_err(io::Error::other)?;
    let config = tls.config().map_err(io::Error::other)?;
    let stream = open(host, uri.port_u16().unwrap_or(HTTPS_PORT), socket).await?;
    let stream = tokio_rustls::TlsConnector::from(config).connect(name, stream).await.map_err(explain_tls_error)?;
    Ok(TokioIo::new(PrefacedStream::new(stream).await?))
}

fn host_of(uri: &Uri) -> &str {
    uri.host().unwrap_or_default().trim_start_matches('[').trim_end_matches(']')
}

async fn open(host: &str, port: u16, socket: Option<PathBuf>) -> io::Result<Box<dyn Stream>> {
    if let Some(path) = socket {
        return Ok(Box::new(UnixStream::connect(path).await?));
    }
    let stream = TcpStream::connect((host, port)).await?;
    stream.set_nodelay(true)?;
    Ok(Box::new(stream))
}

/// Replaces rustls' "corrupt message" error of a handshake with a server that does not speak TLS.
#[cfg(feature = "tls")]
fn explain_tls_error(error: io::Error) -> io::Error {
    let is_no_tls = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<rustls::Error>())
        .is_some_and(|inner| matches!(inner, rustls::Error::InvalidMessage(_)));
    if is_no_tls {
        io::Error::other("server does not speak TLS; use http:// in the endpoint, and no TLS options")
    } else {
        error
    }
}

/// A connection whose preface was sent and answered.
#[derive(Debug)]
pub(crate) struct PrefacedStream<S> {
    stream: S,
    /// Received from the server and not read yet.
    received: BytesMut,
    /// Bytes of the preface that the HTTP/2 library will still send again.
    preface_bytes_left: usize,
}

impl<S: AsyncRead + AsyncWrite + Unpin> PrefacedStream<S> {
    async fn new(mut stream: S) -> io::Result<Self> {
        stream.write_all(HTTP2_PREFACE).await?;
        stream.flush().await?;
        let mut message = BytesMut::with_capacity(FIRST_READ_BYTES_MAX);
        if stream.read_buf(&mut message).await? == 0 {
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, "connection closed before the HTTP/2 preface"));
        }
        if message.starts_with(TLS_ALERT)
            || message.windows(TLS_REQUIRED_TEXT.len()).any(|words| words == TLS_REQUIRED_TEXT)
        {
            return Err(io::Error::other("server requires TLS; use https:// in the endpoint"));
        }
        if message.starts_with(HTTP_1) {
            return Err(io::Error::other("server speaks HTTP/1, not gRPC; use the client URL of a member"));
        }
        Ok(Self { stream, received: message, preface_bytes_left: HTTP2_PREFACE.len() })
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
    async fn preface_is_sent_once_and_first_bytes_are_kept() {
        let (ours, mut theirs) = tokio::io::duplex(1024);
        theirs.write_all(b"first").await.expect("buffer space");
        let mut prefaced = PrefacedStream::new(ours).await.expect("answered");
        // As the library sends it: in several writes, followed by more data.
        prefaced.write_all(&HTTP2_PREFACE[..10]).await.expect("sent");
        prefaced.write_all(&[&HTTP2_PREFACE[10..], b"more"].concat()).await.expect("sent");
        theirs.write_all(b" second").await.expect("buffer space");
        let mut heard = [0; 12];
        prefaced.read_exact(&mut heard).await.expect("all of it");
        assert_eq!(&heard, b"first second");
        drop(prefaced);
        let mut arrived = Vec::new();
        theirs.read_to_end(&mut arrived).await.expect("all of it");
        assert_eq!(arrived, [HTTP2_PREFACE, b"more"].concat());
    }

    #[tokio::test]
    async fn connect_fails_when_server_closes_without_response() {
        let (ours, theirs) = tokio::io::duplex(1024);
        drop(theirs);
        PrefacedStream::new(ours).await.expect_err("the server is gone");
    }

    #[tokio::test]
    async fn connect_error_names_wrong_protocol() {
        let in_words = b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";
        let other = b"HTTP/1.1 400 Bad Request";
        for (first, expected) in
            [(TLS_ALERT, "https://"), (in_words.as_slice(), "https://"), (other.as_slice(), "HTTP/1")]
        {
            let (ours, mut theirs) = tokio::io::duplex(1024);
            theirs.write_all(first).await.expect("buffer space");
            let error = PrefacedStream::new(ours).await.expect_err("no HTTP/2").to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}

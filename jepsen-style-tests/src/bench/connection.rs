//! Unary gRPC calls directly on HTTP/2.
//!
//! The generator shares the cores with the servers, so its own cost pulls every ratio towards 1. tonic's channel passes
//! each call through three tasks; here one task runs a connection with all its callers.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::RecvStream;
use h2::client::SendRequest;
use http::header::{CONTENT_TYPE, TE};
use http::{HeaderMap, HeaderValue, Method, Request, Uri};
use prost::Message;
use tokio::net::TcpStream;
use tokio::time::timeout;
use tonic::{Code, Status};

use crate::bench::cluster::CALL_LIMIT;
use crate::bench::error::BenchError;

pub const GRPC: HeaderValue = HeaderValue::from_static("application/grpc");
/// A flag for compression, and the length.
const PREFIX_BYTES: usize = 5;
/// Flow control must not limit a run.
pub const WINDOW_BYTES: u32 = 8 * 1024 * 1024;

/// Reads and writes for all callers. Poll it for as long as they run.
pub type Connection = h2::client::Connection<TcpStream>;

/// Clones share the connection.
#[derive(Clone)]
pub struct Caller {
    streams: SendRequest<Bytes>,
    pub put: Uri,
    pub range: Uri,
}

/// `url` is `http://host:port`.
pub async fn connect(url: &str) -> Result<(Caller, Connection), BenchError> {
    let connecting = async {
        let uri = |method| format!("{url}/etcdserverpb.KV/{method}").parse::<Uri>();
        let socket = TcpStream::connect(url.trim_start_matches("http://")).await?;
        socket.set_nodelay(true)?;
        let mut settings = h2::client::Builder::new();
        settings.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES).enable_push(false);
        let (streams, connection) = settings.handshake(socket).await?;
        Ok::<_, Box<dyn std::error::Error>>((Caller { streams, put: uri("Put")?, range: uri("Range")? }, connection))
    };
    let connected = timeout(CALL_LIMIT, connecting).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    connected.map_err(|error| BenchError::Call { what: "connect", url: url.to_owned(), why: error.to_string() })
}

impl Caller {
    /// `Unavailable` if the connection or the stream fails.
    pub async fn call<A: Message + Default>(
        &mut self,
        method: Uri,
        metadata: HeaderMap,
        message: &impl Message,
    ) -> Result<A, Status> {
        let mut request = Request::new(());
        (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) = (Method::POST, method, metadata);
        request.headers_mut().insert(CONTENT_TYPE, GRPC);
        request.headers_mut().insert(TE, HeaderValue::from_static("trailers"));
        let exchanged = self.exchange(request, frame(message)).await;
        let (body, trailers) = exchanged.map_err(|error| Status::unavailable(error.to_string()))?;
        match Status::from_header_map(&trailers) {
            Some(status) if status.code() == Code::Ok => unframe(body),
            Some(status) => Err(status),
            None => Err(Status::internal("response without grpc-status")),
        }
    }

    /// Returns the body, and the last headers: a failed call has no trailers.
    async fn exchange(&mut self, request: Request<()>, body: Bytes) -> Result<(Bytes, HeaderMap), h2::Error> {
        std::future::poll_fn(|context| self.streams.poll_ready(context)).await?;
        let (response, mut stream) = self.streams.send_request(request, false)?;
        stream.send_data(body, true)?;
        let (head, mut stream) = response.await?.into_parts();
        Ok((read_body(&mut stream).await?, stream.trailers().await?.unwrap_or(head.headers)))
    }
}

pub async fn read_body(stream: &mut RecvStream) -> Result<Bytes, h2::Error> {
    let mut body = BytesMut::new();
    while let Some(data) = stream.data().await.transpose()? {
        stream.flow_control().release_capacity(data.len())?;
        body.extend_from_slice(&data);
    }
    Ok(body.freeze())
}

pub fn frame(message: &impl Message) -> Bytes {
    let length = message.encoded_len();
    let mut frame = BytesMut::with_capacity(PREFIX_BYTES + length);
    frame.put_u8(0);
    frame.put_u32(u32::try_from(length).expect("a message is far below 4 GiB"));
    message.encode(&mut frame).expect("a buffer that grows");
    frame.freeze()
}

pub fn unframe<A: Message + Default>(mut body: Bytes) -> Result<A, Status> {
    if body.len() < PREFIX_BYTES || body.get_u8() != 0 || body.get_u32() as usize != body.len() {
        return Err(Status::internal("body is not one uncompressed message"));
    }
    A::decode(body).map_err(|error| Status::internal(error.to_string()))
}

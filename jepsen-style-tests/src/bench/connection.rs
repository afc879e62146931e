//! gRPC calls directly on HTTP/2.
//!
//! The generator shares the cores with the servers, so its own cost pulls every ratio towards 1. tonic's channel passes
//! each call through three tasks; here one task runs a connection with all its callers.

use bytes::{Buf as _, BufMut as _, Bytes, BytesMut};
use h2::client::{ResponseFuture, SendRequest};
use h2::{RecvStream, SendStream};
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
    pub txn: Uri,
    /// `None` once the server has shown that it lacks this method.
    pub extended_txn: Option<Uri>,
    pub watch: Uri,
}

/// The responses of a streaming call.
pub struct ResponseStream {
    /// The server ends the call when this is closed.
    _requests: SendStream<Bytes>,
    responses: RecvStream,
    received: BytesMut,
}

/// `url` is `http://host:port`.
pub async fn connect(url: &str) -> Result<(Caller, Connection), BenchError> {
    let connecting = async {
        let uri = |method| format!("{url}/etcdserverpb.{method}").parse::<Uri>();
        let socket = TcpStream::connect(url.trim_start_matches("http://")).await?;
        socket.set_nodelay(true)?;
        let mut settings = h2::client::Builder::new();
        settings.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES).enable_push(false);
        let (streams, connection) = settings.handshake(socket).await?;
        let extended_txn = Some(format!("{url}/holdfast.v1.GuardedKv/ExtendedTxn").parse()?);
        let (put, range, txn, watch) = (uri("KV/Put")?, uri("KV/Range")?, uri("KV/Txn")?, uri("Watch/Watch")?);
        let caller = Caller { streams, put, range, txn, extended_txn, watch };
        Ok::<_, Box<dyn std::error::Error>>((caller, connection))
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
        let (body, trailers) = self.exchange(method, metadata, frame(message)).await.map_err(unavailable)?;
        match Status::from_header_map(&trailers) {
            Some(status) if status.code() == Code::Ok => unframe(body),
            Some(status) => Err(status),
            None => Err(Status::internal("response without grpc-status")),
        }
    }

    /// Returns the body, and the last headers: a failed call has no trailers.
    async fn exchange(
        &mut self,
        method: Uri,
        metadata: HeaderMap,
        body: Bytes,
    ) -> Result<(Bytes, HeaderMap), h2::Error> {
        let (response, mut stream) = self.start_call(method, metadata).await?;
        stream.send_data(body, true)?;
        let (head, mut stream) = response.await?.into_parts();
        Ok((read_body(&mut stream).await?, stream.trailers().await?.unwrap_or(head.headers)))
    }

    /// Sends one message, and leaves the call open.
    pub async fn open_stream(&mut self, method: Uri, message: &impl Message) -> Result<ResponseStream, Status> {
        let (response, mut requests) = self.start_call(method, HeaderMap::new()).await.map_err(unavailable)?;
        requests.send_data(frame(message), false).map_err(unavailable)?;
        let responses = response.await.map_err(unavailable)?.into_body();
        Ok(ResponseStream { _requests: requests, responses, received: BytesMut::new() })
    }

    async fn start_call(
        &mut self,
        method: Uri,
        metadata: HeaderMap,
    ) -> Result<(ResponseFuture, SendStream<Bytes>), h2::Error> {
        let mut request = Request::new(());
        (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) = (Method::POST, method, metadata);
        request.headers_mut().insert(CONTENT_TYPE, GRPC);
        request.headers_mut().insert(TE, HeaderValue::from_static("trailers"));
        std::future::poll_fn(|context| self.streams.poll_ready(context)).await?;
        self.streams.send_request(request, false)
    }
}

impl ResponseStream {
    /// `Unavailable` if the call ends.
    pub async fn next<A: Message + Default>(&mut self) -> Result<A, Status> {
        loop {
            let length = self.received.get(1..PREFIX_BYTES).map(|mut length| PREFIX_BYTES + length.get_u32() as usize);
            if let Some(length) = length.filter(|length| *length <= self.received.len()) {
                return unframe(self.received.split_to(length).freeze());
            }
            let data = self.responses.data().await.ok_or_else(|| Status::unavailable("stream ended"))?;
            let data = data.map_err(unavailable)?;
            self.responses.flow_control().release_capacity(data.len()).map_err(unavailable)?;
            self.received.extend_from_slice(&data);
        }
    }
}

fn unavailable(error: h2::Error) -> Status {
    Status::unavailable(error.to_string())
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

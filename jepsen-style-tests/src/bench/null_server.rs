//! Accepts puts, answers gets with a value of the right size, and uses neither disk nor peers. Its rate and CPU are
//! those of the generator, the kernel and the HTTP/2 library.
//!
//! It has no gRPC library and no task for each call. With those it was slower than a real server, and so no ceiling.

use std::net::SocketAddr;
use std::task::Poll;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use h2::RecvStream;
use h2::server::SendResponse;
use holdfast_proto::etcdserverpb::{PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader};
use holdfast_proto::mvccpb::KeyValue;
use http::header::CONTENT_TYPE;
use http::{HeaderMap, Request, Response};
use tokio::net::{TcpListener, TcpStream};
use tonic::Status;

use crate::bench::connection::{GRPC, WINDOW_BYTES, frame, read_body, unframe};
use crate::bench::dataset::value_bytes_of;
use crate::bench::error::BenchError;

pub const VALUE_BYTES_MAX: usize = 1_000_000;

/// Of Holdfast's flags, it reads only `--listen-client-urls`.
pub async fn serve(flags: &[String]) -> Result<(), BenchError> {
    let listen = flags.iter().find_map(|flag| flag.strip_prefix("--listen-client-urls=http://")?.parse().ok());
    let hint = "set --listen-client-urls=http://IP:PORT";
    answer(listen.ok_or(BenchError::NoServer { what: "the address of the null server", hint })?).await
}

pub async fn answer(listen: SocketAddr) -> Result<(), BenchError> {
    let listener = TcpListener::bind(listen).await.map_err(BenchError::Runtime)?;
    let zeros = Bytes::from(vec![0; VALUE_BYTES_MAX]);
    loop {
        let (socket, _) = listener.accept().await.map_err(BenchError::Runtime)?;
        socket.set_nodelay(true).map_err(BenchError::Runtime)?;
        // The generator counts the errors.
        tokio::spawn(serve_connection(socket, zeros.clone()));
    }
}

/// Answers all calls that have arrived before it writes.
async fn serve_connection(socket: TcpStream, zeros: Bytes) -> Result<(), h2::Error> {
    let mut settings = h2::server::Builder::new();
    settings.initial_window_size(WINDOW_BYTES).initial_connection_window_size(WINDOW_BYTES);
    let (mut connection, mut calls) = (settings.handshake(socket).await?, FuturesUnordered::new());
    std::future::poll_fn(|context| {
        loop {
            while let Poll::Ready(accepted) = connection.poll_accept(context) {
                let Some((request, response)) = accepted.transpose()? else { return Poll::Ready(Ok(())) };
                calls.push(serve_call(request, response, &zeros));
            }
            let open = calls.len();
            while let Poll::Ready(Some(_served)) = calls.poll_next_unpin(context) {}
            if calls.len() == open {
                return Poll::Pending;
            }
        }
    })
    .await
}

async fn serve_call(
    mut request: Request<RecvStream>,
    mut response: SendResponse<Bytes>,
    zeros: &Bytes,
) -> Result<(), h2::Error> {
    let body = read_body(request.body_mut()).await?;
    let mut head = Response::new(());
    head.headers_mut().insert(CONTENT_TYPE, GRPC);
    let mut stream = response.send_response(head, false)?;
    let code = match answer_call(request.uri().path(), body, zeros) {
        Ok(message) => stream.send_data(message, false).map(|()| tonic::Code::Ok)?,
        Err(status) => status.code(),
    };
    stream.send_trailers(HeaderMap::from_iter([(Status::GRPC_STATUS, i32::from(code).into())]))
}

fn answer_call(path: &str, body: Bytes, zeros: &Bytes) -> Result<Bytes, Status> {
    let header = Some(ResponseHeader { cluster_id: 1, member_id: 1, revision: 1, raft_term: 1, leader_id: 1 });
    match path {
        "/etcdserverpb.KV/Put" => {
            unframe::<PutRequest>(body).map(|_| frame(&PutResponse { header, ..PutResponse::default() }))
        }
        "/etcdserverpb.KV/Range" => {
            let key = unframe::<RangeRequest>(body)?.key;
            let value = zeros.slice(..value_bytes_of(&key).unwrap_or(0).min(VALUE_BYTES_MAX));
            let kv = KeyValue { key, value, create_revision: 1, mod_revision: 1, version: 1, lease: 0 };
            Ok(frame(&RangeResponse { header, kvs: vec![kv], more: false, count: 1 }))
        }
        _ => Err(Status::unimplemented("puts and gets only")),
    }
}

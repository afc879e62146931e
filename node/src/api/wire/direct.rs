//! Calls Range, Put, DeleteRange and Txn without the gRPC library, because they are most calls.
//!
//! `proxy/` has read the whole message already. The library would need a copy of it and of the headers, and allocates
//! two buffers of 8 KiB for each call. It still gets all unusual requests (compressed, truncated, undecodable), so the
//! errors are its own.
//!
//! A second path like this one must gain 5 % in repeated runs. With 256 clients, this one gains 11 % of puts and 16 to
//! 25 % of gets.

use std::sync::Arc;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::Response;
use prost::Message;
use tonic::Status;
use tonic::body::Body;

use super::large_response::Reply;
use crate::api::call::RequestHead;
use crate::api::etcd::kv::KvService;

/// Starts a call. `None` if the gRPC library must handle it.
pub fn call<'a>(
    kv: &Arc<KvService>,
    path: &str,
    head: &'a RequestHead,
    message: Bytes,
) -> Option<BoxFuture<'a, Response<Body>>> {
    let (method, kv) = (path.strip_prefix("/etcdserverpb.KV/")?, Arc::clone(kv));
    macro_rules! serve {
        ($serve:ident) => {{
            let request = Message::decode(message).ok()?;
            Box::pin(async move { to_http(kv.$serve(head, request).await) })
        }};
    }
    Some(match method {
        "Range" => serve!(serve_range),
        "Put" => serve!(serve_put),
        "DeleteRange" => serve!(serve_delete_range),
        "Txn" => serve!(serve_txn),
        _ => return None,
    })
}

fn to_http<A: Message + Default>(result: Result<Reply<A>, Status>) -> Response<Body> {
    result.and_then(Reply::into_http).unwrap_or_else(Status::into_http)
}

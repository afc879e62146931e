//! The etcd v3 API as JSON over HTTP, on the client port next to gRPC.
//!
//! ```text
//!   POST /v3/kv/put {"key":"Zm9v","value":"YmFy"}
//!        |
//!     access    origins and host names of web pages           (for all ports)
//!     methods   /v3/kv/put -> etcdserverpb.KV/Put, its message types and streaming kind
//!     body      one message, or a stream of them, with size limits (request_body.rs)
//!     json      {"key":"Zm9v"} -> PutRequest, by its descriptor
//!     call      ------ gRPC call within the process ------> api/: the same services and checks
//!     json      PutResponse -> {"header":{"revision":"2",...}}
//!        |
//!   200 {"header":{...}}       a stream: one {"result":{...}} per line, as the client reads
//! ```
//!
//! - No code for individual methods: a path in the table makes a method of `api/` available.
//! - Behaves like gRPC. `docs/reference/compatibility.md` lists differences from etcd.
//! - Streams are pulled by the client, and dropped if it disconnects.
//!
//! `keys` serves `/kv` in the same way, with values as they are.

mod access;
mod call;
mod error;
pub mod json;
mod keys;
mod methods;
mod request_body;

use std::sync::Arc;

use axum::Router;
use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use axum::routing::any;
use holdfast_proto::CLIENT_DESCRIPTORS;
use http::{Method, StatusCode};
use prost_reflect::DescriptorPool;
use tonic::{Code, Status};

use crate::net;

pub use access::{AllowList, HttpAccess, PageRules, with_access_rules};

use holdfast_base::metrics::GatewayMetrics;
use holdfast_base::rt;
use holdfast_base::types::Limits;

use crate::api::message_bytes_max;
use crate::member::RequestError;
use call::StreamLimit;
use error::HttpError;
use methods::Methods;
use request_body::BodyLimits;

/// Messages and texts up to this size are converted on the async thread.
const CONVERTED_INLINE_MAX: usize = 64 * 1024;

/// Runs a conversion of `bytes`. JSON takes a second for 20 MB, so large ones run in a pool.
async fn convert<T: Send + 'static>(
    bytes: usize,
    conversion: impl FnOnce() -> Result<T, HttpError> + Send + 'static,
) -> Result<T, HttpError> {
    if bytes <= CONVERTED_INLINE_MAX {
        return conversion();
    }
    rt::conversions().run_step(conversion).await.map_err(|not_run| Status::from(RequestError::from(not_run)))?
}

#[derive(Clone)]
struct Gateway {
    grpc: net::Handler,
    methods: Arc<Methods>,
    body_limits: BodyLimits,
    stream_limit: StreamLimit,
    pages: PageRules,
    metrics: GatewayMetrics,
}

pub fn routes(grpc: &net::Handler, limits: &Limits, pages: PageRules, metrics: &GatewayMetrics) -> Router {
    let pool = DescriptorPool::decode(CLIENT_DESCRIPTORS).expect("the contract was compiled into this program");
    let gateway = Gateway {
        grpc: grpc.clone(),
        methods: Arc::new(Methods::of(&pool)),
        body_limits: BodyLimits {
            message_bytes_max: message_bytes_max(limits),
            values_max: limits.request_parts_max(),
        },
        stream_limit: StreamLimit::new(limits.streams_max),
        pages,
        metrics: metrics.clone(),
    };
    let paths = Router::new().route("/v3/{*method}", any(answer)).route("/v3beta/{*method}", any(answer));
    let keys = Router::new().route("/kv/{*key}", any(keys::answer)).route(keys::PREFIX, any(keys::answer));
    paths.route("/v3/", any(answer)).merge(keys).with_state(gateway)
}

fn has_key_in(path: &str) -> bool {
    path.starts_with(keys::PREFIX)
}

/// Whether the path belongs to the JSON API or to `/kv`.
pub fn is_for(path: &str) -> bool {
    path.trim_start_matches('/').split_once('/').is_some_and(|(first, _)| matches!(first, "v3" | "v3beta" | "kv"))
}

/// Rejects a request to the JSON API without reading it.
pub fn reject(status: Status) -> Response {
    HttpError::from(status).into_http_response()
}

async fn answer(State(gateway): State<Gateway>, request: Request) -> Response {
    let methods = Arc::clone(&gateway.methods);
    let Some(method) = methods.find(request.uri().path()) else {
        gateway.metrics.count("unknown", "unknown", StatusCode::NOT_FOUND.as_u16());
        return plain_response(StatusCode::NOT_FOUND);
    };
    let response = match &method.types {
        _ if request.method() != Method::POST => plain_response(StatusCode::METHOD_NOT_ALLOWED),
        Some(types) => call::answer(gateway.grpc, types, gateway.body_limits, gateway.stream_limit, request).await,
        None => {
            let text = format!("unknown service {}", method.service);
            HttpError::new(Code::Unimplemented, text).into_http_response()
        }
    };
    gateway.metrics.count(method.service, method.name, response.status().as_u16());
    response
}

/// As in Go.
fn plain_response(status: StatusCode) -> Response {
    (status, format!("{}\n", status.canonical_reason().unwrap_or_default())).into_response()
}

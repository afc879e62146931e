//! Keys over plain HTTP: `/kv/<key>`, with the value as the body. `proto/kv.openapi.yaml` describes it.
//!
//! ```text
//!   request   path, query and headers -> KeyRequest. What it does not understand is an error
//!   caller    the login and the host name; then gRPC calls within the process, with all their checks
//!   read      GET      Range                   a value, or a page of a prefix
//!   write     others   Txn or ExtendedTxn      If-Match and If-None-Match are its comparisons
//!   events    ?watch   Watch                   one server-sent event for each revision
//! ```
//!
//! Values come from other users, so every response forbids browsers to run, render or embed it.

mod caller;
mod events;
mod read;
mod request;
mod write;

use axum::extract::{Request, State};
use axum::response::{IntoResponse, Response};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use holdfast_proto::mvccpb::KeyValue;
use holdfast_proto::reason::Reason;
use http::{HeaderName, HeaderValue, Method, StatusCode, header};
use serde_json::{Map, Value};
use tonic::Code;

use self::caller::KeyCaller;
use self::request::{Action, KeyRequest};
use super::Gateway;
use super::error::HttpError;

/// The rest of the path is the key.
pub(super) const PREFIX: &str = "/kv/";
const METHODS: [&str; 5] = ["GET", "HEAD", "PUT", "POST", "DELETE"];
const INERT_HEADERS: [(&str, &str); 4] = [
    ("x-content-type-options", "nosniff"),
    ("content-security-policy", "sandbox; default-src 'none'"),
    ("cross-origin-resource-policy", "same-origin"),
    ("cache-control", "no-store"),
];

pub(super) async fn answer(State(gateway): State<Gateway>, request: Request) -> Response {
    let method = METHODS.into_iter().find(|method| request.method() == *method);
    let mut response = match method {
        Some(_) => serve(&gateway, request).await.unwrap_or_else(error_response),
        None => {
            let error = HttpError::new(Code::Unimplemented, format!("holdfast: use one of {}", METHODS.join(", ")));
            (
                [(header::ALLOW, METHODS.join(", "))],
                error.with_status(StatusCode::METHOD_NOT_ALLOWED).into_http_response(),
            )
                .into_response()
        }
    };
    let inert = INERT_HEADERS.map(|(name, value)| (HeaderName::from_static(name), HeaderValue::from_static(value)));
    response.headers_mut().extend(inert);
    gateway.metrics.count("kv", method.unwrap_or("unknown"), response.status().as_u16());
    response
}

async fn serve(gateway: &Gateway, request: Request) -> Result<Response, HttpError> {
    let unknown_host = gateway.pages.unknown_host(&request);
    let (parts, body) = request.into_parts();
    let request = KeyRequest::parse(&parts)?;
    let is_head = parts.method == Method::HEAD;
    let caller = KeyCaller::log_in(gateway, parts).await?;
    // A page that has rebound its name can send any header, but knows no password.
    if let Some(host) = unknown_host
        && !caller.has_checked_login().await?
    {
        return Ok(gateway.pages.reject_host(&host));
    }
    match request.action {
        Action::Get => read::value(&caller, request).await,
        Action::List(page) => read::list(&caller, request.key, page).await,
        Action::Watch { .. } if is_head => Err(invalid("a watch needs GET")),
        Action::Watch { is_prefix, start } => events::watch(caller, request.key, is_prefix, start).await,
        Action::Put { ttl_s } => write::put(&caller, request, ttl_s, body, gateway.body_limits).await,
        Action::Add { amount } => write::add(&caller, request, amount).await,
        Action::Delete { is_prefix } => write::delete(&caller, request, is_prefix).await,
    }
}

/// With the status that HTTP has for the cause, where that of its gRPC code would mislead.
fn error_response(error: HttpError) -> Response {
    let status = match error.reason {
        Some(Reason::UserEmpty | Reason::AuthFailed | Reason::OldAuthRevision | Reason::InvalidAuthToken) => {
            let challenge = [(header::WWW_AUTHENTICATE, r#"Basic realm="holdfast", charset="UTF-8""#)];
            return (challenge, error.with_status(StatusCode::UNAUTHORIZED).into_http_response()).into_response();
        }
        Some(Reason::NotACounter | Reason::CounterOverflow) => StatusCode::CONFLICT,
        Some(Reason::Compacted) => StatusCode::GONE,
        Some(Reason::Fenced) => StatusCode::PRECONDITION_FAILED,
        Some(Reason::RequestTooLarge | Reason::MessageTooLarge) => StatusCode::PAYLOAD_TOO_LARGE,
        Some(Reason::KeyReused) => StatusCode::UNPROCESSABLE_ENTITY,
        Some(Reason::NoSpace | Reason::StorageLimit) => StatusCode::INSUFFICIENT_STORAGE,
        _ => error.http_status(),
    };
    error.with_status(status).into_http_response()
}

fn invalid(cause: impl std::fmt::Display) -> HttpError {
    HttpError::new(Code::InvalidArgument, format!("holdfast: {cause}"))
}

fn key_not_found() -> HttpError {
    HttpError::new(Code::NotFound, "holdfast: key not found")
}

fn condition_failed() -> HttpError {
    let text = "holdfast: If-Match or If-None-Match does not hold; nothing was changed";
    HttpError::new(Code::FailedPrecondition, text).with_status(StatusCode::PRECONDITION_FAILED)
}

fn entity_tag(revision: i64) -> [(HeaderName, String); 1] {
    [(header::ETAG, format!("\"{revision}\""))]
}

fn json_response(body: String) -> Response {
    ([(header::CONTENT_TYPE, "application/json")], body + "\n").into_response()
}

/// As in an export: what is no UTF-8 is in `key_base64` or `value_base64`.
fn json_of(kv: &KeyValue, has_value: bool) -> Map<String, Value> {
    let field = |name: &str, bytes: &[u8]| match str::from_utf8(bytes) {
        Ok(text) => (name.to_owned(), text.into()),
        Err(_) => (format!("{name}_base64"), BASE64.encode(bytes).into()),
    };
    let revision = ("revision".to_owned(), kv.mod_revision.into());
    [field("key", &kv.key), revision].into_iter().chain(has_value.then(|| field("value", &kv.value))).collect()
}

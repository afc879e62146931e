//! Error responses to HTTP requests.
//!
//! The fields `error`, `code` and `message` of etcd up to 3.5 include those of 3.6 and later. Streams have their own
//! format, also etcd's. `detail` is Holdfast's.

use axum::response::{IntoResponse, Response};
use holdfast_proto::metadata::{DETAIL, PRIMARY, RETRY_AFTER_MS};
use holdfast_proto::reason::Reason;
use http::{HeaderMap, HeaderValue, StatusCode, header};
use serde_json::json;
use tonic::{Code, Status};

use super::json::JsonError;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct HttpError {
    pub code: Code,
    pub message: String,
    pub reason: Option<Reason>,
    status: StatusCode,
    detail: Option<String>,
    retry_after_s: Option<u64>,
    /// The URLs of the primary, if this cluster is not it.
    primary: Option<HeaderValue>,
}

impl HttpError {
    pub fn new(code: Code, message: impl Into<String>) -> Self {
        Self {
            code,
            message: message.into(),
            reason: None,
            status: http_status(code),
            detail: None,
            retry_after_s: None,
            primary: None,
        }
    }

    pub fn http_status(&self) -> StatusCode {
        self.status
    }

    /// In place of the status of the gRPC code.
    pub fn with_status(self, status: StatusCode) -> Self {
        Self { status, ..self }
    }

    pub fn http_headers(&self) -> HeaderMap {
        let mut headers = HeaderMap::new();
        headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/json"));
        if let Some(seconds) = self.retry_after_s {
            headers.insert(header::RETRY_AFTER, seconds.into());
        }
        if let Some(urls) = &self.primary {
            headers.insert(PRIMARY, urls.clone());
            // So that a load balancer chooses again. For HTTP/2, the server drains the connection instead.
            headers.insert(header::CONNECTION, HeaderValue::from_static("close"));
        }
        headers
    }

    /// For unary requests.
    pub fn into_http_response(self) -> Response {
        // To keep etcd's field order.
        let message = json!(self.message);
        let detail = self.detail.as_ref().map(|detail| format!(r#","detail":{}"#, json!(detail))).unwrap_or_default();
        let body = format!(r#"{{"error":{message},"code":{},"message":{message}{detail}}}"#, self.code as i32);
        (self.http_status(), self.http_headers(), body).into_response()
    }

    /// For the end of a stream.
    pub fn into_line(self) -> String {
        let status = self.http_status();
        let (message, http_status) = (json!(self.message), json!(status.canonical_reason().unwrap_or_default()));
        let code = self.code as i32;
        format!(
            "{{\"error\":{{\"grpc_code\":{code},\"http_code\":{},\"message\":{message},\"http_status\":{http_status},\
             \"code\":{code}}}}}\n",
            status.as_u16(),
        )
    }
}

impl From<Status> for HttpError {
    fn from(status: Status) -> Self {
        let retry_after_ms = status.metadata().get(RETRY_AFTER_MS).and_then(|ms| ms.to_str().ok()?.parse().ok());
        Self {
            reason: Reason::of(&status),
            detail: status.metadata().get(DETAIL).and_then(|detail| detail.to_str().ok()).map(str::to_owned),
            retry_after_s: retry_after_ms.map(|ms: u64| ms.div_ceil(1000)),
            primary: status.metadata().as_ref().get(PRIMARY).cloned(),
            ..Self::new(status.code(), status.message())
        }
    }
}

impl From<JsonError> for HttpError {
    fn from(malformed: JsonError) -> Self {
        Self::new(Code::InvalidArgument, malformed.to_string())
    }
}

/// As in grpc-gateway.
fn http_status(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Cancelled => StatusCode::REQUEST_TIMEOUT,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => StatusCode::BAD_REQUEST,
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn http_codes_match_grpc_gateway() {
        let http = |code: i32| http_status(Code::from_i32(code)).as_u16();
        let all: Vec<u16> = (0..=16).map(http).collect();
        assert_eq!(all, [200, 408, 500, 400, 504, 404, 409, 403, 429, 400, 409, 400, 501, 500, 503, 500, 401]);
    }

    #[test]
    fn stream_error_line_matches_grpc_gateway() {
        let line = HttpError::new(Code::Unavailable, "etcdserver: no \"leader\"").into_line();
        assert_eq!(
            line,
            "{\"error\":{\"grpc_code\":14,\"http_code\":503,\"message\":\"etcdserver: no \\\"leader\\\"\",\
             \"http_status\":\"Service Unavailable\",\"code\":14}}\n"
        );
    }

    #[test]
    fn retry_hint_becomes_retry_after() {
        let mut status = Status::resource_exhausted("etcdserver: too many requests");
        status.metadata_mut().insert(RETRY_AFTER_MS, 1500.into());
        assert_eq!(HttpError::from(status).into_http_response().headers()[header::RETRY_AFTER], "2");
    }
}

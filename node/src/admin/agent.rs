//! The probes, version and metrics of an agent, in the formats of a member.

use std::fmt::Display;

use axum::Router;
use axum::extract::RawQuery;
use axum::http::StatusCode;
use axum::response::Response;
use axum::routing::get;

use super::checks::Check;
use super::health::{CheckResult, health_response, probe_response};
use super::query::Query;
use super::{metrics_response, show_version};

/// `read` makes a linearizable read, and returns why that has failed. `render` returns the text of the metrics.
pub fn routes<Read, E>(
    read: impl Fn() -> Read + Clone + Send + Sync + 'static,
    render: impl Fn() -> Result<String, E> + Clone + Send + Sync + 'static,
) -> Router
where
    Read: Future<Output = Result<(), String>> + Send + 'static,
    E: Display,
{
    let read_for_health = read.clone();
    Router::new()
        // A restart of the agent would not bring a quorum back.
        .route("/livez", get(async || "ok\n"))
        .route("/readyz", get(move |RawQuery(raw)| readyz(read(), Query::parse(raw.as_deref()))))
        .route("/health", get(move |RawQuery(raw)| health(read_for_health(), Query::parse(raw.as_deref()))))
        .route("/version", get(show_version))
        .route("/metrics", get(move || std::future::ready(metrics_response(render()))))
}

async fn readyz(read: impl Future<Output = Result<(), String>>, query: Query) -> Response {
    let check = Check::LinearizableRead;
    if query.exclude.contains(check.name()) {
        return probe_response(&[], &query);
    }
    probe_response(&[CheckResult { check, result: read.await }], &query)
}

async fn health(read: impl Future<Output = Result<(), String>>, query: Query) -> Response {
    let result = if query.serializable { Ok(()) } else { read.await };
    match result {
        Ok(()) => health_response(StatusCode::OK, "true", ""),
        Err(reason) => health_response(StatusCode::SERVICE_UNAVAILABLE, "false", &reason),
    }
}

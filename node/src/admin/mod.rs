//! Plain HTTP endpoints for operators and their tools: health, version, metrics.
//!
//! ```text
//!   GET /health            etcd's older probe: {"health":"true","reason":""}, 503 if unhealthy
//!   GET /livez  /readyz    etcd's newer pair, with ?verbose, ?exclude=, /livez/<check>
//!   GET /primary           200 only on a member of a primary cluster, for load balancers
//!   GET /version           {"etcdserver":...,"etcdcluster":...,"storage":...,"holdfast":...}
//!   GET /metrics           Prometheus
//!   GET /console           pages for people, on the client port only; / redirects to it
//! ```
//!
//! The client port and `--listen-metrics-urls` serve the others; the peer port serves `/version` and `/health`.
//! An agent serves the probes, the version and its own metrics (`admin/agent.rs`).

mod agent;
mod checks;
mod console;
mod gauges;
mod health;
mod query;

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::State;
use axum::http::{StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;

use crate::api::{ApiOptions, Components};
use crate::replication::Replicator;

pub use agent::routes as agent_routes;
pub use console::routes as console_routes;

use holdfast_base::metrics::Metrics;
use holdfast_base::rt;

use crate::api::{ETCD_CLUSTER_VERSION, ETCD_VERSION, HOLDFAST_VERSION};
use crate::etcd_snapshot::STORAGE_VERSION;

/// Minimum interval between log lines of the same kind.
const LOG_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Clone)]
struct Admin {
    components: Components,
    replicator: Arc<Replicator>,
    metrics: Metrics,
    /// Rate limits of log lines: every request could cause one.
    unhealthy_log_limit: Arc<rt::LogLimit>,
    metrics_log_limit: Arc<rt::LogLimit>,
}

impl Admin {
    fn new(ApiOptions { components, replicator, metrics, .. }: &ApiOptions) -> Self {
        let lines = || Arc::new(rt::LogLimit::new(LOG_INTERVAL));
        Self {
            components: components.clone(),
            replicator: Arc::clone(replicator),
            metrics: metrics.clone(),
            unhealthy_log_limit: lines(),
            metrics_log_limit: lines(),
        }
    }
}

pub fn routes(options: &ApiOptions) -> Router {
    let admin = Admin::new(options);
    Router::new()
        .route("/metrics", get(show_metrics))
        .route("/livez", get(health::livez))
        .route("/livez/{check}", get(health::livez_check))
        .route("/readyz", get(health::readyz))
        .route("/readyz/{check}", get(health::readyz_check))
        .route("/primary", get(health::primary))
        .merge(health_and_version_routes())
        .with_state(admin)
}

/// Routes while the node starts: alive, but not ready, with the reason.
pub fn unready_routes(reason: impl Fn() -> String + Clone + Send + Sync + 'static) -> Router {
    let not_started = get(move || std::future::ready(health::not_started(&reason())));
    Router::new()
        .route("/livez", get(async || "ok\n"))
        .route("/readyz", not_started.clone())
        .route("/primary", not_started)
        .route("/health", get(async || health::no_leader()))
        .route("/version", get(show_version))
}

pub fn peer_routes(options: &ApiOptions) -> Router {
    health_and_version_routes().with_state(Admin::new(options))
}

fn health_and_version_routes() -> Router<Admin> {
    Router::new().route("/health", get(health::health)).route("/version", get(show_version))
}

async fn show_version() -> Response {
    let versions = serde_json::json!({
        "etcdserver": ETCD_VERSION,
        "etcdcluster": ETCD_CLUSTER_VERSION,
        "storage": STORAGE_VERSION,
        "holdfast": HOLDFAST_VERSION,
    });
    ([(header::CONTENT_TYPE, "application/json")], versions.to_string()).into_response()
}

async fn show_metrics(State(admin): State<Admin>) -> Response {
    admin.replicator.update_gauges();
    admin.replicator.migrator().update_gauges();
    match gauges::collect(&admin.components) {
        Ok(gauge_values) => admin.metrics.set_gauges(&gauge_values),
        // The counters are still shown: they may explain the error.
        Err(error) => {
            if let Some(suppressed) = admin.metrics_log_limit.admit(rt::now()) {
                tracing::warn!(%error, suppressed, "state metrics unavailable");
            }
        }
    }
    metrics_response(admin.metrics.render())
}

fn metrics_response(rendered: Result<String, impl Display>) -> Response {
    match rendered {
        Ok(text) => ([(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, format!("{error}\n")).into_response(),
    }
}

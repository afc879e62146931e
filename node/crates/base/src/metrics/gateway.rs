//! Metrics of requests to the JSON gateway. The calls behind them also count as gRPC calls.

use prometheus::{IntCounterVec, Opts, Registry};

use super::register;

#[derive(Clone, Debug)]
pub struct GatewayMetrics {
    requests: IntCounterVec,
}

impl GatewayMetrics {
    pub(super) fn register(registry: &Registry) -> Self {
        let help = "JSON requests over HTTP, by method and HTTP code; a stream counts when it begins.";
        let opts = Opts::new("holdfast_gateway_requests_total", help);
        let labels = ["grpc_service", "grpc_method", "http_code"];
        Self { requests: register(registry, IntCounterVec::new(opts, &labels)) }
    }

    /// `service` and `method` must come from a table, so that clients cannot create new time series.
    pub fn count(&self, service: &'static str, method: &'static str, http_code: u16) {
        self.requests.with_label_values(&[service, method, &http_code.to_string()]).inc();
    }
}

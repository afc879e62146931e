//! All metrics of an agent.

use prometheus::{IntCounter, IntGauge, IntGaugeVec, Opts, Registry};

use super::{ConnectionMetrics, GatewayMetrics, TlsMetrics, register, render};

/// The values that are read at each scrape.
#[derive(Clone, Debug, Default)]
pub struct AgentGauges {
    pub calls_total: u64,
    pub calls_failed_total: u64,
    pub calls_rejected_total: u64,
    pub unknown_outcomes_total: u64,
    pub retries_total: u64,
    pub hedges_total: u64,
    pub stream_resumptions_total: u64,
    pub calls: usize,
    pub streams: usize,
    pub watches: usize,
    pub memory_bytes: usize,
    /// The address of each endpoint, and whether calls go there.
    pub endpoints: Vec<(String, bool)>,
}

/// Cheap to clone.
#[derive(Clone, Debug)]
pub struct AgentMetrics {
    registry: Registry,
    pub connections: ConnectionMetrics,
    pub gateway: GatewayMetrics,
    pub tls: TlsMetrics,
}

impl AgentMetrics {
    pub fn new(version: &str) -> Self {
        let registry = Registry::new();
        let info = Opts::new("holdfast_agent_info", "Always 1.").const_label("version", version);
        register(&registry, IntGauge::with_opts(info)).set(1);
        let metrics = Self {
            connections: ConnectionMetrics::new(),
            gateway: GatewayMetrics::register(&registry),
            tls: TlsMetrics::default(),
            registry,
        };
        metrics.connections.register_in(&metrics.registry);
        metrics.tls.register_in(&metrics.registry);
        metrics
    }

    /// Prometheus' text format, version 0.0.4.
    pub fn render(&self, now: &AgentGauges) -> Result<String, prometheus::Error> {
        let totals = [
            ("calls_total", "Calls of applications.", now.calls_total),
            ("calls_failed_total", "Calls that ended with an error.", now.calls_failed_total),
            ("calls_rejected_total", "Calls rejected at a limit of the agent.", now.calls_rejected_total),
            ("unknown_outcomes_total", "Failed writes that may have been executed.", now.unknown_outcomes_total),
            ("retries_total", "Repetitions of a call that may have reached a member.", now.retries_total),
            ("hedges_total", "Late calls that were also sent to a second member.", now.hedges_total),
            ("stream_resumptions_total", "Streams that were opened again at a member.", now.stream_resumptions_total),
        ];
        let sizes = [
            ("calls_in_progress", "Calls in progress.", now.calls),
            ("streams", "Open streams of applications.", now.streams),
            ("watches", "Watches on all streams.", now.watches),
            ("memory_used_bytes", "Bytes of the messages that are being passed on.", now.memory_bytes),
        ];
        // Other code counts these values, so each scrape has a registry of its own.
        let scrape = Registry::new();
        let opts = |name: &str, help: &str| Opts::new(name, help).namespace("holdfast_agent");
        for (name, help, total) in totals {
            register(&scrape, IntCounter::with_opts(opts(name, help))).inc_by(total);
        }
        for (name, help, size) in sizes {
            register(&scrape, IntGauge::with_opts(opts(name, help))).set(i64::try_from(size).unwrap_or(i64::MAX));
        }
        let is_up = opts("endpoint_up", "0 while calls avoid the endpoint because it has failed.");
        let is_up = register(&scrape, IntGaugeVec::new(is_up, &["endpoint"]));
        for (address, is_used) in &now.endpoints {
            is_up.with_label_values(&[address]).set(i64::from(*is_used));
        }
        render([scrape.gather(), self.registry.gather()].concat())
    }
}

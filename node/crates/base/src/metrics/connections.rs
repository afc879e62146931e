//! Connections, by port: `client`, `peer` or `metrics`.

use prometheus::{IntCounter, IntCounterVec, IntGauge, IntGaugeVec, Opts, Registry};

use super::register;

/// Counts from the first connection on, before there is a registry.
#[derive(Clone, Debug)]
pub struct ConnectionMetrics {
    open: IntGaugeVec,
    max: IntGaugeVec,
    closed: IntCounterVec,
    accept_failures: IntCounterVec,
}

#[derive(Clone, Debug)]
pub struct PortMetrics {
    pub port: &'static str,
    pub open: IntGauge,
    max: IntGauge,
    /// Idle connections closed in favour of new ones.
    pub closed_idle: IntCounter,
    /// Connections closed in favour of new ones during a stream or a waiting call.
    pub closed_in_use: IntCounter,
    /// Connections closed at once, because all others were in use.
    pub rejected: IntCounter,
    /// Connections closed because the client no longer acknowledged data.
    pub closed_unreachable: IntCounter,
    /// Connections closed because their unread responses took too much memory.
    pub closed_unread: IntCounter,
    /// Connections closed because their open calls took too much memory.
    pub closed_for_memory: IntCounter,
    pub accept_failures: IntCounter,
}

impl ConnectionMetrics {
    pub fn new() -> Self {
        const VALID: &str = "names and labels here are constants that Prometheus takes";
        let gauge = |name: &str, help: &str| IntGaugeVec::new(Opts::new(name, help), &["port"]).expect(VALID);
        let counter =
            |name: &str, help: &str, labels: &[&str]| IntCounterVec::new(Opts::new(name, help), labels).expect(VALID);
        Self {
            open: gauge("holdfast_connections", "Open connections that clients or members made."),
            max: gauge("holdfast_connections_max", "Maximum number of connections; above it others are closed."),
            closed: counter(
                "holdfast_connections_closed_total",
                "Connections closed: idle, in use or rejected at the limit, unreachable, responses unread, or memory.",
                &["port", "reason"],
            ),
            accept_failures: counter(
                "holdfast_accept_failures_total",
                "Connections that the system could not accept, such as without free file descriptors.",
                &["port"],
            ),
        }
    }

    pub fn of_port(&self, port: &'static str) -> PortMetrics {
        let closed = |reason: &str| self.closed.with_label_values(&[port, reason]);
        PortMetrics {
            port,
            open: self.open.with_label_values(&[port]),
            max: self.max.with_label_values(&[port]),
            closed_idle: closed("idle"),
            closed_in_use: closed("in_use"),
            rejected: closed("rejected"),
            closed_unreachable: closed("unreachable"),
            closed_unread: closed("unread"),
            closed_for_memory: closed("call_memory"),
            accept_failures: self.accept_failures.with_label_values(&[port]),
        }
    }

    pub(super) fn register_in(&self, registry: &Registry) {
        register(registry, Ok(self.open.clone()));
        register(registry, Ok(self.max.clone()));
        register(registry, Ok(self.closed.clone()));
        register(registry, Ok(self.accept_failures.clone()));
    }
}

impl Default for ConnectionMetrics {
    fn default() -> Self {
        Self::new()
    }
}

impl PortMetrics {
    pub fn set_limit(&self, connections_max: usize) {
        self.max.set(i64::try_from(connections_max).unwrap_or(i64::MAX));
    }
}

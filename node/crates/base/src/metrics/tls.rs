//! Certificates: expiry, reloads and failed handshakes.

use std::collections::BTreeMap;
use std::path::Path;

use prometheus::core::Collector as _;
use prometheus::{IntCounter, IntCounterVec, IntGaugeVec, Opts, Registry};

use super::register;

/// Labelled by port: `client` or `peer`.
#[derive(Clone, Debug)]
pub struct TlsMetrics {
    reloads: IntCounterVec,
    reload_failures: IntCounterVec,
    handshakes_failed: IntCounterVec,
    expiry: IntGaugeVec,
}

impl Default for TlsMetrics {
    fn default() -> Self {
        const VALID: &str = "names and labels here are constants that Prometheus takes";
        let by_port = |name: &str, help: &str| IntCounterVec::new(Opts::new(name, help), &["port"]).expect(VALID);
        let help = "End of validity of a certificate in use, in Unix seconds.";
        let opts = Opts::new("holdfast_tls_certificate_expiry_timestamp_seconds", help);
        Self {
            reloads: by_port("holdfast_tls_reloads_total", "Certificate reloads."),
            reload_failures: by_port("holdfast_tls_reload_failures_total", "Failed certificate reloads."),
            handshakes_failed: by_port("holdfast_tls_handshakes_failed_total", "Failed TLS handshakes."),
            expiry: IntGaugeVec::new(opts, &["port", "file"]).expect(VALID),
        }
    }
}

impl TlsMetrics {
    pub(super) fn register_in(&self, registry: &Registry) {
        register(registry, Ok(self.reloads.clone()));
        register(registry, Ok(self.reload_failures.clone()));
        register(registry, Ok(self.handshakes_failed.clone()));
        register(registry, Ok(self.expiry.clone()));
    }

    pub fn reloads(&self, port: &str) -> IntCounter {
        self.reloads.with_label_values(&[port])
    }

    pub fn reload_failures(&self, port: &str) -> IntCounter {
        self.reload_failures.with_label_values(&[port])
    }

    pub fn handshakes_failed(&self, port: &str) -> IntCounter {
        self.handshakes_failed.with_label_values(&[port])
    }

    /// The earliest expiry of all certificates in `file`.
    pub fn set_expiry(&self, port: &str, file: &Path, at_unix_s: i64) {
        self.expiry.with_label_values(&[port, &file.display().to_string()]).set(at_unix_s);
    }

    /// The ports, each with the earliest expiry of its certificates in Unix seconds.
    pub fn expiries(&self) -> BTreeMap<String, i64> {
        let mut earliest = BTreeMap::new();
        for metric in self.expiry.collect().iter().flat_map(|family| family.get_metric()) {
            let port = metric.get_label().iter().find(|label| label.name() == "port").map_or("", |label| label.value());
            let (at, known) =
                (metric.get_gauge().get_value() as i64, earliest.entry(port.to_owned()).or_insert(i64::MAX));
            *known = at.min(*known);
        }
        earliest
    }

    pub fn forget_expiry(&self, port: &str, file: &Path) {
        // The label may not exist.
        let _missing = self.expiry.remove_label_values(&[port, &file.display().to_string()]);
    }
}

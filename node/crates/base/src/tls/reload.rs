//! Reloads certificates by polling their files, and at once on SIGHUP.
//!
//! Reloads files once two checks in a row read the same bytes: certificate and key are replaced one by one. Invalid
//! files are logged once; the old ones stay. Existing connections are not affected.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use super::certificate::{Expiry, utc};
use super::files::{Files, Fingerprint};
use super::peer_port::Certificates;
use super::port::PortTlsBuilder;
use super::{TlsError, now_unix_s, read};
use crate::env::Disk;
use crate::metrics::TlsMetrics;
use crate::rt;
use crate::tls::{PeerTls, ServerTls};

/// Polling interval.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const DAY_S: i64 = 24 * 3600;
/// Days before expiry.
const WARN_DAYS: [i64; 3] = [30, 7, 1];

#[derive(Debug)]
pub struct ReloadingPort {
    pub name: &'static str,
    builder: Arc<PortTlsBuilder>,
    pub server: Option<ServerTls>,
    pub dial: PeerTls,
    pub authorities: Certificates,
    pub chain: Certificates,
    expiries: Vec<Expiry>,
    debounce: ChangeDebounce,
}

impl ReloadingPort {
    /// Blocks.
    pub fn open(name: &'static str, rules: PortTlsBuilder, disk: &dyn Disk, now_unix_s: i64) -> Result<Self, TlsError> {
        let files = read(&rules, disk);
        let built = rules.build(&files, now_unix_s)?;
        Ok(Self {
            name,
            builder: Arc::new(rules),
            server: built.server.map(ServerTls::new),
            dial: built.dial.map(PeerTls::new).unwrap_or_default(),
            authorities: Arc::new(built.authorities.into()),
            chain: Arc::new(built.chain.into()),
            expiries: built.expiries,
            debounce: ChangeDebounce { applied: files.fingerprint(), seen: None },
        })
    }

    fn apply(&mut self, files: &Files, metrics: &TlsMetrics) {
        match self.builder.build(files, now_unix_s()) {
            Ok(built) => {
                if let (Some(slot), Some(server_config)) = (&self.server, built.server) {
                    slot.replace(server_config);
                }
                if let Some(config) = built.dial {
                    self.dial.replace(config);
                }
                for gone in self.expiries.iter().filter(|old| !built.expiries.iter().any(|new| new.file == old.file)) {
                    metrics.forget_expiry(self.name, &gone.file);
                }
                self.expiries = built.expiries;
                *self.authorities.lock() = built.authorities;
                *self.chain.lock() = built.chain;
                metrics.reloads(self.name).inc();
                tracing::info!(event = "configuration", port = self.name, "certificates reloaded");
            }
            Err(error) => {
                metrics.reload_failures(self.name).inc();
                tracing::error!(
                    port = self.name,
                    %error,
                    doc = "docs/operate/tls.md#renewing-certificates",
                    "certificate reload failed"
                );
            }
        }
    }
}

/// Debounces file changes.
#[derive(Debug)]
struct ChangeDebounce {
    applied: Fingerprint,
    seen: Option<Fingerprint>,
}

impl ChangeDebounce {
    /// Whether the contents are new, and the same as at the previous check.
    fn is_due(&mut self, now: Fingerprint) -> bool {
        if now == self.applied {
            self.seen = None;
            return false;
        }
        if self.seen.replace(now) != Some(now) {
            return false;
        }
        self.record_applied(now);
        true
    }

    fn record_applied(&mut self, now: Fingerprint) {
        self.applied = now;
        self.seen = None;
    }
}

pub async fn watch(mut watched: ReloadingPort, disk: Arc<dyn Disk>, metrics: TlsMetrics) {
    // Creates the counters, so that dashboards show zero.
    metrics.reloads(watched.name);
    metrics.reload_failures(watched.name);
    let mut warnings = ExpiryWarnings::default();
    let mut counted = 0;
    let mut requests = rt::ReloadRequests::from_now();
    loop {
        for (file, at_unix_s) in earliest_expiries(&watched.expiries) {
            metrics.set_expiry(watched.name, file, at_unix_s);
        }
        warnings.log(watched.name, &watched.expiries, now_unix_s());
        let failed = watched.server.as_ref().map_or(0, ServerTls::failed_handshakes);
        metrics.handshakes_failed(watched.name).inc_by(failed - counted);
        counted = failed;
        let is_requested = rt::timeout(POLL_INTERVAL, requests.next()).await.is_ok();
        let (rules, disk) = (Arc::clone(&watched.builder), Arc::clone(&disk));
        match rt::spawn_blocking(move || read(&rules, disk.as_ref())).await {
            Ok(files) => {
                if is_requested {
                    watched.debounce.record_applied(files.fingerprint());
                }
                if is_requested || watched.debounce.is_due(files.fingerprint()) {
                    // All members may get the same files: a panic in a library must not stop them all.
                    if let Err(panic) = rt::catch_panic(async { watched.apply(&files, &metrics) }).await {
                        metrics.reload_failures(watched.name).inc();
                        tracing::error!(
                            port = watched.name,
                            error = %panic,
                            doc = "docs/operate/tls.md#renewing-certificates",
                            "certificate reload failed"
                        );
                    }
                }
            }
            Err(error) => tracing::error!(
                port = watched.name,
                %error,
                doc = "docs/operate/tls.md#renewing-certificates",
                "certificate check failed"
            ),
        }
    }
}

/// Per file, the earliest.
fn earliest_expiries(expiries: &[Expiry]) -> BTreeMap<&Path, i64> {
    let mut ends = BTreeMap::new();
    for expiry in expiries {
        let end = ends.entry(expiry.file.as_path()).or_insert(expiry.at_unix_s);
        *end = (*end).min(expiry.at_unix_s);
    }
    ends
}

/// PastScanLimits passed, plus one after expiry.
fn passed_thresholds(at_unix_s: i64, now_unix_s: i64) -> usize {
    let left = at_unix_s - now_unix_s;
    WARN_DAYS.iter().filter(|days| left <= **days * DAY_S).count() + usize::from(left <= 0)
}

/// The last warning for each certificate.
#[derive(Default)]
struct ExpiryWarnings {
    logged_thresholds: BTreeMap<(PathBuf, i64), usize>,
}

impl ExpiryWarnings {
    fn log(&mut self, port: &str, expiries: &[Expiry], now_unix_s: i64) {
        let before = std::mem::take(&mut self.logged_thresholds);
        for expiry in expiries {
            let key = (expiry.file.clone(), expiry.at_unix_s);
            let now = passed_thresholds(expiry.at_unix_s, now_unix_s);
            if now > before.get(&key).copied().unwrap_or(0) {
                let days_left = (expiry.at_unix_s - now_unix_s).max(0) / DAY_S;
                let (file, subject, at) = (expiry.file.display(), &expiry.subject, utc(expiry.at_unix_s));
                if now > WARN_DAYS.len() {
                    tracing::warn!(
                        port,
                        %file,
                        subject,
                        at,
                        doc = "docs/operate/tls.md#renewing-certificates",
                        "certificate expired"
                    );
                } else {
                    tracing::warn!(
                        port,
                        %file,
                        subject,
                        at,
                        days_left,
                        doc = "docs/operate/tls.md#renewing-certificates",
                        "certificate expires soon"
                    );
                }
            }
            self.logged_thresholds.insert(key, now);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_expiry_threshold_is_counted() {
        let at = 100 * DAY_S;
        let seen: Vec<usize> =
            [0, 69, 70, 92, 93, 98, 99, 100].iter().map(|day| passed_thresholds(at, day * DAY_S)).collect();
        assert_eq!(seen, [0, 0, 1, 1, 2, 2, 3, 4]);
    }

    #[test]
    fn change_is_applied_once_it_is_stable() {
        let (old, half, new) = (Fingerprint([1; 32]), Fingerprint([2; 32]), Fingerprint([3; 32]));
        let mut debounce = ChangeDebounce { applied: old, seen: None };
        assert!(!debounce.is_due(old));
        assert!(!debounce.is_due(half));
        assert!(!debounce.is_due(new), "it is still changing");
        assert!(debounce.is_due(new));
        assert!(!debounce.is_due(new), "reported once");
        assert!(!debounce.is_due(half));
        assert!(!debounce.is_due(new), "and back again is nothing new");
        assert!(!debounce.is_due(half), "it was away in between");
        assert!(debounce.is_due(half));
    }
}

//! Checks that a restart could load the TLS files, and that a new connection with them to each peer would pass.
//!
//! Open connections outlive the certificates and CAs with which they began, and a member ignores invalid files. Without
//! this check, an unfinished renewal or change of the CA would show only when members restart.
//!
//! A member whose files are invalid reports a failure to connect to itself.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::future::join_all;
use holdfast_base::rt;
use holdfast_base::rt::watch::{WatchReceiver as _, WatchSender as _};
use holdfast_base::tls::{NodeTls, SelfSignedHosts};
use holdfast_base::types::{MemberId, PortTlsSettings, ServerCertSource, TlsSettings, has_tls};
use holdfast_proto::peer::{HelloRequest, ReconnectFailure};
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::health::Health;
use crate::net::{self, Dialer, NotConnected};
use crate::raft::{Purpose, peer_client};

/// While no operator requests a check.
const INTERVAL: Duration = Duration::from_secs(10);
/// Limits the handshakes that requests can cause.
const INTERVAL_MIN: Duration = Duration::from_millis(50);
/// Then a request gets the result of the check before.
const FRESH_RESULT_TIMEOUT: Duration = Duration::from_millis(200);

pub struct Reconnects {
    has_files: AtomicBool,
    requested: Notify,
    failures: Mutex<Vec<ReconnectFailure>>,
    /// When the check with these failures has begun.
    begun_at: rt::watch::Sender<Option<rt::Instant>>,
}

impl Default for Reconnects {
    fn default() -> Self {
        Self {
            has_files: false.into(),
            requested: Notify::new(),
            failures: Mutex::default(),
            begun_at: rt::watch::channel(None).0,
        }
    }
}

/// Runs as long as the node.
pub async fn run(health: Arc<Health>, mut files: TlsSettings) {
    // Loading would generate another certificate.
    for port in [&mut files.client, &mut files.peer] {
        if port.server_certificate == ServerCertSource::SelfSigned {
            *port = PortTlsSettings::default();
        }
    }
    health.reconnects.has_files.store(files.client.is_configured() || files.peer.is_configured(), Ordering::Relaxed);
    loop {
        let _is_due = rt::timeout(rt::periodic_pause(INTERVAL), Box::pin(health.reconnects.requested.notified())).await;
        let begun_at = rt::now();
        let failures = health.check_restart(&files).await;
        *health.reconnects.failures.lock() = failures;
        health.reconnects.begun_at.send_if_modified(|last| last.replace(begun_at) != Some(begun_at));
        rt::sleep(INTERVAL_MIN).await;
    }
}

impl Health {
    /// Checks again, because an operator who has just replaced a file acts on the answer.
    pub(in crate::health) async fn reconnect_failures(&self) -> Vec<ReconnectFailure> {
        if self.tls_peers().is_empty() && !self.reconnects.has_files.load(Ordering::Relaxed) {
            return Vec::new();
        }
        let (now, mut begun_at) = (rt::now(), self.reconnects.begun_at.subscribe());
        self.reconnects.requested.notify_one();
        let fresh = async { while begun_at.changed().await.is_ok() && *begun_at.borrow_watched() < Some(now) {} };
        let _fresh_or_late = rt::timeout(FRESH_RESULT_TIMEOUT, Box::pin(fresh)).await;
        self.reconnects.failures.lock().clone()
    }

    async fn check_restart(&self, files: &TlsSettings) -> Vec<ReconnectFailure> {
        let (member, hosts) = (&self.member, SelfSignedHosts::default());
        let (mut dialer, mut failures) = (member.peers().dialer().clone(), Vec::new());
        match Box::pin(NodeTls::open(files, &hosts, member.data_dir(), member.disk())).await {
            Ok(tls) if files.peer.is_configured() => dialer = dialer.with_tls(tls.dial()),
            Ok(_) => {}
            Err(error) => failures.push(ReconnectFailure { member_id: member.member_id().0, error: error.to_string() }),
        }
        let connections = self.tls_peers().into_iter().map(|(member, url)| self.reconnect(member, url, &dialer));
        failures.extend(join_all(connections).await.into_iter().flatten());
        failures
    }

    /// With their URLs. Only those that answer on an open connection: the others are reported as unreachable.
    fn tls_peers(&self) -> Vec<(MemberId, String)> {
        let peers = self.member.peers();
        let answering = peers.others().into_iter().map(MemberId).filter(|member| self.view.report(*member).is_some());
        let with_urls = answering.filter_map(|member| Some((member, peers.url_of(member.0, Purpose::Vote)?)));
        with_urls.filter(|(_, url)| has_tls(url)).collect()
    }

    /// The dialer logs a failure.
    async fn reconnect(&self, member: MemberId, url: String, dialer: &Dialer) -> Option<ReconnectFailure> {
        let mut client = peer_client(net::connect(&url, dialer).ok()?);
        // Longer than a connection may take.
        let timeout = self.member.timing().answer_timeout() * 3;
        let status = rt::timeout(timeout, Box::pin(client.hello(HelloRequest::default()))).await.ok()?.err()?;
        // A member that stops closes its port first.
        let failure = NotConnected::in_causes_of(&status).filter(|failure| !failure.is_port_closed())?;
        Some(ReconnectFailure { member_id: member.0, error: failure.to_string() })
    }
}

//! The agent: a process beside an application that gives any etcd client the failover of the Rust client.
//!
//! ```text
//!   application --> net/ --> gRPC ----------------> holdfast_agent --> holdfast_client --> members
//!                       \--> JSON --> gateway/ --/                      ^
//!                        \-> probes, metrics --> admin/ ----------------/
//! ```
//!
//! The crate `holdfast_agent` handles the calls. This folder puts a member's ports around it: listeners, limits, TLS,
//! JSON, and the rules for web pages.
//!
//! - An agent is no member. It has no log and no state, and writes no file.
//! - It starts without contact to a member, and connects at the first call.
//! - No other folder may use the client (`node/tests/tidy/importers.rs`).

mod loops;
mod readiness;
mod settings;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use holdfast_agent::{Agent as Relay, AgentOptions, AgentStats};
use holdfast_base::env::{Disk, Halt};
use holdfast_base::metrics::{AgentGauges, AgentMetrics};
use holdfast_base::rt;
use holdfast_base::tls::{NodeTls, SelfSignedHosts, TlsError, same_user_as};
use holdfast_base::types::AllowedCertNames;
use holdfast_client::{BreakerState, Client, Connector};

pub use self::settings::{AgentSettings, UpstreamSettings};
use crate::node::StartError;
use crate::node::listeners::{PortOptions, RunningServers, ServerBuilder, bind_all};
use crate::{admin, api, gateway, net};

/// Timeout for the calls in progress at shutdown.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Debug, thiserror::Error)]
pub enum AgentStartError {
    #[error(transparent)]
    Client(#[from] holdfast_client::Error),
    #[error("TLS: {0}")]
    Tls(#[from] TlsError),
    #[error(transparent)]
    Listen(#[from] StartError),
}

/// A running agent. Its ports close when it is dropped.
pub struct Agent {
    relay: Relay,
    servers: RunningServers,
}

impl Agent {
    /// Opens the ports. `connector` reaches the members, and `disk` has the certificates of the ports.
    pub async fn start(
        settings: &AgentSettings,
        connector: Arc<dyn Connector>,
        disk: &Arc<dyn Disk>,
        halt: &Halt,
    ) -> Result<Self, AgentStartError> {
        let relay = relay(settings, connector)?;
        let tls = port_tls(settings, disk).await?;
        let client_listeners = bind_all(&settings.listen_client_urls, tls.client().as_ref()).await?;
        let metrics_listeners = bind_all(&settings.listen_metrics_urls, tls.client().as_ref()).await?;
        let metrics = AgentMetrics::new(api::HOLDFAST_VERSION);
        tls.watch(&metrics.tls, halt);

        let probes = probe_routes(&relay, &metrics);
        let clients = client_handler(settings, &relay, &metrics, probes.clone());
        let pages = gateway::PageRules::new(&settings.access, &settings.advertise_client_urls);
        let options = PortOptions::new(&settings.limits, settings.keepalive, &metrics.connections);
        let mut servers = ServerBuilder::new(halt);
        servers.add_all(client_listeners, &options.client, &pages.guard(clients));
        servers.add_all(metrics_listeners, &options.metrics, &pages.guard(probes.into()));
        tracing::info!(
            urls = settings.listen_client_urls.join(","),
            endpoints = settings.upstream.endpoints.join(","),
            lent_certificate = settings.upstream.key_pair.as_ref().map(|pair| pair.certificate.display().to_string()),
            version = api::HOLDFAST_VERSION,
            "agent started"
        );
        Ok(Self { relay, servers: servers.finish() })
    }

    /// Closes the ports, ends the streams, and lets the calls in progress finish.
    pub async fn stop(&self) {
        let closed = self.servers.stop(DRAIN_TIMEOUT);
        let (is_drained, _) = futures::future::join(closed, rt::timeout(DRAIN_TIMEOUT, self.relay.shut_down())).await;
        tracing::info!(is_drained, "agent stopped");
    }
}

fn relay(settings: &AgentSettings, connector: Arc<dyn Connector>) -> Result<Relay, holdfast_client::Error> {
    let connector = Arc::new(loops::MarkingConnector(connector));
    let client = Client::with_connector(settings.upstream.endpoints.clone(), settings.client_options(), connector)?;
    let options = AgentOptions {
        advertise_client_urls: settings.advertise_client_urls.clone(),
        request_bytes_max: api::message_bytes_max(&settings.limits),
        memory_bytes_max: settings.relay_bytes_max(),
        ..AgentOptions::default()
    };
    Relay::new(client, options)
}

/// The cluster sees only the agent's certificate. So that callers gain no rights by it, theirs must name the same
/// user, unless the operator has listed the names.
async fn port_tls(settings: &AgentSettings, disk: &Arc<dyn Disk>) -> Result<NodeTls, TlsError> {
    let mut tls = settings.tls.clone();
    let admits_any_name = tls.client.trusted_ca_file.is_some() && tls.client.allowed_names == AllowedCertNames::All;
    if let Some(lent) = settings.upstream.key_pair.as_ref().filter(|_| admits_any_name) {
        tls.client.allowed_names = same_user_as(&lent.certificate, disk.as_ref())?;
    }
    // Hosts and a directory are only for generated certificates, which an agent never has.
    NodeTls::open(&tls, &SelfSignedHosts::default(), Path::new(""), disk).await
}

/// gRPC, JSON and `probes` on one port.
fn client_handler(
    settings: &AgentSettings,
    relay: &Relay,
    metrics: &AgentMetrics,
    probes: axum::Router,
) -> net::Handler {
    let relay = relay.clone();
    let grpc = loops::reject_marked_calls(net::Handler::new(move |request| relay.handle(request)));
    let pages = gateway::PageRules::new(&settings.access, &settings.advertise_client_urls);
    let json = gateway::routes(&grpc, &settings.limits, pages, &metrics.gateway);
    api::with_http(grpc, gateway::with_access_rules(probes.merge(json), settings.access.clone()))
}

fn probe_routes(relay: &Relay, metrics: &AgentMetrics) -> axum::Router {
    let quorum = readiness::QuorumCheck::new(relay.client().clone());
    let relay = relay.clone();
    let metrics = metrics.clone();
    admin::agent_routes(move || quorum.run(), move || metrics.render(&gauges(relay.stats())))
}

fn gauges(stats: AgentStats) -> AgentGauges {
    let endpoints = stats.client.endpoints.into_iter();
    AgentGauges {
        calls_total: stats.calls_total,
        calls_failed_total: stats.calls_failed_total,
        calls_rejected_total: stats.calls_rejected_total,
        unknown_outcomes_total: stats.unknown_outcomes_total,
        retries_total: stats.client.retries,
        hedges_total: stats.client.hedges,
        stream_resumptions_total: stats.stream_resumptions_total,
        calls: stats.calls,
        streams: stats.streams,
        watches: stats.watches,
        memory_bytes: stats.memory_bytes,
        endpoints: endpoints.map(|endpoint| (endpoint.address, endpoint.breaker == BreakerState::Closed)).collect(),
    }
}

//! The settings of an agent, after they were checked against each other.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use holdfast_base::types::{KeyPairFiles, Limits, TlsSettings};
use holdfast_client::{Connector, Options, TcpConnector, Tls};

use crate::gateway::HttpAccess;
use crate::node::settings::Keepalive;

#[derive(Clone, Debug)]
pub struct AgentSettings {
    pub upstream: UpstreamSettings,
    pub listen_client_urls: Vec<String>,
    pub listen_metrics_urls: Vec<String>,
    /// What clients that list the members get, so that they stay with the agent.
    pub advertise_client_urls: Vec<String>,
    pub access: HttpAccess,
    /// Of the agent's own ports.
    pub tls: TlsSettings,
    /// Those of connections, requests and memory apply.
    pub limits: Limits,
    pub keepalive: Keepalive,
}

/// How the agent reaches the cluster.
#[derive(Clone, Debug, Default)]
pub struct UpstreamSettings {
    pub endpoints: Vec<String>,
    pub zone: Option<String>,
    /// `None`: the authorities of the machine.
    pub trusted_ca_file: Option<PathBuf>,
    /// The cluster takes its user for the user of each call without a token.
    pub key_pair: Option<KeyPairFiles>,
    pub skips_verification: bool,
    /// `None`: the endpoints never change.
    pub sync_interval: Option<Duration>,
    /// `None`: as much as the memory allows.
    pub response_bytes_max: Option<usize>,
}

impl AgentSettings {
    /// With the defaults, and without TLS.
    pub fn new(endpoints: Vec<String>, listen_client_urls: Vec<String>) -> Self {
        Self {
            upstream: UpstreamSettings { endpoints, ..UpstreamSettings::default() },
            advertise_client_urls: listen_client_urls.clone(),
            listen_client_urls,
            listen_metrics_urls: Vec::new(),
            access: HttpAccess::default(),
            tls: TlsSettings::default(),
            limits: Limits::default(),
            keepalive: Keepalive::default(),
        }
    }

    /// Connects over TCP and Unix sockets.
    pub fn connector(&self) -> Arc<dyn Connector> {
        Arc::new(TcpConnector::new(self.client_options()))
    }

    /// For the messages that are being passed on: a quarter of the memory, as much as a member has for its state.
    pub(super) fn relay_bytes_max(&self) -> usize {
        self.limits.memory.limit_bytes() / 4
    }

    pub(super) fn client_options(&self) -> Options {
        let upstream = &self.upstream;
        Options {
            request_timeout: Duration::from_millis(self.limits.request_deadline_ms),
            endpoint_sync_interval: upstream.sync_interval,
            tls: upstream.has_tls_settings().then(|| upstream.tls()),
            response_bytes_max: upstream.response_bytes_max.unwrap_or(usize::MAX).min(self.relay_bytes_max()),
            zone: upstream.zone.clone(),
            ..holdfast_agent::client_options()
        }
    }
}

impl UpstreamSettings {
    /// If so, an endpoint without a scheme means `https`.
    pub fn has_tls_settings(&self) -> bool {
        self.trusted_ca_file.is_some() || self.key_pair.is_some() || self.skips_verification
    }

    fn tls(&self) -> Tls {
        let mut tls = Tls::new();
        if let Some(file) = &self.trusted_ca_file {
            tls = tls.ca_file(file);
        }
        if let Some(KeyPairFiles { certificate, key }) = &self.key_pair {
            tls = tls.identity_files(certificate, key);
        }
        if self.skips_verification { tls.insecure_skip_verify() } else { tls }
    }
}

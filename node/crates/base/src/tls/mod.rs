//! TLS: loads certificates, verifies those of peers, and reloads changed files.
//!
//! ```text
//!   types::TlsSettings     files and rules, from the command line
//!          |
//!   cipher_suites.rs       versions and cipher suites
//!   files.rs               snapshot of the files of one port
//!   certificate.rs         parses chains, keys, CAs and revocation lists; rejects expired certificates
//!   self_signed.rs         generates a certificate for the node
//!   verifiers.rs           verifies peers: CA, revocation, name
//!   trusted_certs.rs       accepts forms of certificates that etcd accepts but not webpki, with signatures.rs
//!          |
//!   port.rs                builds the configuration of one port, or returns the first error
//!          |
//!   reload.rs   ------->   ServerTls, PeerTls: the current configuration for listeners and connections
//! ```
//!
//! - A port's configuration is replaced as a whole, so new certificates are never combined with old CAs.
//! - A valid configuration is replaced only by another valid one.
//! - rustls, aws-lc and rcgen use no clock, socket or disk, so the simulator includes them, although its links are
//!   unencrypted.

mod certificate;
mod cipher_suites;
mod error;
mod files;
mod peer_port;
mod port;
mod reload;
mod self_signed;
mod signatures;
pub mod slots;
mod trusted_certs;
mod verifiers;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use cipher_suites::{Suite, classify, suite_names};
pub use error::TlsError;
use holdfast_proto::v1::settings_response::Port;
pub use peer_port::PeerPortAccess;
pub use slots::{PeerTls, ServerTls, ServerTlsConfig};

use crate::env::{Disk, Halt};
use crate::metrics::TlsMetrics;
use crate::rt;
use crate::types::{AllowedCertNames, KeyPairFiles, PortTlsSettings, ServerCertSource, TlsSettings};
use cipher_suites::TlsParameters;
use files::Files;
use port::{PortTlsBuilder, PortUse};
use reload::ReloadingPort;
use self_signed::SelfSigned;

/// For generated certificates, below the data directory. As in etcd.
const FIXTURES: &str = "fixtures";
const CERTIFICATE: &str = "cert.pem";

/// Host names for self-signed certificates.
#[derive(Clone, Debug, Default)]
pub struct SelfSignedHosts {
    pub client: Vec<String>,
    pub peer: Vec<String>,
}

#[derive(Debug)]
pub struct NodeTls {
    client: Option<ReloadingPort>,
    peer: Option<ReloadingPort>,
    disk: Arc<dyn Disk>,
}

impl NodeTls {
    /// Fails if any file is invalid.
    pub async fn open(
        settings: &TlsSettings,
        hosts: &SelfSignedHosts,
        data_dir: &Path,
        disk: &Arc<dyn Disk>,
    ) -> Result<Self, TlsError> {
        let offered = TlsParameters::new(settings)?;
        let open = |port: &PortTlsSettings, name: &'static str, hosts: &[String], port_use| {
            let file = data_dir.join(FIXTURES).join(name).join(CERTIFICATE);
            let (port, hosts, offered) = (port.clone(), hosts.to_vec(), offered.clone());
            let (disk, validity) = (Arc::clone(disk), settings.self_signed_validity);
            let make = move || -> Result<ReloadingPort, TlsError> {
                let self_signed = match port.server_certificate {
                    ServerCertSource::None | ServerCertSource::Files(_) => None,
                    ServerCertSource::SelfSigned => {
                        let made = SelfSigned::generate(&file, &hosts, validity, now_unix_s(), &offered.provider)?;
                        made.write(disk.as_ref())?;
                        tracing::warn!(
                            port = name,
                            file = %file.display(),
                            doc = "docs/operate/tls.md",
                            "self-signed certificate generated"
                        );
                        Some(made)
                    }
                };
                let rules = PortTlsBuilder { settings: port, parameters: offered, self_signed, port_use };
                ReloadingPort::open(name, rules, disk.as_ref(), now_unix_s())
            };
            rt::spawn_blocking(make)
        };
        let panicked = |error: std::io::Error| TlsError::GenerationFailed(error.to_string());
        let client = match settings.client.is_configured() {
            true => Some(open(&settings.client, "client", &hosts.client, PortUse::Serving).await.map_err(panicked)??),
            false => None,
        };
        let peer = match settings.peer.is_configured() {
            true => Some(
                open(&settings.peer, "peer", &hosts.peer, PortUse::ServingAndDialling).await.map_err(panicked)??,
            ),
            false => None,
        };
        Ok(Self { client, peer, disk: Arc::clone(disk) })
    }

    /// For listeners with `https` URLs.
    pub fn client(&self) -> Option<ServerTls> {
        self.client.as_ref()?.server.clone()
    }

    pub fn peer(&self) -> Option<ServerTls> {
        self.peer.as_ref()?.server.clone()
    }

    /// For connections to members with `https` URLs.
    pub fn dial(&self) -> PeerTls {
        self.peer.as_ref().map(|peer| peer.dial.clone()).unwrap_or_default()
    }

    /// For a peer port that listens at `urls`.
    pub fn peer_port_access(&self, urls: &[String], settings: &TlsSettings) -> PeerPortAccess {
        let authorities = |port: &Option<ReloadingPort>| port.as_ref().map(|it| Arc::clone(&it.authorities));
        let [peer, client] = [&self.peer, &self.client].map(|port| authorities(port).unwrap_or_default());
        PeerPortAccess::new(urls, &settings.peer, peer, client)
    }

    /// Returns the certificates in use when it is called.
    pub fn loaded(&self) -> impl Fn() -> Vec<Port> + Send + Sync + use<> {
        let ports = self.client.iter().chain(&self.peer);
        let ports: Vec<_> = ports.map(|it| (it.name, Arc::clone(&it.chain), Arc::clone(&it.authorities))).collect();
        move || {
            let der = |all: &peer_port::Certificates| all.lock().iter().map(|it| it.to_vec().into()).collect();
            let ports = ports.iter().map(|(name, chain, cas)| ((*name).to_owned(), der(chain), der(cas)));
            ports.map(|(name, chain, trusted_cas)| Port { name, chain, trusted_cas }).collect()
        }
    }

    /// Reloads changed files and monitors expiry.
    pub fn watch(self, metrics: &TlsMetrics, halt: &Halt) {
        for watched in self.client.into_iter().chain(self.peer) {
            halt.supervise("certificate-reload", reload::watch(watched, Arc::clone(&self.disk), metrics.clone()));
        }
    }
}

/// For connections to another cluster, from the contents of PEM files. Without CAs, those of the machine are trusted.
pub fn dial_with(trusted_ca: &[u8], certificate: &[u8], key: &[u8]) -> Result<PeerTls, TlsError> {
    let (ca_name, certificate_name, key_name) = ("--from-cacert", "--from-cert", "--from-key");
    let key_pair = KeyPairFiles { certificate: certificate_name.into(), key: key_name.into() };
    let settings = PortTlsSettings {
        client_key_pair: (!certificate.is_empty() || !key.is_empty()).then_some(key_pair),
        trusted_ca_file: (!trusted_ca.is_empty()).then(|| ca_name.into()),
        ..PortTlsSettings::default()
    };
    let parameters = TlsParameters::new(&TlsSettings::default())?;
    let rules = PortTlsBuilder { settings, parameters, self_signed: None, port_use: PortUse::ServingAndDialling };
    let files = Files::of(&[(ca_name, trusted_ca), (certificate_name, certificate), (key_name, key)]);
    Ok(rules.build(&files, now_unix_s())?.dial.map(PeerTls::new).unwrap_or_default())
}

/// The rule that admits only certificates for the same user as the one in `file`: by its URI, or else by its common
/// name. All are admitted if it has neither. Blocks.
pub fn same_user_as(file: &Path, disk: &dyn Disk) -> Result<AllowedCertNames, TlsError> {
    let chain = certificate::chain(&Files::read(disk, &[file.to_owned()]), file)?;
    Ok(match (certificate::uri(&chain[0]), certificate::common_name(&chain[0])) {
        (uri, _) if !uri.is_empty() => AllowedCertNames::Uris(vec![uri]),
        (_, name) if !name.is_empty() => AllowedCertNames::CommonNames(vec![name]),
        _ => AllowedCertNames::All,
    })
}

fn now_unix_s() -> i64 {
    i64::try_from(rt::wall_unix_ms() / 1000).unwrap_or(i64::MAX)
}

/// Blocks.
fn read(rules: &PortTlsBuilder, disk: &dyn Disk) -> Files {
    let paths: Vec<PathBuf> = files::paths(&rules.settings);
    Files::read(disk, &paths)
}

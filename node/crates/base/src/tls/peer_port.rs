//! Whether TLS keeps clients from the peer port. If it does not, members prove who they are by dialback.

use std::sync::Arc;

use parking_lot::Mutex;
use rustls::pki_types::CertificateDer;
use x509_parser::prelude::{FromDer as _, X509Certificate};

use crate::types::{AllowedCertNames, ClientCertPolicy, PortTlsSettings, has_tls, unix_socket_path};

/// Those that a port trusts or sends now. Cheap to clone; clones share them.
pub(super) type Certificates = Arc<Mutex<Vec<CertificateDer<'static>>>>;

/// Cheap to clone.
#[derive(Clone, Debug)]
pub struct PeerPortAccess(Admitted);

#[derive(Clone, Debug)]
enum Admitted {
    AllWithoutTls,
    AllWithTls,
    AllOfAuthorities {
        peer: Certificates,
        client: Certificates,
    },
    ListedNames,
    /// Unix sockets only.
    ByFileMode,
}

impl PeerPortAccess {
    pub(super) fn new(urls: &[String], settings: &PortTlsSettings, peer: Certificates, client: Certificates) -> Self {
        let tcp_urls = || urls.iter().filter(|url| unix_socket_path(url).is_none());
        Self(if tcp_urls().next().is_none() {
            Admitted::ByFileMode
        } else if tcp_urls().any(|url| !has_tls(url)) {
            Admitted::AllWithoutTls
        } else if settings.client_cert_policy == ClientCertPolicy::NotRequested {
            Admitted::AllWithTls
        } else if settings.allowed_names == AllowedCertNames::All {
            Admitted::AllOfAuthorities { peer, client }
        } else {
            Admitted::ListedNames
        })
    }

    /// Why clients can connect to the port, and what to do. `None` if it is not.
    pub fn open_reason(&self) -> Option<&'static str> {
        match &self.0 {
            Admitted::AllWithoutTls => Some("no TLS; use https, with certificates that only members have"),
            Admitted::AllWithTls => Some("no certificate required; set --peer-trusted-ca-file"),
            Admitted::AllOfAuthorities { peer, client } => {
                let (peer, client) = (peer.lock(), client.lock());
                let is_shared = peer.iter().any(|trusted| client.iter().any(|other| covers(trusted, other)));
                is_shared.then_some("it trusts the clients' CA; set --peer-cert-allowed-cn, or use a CA for peers only")
            }
            Admitted::ListedNames | Admitted::ByFileMode => None,
        }
    }
}

/// Whether a port that trusts `trusted` accepts the certificates of the CA `other`: it has the same key, or has
/// signed it. Equal names of two roots mean nothing, because some tools give all the same one.
fn covers(trusted: &CertificateDer<'_>, other: &CertificateDer<'_>) -> bool {
    let (Ok((_, trusted)), Ok((_, other))) = (X509Certificate::from_der(trusted), X509Certificate::from_der(other))
    else {
        return false;
    };
    let issuer = other.issuer().as_raw();
    let is_signed = issuer != other.subject().as_raw() && issuer == trusted.subject().as_raw();
    is_signed || trusted.public_key().raw == other.public_key().raw
}

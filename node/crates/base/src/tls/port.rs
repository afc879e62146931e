//! Builds the TLS configuration of one port.

use std::sync::Arc;

use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer};
use rustls::server::{NoServerSessionStorage, VerifierBuilderError};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use super::certificate::{self, Expiry, Roots};
use super::cipher_suites::TlsParameters;
use super::files::Files;
use super::self_signed::SelfSigned;
use super::{TlsError, verifiers};
use crate::tls::ServerTlsConfig;
use crate::types::{AllowedCertNames, ClientCertPolicy, PortTlsSettings, ServerCertSource, UserNameField};

/// ALPN protocols for clients, by preference.
const SERVER_PROTOCOLS: [&[u8]; 3] = [b"h2", b"http/1.1", b"http/1.0"];
/// ALPN protocol for members.
const CLIENT_PROTOCOLS: [&[u8]; 1] = [b"h2"];

/// Constant while the node runs.
#[derive(Debug)]
pub struct PortTlsBuilder {
    pub settings: PortTlsSettings,
    pub parameters: TlsParameters,
    pub self_signed: Option<SelfSigned>,
    pub port_use: PortUse,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PortUse {
    Serving,
    /// Also for connecting to other members.
    ServingAndDialling,
}

pub struct PortTlsConfigs {
    pub server: Option<ServerTlsConfig>,
    pub dial: Option<Arc<ClientConfig>>,
    pub expiries: Vec<Expiry>,
    pub authorities: Vec<CertificateDer<'static>>,
    /// Of the port's own certificate.
    pub chain: Vec<CertificateDer<'static>>,
}

impl PortTlsBuilder {
    /// Returns the first error.
    pub fn build(&self, files: &Files, now_unix_s: i64) -> Result<PortTlsConfigs, TlsError> {
        let provider = &self.parameters.provider;
        let mut expiries = Vec::new();
        let own = match &self.settings.server_certificate {
            ServerCertSource::None => None,
            ServerCertSource::Files(named) => {
                let pair = certificate::pair(files, named, provider, now_unix_s)?;
                expiries.push(pair.expiry);
                Some(pair.certified)
            }
            ServerCertSource::SelfSigned => self.self_signed.as_ref().map(|made| {
                expiries.push(made.pair.expiry.clone());
                Arc::clone(&made.pair.certified)
            }),
        };
        let as_client = match &self.settings.client_key_pair {
            Some(named) => {
                let pair = certificate::pair(files, named, provider, now_unix_s)?;
                expiries.push(pair.expiry);
                Some(pair.certified)
            }
            None => own.clone(),
        };
        let roots = match &self.settings.trusted_ca_file {
            Some(file) => {
                let (roots, of_roots) = certificate::authorities(files, file)?;
                expiries.extend(of_roots);
                Some(roots)
            }
            None => None,
        };
        let revoked = match &self.settings.crl_file {
            Some(file) => certificate::revoked(files, file)?,
            None => Vec::new(),
        };
        let dial = match self.port_use {
            PortUse::Serving => None,
            PortUse::ServingAndDialling => Some(self.dial(roots.clone(), revoked.clone(), as_client)?),
        };
        let authorities = roots.as_ref().map(|roots| roots.certificates.clone()).unwrap_or_default();
        let chain = own.as_ref().map(|own| own.cert.clone()).unwrap_or_default();
        let server = own.map(|own| self.server(own, roots, revoked)).transpose()?;
        Ok(PortTlsConfigs { server, dial, expiries, authorities, chain })
    }

    fn server(
        &self,
        own: Arc<CertifiedKey>,
        roots: Option<Roots>,
        revoked: Vec<CertificateRevocationListDer<'static>>,
    ) -> Result<ServerTlsConfig, TlsError> {
        let provider = &self.parameters.provider;
        let builder = ServerConfig::builder_with_provider(Arc::clone(provider))
            .with_protocol_versions(&self.parameters.versions)
            .map_err(|error| TlsError::NoUsableSuite(error.to_string()))?;
        let builder = match (self.settings.client_cert_policy, roots) {
            (ClientCertPolicy::NotRequested, _) | (_, None) => builder.with_no_client_auth(),
            (ClientCertPolicy::Required | ClientCertPolicy::RequiredAsUserName(_), Some(roots)) => {
                let verifier = verifiers::client_verifier(roots, revoked, &self.settings.allowed_names, provider);
                builder.with_client_cert_verifier(verifier.map_err(|error| self.unverifiable(error))?)
            }
        };
        let mut config = builder.with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        config.alpn_protocols = SERVER_PROTOCOLS.iter().map(|name| name.to_vec()).collect();
        if self.settings.client_cert_policy != ClientCertPolicy::NotRequested {
            // A resumed session skips the verifier, and so would outlive its certificate.
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }
        let user_name_of: Option<fn(&CertificateDer<'_>) -> String> = match self.settings.client_cert_policy {
            ClientCertPolicy::RequiredAsUserName(UserNameField::CommonName) => Some(certificate::common_name),
            ClientCertPolicy::RequiredAsUserName(UserNameField::Uri) => Some(certificate::uri),
            ClientCertPolicy::NotRequested | ClientCertPolicy::Required => None,
        };
        Ok(ServerTlsConfig { config: Arc::new(config), user_name_of })
    }

    fn dial(
        &self,
        roots: Option<Roots>,
        revoked: Vec<CertificateRevocationListDer<'static>>,
        as_client: Option<Arc<CertifiedKey>>,
    ) -> Result<Arc<ClientConfig>, TlsError> {
        let provider = &self.parameters.provider;
        let verifier: Arc<dyn ServerCertVerifier> = match (&self.settings.server_certificate, roots) {
            (ServerCertSource::SelfSigned, _) => verifiers::skip_verification(provider),
            (_, Some(roots)) if matches!(self.settings.allowed_names, AllowedCertNames::Uris(_)) => {
                let verifier = verifiers::client_verifier(roots, revoked, &self.settings.allowed_names, provider);
                verifiers::like_clients(verifier.map_err(|error| self.unverifiable(error))?, provider)
            }
            (ServerCertSource::None | ServerCertSource::Files(_), roots) => {
                let roots = roots.map_or_else(system_roots, Ok)?;
                verifiers::server_verifier(roots, revoked, provider).map_err(|error| self.unverifiable(error))?
            }
        };
        let builder = ClientConfig::builder_with_provider(Arc::clone(provider))
            .with_protocol_versions(&self.parameters.versions)
            .map_err(|error| TlsError::NoUsableSuite(error.to_string()))?
            .dangerous()
            .with_custom_certificate_verifier(verifier);
        let mut config = match as_client {
            Some(pair) => builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair))),
            None => builder.with_no_client_auth(),
        };
        config.alpn_protocols = CLIENT_PROTOCOLS.iter().map(|name| name.to_vec()).collect();
        // As in `server`.
        config.resumption = Resumption::disabled();
        Ok(Arc::new(config))
    }

    /// The CAs were loaded before, so the revocation list is invalid.
    fn unverifiable(&self, error: VerifierBuilderError) -> TlsError {
        let file = match error {
            VerifierBuilderError::InvalidCrl(_) => &self.settings.crl_file,
            _ => &self.settings.trusted_ca_file,
        };
        TlsError::BadCrl { file: file.clone().unwrap_or_default(), reason: error.to_string() }
    }
}

fn system_roots() -> Result<Roots, TlsError> {
    let found = rustls_native_certs::load_native_certs();
    let mut roots = RootCertStore::empty();
    let (taken, _strange) = roots.add_parsable_certificates(found.certs);
    if taken == 0 {
        let reason =
            found.errors.first().map_or_else(|| "this machine trusts no authority".to_owned(), ToString::to_string);
        return Err(TlsError::NoSystemRoots(reason));
    }
    // Peers do not present system CAs.
    Ok(Roots { store: roots, certificates: Vec::new() })
}

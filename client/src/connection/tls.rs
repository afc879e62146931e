//! TLS of a client: trusted authorities and client certificate.
//!
//! Files are read for each connection, so a renewed certificate is used without a restart. [`Tls::check`] reads them
//! once in advance, to report errors early.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_proto::pem;
use rustls::client::danger::ServerCertVerifier;
use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use rustls::{ClientConfig, RootCertStore};
use x509_parser::prelude::{FromDer, X509Certificate};

use crate::Error;
use crate::connection::trust;

/// ALPN protocol of the members.
const PROTOCOL: &[u8] = b"h2";

/// TLS settings of a [`Client`](crate::Client) for `https` endpoints. With them, an endpoint without a scheme
/// (`host:port`) means `https` too, and an `http` endpoint is an error.
///
/// ```no_run
/// use holdfast_client::{Client, Options, Tls};
///
/// # fn example() -> Result<(), holdfast_client::Error> {
/// let tls = Tls::new().ca_file("ca.pem").identity_files("alice.pem", "alice-key.pem");
/// let client = Client::connect(["https://10.0.1.1:2379"], Options { tls: Some(tls), ..Options::default() })?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tls {
    ca_file: Option<PathBuf>,
    identity: Option<ClientCert>,
    server_name: Option<String>,
    trust: Trust,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct ClientCert {
    certificate: PathBuf,
    key: PathBuf,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Trust {
    #[default]
    Verified,
    SkipVerify,
}

impl Tls {
    /// Trusts the system's authorities and sends no client certificate.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Trusts only the authorities in this PEM file, and servers whose own certificate is in the file.
    #[must_use]
    pub fn ca_file(mut self, file: impl Into<PathBuf>) -> Self {
        self.ca_file = Some(file.into());
        self
    }

    /// Sends this certificate, in PEM with its chain, to servers that request one.
    #[must_use]
    pub fn identity_files(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.identity = Some(ClientCert { certificate: certificate.into(), key: key.into() });
        self
    }

    /// Verifies certificates against this name instead of the host in the endpoint's URL.
    #[must_use]
    pub fn server_name(mut self, name: impl Into<String>) -> Self {
        self.server_name = Some(name.into());
        self
    }

    /// Accepts any server certificate. The connection is encrypted, but may be with the wrong server; for tests only.
    #[must_use]
    pub fn insecure_skip_verify(mut self) -> Self {
        self.trust = Trust::SkipVerify;
        self
    }

    /// Reads all files once.
    ///
    /// # Errors
    /// [`Error::InvalidArgument`], with the file and the reason.
    pub fn check(&self) -> Result<(), Error> {
        self.config().map(|_| ()).map_err(Error::InvalidArgument)
    }

    /// The same settings for HTTP/1.1. Hidden, because Semantic Versioning does not cover the version of rustls.
    #[doc(hidden)]
    pub fn http_config(&self) -> Result<ClientConfig, Error> {
        let mut config = Arc::unwrap_or_clone(self.config().map_err(Error::InvalidArgument)?);
        config.alpn_protocols.clear();
        Ok(config)
    }

    /// The name that the certificate of the server at `host` must have.
    pub(crate) fn name_at(&self, host: &str) -> Result<ServerName<'static>, String> {
        let name = self.server_name.as_deref().unwrap_or(host).trim_start_matches('[').trim_end_matches(']');
        ServerName::try_from(name.to_owned()).map_err(|error| format!("invalid host: {name:?}: {error}"))
    }

    /// The configuration of the next connection.
    pub(crate) fn config(&self) -> Result<Arc<ClientConfig>, String> {
        let provider = Arc::new(aws_lc_rs::default_provider());
        let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
            .with_safe_default_protocol_versions()
            .map_err(|error| error.to_string())?;
        let builder = match self.trust {
            Trust::Verified => builder.dangerous().with_custom_certificate_verifier(self.verifier(&provider)?),
            Trust::SkipVerify => {
                builder.dangerous().with_custom_certificate_verifier(trust::skip_verification(&provider))
            }
        };
        let mut config = match &self.identity {
            None => builder.with_no_client_auth(),
            Some(ClientCert { certificate, key }) => {
                let chain = certificates(certificate)?;
                let key_file = key.display();
                let key = private_key(key)?;
                let pair = key_pair(chain, key, &provider).map_err(|error| {
                    format!("certificate and key do not match: {}, {key_file}: {error}", certificate.display())
                })?;
                builder.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(pair)))
            }
        };
        config.alpn_protocols = vec![PROTOCOL.to_vec()];
        Ok(Arc::new(config))
    }

    fn verifier(&self, provider: &Arc<CryptoProvider>) -> Result<Arc<dyn ServerCertVerifier>, String> {
        let mut roots = RootCertStore::empty();
        let Some(file) = &self.ca_file else {
            let found = rustls_native_certs::load_native_certs();
            if roots.add_parsable_certificates(found.certs).0 == 0 {
                return Err("no trusted authority on this machine; give the CA file of the cluster".to_owned());
            }
            return trust::server_verifier(roots, Vec::new(), provider);
        };
        let trusted = certificates(file)?;
        for certificate in &trusted {
            roots.add(certificate.clone()).map_err(|error| format!("{}: {error}", file.display()))?;
        }
        trust::server_verifier(roots, trusted, provider)
    }
}

/// Unlike [`CertifiedKey::from_der`], this reads certificates of X.509 version 1 too, which servers may accept.
fn key_pair(
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    provider: &CryptoProvider,
) -> Result<CertifiedKey, rustls::Error> {
    let key = provider.key_provider.load_private_key(key)?;
    let (_, leaf) = X509Certificate::from_der(&chain[0]).map_err(|_| rustls::CertificateError::BadEncoding)?;
    if key.public_key().is_some_and(|public| public.as_ref() != leaf.public_key().raw) {
        return Err(rustls::InconsistentKeys::KeyMismatch.into());
    }
    Ok(CertifiedKey::new(chain, key))
}

fn read_pem<T>(file: &Path, parse: fn(&[u8]) -> Result<T, String>) -> Result<T, String> {
    let bytes = std::fs::read(file).map_err(|error| format!("TLS file unreadable: {}: {error}", file.display()))?;
    parse(&bytes).map_err(|reason| format!("invalid PEM file: {}: {reason}", file.display()))
}

fn private_key(file: &Path) -> Result<PrivateKeyDer<'static>, String> {
    PrivateKeyDer::try_from(read_pem(file, pem::private_key)?.into_contents())
        .map_err(|reason| format!("invalid private key: {}: {reason}", file.display()))
}

fn certificates(file: &Path) -> Result<Vec<CertificateDer<'static>>, String> {
    let found = read_pem(file, pem::certificates)?;
    if found.is_empty() {
        return Err(format!("no certificate: {}; expected PEM", file.display()));
    }
    Ok(found.into_iter().map(CertificateDer::from).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_error_names_file() {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("ca.pem");
        let message = |tls: &Tls| tls.check().expect_err("cannot be used").to_string();
        let tls = Tls::new().ca_file(&file);
        assert!(message(&tls).contains("TLS file unreadable"), "{}", message(&tls));
        std::fs::write(&file, "nothing").expect("written");
        assert!(message(&tls).contains("no certificate: "), "{}", message(&tls));
        let tls = Tls::new().insecure_skip_verify().identity_files(&file, &file);
        assert!(message(&tls).contains("no certificate: "), "{}", message(&tls));
    }

    #[test]
    fn server_name_defaults_to_host() {
        assert_eq!(Tls::new().name_at("[::1]"), Ok(ServerName::try_from("::1").expect("an address")));
        assert_eq!(
            Tls::new().server_name("store").name_at("10.0.0.1"),
            Ok(ServerName::try_from("store").expect("a name"))
        );
        assert!(Tls::new().name_at("no host").is_err());
    }
}

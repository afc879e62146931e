//! Verifies peers.

use std::sync::Arc;

use rustls::client::WebPkiServerVerifier;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_name;
use rustls::crypto::{
    CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature,
    verify_tls13_signature_with_raw_key,
};
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ParsedCertificate, VerifierBuilderError, WebPkiClientVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, OtherError, SignatureScheme};

use super::certificate::{Roots, common_name, uri};
use super::signatures::{key_of_version_1, verify_tls12_signature_with_raw_key};
use super::trusted_certs::{CertificateRole, TrustedCerts};
use crate::types::AllowedCertNames;

type Revoked = Vec<CertificateRevocationListDer<'static>>;

/// Requires a certificate signed by one of `roots`, not revoked, with an allowed name.
pub fn client_verifier(
    roots: Roots,
    revoked: Revoked,
    allowed: &AllowedCertNames,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ClientCertVerifier>, VerifierBuilderError> {
    let trusted_certs =
        TrustedCerts::new(roots.certificates, revoked.clone(), provider.signature_verification_algorithms);
    // Some CAs may have no revocation list.
    let signed = WebPkiClientVerifier::builder_with_provider(Arc::new(roots.store), Arc::clone(provider))
        .with_crls(revoked)
        .allow_unknown_revocation_status()
        .build()?;
    Ok(Arc::new(ClientVerifier {
        signed,
        trusted_certs,
        allowed: allowed.clone(),
        algorithms: provider.signature_verification_algorithms,
        provider: Arc::clone(provider),
    }))
}

/// Requires a certificate signed by one of `roots`, not revoked, valid for the host.
pub fn server_verifier(
    roots: Roots,
    revoked: Revoked,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, VerifierBuilderError> {
    let trusted_certs =
        TrustedCerts::new(roots.certificates, revoked.clone(), provider.signature_verification_algorithms);
    let signed = WebPkiServerVerifier::builder_with_provider(Arc::new(roots.store), Arc::clone(provider))
        .with_crls(revoked)
        .allow_unknown_revocation_status()
        .build()?;
    let known = KnownServers::ByHost { signed, trusted_certs, provider: Arc::clone(provider) };
    Ok(Arc::new(ServerVerifier { known, algorithms: provider.signature_verification_algorithms }))
}

/// Accepts the servers that `verifier` would accept as clients, whatever their host.
pub fn like_clients(verifier: Arc<dyn ClientCertVerifier>, provider: &CryptoProvider) -> Arc<dyn ServerCertVerifier> {
    let known = KnownServers::LikeClients(verifier);
    Arc::new(ServerVerifier { known, algorithms: provider.signature_verification_algorithms })
}

/// For members with self-signed certificates: encrypts, but does not authenticate.
pub fn skip_verification(provider: &CryptoProvider) -> Arc<dyn ServerCertVerifier> {
    Arc::new(ServerVerifier { known: KnownServers::All, algorithms: provider.signature_verification_algorithms })
}

/// For the log.
#[derive(Debug, thiserror::Error)]
#[error("certificate name not allowed: {shown:?}, allowed: {allowed}")]
struct NameNotAllowed {
    shown: String,
    allowed: AllowedCertNames,
}

/// Accepts certificates signed by a trusted CA, and those of trusted CAs, if the name is allowed.
#[derive(Debug)]
struct ClientVerifier {
    signed: Arc<dyn ClientCertVerifier>,
    trusted_certs: TrustedCerts,
    allowed: AllowedCertNames,
    algorithms: WebPkiSupportedAlgorithms,
    provider: Arc<CryptoProvider>,
}

impl ClientVerifier {
    fn is_allowed(&self, certificate: &CertificateDer<'_>) -> bool {
        match &self.allowed {
            AllowedCertNames::All => true,
            AllowedCertNames::CommonNames(names) => names.contains(&common_name(certificate)),
            AllowedCertNames::Hosts(hosts) => {
                let Ok(parsed) = ParsedCertificate::try_from(certificate) else { return false };
                let names = hosts.iter().filter_map(|host| ServerName::try_from(host.as_str()).ok());
                names.into_iter().any(|name| verify_server_name(&parsed, &name).is_ok())
            }
            AllowedCertNames::Uris(patterns) => {
                let uri = uri(certificate);
                let matches = |pattern: &String| match pattern.strip_suffix('*') {
                    Some(prefix) => uri.starts_with(prefix),
                    None => uri == *pattern,
                };
                patterns.iter().any(matches)
            }
        }
    }
}

impl ClientCertVerifier for ClientVerifier {
    fn offer_client_auth(&self) -> bool {
        self.signed.offer_client_auth()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.signed.client_auth_mandatory()
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.signed.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        if let Err(error) = self.signed.verify_client_cert(end_entity, intermediates, now) {
            self.trusted_certs.accept_if_trusted(end_entity, CertificateRole::Client, now, error)?;
        }
        if let Some(error) =
            self.trusted_certs.find_unfit_issuer(end_entity, intermediates, CertificateRole::Client, now)
        {
            let fit = self.trusted_certs.fit_issuers(CertificateRole::Client, now);
            let strict = fit.and_then(|(roots, revoked)| {
                client_verifier(roots, revoked, &AllowedCertNames::All, &self.provider).ok()
            });
            strict.and_then(|strict| strict.verify_client_cert(end_entity, intermediates, now).ok()).ok_or(error)?;
        }
        if self.is_allowed(end_entity) {
            return Ok(ClientCertVerified::assertion());
        }
        let name_of = if matches!(self.allowed, AllowedCertNames::Uris(_)) { uri } else { common_name };
        let rejected = NameNotAllowed { shown: name_of(end_entity), allowed: self.allowed.clone() };
        Err(rustls::Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(rejected)))))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match key_of_version_1(cert) {
            Some(key) => verify_tls12_signature_with_raw_key(message, &key, dss, &self.algorithms),
            None => self.signed.verify_tls12_signature(message, cert, dss),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match key_of_version_1(cert) {
            Some(key) => verify_tls13_signature_with_raw_key(message, &key, dss, &self.algorithms),
            None => self.signed.verify_tls13_signature(message, cert, dss),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.signed.supported_verify_schemes()
    }
}

/// Verifies a server's certificate, and that the server has its private key.
#[derive(Debug)]
struct ServerVerifier {
    known: KnownServers,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
enum KnownServers {
    All,
    /// With a certificate that a trusted CA has signed, or that of a trusted CA.
    ByHost {
        signed: Arc<WebPkiServerVerifier>,
        trusted_certs: TrustedCerts,
        provider: Arc<CryptoProvider>,
    },
    LikeClients(Arc<dyn ClientCertVerifier>),
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        if let KnownServers::LikeClients(verifier) = &self.known {
            verifier.verify_client_cert(end_entity, intermediates, now)?;
        }
        if let KnownServers::ByHost { signed, trusted_certs, provider } = &self.known {
            if let Err(error) = signed.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now) {
                trusted_certs.accept_server_if_trusted(end_entity, server_name, now, error)?;
            }
            if let Some(error) =
                trusted_certs.find_unfit_issuer(end_entity, intermediates, CertificateRole::Server, now)
            {
                let fit = trusted_certs.fit_issuers(CertificateRole::Server, now);
                let strict = fit.and_then(|(roots, revoked)| server_verifier(roots, revoked, provider).ok());
                let verify = |strict: Arc<dyn ServerCertVerifier>| {
                    strict.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now).ok()
                };
                strict.and_then(verify).ok_or(error)?;
            }
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

//! Verification of server certificates.
//!
//! `openssl req -x509` creates CA certificates, and small installations use them as server certificates too. webpki
//! rejects that; Go, and so etcdctl, accepts it, and so does this verifier: the key could sign any other certificate
//! anyway. Members verify each other's certificates the same way.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::crypto::{CryptoProvider, WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};
use x509_parser::prelude::{FromDer, X509Certificate};

/// Accepts a server certificate that one of `roots` signed, or that is one of `trusted`, if it is valid for the
/// server's name.
pub(crate) fn server_verifier(
    roots: RootCertStore,
    trusted: Vec<CertificateDer<'static>>,
    provider: &Arc<CryptoProvider>,
) -> Result<Arc<dyn ServerCertVerifier>, String> {
    let signed = WebPkiServerVerifier::builder_with_provider(Arc::new(roots), Arc::clone(provider)).build();
    let known = TrustedServers { signed: signed.map_err(|error| error.to_string())?, trusted };
    Ok(Arc::new(Verifier { trusted_servers: Some(known), algorithms: provider.signature_verification_algorithms }))
}

/// Accepts any server; for tests.
pub(crate) fn skip_verification(provider: &CryptoProvider) -> Arc<dyn ServerCertVerifier> {
    Arc::new(Verifier { trusted_servers: None, algorithms: provider.signature_verification_algorithms })
}

/// Verifies a server's certificate, and that the server has its private key.
#[derive(Debug)]
struct Verifier {
    /// `None` accepts any certificate.
    trusted_servers: Option<TrustedServers>,
    algorithms: WebPkiSupportedAlgorithms,
}

#[derive(Debug)]
struct TrustedServers {
    signed: Arc<WebPkiServerVerifier>,
    trusted: Vec<CertificateDer<'static>>,
}

/// Verifies validity period, purpose and name of a certificate that is itself trusted.
fn verify_trusted(shown: &CertificateDer<'_>, name: &ServerName<'_>, now: UnixTime) -> Result<(), Error> {
    let (_, parsed) = X509Certificate::from_der(shown).map_err(|_| CertificateError::BadEncoding)?;
    let now_unix_s = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
    if now_unix_s < parsed.validity().not_before.timestamp() {
        return Err(CertificateError::NotValidYet.into());
    }
    if now_unix_s > parsed.validity().not_after.timestamp() {
        return Err(CertificateError::Expired.into());
    }
    let uses = parsed.extended_key_usage().map_err(|_| CertificateError::BadEncoding)?;
    // A certificate without this extension is valid for all purposes.
    if uses.is_some_and(|uses| !uses.value.any && !uses.value.server_auth) {
        return Err(CertificateError::InvalidPurpose.into());
    }
    verify_server_name(&ParsedCertificate::try_from(shown)?, name)
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let Some(known) = &self.trusted_servers else { return Ok(ServerCertVerified::assertion()) };
        match known.signed.verify_server_cert(end_entity, intermediates, server_name, ocsp_response, now) {
            Err(_) if known.trusted.iter().any(|trusted| trusted == end_entity) => {
                verify_trusted(end_entity, server_name, now).map(|()| ServerCertVerified::assertion())
            }
            verified => verified,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, cert, dss, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        cert: &CertificateDer<'_>,
        dss: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, cert, dss, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rcgen::{BasicConstraints, CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyPair, date_time_ymd};
    use rustls::crypto::aws_lc_rs;

    use super::*;

    /// Like the output of `openssl req -x509`: a self-signed CA certificate for example.com, valid in 2026.
    fn self_signed(uses: &[ExtendedKeyUsagePurpose]) -> CertificateDer<'static> {
        let mut params = CertificateParams::new(vec!["example.com".to_owned()]).expect("a name");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.extended_key_usages = uses.to_vec();
        (params.not_before, params.not_after) = (date_time_ymd(2026, 1, 1), date_time_ymd(2026, 12, 31));
        let key = KeyPair::generate().expect("a key");
        params.self_signed(&key).expect("signed").der().clone()
    }

    fn verify(
        trusted: &CertificateDer<'static>,
        shown: &CertificateDer<'static>,
        name: &'static str,
        year: i32,
    ) -> Result<(), Error> {
        let mut roots = RootCertStore::empty();
        roots.add(trusted.clone()).expect("an authority");
        let provider = Arc::new(aws_lc_rs::default_provider());
        let verifier = server_verifier(roots, vec![trusted.clone()], &provider).expect("a verifier");
        let day = u64::try_from(date_time_ymd(year, 6, 1).unix_timestamp()).expect("after 1970");
        let now = UnixTime::since_unix_epoch(Duration::from_secs(day));
        let name = ServerName::try_from(name).expect("a name");
        verifier.verify_server_cert(shown, &[], &name, &[], now).map(drop)
    }

    #[test]
    fn trusted_self_signed_server_certificate_is_accepted() {
        let own = self_signed(&[]);
        assert_eq!(verify(&own, &own, "example.com", 2026), Ok(()));
        assert!(verify(&own, &own, "example.net", 2026).is_err(), "it is for another name");
        assert_eq!(verify(&own, &own, "example.com", 2025), Err(CertificateError::NotValidYet.into()));
        assert_eq!(verify(&own, &own, "example.com", 2027), Err(CertificateError::Expired.into()));
        assert!(verify(&own, &self_signed(&[]), "example.com", 2026).is_err(), "another of the same name");
        let of_client = self_signed(&[ExtendedKeyUsagePurpose::ClientAuth]);
        assert_eq!(verify(&of_client, &of_client, "example.com", 2026), Err(CertificateError::InvalidPurpose.into()));
    }
}

//! Accepts certificates that etcd (Go's verifier) accepts, and webpki rejects for their form.
//!
//! - *A trusted CA's own.* Small installations use one self-signed certificate (`openssl req -x509`) as both
//!   certificate and CA. The owner of its key could sign any other certificate.
//! - *Version 1, `CA:TRUE`, or `anyExtendedKeyUsage`*, if a trusted CA without name constraints has signed it directly.
//!   Then there is no path to build, which remains webpki's work: one signature is checked.

use std::sync::Arc;

use rustls::client::verify_server_name;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error};
use x509_parser::prelude::{CertificateRevocationList, FromDer, ParsedExtension, X509Certificate, X509Version};

use super::signatures::{self, Unsupported};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateRole {
    Client,
    Server,
}

#[derive(Clone, Debug)]
pub struct TrustedCerts {
    certificates: Arc<[CertificateDer<'static>]>,
    revoked: Arc<[CertificateRevocationListDer<'static>]>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl TrustedCerts {
    pub fn new(
        certificates: Vec<CertificateDer<'static>>,
        revoked: Vec<CertificateRevocationListDer<'static>>,
        algorithms: WebPkiSupportedAlgorithms,
    ) -> Self {
        Self { certificates: certificates.into(), revoked: revoked.into(), algorithms }
    }

    /// Called after verification failed with `error`. Succeeds if the certificate is trusted, valid now and allowed
    /// for this role.
    pub fn accept_if_trusted(
        &self,
        certificate: &CertificateDer<'_>,
        by: CertificateRole,
        now: UnixTime,
        error: Error,
    ) -> Result<(), Error> {
        let Ok(([], parsed)) = X509Certificate::from_der(certificate) else { return Err(error) };
        if !self.certificates.iter().any(|trusted| trusted == certificate) {
            if let Some(unsupported) = signatures::unsupported_algorithm(&parsed, &error, &self.algorithms) {
                return Err(unsupported.into());
            }
            let Some(form) = unusual_form(&parsed, by) else { return Err(error) };
            if !self.has_issued(&parsed) {
                return Err(Unsupported::Form(form).into());
            }
            if !has_only_understood_extensions(&parsed) {
                return Err(CertificateError::UnhandledCriticalExtension.into());
            }
        }
        let now_unix_s = i64::try_from(now.as_secs()).unwrap_or(i64::MAX);
        let wrong = if now_unix_s < parsed.validity().not_before.timestamp() {
            Some(CertificateError::NotValidYet)
        } else if now_unix_s > parsed.validity().not_after.timestamp() {
            Some(CertificateError::Expired)
        } else if !is_for(&parsed, by) {
            Some(CertificateError::InvalidPurpose)
        } else if self.revoked.iter().any(|list| is_revoked(&parsed, list)) {
            Some(CertificateError::Revoked)
        } else {
            None
        };
        wrong.map_or(Ok(()), |wrong| Err(wrong.into()))
    }

    fn has_issued(&self, certificate: &X509Certificate<'_>) -> bool {
        let mut trusted = self.certificates.iter().filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1));
        trusted.any(|issuer| {
            issuer.subject().as_raw() == certificate.issuer().as_raw()
                && (issuer.is_ca() || issuer.version() == X509Version::V1)
                && matches!(issuer.name_constraints(), Ok(None))
                && signatures::is_signed_by(certificate, issuer.public_key(), &self.algorithms)
        })
    }

    /// Also checks the host name.
    pub fn accept_server_if_trusted(
        &self,
        certificate: &CertificateDer<'_>,
        name: &ServerName<'_>,
        now: UnixTime,
        error: Error,
    ) -> Result<(), Error> {
        self.accept_if_trusted(certificate, CertificateRole::Server, now, error)?;
        verify_server_name(&ParsedCertificate::try_from(certificate)?, name)
    }
}

/// Why webpki rejects the certificate from any issuer.
fn unusual_form(certificate: &X509Certificate<'_>, by: CertificateRole) -> Option<&'static str> {
    let usage = certificate.extended_key_usage().ok().flatten();
    if certificate.version() == X509Version::V1 {
        Some("X.509 version 1")
    } else if certificate.is_ca() {
        Some("CA:TRUE")
    } else if usage.is_some_and(|usage| usage.value.any && !names_role(usage.value, by)) {
        Some("anyExtendedKeyUsage")
    } else {
        None
    }
}

/// No extension is repeated, and none that is critical would be ignored.
fn has_only_understood_extensions(certificate: &X509Certificate<'_>) -> bool {
    use ParsedExtension::{BasicConstraints, ExtendedKeyUsage, KeyUsage, SubjectAlternativeName};
    let mut critical = certificate.extensions().iter().filter(|it| it.critical).map(|it| it.parsed_extension());
    certificate.extensions_map().is_ok()
        && critical
            .all(|it| matches!(it, BasicConstraints(_) | ExtendedKeyUsage(_) | KeyUsage(_) | SubjectAlternativeName(_)))
}

fn names_role(usage: &x509_parser::extensions::ExtendedKeyUsage<'_>, by: CertificateRole) -> bool {
    match by {
        CertificateRole::Client => usage.client_auth,
        CertificateRole::Server => usage.server_auth,
    }
}

/// Without this extension, all roles are allowed.
fn is_for(certificate: &X509Certificate<'_>, by: CertificateRole) -> bool {
    match certificate.extended_key_usage() {
        Ok(Some(usage)) => usage.value.any || names_role(usage.value, by),
        Ok(None) => true,
        Err(_) => false,
    }
}

fn is_revoked(certificate: &X509Certificate<'_>, list: &CertificateRevocationListDer<'_>) -> bool {
    // Unreadable lists were rejected before.
    let Ok((_, list)) = CertificateRevocationList::from_der(list) else { return true };
    list.issuer() == certificate.issuer()
        && list.iter_revoked_certificates().any(|revoked| revoked.raw_serial() == certificate.raw_serial())
}

#[cfg(test)]
mod tests {
    use rcgen::{
        BasicConstraints, CertificateParams, CertificateRevocationListParams, ExtendedKeyUsagePurpose, IsCa, Issuer,
        KeyIdMethod, KeyPair, KeyUsagePurpose, RevokedCertParams, SerialNumber, date_time_ymd,
    };

    use super::*;

    const REJECTION: CertificateError = CertificateError::UnknownIssuer;

    fn trusting(
        certificates: Vec<CertificateDer<'static>>,
        revoked: Vec<CertificateRevocationListDer<'static>>,
    ) -> TrustedCerts {
        TrustedCerts::new(
            certificates,
            revoked,
            rustls::crypto::ring::default_provider().signature_verification_algorithms,
        )
    }

    struct TestCert {
        params: CertificateParams,
        key: KeyPair,
    }

    /// For example.com, valid in 2026.
    fn made(uses: &[ExtendedKeyUsagePurpose]) -> TestCert {
        let mut params = CertificateParams::new(vec!["example.com".to_owned()]).unwrap();
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::CrlSign, KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = uses.to_vec();
        params.serial_number = Some(SerialNumber::from(7));
        params.not_before = date_time_ymd(2026, 1, 1);
        params.not_after = date_time_ymd(2026, 12, 31);
        TestCert { params, key: KeyPair::generate().unwrap() }
    }

    impl TestCert {
        fn der(&self) -> CertificateDer<'static> {
            self.params.clone().self_signed(&self.key).unwrap().der().clone()
        }

        fn revoking(&self, serial: u64) -> CertificateRevocationListDer<'static> {
            let list = CertificateRevocationListParams {
                this_update: date_time_ymd(2026, 2, 1),
                next_update: date_time_ymd(2026, 12, 1),
                crl_number: SerialNumber::from(1),
                issuing_distribution_point: None,
                revoked_certs: vec![RevokedCertParams {
                    serial_number: SerialNumber::from(serial),
                    revocation_time: date_time_ymd(2026, 2, 1),
                    reason_code: None,
                    invalidity_date: None,
                }],
                key_identifier_method: KeyIdMethod::Sha256,
            };
            list.signed_by(&Issuer::from_params(&self.params, &self.key)).unwrap().der().clone()
        }
    }

    fn at(year: i32) -> UnixTime {
        let day = date_time_ymd(year, 6, 1).unix_timestamp();
        UnixTime::since_unix_epoch(std::time::Duration::from_secs(u64::try_from(day).unwrap()))
    }

    fn wrong(result: Result<(), Error>) -> CertificateError {
        match result {
            Err(Error::InvalidCertificate(wrong)) => wrong,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn trusted_certificate_is_accepted_while_valid_for_its_role() {
        let itself = made(&[]);
        let certificate = itself.der();
        let trusted_certs = trusting(vec![certificate.clone()], Vec::new());
        let verify = |by, now| trusted_certs.accept_if_trusted(&certificate, by, now, REJECTION.into());
        verify(CertificateRole::Client, at(2026)).unwrap();
        verify(CertificateRole::Server, at(2026)).unwrap();
        assert_eq!(wrong(verify(CertificateRole::Client, at(2025))), CertificateError::NotValidYet);
        assert_eq!(wrong(verify(CertificateRole::Client, at(2027))), CertificateError::Expired);

        let for_servers = made(&[ExtendedKeyUsagePurpose::ServerAuth]).der();
        let trusted_certs = trusting(vec![for_servers.clone()], Vec::new());
        trusted_certs.accept_if_trusted(&for_servers, CertificateRole::Server, at(2026), REJECTION.into()).unwrap();
        let as_client =
            trusted_certs.accept_if_trusted(&for_servers, CertificateRole::Client, at(2026), REJECTION.into());
        assert_eq!(wrong(as_client), CertificateError::InvalidPurpose);
    }

    #[test]
    fn other_certificate_with_the_same_name_is_rejected() {
        let trusted_certs = trusting(vec![made(&[]).der()], Vec::new());
        let other = made(&[]).der();
        trusted_certs.accept_if_trusted(&other, CertificateRole::Client, at(2026), REJECTION.into()).unwrap_err();
    }

    #[test]
    fn unusual_certificate_needs_an_unconstrained_issuer_and_understood_extensions() {
        let verify = |change: fn(&mut CertificateParams, &mut CertificateParams)| {
            let (mut issuer, mut leaf) = (made(&[]), made(&[]));
            change(&mut issuer.params, &mut leaf.params);
            let leaf = leaf.params.signed_by(&leaf.key, &Issuer::from_params(&issuer.params, &issuer.key)).unwrap();
            let trusted_certs = trusting(vec![issuer.der()], Vec::new());
            trusted_certs.accept_if_trusted(leaf.der(), CertificateRole::Client, at(2026), REJECTION.into())
        };
        verify(|_, _| {}).unwrap();
        assert_eq!(wrong(verify(|_, leaf| leaf.is_ca = IsCa::NoCa)), REJECTION, "webpki decides about usual ones");
        verify(|issuer, _| issuer.is_ca = IsCa::ExplicitNoCa).unwrap_err();
        verify(|issuer, _| {
            let permitted_subtrees = vec![rcgen::GeneralSubtree::DnsName("example.net".to_owned())];
            issuer.name_constraints =
                Some(rcgen::NameConstraints { permitted_subtrees, excluded_subtrees: Vec::new() });
        })
        .unwrap_err();
        let with_critical = verify(|_, leaf| {
            leaf.custom_extensions.push(rcgen::CustomExtension::from_oid_content(&[1, 2, 3], vec![5, 0]));
            leaf.custom_extensions[0].set_criticality(true);
        });
        assert_eq!(wrong(with_critical), CertificateError::UnhandledCriticalExtension);
    }

    #[test]
    fn revoked_trusted_certificate_is_rejected() {
        let itself = made(&[]);
        let certificate = itself.der();
        let with = |list| {
            let trusted_certs = trusting(vec![certificate.clone()], vec![list]);
            trusted_certs.accept_if_trusted(&certificate, CertificateRole::Client, at(2026), REJECTION.into())
        };
        with(itself.revoking(8)).unwrap();
        assert_eq!(wrong(with(itself.revoking(7))), CertificateError::Revoked);
    }

    #[test]
    fn server_certificate_must_match_the_host() {
        let itself = made(&[]).der();
        let trusted_certs = trusting(vec![itself.clone()], Vec::new());
        let verify = |host: &'static str| {
            let name = ServerName::try_from(host).unwrap();
            trusted_certs.accept_server_if_trusted(&itself, &name, at(2026), REJECTION.into())
        };
        verify("example.com").unwrap();
        verify("example.net").unwrap_err();
    }
}

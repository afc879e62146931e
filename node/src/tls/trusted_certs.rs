//! Accepts peers whose certificate is a trusted CA itself.
//!
//! Small installations use one self-signed certificate (`openssl req -x509`) as both certificate and CA. webpki rejects
//! CA certificates of peers; etcd (Go's verifier) accepts trusted ones. This is safe, because the owner of the key
//! could sign any other certificate.

use std::sync::Arc;

use rustls::client::verify_server_name;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error};
use x509_parser::prelude::{CertificateRevocationList, FromDer, X509Certificate};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CertificateRole {
    Client,
    Server,
}

#[derive(Clone, Debug)]
pub struct TrustedCerts {
    certificates: Arc<[CertificateDer<'static>]>,
    revoked: Arc<[CertificateRevocationListDer<'static>]>,
}

impl TrustedCerts {
    pub fn new(
        certificates: Vec<CertificateDer<'static>>,
        revoked: Vec<CertificateRevocationListDer<'static>>,
    ) -> Self {
        Self { certificates: certificates.into(), revoked: revoked.into() }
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
        if !self.certificates.iter().any(|trusted| trusted == certificate) {
            return Err(error);
        }
        let Ok((_, parsed)) = X509Certificate::from_der(certificate) else { return Err(error) };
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

/// Without this extension, all roles are allowed.
fn is_for(certificate: &X509Certificate<'_>, by: CertificateRole) -> bool {
    match certificate.extended_key_usage() {
        Ok(Some(usage)) => {
            let usage = usage.value;
            usage.any
                || match by {
                    CertificateRole::Client => usage.client_auth,
                    CertificateRole::Server => usage.server_auth,
                }
        }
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
        let trusted_certs = TrustedCerts::new(vec![certificate.clone()], Vec::new());
        let verify = |by, now| trusted_certs.accept_if_trusted(&certificate, by, now, REJECTION.into());
        verify(CertificateRole::Client, at(2026)).unwrap();
        verify(CertificateRole::Server, at(2026)).unwrap();
        assert_eq!(wrong(verify(CertificateRole::Client, at(2025))), CertificateError::NotValidYet);
        assert_eq!(wrong(verify(CertificateRole::Client, at(2027))), CertificateError::Expired);

        let for_servers = made(&[ExtendedKeyUsagePurpose::ServerAuth]).der();
        let trusted_certs = TrustedCerts::new(vec![for_servers.clone()], Vec::new());
        trusted_certs.accept_if_trusted(&for_servers, CertificateRole::Server, at(2026), REJECTION.into()).unwrap();
        let as_client =
            trusted_certs.accept_if_trusted(&for_servers, CertificateRole::Client, at(2026), REJECTION.into());
        assert_eq!(wrong(as_client), CertificateError::InvalidPurpose);
    }

    #[test]
    fn other_certificate_with_the_same_name_is_rejected() {
        let trusted_certs = TrustedCerts::new(vec![made(&[]).der()], Vec::new());
        let other = made(&[]).der();
        assert_eq!(
            wrong(trusted_certs.accept_if_trusted(&other, CertificateRole::Client, at(2026), REJECTION.into())),
            REJECTION
        );
    }

    #[test]
    fn revoked_trusted_certificate_is_rejected() {
        let itself = made(&[]);
        let certificate = itself.der();
        let with = |list| {
            let trusted_certs = TrustedCerts::new(vec![certificate.clone()], vec![list]);
            trusted_certs.accept_if_trusted(&certificate, CertificateRole::Client, at(2026), REJECTION.into())
        };
        with(itself.revoking(8)).unwrap();
        assert_eq!(wrong(with(itself.revoking(7))), CertificateError::Revoked);
    }

    #[test]
    fn server_certificate_must_match_the_host() {
        let itself = made(&[]).der();
        let trusted_certs = TrustedCerts::new(vec![itself.clone()], Vec::new());
        let verify = |host: &'static str| {
            let name = ServerName::try_from(host).unwrap();
            trusted_certs.accept_server_if_trusted(&itself, &name, at(2026), REJECTION.into())
        };
        verify("example.com").unwrap();
        verify("example.net").unwrap_err();
    }
}

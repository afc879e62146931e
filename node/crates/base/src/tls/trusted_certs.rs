//! Accepts certificates that etcd (Go's verifier) accepts, and webpki rejects for their form.
//!
//! - *A trusted CA's own.* Small installations use one self-signed certificate (`openssl req -x509`) as both
//!   certificate and CA. The owner of its key could sign any other certificate.
//! - *Version 1, `CA:TRUE`, or `anyExtendedKeyUsage`*, if a trusted CA without name constraints has signed it directly.
//!   Then there is no path to build, which remains webpki's work: one signature is checked.
//!
//! Also rejects what webpki accepts and etcd does not: to webpki, any trusted certificate is a CA for ever.

use std::sync::Arc;

use rustls::client::verify_server_name;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, Error, RootCertStore};
use x509_parser::prelude::{CertificateRevocationList, FromDer, ParsedExtension, X509Certificate, X509Version};

use super::certificate::Roots;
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

    /// Called after verification succeeded. Returns an error if the path may end at a trusted certificate that must not
    /// issue others, such as an expired CA or the certificate of one client. It counts unless the certificate is also
    /// valid with [`Self::fit_issuers`] alone, because a bundle may have the old and the new CA under one name.
    pub fn find_unfit_issuer(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        by: CertificateRole,
        now: UnixTime,
    ) -> Option<Error> {
        if self.certificates.iter().any(|trusted| trusted == end_entity) {
            return None;
        }
        std::iter::once(end_entity).chain(intermediates).find_map(|der| {
            let Ok((_, certificate)) = X509Certificate::from_der(der) else {
                return Some(CertificateError::BadEncoding.into());
            };
            let reason =
                self.issuers_named_by(&certificate).find_map(|issuer| reason_not_to_issue(&issuer, by, now))?;
            Some(Unsupported::Issuer { subject: certificate.issuer().to_string(), reason }.into())
        })
    }

    /// The trusted certificates that may issue others now, and the revocation lists. `None` if all may.
    pub fn fit_issuers(
        &self,
        by: CertificateRole,
        now: UnixTime,
    ) -> Option<(Roots, Vec<CertificateRevocationListDer<'static>>)> {
        let is_fit = |der: &&CertificateDer<'_>| {
            X509Certificate::from_der(der).is_ok_and(|(_, trusted)| reason_not_to_issue(&trusted, by, now).is_none())
        };
        let certificates: Vec<_> = self.certificates.iter().filter(is_fit).cloned().collect();
        let mut store = RootCertStore::empty();
        store.add_parsable_certificates(certificates.iter().cloned());
        (certificates.len() < self.certificates.len()).then(|| (Roots { store, certificates }, self.revoked.to_vec()))
    }

    fn issuers_named_by<'a>(
        &'a self,
        certificate: &'a X509Certificate<'_>,
    ) -> impl Iterator<Item = X509Certificate<'a>> {
        let trusted = self.certificates.iter().filter_map(|der| Some(X509Certificate::from_der(der).ok()?.1));
        let name = certificate.issuer().as_raw();
        trusted.filter(move |issuer| issuer.subject().as_raw() == name)
    }

    fn has_issued(&self, certificate: &X509Certificate<'_>) -> bool {
        self.issuers_named_by(certificate).any(|issuer| {
            is_ca(&issuer)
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

/// Version 1 has no extensions to show it.
fn is_ca(trusted: &X509Certificate<'_>) -> bool {
    trusted.is_ca() || trusted.version() == X509Version::V1
}

fn reason_not_to_issue(trusted: &X509Certificate<'_>, by: CertificateRole, now: UnixTime) -> Option<&'static str> {
    let validity = trusted.validity().not_before.timestamp()..=trusted.validity().not_after.timestamp();
    if !is_ca(trusted) {
        Some("it lacks CA:TRUE")
    } else if !trusted.key_usage().is_ok_and(|usage| usage.is_none_or(|usage| usage.value.key_cert_sign())) {
        Some("its key usage lacks keyCertSign")
    } else if !is_for(trusted, by) {
        Some("its extended key usage excludes this use")
    } else if !validity.contains(&i64::try_from(now.as_secs()).unwrap_or(i64::MAX)) {
        Some("it has expired or is not valid yet")
    } else {
        None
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
            rustls::crypto::aws_lc_rs::default_provider().signature_verification_algorithms,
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
    fn only_a_valid_ca_for_the_role_issues_certificates() {
        let check = |change: fn(&mut CertificateParams), is_renewed: bool| {
            let (mut issuer, mut leaf) = (made(&[]), made(&[]));
            leaf.params.is_ca = IsCa::NoCa;
            issuer.params.key_usages.push(KeyUsagePurpose::KeyCertSign);
            let renewed = is_renewed.then(|| issuer.der());
            change(&mut issuer.params);
            let leaf = leaf.params.signed_by(&leaf.key, &Issuer::from_params(&issuer.params, &issuer.key)).unwrap();
            let (certificates, mut store) =
                (Vec::from_iter(renewed.into_iter().chain([issuer.der()])), RootCertStore::empty());
            store.add_parsable_certificates(certificates.clone());
            let (all, provider) =
                (crate::types::AllowedCertNames::All, rustls::crypto::aws_lc_rs::default_provider().into());
            let verifier =
                crate::tls::verifiers::client_verifier(Roots { store, certificates }, Vec::new(), &all, &provider);
            verifier.unwrap().verify_client_cert(leaf.der(), &[], at(2026)).is_ok()
        };
        assert!(check(|_| {}, false));
        let unfit: [fn(&mut CertificateParams); 4] = [
            |issuer| issuer.is_ca = IsCa::ExplicitNoCa,
            |issuer| issuer.not_after = date_time_ymd(2026, 2, 1),
            |issuer| issuer.key_usages = vec![KeyUsagePurpose::DigitalSignature],
            |issuer| issuer.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth],
        ];
        assert_eq!(unfit.map(|change| (check(change, false), check(change, true))), [(false, true); 4]);
    }

    #[test]
    fn last_common_name_counts() {
        let mut certificate = made(&[]);
        // rcgen keeps one value for each type, but does not recognize the OID.
        certificate.params.distinguished_name.push(rcgen::DnType::CustomDnType(vec![2, 5, 4, 3]), "app");
        assert_eq!(crate::tls::certificate::common_name(&certificate.der()), "app");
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

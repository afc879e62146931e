//! Issues the certificates of the chart's own CAs.
//!
//! They are valid for years, because only an upgrade of the release renews them. A shorter time would protect little:
//! the key of the CA is in the same namespace.

use std::time::Duration;

use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose,
};
use serde::Deserialize;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::parse_x509_pem;

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
const CA_VALIDITY: Duration = YEAR.saturating_mul(100);
const VALIDITY: Duration = YEAR.saturating_mul(10);
const RENEWAL_BEFORE_EXPIRY: Duration = YEAR.saturating_mul(9);
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(3600);

/// What a certificate is for, and the Secrets that hold it and its CA.
#[derive(Clone, Debug, Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct CertificateSpec {
    pub(super) secret: String,
    /// All are trusted. The first one issues.
    pub(super) ca_secrets: Vec<String>,
    common_name: String,
    hosts: Vec<String>,
    usages: Vec<Usage>,
}

/// Spelled as in cert-manager.
#[derive(Clone, Copy, Debug, Deserialize)]
enum Usage {
    #[serde(rename = "server auth")]
    Server,
    #[serde(rename = "client auth")]
    Client,
}

/// A certificate and its private key, in PEM.
pub(super) struct PemPair {
    pub(super) certificate: String,
    pub(super) key: String,
}

/// `now` is the time since 1970, in all functions.
fn params(
    common_name: &str,
    hosts: &[String],
    now: Duration,
    validity: Duration,
) -> Result<CertificateParams, rcgen::Error> {
    let mut params = CertificateParams::new(hosts)?;
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    let now = rcgen::date_time_ymd(1970, 1, 1) + now;
    (params.not_before, params.not_after) = (now - CLOCK_SKEW_MAX, now + validity);
    Ok(params)
}

fn ca_params(name: &str, now: Duration) -> Result<CertificateParams, rcgen::Error> {
    let mut params = params(name, &[], now, CA_VALIDITY)?;
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    Ok(params)
}

fn common_name_of(certificate: &str) -> Option<String> {
    let (_, pem) = parse_x509_pem(certificate.as_bytes()).ok()?;
    let certificate = pem.parse_x509().ok()?;
    certificate.subject().iter_common_name().next()?.as_str().ok().map(str::to_owned)
}

pub(super) fn new_ca(name: &str, now: Duration) -> Result<PemPair, rcgen::Error> {
    let key = KeyPair::generate()?;
    Ok(PemPair { certificate: ca_params(name, now)?.self_signed(&key)?.pem(), key: key.serialize_pem() })
}

/// Whether members with the old bundle and members with the new one accept each other. Each begins with its issuer.
pub(super) fn is_safe_step(old: &str, new: &str) -> bool {
    let trusts_issuer_of = |bundle: &str, other: &str| {
        other.split_inclusive("-----END CERTIFICATE-----").next().is_none_or(|issuer| bundle.contains(issuer))
    };
    old.is_empty() || (trusts_issuer_of(old, new) && trusts_issuer_of(new, old))
}

impl CertificateSpec {
    /// `ca` must be from [`new_ca`]. It may be a copy from another release, whose Secret has another name.
    pub(super) fn issue(&self, ca: &PemPair, now: Duration) -> Result<PemPair, rcgen::Error> {
        let ca_name = common_name_of(&ca.certificate).ok_or(rcgen::Error::CouldNotParseCertificate)?;
        let issuer = Issuer::new(ca_params(&ca_name, now)?, KeyPair::from_pem(&ca.key)?);
        let mut params = params(&self.common_name, &self.hosts, now, VALIDITY)?;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = Vec::from_iter(self.usages.iter().map(|usage| match usage {
            Usage::Server => ExtendedKeyUsagePurpose::ServerAuth,
            Usage::Client => ExtendedKeyUsagePurpose::ClientAuth,
        }));
        let key = KeyPair::generate()?;
        Ok(PemPair { certificate: params.signed_by(&key, &issuer)?.pem(), key: key.serialize_pem() })
    }

    /// Whether the certificate has all hosts, and is not due for renewal.
    pub(super) fn is_met_by(&self, certificate: &str, now: Duration) -> bool {
        let Ok((_, pem)) = parse_x509_pem(certificate.as_bytes()) else { return false };
        let Ok(certificate) = pem.parse_x509() else { return false };
        let names = certificate.subject_alternative_name().ok().flatten();
        let names = names.map_or(&[][..], |extension| &extension.value.general_names);
        let has_host = |host: &String| {
            names.iter().any(|name| match (name, host.parse()) {
                (GeneralName::IPAddress(octets), Ok(std::net::IpAddr::V4(address))) => *octets == address.octets(),
                (GeneralName::IPAddress(octets), Ok(std::net::IpAddr::V6(address))) => *octets == address.octets(),
                _ => *name == GeneralName::DNSName(host),
            })
        };
        let expiry = u64::try_from(certificate.validity().not_after.timestamp()).unwrap_or(0);
        self.hosts.iter().all(has_host) && now + RENEWAL_BEFORE_EXPIRY < Duration::from_secs(expiry)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn spec(hosts: &[&str]) -> CertificateSpec {
        CertificateSpec {
            secret: "tls".into(),
            ca_secrets: Vec::new(),
            common_name: "member".into(),
            hosts: hosts.iter().map(|&host| host.into()).collect(),
            usages: vec![Usage::Server],
        }
    }

    #[test]
    fn ca_changes_in_three_steps() {
        let [old, new] = ["old", "new"].map(|name| new_ca(name, YEAR).unwrap().certificate);
        let steps = [old.clone(), format!("{old}{new}"), format!("{new}{old}"), new];
        for (from, to) in (0..4_usize).flat_map(|from| (0..4).map(move |to| (from, to))) {
            assert_eq!(is_safe_step(&steps[from], &steps[to]), from.abs_diff(to) <= 1, "{from} to {to}");
        }
    }

    #[test]
    fn copied_ca_issues_under_its_own_name() {
        let (ca, copy) =
            (new_ca("ca", YEAR).unwrap(), CertificateSpec { ca_secrets: vec!["copy".into()], ..spec(&[]) });
        let (_, issued) = parse_x509_pem(copy.issue(&ca, YEAR).unwrap().certificate.as_bytes()).unwrap();
        assert_eq!(issued.parse_x509().unwrap().issuer().to_string(), "CN=ca");
    }

    #[test]
    fn certificate_is_renewed_after_a_year_or_for_a_new_host() {
        let (first, now) = (spec(&["a.svc", "10.0.0.1"]), YEAR * 57);
        let issued = first.issue(&new_ca("ca", now).unwrap(), now).unwrap().certificate;
        assert!(first.is_met_by(&issued, now + YEAR / 2));
        assert!(!first.is_met_by(&issued, now + YEAR));
        assert!(!spec(&["a.svc", "b.svc"]).is_met_by(&issued, now));
        assert!(!spec(&["10.0.0.2"]).is_met_by(&issued, now));
        assert!(!first.is_met_by("", now));
    }
}

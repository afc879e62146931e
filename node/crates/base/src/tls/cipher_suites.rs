//! TLS versions and cipher suites.
//!
//! Names are those of IANA, Go and etcd. rustls supports only suites with forward secrecy and an AEAD. Other suites of
//! etcd are ignored, so that start scripts may list them too.

use std::sync::Arc;

use rustls::crypto::{CryptoProvider, aws_lc_rs};
use rustls::{SupportedCipherSuite, SupportedProtocolVersion};

use super::TlsError;
use crate::types::{TlsSettings, TlsVersion};

/// Supported by etcd, but insecure.
const INSECURE_SUITES: [&str; 16] = [
    "TLS_RSA_WITH_RC4_128_SHA",
    "TLS_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA",
    "TLS_RSA_WITH_AES_256_CBC_SHA",
    "TLS_RSA_WITH_AES_128_CBC_SHA256",
    "TLS_RSA_WITH_AES_128_GCM_SHA256",
    "TLS_RSA_WITH_AES_256_GCM_SHA384",
    "TLS_ECDHE_ECDSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_ECDSA_WITH_AES_128_CBC_SHA256",
    "TLS_ECDHE_RSA_WITH_RC4_128_SHA",
    "TLS_ECDHE_RSA_WITH_3DES_EDE_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_256_CBC_SHA",
    "TLS_ECDHE_RSA_WITH_AES_128_CBC_SHA256",
];

#[derive(Clone, Debug)]
pub struct TlsParameters {
    pub provider: Arc<CryptoProvider>,
    pub versions: Vec<&'static SupportedProtocolVersion>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suite {
    Supported,
    /// Ignored.
    Insecure,
    Unknown,
}

fn name_of(suite: &SupportedCipherSuite) -> String {
    let name = suite.suite().as_str().unwrap_or_default();
    // rustls has its own prefix for TLS 1.3 suites.
    name.replacen("TLS13_", "TLS_", 1)
}

/// As in Go, the hash may be omitted for ChaCha20 suites.
fn matches_name(name: &str, suite: &SupportedCipherSuite) -> bool {
    let full = name_of(suite);
    full == name || full.ends_with("CHACHA20_POLY1305_SHA256") && full.strip_suffix("_SHA256") == Some(name)
}

pub fn classify(name: &str) -> Suite {
    if aws_lc_rs::ALL_CIPHER_SUITES.iter().any(|suite| matches_name(name, suite)) {
        Suite::Supported
    } else if INSECURE_SUITES.contains(&name) {
        Suite::Insecure
    } else {
        Suite::Unknown
    }
}

pub fn suite_names() -> Vec<String> {
    aws_lc_rs::ALL_CIPHER_SUITES.iter().map(name_of).collect()
}

impl TlsParameters {
    /// Listing TLS 1.2 suites leaves all TLS 1.3 suites enabled.
    pub fn new(settings: &TlsSettings) -> Result<Self, TlsError> {
        let mut provider = aws_lc_rs::default_provider();
        let is_named =
            |suite: &SupportedCipherSuite| settings.cipher_suites.iter().any(|name| matches_name(name, suite));
        let named: Vec<SupportedCipherSuite> = provider.cipher_suites.iter().copied().filter(is_named).collect();
        for is_1_3 in [false, true] {
            if named.iter().any(|suite| suite.tls13().is_some() == is_1_3) {
                provider.cipher_suites.retain(|suite| suite.tls13().is_some() != is_1_3 || is_named(suite));
            }
        }
        // Listing only TLS 1.3 suites disables TLS 1.2.
        if !named.is_empty() && named.iter().all(|suite| suite.tls13().is_some()) {
            provider.cipher_suites.retain(|suite| suite.tls13().is_some());
        }
        let all = [(TlsVersion::V1_2, &rustls::version::TLS12), (TlsVersion::V1_3, &rustls::version::TLS13)];
        let range = settings.min_version..=settings.max_version;
        let has_suite = |version: TlsVersion| {
            provider.cipher_suites.iter().any(|suite| suite.tls13().is_some() == (version == TlsVersion::V1_3))
        };
        let usable = all.into_iter().filter(|(version, _)| range.contains(version) && has_suite(*version));
        let versions: Vec<_> = usable.map(|(_, known)| known).collect();
        if versions.is_empty() {
            return Err(TlsError::NoUsableSuite(settings.cipher_suites.join(",")));
        }
        Ok(Self { provider: Arc::new(provider), versions })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn offered(suites: &[&str], oldest: TlsVersion) -> Result<(Vec<String>, usize), TlsError> {
        let cipher_suites = suites.iter().map(|name| (*name).to_owned()).collect();
        let offered =
            TlsParameters::new(&TlsSettings { cipher_suites, min_version: oldest, ..TlsSettings::default() })?;
        Ok((offered.provider.cipher_suites.iter().map(name_of).collect(), offered.versions.len()))
    }

    #[test]
    fn all_safe_suites_are_offered_by_default() {
        let (suites, versions) = offered(&[], TlsVersion::V1_2).unwrap();
        assert_eq!((suites.len(), versions), (suite_names().len(), 2));
    }

    #[test]
    fn tls_1_2_suite_list_keeps_all_tls_1_3_suites() {
        let name = "TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384";
        let (suites, versions) = offered(&[name], TlsVersion::V1_2).unwrap();
        let old: Vec<&String> = suites.iter().filter(|name| name.contains("ECDHE")).collect();
        assert_eq!((old, versions), (vec![&name.to_owned()], 2));
        assert_eq!(suites.len(), 4);
    }

    #[test]
    fn tls_1_3_suite_list_disables_tls_1_2() {
        let (suites, versions) = offered(&["TLS_AES_256_GCM_SHA384"], TlsVersion::V1_2).unwrap();
        assert_eq!((suites, versions), (vec!["TLS_AES_256_GCM_SHA384".to_owned()], 1));
    }

    #[test]
    fn suite_names_are_classified_like_etcd() {
        assert_eq!(classify("TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305"), Suite::Supported);
        assert_eq!(classify("TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256"), Suite::Supported);
        assert_eq!(classify("TLS_AES_128_GCM_SHA256"), Suite::Supported);
        assert_eq!(classify("TLS_RSA_WITH_AES_128_CBC_SHA"), Suite::Insecure);
        assert_eq!(classify("TLS_ROT13"), Suite::Unknown);
    }

    #[test]
    fn minimum_version_1_3_offers_one_version() {
        assert_eq!(offered(&[], TlsVersion::V1_3).unwrap().1, 1);
    }
}

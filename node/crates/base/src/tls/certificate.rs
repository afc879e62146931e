//! Loads certificates, keys, CA bundles and revocation lists.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use holdfast_proto::pem;
use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, CertificateRevocationListDer, PrivateKeyDer};
use rustls::sign::CertifiedKey;
use x509_parser::prelude::{FromDer, GeneralName, X509Certificate};

use super::TlsError;
use super::files::Files;
use crate::types::KeyPairFiles;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Expiry {
    pub file: PathBuf,
    pub subject: String,
    pub at_unix_s: i64,
}

#[derive(Clone, Debug)]
pub struct Pair {
    pub certified: Arc<CertifiedKey>,
    pub expiry: Expiry,
}

fn parse<'d>(file: &Path, der: &'d CertificateDer<'_>) -> Result<X509Certificate<'d>, TlsError> {
    let parsed = X509Certificate::from_der(der);
    let bad = |reason: String| TlsError::BadCertificate { file: file.to_owned(), reason };
    parsed.map(|(_, certificate)| certificate).map_err(|error| bad(error.to_string()))
}

/// Empty if there is none. Of several the last, as in etcd and in the CAs that are written in Go.
pub fn common_name(der: &CertificateDer<'_>) -> String {
    let Ok((_, certificate)) = X509Certificate::from_der(der) else { return String::new() };
    let name = certificate.subject().iter_common_name().last().and_then(|name| name.as_str().ok());
    name.unwrap_or_default().to_owned()
}

/// Empty unless it has exactly one, as SPIFFE requires: a CA may have checked only one of several.
pub fn uri(der: &CertificateDer<'_>) -> String {
    let Ok((_, certificate)) = X509Certificate::from_der(der) else { return String::new() };
    let Ok(Some(names)) = certificate.subject_alternative_name() else { return String::new() };
    let mut uris = names.value.general_names.iter().filter_map(|name| match name {
        GeneralName::URI(uri) => Some(*uri),
        _ => None,
    });
    // Otherwise `root` would be a user, and `db/../web` would be below `db/`.
    let is_plain = |uri: &str| uri.contains("://") && !uri.split('/').any(|part| matches!(part, "." | ".."));
    uris.next().filter(|uri| uris.next().is_none() && is_plain(uri)).unwrap_or_default().to_owned()
}

fn invalid_pem(file: &Path) -> impl Fn(String) -> TlsError {
    move |reason| TlsError::InvalidPem { file: file.to_owned(), reason }
}

/// Never empty.
pub fn chain(files: &Files, file: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let chain = pem::certificates(files.bytes(file)?).map_err(invalid_pem(file))?;
    if chain.is_empty() {
        return Err(TlsError::NoCertificate { file: file.to_owned() });
    }
    Ok(chain.into_iter().map(CertificateDer::from).collect())
}

fn key(files: &Files, file: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    let key = pem::private_key(files.bytes(file)?).map_err(invalid_pem(file))?;
    PrivateKeyDer::try_from(key.into_contents())
        .map_err(|reason| TlsError::BadKey { file: file.to_owned(), reason: reason.to_owned() })
}

/// Fails if the key does not match or the certificate has expired.
pub fn pair(files: &Files, named: &KeyPairFiles, provider: &CryptoProvider, now_unix_s: i64) -> Result<Pair, TlsError> {
    let chain = chain(files, &named.certificate)?;
    let expiry = expiry(&named.certificate, &chain[0])?;
    if expiry.at_unix_s <= now_unix_s {
        let at = utc(expiry.at_unix_s);
        return Err(TlsError::Expired { file: expiry.file, subject: expiry.subject, at });
    }
    let certified = CertifiedKey::from_der(chain, key(files, &named.key)?, provider).map_err(|error| match error {
        rustls::Error::InconsistentKeys(_) => {
            TlsError::KeyMismatch { certificate: named.certificate.clone(), key: named.key.clone() }
        }
        rustls::Error::InvalidCertificate(reason) => {
            TlsError::BadCertificate { file: named.certificate.clone(), reason: reason.to_string() }
        }
        error => TlsError::BadKey { file: named.key.clone(), reason: error.to_string() },
    })?;
    Ok(Pair { certified: Arc::new(certified), expiry })
}

/// Trusted CAs, also as plain certificates.
#[derive(Clone)]
pub struct Roots {
    pub store: RootCertStore,
    pub certificates: Vec<CertificateDer<'static>>,
}

pub fn expiry(file: &Path, der: &CertificateDer<'_>) -> Result<Expiry, TlsError> {
    let certificate = parse(file, der)?;
    Ok(Expiry {
        file: file.to_owned(),
        subject: certificate.subject().to_string(),
        at_unix_s: certificate.validity().not_after.timestamp(),
    })
}

/// Keeps expired certificates, because a bundle may contain the old one and the new one.
pub fn authorities(files: &Files, file: &Path) -> Result<(Roots, Vec<Expiry>), TlsError> {
    let mut store = RootCertStore::empty();
    let mut expiries = Vec::new();
    let certificates = chain(files, file)?;
    for der in &certificates {
        expiries.push(expiry(file, der)?);
        store
            .add(der.clone())
            .map_err(|error| TlsError::BadCertificate { file: file.to_owned(), reason: error.to_string() })?;
    }
    Ok((Roots { store, certificates }, expiries))
}

/// PEM or DER.
pub fn revoked(files: &Files, file: &Path) -> Result<Vec<CertificateRevocationListDer<'static>>, TlsError> {
    let bytes = files.bytes(file)?;
    let blocks = pem::blocks(bytes).map_err(invalid_pem(file))?.into_iter().filter(|block| block.tag() == "X509 CRL");
    let lists: Vec<_> = blocks.map(|block| CertificateRevocationListDer::from(block.into_contents())).collect();
    match bytes.first() {
        _ if !lists.is_empty() => Ok(lists),
        // DER starts with a sequence tag.
        Some(0x30) => Ok(vec![CertificateRevocationListDer::from(bytes.to_vec())]),
        _ => Err(TlsError::NoCrl { file: file.to_owned() }),
    }
}

pub fn utc(unix_s: i64) -> String {
    x509_parser::time::ASN1Time::from_timestamp(unix_s).map_or_else(|_| unix_s.to_string(), |time| time.to_string())
}

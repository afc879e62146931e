//! Checks signatures for certificates that webpki does not parse, with the algorithms of the provider, and names what
//! these cannot check.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::crypto::WebPkiSupportedAlgorithms;
use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use rustls::{CertificateError, DigitallySignedStruct, Error, OtherError, PeerMisbehaved};
use x509_parser::asn1_rs::Any;
use x509_parser::objects::{oid_registry, oid2sn};
use x509_parser::prelude::{AlgorithmIdentifier, FromDer, SubjectPublicKeyInfo, X509Certificate, X509Version};

/// For the log.
#[derive(Debug, thiserror::Error)]
pub enum Unsupported {
    #[error(
        "unsupported certificate signature: {0}, or the key of its CA; use SHA-256, SHA-384 or SHA-512, and RSA of \
         2048 bits or more, P-256, P-384 or P-521"
    )]
    Algorithm(String),
    #[error(
        "certificate not signed directly by a trusted CA: required with {0}; trust its issuer, which must have no name \
         constraints, or issue an ordinary certificate"
    )]
    Form(&'static str),
    #[error("trusted certificate cannot issue others: {subject}, {reason}")]
    Issuer { subject: String, reason: &'static str },
}

impl From<Unsupported> for Error {
    fn from(unsupported: Unsupported) -> Self {
        CertificateError::Other(OtherError(Arc::new(unsupported))).into()
    }
}

/// Names the certificate's signature algorithm if `algorithms` lack it, or lack it for the issuer's key. rustls
/// prints the bytes of all that it supports.
pub fn unsupported_algorithm(
    certificate: &X509Certificate<'_>,
    error: &Error,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Option<Unsupported> {
    let is_known = algorithms.all.iter().any(|it| is_same(&it.signature_alg_id(), &certificate.signature_algorithm));
    let is_for_other_key = matches!(
        error,
        Error::InvalidCertificate(CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. })
    );
    if is_known && !is_for_other_key {
        return None;
    }
    let oid = &certificate.signature_algorithm.algorithm;
    Some(Unsupported::Algorithm(oid2sn(oid, oid_registry()).map_or_else(|_| oid.to_string(), str::to_owned)))
}

pub fn is_signed_by(
    certificate: &X509Certificate<'_>,
    key: &SubjectPublicKeyInfo<'_>,
    algorithms: &WebPkiSupportedAlgorithms,
) -> bool {
    let (signed, named) = (&certificate.tbs_certificate, &certificate.signature_algorithm);
    let mut candidates = algorithms.all.iter().filter(|it| is_same(&it.signature_alg_id(), named));
    signed.signature == *named
        && candidates.any(|it| is_valid(*it, key, signed.as_ref(), &certificate.signature_value.data))
}

/// The key of a certificate of version 1, for which rustls cannot check the signature of a handshake.
pub fn key_of_version_1<'d>(certificate: &'d CertificateDer<'_>) -> Option<SubjectPublicKeyInfoDer<'d>> {
    let (_, parsed) = X509Certificate::from_der(certificate).ok()?;
    (parsed.version() == X509Version::V1).then_some(parsed.tbs_certificate.subject_pki.raw.into())
}

/// rustls has this only for TLS 1.3. In TLS 1.2 a scheme leaves the curve open.
pub fn verify_tls12_signature_with_raw_key(
    message: &[u8],
    key: &SubjectPublicKeyInfoDer<'_>,
    signed: &DigitallySignedStruct,
    algorithms: &WebPkiSupportedAlgorithms,
) -> Result<HandshakeSignatureValid, Error> {
    let (_, key) = SubjectPublicKeyInfo::from_der(key).map_err(|_| CertificateError::BadEncoding)?;
    let of_scheme = algorithms.mapping.iter().find(|(scheme, _)| *scheme == signed.scheme);
    let (_, candidates) = of_scheme.ok_or(PeerMisbehaved::SignedHandshakeWithUnadvertisedSigScheme)?;
    if candidates.iter().any(|it| is_valid(*it, &key, message, signed.signature())) {
        Ok(HandshakeSignatureValid::assertion())
    } else {
        Err(CertificateError::BadSignature.into())
    }
}

fn is_valid(
    algorithm: &dyn SignatureVerificationAlgorithm,
    key: &SubjectPublicKeyInfo<'_>,
    message: &[u8],
    signature: &[u8],
) -> bool {
    is_same(&algorithm.public_key_alg_id(), &key.algorithm)
        && algorithm.verify_signature(&key.subject_public_key.data, message, signature).is_ok()
}

/// `encoded` is an object identifier and its parameters, if any, without the sequence around them.
fn is_same(encoded: &[u8], parsed: &AlgorithmIdentifier<'_>) -> bool {
    let Ok((rest, oid)) = Any::from_der(encoded) else { return false };
    let parameters = Any::from_der(rest).ok().map(|(_, it)| (it.tag(), it.data));
    oid.data == parsed.algorithm.as_bytes() && parameters == parsed.parameters.as_ref().map(|it| (it.tag(), it.data))
}

//! Each error names the file, the problem and the remedy.

use std::path::PathBuf;

#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    #[error("TLS file unreadable: {file}: {reason}; check the path and the permissions")]
    Unreadable { file: PathBuf, reason: String },
    #[error("invalid PEM file: {file}: {reason}")]
    InvalidPem { file: PathBuf, reason: String },
    #[error("no certificate: {file}; expected PEM with `BEGIN CERTIFICATE`")]
    NoCertificate { file: PathBuf },
    #[error("invalid certificate: {file}: {reason}")]
    BadCertificate { file: PathBuf, reason: String },
    #[error("invalid private key: {file}: {reason}")]
    BadKey { file: PathBuf, reason: String },
    #[error("certificate and key do not match: {certificate}, {key}")]
    KeyMismatch { certificate: PathBuf, key: PathBuf },
    #[error("certificate expired: {file}, {subject}, at {at} (UTC); renew it")]
    Expired { file: PathBuf, subject: String, at: String },
    #[error("no revocation list: {file}; expected PEM with `BEGIN X509 CRL`, or DER")]
    NoCrl { file: PathBuf },
    #[error("invalid revocation list: {file}: {reason}")]
    BadCrl { file: PathBuf, reason: String },
    #[error("no trusted authorities: {0}; set --peer-trusted-ca-file")]
    NoSystemRoots(String),
    #[error(
        "no usable TLS version or cipher suite: {0}; correct --cipher-suites, --tls-min-version and \
         --tls-max-version"
    )]
    NoUsableSuite(String),
    #[error("certificate generation failed: {0}")]
    GenerationFailed(String),
    #[error("TLS file write failed: {file}: {reason}")]
    WriteFailed { file: PathBuf, reason: String },
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use rustls::pki_types::{ServerName, UnixTime};
    use rustls::{AlertDescription, CertificateError, Error, ExtendedKeyPurpose};

    /// The texts in the tables of handshake errors in the runbook.
    fn documented() -> Vec<&'static str> {
        let page = include_str!("../../../../../docs/runbooks/tls-errors.md");
        let (_, tables) = page.split_once("`rejected connection`").expect("the page has the tables");
        tables.split('`').skip(1).step_by(2).filter(|text| !text.is_empty()).collect()
    }

    /// Operators search for these texts, which belong to rustls and may change with it.
    #[test]
    fn handshake_errors_are_in_the_runbook() {
        let time = UnixTime::since_unix_epoch(Duration::from_secs(1));
        let expected = ServerName::try_from("n1").unwrap();
        let errors = [
            CertificateError::BadEncoding,
            CertificateError::BadSignature,
            CertificateError::ExpiredContext { time, not_after: time },
            CertificateError::InvalidPurposeContext { required: ExtendedKeyPurpose::ClientAuth, presented: vec![] },
            CertificateError::NotValidForNameContext { expected, presented: vec![] },
            CertificateError::NotValidYetContext { time, not_before: time },
            CertificateError::Revoked,
            CertificateError::UnknownIssuer,
            CertificateError::UnsupportedSignatureAlgorithmContext {
                signature_algorithm_id: vec![],
                supported_algorithms: vec![],
            },
        ];
        let documented = documented();
        for error in errors {
            // What the other side sees.
            let alert = format!("{:?}", AlertDescription::from(error.clone()));
            assert!(documented.iter().any(|text| text.ends_with(&alert)), "{alert}, for {error:?}");
            let logged = Error::InvalidCertificate(error).to_string();
            assert!(documented.iter().any(|text| logged.contains(text)), "{logged}");
        }
    }
}

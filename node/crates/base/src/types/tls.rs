//! TLS settings as configured, before any file is read.

use std::path::PathBuf;
use std::time::Duration;

/// A listener's URL determines whether it uses TLS.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TlsSettings {
    /// The client port and the metrics port.
    pub client: PortTlsSettings,
    /// The peer port, and the connections this node makes to other members.
    pub peer: PortTlsSettings,
    pub min_version: TlsVersion,
    pub max_version: TlsVersion,
    /// IANA names. Empty: all suites that the library considers safe.
    pub cipher_suites: Vec<String>,
    /// How long a self-signed certificate is valid.
    pub self_signed_validity: Duration,
}

/// TLS for one purpose.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PortTlsSettings {
    pub server_certificate: ServerCertSource,
    /// For outgoing connections; `own` if not configured.
    pub client_key_pair: Option<KeyPairFiles>,
    pub client_cert_policy: ClientCertPolicy,
    /// CAs that must have signed other certificates.
    pub trusted_ca_file: Option<PathBuf>,
    /// Revoked certificates.
    pub crl_file: Option<PathBuf>,
    pub allowed_names: AllowedCertNames,
}

/// A port's server certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum ServerCertSource {
    #[default]
    None,
    Files(KeyPairFiles),
    /// Generated at startup; peers cannot verify it.
    SelfSigned,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KeyPairFiles {
    pub certificate: PathBuf,
    pub key: PathBuf,
}

/// Whether a port requires client certificates.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ClientCertPolicy {
    #[default]
    NotRequested,
    /// Required, and signed by a trusted CA.
    Required,
    /// Also, it names the user.
    RequiredAsUserName(UserNameField),
}

/// The part of a certificate that names its user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UserNameField {
    CommonName,
    /// Its only URI among the alternative names, such as a SPIFFE ID.
    Uri,
}

/// Which certificates of a trusted CA are accepted.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum AllowedCertNames {
    #[default]
    All,
    /// The subject's common name must be one of these.
    CommonNames(Vec<String>),
    /// The certificate must be valid for one of these.
    Hosts(Vec<String>),
    /// Its only URI must be one of these, or be below one that ends with `/*`. A server then needs no host name.
    Uris(Vec<String>),
}

impl std::fmt::Display for AllowedCertNames {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::All => f.write_str("any name"),
            Self::CommonNames(names) => write!(f, "common name {}", names.join(" or ")),
            Self::Hosts(hosts) => write!(f, "host {}", hosts.join(" or ")),
            Self::Uris(uris) => write!(f, "URI {}", uris.join(" or ")),
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TlsVersion {
    V1_2,
    V1_3,
}

impl PortTlsSettings {
    /// Whether any setting was configured.
    pub fn is_configured(&self) -> bool {
        *self != Self::default()
    }
}

impl Default for TlsSettings {
    fn default() -> Self {
        Self {
            client: PortTlsSettings::default(),
            peer: PortTlsSettings::default(),
            min_version: TlsVersion::V1_2,
            max_version: TlsVersion::V1_3,
            cipher_suites: Vec::new(),
            self_signed_validity: Duration::from_secs(365 * 24 * 3600),
        }
    }
}

//! TLS settings of each port. The files are not read here.

use std::path::PathBuf;
use std::time::Duration;

use holdfast_base::tls::{Suite, classify, suite_names};
use holdfast_base::types::{
    AllowedCertNames, ClientCertPolicy, KeyPairFiles, PortTlsSettings, ServerCertSource, TlsSettings, TlsVersion,
    UserNameField, has_tls, is_local,
};

use super::ConfigError;
use super::flags::{ClientTlsFlags, Flags, PeerTlsFlags, TlsFlags};
use super::resolve::Addresses;
use super::values::{self, InvalidValue};

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);

/// The flags of either port.
struct PortFlags {
    /// `peer-` or nothing: what most of their names begin with.
    prefix: &'static str,
    /// `peer-` or `client-`: what the names of the lists of callers begin with.
    list_prefix: &'static str,
    key_pair: Option<KeyPairFiles>,
    client_key_pair: Option<KeyPairFiles>,
    is_auto: bool,
    requires_certificates: bool,
    user_name_field: UserNameField,
    trusted_ca_file: Option<PathBuf>,
    crl_file: Option<PathBuf>,
    allowed_cns: Vec<String>,
    allowed_hosts: Vec<String>,
    allowed_uris: Vec<String>,
}

impl PortFlags {
    fn of_clients(flags: &ClientTlsFlags) -> Result<Self, ConfigError> {
        Ok(Self {
            prefix: "",
            list_prefix: "client-",
            key_pair: pair("", flags.cert_file.clone(), flags.key_file.clone())?,
            client_key_pair: pair("client-", flags.client_cert_file.clone(), flags.client_key_file.clone())?,
            is_auto: flags.auto_tls,
            requires_certificates: flags.client_cert_auth,
            user_name_field: flags.client_cert_user,
            trusted_ca_file: flags.trusted_ca_file.clone(),
            crl_file: flags.client_crl_file.clone(),
            allowed_cns: Vec::new(),
            allowed_hosts: flags.client_cert_allowed_hostname.clone().unwrap_or_default(),
            allowed_uris: flags.client_cert_allowed_uri.clone().unwrap_or_default(),
        })
    }

    fn of_peers(flags: &PeerTlsFlags) -> Result<Self, ConfigError> {
        let client_key_pair =
            pair("peer-client-", flags.peer_client_cert_file.clone(), flags.peer_client_key_file.clone());
        Ok(Self {
            prefix: "peer-",
            list_prefix: "peer-",
            key_pair: pair("peer-", flags.peer_cert_file.clone(), flags.peer_key_file.clone())?,
            client_key_pair: client_key_pair?,
            is_auto: flags.peer_auto_tls,
            requires_certificates: flags.peer_client_cert_auth,
            user_name_field: UserNameField::CommonName,
            trusted_ca_file: flags.peer_trusted_ca_file.clone(),
            crl_file: flags.peer_crl_file.clone(),
            allowed_cns: flags.peer_cert_allowed_cn.clone().unwrap_or_default(),
            allowed_hosts: flags.peer_cert_allowed_hostname.clone().unwrap_or_default(),
            allowed_uris: flags.peer_cert_allowed_uri.clone().unwrap_or_default(),
        })
    }
}

fn pair(prefix: &str, certificate: Option<PathBuf>, key: Option<PathBuf>) -> Result<Option<KeyPairFiles>, ConfigError> {
    match (certificate, key) {
        (Some(certificate), Some(key)) => Ok(Some(KeyPairFiles { certificate, key })),
        (None, None) => Ok(None),
        (Some(_), None) => conflict(format!("--{prefix}cert-file without key: set --{prefix}key-file")),
        (None, Some(_)) => conflict(format!("--{prefix}key-file without certificate: set --{prefix}cert-file")),
    }
}

pub(super) fn conflict<T>(text: impl Into<String>) -> Result<T, ConfigError> {
    Err(ConfigError::Conflict(text.into()))
}

/// Checks the TLS settings against the URLs: `https` requires a certificate, and without `https` a certificate is
/// unused.
pub(super) fn tls<'u>(
    flags: &Flags,
    addresses: &Addresses,
    mut peer_urls: impl Iterator<Item = &'u String>,
    warnings: &mut Vec<String>,
) -> Result<TlsSettings, ConfigError> {
    let listen_client = [addresses.listen_client.as_slice(), &addresses.listen_metrics].concat();
    let dials_https = peer_urls.any(|url| has_tls(url));
    let client = Port { flags: PortFlags::of_clients(&flags.client_tls)?, listen: &listen_client, dials_https: false };
    let peer = Port { flags: PortFlags::of_peers(&flags.peer_tls)?, listen: &addresses.listen_peer, dials_https };
    let (client_tls, peer_tls) = (client.read(warnings)?, peer.read(warnings)?);
    // Members also verify one another with their CA, so they need it while they move from http to https.
    let client_ca = client.flags.trusted_ca_file.as_ref().map(|_| "trusted-ca-file".to_owned());
    reject_plain_urls(client.restriction().or(client_ca), &addresses.listen_client)?;
    reject_plain_urls(peer.restriction(), &addresses.listen_peer)?;
    if flags.tls.tls_min_version > flags.tls.tls_max_version {
        return conflict("--tls-min-version is newer than --tls-max-version");
    }
    Ok(TlsSettings {
        client: client_tls,
        peer: peer_tls,
        min_version: flags.tls.tls_min_version,
        max_version: flags.tls.tls_max_version,
        cipher_suites: cipher_suites(&flags.tls, warnings)?,
        self_signed_validity: YEAR * flags.tls.self_signed_cert_validity as u32,
    })
}

/// Rejects a setting that admits only some callers, if the network reaches one of `urls` without TLS.
fn reject_plain_urls(restriction: Option<String>, urls: &[String]) -> Result<(), ConfigError> {
    match restriction.zip(urls.iter().find(|url| !has_tls(url) && !is_local(url))) {
        Some((name, url)) => conflict(format!(
            "--{name} does not protect {url}, which has no TLS; use https there or a loopback address, or remove \
             --{name} until all callers use https (docs/operate/tls.md#moving-to-tls)"
        )),
        None => Ok(()),
    }
}

pub(super) fn user_name_field(text: &str) -> Result<UserNameField, InvalidValue> {
    match text {
        "cn" => Ok(UserNameField::CommonName),
        "uri" => Ok(UserNameField::Uri),
        _ => values::expected("cn or uri"),
    }
}

/// A wildcard only follows a slash of the path, so that `spiffe://a/*` cannot admit `spiffe://a.evil/`.
pub(super) fn uri_patterns(text: &str) -> Result<Vec<String>, InvalidValue> {
    let is_valid = |pattern: &String| {
        let fixed = pattern.strip_suffix("/*").unwrap_or(pattern);
        !fixed.contains('*') && fixed.split_once("://").is_some_and(|(_, rest)| !rest.is_empty())
    };
    Some(values::list(text)?)
        .filter(|patterns| patterns.iter().all(is_valid))
        .map_or_else(|| values::expected("URIs like spiffe://example.org/holdfast, or with /* at the end"), Ok)
}

struct Port<'u> {
    flags: PortFlags,
    listen: &'u [String],
    dials_https: bool,
}

impl Port<'_> {
    fn read(&self, warnings: &mut Vec<String>) -> Result<PortTlsSettings, ConfigError> {
        let flags = &self.flags;
        let port = PortTlsSettings {
            server_certificate: self.server_certificate(warnings),
            client_key_pair: flags.client_key_pair.clone(),
            client_cert_policy: self.clients()?,
            crl_file: flags.crl_file.clone(),
            allowed_names: self.allowed()?,
            trusted_ca_file: flags.trusted_ca_file.clone(),
        };
        if let Some(name) = self.restriction().filter(|_| flags.trusted_ca_file.is_none()) {
            let prefix = flags.prefix;
            return conflict(format!(
                "--{name} has no effect: no client certificates are requested; set --{prefix}trusted-ca-file"
            ));
        }
        self.check_urls(port, warnings)
    }

    fn server_certificate(&self, warnings: &mut Vec<String>) -> ServerCertSource {
        match self.flags.key_pair.clone() {
            Some(pair) => {
                let warning = format!("--{}auto-tls has no effect: a certificate was given", self.flags.prefix);
                warnings.extend(self.flags.is_auto.then_some(warning));
                ServerCertSource::Files(pair)
            }
            None if self.flags.is_auto => ServerCertSource::SelfSigned,
            None => ServerCertSource::None,
        }
    }

    /// As in etcd, trusted CAs alone enable client certificates.
    fn clients(&self) -> Result<ClientCertPolicy, ConfigError> {
        let PortFlags { prefix, user_name_field, .. } = self.flags;
        match (self.flags.requires_certificates, &self.flags.trusted_ca_file) {
            (true, Some(_)) => Ok(ClientCertPolicy::RequiredAsUserName(user_name_field)),
            (true, None) => conflict(format!(
                "--{prefix}client-cert-auth without trusted authorities: set --{prefix}trusted-ca-file"
            )),
            (false, _) if user_name_field == UserNameField::Uri => {
                conflict("--client-cert-user has no effect: certificates name no user; set --client-cert-auth")
            }
            (false, Some(_)) => Ok(ClientCertPolicy::Required),
            (false, None) => Ok(ClientCertPolicy::NotRequested),
        }
    }

    /// The given lists of allowed names, with their flags.
    fn allow_lists(&self) -> impl Iterator<Item = (String, AllowedCertNames)> {
        let flags = &self.flags;
        let lists = [
            ("cn", &flags.allowed_cns, AllowedCertNames::CommonNames(flags.allowed_cns.clone())),
            ("hostname", &flags.allowed_hosts, AllowedCertNames::Hosts(flags.allowed_hosts.clone())),
            ("uri", &flags.allowed_uris, AllowedCertNames::Uris(flags.allowed_uris.clone())),
        ];
        let given = lists.into_iter().filter(|(_, names, _)| !names.is_empty());
        given.map(|(field, _, allowed)| (format!("{}cert-allowed-{field}", flags.list_prefix), allowed))
    }

    fn allowed(&self) -> Result<AllowedCertNames, ConfigError> {
        let mut given = self.allow_lists();
        match (given.next(), given.next()) {
            (Some((one, _)), Some((other, _))) => conflict(format!("--{one} and --{other} exclude each other")),
            (first, _) => Ok(first.map_or(AllowedCertNames::All, |(_, allowed)| allowed)),
        }
    }

    /// The name of a given flag that admits only some callers, other than that of the CA.
    fn restriction(&self) -> Option<String> {
        let flags = &self.flags;
        let certificates = flags.requires_certificates.then(|| format!("{}client-cert-auth", flags.prefix));
        let revoked = flags.crl_file.as_ref().map(|_| format!("{}crl-file", flags.list_prefix));
        certificates.or(self.allow_lists().next().map(|(name, _)| name)).or(revoked)
    }

    fn check_urls(&self, port: PortTlsSettings, warnings: &mut Vec<String>) -> Result<PortTlsSettings, ConfigError> {
        let prefix = self.flags.prefix;
        let (https, http): (Vec<&String>, Vec<&String>) = self.listen.iter().partition(|url| has_tls(url));
        if let Some(url) = https.first()
            && port.server_certificate == ServerCertSource::None
        {
            return conflict(format!(
                "no certificate for {url}: set --{prefix}cert-file and --{prefix}key-file, or --{prefix}auto-tls for \
                 a trial"
            ));
        }
        if !port.is_configured() {
            return Ok(port);
        }
        for url in http {
            warnings.push(format!("certificates ignored for {url}: its scheme is http"));
        }
        if https.is_empty() && !self.dials_https {
            return Ok(PortTlsSettings::default());
        }
        Ok(port)
    }
}

pub(super) fn version(text: &str) -> Result<TlsVersion, InvalidValue> {
    match text {
        "TLS1.2" => Ok(TlsVersion::V1_2),
        "TLS1.3" => Ok(TlsVersion::V1_3),
        _ => values::expected("TLS1.2 or TLS1.3"),
    }
}

pub(super) fn known_suites(text: &str) -> Result<Vec<String>, InvalidValue> {
    let named = values::list(text)?;
    let all = suite_names().join(", ");
    match named.iter().find(|name| classify(name) == Suite::Unknown) {
        Some(unknown) => values::expected(format!("names out of {all}; unknown: {unknown}")),
        None if named.iter().all(|name| classify(name) == Suite::Insecure) && !named.is_empty() => {
            values::expected(format!("at least one of {all}"))
        }
        None => Ok(named),
    }
}

fn cipher_suites(flags: &TlsFlags, warnings: &mut Vec<String>) -> Result<Vec<String>, ConfigError> {
    let named = flags.cipher_suites.clone().unwrap_or_default();
    for name in named.iter().filter(|name| classify(name) == Suite::Insecure) {
        warnings.push(format!("--cipher-suites names {name}: unsafe cipher suite ignored"));
    }
    let is_new = |name: &String| name.starts_with("TLS_AES") || name.starts_with("TLS_CHACHA20");
    if flags.tls_min_version == TlsVersion::V1_3 && !named.is_empty() && !named.iter().any(is_new) {
        return conflict(
            "no usable cipher suite: --cipher-suites has TLS 1.2 suites only, --tls-min-version is TLS1.3",
        );
    }
    Ok(named.into_iter().filter(|name| classify(name) == Suite::Supported).collect())
}

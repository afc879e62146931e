//! TLS settings of each port. The files are not read here.

use std::path::PathBuf;
use std::time::Duration;

use holdfast_base::tls::{Suite, classify, suite_names};
use holdfast_base::types::{
    AllowedCertNames, ClientCertPolicy, KeyPairFiles, PortTlsSettings, ServerCertSource, TlsSettings, TlsVersion,
    UserNameField, has_tls, is_local,
};

use super::ConfigError;
use super::resolve::{Addresses, FlagReader};
use super::values::{self, InvalidValue, Switch};

const YEAR: Duration = Duration::from_secs(365 * 24 * 3600);
const VALIDITY_YEARS_MAX: u64 = 100;

struct TlsFlagNames {
    certificate: &'static str,
    key: &'static str,
    client_certificate: &'static str,
    client_key: &'static str,
    auto: &'static str,
    auth: &'static str,
    trusted: &'static str,
    revoked: &'static str,
    allowed_cn: Option<&'static str>,
    allowed_hosts: &'static str,
    allowed_uris: &'static str,
    user: Option<&'static str>,
    is_for_peers: bool,
}

const CLIENT: TlsFlagNames = TlsFlagNames {
    certificate: "cert-file",
    key: "key-file",
    client_certificate: "client-cert-file",
    client_key: "client-key-file",
    auto: "auto-tls",
    auth: "client-cert-auth",
    trusted: "trusted-ca-file",
    revoked: "client-crl-file",
    allowed_cn: None,
    allowed_hosts: "client-cert-allowed-hostname",
    allowed_uris: "client-cert-allowed-uri",
    user: Some("client-cert-user"),
    is_for_peers: false,
};

const PEER: TlsFlagNames = TlsFlagNames {
    certificate: "peer-cert-file",
    key: "peer-key-file",
    client_certificate: "peer-client-cert-file",
    client_key: "peer-client-key-file",
    auto: "peer-auto-tls",
    auth: "peer-client-cert-auth",
    trusted: "peer-trusted-ca-file",
    revoked: "peer-crl-file",
    allowed_cn: Some("peer-cert-allowed-cn"),
    allowed_hosts: "peer-cert-allowed-hostname",
    allowed_uris: "peer-cert-allowed-uri",
    user: None,
    is_for_peers: true,
};

/// Reads the TLS settings and checks them against the URLs: `https` requires a certificate, and without `https` a
/// certificate is unused.
pub fn tls<'u>(
    reader: &FlagReader<'_>,
    addresses: &Addresses,
    mut peer_urls: impl Iterator<Item = &'u String>,
    warnings: &mut Vec<String>,
) -> Result<TlsSettings, ConfigError> {
    let listen_client: Vec<&String> = addresses.listen_client.iter().chain(&addresses.listen_metrics).collect();
    let listen_peer: Vec<&String> = addresses.listen_peer.iter().collect();
    let dials_https = peer_urls.any(|url| has_tls(url));
    let client = Port { reader, names: &CLIENT, listen: &listen_client, dials_https: false };
    let peer = Port { reader, names: &PEER, listen: &listen_peer, dials_https };
    let (client_tls, peer_tls) = (client.read(warnings)?, peer.read(warnings)?);
    client.reject_plain_urls(&addresses.listen_client)?;
    peer.reject_plain_urls(&addresses.listen_peer)?;
    let oldest = reader.read("tls-min-version", "TLS1.2", version)?;
    let newest = reader.read("tls-max-version", "TLS1.3", version)?;
    if oldest > newest {
        return Err(ConfigError::Conflict("--tls-min-version is newer than --tls-max-version".to_owned()));
    }
    let years = reader.number("self-signed-cert-validity", 1, 1, VALIDITY_YEARS_MAX)?;
    Ok(TlsSettings {
        client: client_tls,
        peer: peer_tls,
        min_version: oldest,
        max_version: newest,
        cipher_suites: cipher_suites(reader, oldest, warnings)?,
        self_signed_validity: YEAR * u32::try_from(years).expect("at most a hundred"),
    })
}

fn user_name_field(text: &str) -> Result<UserNameField, InvalidValue> {
    match text {
        "cn" => Ok(UserNameField::CommonName),
        "uri" => Ok(UserNameField::Uri),
        _ => values::expected("cn or uri"),
    }
}

/// A wildcard only follows a slash of the path, so that `spiffe://a/*` cannot admit `spiffe://a.evil/`.
fn uri_patterns(text: &str) -> Result<Vec<String>, InvalidValue> {
    let is_valid = |pattern: &String| {
        let fixed = pattern.strip_suffix("/*").unwrap_or(pattern);
        !fixed.contains('*') && fixed.split_once("://").is_some_and(|(_, rest)| !rest.is_empty())
    };
    Some(split_list(text))
        .filter(|patterns| patterns.iter().all(is_valid))
        .map_or_else(|| values::expected("URIs like spiffe://example.org/holdfast, or with /* at the end"), Ok)
}

struct Port<'r> {
    reader: &'r FlagReader<'r>,
    names: &'r TlsFlagNames,
    listen: &'r [&'r String],
    dials_https: bool,
}

impl Port<'_> {
    fn read(&self, warnings: &mut Vec<String>) -> Result<PortTlsSettings, ConfigError> {
        let names = self.names;
        let trusted_ca_file = self.file(names.trusted)?;
        let port = PortTlsSettings {
            server_certificate: self.server_certificate(warnings)?,
            client_key_pair: self.pair(names.client_certificate, names.client_key)?,
            client_cert_policy: self.clients(trusted_ca_file.is_some())?,
            crl_file: self.file(names.revoked)?,
            allowed_names: self.allowed()?,
            trusted_ca_file,
        };
        if port.trusted_ca_file.is_none() {
            let needs = [
                (names.revoked, port.crl_file.is_some()),
                (names.allowed_uris, matches!(port.allowed_names, AllowedCertNames::Uris(_))),
                (names.allowed_hosts, !is_all(&port.allowed_names)),
            ];
            if let Some((name, _)) = needs.iter().find(|(_, is_given)| *is_given) {
                return Err(ConfigError::Conflict(format!(
                    "--{name} has no effect: no client certificates are requested; set --{}",
                    names.trusted
                )));
            }
        }
        self.check_urls(port, warnings)
    }

    fn file(&self, name: &str) -> Result<Option<PathBuf>, ConfigError> {
        match self.reader.sources.get(name) {
            Some(given) if !given.text.is_empty() => self.reader.parse(name, given, path).map(Some),
            _ => Ok(None),
        }
    }

    fn pair(&self, certificate_name: &str, key_name: &str) -> Result<Option<KeyPairFiles>, ConfigError> {
        match (self.file(certificate_name)?, self.file(key_name)?) {
            (Some(certificate), Some(key)) => Ok(Some(KeyPairFiles { certificate, key })),
            (None, None) => Ok(None),
            (Some(_), None) => {
                Err(ConfigError::Conflict(format!("--{certificate_name} without key: set --{key_name}")))
            }
            (None, Some(_)) => {
                Err(ConfigError::Conflict(format!("--{key_name} without certificate: set --{certificate_name}")))
            }
        }
    }

    fn server_certificate(&self, warnings: &mut Vec<String>) -> Result<ServerCertSource, ConfigError> {
        let auto = self.reader.read(self.names.auto, "false", values::switch)?;
        Ok(match (self.pair(self.names.certificate, self.names.key)?, auto) {
            (Some(pair), Switch::Off) => ServerCertSource::Files(pair),
            (Some(pair), Switch::On) => {
                warnings.push(format!("--{} has no effect: a certificate was given", self.names.auto));
                ServerCertSource::Files(pair)
            }
            (None, Switch::On) => ServerCertSource::SelfSigned,
            (None, Switch::Off) => ServerCertSource::None,
        })
    }

    /// As in etcd, trusted CAs alone enable client certificates.
    fn clients(&self, has_authorities: bool) -> Result<ClientCertPolicy, ConfigError> {
        let field = |name| self.reader.read(name, "cn", user_name_field);
        let field = self.names.user.map_or(Ok(UserNameField::CommonName), field)?;
        match (self.reader.read(self.names.auth, "false", values::switch)?, has_authorities) {
            (Switch::On, true) => Ok(ClientCertPolicy::RequiredAsUserName(field)),
            (Switch::Off, _) if field == UserNameField::Uri => Err(ConfigError::Conflict(format!(
                "--{} has no effect: certificates name no user; set --{}",
                self.names.user.unwrap_or_default(),
                self.names.auth
            ))),
            (Switch::Off, true) => Ok(ClientCertPolicy::Required),
            (Switch::Off, false) => Ok(ClientCertPolicy::NotRequested),
            (Switch::On, false) => Err(ConfigError::Conflict(format!(
                "--{} without trusted authorities: set --{}",
                self.names.auth, self.names.trusted
            ))),
        }
    }

    fn allowed(&self) -> Result<AllowedCertNames, ConfigError> {
        let list = |name: &str| self.reader.read(name, "", |text| Ok(split_list(text)));
        let names = self.names.allowed_cn.map_or_else(|| Ok(Vec::new()), list)?;
        let hosts = list(self.names.allowed_hosts)?;
        let uris = self.reader.read(self.names.allowed_uris, "", uri_patterns)?;
        let lists = [
            (self.names.allowed_cn.unwrap_or_default(), names.is_empty(), AllowedCertNames::CommonNames(names)),
            (self.names.allowed_hosts, hosts.is_empty(), AllowedCertNames::Hosts(hosts)),
            (self.names.allowed_uris, uris.is_empty(), AllowedCertNames::Uris(uris)),
        ];
        let mut given = lists.into_iter().filter(|(_, is_empty, _)| !is_empty);
        match (given.next(), given.next()) {
            (Some((one, ..)), Some((other, ..))) => {
                Err(ConfigError::Conflict(format!("--{one} and --{other} exclude each other")))
            }
            (first, _) => Ok(first.map_or(AllowedCertNames::All, |(_, _, allowed)| allowed)),
        }
    }

    /// Rejects settings that admit only some callers, if the network reaches one of `urls` without TLS.
    fn reject_plain_urls(&self, urls: &[String]) -> Result<(), ConfigError> {
        let Some(url) = urls.iter().find(|url| !has_tls(url) && !is_local(url)) else { return Ok(()) };
        let names = self.names;
        let is_given = |name: &&str| self.reader.sources.get(name).is_some_and(|given| !given.text.is_empty());
        // Members also verify one another with their CA, so they need it while they move from http to https.
        let authorities = (!names.is_for_peers).then_some(names.trusted);
        let lists = [names.allowed_cn, Some(names.allowed_hosts), Some(names.allowed_uris), Some(names.revoked)];
        let demands_names = self.reader.read(names.auth, "false", values::switch)? == Switch::On;
        let mut restrictions = lists.into_iter().chain([authorities]).flatten().filter(is_given);
        let Some(name) = demands_names.then_some(names.auth).or_else(|| restrictions.next()) else { return Ok(()) };
        Err(ConfigError::Conflict(format!(
            "--{name} does not protect {url}, which has no TLS; use https there or a loopback address, or remove \
             --{name} until all callers use https (docs/operate/tls.md#moving-to-tls)"
        )))
    }

    fn check_urls(&self, port: PortTlsSettings, warnings: &mut Vec<String>) -> Result<PortTlsSettings, ConfigError> {
        let names = self.names;
        let (https, http): (Vec<&String>, Vec<&String>) = self.listen.iter().partition(|url| has_tls(url));
        if let Some(url) = https.first()
            && port.server_certificate == ServerCertSource::None
        {
            return Err(ConfigError::Conflict(format!(
                "no certificate for {url}: set --{} and --{}, or --{} for a trial",
                names.certificate, names.key, names.auto
            )));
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

fn is_all(allowed: &AllowedCertNames) -> bool {
    *allowed == AllowedCertNames::All
}

fn split_list(text: &str) -> Vec<String> {
    text.split(',').map(str::trim).filter(|part| !part.is_empty()).map(str::to_owned).collect()
}

fn path(text: &str) -> Result<PathBuf, InvalidValue> {
    std::path::absolute(text).or_else(|_| values::expected("a file"))
}

/// etcd treats an empty value as its default.
fn version(text: &str) -> Result<TlsVersion, InvalidValue> {
    match text {
        "TLS1.2" => Ok(TlsVersion::V1_2),
        "TLS1.3" => Ok(TlsVersion::V1_3),
        _ => values::expected("TLS1.2 or TLS1.3"),
    }
}

fn cipher_suites(
    reader: &FlagReader<'_>,
    oldest: TlsVersion,
    warnings: &mut Vec<String>,
) -> Result<Vec<String>, ConfigError> {
    let Some(given) = reader.sources.get("cipher-suites") else { return Ok(Vec::new()) };
    let named = split_list(&given.text);
    let all = suite_names().join(", ");
    reader.parse("cipher-suites", given, |_| match named.iter().find(|name| classify(name) == Suite::Unknown) {
        Some(unknown) => values::expected(format!("names out of {all}; unknown: {unknown}")),
        None if named.iter().all(|name| classify(name) == Suite::Insecure) && !named.is_empty() => {
            values::expected(format!("at least one of {all}"))
        }
        None => Ok(()),
    })?;
    for name in named.iter().filter(|name| classify(name) == Suite::Insecure) {
        warnings.push(format!("{} names {name}: unsafe cipher suite ignored", given.describe("cipher-suites")));
    }
    let is_new = |name: &String| name.starts_with("TLS_AES") || name.starts_with("TLS_CHACHA20");
    if oldest == TlsVersion::V1_3 && !named.is_empty() && !named.iter().any(is_new) {
        return Err(ConfigError::Conflict(
            "no usable cipher suite: --cipher-suites has TLS 1.2 suites only, --tls-min-version is TLS1.3".to_owned(),
        ));
    }
    Ok(named.into_iter().filter(|name| classify(name) == Suite::Supported).collect())
}

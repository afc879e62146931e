//! Resolves the settings of an agent from flags and environment.
//!
//! ```text
//!   etcd grpc-proxy start --listen-addr ...  -> grpc_proxy.rs --\
//!   holdfast agent --listen-client-urls ...  --------------------> flags.rs: typed -> AgentConfig: checked
//!   HOLDFAST_LISTEN_CLIENT_URLS=...          -------------------/
//! ```
//!
//! A client certificate (`--cert`) lends its user to every caller, so it is rejected together with any setting that
//! admits unknown callers.

mod addresses;
mod flags;
pub mod grpc_proxy;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;

use holdfast_base::types::{KeyPairFiles, TlsSettings, has_tls, is_local};

pub use self::flags::settings;
use self::flags::{AgentFlags, TABLE, UpstreamFlags};
use super::flags::Flags;
use super::resolve::{Addresses, keepalive, limits, memory_warning};
use super::sources::variable;
use super::tls::conflict;
use super::{CompatMode, ConfigError, FlagSpec, LogConfig, RawValue, Source, logging, table, tls};
use crate::agent::{AgentSettings, UpstreamSettings};
use crate::gateway::{AllowList, HttpAccess};

/// Not `ETCD_`: such variables are meant for a member, and etcd's proxy reads none.
const PREFIX: &str = "HOLDFAST_";

#[derive(Clone, Debug)]
pub struct AgentConfig {
    pub settings: AgentSettings,
    pub log: LogConfig,
    /// For the log.
    pub warnings: Vec<String>,
}

/// Checks all settings, and returns the first error. `flags` has names of [`settings`].
pub fn resolve(flags: &[(&str, String)], environment: &BTreeMap<String, String>) -> Result<AgentConfig, ConfigError> {
    let given: Vec<_> =
        settings().filter_map(|setting| Some((setting, value_of(setting, flags, environment)?))).collect();
    let given = given.iter().map(|(setting, value)| (*setting, value));
    let AgentFlags { upstream, shared } = table::parse_given(TABLE.clone(), given)?;
    let upstream = upstream_settings(upstream, &shared)?;
    let own = addresses::own(&shared.addresses)?;
    addresses::reject_own_endpoint(&upstream.endpoints, &own)?;
    let mut warnings = unknown_variables(environment);
    let settings = AgentSettings {
        upstream,
        tls: port_tls(&shared, &own, &mut warnings)?,
        listen_client_urls: own.listen_client,
        listen_metrics_urls: own.listen_metrics,
        advertise_client_urls: own.advertise_client,
        access: HttpAccess {
            origins: shared.addresses.cors.clone().unwrap_or_default(),
            hosts: shared.addresses.host_whitelist.clone().unwrap_or_default(),
        },
        limits: limits(&shared, CompatMode::Holdfast),
        keepalive: keepalive(&shared.limits),
    };
    reject_unknown_callers(&settings, &shared)?;
    if settings.upstream.skips_verification {
        warnings.push("--insecure-skip-tls-verify: any server can pose as a member; use --cacert".to_owned());
    }
    warnings.extend(memory_warning(&settings.limits));
    Ok(AgentConfig { settings, log: logging::log(&shared.logging), warnings })
}

/// A flag overrides the environment, where an empty value counts as unset.
fn value_of(setting: FlagSpec, flags: &[(&str, String)], environment: &BTreeMap<String, String>) -> Option<RawValue> {
    if let Some((_, text)) = flags.iter().find(|(name, _)| *name == setting.name) {
        return Some(RawValue { text: text.clone(), source: Source::Flag });
    }
    let name = variable(PREFIX, setting.name);
    let text = environment.get(&name).filter(|text| !text.is_empty())?;
    Some(RawValue { text: text.clone(), source: Source::Environment(name) })
}

/// Only warnings, because orchestrators add variables of their own to the environment.
fn unknown_variables(environment: &BTreeMap<String, String>) -> Vec<String> {
    let known: Vec<String> = settings().map(|setting| variable(PREFIX, setting.name)).collect();
    // Kubernetes sets a hundred of these in each pod beside the chart's Services.
    let is_service_link = |name: &str| name.contains("_PORT") || name.ends_with("_SERVICE_HOST");
    let prefixed = environment.keys().filter(|name| name.starts_with(PREFIX));
    let unknown = prefixed.filter(|name| !known.contains(name) && !is_service_link(name));
    unknown.map(|name| format!("{name} ignored: unknown environment variable")).collect()
}

fn upstream_settings(flags: UpstreamFlags, shared: &Flags) -> Result<UpstreamSettings, ConfigError> {
    let Some(endpoints) = flags.endpoints else {
        return conflict("--endpoints missing: list the client URLs of the members");
    };
    let key_pair = match (flags.cert, flags.key) {
        (Some(certificate), Some(key)) => Some(KeyPairFiles { certificate, key }),
        (None, None) => None,
        _ => return conflict("--cert and --key belong together: set both"),
    };
    let upstream = UpstreamSettings {
        endpoints,
        zone: shared.member.zone.clone().filter(|zone| !zone.is_empty()),
        trusted_ca_file: flags.cacert,
        key_pair,
        skips_verification: flags.insecure_skip_tls_verify,
        sync_interval: Some(flags.endpoints_auto_sync_interval).filter(|interval| !interval.is_zero()),
        response_bytes_max: flags.max_response_bytes.map(|bytes| bytes as usize),
    };
    match upstream.endpoints.iter().find(|url| url.starts_with("http://")) {
        Some(url) if upstream.has_tls_settings() => conflict(format!(
            "endpoint without TLS: {url}; use https://, or remove --cacert, --cert and --insecure-skip-tls-verify"
        )),
        _ => Ok(upstream),
    }
}

fn port_tls(flags: &Flags, own: &Addresses, warnings: &mut Vec<String>) -> Result<TlsSettings, ConfigError> {
    if flags.client_tls.client_cert_auth {
        return conflict(
            "--client-cert-auth not supported: the agent cannot pass a caller's certificate on to the cluster; use \
             --trusted-ca-file to require certificates, and logins or one agent for each user",
        );
    }
    // The member's error would advise --auto-tls, which writes a file.
    let tls_url = own.listen_client.iter().chain(&own.listen_metrics).find(|url| has_tls(url));
    if let Some(url) = tls_url.filter(|_| flags.client_tls.cert_file.is_none()) {
        return conflict(format!("no certificate for {url}: set --cert-file and --key-file"));
    }
    tls::tls(flags, own, std::iter::empty(), warnings)
}

/// The ports for metrics serve no keys, so they may be open.
fn reject_unknown_callers(settings: &AgentSettings, flags: &Flags) -> Result<(), ConfigError> {
    if settings.upstream.key_pair.is_none() {
        return Ok(());
    }
    let requires_certificates = flags.client_tls.trusted_ca_file.is_some();
    let is_closed = |url: &str| is_local(url) || has_tls(url) && requires_certificates;
    if let Some(url) = settings.listen_client_urls.iter().find(|url| !is_closed(url)) {
        return conflict(format!(
            "--cert would lend its user to every caller of {url}; listen on a loopback address or a Unix socket, or \
             require client certificates with https and --trusted-ca-file (docs/operate/agent.md#tls-and-identity)"
        ));
    }
    // The operator has chosen certificates over loopback, which every process reaches. A socket has its permissions.
    let is_plain_tcp = |url: &&String| !has_tls(url) && !url.starts_with("unix");
    if let Some(url) = settings.listen_client_urls.iter().find(is_plain_tcp).filter(|_| requires_certificates) {
        return conflict(format!("--trusted-ca-file does not protect {url}, where --cert is lent to all; use https"));
    }
    let lists = [("cors", &settings.access.origins), ("host-whitelist", &settings.access.hosts)];
    match lists.iter().find(|(_, list)| **list == AllowList::Everyone) {
        Some((name, _)) => {
            conflict(format!("--cert would lend its user to every web page: --{name} is *; list the names instead"))
        }
        None => Ok(()),
    }
}

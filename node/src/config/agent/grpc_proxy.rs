//! Translates the flags of `etcd grpc-proxy start` into those of the agent.

use std::collections::BTreeMap;

use super::AgentConfig;
use crate::config::FlagKind::{Duration, Switch, Value};
use crate::config::etcd_flags::{fixed_value, ignored, rejected};
use crate::config::{ConfigError, EtcdFlag, RawValue, Source, switch};

const LISTEN_DEFAULT: &str = "127.0.0.1:23790";
const ENDPOINTS_DEFAULT: &str = "127.0.0.1:2379";

/// The name of a flag in etcd, and that of the agent's flag with its meaning.
pub const TRANSLATED: [(&str, &str); 22] = [
    ("endpoints", "endpoints"),
    ("endpoints-auto-sync-interval", "endpoints-auto-sync-interval"),
    ("cacert", "cacert"),
    ("cert", "cert"),
    ("key", "key"),
    ("insecure-skip-tls-verify", "insecure-skip-tls-verify"),
    ("listen-addr", "listen-client-urls"),
    ("metrics-addr", "listen-metrics-urls"),
    ("advertise-client-url", "advertise-client-urls"),
    ("cert-file", "cert-file"),
    ("key-file", "key-file"),
    ("trusted-ca-file", "trusted-ca-file"),
    ("client-crl-file", "client-crl-file"),
    ("tls-min-version", "tls-min-version"),
    ("tls-max-version", "tls-max-version"),
    ("listen-cipher-suites", "cipher-suites"),
    ("max-send-bytes", "max-request-bytes"),
    ("max-recv-bytes", "max-response-bytes"),
    ("max-concurrent-streams", "max-concurrent-streams"),
    ("grpc-keepalive-interval", "grpc-keepalive-interval"),
    ("grpc-keepalive-timeout", "grpc-keepalive-timeout"),
    ("debug", "log-level"),
];

const ALWAYS_PINGS: &str = "the agent always pings the members";
const NO_REGISTRATION: &str = "agents do not register in the cluster; run one beside each application";
const NO_DISCOVERY: &str = "list the members with --endpoints";

/// The other flags of etcd 3.7. One is ignored only if no answer to a call depends on it.
pub const UNSUPPORTED: [EtcdFlag; 17] = [
    ignored(Value, "data-dir", "the agent stores nothing"),
    ignored(Duration, "dial-keepalive-time", ALWAYS_PINGS),
    ignored(Duration, "dial-keepalive-timeout", ALWAYS_PINGS),
    ignored(Switch, "permit-without-stream", ALWAYS_PINGS),
    ignored(Duration, "grpc-keepalive-min-time", "clients may ping at any rate"),
    ignored(Value, "self-signed-cert-validity", "the agent generates no certificate"),
    rejected(Value, "namespace", "the agent changes no key; set the prefix in the client"),
    rejected(Value, "resolver-prefix", NO_REGISTRATION),
    fixed_value("resolver-ttl", "0", NO_REGISTRATION),
    rejected(Value, "discovery-srv", NO_DISCOVERY),
    rejected(Value, "discovery-srv-name", NO_DISCOVERY),
    rejected(Switch, "insecure-discovery", NO_DISCOVERY),
    rejected(Switch, "auto-tls", "set --cert-file and --key-file"),
    rejected(Switch, "enable-pprof", "there are no profiles of Go; see /metrics"),
    rejected(Switch, "experimental-serializable-ordering", "use linearizable reads"),
    rejected(Value, "experimental-leasing-prefix", "the agent caches no read"),
    rejected(Switch, "experimental-enable-grpc-logging", "the agent does not log requests and responses"),
];

/// `given` has values by etcd's names. An empty one counts as unset. As in etcd, the environment has no effect.
pub fn resolve(mut given: BTreeMap<&str, String>) -> Result<AgentConfig, ConfigError> {
    given.retain(|_, text| !text.is_empty());
    let mut warnings = Vec::new();
    for flag in &UNSUPPORTED {
        if let Some(text) = given.remove(flag.name) {
            warnings.extend(flag.check_value(&RawValue { text, source: Source::Flag })?);
        }
    }
    translate_values(&mut given)?;
    let flags: Vec<_> = TRANSLATED.iter().filter_map(|(name, own)| Some((*own, given.remove(name)?))).collect();
    let mut config = super::resolve(&flags, &BTreeMap::new()).map_err(with_etcd_names)?;
    config.warnings.extend(warnings);
    Ok(config)
}

/// Adds etcd's defaults, and turns addresses into URLs.
fn translate_values(given: &mut BTreeMap<&str, String>) -> Result<(), ConfigError> {
    given.entry("endpoints").or_insert_with(|| ENDPOINTS_DEFAULT.to_owned());
    let scheme = if given.contains_key("cert-file") { "https" } else { "http" };
    let url =
        |address: &str| if address.contains("://") { address.to_owned() } else { format!("{scheme}://{address}") };
    let listen = given.remove("listen-addr").unwrap_or_else(|| LISTEN_DEFAULT.to_owned());
    // In Go, no host means all addresses.
    let listen = if listen.starts_with(':') { format!("0.0.0.0{listen}") } else { listen };
    let on_loopback = ["0.0.0.0:", "[::]:"].iter().find_map(|any| listen.strip_prefix(any));
    let advertised = given.remove("advertise-client-url").or(on_loopback.map(|port| format!("127.0.0.1:{port}")));
    given.extend(advertised.map(|address| ("advertise-client-url", url(&address))));
    given.insert("listen-addr", url(&listen));
    if let Some(text) = given.remove("debug") {
        let debug = RawValue { text, source: Source::Flag };
        let is_on = switch(&debug.text).map_err(|expected| debug.invalid("debug", expected))?;
        given.extend(is_on.then(|| ("debug", "debug".to_owned())));
    }
    Ok(())
}

fn with_etcd_names(error: ConfigError) -> ConfigError {
    let rename = |text: String, (name, own): &(&str, &str)| text.replace(&format!("--{own}"), &format!("--{name}"));
    ConfigError::Conflict(TRANSLATED.iter().fold(error.to_string(), rename))
}

//! Which settings an agent accepts, under both names.

use super::*;

const CERT: &str = "endpoints=n1:2379 cert=/c key=/k";
const SERVER: &str = "cert-file=/s key-file=/sk";

fn pairs(line: &str) -> impl Iterator<Item = (&str, String)> {
    line.split_whitespace().map(|word| word.split_once('=').unwrap()).map(|(name, text)| (name, text.to_owned()))
}

fn agent(line: &str) -> Result<AgentSettings, String> {
    let flags: Vec<_> = pairs(line).collect();
    resolve(&flags, &BTreeMap::new()).map(|config| config.settings).map_err(|error| error.to_string())
}

fn proxy(line: &str) -> Result<AgentConfig, String> {
    grpc_proxy::resolve(pairs(line).collect()).map_err(|error| error.to_string())
}

#[test]
fn flag_overrides_environment_and_etcd_variables_are_not_read() {
    let variables =
        "HOLDFAST_ENDPOINTS=n1:2379 HOLDFAST_ZONE=a HOLDFAST_CERT= HOLDFAST_0_PORT=1 HOLDFAST_NAME=n ETCD_CORS=*";
    let environment = pairs(variables).map(|(name, text)| (name.to_owned(), text)).collect();
    let AgentConfig { settings, warnings, .. } = resolve(&[("zone", "b".to_owned())], &environment).unwrap();
    assert_eq!(settings.upstream.endpoints, ["n1:2379"]);
    assert_eq!(settings.upstream.zone.as_deref(), Some("b"));
    assert_eq!(settings.listen_client_urls, ["http://localhost:23790"]);
    assert_eq!(settings.access, HttpAccess::default());
    assert_eq!(warnings[0], "HOLDFAST_NAME ignored: unknown environment variable");
}

#[test]
fn certificate_is_lent_only_to_local_or_verified_callers() {
    let network = "listen-client-urls=https://192.0.2.1:1";
    for accepted in [
        "listen-client-urls=http://127.0.0.2:1,http://[::1]:1,unix:///a listen-metrics-urls=http://0.0.0.0:2",
        "cors=https://a.example",
        &format!("{network} {SERVER} trusted-ca-file=/ca"),
    ] {
        agent(&format!("{CERT} {accepted}")).unwrap();
    }
    for rejected in [
        "listen-client-urls=http://localhost:1,http://192.0.2.1:1",
        "listen-client-urls=http://0.0.0.0:1 advertise-client-urls=http://a:1",
        &format!("{network} {SERVER}"),
        "cors=*",
        "host-whitelist=*",
    ] {
        let error = agent(&format!("{CERT} {rejected}")).unwrap_err();
        assert!(error.starts_with("--cert would lend its user to every "), "{rejected}: {error}");
        agent(&format!("endpoints=n1:2379 {rejected}")).unwrap();
    }
    let without_https = agent(&format!("{CERT} listen-client-urls=http://127.0.0.1:1 {SERVER} trusted-ca-file=/ca"));
    assert!(without_https.unwrap_err().starts_with("--trusted-ca-file does not protect"));
}

#[test]
fn own_address_is_no_endpoint() {
    let is_own = |endpoint: &str, listen: &str| {
        let resolved =
            agent(&format!("endpoints=n1:1,{endpoint} listen-client-urls={listen} advertise-client-urls=http://a:1"));
        resolved.is_err_and(|error| error.starts_with("--endpoints names this agent"))
    };
    assert!(is_own("127.0.0.1:1", "http://localhost:1"));
    assert!(is_own("http://localhost:1", "http://0.0.0.0:1"));
    assert!(is_own("unix:///a", "unix:///a"));
    assert!(!is_own("127.0.0.1:2", "http://127.0.0.1:1"));
    assert!(!is_own("127.0.0.2:1", "http://127.0.0.1:1"));
    assert!(!is_own("192.0.2.1:1", "http://0.0.0.0:1"));
}

#[test]
fn conflicts_name_the_flag_to_change() {
    for (line, expected) in [
        ("zone=a", "--endpoints missing"),
        ("endpoints=,", "invalid --endpoints"),
        ("endpoints=ftp://a", "invalid --endpoints"),
        ("endpoints=a:1 cert=/c", "--cert and --key belong together"),
        ("endpoints=http://a:1 cacert=/c", "endpoint without TLS: http://a:1"),
        ("endpoints=a:1 client-cert-auth=true", "--client-cert-auth not supported"),
        ("endpoints=a:1 listen-client-urls=https://localhost:1", "no certificate for https://localhost:1"),
        ("endpoints=a:1 listen-client-urls=http://0.0.0.0:1", "--advertise-client-urls missing"),
        ("endpoints=a:1 listen-metrics-urls=http://localhost:23790", "URL used twice"),
    ] {
        let error = agent(line).unwrap_err();
        assert!(error.starts_with(expected), "{line}: {error}");
    }
}

#[test]
fn proxy_flags_are_translated() {
    let defaults = proxy("namespace= auto-tls=false resolver-ttl=0 debug=false").unwrap();
    assert_eq!(defaults.settings.upstream.endpoints, ["127.0.0.1:2379"]);
    assert_eq!(defaults.settings.listen_client_urls, ["http://127.0.0.1:23790"]);

    let config = proxy(&format!("listen-addr=:7 {SERVER} max-send-bytes=9 debug=true data-dir=d")).unwrap();
    assert_eq!(config.settings.listen_client_urls, ["https://0.0.0.0:7"]);
    assert_eq!(config.settings.advertise_client_urls, ["https://127.0.0.1:7"]);
    assert_eq!(config.settings.limits.request_bytes_max, 9);
    assert!(config.log.filter.starts_with("debug"));
    assert_eq!(config.warnings.last().unwrap(), "--data-dir has no effect: the agent stores nothing");

    assert!(proxy("listen-addr=a").unwrap_err().starts_with("invalid --listen-addr"));
    for (_, own) in grpc_proxy::TRANSLATED {
        assert!(settings().any(|setting| setting.name == own), "{own}");
    }
}

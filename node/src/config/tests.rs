//! Resolving settings, and the warnings and errors for invalid ones.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_base::types::AllowedCertNames;

use super::*;
use crate::member::AutoCompaction;
use crate::node::settings::ClusterState;

/// The data directory of a member that ran before.
const USED_DIR: &str = "/used";

fn resolved(
    flags: &[(&'static str, &str)],
    environment: &[(&str, &str)],
    file: Option<&str>,
) -> Result<Config, ConfigError> {
    let flags: Vec<(&'static str, String)> = flags.iter().map(|(name, text)| (*name, (*text).to_owned())).collect();
    let environment: BTreeMap<String, String> =
        environment.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect();
    let file = file.map(|contents| (Path::new("/etc/holdfast.yml"), contents));
    resolve(&Sources::gather(CompatMode::Holdfast, &flags, &environment, file)?, |dir| dir == Path::new(USED_DIR))
}

fn with(flags: &[(&'static str, &str)]) -> Config {
    resolved(flags, &[], None).unwrap_or_else(|error| panic!("{error}"))
}

fn rejection(flags: &[(&'static str, &str)]) -> String {
    resolved(flags, &[], None).expect_err("should have been rejected").to_string()
}

#[test]
fn defaults_give_a_local_single_member_cluster() {
    let config = with(&[]);
    let settings = &config.settings;
    assert_eq!(settings.name, "default");
    assert_eq!(settings.listen_client_urls, ["http://localhost:2379"]);
    assert_eq!(settings.advertise_client_urls, ["http://localhost:2379"]);
    assert_eq!(settings.initial_cluster, [("default".to_owned(), vec!["http://localhost:2380".to_owned()])].into());
    assert_eq!(settings.initial_cluster_state, ClusterState::New);
    assert_eq!(settings.data_dir.file_name().unwrap(), "default.holdfast");
    assert_eq!(settings.wal_dir, settings.data_dir.join("wal"));
    assert_eq!((settings.timing.heartbeat_ms, settings.timing.election_ms), (100, 400));
    assert_eq!(settings.auto_compaction, AutoCompaction::WhileItFits);
    let memory_bytes = holdfast_base::metrics::memory_limit_bytes().unwrap_or(4 << 30);
    assert_eq!(settings.limits.memory.limit_bytes() as u64, memory_bytes);
    assert_eq!(with(&[("max-memory-bytes", "4GiB")]).settings.limits, holdfast_base::types::Limits::default());
    assert_eq!(config.warnings, Vec::<String>::new());
}

#[test]
fn flags_override_environment_which_overrides_file() {
    let file = Some("name: from-file\nzone: from-file\ndata-dir: /from/file\nmax-txn-ops: 7\n");
    let environment = [
        ("ETCD_NAME", "from-etcd"),
        ("HOLDFAST_NAME", "from-holdfast"),
        ("ETCD_ZONE", "from-etcd"),
        ("HOLDFAST_ZONE", "from-holdfast"),
        ("ETCD_DATA_DIR", "/from/etcd"),
    ];
    let settings = resolved(&[("name", "from-flag")], &environment, file).unwrap().settings;
    assert_eq!(settings.name, "from-flag");
    assert_eq!(settings.zone, "from-holdfast");
    assert_eq!(settings.data_dir, PathBuf::from("/from/etcd"));
    assert_eq!(settings.limits.txn_ops_max, 7);
}

#[test]
fn initial_cluster_is_parsed_and_must_contain_this_member() {
    let settings = with(&[
        ("name", "n2"),
        ("zone", "b"),
        ("listen-client-urls", "http://0.0.0.0:2379,http://127.0.0.1:12379/"),
        ("advertise-client-urls", "http://n2.example:2379"),
        ("listen-peer-urls", "http://[::]:2380"),
        ("initial-advertise-peer-urls", "http://n2.example:2380"),
        ("initial-cluster", "n1=http://n1.example:2380,n2=http://n2.example:2380,n3=http://10.0.0.3:2380"),
        ("initial-cluster-state", "existing"),
    ])
    .settings;
    assert_eq!(settings.listen_client_urls, ["http://0.0.0.0:2379", "http://127.0.0.1:12379"]);
    assert_eq!(settings.initial_cluster.len(), 3);
    assert_eq!(settings.initial_cluster_state, ClusterState::Existing);
}

#[test]
fn outdated_initial_flags_are_ignored_once_the_member_has_data() {
    let flags = |data_dir, initial_cluster| {
        [
            ("name", "n2"),
            ("data-dir", data_dir),
            ("listen-peer-urls", "http://10.0.0.2:2380"),
            ("initial-cluster", initial_cluster),
        ]
    };
    for initial_cluster in ["n1=http://10.0.0.1:2380", "n1=http://10.0.0.1:2380,n2=http://10.0.0.9:2380", "?"] {
        assert!(rejection(&flags("/new", initial_cluster)).contains("--initial-cluster"));
        let settings = with(&flags(USED_DIR, initial_cluster)).settings;
        assert_eq!(settings.advertise_peer_urls, ["http://10.0.0.2:2380"]);
    }
    let members = with(&flags(USED_DIR, "n1=http://10.0.0.1:2380")).settings.initial_cluster;
    assert_eq!(members.into_keys().collect::<Vec<_>>(), ["n1"]);
    // A URL that others cannot use must be replaced for a new member only.
    let listens_everywhere = |data_dir| [("data-dir", data_dir), ("listen-peer-urls", "http://0.0.0.0:2380")];
    assert!(rejection(&listens_everywhere("/new")).contains("--initial-advertise-peer-urls missing"));
    with(&listens_everywhere(USED_DIR));
}

#[test]
fn auto_compaction_retention_is_a_duration_or_revisions() {
    let kept = |flags: &[(&'static str, &str)]| with(flags).settings.auto_compaction;
    let hours = |hours: u64| AutoCompaction::Periodic { keep_ms: hours * 3_600_000 };
    assert_eq!(kept(&[("archive-url", "file:///archive")]), AutoCompaction::BesideArchive);
    assert_eq!(kept(&[("auto-compaction-retention", "3")]), hours(3));
    assert_eq!(kept(&[("auto-compaction-retention", "90m")]), AutoCompaction::Periodic { keep_ms: 5_400_000 });
    assert_eq!(kept(&[("auto-compaction-retention", "0")]), AutoCompaction::Off);
    let by_revision = ("auto-compaction-mode", "revision");
    assert_eq!(kept(&[by_revision, ("auto-compaction-retention", "1000")]), AutoCompaction::Revisions { keep: 1000 });
    assert!(rejection(&[by_revision]).contains("number of revisions"));
    assert!(rejection(&[by_revision, ("auto-compaction-retention", "1h")]).contains("a whole number"));
}

#[test]
fn file_durations_need_a_unit_like_flags() {
    let file =
        "watch-progress-notify-interval: 5s\nrequest-timeout: 1.5 min\nscrub-interval: 0\nelection-timeout: 1s\n";
    let settings = resolved(&[], &[], Some(file)).unwrap().settings;
    assert_eq!(settings.watch_progress_interval, Duration::from_secs(5));
    assert_eq!((settings.limits.request_deadline_ms, settings.timing.election_ms), (90_000, 1000));
    for setting in CompatMode::Holdfast.settings().filter(|setting| setting.kind == FlagKind::Duration) {
        let error = resolved(&[], &[], Some(&format!("{}: 30", setting.name))).unwrap_err().to_string();
        assert!(error.contains("\"30\"; expected a length of time"), "{error}");
    }
}

#[test]
fn file_may_have_lists_and_empty_sections_and_keeps_the_spelling_of_names() {
    let file = "name: no\r\nzone: 1.10\r\njoin:\r\n  - http://a:1\r\n  - HTTP://b:1/\r\n\
        preferred-leader-zones: [y, 010]\r\nconfirm-new-cluster: 1234e567\r\nauto-rejoin: off\r\n\
        client-transport-security:\r\n  # cert-file: a.pem\r\n";
    let settings = resolved(&[], &[], Some(file)).unwrap().settings;
    assert_eq!([settings.name, settings.zone, settings.confirmed_new_cluster], ["no", "1.10", "1234e567"]);
    assert_eq!(settings.join_urls, ["http://a:1", "http://b:1"]);
    assert_eq!(settings.placement.leader_zones, ["y", "010"]);
    assert!(!settings.rejoins);
    for empty in ["", "# nothing\n", "---\n"] {
        assert_eq!(resolved(&[], &[], Some(empty)).unwrap().settings.name, "default");
    }
    for ambiguous in ["name: a\nname: b\n", "name: a\n---\nname: b\n", "max-txn-ops: 1.5\n"] {
        assert!(resolved(&[], &[], Some(ambiguous)).is_err(), "{ambiguous}");
    }
}

#[test]
fn etcd_mode_reads_a_file_like_etcd() {
    let read = |file: &str| {
        let file = Some((Path::new("/etcd.yml"), file));
        resolve(&Sources::gather::<&str>(CompatMode::Etcd, &[], &BTreeMap::new(), file)?, |_| false)
    };
    for (text, bytes) in [
        ("8.589934592e+09", 8 << 30),
        ("8_000_000_000", 8_000_000_000),
        ("\nquota-backend-bytes: 1\nquota-backend-bytes: 2", 2),
    ] {
        assert_eq!(read(&format!("quota-backend-bytes: {text}")).unwrap().settings.limits.quota_bytes_max, bytes);
    }
    let file = "watch-progress-notify-interval: 5e9\ngrpc-keepalive-interval: 30\nproxy: off\n\
        listen-peer-urls: https://127.0.0.1:2380\npeer-transport-security:\n  auto-tls: yes\n  allowed-cn: [a]\n  \
        trusted-ca-file: /ca.pem\n  client-cert-file: /c.pem\n  client-key-file: /k.pem\n";
    let Config { settings, warnings, .. } = read(file).unwrap();
    assert_eq!(warnings, Vec::<String>::new());
    assert_eq!(settings.watch_progress_interval, Duration::from_secs(5));
    assert_eq!(settings.keepalive.interval, Some(Duration::from_secs(1)));
    assert_eq!(settings.tls.peer.allowed_names, AllowedCertNames::CommonNames(vec!["a".to_owned()]));
    assert_eq!(settings.tls.peer.client_key_pair.unwrap().certificate, Path::new("/c.pem"));
    for (file, cause) in
        [("request-timeout: 5", "a length of time"), ("client-transport-security: {allowed-cn: [a]}", "not supported")]
    {
        assert!(read(file).unwrap_err().to_string().contains(cause), "{file}");
    }
}

#[test]
fn unknown_file_key_is_rejected_with_a_suggestion() {
    let rejected = |file| resolved(&[], &[], Some(file)).unwrap_err().to_string();
    assert_eq!(
        rejected("election-timout: 500\n"),
        "unknown key: \"election-timout\" in /etc/holdfast.yml; did you mean \"election-timeout\"?"
    );
    assert_eq!(
        rejected("client-transport-security: {cert: a.pem}\n"),
        "unknown key: \"client-transport-security.cert\" in /etc/holdfast.yml"
    );
    assert!(rejected("- a\n- b\n").starts_with("/etc/holdfast.yml: expected keys and values"));
    assert!(rejected("name: [a, b]\n").contains("expected one value"));
}

#[test]
fn invalid_value_error_names_its_source() {
    let environment = [("ETCD_ELECTION_TIMEOUT", "soon")];
    let error_text = resolved(&[], &environment, None).unwrap_err().to_string();
    assert_eq!(
        error_text,
        "invalid --election-timeout (from ETCD_ELECTION_TIMEOUT): \"soon\"; expected a whole number from 1 to 50000, \
         or a duration from 1ms to 50s"
    );
    let message = resolved(&[], &[], Some("max-txn-ops: 0\n")).unwrap_err().to_string();
    assert!(
        message.starts_with("invalid --max-txn-ops (from /etc/holdfast.yml): \"0\"; expected a whole number"),
        "{message}"
    );
}

/// Each row: flags, and a part of the expected error.
#[test]
fn invalid_settings_are_rejected_with_the_expected_format() {
    type Row = (&'static [(&'static str, &'static str)], &'static str);
    let rows: &[Row] = &[
        (&[("listen-client-urls", "localhost:2379")], "http://"),
        (&[("listen-peer-urls", "unix:///run/peer")], "is only for clients"),
        (&[("listen-client-urls", "unixs:///run/client")], "no certificate for unixs"),
        (&[("listen-client-urls", "http://localhost")], "has no port"),
        (&[("listen-client-urls", "http://example.com:2379")], "is a name"),
        (&[("listen-client-urls", "ftp://127.0.0.1:2379")], "no http:// or https://"),
        (&[("listen-client-urls", "http://127.0.0.1:2379/x")], "has a path"),
        (&[("listen-client-urls", "")], "invalid --listen-client-urls: \"\""),
        (&[("listen-client-urls", "http://127.0.0.1:1,http://127.0.0.1:1")], "is there twice"),
        (&[("listen-client-urls", "http://127.0.0.1:1"), ("listen-peer-urls", "http://127.0.0.1:1")], "used twice"),
        (&[("listen-client-urls", "http://0.0.0.0:2379")], "--advertise-client-urls missing"),
        (&[("listen-peer-urls", "http://0.0.0.0:2380")], "--initial-advertise-peer-urls missing"),
        (&[("advertise-client-urls", "http://0.0.0.0:2379")], "others cannot reach \"http://0.0.0.0:2379\""),
        (&[("max-concurrent-streams", "0")], "max-concurrent-streams"),
        (&[("max-memory-bytes", "32MiB")], "at least 128MiB"),
        (&[("max-client-connections", "0")], "from 1 to"),
        (&[("initial-cluster", "n1=http://127.0.0.1:2380")], "has no member \"default\""),
        (&[("initial-cluster", "default=http://127.0.0.1:9")], "peer URL mismatch"),
        (&[("initial-cluster", "http://127.0.0.1:2380")], "has no name"),
        (&[("initial-cluster", "a=http://h:1,b=http://h:1")], "belongs to a and b"),
        (&[("initial-cluster", "")], "members like"),
        (&[("initial-cluster-state", "old")], "new or existing"),
        (&[("initial-cluster-token", "")], "a word"),
        (&[("name", "a=b")], "without ',', '=' and '/'"),
        (&[("heartbeat-interval", "200")], "at least 3 heartbeats"),
        (&[("election-timeout", "60000")], "from 1 to 50000"),
        (&[("quota-backend-bytes", "-1")], "a whole number"),
        (&[("request-timeout", "0")], "above 0"),
        (&[("request-timeout", "5")], "a length of time like"),
        (&[("auto-compaction-mode", "yearly")], "periodic or revision"),
        (&[("strict-reconfig-check", "false")], "always on"),
        (&[("pre-vote", "false")], "always on"),
        (&[("log-level", "holdfast=loud")], "error, warn, info"),
        (&[("log-level", "loud")], "error, warn, info"),
        (&[("log-format", "xml")], "json or console"),
        (&[("log-outputs", "syslog")], "stderr, stdout or files"),
    ];
    for (flags, expected) in rows {
        let error_text = rejection(flags);
        assert!(error_text.contains(expected), "{flags:?}: {error_text}");
        assert!(
            error_text.contains("--") || error_text.contains("used twice"),
            "{flags:?} names no setting: {error_text}"
        );
    }
}

#[test]
fn client_keepalive_matches_etcd_and_can_be_disabled() {
    let pings = |flags: &[(&'static str, &str)]| {
        let keepalive = with(flags).settings.keepalive;
        (keepalive.interval.map(|interval| interval.as_secs()), keepalive.timeout.as_secs())
    };
    assert_eq!(pings(&[]), (Some(7200), 20));
    assert_eq!(pings(&[("grpc-keepalive-interval", "30s"), ("grpc-keepalive-timeout", "5s")]), (Some(30), 5));
    assert_eq!(pings(&[("grpc-keepalive-interval", "0")]).0, None);
    assert_eq!(pings(&[("grpc-keepalive-timeout", "0")]).0, None);
    assert!(rejection(&[("grpc-keepalive-interval", "30")]).contains("a length of time"));
}

#[test]
fn settings_without_effect_cause_warnings() {
    let environment = [("HOLDFAST_SERVICE_PORT", "2379"), ("ETCD_ENABLE_V2", "true"), ("PATH", "/bin")];
    let warnings = resolved(&[("logger", "zap")], &environment, None).unwrap().warnings;
    assert_eq!(
        warnings,
        [
            "HOLDFAST_SERVICE_PORT ignored: unknown environment variable",
            "--logger has no effect: There is one logger",
            "--enable-v2 (from ETCD_ENABLE_V2) has no effect: There is no v2 API",
        ]
    );
}

fn as_etcd(flags: &[(&str, &str)]) -> Result<Config, ConfigError> {
    let flags: Vec<(String, String)> =
        flags.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())).collect();
    resolve(&Sources::gather(CompatMode::Etcd, &flags, &BTreeMap::new(), None)?, |_| false)
}

#[test]
fn etcd_mode_uses_etcd_defaults() {
    let settings = as_etcd(&[("name", "n1")]).unwrap().settings;
    assert_eq!(settings.data_dir.file_name().unwrap(), "n1.etcd");
    assert_eq!(settings.wal_dir, settings.data_dir.join("wal"));
    assert_eq!(settings.initial_cluster_token, "etcd-cluster");
    assert_eq!(settings.auto_compaction, AutoCompaction::Off);
    assert_eq!(settings.limits.quota_bytes_max, 2 << 30);
    assert_eq!(settings.listen_client_urls, ["http://localhost:2379"]);
    assert_eq!((settings.timing.heartbeat_ms, settings.timing.election_ms), (100, 400));
    // With slower heartbeats, the election timeout is raised to etcd's default of one second.
    assert_eq!(as_etcd(&[("heartbeat-interval", "200")]).unwrap().settings.timing.election_ms, 1000);
    // An empty value counts as unset, as in scripts with a variable after the equals sign.
    let settings = as_etcd(&[("wal-dir", ""), ("data-dir", "/d")]).unwrap().settings;
    assert_eq!(settings.wal_dir, PathBuf::from("/d/wal"));
    // As in etcd, this advertises localhost, which only works for a single member.
    let settings = as_etcd(&[("listen-peer-urls", "http://0.0.0.0:2380")]).unwrap().settings;
    assert_eq!(settings.advertise_peer_urls, ["http://localhost:2380"]);
}

#[test]
fn etcd_mode_accepts_unreachable_urls_with_a_warning() {
    let any = [("listen-client-urls", "http://0.0.0.0:2379"), ("advertise-client-urls", "http://0.0.0.0:2379")];
    let config = as_etcd(&any).unwrap();
    assert_eq!(config.settings.advertise_client_urls, ["http://0.0.0.0:2379"]);
    assert!(config.warnings.iter().any(|remark| remark.contains("unreachable URL")), "{:?}", config.warnings);
}

#[test]
fn http_client_urls_are_served_but_not_advertised() {
    let settings = as_etcd(&[("listen-client-http-urls", "http://127.0.0.1:2382")]).unwrap().settings;
    assert_eq!(settings.listen_client_urls, ["http://localhost:2379", "http://127.0.0.1:2382"]);
    assert_eq!(settings.advertise_client_urls, ["http://localhost:2379"]);
}

#[test]
fn unsupported_etcd_flags_are_warned_about_or_rejected() {
    let warnings = as_etcd(&[("max-wals", "5"), ("pre-vote", "false"), ("experimental-x", "1")]).unwrap().warnings;
    assert_eq!(warnings.len(), 3, "{warnings:?}");
    for (name, warning) in ["--experimental-x", "--max-wals", "--pre-vote"].iter().zip({
        let mut sorted = warnings.clone();
        sorted.sort();
        sorted
    }) {
        assert!(warning.starts_with(name), "{warning}");
    }
    // `false` and `off` match the behaviour here.
    assert_eq!(as_etcd(&[("force-new-cluster", "false"), ("proxy", "off")]).unwrap().warnings, Vec::<String>::new());
    assert!(as_etcd(&[("force-new-cluster", "true")]).unwrap().settings.forces_new_cluster);
}

const HTTPS: (&str, &str) = ("listen-client-urls", "https://127.0.0.1:2379");
const PEER_HTTPS: (&str, &str) = ("listen-peer-urls", "https://127.0.0.1:2380");

#[test]
fn tls_settings_are_parsed_per_port() {
    use holdfast_base::types::{ClientCertPolicy, KeyPairFiles, ServerCertSource, TlsVersion};
    let settings = with(&[
        HTTPS,
        PEER_HTTPS,
        ("cert-file", "/c.pem"),
        ("key-file", "/k.pem"),
        ("client-cert-auth", "true"),
        ("trusted-ca-file", "/ca.pem"),
        ("peer-auto-tls", "true"),
        ("peer-trusted-ca-file", "/peers.pem"),
        ("peer-cert-allowed-cn", "n1, n2"),
        ("tls-min-version", "TLS1.3"),
    ])
    .settings;
    let tls = &settings.tls;
    let pair = KeyPairFiles { certificate: PathBuf::from("/c.pem"), key: PathBuf::from("/k.pem") };
    assert_eq!(tls.client.server_certificate, ServerCertSource::Files(pair));
    assert_eq!(
        tls.client.client_cert_policy,
        ClientCertPolicy::RequiredAsUserName(holdfast_base::types::UserNameField::CommonName)
    );
    assert_eq!(tls.peer.server_certificate, ServerCertSource::SelfSigned);
    assert_eq!(
        tls.peer.client_cert_policy,
        ClientCertPolicy::Required,
        "authorities alone are reason enough, as in etcd"
    );
    assert_eq!(tls.peer.allowed_names, AllowedCertNames::CommonNames(vec!["n1".to_owned(), "n2".to_owned()]));
    assert_eq!((tls.min_version, tls.max_version), (TlsVersion::V1_3, TlsVersion::V1_3));
    assert_eq!(settings.advertise_client_urls, ["https://127.0.0.1:2379"]);
}

#[test]
fn certificates_without_https_are_ignored_with_a_warning() {
    let config = with(&[("cert-file", "/none.pem"), ("key-file", "/none-key.pem")]);
    assert_eq!(config.settings.tls, holdfast_base::types::TlsSettings::default());
    assert_eq!(config.warnings.len(), 1);
    assert!(config.warnings[0].contains("certificates ignored for http://localhost:2379"), "{:?}", config.warnings);
}

#[test]
fn inconsistent_tls_settings_are_rejected() {
    const OPEN: (&str, &str) = ("listen-client-urls", "http://192.0.2.1:2379");
    const OPEN_PEER: (&str, &str) = ("listen-peer-urls", "http://192.0.2.1:2380");
    const PEER_CA: (&str, &str) = ("peer-trusted-ca-file", "/ca.pem");
    // A cluster on its way to TLS, and plain URLs that only this machine or a scraper uses.
    with(&[OPEN_PEER, PEER_CA]);
    with(&[("trusted-ca-file", "/ca.pem"), ("listen-metrics-urls", "http://192.0.2.1:2381")]);
    type Row = (&'static [(&'static str, &'static str)], &'static str);
    let rows: &[Row] = &[
        (&[HTTPS], "set --cert-file and --key-file, or --auto-tls"),
        (&[PEER_HTTPS], "set --peer-cert-file and --peer-key-file"),
        (&[HTTPS, ("cert-file", "/c.pem")], "without key: set --key-file"),
        (&[HTTPS, ("key-file", "/k.pem")], "without certificate: set --cert-file"),
        (&[HTTPS, ("auto-tls", "true"), ("client-cert-auth", "true")], "set --trusted-ca-file"),
        (&[HTTPS, ("auto-tls", "true"), ("client-crl-file", "/crl.pem")], "no client certificates are requested"),
        (
            &[PEER_HTTPS, ("peer-auto-tls", "true"), ("peer-cert-allowed-cn", "n1")],
            "no client certificates are requested",
        ),
        (&[("peer-cert-allowed-cn", "n1"), ("peer-cert-allowed-hostname", "n1")], "exclude each other"),
        (&[OPEN, ("trusted-ca-file", "/ca.pem"), ("client-cert-auth", "true")], "--client-cert-auth does not protect"),
        (&[OPEN, ("trusted-ca-file", "/ca.pem")], "--trusted-ca-file does not protect http://192.0.2.1:2379"),
        (&[OPEN_PEER, PEER_CA, ("peer-client-cert-auth", "true")], "--peer-client-cert-auth does not protect"),
        (&[OPEN_PEER, PEER_CA, ("peer-cert-allowed-cn", "n1")], "--peer-cert-allowed-cn does not protect"),
        (&[("tls-min-version", "TLS1.1")], "TLS1.2 or TLS1.3"),
        (&[("tls-min-version", "TLS1.3"), ("tls-max-version", "TLS1.2")], "newer than --tls-max-version"),
        (&[("cipher-suites", "TLS_ROT13")], "unknown: TLS_ROT13"),
        (&[("cipher-suites", "TLS_RSA_WITH_RC4_128_SHA")], "at least one of"),
        (
            &[("cipher-suites", "TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"), ("tls-min-version", "TLS1.3")],
            "TLS 1.2 suites only",
        ),
        (&[("self-signed-cert-validity", "0")], "from 1 to 100"),
    ];
    for (flags, expected) in rows {
        let error_text = rejection(flags);
        assert!(error_text.contains(expected), "{flags:?}: {error_text}");
    }
    let both = "TLS_RSA_WITH_RC4_128_SHA,TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256";
    let config = with(&[("cipher-suites", both)]);
    assert_eq!(config.settings.tls.cipher_suites, ["TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256"]);
    assert!(config.warnings[0].contains("TLS_RSA_WITH_RC4_128_SHA"), "{:?}", config.warnings);
}

#[test]
fn snapshot_rate_is_unlimited_or_at_least_a_mebibyte() {
    let rate = |text| with(&[("max-snapshot-rate", text)]).settings.timing.snapshot_bytes_per_s_max;
    assert_eq!(["0", "1MiB"].map(rate), [0, 1 << 20]);
    assert!(rejection(&[("max-snapshot-rate", "32")]).contains("at least 1MiB, or 0"));
}

#[test]
fn memory_that_is_too_small_for_a_request_or_larger_than_the_machine_is_reported() {
    let warnings = |memory| with(&[("max-memory-bytes", memory), ("max-request-bytes", "32MiB")]).warnings;
    assert!(warnings("1GiB")[0].starts_with("memory too small: 1.1 GB for requests of 34 MB"));
    assert!(warnings("4GiB").iter().all(|warning| !warning.starts_with("memory too small")));
    assert!(warnings("1000000GiB")[0].starts_with("--max-memory-bytes too high"));
}

#[test]
fn empty_key_setting_is_rejected_from_every_source() {
    let url = [("archive-url", "/archive")];
    for result in [
        resolved(&[url[0], ("archive-key-file", "")], &[], None),
        resolved(&url, &[("HOLDFAST_ARCHIVE_KEY_FILE", "")], None),
        resolved(&url, &[("HOLDFAST_ARCHIVE_KMS_SOCKET", "")], None),
        resolved(&url, &[], Some("archive-key-file: \"\"\n")),
        resolved(&url, &[], Some("archive-key-file:\n")),
    ] {
        assert!(result.expect_err("the archive would be plain").to_string().contains("is empty"));
    }
}

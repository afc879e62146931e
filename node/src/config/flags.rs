//! All settings, with etcd's names where etcd has the setting.

/// A setting: a flag, two environment variables and a key of the file.
#[derive(Clone, Copy, Debug)]
pub struct FlagSpec {
    /// In kebab case: the flag without dashes, and the key in the file.
    pub name: &'static str,
    pub kind: FlagKind,
    /// Placeholder for the value in the help text.
    pub placeholder: &'static str,
    pub group: &'static str,
    pub help: &'static str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FlagKind {
    /// Requires a value.
    Value,
    /// `--flag` alone means true.
    Switch,
    /// A duration: `90s`, `1h30m`. A bare number in a file means nanoseconds, as in etcd's files.
    Duration,
}

const MEMBER: &str = "Member";
const ADDRESSES: &str = "Addresses";
const CLUSTER: &str = "Cluster";
const TIMING: &str = "Timing";
const LIMITS: &str = "Limits";
const HISTORY: &str = "History and watches";
const ARCHIVE: &str = "Archive and restore drills";
const CLIENT_TLS: &str = "TLS of the client port (URLs with https)";
const PEER_TLS: &str = "TLS between members (URLs with https)";
const TLS: &str = "TLS of both";
const AUTH: &str = "Authentication and audit";
const LOGGING: &str = "Logging and traces";
const COMPATIBILITY: &str = "Accepted for etcd's start scripts, without effect";

const fn value(group: &'static str, name: &'static str, placeholder: &'static str, help: &'static str) -> FlagSpec {
    FlagSpec { name, kind: FlagKind::Value, placeholder, group, help }
}

const fn switch(group: &'static str, name: &'static str, help: &'static str) -> FlagSpec {
    FlagSpec { name, kind: FlagKind::Switch, placeholder: "true|false", group, help }
}

const fn duration(group: &'static str, name: &'static str, help: &'static str) -> FlagSpec {
    FlagSpec { name, kind: FlagKind::Duration, placeholder: "DURATION", group, help }
}

/// In the order of the help text.
pub const SETTINGS: &[FlagSpec] = &[
    value(MEMBER, "name", "NAME", "Name of this member, unique in the cluster [default: default]"),
    value(MEMBER, "zone", "ZONE", "Availability zone of this member"),
    value(MEMBER, "role", "ROLE", "data, witness, standby or read-replica; see docs/operate/zones.md [default: data]"),
    value(MEMBER, "data-dir", "DIR", "Data directory [default: <name>.holdfast]"),
    value(MEMBER, "wal-dir", "DIR", "Directory of the Raft log, best on its own disk [default: wal in the data dir]"),
    value(ADDRESSES, "listen-client-urls", "URLS", "URLs to serve clients on [default: http://localhost:2379]"),
    value(ADDRESSES, "listen-peer-urls", "URLS", "URLs to serve other members on [default: http://localhost:2380]"),
    value(
        ADDRESSES,
        "listen-client-http-urls",
        "URLS",
        "More URLs to serve clients on, as in etcd's scripts that separate HTTP from gRPC [default: none]",
    ),
    value(ADDRESSES, "listen-metrics-urls", "URLS", "More URLs for /metrics and the probes [default: none]"),
    value(
        ADDRESSES,
        "advertise-client-urls",
        "URLS",
        "URLs at which clients reach this member [default: --listen-client-urls]",
    ),
    value(
        ADDRESSES,
        "initial-advertise-peer-urls",
        "URLS",
        "URLs at which other members reach this one [default: --listen-peer-urls]",
    ),
    value(
        ADDRESSES,
        "cors",
        "ORIGINS",
        "Origins of other web pages that may use the API, like https://a.example; * is all [default: none]",
    ),
    value(
        ADDRESSES,
        "host-whitelist",
        "HOSTS",
        "The only hosts that HTTP clients may name; * is all [default: browsers only the member's own, others all]",
    ),
    value(
        CLUSTER,
        "join",
        "URLS",
        "Peer URLs of the members. An empty member joins their cluster, or waits for `holdfastctl init`",
    ),
    value(
        CLUSTER,
        "initial-cluster",
        "MEMBERS",
        "In place of --join: name=url,name=url,... Ignored once the member has data [default: this member alone]",
    ),
    value(
        CLUSTER,
        "initial-cluster-token",
        "TOKEN",
        "Name of the cluster, different for each cluster [default: holdfast-cluster]",
    ),
    value(
        CLUSTER,
        "initial-cluster-state",
        "new|existing",
        "With --initial-cluster: create a cluster, or join one [default: new]",
    ),
    value(
        CLUSTER,
        "confirm-new-cluster",
        "CODE",
        "Create the cluster although the start warns of earlier data or missing members: the codes that it logs",
    ),
    switch(CLUSTER, "strict-reconfig-check", "Reject member changes that would lose the quorum; always on"),
    value(CLUSTER, "max-learners", "N", "Maximum number of learners [default: 1]"),
    switch(CLUSTER, "auto-promote-learners", "Promote learners automatically when they are in sync [default: false]"),
    switch(
        CLUSTER,
        "auto-rejoin",
        "Replace this member by a new one if its vote or log is lost and the others have a leader [default: true]",
    ),
    duration(
        CLUSTER,
        "scrub-interval",
        "Time between the comparisons of all members' data that this member starts as leader; 0: never [default: 24h]",
    ),
    value(CLUSTER, "preferred-leader-zones", "ZONES", "Zones for the leader, best first [default: any]"),
    duration(CLUSTER, "standby-delay", "Time that a voter is down before a standby replaces it [default: 10m]"),
    switch(CLUSTER, "allow-gameday", "Let `holdfastctl gameday` inject faults into this member [default: false]"),
    value(TIMING, "heartbeat-interval", "MS", "Heartbeat interval of the leader in milliseconds [default: 100]"),
    value(
        TIMING,
        "election-timeout",
        "MS",
        "Milliseconds without a leader before an election starts, up to 1.5 times that [default: 400]",
    ),
    value(TIMING, "snapshot-count", "N", "Log entries between two checkpoints [default: 10000]"),
    value(
        TIMING,
        "snapshot-catchup-entries",
        "N",
        "Log entries kept before a checkpoint for slow members [default: 5000]",
    ),
    value(LIMITS, "quota-backend-bytes", "BYTES", "Size at which growing writes are rejected [default: 8GiB]"),
    value(
        LIMITS,
        "max-raft-log-bytes",
        "BYTES",
        "Maximum size of the Raft log while a member is behind or under repair; otherwise an eighth of it, unless \
         the archive is behind. At least 512MiB [default: 4GiB]",
    ),
    value(
        LIMITS,
        "max-snapshot-rate",
        "BYTES",
        "Bytes a second at which the leader sends a snapshot, while the cluster can wait for it. \
         At least 1MiB, or 0 for no limit [default: 0]",
    ),
    value(LIMITS, "max-request-bytes", "BYTES", "Maximum request size in bytes [default: 1536KiB]"),
    value(LIMITS, "max-txn-ops", "N", "Maximum number of operations in a transaction [default: 128]"),
    value(
        LIMITS,
        "max-delete-keys",
        "N",
        "Maximum number of keys in a deletion or a lease; a key counts once for each 128 bytes [default, or with 0: \
         131072 for each GiB of memory]",
    ),
    duration(LIMITS, "request-timeout", "Timeout of requests that set none [default: 5s]"),
    value(
        LIMITS,
        "max-concurrent-streams",
        "N",
        "Maximum number of concurrent calls on a client's connection, and over JSON in total [default: unlimited]",
    ),
    value(
        LIMITS,
        "max-client-connections",
        "N",
        "Maximum number of client connections; above it the longest idle one is closed [default: what the limit of \
         open files leaves, 50000 at most]",
    ),
    value(
        LIMITS,
        "max-memory-bytes",
        "BYTES",
        "Memory that this member divides between caches, requests and responses. At least 128MiB \
         [default: the memory of the machine, or the limit of the cgroup]",
    ),
    duration(LIMITS, "grpc-keepalive-interval", "Idle time before a client is pinged; 0 is never [default: 2h]"),
    duration(LIMITS, "grpc-keepalive-timeout", "Time to answer a ping before the connection is closed [default: 20s]"),
    value(
        HISTORY,
        "auto-compaction-mode",
        "periodic|revision",
        "Unit of --auto-compaction-retention [default: periodic]",
    ),
    value(
        HISTORY,
        "auto-compaction-retention",
        "KEEP",
        "History to keep: a duration (a bare number is hours) or a number of revisions; 0 keeps all [default: 1h \
         with an archive, otherwise as much as fits]",
    ),
    duration(
        HISTORY,
        "watch-progress-notify-interval",
        "Interval of progress notifications for idle watchers that requested them [default: 10m]",
    ),
    value(
        ARCHIVE,
        "archive-url",
        "URL",
        "s3://, gs://, az:// or a shared directory; the same on all members [default: none]",
    ),
    value(
        ARCHIVE,
        "archive-options-file",
        "FILE",
        "Credentials and settings of stores, as NAME=value lines; after [URL] only for that one [default: none]",
    ),
    value(ARCHIVE, "archive-key-file", "FILE", "Encrypts the archive: master keys of 64 hex digits [default: none]"),
    value(ARCHIVE, "archive-kms-socket", "FILE", "Encrypts it with a Kubernetes KMS v2 plugin's key [default: none]"),
    value(ARCHIVE, "archive-base-interval", "PERIOD", "Time between two copies of the whole state [default: 1d]"),
    value(ARCHIVE, "archive-retention", "PERIOD", "Time in which every revision can be restored [default: 7d]"),
    value(ARCHIVE, "archive-keep-weekly", "N", "Weeks whose first base is kept [default: 4]"),
    value(ARCHIVE, "archive-keep-monthly", "N", "Months whose first base is kept [default: 6]"),
    value(
        ARCHIVE,
        "archive-max-log-bytes",
        "BYTES",
        "Size up to which the Raft log waits for a store that is away [default: 4GiB]",
    ),
    value(
        ARCHIVE,
        "archive-scratch-dir",
        "DIR",
        "Directory for drills and other restores on a running member [default: scratch in the data dir]",
    ),
    value(ARCHIVE, "drill-schedule", "PERIOD", "Time between two restore drills: daily, weekly, 12h [default: none]"),
    value(CLIENT_TLS, "cert-file", "FILE", "Server certificate for clients, with its chain, in PEM"),
    value(CLIENT_TLS, "key-file", "FILE", "Its private key"),
    value(CLIENT_TLS, "trusted-ca-file", "FILE", "Trusted authorities of client certificates, in PEM"),
    switch(CLIENT_TLS, "client-cert-auth", "Require client certificates, which name the user"),
    value(CLIENT_TLS, "client-cert-user", "cn|uri", "What names the user: the common name, or the URI [default: cn]"),
    value(CLIENT_TLS, "client-crl-file", "FILE", "Revoked client certificates, in PEM or DER"),
    value(CLIENT_TLS, "client-cert-allowed-hostname", "HOSTS", "Accept only client certificates for these host names"),
    value(CLIENT_TLS, "client-cert-allowed-uri", "URIS", "Accept only client certificates with these URIs, or URI/*"),
    switch(CLIENT_TLS, "auto-tls", "Generate a certificate at each start; clients cannot verify it, for trials only"),
    value(CLIENT_TLS, "client-cert-file", "FILE", "Checked and reloaded, but not used"),
    value(CLIENT_TLS, "client-key-file", "FILE", "Its private key"),
    value(PEER_TLS, "peer-cert-file", "FILE", "Certificate for other members, with its chain, in PEM"),
    value(PEER_TLS, "peer-key-file", "FILE", "Its private key"),
    value(
        PEER_TLS,
        "peer-trusted-ca-file",
        "FILE",
        "Trusted authorities of members' certificates [default: those of the machine, for outgoing connections]",
    ),
    switch(PEER_TLS, "peer-client-cert-auth", "Require certificates from other members"),
    value(PEER_TLS, "peer-crl-file", "FILE", "Revoked certificates of members, in PEM or DER"),
    value(PEER_TLS, "peer-cert-allowed-cn", "NAMES", "Accept only members' certificates with these common names"),
    value(PEER_TLS, "peer-cert-allowed-hostname", "HOSTS", "Accept only members' certificates for these host names"),
    value(PEER_TLS, "peer-cert-allowed-uri", "URIS", "Know members by these URIs, or URI/*, and not by their hosts"),
    switch(PEER_TLS, "peer-auto-tls", "Generate a certificate at each start, and verify none; for trials only"),
    value(
        PEER_TLS,
        "peer-client-cert-file",
        "FILE",
        "Certificate for connections to other members [default: --peer-cert-file]",
    ),
    value(PEER_TLS, "peer-client-key-file", "FILE", "Its private key"),
    value(TLS, "tls-min-version", "TLS1.2|TLS1.3", "Minimum TLS version [default: TLS1.2]"),
    value(TLS, "tls-max-version", "TLS1.2|TLS1.3", "Maximum TLS version [default: TLS1.3]"),
    value(TLS, "cipher-suites", "SUITES", "Cipher suites, by IANA's names [default: all safe ones]"),
    value(TLS, "self-signed-cert-validity", "YEARS", "Years that certificates of --auto-tls are valid [default: 1]"),
    value(AUTH, "auth-token", "KIND", "simple, or jwt,sign-method=..,pub-key=..,priv-key=..,ttl=.. [default: simple]"),
    value(AUTH, "auth-token-ttl", "SECONDS", "Seconds after its last use when a simple token expires [default: 300]"),
    value(AUTH, "bcrypt-cost", "COST", "Cost of password hashing; each step doubles it [default: 10]"),
    value(
        AUTH,
        "audit-log-path",
        "FILE",
        "Log of administrative actions and denied requests: a file, or stderr [default: none]",
    ),
    value(AUTH, "audit-log-max-bytes", "BYTES", "Bytes at which the audit log is renamed to FILE.1 [default: 64MiB]"),
    value(AUTH, "audit-log-max-files", "COUNT", "Renamed audit logs that are kept [default: 5]"),
    duration(AUTH, "audit-log-max-age", "Age at which a renamed audit log is deleted; 0 is never [default: 0]"),
    value(LOGGING, "log-level", "LEVEL", "error, warn, info, debug, trace, or module=level,... [default: info]"),
    value(LOGGING, "log-format", "json|console", "json (with etcd's keys) or console [default: json]"),
    value(
        LOGGING,
        "log-outputs",
        "OUTPUTS",
        "stderr, stdout, or files with a path, separated by commas [default: stderr]",
    ),
    value(LOGGING, "traces-endpoint", "URL", "OpenTelemetry collector, like http://localhost:4317 [default: none]"),
    value(
        LOGGING,
        "traces-per-million",
        "N",
        "Sampled requests among those that have no trace context of their client [default: 0]",
    ),
    value(COMPATIBILITY, "logger", "zap", "There is one logger"),
    duration(COMPATIBILITY, "grpc-keepalive-min-time", "Clients may ping at any rate"),
    switch(COMPATIBILITY, "pre-vote", "Pre-vote is always on"),
    switch(COMPATIBILITY, "enable-v2", "There is no v2 API"),
    switch(COMPATIBILITY, "initial-election-tick-advance", "A starting member always waits one election timeout"),
];

pub fn setting(name: &str) -> Option<&'static FlagSpec> {
    SETTINGS.iter().find(|setting| setting.name == name)
}

/// Whether the setting is accepted but ignored.
pub fn has_no_effect(setting: &FlagSpec) -> bool {
    setting.group == COMPATIBILITY
}

/// Whether the setting needs an archive.
pub(super) fn is_about_archive(setting: &FlagSpec) -> bool {
    setting.group == ARCHIVE
}

/// The most similar known name, if one is similar enough.
pub fn nearest_name(unknown: &str) -> Option<&'static str> {
    let distances = SETTINGS.iter().map(|setting| (edit_distance(unknown, setting.name), setting.name));
    let (edits, name) = distances.min()?;
    (edits <= unknown.len().div_ceil(3)).then_some(name)
}

fn edit_distance(from: &str, to: &str) -> usize {
    let to: Vec<char> = to.chars().collect();
    let mut row: Vec<usize> = (0..=to.len()).collect();
    for (i, letter) in from.chars().enumerate() {
        let mut diagonal = row[0];
        row[0] = i + 1;
        for (j, other) in to.iter().enumerate() {
            let changed = diagonal + usize::from(letter != *other);
            diagonal = row[j + 1];
            row[j + 1] = changed.min(row[j] + 1).min(diagonal + 1);
        }
    }
    row[to.len()]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn misspelled_setting_is_suggested() {
        assert_eq!(nearest_name("election-timout"), Some("election-timeout"));
        assert_eq!(nearest_name("listen-client-url"), Some("listen-client-urls"));
        assert_eq!(nearest_name("data_dir"), Some("data-dir"));
        assert_eq!(nearest_name("discovery-srv"), None);
    }

    #[test]
    fn settings_are_unique_and_have_a_help_text() {
        for setting in SETTINGS {
            assert_eq!(SETTINGS.iter().filter(|other| other.name == setting.name).count(), 1, "{}", setting.name);
            assert!(!setting.help.is_empty() && !setting.help.ends_with('.'), "{}", setting.name);
        }
    }
}

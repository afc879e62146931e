//! The table of settings, in the order of the help. A field is a flag, two environment variables and a key of the
//! file, with its help, grammar and default. Names are etcd's where etcd has the setting.
//!
//! A value name that ends in `,...` marks a list. An empty `FILE` counts as unset.

// The comments of the fields are help texts, not Markdown.
#![allow(rustdoc::all)]

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use holdfast_base::types::{Limits, MemberRole, ScrubLimits, TlsVersion, UserNameField};
use holdfast_proto::text::{duration_text, size_text};
use holdfast_store::auth::{AuthSettings, TokenSettings};

use super::resolve::{ELECTION_MS_MAX, MEMORY_BYTES_MIN, REQUEST_BYTES_MAX};
use super::urls::{self, Callers};
use super::values::{self, CompactionMode, Keep, bytes, duration, in_unit, number, path, positive_duration};
use super::{CompatMode, LogFormat, LogOutput, archive, auth, http_access, initial_cluster, logging, placement, tls};
use crate::api::AuditRetention;
use crate::archive::Retention;
use crate::gateway::AllowList;
use crate::member::Placement;
use crate::node::settings::{ClusterState, Keepalive};
use crate::raft::{LogSizeLimits, Timing};

pub(super) const ARCHIVE: &str = "Archive and restore drills";
pub(super) const WITHOUT_EFFECT: &str = "Accepted for etcd's start scripts, without effect";

// Aliases, because clap would take a `bool` for a flag without a value, and a `Vec` for a flag that is repeated.
type Switch = bool;
type List = Vec<String>;
type LogOutputs = Vec<LogOutput>;

#[derive(Args)]
pub(super) struct Flags {
    #[command(flatten, next_help_heading = "Member")]
    pub member: MemberFlags,
    #[command(flatten, next_help_heading = "Addresses")]
    pub addresses: AddressFlags,
    #[command(flatten, next_help_heading = "Cluster")]
    pub cluster: ClusterFlags,
    #[command(flatten, next_help_heading = "Timing")]
    pub timing: TimingFlags,
    #[command(flatten, next_help_heading = "Limits")]
    pub limits: LimitFlags,
    #[command(flatten, next_help_heading = "History and watches")]
    pub history: HistoryFlags,
    #[command(flatten, next_help_heading = ARCHIVE)]
    pub archive: ArchiveFlags,
    #[command(flatten, next_help_heading = "TLS of the client port (URLs with https)")]
    pub client_tls: ClientTlsFlags,
    #[command(flatten, next_help_heading = "TLS between members (URLs with https)")]
    pub peer_tls: PeerTlsFlags,
    #[command(flatten, next_help_heading = "TLS of both")]
    pub tls: TlsFlags,
    #[command(flatten, next_help_heading = "Authentication and audit")]
    pub auth: AuthFlags,
    #[command(flatten, next_help_heading = "Logging and traces")]
    pub logging: LoggingFlags,
    #[command(flatten, next_help_heading = WITHOUT_EFFECT)]
    pub without_effect: FlagsWithoutEffect,
}

#[derive(Args)]
pub(super) struct MemberFlags {
    /// Name of this member, unique in the cluster
    #[arg(long, value_parser = values::member_name, default_value = "default")]
    pub name: String,
    /// Availability zone of this member
    #[arg(long, value_parser = placement::zone)]
    pub zone: Option<String>,
    /// data, witness, standby or read-replica; see docs/operate/zones.md
    #[arg(long, value_parser = placement::role, default_value = MemberRole::Data.name())]
    pub role: MemberRole,
    /// Data directory [default: <name>.holdfast]
    #[arg(long, value_name = "DIR", value_parser = path)]
    pub data_dir: Option<PathBuf>,
    /// Directory of the Raft log, best on its own disk [default: wal in the data dir]
    #[arg(long, value_name = "DIR", value_parser = path)]
    pub wal_dir: Option<PathBuf>,
}

#[derive(Args)]
pub(super) struct AddressFlags {
    /// URLs to serve clients on
    #[arg(long, value_name = "URL,...", value_parser = urls::listen(Callers::Clients))]
    #[arg(default_value = "http://localhost:2379")]
    pub listen_client_urls: List,
    /// URLs to serve other members on
    #[arg(long, value_name = "URL,...", value_parser = urls::listen(Callers::Peers), default_value = urls::LOCAL_PEER)]
    pub listen_peer_urls: List,
    /// More URLs to serve clients on, as in etcd's scripts that separate HTTP from gRPC
    #[arg(long, value_name = "URL,...", value_parser = urls::listen(Callers::Clients))]
    pub listen_client_http_urls: Option<List>,
    /// More URLs for /metrics and the probes
    #[arg(long, value_name = "URL,...", value_parser = urls::listen(Callers::Clients))]
    pub listen_metrics_urls: Option<List>,
    /// URLs at which clients reach this member [default: --listen-client-urls]
    #[arg(long, value_name = "URL,...", value_parser = urls::advertised(Callers::Clients))]
    pub advertise_client_urls: Option<List>,
    /// URLs at which other members reach this one [default: --listen-peer-urls]
    #[arg(long, value_name = "URL,...", value_parser = urls::advertised(Callers::Peers))]
    pub initial_advertise_peer_urls: Option<List>,
    /// Origins of other web pages that may use the API, like https://a.example; * is all [default: none]
    #[arg(long, value_name = "ORIGIN,...", value_parser = http_access::origins)]
    pub cors: Option<AllowList>,
    /// The only hosts that HTTP clients may name; * is all [default: browsers only the member's own, others all]
    #[arg(long, value_name = "HOST,...", value_parser = http_access::hosts)]
    pub host_whitelist: Option<AllowList>,
}

#[derive(Args)]
pub(super) struct ClusterFlags {
    /// Peer URLs of the members. An empty member joins their cluster, or waits for `holdfastctl init`
    #[arg(long, value_name = "URL,...", value_parser = urls::reachable_peers)]
    pub join: Option<List>,
    /// In place of --join: the first members. Ignored once the member has data [default: this member alone]
    #[arg(long, value_name = "NAME=URL,...")]
    pub initial_cluster: Option<String>,
    /// Name of the cluster, different for each cluster
    #[arg(long, value_name = "TOKEN", value_parser = initial_cluster::token)]
    #[arg(default_value = CompatMode::Holdfast.cluster_token())]
    pub initial_cluster_token: String,
    /// With --initial-cluster: create a cluster, or join one
    #[arg(long, value_name = "new|existing", value_parser = initial_cluster::state, default_value = "new")]
    pub initial_cluster_state: ClusterState,
    /// Create the cluster although the start warns of earlier data or missing members: the codes that it logs
    #[arg(long, value_name = "CODE")]
    pub confirm_new_cluster: Option<String>,
    /// Reject member changes that would lose the quorum; always on
    #[arg(long, default_value_t = true)]
    pub strict_reconfig_check: Switch,
    /// Maximum number of learners
    #[arg(long, value_name = "N", value_parser = number(0, 1000))]
    #[arg(default_value_t = Limits::default().learners_max as u64)]
    pub max_learners: u64,
    /// Promote learners automatically when they are in sync
    #[arg(long, default_value_t = false)]
    pub auto_promote_learners: Switch,
    /// Replace this member by a new one if its vote or log is lost and the others have a leader
    #[arg(long, default_value_t = true)]
    pub auto_rejoin: Switch,
    /// Without a quorum, go on as the only member, once; `holdfastctl recover` does more
    #[arg(long, default_value_t = false)]
    pub force_new_cluster: Switch,
    /// Time between the comparisons of all members' data that this member starts as leader; 0: never
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    #[arg(default_value = duration_text(ScrubLimits::default().interval))]
    pub scrub_interval: Duration,
    /// Zones for the leader, best first [default: any]
    #[arg(long, value_name = "ZONE,...", value_parser = values::list)]
    pub preferred_leader_zones: Option<List>,
    /// Time that a voter is down before a standby replaces it
    #[arg(long, value_name = "DURATION", value_parser = placement::standby_delay)]
    #[arg(default_value = duration_text(Placement::default().standby_delay))]
    pub standby_delay: Duration,
    /// Let `holdfastctl gameday` inject faults into this member
    #[arg(long, default_value_t = false)]
    pub allow_gameday: Switch,
}

#[derive(Args)]
pub(super) struct TimingFlags {
    /// Heartbeat interval of the leader: milliseconds, or a duration
    #[arg(long, value_name = "MS", value_parser = in_unit(Duration::from_millis(1), ELECTION_MS_MAX))]
    #[arg(default_value_t = Timing::default().heartbeat_ms)]
    pub heartbeat_interval: u64,
    /// Time without a leader before an election starts, up to 1.5 times that: milliseconds, or a duration
    #[arg(long, value_name = "MS", value_parser = in_unit(Duration::from_millis(1), ELECTION_MS_MAX))]
    #[arg(default_value_t = Timing::default().election_ms)]
    pub election_timeout: u64,
    /// Log entries between two checkpoints
    #[arg(long, value_name = "N", value_parser = number(1, u64::MAX))]
    #[arg(default_value_t = Timing::default().snapshot_entries)]
    pub snapshot_count: u64,
    /// Log entries kept before a checkpoint for slow members
    #[arg(long, value_name = "N", value_parser = number(1, u64::MAX))]
    #[arg(default_value_t = Timing::default().catch_up_entries)]
    pub snapshot_catchup_entries: u64,
}

#[derive(Args)]
pub(super) struct LimitFlags {
    /// Size at which growing writes are rejected
    #[arg(long, value_name = "SIZE", value_parser = bytes(0, i64::MAX as u64))]
    #[arg(default_value = size_text(CompatMode::Holdfast.quota_bytes()))]
    pub quota_backend_bytes: u64,
    /// Maximum size of the Raft log while a member is behind or under repair; otherwise an eighth of it, unless the
    /// archive is behind. At least 512MiB
    #[arg(long, value_name = "SIZE", value_parser = bytes(LogSizeLimits::LOWEST_BYTES_MAX, u64::MAX))]
    #[arg(default_value = size_text(LogSizeLimits::default().bytes_max))]
    pub max_raft_log_bytes: u64,
    /// Bytes a second at which the leader sends a snapshot, while the cluster can wait for it. At least 1MiB, or 0
    /// for no limit
    #[arg(long, value_name = "SIZE", value_parser = values::snapshot_rate)]
    #[arg(default_value_t = Timing::default().snapshot_bytes_per_s_max)]
    pub max_snapshot_rate: u64,
    /// Maximum size of a request
    #[arg(long, value_name = "SIZE", value_parser = bytes(1, REQUEST_BYTES_MAX))]
    #[arg(default_value = size_text(Limits::default().request_bytes_max as u64))]
    pub max_request_bytes: u64,
    /// Maximum number of operations in a transaction
    #[arg(long, value_name = "N", value_parser = number(1, 1_000_000))]
    #[arg(default_value_t = Limits::default().txn_ops_max as u64)]
    pub max_txn_ops: u64,
    /// Maximum number of keys in a deletion or a lease; a key counts once for each 128 bytes [default, or with 0:
    /// 131072 for each GiB of memory]
    #[arg(long, value_name = "N", value_parser = number(0, u64::MAX))]
    pub max_delete_keys: Option<u64>,
    /// Timeout of requests that set none
    #[arg(long, value_name = "DURATION", value_parser = positive_duration)]
    #[arg(default_value = duration_text(Duration::from_millis(Limits::default().request_deadline_ms)))]
    pub request_timeout: Duration,
    /// Maximum number of concurrent calls on a client's connection, and over JSON in total [default: unlimited]
    #[arg(long, value_name = "N", value_parser = number(1, u32::MAX.into()))]
    pub max_concurrent_streams: Option<u64>,
    /// Maximum number of client connections; above it the longest idle one is closed [default: what the limit of open
    /// files leaves, 50000 at most]
    #[arg(long, value_name = "N", value_parser = number(1, u32::MAX.into()))]
    pub max_client_connections: Option<u64>,
    /// Memory that this member divides between caches, requests and responses. At least 128MiB [default: the memory
    /// of the machine, or the limit of the cgroup]
    #[arg(long, value_name = "SIZE", value_parser = bytes(MEMORY_BYTES_MIN, isize::MAX as u64))]
    pub max_memory_bytes: Option<u64>,
    /// Idle time before a client is pinged, a second at least; 0 is never
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    #[arg(default_value = duration_text(Keepalive::default().interval.unwrap_or_default()))]
    pub grpc_keepalive_interval: Duration,
    /// Time to answer a ping before the connection is closed, a second at least
    #[arg(long, value_name = "DURATION", value_parser = duration)]
    #[arg(default_value = duration_text(Keepalive::default().timeout))]
    pub grpc_keepalive_timeout: Duration,
}

#[derive(Args)]
pub(super) struct HistoryFlags {
    /// Unit of --auto-compaction-retention
    #[arg(long, value_name = "periodic|revision", value_parser = values::compaction_mode, default_value = "periodic")]
    pub auto_compaction_mode: CompactionMode,
    /// History to keep: a duration (a bare number is hours) or a number of revisions; 0 keeps all [default: 1h with
    /// an archive, otherwise as much as fits]
    #[arg(long, value_name = "KEEP", value_parser = values::keep)]
    pub auto_compaction_retention: Option<Keep>,
    /// Interval of progress notifications for idle watchers that requested them, 100ms at least
    #[arg(long, value_name = "DURATION", value_parser = positive_duration, default_value = "10m")]
    pub watch_progress_notify_interval: Duration,
}

#[derive(Args)]
pub(super) struct ArchiveFlags {
    /// s3://, gs://, az:// or a shared directory; the same on all members [default: none]
    #[arg(long, value_name = "URL")]
    pub archive_url: Option<String>,
    /// Credentials and settings of stores, as NAME=value lines; after [URL] only for that one
    #[arg(long, value_name = "FILE")]
    pub archive_options_file: Option<PathBuf>,
    /// Encrypts the archive: master keys of 64 hex digits
    #[arg(long, value_name = "FILE")]
    pub archive_key_file: Option<PathBuf>,
    /// Encrypts it with a Kubernetes KMS v2 plugin's key
    #[arg(long, value_name = "FILE")]
    pub archive_kms_socket: Option<PathBuf>,
    /// Time between two copies of the whole state
    #[arg(long, value_name = "DURATION", value_parser = archive::period)]
    #[arg(default_value = duration_text(archive::defaults().base_interval))]
    pub archive_base_interval: Duration,
    /// Time in which every revision can be restored
    #[arg(long, value_name = "DURATION", value_parser = archive::period)]
    #[arg(default_value = duration_text(Retention::default().history))]
    pub archive_retention: Duration,
    /// Weeks whose first base is kept
    #[arg(long, value_name = "N", value_parser = number(0, 1200), default_value_t = Retention::default().weeks)]
    pub archive_keep_weekly: u64,
    /// Months whose first base is kept
    #[arg(long, value_name = "N", value_parser = number(0, 1200), default_value_t = Retention::default().months)]
    pub archive_keep_monthly: u64,
    /// Size up to which the Raft log waits for a store that is away
    #[arg(long, value_name = "SIZE", value_parser = bytes(1, u64::MAX))]
    #[arg(default_value = size_text(archive::defaults().log_bytes_max))]
    pub archive_max_log_bytes: u64,
    /// Directory for drills and other restores on a running member [default: scratch in the data dir]
    #[arg(long, value_name = "DIR")]
    pub archive_scratch_dir: Option<String>,
    /// Time between two restore drills: daily, weekly, 12h [default: none]
    #[arg(long, value_name = "DURATION", value_parser = archive::period)]
    pub drill_schedule: Option<Duration>,
}

#[derive(Args)]
pub(super) struct ClientTlsFlags {
    /// Server certificate for clients, with its chain, in PEM
    #[arg(long, value_name = "FILE", value_parser = path)]
    pub cert_file: Option<PathBuf>,
    /// Its private key
    #[arg(long, value_name = "FILE", value_parser = path)]
    pub key_file: Option<PathBuf>,
    /// Trusted authorities of client certificates, in PEM
    #[arg(long, value_name = "FILE", value_parser = path)]
    pub trusted_ca_file: Option<PathBuf>,
    /// Require client certificates, which name the user
    #[arg(long, default_value_t = false)]
    pub client_cert_auth: Switch,
    /// What names the user: the common name, or the URI
    #[arg(long, value_name = "cn|uri", value_parser = tls::user_name_field, default_value = "cn")]
    pub client_cert_user: UserNameField,
    /// Revoked client certificates, in PEM or DER
    #[arg(long, value_name = "FILE", value_parser = path)]
    pub client_crl_file: Option<PathBuf>,
    /// Accept only client certificates for these host names
    #[arg(long, value_name = "HOST,...", value_parser = values::list)]
    pub client_cert_allowed_hostname: Option<List>,
    /// Accept only client certificates with these URIs, or URI/*
    #[arg(long, value_name = "URI,...", value_parser = tls::uri_patterns)]
    pub client_cert_allowed_uri: Option<List>,
    /// Generate a certificate at each start; clients cannot verify it, for trials only
    #[arg(long, default_value_t = false)]
    pub auto_tls: Switch,
    /// Checked and reloaded, but not used
    #[arg(long, value_name = "FILE", value_parser = path)]
    pub client_cert_file: Option<PathBuf>,
    /// Its private key
    #[arg(long, value_name = "FILE", value_parser = path)]
    pub client_key_file: Option<PathBuf>,
}

#[derive(Args)]
pub(super) struct PeerTlsFlags {
    /// Certificate for other members, with its chain, in PEM
    #[arg(long, value_name = "FILE", value_parser = path)]
    pub peer_cert_file: Option<PathBuf>,
    /// Its private key
    #[arg(long, value_name = "FILE", value_parser = path)]
    pub peer_key_file: Option<PathBuf>,
    /// Trusted authorities of members' certificates [default: those of the machine, for outgoing connections]
    #[arg(long, value_name = "FILE", value_parser = path)]
    pub peer_trusted_ca_file: Option<PathBuf>,
    /// Require certificates from other members
    #[arg(long, default_value_t = false)]
    pub peer_client_cert_auth: Switch,
    /// Revoked certificates of members, in PEM or DER
    #[arg(long, value_name = "FILE", value_parser = path)]
    pub peer_crl_file: Option<PathBuf>,
    /// Accept only members' certificates with these common names
    #[arg(long, value_name = "NAME,...", value_parser = values::list)]
    pub peer_cert_allowed_cn: Option<List>,
    /// Accept only members' certificates for these host names
    #[arg(long, value_name = "HOST,...", value_parser = values::list)]
    pub peer_cert_allowed_hostname: Option<List>,
    /// Know members by these URIs, or URI/*, and not by their hosts
    #[arg(long, value_name = "URI,...", value_parser = tls::uri_patterns)]
    pub peer_cert_allowed_uri: Option<List>,
    /// Generate a certificate at each start, and verify none; for trials only
    #[arg(long, default_value_t = false)]
    pub peer_auto_tls: Switch,
    /// Certificate for connections to other members [default: --peer-cert-file]
    #[arg(long, value_name = "FILE", value_parser = path)]
    pub peer_client_cert_file: Option<PathBuf>,
    /// Its private key
    #[arg(long, value_name = "FILE", value_parser = path)]
    pub peer_client_key_file: Option<PathBuf>,
}

#[derive(Args)]
pub(super) struct TlsFlags {
    /// Minimum TLS version
    #[arg(long, value_name = "TLS1.2|TLS1.3", value_parser = tls::version, default_value = "TLS1.2")]
    pub tls_min_version: TlsVersion,
    /// Maximum TLS version
    #[arg(long, value_name = "TLS1.2|TLS1.3", value_parser = tls::version, default_value = "TLS1.3")]
    pub tls_max_version: TlsVersion,
    /// Cipher suites, by IANA's names [default: all safe ones]
    #[arg(long, value_name = "SUITE,...", value_parser = tls::known_suites)]
    pub cipher_suites: Option<List>,
    /// Years that certificates of --auto-tls are valid
    #[arg(long, value_name = "YEARS", value_parser = number(1, 100), default_value_t = 1)]
    pub self_signed_cert_validity: u64,
}

#[derive(Args)]
pub(super) struct AuthFlags {
    /// simple, or jwt,sign-method=..,pub-key=..,priv-key=..,ttl=..
    #[arg(long, value_name = "KIND", value_parser = auth::tokens, default_value = "simple")]
    pub auth_token: TokenSettings,
    /// Time after its last use when a simple token expires: seconds, or a duration
    #[arg(long, value_name = "SECONDS", value_parser = in_unit(Duration::from_secs(1), 31_536_000))]
    #[arg(default_value_t = TokenSettings::SIMPLE_TTL.as_secs())]
    pub auth_token_ttl: u64,
    /// Cost of password hashing; each step doubles it
    #[arg(long, value_name = "COST", value_parser = number(4, 31))]
    #[arg(default_value_t = u64::from(AuthSettings::default().hash_cost))]
    pub bcrypt_cost: u64,
    /// Log of administrative actions and denied requests: a file, or stderr [default: none]
    #[arg(long, value_name = "FILE")]
    pub audit_log_path: Option<String>,
    /// Size at which the audit log is renamed to FILE.1
    #[arg(long, value_name = "SIZE", value_parser = bytes(64 * 1024, i64::MAX as u64))]
    #[arg(default_value = size_text(AuditRetention::default().bytes_max))]
    pub audit_log_max_bytes: u64,
    /// Renamed audit logs that are kept
    #[arg(long, value_name = "N", value_parser = number(1, 1000))]
    #[arg(default_value_t = AuditRetention::default().files_max)]
    pub audit_log_max_files: u64,
    /// Age at which a renamed audit log is deleted; 0 is never
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "0")]
    pub audit_log_max_age: Duration,
}

#[derive(Args)]
pub(super) struct LoggingFlags {
    /// error, warn, info, debug, trace, or levels of modules, like info,holdfast_node::raft=debug
    #[arg(long, value_name = "LEVEL,...", value_parser = logging::log_filter, default_value = "info")]
    pub log_level: String,
    /// json (with etcd's keys) or console
    #[arg(long, value_name = "json|console", value_parser = logging::log_format, default_value = "json")]
    pub log_format: LogFormat,
    /// stderr, stdout, or files with a path
    #[arg(long, value_name = "OUTPUT,...", value_parser = logging::log_outputs, default_value = "stderr")]
    pub log_outputs: LogOutputs,
    /// OpenTelemetry collector, like http://localhost:4317 [default: OTEL_EXPORTER_OTLP_ENDPOINT]
    #[arg(long, value_name = "URL", value_parser = logging::traces_endpoint)]
    pub traces_endpoint: Option<String>,
    /// Sampled requests among those that have no trace context of their client
    #[arg(long, value_name = "N", value_parser = number(0, 1_000_000), default_value_t = 0)]
    pub traces_per_million: u64,
}

#[derive(Args)]
pub(super) struct FlagsWithoutEffect {
    /// There is one logger
    #[arg(long, value_name = "zap")]
    logger: Option<String>,
    /// Clients may ping at any rate
    #[arg(long, value_name = "DURATION")]
    grpc_keepalive_min_time: Option<String>,
    /// Pre-vote is always on
    #[arg(long)]
    pub pre_vote: Option<Switch>,
    /// There is no v2 API
    #[arg(long)]
    enable_v2: Option<Switch>,
    /// A starting member always waits one election timeout
    #[arg(long)]
    initial_election_tick_advance: Option<Switch>,
}

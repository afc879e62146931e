//! Checks the settings against each other, and builds the configuration of the member.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::time::Duration;

use holdfast_base::memory::{MemoryBudget, Share};
use holdfast_base::metrics::memory_limit_bytes;
use holdfast_base::types::{ByteSize, DELETED_KEY_MEMORY_BYTES, FeatureLevel, Limits, MemberRole, ScrubLimits};
use holdfast_store::wal::WalOptions;

use super::flags::{Flags, LimitFlags};
use super::initial_cluster::InitialFlags;
use super::urls::{self, Callers};
use super::values::{self, CompactionMode, Keep};
use super::{CompatMode, Config, ConfigError, Sources, archive, auth, initial_cluster, logging, table, tls};
use crate::gateway::HttpAccess;
use crate::member::{AutoCompaction, LearnerPromotion, Placement};
use crate::node::settings::{Keepalive, Settings};
use crate::raft::{LogSizeLimits, PEER_MESSAGE_BYTES_MAX, Timing};

/// Minimum number of heartbeats per election timeout: one may be lost, and one late.
const HEARTBEATS_PER_ELECTION: u64 = 3;
/// As in etcd. A network that needs more has another problem.
pub(super) const ELECTION_MS_MAX: u64 = 50_000;
/// Larger requests would starve others. A request must also fit into a message between members, with its envelope.
pub(super) const REQUEST_BYTES_MAX: u64 = PEER_MESSAGE_BYTES_MAX as u64 * 3 / 4;
/// A deletion may take a quarter of the memory, which fits into the reserve.
const MEMORY_BYTES_PER_DELETED_KEY: u64 = 4 * DELETED_KEY_MEMORY_BYTES;
/// Half of it is the program itself.
pub(super) const MEMORY_BYTES_MIN: u64 = 128 * 1024 * 1024;
/// Shorter times are raised to these, as by etcd and its gRPC library. They would keep a connection from its work.
const WATCH_PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);
const KEEPALIVE_MIN: Duration = Duration::from_secs(1);
const HOUR_MS: u64 = 3_600_000;

/// Checks all settings. Returns the first error. `has_data` returns whether a data directory belongs to a member.
pub fn resolve(sources: &Sources, has_data: impl Fn(&Path) -> bool) -> Result<Config, ConfigError> {
    let flags = &table::parse(sources)?;
    let mut warnings = collect_warnings(sources);
    let settings = settings(flags, sources, has_data, &mut warnings)?;
    warnings.extend(url_warnings(&settings).chain(memory_warning(&settings.limits)));
    warnings.extend(check_always_on(flags, sources)?);
    Ok(Config { settings, log: logging::log(&flags.logging), traces: logging::traces(&flags.logging), warnings })
}

fn settings(
    flags: &Flags,
    sources: &Sources,
    has_data: impl Fn(&Path) -> bool,
    warnings: &mut Vec<String>,
) -> Result<Settings, ConfigError> {
    let Flags { member, cluster, .. } = flags;
    let default_dir = || values::path(&sources.compat_mode().data_dir(&member.name));
    let no_dir = |_| ConfigError::Conflict("working directory not found; set --data-dir".to_owned());
    let data_dir = member.data_dir.clone().map_or_else(default_dir, Ok).map_err(no_dir)?;
    // With --join, a member that has data may have to join again.
    let initial_flags =
        if has_data(&data_dir) && cluster.join.is_none() { InitialFlags::Ignored } else { InitialFlags::Required };
    let addresses = addresses(flags, sources, initial_flags)?;
    let join_urls = initial_cluster::join_urls(cluster, sources)?;
    let (initial_cluster, initial_cluster_state) =
        initial_cluster::members(flags, sources, &addresses.advertise_peer, initial_flags)?;
    let tls = tls::tls(flags, &addresses, initial_cluster.values().flatten().chain(&join_urls), warnings)?;
    let store_access = archive::access(&flags.archive, sources, &data_dir)?;
    let archive = archive::settings(&flags.archive, sources, &store_access)?;
    Ok(Settings {
        name: member.name.clone(),
        zone: member.zone.clone().unwrap_or_default(),
        store_access,
        // All members may share one file.
        archive: archive.filter(|_| member.role != MemberRole::Witness),
        role: member.role,
        placement: Placement {
            leader_zones: cluster.preferred_leader_zones.clone().unwrap_or_default(),
            standby_delay: cluster.standby_delay,
        },
        allows_gameday: cluster.allow_gameday,
        given: given_settings(sources),
        sources: Some(sources.clone()),
        wal_dir: member.wal_dir.clone().unwrap_or_else(|| data_dir.join("wal")),
        data_dir,
        listen_client_urls: addresses.listen_client,
        listen_peer_urls: addresses.listen_peer,
        listen_metrics_urls: addresses.listen_metrics,
        advertise_client_urls: addresses.advertise_client,
        advertise_peer_urls: addresses.advertise_peer,
        join_urls,
        initial_cluster,
        initial_cluster_token: cluster.initial_cluster_token.clone(),
        cluster_name: cluster.initial_cluster_token.clone(),
        initial_cluster_state,
        confirmed_new_cluster: cluster.confirm_new_cluster.clone().unwrap_or_default(),
        known_peer_urls: BTreeSet::new(),
        rejoins: cluster.auto_rejoin,
        forces_new_cluster: cluster.force_new_cluster,
        timing: timing(flags, sources)?,
        limits: limits(flags, sources.compat_mode()),
        log: WalOptions::default(),
        auto_compaction: auto_compaction(flags, sources)?,
        auth: auth::settings(&flags.auth),
        audit: auth::audit_settings(&flags.auth).map_err(|expected| sources.invalid("audit-log-path", expected))?,
        access: HttpAccess {
            origins: flags.addresses.cors.clone().unwrap_or_default(),
            hosts: flags.addresses.host_whitelist.clone().unwrap_or_default(),
        },
        keepalive: keepalive(&flags.limits),
        learners: if cluster.auto_promote_learners { LearnerPromotion::BecomeVoters } else { LearnerPromotion::Stay },
        watch_progress_interval: flags.history.watch_progress_notify_interval.max(WATCH_PROGRESS_INTERVAL_MIN),
        tls,
        feature_level: FeatureLevel::SUPPORTED,
    })
}

fn url_warnings(settings: &Settings) -> impl Iterator<Item = String> {
    let advertised = [
        ("advertise-client-urls", &settings.advertise_client_urls),
        ("initial-advertise-peer-urls", &settings.advertise_peer_urls),
    ];
    advertised.into_iter().filter_map(|(name, urls)| {
        let url = urls::unreachable(urls)?;
        Some(format!("unreachable URL in --{name}: {url}; use a host and port that others can reach"))
    })
}

/// Without those that have no effect after the first start, which are often removed then.
fn given_settings(sources: &Sources) -> BTreeMap<String, String> {
    let lasting = sources.given().filter(|(setting, _)| !setting.name.starts_with("initial-"));
    lasting.map(|(setting, given)| (setting.name.to_owned(), given.text.clone())).collect()
}

#[derive(Default)]
pub(super) struct Addresses {
    pub(super) listen_client: Vec<String>,
    pub(super) listen_peer: Vec<String>,
    pub(super) listen_metrics: Vec<String>,
    pub(super) advertise_client: Vec<String>,
    pub(super) advertise_peer: Vec<String>,
}

fn addresses(flags: &Flags, sources: &Sources, initial_flags: InitialFlags) -> Result<Addresses, ConfigError> {
    let given = &flags.addresses;
    let advertise_client = advertised(flags, sources, Callers::Clients)?;
    // In etcd these ports serve only HTTP; here every client port serves HTTP and gRPC.
    let listen_http = given.listen_client_http_urls.as_deref().unwrap_or_default();
    let listen_client = [given.listen_client_urls.as_slice(), listen_http].concat();
    let listen_peer = given.listen_peer_urls.clone();
    let listen_metrics = given.listen_metrics_urls.clone().unwrap_or_default();
    let all: Vec<&String> = listen_client.iter().chain(&listen_peer).chain(&listen_metrics).collect();
    if let Some((_, twice)) = all.iter().enumerate().find(|(i, url)| all[..*i].contains(url)) {
        return Err(ConfigError::Conflict(format!(
            "URL used twice: {twice}; give clients, peers and metrics their own ports"
        )));
    }
    let advertise_peer = match given.initial_advertise_peer_urls {
        None if initial_flags == InitialFlags::Ignored => listen_peer.clone(),
        _ => advertised(flags, sources, Callers::Peers)?,
    };
    Ok(Addresses { listen_client, listen_peer, listen_metrics, advertise_client, advertise_peer })
}

/// The given URLs, else the listen URLs if others can use them.
fn advertised(flags: &Flags, sources: &Sources, callers: Callers) -> Result<Vec<String>, ConfigError> {
    let addresses = &flags.addresses;
    let (name, given) = match callers {
        Callers::Clients => ("advertise-client-urls", &addresses.advertise_client_urls),
        Callers::Peers => ("initial-advertise-peer-urls", &addresses.initial_advertise_peer_urls),
    };
    let (listen_name, listen) = match callers {
        Callers::Clients => ("listen-client-urls", &addresses.listen_client_urls),
        Callers::Peers => ("listen-peer-urls", &addresses.listen_peer_urls),
    };
    let is_etcd = sources.compat_mode() == CompatMode::Etcd;
    match (given.clone(), urls::default_advertised(listen)) {
        (Some(given), _) if is_etcd => Ok(given),
        (Some(given), _) => urls::reachable(given).map_err(|expected| sources.invalid(name, expected)),
        (None, Some(urls)) => Ok(urls),
        // etcd then advertises its default, which is enough for a cluster of one member.
        (None, None) if is_etcd && callers == Callers::Peers && flags.cluster.initial_cluster.is_none() => {
            Ok(vec![urls::LOCAL_PEER.to_owned()])
        }
        (None, None) => Err(ConfigError::Conflict(format!(
            "--{name} missing: --{listen_name} is {}, which others cannot reach",
            listen.join(",")
        ))),
    }
}

fn timing(flags: &Flags, sources: &Sources) -> Result<Timing, ConfigError> {
    let heartbeat_ms = flags.timing.heartbeat_interval;
    let election_ms = match sources.get("election-timeout") {
        Some(_) => flags.timing.election_timeout,
        None => sources.compat_mode().election_ms(flags.timing.election_timeout, heartbeat_ms).min(ELECTION_MS_MAX),
    };
    if election_ms < heartbeat_ms * HEARTBEATS_PER_ELECTION {
        return Err(ConfigError::Conflict(format!(
            "--election-timeout too short: {election_ms} ms with --heartbeat-interval {heartbeat_ms} ms; use at \
             least {HEARTBEATS_PER_ELECTION} heartbeats"
        )));
    }
    Ok(Timing {
        heartbeat_ms,
        election_ms,
        snapshot_entries: flags.timing.snapshot_count,
        catch_up_entries: flags.timing.snapshot_catchup_entries,
        log_size: LogSizeLimits::with_max(flags.limits.max_raft_log_bytes),
        snapshot_bytes_per_s_max: flags.limits.max_snapshot_rate,
    })
}

/// The ranges in the table keep the casts exact.
pub(super) fn limits(flags: &Flags, compat_mode: CompatMode) -> Limits {
    let Flags { limits, cluster, .. } = flags;
    let memory_bytes =
        limits.max_memory_bytes.or_else(memory_limit_bytes).unwrap_or(MemoryBudget::DEFAULT_LIMIT_BYTES as u64);
    let memory = MemoryBudget::new(memory_bytes as usize, limits.max_request_bytes as usize);
    let default = Limits::default();
    let first_delay = default.scrub.first_delay.min(cluster.scrub_interval);
    Limits {
        request_bytes_max: limits.max_request_bytes as usize,
        txn_ops_max: limits.max_txn_ops as usize,
        delete_keys_max: match limits.max_delete_keys {
            None | Some(0) => memory_bytes / MEMORY_BYTES_PER_DELETED_KEY,
            Some(keys) => keys,
        },
        // As in etcd, 0 means the default.
        quota_bytes_max: match limits.quota_backend_bytes {
            0 => compat_mode.quota_bytes(),
            quota => quota,
        },
        learners_max: cluster.max_learners as usize,
        request_deadline_ms: (limits.request_timeout.as_millis() as u64).max(1),
        streams_max: limits.max_concurrent_streams.map(|streams| streams as u32),
        client_connections_max: limits.max_client_connections.map(|connections| connections as usize),
        proposals_waiting_bytes_max: memory.share(Share::WaitingWrites).bytes_max() / 2,
        memory,
        scrub: ScrubLimits { interval: cluster.scrub_interval, first_delay, ..ScrubLimits::default() },
        ..default
    }
}

pub(super) fn memory_warning(limits: &Limits) -> Option<String> {
    let (memory, request) = (ByteSize(limits.memory.limit_bytes() as u64), ByteSize(limits.request_bytes_max as u64));
    if let Some(available) = memory_limit_bytes().map(ByteSize).filter(|available| available.0 < memory.0) {
        return Some(format!("--max-memory-bytes too high: the machine or cgroup has {available}; lower or remove it"));
    }
    // Shares grow into the reserve if they could not hold the largest request otherwise.
    let text =
        format!("memory too small: {memory} for requests of {request}; add memory, or lower --max-request-bytes");
    (limits.memory.reserve_bytes() < limits.memory.limit_bytes() / 4).then_some(text)
}

/// As in etcd, 0 for either disables pings to clients.
pub(super) fn keepalive(flags: &LimitFlags) -> Keepalive {
    let pings = !flags.grpc_keepalive_interval.is_zero() && !flags.grpc_keepalive_timeout.is_zero();
    Keepalive {
        interval: pings.then_some(flags.grpc_keepalive_interval.max(KEEPALIVE_MIN)),
        timeout: flags.grpc_keepalive_timeout.max(KEEPALIVE_MIN),
    }
}

fn auto_compaction(flags: &Flags, sources: &Sources) -> Result<AutoCompaction, ConfigError> {
    let has_archive = flags.archive.archive_url.as_ref().is_some_and(|url| !url.is_empty());
    let invalid = |expected| sources.invalid("auto-compaction-retention", expected);
    match (flags.history.auto_compaction_mode, flags.history.auto_compaction_retention) {
        (CompactionMode::Periodic, None) => Ok(match sources.compat_mode() {
            // As etcd.
            CompatMode::Etcd => AutoCompaction::Off,
            CompatMode::Holdfast if has_archive => AutoCompaction::BesideArchive,
            CompatMode::Holdfast => AutoCompaction::WhileItFits,
        }),
        (CompactionMode::Revision, None) => Err(ConfigError::Conflict(
            "--auto-compaction-retention missing: --auto-compaction-mode=revision needs the number of revisions to keep"
                .to_owned(),
        )),
        (_, Some(Keep::Count(0))) => Ok(AutoCompaction::Off),
        // A bare number means hours, as in etcd.
        (CompactionMode::Periodic, Some(Keep::Count(hours))) => match u32::try_from(hours) {
            Ok(hours) => Ok(AutoCompaction::Periodic { keep_ms: u64::from(hours) * HOUR_MS }),
            Err(_) => Err(invalid("fewer hours")),
        },
        (CompactionMode::Periodic, Some(Keep::Time(keep))) => Ok(match keep.as_millis() as u64 {
            0 => AutoCompaction::Off,
            keep_ms => AutoCompaction::Periodic { keep_ms },
        }),
        (CompactionMode::Revision, Some(Keep::Count(keep))) => Ok(AutoCompaction::Revisions { keep }),
        (CompactionMode::Revision, Some(Keep::Time(_))) => Err(invalid("a whole number of revisions")),
    }
}

fn collect_warnings(sources: &Sources) -> Vec<String> {
    let ignored = sources.given().filter(|(setting, _)| setting.has_no_effect());
    let warnings =
        ignored.map(|(setting, given)| format!("{} has no effect: {}", given.describe(setting.name), setting.help()));
    sources.warnings().iter().cloned().chain(warnings).collect()
}

/// For features that cannot be turned off: `false` is rejected rather than ignored. In etcd's compatibility mode it is
/// accepted with a warning, which `--pre-vote` has with any value.
fn check_always_on(flags: &Flags, sources: &Sources) -> Result<Option<String>, ConfigError> {
    let is_strict = flags.cluster.strict_reconfig_check;
    let rejected = |name| Err(sources.invalid(name, "true: always on"));
    match sources.compat_mode() {
        CompatMode::Etcd => Ok((!is_strict).then(|| "--strict-reconfig-check has no effect: always on".to_owned())),
        CompatMode::Holdfast if !is_strict => rejected("strict-reconfig-check"),
        CompatMode::Holdfast if flags.without_effect.pre_vote == Some(false) => rejected("pre-vote"),
        CompatMode::Holdfast => Ok(None),
    }
}

//! Parses and checks the values of all settings, also against each other.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use holdfast_base::memory::{MemoryBudget, Share};
use holdfast_base::metrics::memory_limit_bytes;
use holdfast_base::types::{ByteSize, DELETED_KEY_MEMORY_BYTES, FeatureLevel, Limits, MemberRole, ScrubLimits};
use holdfast_store::auth::{AuthSettings, TokenSettings};
use holdfast_store::wal::WalOptions;

use super::flags::{SETTINGS, has_no_effect, setting};
use super::initial_cluster::InitialFlags;
use super::sources::{RawValue, Sources};
use super::urls::{self, Callers};
use super::values::{self, InvalidValue, Switch};
use super::{CompatMode, Config, ConfigError, archive, auth, http_access, initial_cluster, logging, placement, tls};
use crate::api::{AuditRetention, AuditSettings};
use crate::gateway::HttpAccess;
use crate::member::{AutoCompaction, LearnerPromotion};
use crate::node::settings::{Keepalive, Settings};
use crate::raft::{LogSizeLimits, PEER_MESSAGE_BYTES_MAX, Timing};

/// Minimum number of heartbeats per election timeout: one may be lost, and one late.
const HEARTBEATS_PER_ELECTION: u64 = 3;
/// As in etcd. A network that needs more has another problem.
const ELECTION_MS_MAX: u64 = 50_000;
/// Larger requests would starve others. A request must also fit into a message between members, with its envelope.
const REQUEST_BYTES_MAX: u64 = PEER_MESSAGE_BYTES_MAX as u64 * 3 / 4;
/// A deletion may take a quarter of the memory, which fits into the reserve.
const MEMORY_BYTES_PER_DELETED_KEY: u64 = 4 * DELETED_KEY_MEMORY_BYTES;
/// Half of it is the program itself.
const MEMORY_BYTES_MIN: u64 = 128 * 1024 * 1024;
const WATCH_PROGRESS_INTERVAL: Duration = Duration::from_secs(600);
/// etcd's default.
const ETCD_QUOTA_BYTES: u64 = 2 * 1024 * 1024 * 1024;

/// Checks all settings. Returns the first error. `has_data` returns whether a data directory belongs to a member.
pub fn resolve(sources: &Sources, has_data: impl Fn(&Path) -> bool) -> Result<Config, ConfigError> {
    let reader = FlagReader { sources };
    let name = reader.read("name", "default", member_name)?;
    let data_dir = reader.read("data-dir", &sources.compat_mode().data_dir(&name), path)?;
    // With --join, a member that has data may have to join again.
    let initial_flags = if has_data(&data_dir) && sources.get("join").is_none() {
        InitialFlags::Ignored
    } else {
        InitialFlags::Required
    };
    let addresses = addresses(&reader, initial_flags)?;
    let join_urls = initial_cluster::join_urls(&reader)?;
    let (initial_cluster, initial_cluster_state) =
        initial_cluster::members(&reader, &name, &addresses.advertise_peer, initial_flags)?;
    let peer_urls = initial_cluster.values().flatten().chain(&join_urls);
    let mut warnings = collect_warnings(sources);
    let tls = tls::tls(&reader, &addresses, peer_urls, &mut warnings)?;
    let wal_dir = sources.get("wal-dir").map_or(Ok(data_dir.join("wal")), |dir| reader.parse("wal-dir", dir, path))?;
    let cluster_name = reader.read("initial-cluster-token", sources.compat_mode().cluster_token(), token)?;
    let role = placement::role(&reader)?;
    let settings = Settings {
        zone: reader.read("zone", "", zone)?,
        // All members may share one file.
        store_access: archive::access(&reader, &data_dir)?,
        archive: archive::settings(&reader, &data_dir)?.filter(|_| role != MemberRole::Witness),
        role,
        placement: placement::placement(&reader)?,
        allows_gameday: reader.read("allow-gameday", "false", values::switch)? == Switch::On,
        given: given_settings(sources),
        data_dir,
        wal_dir,
        listen_client_urls: addresses.listen_client,
        listen_peer_urls: addresses.listen_peer,
        listen_metrics_urls: addresses.listen_metrics,
        advertise_client_urls: addresses.advertise_client,
        advertise_peer_urls: addresses.advertise_peer,
        join_urls,
        initial_cluster,
        initial_cluster_token: cluster_name.clone(),
        cluster_name,
        initial_cluster_state,
        confirmed_new_cluster: reader.read("confirm-new-cluster", "", |text| Ok(text.to_owned()))?,
        known_peer_urls: std::collections::BTreeSet::new(),
        rejoins: reader.read("auto-rejoin", "true", values::switch)? == Switch::On,
        timing: timing(&reader)?,
        limits: limits(&reader)?,
        log: WalOptions::default(),
        auto_compaction: auto_compaction(&reader)?,
        auth: auth_settings(&reader)?,
        audit: audit_settings(&reader)?,
        access: HttpAccess {
            origins: reader.read("cors", "", http_access::origins)?,
            hosts: reader.read("host-whitelist", "", http_access::hosts)?,
        },
        keepalive: keepalive(&reader)?,
        learners: reader.read("auto-promote-learners", "false", learners)?,
        watch_progress_interval: reader.duration("watch-progress-notify-interval", WATCH_PROGRESS_INTERVAL)?,
        tls,
        feature_level: FeatureLevel::SUPPORTED,
        name,
    };
    warnings.extend(url_warnings(&settings).chain(memory_warning(&settings.limits)));
    for name in ["strict-reconfig-check", "pre-vote"] {
        warnings.extend(always_on(&reader, name)?);
    }
    Ok(Config { settings, log: logging::log(&reader)?, traces: logging::traces(&reader)?, warnings })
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
    let names = SETTINGS.iter().map(|setting| setting.name).filter(|name| !name.starts_with("initial-"));
    names.filter_map(|name| Some((name.to_owned(), sources.get(name)?.text.clone()))).collect()
}

/// Parses settings and adds their names to errors.
pub(super) struct FlagReader<'s> {
    pub(super) sources: &'s Sources,
}

impl FlagReader<'_> {
    pub(super) fn read<T>(
        &self,
        name: &str,
        default: &str,
        parse: impl Fn(&str) -> Result<T, InvalidValue>,
    ) -> Result<T, ConfigError> {
        match self.sources.get(name) {
            Some(given) => self.parse(name, given, parse),
            None => parse(default).map_err(|expected| ConfigError::Invalid {
                setting: format!("--{name} (by default)"),
                from: None,
                given: default.to_owned(),
                expected: expected.0,
            }),
        }
    }

    pub(super) fn parse<T>(
        &self,
        name: &str,
        given: &RawValue,
        parse: impl Fn(&str) -> Result<T, InvalidValue>,
    ) -> Result<T, ConfigError> {
        parse(&given.text).map_err(|expected| ConfigError::Invalid {
            setting: given.describe(name),
            from: Some(given.source.clone()),
            given: given.text.clone(),
            expected: expected.0,
        })
    }

    pub(super) fn number(&self, name: &str, default: u64, least: u64, most: u64) -> Result<u64, ConfigError> {
        self.read(name, &default.to_string(), |text| values::number(text, least, most))
    }

    pub(super) fn bytes(&self, name: &str, default: u64, least: u64, most: u64) -> Result<u64, ConfigError> {
        self.read(name, &default.to_string(), |text| values::bytes(text, least, most))
    }

    fn size(&self, name: &str, default: usize, least: u64, most: u64) -> Result<usize, ConfigError> {
        let number = self.number(name, default as u64, least, most)?;
        Ok(usize::try_from(number).expect("bounded far below the machine's word"))
    }

    /// Never zero, because every operation needs a time limit.
    fn duration(&self, name: &str, default: Duration) -> Result<Duration, ConfigError> {
        match self.sources.get(name) {
            None => Ok(default),
            Some(given) => self.parse(name, given, |text| match values::duration(text)? {
                Duration::ZERO => values::expected("a length of time above 0, like 10s"),
                duration => Ok(duration),
            }),
        }
    }
}

pub(super) struct Addresses {
    pub(super) listen_client: Vec<String>,
    pub(super) listen_peer: Vec<String>,
    pub(super) listen_metrics: Vec<String>,
    advertise_client: Vec<String>,
    advertise_peer: Vec<String>,
}

fn addresses(reader: &FlagReader<'_>, initial_flags: InitialFlags) -> Result<Addresses, ConfigError> {
    let for_clients = |text: &str| urls::listen(text, Callers::Clients);
    let mut listen_client = reader.read("listen-client-urls", "http://localhost:2379", for_clients)?;
    let advertise_client = advertised(reader, Callers::Clients, &listen_client)?;
    // In etcd these ports serve only HTTP; here every client port serves HTTP and gRPC.
    if let Some(given) = reader.sources.get("listen-client-http-urls") {
        listen_client.extend(reader.parse("listen-client-http-urls", given, for_clients)?);
    }
    let listen_peer =
        reader.read("listen-peer-urls", "http://localhost:2380", |text| urls::listen(text, Callers::Peers))?;
    let listen_metrics = match reader.sources.get("listen-metrics-urls") {
        Some(given) => reader.parse("listen-metrics-urls", given, for_clients)?,
        None => Vec::new(),
    };
    let all: Vec<&String> = listen_client.iter().chain(&listen_peer).chain(&listen_metrics).collect();
    if let Some((_, twice)) = all.iter().enumerate().find(|(i, url)| all[..*i].contains(url)) {
        return Err(ConfigError::Conflict(format!(
            "URL used twice: {twice}; give clients, peers and metrics their own ports"
        )));
    }
    let advertise_peer = match reader.sources.get("initial-advertise-peer-urls") {
        None if initial_flags == InitialFlags::Ignored => listen_peer.clone(),
        _ => advertised(reader, Callers::Peers, &listen_peer)?,
    };
    Ok(Addresses { listen_client, listen_peer, listen_metrics, advertise_client, advertise_peer })
}

/// The given URLs, else the listen URLs if others can use them.
fn advertised(reader: &FlagReader<'_>, callers: Callers, listen: &[String]) -> Result<Vec<String>, ConfigError> {
    let (name, listen_name) = match callers {
        Callers::Clients => ("advertise-client-urls", "listen-client-urls"),
        Callers::Peers => ("initial-advertise-peer-urls", "listen-peer-urls"),
    };
    let is_etcd = reader.sources.compat_mode() == CompatMode::Etcd;
    match (reader.sources.get(name), urls::default_advertised(listen)) {
        (Some(given), _) if is_etcd => reader.parse(name, given, |text| urls::advertise_any(text, callers)),
        (Some(given), _) => reader.parse(name, given, |text| urls::advertise(text, callers)),
        (None, Some(urls)) => Ok(urls),
        // etcd then advertises its default, which is enough for a cluster of one member.
        (None, None) if is_etcd && callers == Callers::Peers && reader.sources.get("initial-cluster").is_none() => {
            Ok(vec!["http://localhost:2380".to_owned()])
        }
        (None, None) => Err(ConfigError::Conflict(format!(
            "--{name} missing: --{listen_name} is {}, which others cannot reach",
            listen.join(",")
        ))),
    }
}

fn timing(reader: &FlagReader<'_>) -> Result<Timing, ConfigError> {
    let default = Timing::default();
    let heartbeat_ms = reader.number("heartbeat-interval", default.heartbeat_ms, 1, ELECTION_MS_MAX)?;
    let election_ms = reader.sources.compat_mode().election_ms(default.election_ms, heartbeat_ms);
    let election_ms = reader.number("election-timeout", election_ms, 1, ELECTION_MS_MAX)?;
    if election_ms < heartbeat_ms * HEARTBEATS_PER_ELECTION {
        return Err(ConfigError::Conflict(format!(
            "--election-timeout too short: {election_ms} ms with --heartbeat-interval {heartbeat_ms} ms; use at \
             least {HEARTBEATS_PER_ELECTION} heartbeats"
        )));
    }
    let log_bytes_max =
        reader.bytes("max-raft-log-bytes", default.log_size.bytes_max, LogSizeLimits::LOWEST_BYTES_MAX, u64::MAX)?;
    Ok(Timing {
        heartbeat_ms,
        election_ms,
        snapshot_entries: reader.number("snapshot-count", default.snapshot_entries, 1, u64::MAX)?,
        catch_up_entries: reader.number("snapshot-catchup-entries", default.catch_up_entries, 1, u64::MAX)?,
        log_size: LogSizeLimits::with_max(log_bytes_max),
        snapshot_bytes_per_s_max: reader.read("max-snapshot-rate", "0", snapshot_rate)?,
    })
}

/// With less than a MiB a second, a transfer could be taken for stalled.
fn snapshot_rate(text: &str) -> Result<u64, values::InvalidValue> {
    match values::bytes(text, 0, u64::MAX)? {
        rate if rate > 0 && rate < 1024 * 1024 => values::expected("at least 1MiB, or 0 for no limit"),
        rate => Ok(rate),
    }
}

fn limits(reader: &FlagReader<'_>) -> Result<Limits, ConfigError> {
    let default = Limits::default();
    let request_bytes_max =
        reader.bytes("max-request-bytes", default.request_bytes_max as u64, 1, REQUEST_BYTES_MAX)?;
    let memory_bytes = match reader.sources.get("max-memory-bytes") {
        Some(_) => reader.bytes("max-memory-bytes", 0, MEMORY_BYTES_MIN, isize::MAX as u64)?,
        None => memory_limit_bytes().unwrap_or(MemoryBudget::DEFAULT_LIMIT_BYTES as u64),
    };
    let memory = MemoryBudget::new(memory_bytes as usize, request_bytes_max as usize);
    let quota = reader.bytes("quota-backend-bytes", 0, 0, i64::MAX as u64)?;
    let streams_max = match reader.sources.get("max-concurrent-streams") {
        Some(given) => Some(reader.parse("max-concurrent-streams", given, streams)?),
        None => default.streams_max,
    };
    let client_connections_max = match reader.sources.get("max-client-connections") {
        Some(_) => Some(reader.size("max-client-connections", 0, 1, u64::from(u32::MAX))?),
        None => default.client_connections_max,
    };
    let deadline = reader.duration("request-timeout", Duration::from_millis(default.request_deadline_ms))?;
    Ok(Limits {
        request_bytes_max: request_bytes_max as usize,
        txn_ops_max: reader.size("max-txn-ops", default.txn_ops_max, 1, 1_000_000)?,
        delete_keys_max: match reader.number("max-delete-keys", 0, 0, u64::MAX)? {
            0 => memory_bytes / MEMORY_BYTES_PER_DELETED_KEY,
            keys => keys,
        },
        // As in etcd, 0 means the default.
        quota_bytes_max: match (quota, reader.sources.compat_mode()) {
            (0, CompatMode::Etcd) => ETCD_QUOTA_BYTES,
            (0, _) => default.quota_bytes_max,
            (quota, _) => quota,
        },
        learners_max: reader.size("max-learners", default.learners_max, 0, 1000)?,
        request_deadline_ms: u64::try_from(deadline.as_millis()).unwrap_or(u64::MAX).max(1),
        streams_max,
        client_connections_max,
        proposals_waiting_bytes_max: memory.share(Share::WaitingWrites).bytes_max() / 2,
        memory,
        scrub: scrub_limits(reader)?,
        ..default
    })
}

fn memory_warning(limits: &Limits) -> Option<String> {
    let (memory, request) = (ByteSize(limits.memory.limit_bytes() as u64), ByteSize(limits.request_bytes_max as u64));
    if let Some(available) = memory_limit_bytes().map(ByteSize).filter(|available| available.0 < memory.0) {
        return Some(format!("--max-memory-bytes too high: the machine or cgroup has {available}; lower or remove it"));
    }
    // Shares grow into the reserve if they could not hold the largest request otherwise.
    let text =
        format!("memory too small: {memory} for requests of {request}; add memory, or lower --max-request-bytes");
    (limits.memory.reserve_bytes() < limits.memory.limit_bytes() / 4).then_some(text)
}

fn scrub_limits(reader: &FlagReader<'_>) -> Result<ScrubLimits, ConfigError> {
    let default = ScrubLimits::default();
    let Some(given) = reader.sources.get("scrub-interval") else { return Ok(default) };
    let interval = reader.parse("scrub-interval", given, values::duration)?;
    Ok(ScrubLimits { interval, first_delay: default.first_delay.min(interval), ..default })
}

/// As in etcd, 0 for either disables pings to clients.
fn keepalive(reader: &FlagReader<'_>) -> Result<Keepalive, ConfigError> {
    let default = Keepalive::default();
    let read = |name, default| match reader.sources.get(name) {
        Some(given) => reader.parse(name, given, values::duration),
        None => Ok(default),
    };
    let interval = read("grpc-keepalive-interval", default.interval.unwrap_or_default())?;
    let timeout = read("grpc-keepalive-timeout", default.timeout)?;
    let pings = !interval.is_zero() && !timeout.is_zero();
    Ok(Keepalive { interval: pings.then_some(interval), timeout })
}

/// 4294967295, etcd's default, means unlimited.
fn streams(text: &str) -> Result<u32, InvalidValue> {
    let number = values::number(text, 1, u64::from(u32::MAX))?;
    Ok(u32::try_from(number).unwrap_or(u32::MAX))
}

fn auth_settings(reader: &FlagReader<'_>) -> Result<AuthSettings, ConfigError> {
    let default = AuthSettings::default();
    let ttl_s = reader.number("auth-token-ttl", TokenSettings::SIMPLE_TTL.as_secs(), 1, 31_536_000)?;
    let hash_cost = reader.number("bcrypt-cost", u64::from(default.hash_cost), 4, 31)?;
    Ok(AuthSettings {
        tokens: reader.read("auth-token", "simple", |text| auth::tokens(text, Duration::from_secs(ttl_s)))?,
        hash_cost: u32::try_from(hash_cost).unwrap_or(default.hash_cost),
    })
}

fn audit_settings(reader: &FlagReader<'_>) -> Result<AuditSettings, ConfigError> {
    let default = AuditRetention::default();
    let retention = AuditRetention {
        // Smaller files would be rotated constantly.
        bytes_max: reader.bytes("audit-log-max-bytes", default.bytes_max, 64 * 1024, i64::MAX as u64)?,
        files_max: reader.number("audit-log-max-files", default.files_max, 1, 1000)?,
        age_max: Some(reader.read("audit-log-max-age", "0", values::duration)?).filter(|age| !age.is_zero()),
    };
    reader.read("audit-log-path", "", |text| auth::audit(text, retention))
}

fn auto_compaction(reader: &FlagReader<'_>) -> Result<AutoCompaction, ConfigError> {
    let is_periodic = reader.read("auto-compaction-mode", "periodic", |text| match text {
        "periodic" => Ok(true),
        "revision" => Ok(false),
        _ => values::expected("periodic or revision"),
    })?;
    let retention = reader.sources.get("auto-compaction-retention");
    let has_archive = reader.sources.get("archive-url").is_some_and(|url| !url.text.is_empty());
    match (is_periodic, retention) {
        (true, None) => Ok(match reader.sources.compat_mode() {
            // As etcd.
            CompatMode::Etcd => AutoCompaction::Off,
            CompatMode::Holdfast if has_archive => AutoCompaction::BesideArchive,
            CompatMode::Holdfast => AutoCompaction::WhileItFits,
        }),
        (true, Some(given)) => reader.parse("auto-compaction-retention", given, |text| {
            // A bare number means hours, as in etcd.
            let keep = match text.trim().parse::<u32>() {
                Ok(hours) => Duration::from_secs(3600) * hours,
                Err(_) => values::duration(text)?,
            };
            Ok(periodic(keep))
        }),
        (false, None) => Err(ConfigError::Conflict(
            "--auto-compaction-retention missing: --auto-compaction-mode=revision needs the number of revisions to keep"
                .to_owned(),
        )),
        (false, Some(given)) => reader.parse("auto-compaction-retention", given, |text| {
            let keep = values::number(text, 0, i64::MAX as u64)?;
            let keep = i64::try_from(keep).expect("bounded by i64::MAX");
            Ok(if keep == 0 { AutoCompaction::Off } else { AutoCompaction::Revisions { keep } })
        }),
    }
}

fn periodic(keep: Duration) -> AutoCompaction {
    match u64::try_from(keep.as_millis()).unwrap_or(u64::MAX) {
        0 => AutoCompaction::Off,
        keep_ms => AutoCompaction::Periodic { keep_ms },
    }
}

fn collect_warnings(sources: &Sources) -> Vec<String> {
    let mut warnings = sources.warnings().to_vec();
    for setting in SETTINGS.iter().filter(|setting| has_no_effect(setting)) {
        if let Some(given) = sources.get(setting.name) {
            warnings.push(format!("{} has no effect: {}", given.describe(setting.name), setting.help));
        }
    }
    warnings
}

fn member_name(text: &str) -> Result<String, InvalidValue> {
    let is_name =
        !text.is_empty() && text.len() <= 255 && !text.contains([',', '=', '/']) && !text.contains(char::is_control);
    if is_name { Ok(text.to_owned()) } else { values::expected("a name of 1 to 255 bytes without ',', '=' and '/'") }
}

fn zone(text: &str) -> Result<String, InvalidValue> {
    if text.len() <= 255 && !text.contains(char::is_control) {
        Ok(text.to_owned())
    } else {
        values::expected("a name of up to 255 bytes")
    }
}

fn token(text: &str) -> Result<String, InvalidValue> {
    if text.is_empty() { values::expected("a word that no other cluster nearby uses") } else { Ok(text.to_owned()) }
}

pub(super) fn path(text: &str) -> Result<PathBuf, InvalidValue> {
    std::path::absolute(text).or_else(|_| values::expected("a directory"))
}

fn learners(text: &str) -> Result<LearnerPromotion, InvalidValue> {
    Ok(match values::switch(text)? {
        Switch::On => LearnerPromotion::BecomeVoters,
        Switch::Off => LearnerPromotion::Stay,
    })
}

/// For features that cannot be turned off: `false` is rejected rather than ignored. In etcd's compatibility mode it is
/// accepted with a warning.
fn always_on(reader: &FlagReader<'_>, name: &str) -> Result<Option<String>, ConfigError> {
    let Some(given) = reader.sources.get(name) else { return Ok(None) };
    let switch = reader.parse(name, given, values::switch)?;
    match (switch, reader.sources.compat_mode()) {
        (Switch::On, _) => Ok(None),
        (Switch::Off, CompatMode::Etcd) if setting(name).is_some_and(has_no_effect) => Ok(None),
        (Switch::Off, CompatMode::Etcd) => Ok(Some(format!("{} has no effect: always on", given.describe(name)))),
        (Switch::Off, CompatMode::Holdfast) => {
            reader.parse(name, given, |_| values::expected("true: always on")).map(|()| None)
        }
    }
}

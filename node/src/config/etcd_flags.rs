//! etcd's flags that Holdfast does not have, and how each is handled when this program runs as `etcd`.
//!
//! Harmless ones are ignored with a warning. Flags whose effect would be missed are rejected, with an alternative.
//! Unknown experimental flags are ignored too, because they change with etcd's versions.

use super::ConfigError;
use super::compat_mode::CompatMode;
use super::sources::RawValue;
use super::table::{FlagKind, FlagSpec, setting};
use super::values;

/// A flag of etcd that Holdfast does not have.
#[derive(Clone, Copy, Debug)]
pub struct EtcdFlag {
    pub name: &'static str,
    pub kind: FlagKind,
    pub policy: EtcdFlagPolicy,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EtcdFlagPolicy {
    /// Ignored, with the reason why that is harmless.
    Ignored(&'static str),
    /// A switch that is always on. Turning it off is ignored, with this reason.
    AlwaysOn(&'static str),
    /// Accepted with this value only; with any other it is rejected, with this advice.
    FixedValue(&'static str, &'static str),
    /// Rejected, with this advice.
    Rejected(&'static str),
}

pub enum FlagLookup {
    Known(FlagSpec),
    EtcdOnly(&'static EtcdFlag),
    /// One of etcd's experimental flags, unknown here.
    UnknownExperimental,
    Unknown,
}

pub const EXPERIMENTAL_PREFIX: &str = "experimental-";

/// Looks up a name in the given mode.
pub fn look_up_flag(compat_mode: CompatMode, name: &str) -> FlagLookup {
    if let Some(setting) = setting(name) {
        return FlagLookup::Known(setting);
    }
    if compat_mode == CompatMode::Holdfast {
        return FlagLookup::Unknown;
    }
    if let Some(etcd_flag) = ETCD_ONLY_FLAGS.iter().find(|flag| flag.name == name) {
        return FlagLookup::EtcdOnly(etcd_flag);
    }
    match name.strip_prefix(EXPERIMENTAL_PREFIX) {
        // Flags lose the prefix when a later version of etcd makes them stable.
        Some(stable_name) => match setting(stable_name) {
            Some(setting) => FlagLookup::Known(setting),
            None => FlagLookup::UnknownExperimental,
        },
        None => FlagLookup::Unknown,
    }
}

impl EtcdFlag {
    /// The warning for the log about a given value, or an error if it is rejected.
    pub fn check_value(&self, given: &RawValue) -> Result<Option<String>, ConfigError> {
        let described = given.describe(self.name);
        let is_off = self.kind == FlagKind::Switch
            && !values::switch(&given.text).map_err(|expected| given.invalid(self.name, expected))?;
        match self.policy {
            EtcdFlagPolicy::AlwaysOn(why) => Ok(is_off.then(|| format!("{described} has no effect: {why}"))),
            _ if is_off => Ok(None),
            EtcdFlagPolicy::Ignored(why) => Ok(Some(format!("{described} has no effect: {why}"))),
            EtcdFlagPolicy::FixedValue(only, _) if given.text == only => Ok(None),
            EtcdFlagPolicy::FixedValue(_, instead) | EtcdFlagPolicy::Rejected(instead) => {
                Err(ConfigError::Conflict(format!("{described} not supported: {:?}; {instead}", given.text)))
            }
        }
    }
}

pub(super) const fn ignored(kind: FlagKind, name: &'static str, why: &'static str) -> EtcdFlag {
    EtcdFlag { name, kind, policy: EtcdFlagPolicy::Ignored(why) }
}

pub(super) const fn rejected(kind: FlagKind, name: &'static str, instead: &'static str) -> EtcdFlag {
    EtcdFlag { name, kind, policy: EtcdFlagPolicy::Rejected(instead) }
}

pub(super) const fn fixed_value(name: &'static str, value: &'static str, instead: &'static str) -> EtcdFlag {
    EtcdFlag { name, kind: FlagKind::Value, policy: EtcdFlagPolicy::FixedValue(value, instead) }
}

const NO_BBOLT: &str = "state is kept in RocksDB, not in bbolt";
const NO_V2: &str = "no v2 API and no v2 proxy";
const NO_TRACING: &str = "use --traces-endpoint and --traces-per-million";
const NO_DISCOVERY: &str = "list the members with --initial-cluster";
const DISCOVERY_OPTION: &str = "no discovery";
const ADAPTIVE_TIMEOUTS: &str = "timeouts between members follow the measured rate of the link";
const NO_ROTATION: &str = "rotate the log outside, such as with logrotate or journald";
const NO_PRUNING: &str = "old log segments and checkpoints are removed automatically";
const ALWAYS_CHECKED: &str = "all records and values have checksums, verified on read";

const SWITCH: FlagKind = FlagKind::Switch;
const VALUE: FlagKind = FlagKind::Value;
const DURATION: FlagKind = FlagKind::Duration;

/// Flags of etcd 3.4 to 3.7.
pub const ETCD_ONLY_FLAGS: &[EtcdFlag] = &[
    ignored(VALUE, "max-snapshots", NO_PRUNING),
    ignored(VALUE, "max-wals", NO_PRUNING),
    ignored(VALUE, "backend-bbolt-freelist-type", NO_BBOLT),
    ignored(DURATION, "backend-batch-interval", NO_BBOLT),
    ignored(VALUE, "backend-batch-limit", NO_BBOLT),
    rejected(SWITCH, "socket-reuse-port", "give every process a port of its own"),
    ignored(SWITCH, "socket-reuse-address", "SO_REUSEADDR is always set"),
    rejected(VALUE, "discovery", NO_DISCOVERY),
    ignored(VALUE, "discovery-fallback", DISCOVERY_OPTION),
    rejected(VALUE, "discovery-proxy", NO_DISCOVERY),
    rejected(VALUE, "discovery-srv", NO_DISCOVERY),
    rejected(VALUE, "discovery-srv-name", NO_DISCOVERY),
    rejected(FlagKind::List, "discovery-endpoints", NO_DISCOVERY),
    rejected(VALUE, "discovery-token", NO_DISCOVERY),
    ignored(DURATION, "discovery-dial-timeout", DISCOVERY_OPTION),
    ignored(DURATION, "discovery-request-timeout", DISCOVERY_OPTION),
    ignored(DURATION, "discovery-keepalive-time", DISCOVERY_OPTION),
    ignored(DURATION, "discovery-keepalive-timeout", DISCOVERY_OPTION),
    ignored(SWITCH, "discovery-insecure-transport", DISCOVERY_OPTION),
    ignored(SWITCH, "discovery-insecure-skip-tls-verify", DISCOVERY_OPTION),
    ignored(VALUE, "discovery-cert", DISCOVERY_OPTION),
    ignored(VALUE, "discovery-key", DISCOVERY_OPTION),
    ignored(VALUE, "discovery-cacert", DISCOVERY_OPTION),
    ignored(VALUE, "discovery-user", DISCOVERY_OPTION),
    ignored(VALUE, "discovery-password", DISCOVERY_OPTION),
    ignored(VALUE, "v2-deprecation", NO_V2),
    ignored(SWITCH, "enable-pprof", "no Go runtime to profile"),
    ignored(VALUE, "metrics", "histograms are always shown"),
    ignored(SWITCH, "enable-log-rotation", NO_ROTATION),
    ignored(VALUE, "log-rotation-config-json", NO_ROTATION),
    ignored(SWITCH, "debug", "use --log-level=debug"),
    ignored(VALUE, "log-package-levels", "use --log-level=info,holdfast_node::raft=debug"),
    ignored(SWITCH, "enable-distributed-tracing", NO_TRACING),
    ignored(VALUE, "distributed-tracing-address", NO_TRACING),
    ignored(VALUE, "distributed-tracing-service-name", NO_TRACING),
    ignored(VALUE, "distributed-tracing-instance-id", NO_TRACING),
    ignored(VALUE, "distributed-tracing-sampling-rate", NO_TRACING),
    ignored(SWITCH, "experimental-enable-distributed-tracing", NO_TRACING),
    fixed_value("proxy", "off", NO_V2),
    ignored(VALUE, "proxy-failure-wait", NO_V2),
    ignored(VALUE, "proxy-refresh-interval", NO_V2),
    ignored(VALUE, "proxy-dial-timeout", NO_V2),
    ignored(VALUE, "proxy-write-timeout", NO_V2),
    ignored(VALUE, "proxy-read-timeout", NO_V2),
    rejected(VALUE, "experimental-enable-v2v3", NO_V2),
    ignored(SWITCH, "experimental-initial-corrupt-check", ALWAYS_CHECKED),
    ignored(DURATION, "experimental-corrupt-check-time", ALWAYS_CHECKED),
    ignored(DURATION, "corrupt-check-time", ALWAYS_CHECKED),
    ignored(SWITCH, "experimental-compact-hash-check-enabled", ALWAYS_CHECKED),
    ignored(DURATION, "experimental-compact-hash-check-time", ALWAYS_CHECKED),
    ignored(DURATION, "compact-hash-check-time", ALWAYS_CHECKED),
    ignored(SWITCH, "experimental-enable-lease-checkpoint", "leases of 10 s or more always have checkpoints"),
    ignored(SWITCH, "experimental-enable-lease-checkpoint-persist", "leases of 10 s or more always have checkpoints"),
    ignored(VALUE, "compaction-batch-limit", "compaction runs in batches of 1000 rows with pauses"),
    ignored(VALUE, "experimental-compaction-batch-limit", "compaction runs in batches of 1000 rows with pauses"),
    ignored(DURATION, "compaction-sleep-interval", "compaction runs in batches of 1000 rows with pauses"),
    ignored(DURATION, "warning-apply-duration", "see the metrics for durations"),
    ignored(DURATION, "warning-unary-request-duration", "see the metrics for durations"),
    ignored(DURATION, "experimental-warning-apply-duration", "see the metrics for durations"),
    ignored(DURATION, "experimental-warning-unary-request-duration", "see the metrics for durations"),
    ignored(SWITCH, "experimental-txn-mode-write-with-shared-buffer", NO_BBOLT),
    ignored(VALUE, "experimental-bootstrap-defrag-threshold-megabytes", NO_BBOLT),
    ignored(VALUE, "bootstrap-defrag-threshold-megabytes", NO_BBOLT),
    ignored(SWITCH, "experimental-memory-mlock", "memory is not locked; turn swap off"),
    ignored(SWITCH, "memory-mlock", "memory is not locked; turn swap off"),
    ignored(SWITCH, "experimental-stop-grpc-service-on-defrag", "defragmentation runs online"),
    ignored(SWITCH, "stop-grpc-service-on-defrag", "defragmentation runs online"),
    ignored(DURATION, "raft-read-timeout", ADAPTIVE_TIMEOUTS),
    ignored(DURATION, "raft-write-timeout", ADAPTIVE_TIMEOUTS),
    ignored(SWITCH, "peer-skip-client-san-verification", "addresses in members' certificates are not verified"),
    EtcdFlag {
        name: "enable-grpc-gateway",
        kind: SWITCH,
        policy: EtcdFlagPolicy::AlwaysOn("the JSON API is always on, with the same authentication"),
    },
    ignored(VALUE, "feature-gates", "no feature gates"),
    ignored(VALUE, "downgrade-check-time", "no downgrades: the data has one format"),
    ignored(SWITCH, "unsafe-no-fsync", "every write is synced"),
];

#[cfg(test)]
mod tests {
    use super::super::sources::Source;
    use super::*;

    #[test]
    fn etcd_only_flags_are_unique_and_not_settings() {
        for etcd_flag in ETCD_ONLY_FLAGS {
            let name = etcd_flag.name;
            assert!(setting(name).is_none(), "{name} is a setting now: remove it from ETCD_ONLY_FLAGS");
            assert_eq!(ETCD_ONLY_FLAGS.iter().filter(|other| other.name == name).count(), 1, "{name}");
        }
    }

    #[test]
    fn turning_off_an_always_on_flag_is_a_warning() {
        let etcd_flag = ETCD_ONLY_FLAGS.iter().find(|etcd_flag| etcd_flag.name == "enable-grpc-gateway").unwrap();
        let warning = |text: &str| {
            let given = RawValue { text: text.to_owned(), source: Source::Flag };
            etcd_flag.check_value(&given).unwrap()
        };
        assert_eq!(warning("true"), None);
        assert!(warning("false").is_some_and(|warning| warning.contains("has no effect")));
    }

    #[test]
    fn experimental_name_maps_to_its_stable_setting() {
        let stable_name = look_up_flag(CompatMode::Etcd, "experimental-watch-progress-notify-interval");
        assert!(matches!(stable_name, FlagLookup::Known(setting) if setting.name == "watch-progress-notify-interval"));
        assert!(matches!(
            look_up_flag(CompatMode::Etcd, "experimental-never-heard-of"),
            FlagLookup::UnknownExperimental
        ));
        assert!(matches!(look_up_flag(CompatMode::Holdfast, "experimental-never-heard-of"), FlagLookup::Unknown));
        assert!(matches!(look_up_flag(CompatMode::Etcd, "never-heard-of"), FlagLookup::Unknown));
    }
}

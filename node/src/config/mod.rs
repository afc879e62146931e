//! Resolves settings from flags, environment and file into a checked configuration.
//!
//! ```text
//!   --election-timeout 500          flag          \
//!   HOLDFAST_ELECTION_TIMEOUT=500   environment    \   sources.rs            table.rs         resolve.rs
//!   ETCD_ELECTION_TIMEOUT=500       environment     >  RawValue: text and -> Flags: typed, -> Config: checked
//!   election-timeout: 500           --config-file  /   its source            with defaults    against each other
//! ```
//!
//! - One typed table (`flags.rs`) gives the flags, environment variables, file keys, defaults, help and reference.
//! - Durations and sizes have the grammar of `holdfast_proto::text`, from every source.
//! - For each setting, the source further up in the picture wins. (etcd ignores flags and environment if there is a
//!   file; here a file can hold common settings that flags override.)
//! - Names and meanings are etcd's where etcd has the setting.
//! - A program started as `etcd` ([`CompatMode::Etcd`]) also accepts etcd's other settings (`etcd_flags.rs`), has
//!   etcd's defaults (`compat_mode.rs`), and lets a file override everything else, as etcd does.
//! - `agent/` has the settings of `holdfast agent`, most of which are rows of the same table.
//! - Errors contain the setting's name, its source, the given value and what is expected.

pub mod agent;
mod archive;
mod auth;
mod compat_mode;
mod etcd_flags;
mod file;
mod flags;
mod http_access;
mod initial_cluster;
mod load;
mod logging;
mod placement;
pub mod resolve;
mod sources;
mod table;
mod tls;
mod urls;
mod values;

use std::collections::BTreeMap;
use std::path::PathBuf;

pub use compat_mode::CompatMode;
pub use etcd_flags::{ETCD_ONLY_FLAGS, EtcdFlag, EtcdFlagPolicy, FlagLookup, look_up_flag};
pub use load::{configure, configure_again};
pub use logging::traces_endpoint;
pub use resolve::resolve;
pub use sources::{RawValue, Source, Sources, config_file_of};
pub use table::{FlagKind, FlagSpec};
pub use values::switch;

use crate::node::settings::Settings;

/// Parses the initial members, by name. `name` with the URLs `advertised` must be one of them.
pub fn peer_urls_by_name(
    initial_cluster: &str,
    name: &str,
    advertised: &str,
) -> Result<BTreeMap<String, Vec<String>>, String> {
    let members = all_peer_urls_by_name(initial_cluster)?;
    let advertised = urls::reachable_peers(advertised).map_err(|expected| format!("expected {}", expected.0))?;
    initial_cluster::check_own(&members, name, &advertised)?;
    Ok(members)
}

/// Parses the initial members, by name.
pub fn all_peer_urls_by_name(initial_cluster: &str) -> Result<BTreeMap<String, Vec<String>>, String> {
    initial_cluster::parse(initial_cluster).map_err(|expected| format!("expected {}", expected.0))
}

#[derive(Clone, Debug)]
pub struct Config {
    pub settings: Settings,
    pub log: LogConfig,
    pub traces: TraceConfig,
    /// Warnings for the log, such as settings without effect.
    pub warnings: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogConfig {
    /// A level, or a list of `module=level` in the syntax of tracing-subscriber.
    pub filter: String,
    pub format: LogFormat,
    pub outputs: Vec<LogOutput>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TraceConfig {
    /// Of a collector that takes OTLP over gRPC. Empty means off; `None` leaves it to the `OTEL_*` variables.
    pub endpoint: Option<String>,
    /// Of the requests without a trace context.
    pub sampled_per_million: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFormat {
    /// One object per line with etcd's keys: level, ts, caller, msg.
    Json,
    Console,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogOutput {
    Stderr,
    Stdout,
    /// Opened in append mode.
    File(PathBuf),
}

/// Why the configuration is invalid. The process exits with code 2.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConfigError {
    #[error("invalid {setting}: {given:?}; expected {expected}")]
    Invalid { setting: String, from: Source, given: String, expected: String },
    /// Settings that are valid separately, but not together.
    #[error("{0}")]
    Conflict(String),
    #[error("unknown key: {key:?} in {path}{hint}")]
    UnknownKey { path: PathBuf, key: String, hint: String },
    #[error("{path}: {detail}")]
    File { path: PathBuf, detail: String },
}

#[cfg(test)]
mod tests;

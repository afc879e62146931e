//! The table of the agent's settings: its own rows, and some of a member's.

// The comments of the fields are help texts, not Markdown.
#![allow(rustdoc::all)]

use std::path::PathBuf;
use std::sync::LazyLock;
use std::time::Duration;

use clap::{Arg, Args, Command};

use super::addresses;
use crate::config::flags::Flags;
use crate::config::table::{FlagSpec, with_go_syntax};
use crate::config::values::{bytes, duration, path};

/// The port of etcd's gRPC proxy. A member on the same machine has 2379.
const LISTEN_DEFAULT: &str = "http://localhost:23790";

// Aliases, as in the member's table.
type Switch = bool;
type List = Vec<String>;

#[derive(Args)]
pub(super) struct AgentFlags {
    #[command(flatten)]
    pub upstream: UpstreamFlags,
    /// Those that are not in [`GROUPS`] keep their defaults.
    #[command(flatten)]
    pub shared: Flags,
}

#[derive(Args)]
pub(super) struct UpstreamFlags {
    /// Client URLs of the members, and of the members of secondaries; required
    #[arg(long, value_name = "URL,...", value_parser = addresses::endpoints)]
    pub endpoints: Option<List>,
    /// Time between updates of the endpoints from the list of members; needs --cert if authentication is on. 0: never
    #[arg(long, value_name = "DURATION", value_parser = duration, default_value = "0")]
    pub endpoints_auto_sync_interval: Duration,
    /// Trusted authorities of the members' certificates, in PEM [default: those of the machine]
    #[arg(long, value_name = "FILE", value_parser = path)]
    pub cacert: Option<PathBuf>,
    /// Client certificate for the members. Each caller without a token acts as its user
    #[arg(long, value_name = "FILE", value_parser = path)]
    pub cert: Option<PathBuf>,
    /// Its private key
    #[arg(long, value_name = "FILE", value_parser = path)]
    pub key: Option<PathBuf>,
    /// Accept any certificate of a member; for trials only
    #[arg(long, default_value_t = false)]
    pub insecure_skip_tls_verify: Switch,
    /// Maximum size of a member's response [default, and at most: a quarter of --max-memory-bytes]
    #[arg(long, value_name = "SIZE", value_parser = bytes(1, u32::MAX.into()))]
    pub max_response_bytes: Option<u64>,
}

/// All settings of the agent, in the order of the help.
const GROUPS: [(&str, &[&str]); 6] = [
    ("Cluster", &["endpoints", "endpoints-auto-sync-interval", "zone"]),
    ("TLS to the cluster", &["cacert", "cert", "key", "insecure-skip-tls-verify"]),
    ("Addresses", &["listen-client-urls", "listen-metrics-urls", "advertise-client-urls", "cors", "host-whitelist"]),
    (
        "TLS of the agent's ports (URLs with https)",
        &[
            "cert-file",
            "key-file",
            "trusted-ca-file",
            "client-cert-auth",
            "client-crl-file",
            "client-cert-allowed-hostname",
            "client-cert-allowed-uri",
            "tls-min-version",
            "tls-max-version",
            "cipher-suites",
        ],
    ),
    (
        "Limits",
        &[
            "max-request-bytes",
            "max-response-bytes",
            "request-timeout",
            "max-concurrent-streams",
            "max-client-connections",
            "max-memory-bytes",
            "grpc-keepalive-interval",
            "grpc-keepalive-timeout",
        ],
    ),
    ("Logging", &["log-level", "log-format", "log-outputs"]),
];

/// Also has the rows of a member that the agent lacks.
pub(super) static TABLE: LazyLock<Command> = LazyLock::new(|| {
    let table = AgentFlags::augment_args(Command::new("agent").no_binary_name(true));
    table.mut_args(|arg| with_agent_meaning(with_go_syntax(arg)))
});

fn with_agent_meaning(arg: Arg) -> Arg {
    let names = GROUPS.iter().flat_map(|(group, names)| names.iter().map(move |name| (*group, *name)));
    let Some((position, (group, name))) = names.enumerate().find(|(_, (_, name))| arg.get_long() == Some(*name)) else {
        return arg;
    };
    let arg = arg.help_heading(group).display_order(position);
    match name {
        "zone" => arg.help("Zone of this agent, whose members it prefers"),
        "listen-client-urls" => arg.default_value(LISTEN_DEFAULT),
        "advertise-client-urls" => {
            arg.help("URLs that clients get in place of the members' own [default: --listen-client-urls]")
        }
        "host-whitelist" => arg.help(
            "The only hosts that HTTP clients may name; * is all [default: browsers only the agent's, others all]",
        ),
        "trusted-ca-file" => arg.help("Require client certificates of these authorities, in PEM"),
        // Known, so that its rejection can explain why.
        "client-cert-auth" => arg.hide(true),
        "max-memory-bytes" => arg.help(
            "Memory that the agent divides between requests and responses. At least 128MiB [default: the memory of \
             the machine, or the limit of the cgroup]",
        ),
        _ => arg,
    }
}

/// In the order of the help.
pub fn settings() -> impl Iterator<Item = FlagSpec> {
    let row = |name: &&str| TABLE.get_arguments().find(|arg| arg.get_long() == Some(*name));
    GROUPS.iter().flat_map(|(_, names)| *names).map(move |name| FlagSpec::new(row(name).expect("it is in the table")))
}

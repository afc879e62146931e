//! `etcd grpc-proxy start`: runs the agent with the flags of etcd's proxy.
//!
//! Unlike a member's flags, etcd parses these with a library that has clap's syntax, and exits with 1 at any error.

use std::collections::BTreeMap;

use clap::{Arg, ArgAction, ArgMatches, Command};
use holdfast_node::config::agent::grpc_proxy::{TRANSLATED, UNSUPPORTED, resolve};
use holdfast_node::config::{CompatMode, EtcdFlagPolicy, FlagKind};

use crate::cli::{EXIT_START_FAILED, agent, print};

pub const NAME: &str = "grpc-proxy";

/// Of [`TRANSLATED`]: those without a value, and those whose values add up if they are repeated.
const SWITCHES: [&str; 2] = ["insecure-skip-tls-verify", "debug"];
const LISTS: [&str; 2] = ["endpoints", "listen-cipher-suites"];

/// `words` begin with [`NAME`].
pub fn run(words: &[String]) -> u8 {
    let matches = match command().try_get_matches_from(words) {
        Ok(matches) => matches,
        Err(error) => return print::usage(&error).min(EXIT_START_FAILED),
    };
    let (_, start) = matches.subcommand().expect("it is required");
    match resolve(values_of(start)) {
        Ok(config) => agent::run_agent(config, CompatMode::Etcd),
        Err(error) => {
            print::error(&format!("etcd {NAME}: {error}"));
            EXIT_START_FAILED
        }
    }
}

fn command() -> Command {
    let translated = TRANSLATED.iter().map(|(name, own)| {
        let kind = if SWITCHES.contains(name) { FlagKind::Switch } else { FlagKind::Value };
        flag(name, kind).help(format!("Sets --{own} of `holdfast agent`"))
    });
    let unsupported = UNSUPPORTED.iter().map(|etcd_flag| {
        let (heading, text) = match etcd_flag.policy {
            EtcdFlagPolicy::Ignored(why) | EtcdFlagPolicy::AlwaysOn(why) => ("Named in the log, without effect", why),
            EtcdFlagPolicy::FixedValue(_, instead) | EtcdFlagPolicy::Rejected(instead) => ("Refused", instead),
        };
        flag(etcd_flag.name, etcd_flag.kind).help_heading(heading).help(text)
    });
    let start = Command::new("start").about("Start Holdfast's agent in place of etcd's gRPC proxy");
    let start = start.args_override_self(true).args(translated.chain(unsupported));
    Command::new(NAME).bin_name(format!("etcd {NAME}")).subcommand_required(true).subcommand(start)
}

fn flag(name: &'static str, kind: FlagKind) -> Arg {
    let action = if LISTS.contains(&name) { ArgAction::Append } else { ArgAction::Set };
    let arg = Arg::new(name).long(name).action(action);
    if kind != FlagKind::Switch {
        return arg.value_name("VALUE");
    }
    arg.value_name("true|false").num_args(0..=1).require_equals(true).default_missing_value("true")
}

fn values_of(matches: &ArgMatches) -> BTreeMap<&str, String> {
    let joined =
        |name: &str| matches.get_many::<String>(name).into_iter().flatten().cloned().collect::<Vec<_>>().join(",");
    matches.ids().map(|id| (id.as_str(), joined(id.as_str()))).collect()
}

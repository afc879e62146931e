//! The command line: `serve`, `agent`, `dev`, `restore`, `snapshot`, `verify`, `audit`, `version`; as `etcd`, etcd's.
//!
//! Exit codes:
//!
//! ```text
//!    0   stopped on request
//!    1   startup failed: port in use, data directory unusable, not a member, ...
//!    2   invalid command line, environment or configuration file; unsupported processor
//!   70   the node halted: a failed fsync, corrupt state, ... (docs/runbooks/member-exits.md#halted)
//!  141   standard output was closed
//! ```
//!
//! A supervisor should restart the program after 70 and after a signal, but not after 2, which would repeat.

mod agent;
mod allocator;
mod audit;
mod dev;
mod etcd;
mod event_layer;
mod logging;
mod manual;
mod new_cluster;
mod notify;
mod print;
#[cfg(all(target_arch = "x86_64", target_os = "linux", target_env = "gnu"))]
mod processor;
mod restore;
mod serve;
mod signals;
mod snapshot;
mod traces;
mod verify;

use std::ffi::OsString;
use std::process::ExitCode;

use clap::error::{ContextKind, ContextValue};
use clap::parser::ValueSource;
use clap::{Arg, ArgAction, ArgMatches, Command, value_parser};
use holdfast_base::env::{make_files_private, raise_open_files_limit};
use holdfast_node::api::{ETCD_VERSION, HOLDFAST_VERSION};
use holdfast_node::config::{CompatMode, FlagSpec};

/// The process ended as requested.
pub const EXIT_OK: u8 = 0;
/// Startup failed.
pub const EXIT_START_FAILED: u8 = 1;
/// Invalid usage. clap uses the same code.
pub const EXIT_USAGE: u8 = 2;

pub fn run() -> ExitCode {
    make_files_private();
    // If this fails, fewer client connections are allowed; the log has the number.
    let _raised_or_not = raise_open_files_limit();
    let mut words = std::env::args_os();
    if etcd::is_called_as_etcd(words.next().as_deref()) {
        holdfast_base::env::ignore_hangup();
        let words: Vec<String> = words.map(|word| word.to_string_lossy().into_owned()).collect();
        return ExitCode::from(etcd::run(&words));
    }
    let matches = match command().try_get_matches() {
        Ok(matches) => matches,
        Err(error) => return ExitCode::from(print::usage(&with_serve_tip(error, words.next()))),
    };
    let code = match matches.subcommand() {
        Some(("serve", matches)) => serve::run(matches),
        Some(("agent", matches)) => agent::run(matches),
        Some(("config", matches)) => serve::check::run(matches),
        Some(("dev", matches)) => dev::run(matches),
        Some(("restore", matches)) => restore::run(matches),
        Some(("snapshot", matches)) => snapshot::run(matches),
        Some(("verify", matches)) => verify::run(matches),
        Some(("audit", matches)) => audit::run(matches),
        Some(("completion", matches)) => manual::completion(matches),
        Some(("man", matches)) => manual::man(matches),
        _ => print::output(&version_text()),
    };
    ExitCode::from(code)
}

/// etcd has no subcommand, so its users begin with a flag of `serve`.
fn with_serve_tip(mut error: clap::Error, first_argument: Option<OsString>) -> clap::Error {
    let flag = first_argument.as_ref().and_then(|word| word.to_str()?.strip_prefix("--")?.split('=').next());
    if let Some(flag) = flag
        && serve_command().get_arguments().any(|known| known.get_long() == Some(flag))
    {
        let tip = format!("to run a member, use 'holdfast serve --{flag} ...'");
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    }
    error
}

fn command() -> Command {
    Command::new("holdfast")
        .about("A replicated key-value store with automatic failover and the etcd v3 API")
        .version(HOLDFAST_VERSION)
        .disable_version_flag(true)
        .arg(Arg::new("version").long("version").short('V').action(ArgAction::SetTrue).help("Print the versions"))
        .args_conflicts_with_subcommands(true)
        .arg_required_else_help(true)
        .subcommand(serve_command())
        .subcommand(agent::command())
        .subcommand(serve::check::command())
        .subcommand(dev::command())
        .subcommand(restore::command())
        .subcommand(snapshot::command())
        .subcommand(verify::command())
        .subcommand(audit::command())
        .subcommands(manual::commands())
        .subcommand(Command::new("version").about("Print the versions"))
}

fn serve_command() -> Command {
    with_settings(Command::new("serve"))
        .about("Run one member of a cluster")
        .long_about(
            "Run one member of a cluster.\n\nEach flag is also an environment variable, HOLDFAST_<NAME> or \
             ETCD_<NAME> (upper case, underscores), and a key of the --config-file. Flags override the environment, \
             the environment overrides the file; HOLDFAST_ overrides ETCD_.",
        )
        .arg(
            Arg::new(serve::STOP_WITH_PARENT)
                .long(serve::STOP_WITH_PARENT)
                .action(ArgAction::SetTrue)
                .hide(true)
                .help("Stop when standard input ends"),
        )
}

fn with_settings(command: Command) -> Command {
    command
        .args_override_self(true)
        .arg(Arg::new("config-file").long("config-file").value_name("FILE").help("YAML, with the flags' names as keys"))
        .args(CompatMode::Holdfast.settings().map(text_arg))
}

/// Takes the value as text, which is parsed together with that of the other sources.
fn text_arg(setting: FlagSpec) -> Arg {
    setting.arg.clone().value_parser(value_parser!(String))
}

fn flags_of(matches: &ArgMatches, settings: impl Iterator<Item = FlagSpec>) -> Vec<(&'static str, String)> {
    let given = |setting: FlagSpec| {
        let id = setting.arg.get_id().as_str();
        let text = matches.get_one::<String>(id)?;
        (matches.value_source(id) == Some(ValueSource::CommandLine)).then(|| (setting.name, text.clone()))
    };
    settings.filter_map(given).collect()
}

fn version_text() -> String {
    format!("Holdfast Version: {HOLDFAST_VERSION}\nAPI: etcd {ETCD_VERSION}\nOS/Arch: {}\n", platform())
}

/// The version text if the program is called `etcd`: tools parse the first line.
fn etcd_version_text() -> String {
    format!(
        "etcd Version: {ETCD_VERSION}\nGit SHA: Not provided\nGo Version: none\nGo OS/Arch: {}\n\
         Holdfast Version: {HOLDFAST_VERSION}\n",
        platform()
    )
}

/// The platform in Go's notation, as in etcd.
fn platform() -> String {
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    format!("{}/{arch}", std::env::consts::OS)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn flags(arguments: &[&str]) -> Result<Vec<(&'static str, String)>, clap::Error> {
        let all = ["holdfast", "serve"].iter().chain(arguments);
        let matches = command().try_get_matches_from(all)?;
        let (_, matches) = matches.subcommand().expect("serve was given");
        Ok(flags_of(matches, CompatMode::Holdfast.settings()))
    }

    #[test]
    fn clap_definitions_are_valid() {
        command().debug_assert();
        serve_command().debug_assert();
    }

    #[test]
    fn flags_are_parsed_like_go() {
        let given = flags(&["--name", "n1", "--zone=a", "--strict-reconfig-check", "--pre-vote=false"]).unwrap();
        let given: Vec<(&str, &str)> = given.iter().map(|(name, text)| (*name, text.as_str())).collect();
        assert_eq!(given, [("name", "n1"), ("zone", "a"), ("strict-reconfig-check", "true"), ("pre-vote", "false")]);
        let twice = flags(&["--name", "n1", "--name", "n2"]).unwrap();
        assert_eq!(twice, [("name", "n2".to_owned())], "the last one counts");
    }

    #[test]
    fn unknown_flag_is_rejected_with_a_suggestion() {
        let rejected = flags(&["--election-timout", "500"]).unwrap_err();
        assert_eq!(rejected.exit_code(), i32::from(EXIT_USAGE));
        assert!(rejected.to_string().contains("--election-timeout"), "{rejected}");
    }

    #[test]
    fn version_text_starts_with_the_program_name() {
        assert!(version_text().starts_with(&format!("Holdfast Version: {HOLDFAST_VERSION}\n")));
        assert!(etcd_version_text().starts_with("etcd Version: 3."));
    }

    #[test]
    fn flag_of_serve_without_the_subcommand_gets_a_tip() {
        let has_tip = |word: &str| {
            let error = command().try_get_matches_from(["holdfast", word]).unwrap_err();
            with_serve_tip(error, Some(word.into())).to_string().contains("use 'holdfast serve --")
        };
        assert_eq!(["--name", "--config-file=a", "--unknown", "--help"].map(has_tip), [true, true, false, false]);
    }
}

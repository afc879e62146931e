//! The program under the name `etcd`: a link or copy that replaces an etcd binary.
//!
//! ```text
//!   etcd --name n1 --data-dir d ...       flags.rs: parsed like Go
//!   ETCD_NAME=n1                          config/: settings, ignored flags, rejected flags
//!   etcd --config-file etcd.yml           serve/: the same member as under the other name
//!   etcd grpc-proxy start ...             grpc_proxy.rs: the agent
//! ```
//!
//! Exit codes are etcd's: 2 for an invalid command line, 1 for invalid settings, 0 when stopped on request.

mod flags;
mod grpc_proxy;
mod help;

use std::ffi::OsStr;
use std::path::{Path, PathBuf};

use holdfast_node::config::{CompatMode, Config, ConfigError, Source, config_file_of};

use self::flags::{FlagError, ParsedArgs};
use super::{EXIT_START_FAILED, EXIT_USAGE, allocator, etcd_version_text, logging, print, serve};

/// Whether the program was called as `etcd`.
pub fn is_called_as_etcd(program: Option<&OsStr>) -> bool {
    program.map(Path::new).and_then(Path::file_name).is_some_and(|name| name == "etcd")
}

pub fn run(words: &[String]) -> u8 {
    if words.first().is_some_and(|word| word == grpc_proxy::NAME) {
        return grpc_proxy::run(words);
    }
    let (flags, config_file) = match flags::parse(words) {
        Ok(ParsedArgs::Help) => return print::output(&help::text()),
        Ok(ParsedArgs::Version) => return print::output(&etcd_version_text()),
        Ok(ParsedArgs::Serve { flags, config_file }) => (flags, config_file),
        // etcd has parsed its flags by then, and reports this like an invalid setting.
        Err(stray @ FlagError::UnexpectedArgument(_)) => return report_invalid_flags(words, &stray.to_string()),
        Err(error) => {
            print::error(&format!("{error}\n{}", help::USAGE));
            return EXIT_USAGE;
        }
    };
    let environment = serve::environment();
    let file = config_file.map(PathBuf::from).or_else(|| config_file_of(&environment));
    match holdfast_node::config::configure(CompatMode::Etcd, &flags, &environment, file.as_deref()) {
        Ok(config) => start(config, words),
        Err(ConfigError::Invalid { from: Source::Flag, setting, given, expected }) => {
            let name = setting.trim_start_matches('-');
            print::error(&format!("invalid value {given:?} for flag -{name}: expected {expected}\n{}", help::USAGE));
            EXIT_USAGE
        }
        Err(error) => report_invalid_flags(words, &error.to_string()),
    }
}

fn start(config: Config, words: &[String]) -> u8 {
    allocator::start_purging();
    let journal = match logging::install(&config.log, &config.settings.name) {
        Ok(journal) => journal,
        Err(error) => return report_invalid_flags(words, &format!("logging could not be set up: {error}")),
    };
    tracing::info!(args = ?words, "Running: ");
    serve::run_member(config, journal, serve::StopTrigger::Signals)
}

/// Reports the error in etcd's format, before a logger is installed.
fn report_invalid_flags(words: &[String], error: &str) -> u8 {
    logging::to_stderr(|| {
        tracing::info!(args = ?words, "Running: ");
        tracing::warn!(error, "failed to verify flags");
    });
    EXIT_START_FAILED
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn program_name_is_the_last_path_component() {
        for name in ["etcd", "/usr/local/bin/etcd", "./etcd"] {
            assert!(is_called_as_etcd(Some(OsStr::new(name))), "{name}");
        }
        for name in ["holdfast", "/opt/etcd/holdfast", "etcdctl", ""] {
            assert!(!is_called_as_etcd(Some(OsStr::new(name))), "{name}");
        }
        assert!(!is_called_as_etcd(None));
    }
}

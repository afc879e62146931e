//! `holdfast config check`: validates the settings of `serve`, and starts nothing.

use std::sync::Arc;

use clap::{Arg, ArgAction, ArgMatches, Command};
use holdfast_base::env::{Disk, RealDisk};

use super::config_of;
use crate::cli::{EXIT_USAGE, print, with_settings};

const WITHOUT_FILES: &str = "without-files";

pub fn command() -> Command {
    let without_files = Arg::new(WITHOUT_FILES).long(WITHOUT_FILES).action(ArgAction::SetTrue);
    let check = Command::new("check")
        .about("Check the settings of `serve`, and the certificates that they name; exit code 2 if they are invalid")
        .arg(without_files.help("Do not read certificates and keys, because they are on another machine"));
    Command::new("config").about("Settings: check").subcommand_required(true).subcommand(with_settings(check))
}

pub fn run(matches: &ArgMatches) -> u8 {
    match matches.subcommand_matches("check").ok_or_else(String::new).and_then(check) {
        Ok(name) => print::output(&format!("The settings of {} are valid\n", name.escape_debug())),
        Err(error) => {
            print::error(&format!("holdfast: {error}"));
            EXIT_USAGE
        }
    }
}

/// Returns the name of the member.
fn check(matches: &ArgMatches) -> Result<String, String> {
    let config = config_of(matches).map_err(|error| error.to_string())?;
    config.warnings.iter().for_each(|warning| print::error(&format!("warning: {warning}")));
    if !matches.get_flag(WITHOUT_FILES) {
        let runtime = tokio::runtime::Builder::new_current_thread().build().map_err(|error| error.to_string())?;
        runtime.block_on(config.settings.check_files(&(Arc::new(RealDisk) as Arc<dyn Disk>)))?;
    }
    Ok(config.settings.name)
}

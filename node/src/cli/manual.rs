//! `holdfast completion` and `holdfast man`: shell completion and manual pages, from the definition of the commands.

use std::path::PathBuf;

use clap::{Arg, ArgMatches, Command, value_parser};
use clap_complete::Shell;

use super::{EXIT_OK, EXIT_START_FAILED, print};

pub fn commands() -> [Command; 2] {
    let shell = Arg::new("shell").required(true).value_parser(value_parser!(Shell));
    let dir = Arg::new("dir").required(true).value_parser(value_parser!(PathBuf));
    [
        Command::new("completion").about("Print the completion script for a shell").arg(shell),
        Command::new("man").about("Write the manual pages into a directory").hide(true).arg(dir),
    ]
}

pub fn completion(matches: &ArgMatches) -> u8 {
    let (shell, mut script) = (*matches.get_one::<Shell>("shell").expect("it is required"), Vec::new());
    clap_complete::generate(shell, &mut super::command(), "holdfast", &mut script);
    print::output(&String::from_utf8_lossy(&script))
}

pub fn man(matches: &ArgMatches) -> u8 {
    let dir = matches.get_one::<PathBuf>("dir").expect("it is required");
    let Err(error) = clap_mangen::generate_to(super::command(), dir) else { return EXIT_OK };
    print::error(&format!("holdfast: {}: {error}", dir.display()));
    EXIT_START_FAILED
}

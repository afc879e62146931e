//! `holdfast verify`: checks data on disk while no member uses it.

use std::path::Path;

use clap::{Arg, ArgMatches, Command, value_parser};

use super::{EXIT_OK, EXIT_START_FAILED, print};
use holdfast_node::node::{Finding, Integrity, verify};

/// Damaged, and the member repairs it. The same codes as those of `holdfastctl topology`.
const EXIT_REPAIRABLE: u8 = 10;
const EXIT_LOST: u8 = 11;

pub fn command() -> Command {
    let path = |name: &'static str| Arg::new(name).value_parser(value_parser!(std::path::PathBuf));
    Command::new("verify")
        .about("Check a data directory, a checkpoint or a snapshot file, without changing it")
        .after_help(
            "Exit codes: 0 whole; 10 damaged, and repaired when the member starts; 11 lost: replace the member, or \
             make the file again.",
        )
        .arg(path("path").value_name("DIR|FILE").required(true).help("Data directory of a member that is stopped"))
        .arg(path("wal-dir").long("wal-dir").value_name("DIR").help("Directory of the log [default: DIR/wal]"))
}

pub fn run(matches: &ArgMatches) -> u8 {
    let path = |name| matches.get_one::<std::path::PathBuf>(name).map(std::path::PathBuf::as_path);
    let mut worst = Integrity::Whole;
    let mut printed = EXIT_OK;
    let verified = verify(path("path").unwrap_or(Path::new("")), path("wal-dir"), |finding| {
        worst = worst.max(finding.integrity);
        printed = printed.max(print::output(&line(&finding)));
    });
    if let Err(error) = verified {
        print::error(&format!("holdfast: {error}"));
        return EXIT_START_FAILED;
    }
    let code = match worst {
        Integrity::Whole => EXIT_OK,
        Integrity::Repairable => EXIT_REPAIRABLE,
        Integrity::Lost => EXIT_LOST,
    };
    if printed == EXIT_OK { code } else { printed }
}

fn line(finding: &Finding) -> String {
    let integrity = match finding.integrity {
        Integrity::Whole => "ok",
        Integrity::Repairable => "DAMAGED",
        Integrity::Lost => "LOST",
    };
    format!("{integrity:<8} {:<19} {}", finding.part, finding.detail).trim_end().to_owned()
}

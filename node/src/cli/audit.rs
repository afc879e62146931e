//! `holdfast audit verify`: checks the hash chain of an audit log.

use std::path::PathBuf;

use clap::builder::NonEmptyStringValueParser;
use clap::{Arg, ArgMatches, Command, value_parser};
use holdfast_base::env::RealDisk;
use holdfast_node::api::{AuditChain, verify_audit_log};

use super::{EXIT_OK, EXIT_START_FAILED, EXIT_USAGE, print};

/// As for a damaged data directory.
const EXIT_BROKEN: u8 = 10;

pub fn command() -> Command {
    let file = Arg::new("file").value_name("FILE").required(true).value_parser(value_parser!(PathBuf));
    let expect = Arg::new("expect").long("expect").value_name("HASH").value_parser(NonEmptyStringValueParser::new());
    let verify = Command::new("verify")
        .about("Check that no line of an audit log was changed, removed or moved")
        .after_help("Exit codes: 0 whole; 1 unreadable; 10 broken, or without the expected hash.")
        .arg(file.help("The --audit-log-path, or that with .admin. FILE.1, FILE.2 and so on are read too"))
        .arg(
            expect.help("The last hash of an earlier check. Without it, a log that was rewritten or cut short passes"),
        );
    Command::new("audit").about("The audit log: verify").subcommand_required(true).subcommand(verify)
}

pub fn run(matches: &ArgMatches) -> u8 {
    let Some((_, matches)) = matches.subcommand() else { return EXIT_USAGE };
    let path = matches.get_one::<PathBuf>("file").cloned().unwrap_or_default();
    let expected = matches.get_one::<String>("expect");
    let chain = match verify_audit_log(&RealDisk, &path, expected.map_or("", String::as_str)) {
        Ok(chain) => chain,
        Err(error) => {
            print::error(&format!("holdfast: audit log unreadable: {}: {error}", path.display()));
            return EXIT_START_FAILED;
        }
    };
    let AuditChain { files, lines, start, head, has_expected, break_count, mut breaks } = chain;
    if expected.is_some() && !has_expected {
        breaks.push("expected hash not found: the log was rewritten or cut short, or that line has expired".to_owned());
    }
    let (result, code) = if breaks.is_empty() { ("whole", EXIT_OK) } else { ("broken", EXIT_BROKEN) };
    breaks.push(format!("{result}: {lines} lines in {files} files, {break_count} breaks"));
    breaks.extend((lines > 0).then(|| format!("first line: {}", start.escape_debug())));
    breaks.extend((code == EXIT_OK && lines > 0).then(|| format!("last hash: {head}")));
    Some(print::output(&breaks.join("\n"))).filter(|printed| *printed != EXIT_OK).unwrap_or(code)
}

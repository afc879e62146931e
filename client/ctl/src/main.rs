//! `holdfastctl`: the command-line client of Holdfast, with the commands, flags and output of etcdctl.
//!
//! ```text
//! cli/          the whole command line: parser, --help, advice after a failure
//! commands/     one module for each command: its arguments, its execution, its output
//! session/      what a command runs with: the client, and the endpoints of members
//! flags/        global flags, and arguments that several commands take
//! output/       output formats: simple (etcdctl's lines), json (etcdctl's objects), table
//! input         passwords from the terminal
//! interruption  signals that end a command
//! failure       error messages and exit codes
//! text          escapes stored text
//! ```
//!
//! A module imports only those below it, except that `completion` and `man` read the definition in `cli`.

mod cli;
mod commands;
mod failure;
mod flags;
mod input;
mod interruption;
mod output;
mod session;
mod text;

use std::process::ExitCode;

use clap::FromArgMatches as _;

use crate::cli::{Cli, help};
use crate::commands::coordination::lock::watchdog;
use crate::failure::{Advice, Failure};
use crate::session::Session;

fn main() -> ExitCode {
    if std::env::args_os().skip(1).eq([watchdog::ARGUMENT]) {
        watchdog::run();
        return ExitCode::SUCCESS;
    }
    let cli = match help::command().try_get_matches().and_then(|matches| Cli::from_arg_matches(&matches)) {
        Ok(cli) => cli,
        Err(error) => return failure::usage(&error),
    };
    let advice = Advice::of(&cli);
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(error) => return Failure::error(format!("start failed: {error}")).report(advice),
    };
    let outcome = runtime.block_on(run(cli));
    // A DNS lookup may still block a thread; do not wait for it.
    runtime.shutdown_background();
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => failure.report(advice),
    }
}

async fn run(cli: Cli) -> Result<(), Failure> {
    cli.check()?;
    let has_key = cli.globals.request.has_key();
    let session = Session::open(cli.globals)?;
    commands::execute(&session, cli.command).await?;
    let stats = session.client.stats();
    if has_key && stats.replays > 0 {
        let by = if stats.hedges + stats.retries > 0 { ", perhaps by this command's first attempt" } else { "" };
        failure::warn(&format!(
            "Note: executed earlier with this idempotency key{by}; this is the response of that time"
        ));
    }
    Ok(())
}

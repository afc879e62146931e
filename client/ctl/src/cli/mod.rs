//! The command line as a whole: its parser, its help, and the advice after a failure.
//!
//! The flags are defined in `flags` and `commands`. Tests check that every command has an example and is run against a
//! cluster, and that no argument shares its id with a global flag.

mod advice;
pub(crate) mod help;

use clap::Parser;

use crate::commands::coordination::lease::LeaseCommand;
use crate::commands::{Command, VERSION};
use crate::failure::Failure;
use crate::flags::Globals;

/// Command-line client of Holdfast, a replicated key-value store. Also works with etcd v3 servers.
#[derive(Debug, Parser)]
#[command(name = "holdfastctl", version = VERSION, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) globals: Globals,
    #[command(subcommand)]
    pub(crate) command: Command,
}

impl Cli {
    /// Rejects an idempotency key for a command that is not exactly one write.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        let command = &self.command;
        let is_lease_write =
            matches!(command, Command::Lease(LeaseCommand::Grant { .. } | LeaseCommand::Revoke { .. }));
        let is_one_write =
            is_lease_write || matches!(command, Command::Put(_) | Command::Add(_) | Command::Del(_) | Command::Txn(_));
        if self.globals.request.has_key() && !is_one_write {
            return Err(Failure::args(
                "--idempotency-key is only for put, add, del, txn, lease grant and lease revoke",
            ));
        }
        Ok(())
    }
}

#[cfg(test)]
mod advised;
#[cfg(test)]
mod tests;

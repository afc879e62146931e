//! `jepsen`: checks recorded histories, runs workloads under faults, and measures failovers.
//! See `docs/internals/testing.md`.

mod check;
#[cfg(not(madsim))]
mod run;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
#[cfg(not(madsim))]
use holdfast_jepsen::corruption::{self, CorruptionArgs};
#[cfg(not(madsim))]
use holdfast_jepsen::failover::{self, FailoverArgs, StabilityArgs};
#[cfg(not(madsim))]
use holdfast_jepsen::soak::{self, SoakArgs};

#[derive(Parser)]
#[command(name = "jepsen", about = "Checks recorded histories, runs fault campaigns, and measures failovers")]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    Check(check::Check),
    #[cfg(not(madsim))]
    Run(run::Run),
    #[cfg(not(madsim))]
    Failover(FailoverArgs),
    #[cfg(not(madsim))]
    Stability(StabilityArgs),
    #[cfg(not(madsim))]
    Corruption(CorruptionArgs),
    #[cfg(not(madsim))]
    Soak(SoakArgs),
}

fn main() -> ExitCode {
    match Cli::parse().command {
        Command::Check(check) => check.run(),
        #[cfg(not(madsim))]
        Command::Run(run) => run.run(),
        #[cfg(not(madsim))]
        Command::Failover(args) => failover::main(&args),
        #[cfg(not(madsim))]
        Command::Stability(args) => failover::stability_main(&args),
        #[cfg(not(madsim))]
        Command::Corruption(args) => corruption::main(&args),
        #[cfg(not(madsim))]
        Command::Soak(args) => soak::main(&args),
    }
}

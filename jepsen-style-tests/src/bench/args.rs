//! Command line of the benchmarks.

use std::num::NonZeroUsize;
use std::path::PathBuf;
use std::time::Duration;

use clap::{Arg, Parser, Subcommand, value_parser};

use crate::bench::cases::{CONNECTIONS_MAX, Through, workload_help};
use crate::bench::target::BenchKind;
use crate::bench::{large, overhead};

const PATH_OPTIONS: [&str; 4] = ["--holdfast", "--etcd", "--folder", "--json"];

#[derive(Parser)]
#[command(name = "bench", about = "Drives a Holdfast cluster and an etcd cluster in turn with the same load")]
#[command(args_conflicts_with_subcommands = true)]
pub struct Cli {
    #[command(flatten)]
    pub args: Args,
    #[command(subcommand)]
    pub command: Option<BenchCommand>,
}

#[derive(Subcommand)]
pub enum BenchCommand {
    /// Every feature through every interface, with and without TLS and users, at two sizes: the worst ratios first
    #[command(mut_arg("seed", random_by_default))]
    Features(super::features::FeatureArgs),
    /// What the archive, the scrub, idempotency keys or a large state cost clients: short runs with it and without
    Overhead(overhead::OverheadArgs),
    /// Up to ten times the load that each server can serve: goodput, and the latency of locks and keep-alives
    Overload(super::overload::OverloadArgs),
    /// Members in three zones, with a delay between them: latency in round trips, through leader and follower
    Zones(Args),
    /// First pages of lists, many watchers, thousands of clients, one client, an idle cluster, and memory
    Workloads(Args),
    /// One run with millions of keys: rates, lists, memory, disk, restart, and catch-up of a new member
    Large(large::LargeArgs),
    /// The null server, which answers every request and stores nothing. It takes the command line of `holdfast`, so
    /// that it is started like the other contenders.
    #[command(name = "serve", hide = true)]
    NullServer {
        #[arg(allow_hyphen_values = true)]
        flags: Vec<String>,
    },
}

// Options of the table of cases. Each one replaces a value of the table.
#[derive(clap::Args, Clone)]
pub struct Args {
    #[arg(long = "workload", value_delimiter = ',', value_name = "NAME", help = workload_help())]
    pub workloads: Vec<String>,
    /// Numbers of closed-loop clients, or of watchers [default: by workload]
    #[arg(long, value_delimiter = ',', value_name = "N", value_parser = value_parser!(u32).range(1..=10_000))]
    pub clients: Vec<u32>,
    /// Value sizes in bytes [default: by workload]
    #[arg(long, value_delimiter = ',', value_name = "BYTES", value_parser = value_parser!(u32).range(1..=1_000_000))]
    pub value_bytes: Vec<u32>,
    /// Round trips between members, in milliseconds [default: 1,4,20 for zones, otherwise no delay]
    #[arg(long, value_delimiter = ',', value_name = "MS", value_parser = value_parser!(u32).range(1..=200))]
    pub round_trip_ms: Vec<u32>,
    /// The members that the clients talk to [default: leader,follower for zones, otherwise all]
    #[arg(long, value_delimiter = ',', value_name = "ROLE")]
    pub through: Vec<Through>,
    /// Measured seconds of each run, such as 0.5 [default: 1 to 3, by workload]
    #[arg(long, value_parser = parse_seconds)]
    pub seconds: Option<Duration>,
    /// Seconds of the same load before each measured window [default: 0.2 to 1, by workload]
    #[arg(long, value_parser = parse_seconds)]
    pub warm_up: Option<Duration>,
    /// Runs of each case, for each server [default: 5 for zones and workloads, otherwise 3]
    #[arg(long, value_parser = value_parser!(u32).range(1..=100))]
    pub rounds: Option<u32>,
    /// Compact all history at this interval in runs with writes that last longer [default: only between runs]
    #[arg(long, value_parser = value_parser!(u32).range(1..=600))]
    pub compact_seconds: Option<u32>,
    /// Short run: one round of at most a second, one value size, two numbers of clients; other options take precedence
    #[arg(long)]
    pub quick: bool,
    /// Keys in the store, each drawn with the same probability [default: 20000 for workloads, otherwise 10000]
    #[arg(long, value_parser = value_parser!(u32).range(1..=100_000_000))]
    pub keys: Option<u32>,
    /// HTTP/2 connections at most; with fewer clients, one connection each
    #[arg(long, default_value_t = CONNECTIONS_MAX, value_parser = value_parser!(u32).range(1..=1_000))]
    pub connections: u32,
    /// Leave out the null server, which stores nothing; zones and workloads always do
    #[arg(long)]
    pub no_ceiling: bool,
    #[command(flatten)]
    pub setup: BenchSetup,
}

/// Options of all benchmarks: servers, data folder and output.
#[derive(clap::Args, Clone)]
pub struct BenchSetup {
    /// Measure only one of the servers
    #[arg(long, value_name = "SERVER")]
    pub only: Option<BenchKind>,
    /// Seed of keys, values and request order
    #[arg(long, default_value_t = 1)]
    pub seed: u64,
    /// Threads of the load generator [default: one per core]
    #[arg(long)]
    pub threads: Option<NonZeroUsize>,
    /// The holdfast binary [default: the one beside this program]
    #[arg(long, env = "HOLDFAST_BENCH_HOLDFAST", value_name = "FILE")]
    pub holdfast: Option<PathBuf>,
    /// The etcd binary [default: the newest of `make peers` and the PATH]
    #[arg(long, env = "HOLDFAST_BENCH_ETCD", value_name = "FILE")]
    pub etcd: Option<PathBuf>,
    /// Parent of the temporary data directory; must be on a real disk
    #[arg(long, default_value = "target", value_name = "FOLDER")]
    pub folder: PathBuf,
    /// Keep the data and logs of the servers
    #[arg(long)]
    pub keep: bool,
    /// Write every run to this file, as JSON
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,
}

fn random_by_default(seed: Arg) -> Arg {
    seed.default_value(rand::random::<u32>().to_string())
        .hide_default_value(true)
        .help("Seed of keys, values and request order [default: a random one]")
}

pub fn parse_seconds(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.parse().ok().filter(|seconds| (0.0..=600.0).contains(seconds));
    seconds.map(Duration::from_secs_f64).ok_or("not a number from 0 to 600")
}

/// The command that repeats a measurement with these arguments. Paths are specific to the machine.
pub fn command_without_paths(words: impl Iterator<Item = String>) -> String {
    let mut is_path = false;
    let kept = words.filter(|word| {
        if word.starts_with("--") {
            is_path = PATH_OPTIONS.iter().any(|option| word.split('=').next() == Some(option));
        }
        !is_path
    });
    format!("make bench BENCH='{}'", kept.collect::<Vec<_>>().join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn printed_command_has_no_paths() {
        let given = "zones --rounds 2 --etcd there --folder=here --only etcd --json a.json";
        let command = command_without_paths(given.split(' ').map(str::to_owned));
        assert_eq!(command, "make bench BENCH='zones --rounds 2 --only etcd'");
    }
}

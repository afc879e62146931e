//! The benchmark: Holdfast and etcd under the same load, on the same disk and CPU.
//!
//! ```text
//!   features    every feature through every interface, the worst ratios first
//!   cases       the table of what is measured: rates, zones and other workloads
//!   runner      for each case and round, one contender after another
//!   report      medians and paired ratios, in the Markdown of `table`
//!   args        command line
//!   target      the contenders: Holdfast, an etcd found on the machine, and `null_server`, which stores nothing
//!   cluster     three members of one contender, in a `ProcessCluster` of the testbed
//!   load        one run of closed-loop clients: warm-up, window, stragglers
//!   watchers    one run of many watchers
//!   connection  their calls, directly on HTTP/2
//!   dataset     keys, values and requests
//!   latency     exact percentiles
//!   host        the machine, its processes, and what they use
//!
//! Benchmarks that do not compare servers in rounds, and so are not in the table:
//!   overhead    Holdfast with and without its archive, a running scrub, or a large state
//!   overload    open-loop load beyond capacity
//!   large       one run with millions of keys
//! ```
//!
//! What makes the numbers comparable:
//!
//! - Keys, values and order of requests are the same for every contender, from one seed.
//! - Contenders alternate within seconds (A B C, then C B A), and a ratio compares two runs of one round, so a drift in
//!   machine speed affects both.
//! - Every response is checked: key and length of the value; the revision must grow by at least the acknowledged puts;
//!   at the end, values written through one member are read back through each.
//! - CPU is measured over the same window as the requests. The generator shares the cores, so its own CPU is printed
//!   too, and the null server shows the highest possible rate.
//! - Every wait has a limit, and all started processes are killed, unless the benchmark itself gets `kill -9`.

mod args;
mod cases;
mod cluster;
mod connection;
mod dataset;
mod error;
mod features;
mod host;
mod large;
mod latency;
mod load;
mod null_server;
mod overhead;
mod overload;
mod report;
mod runner;
mod table;
mod target;
mod watchers;

use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use serde::Serialize;
use tokio::signal::unix::{SignalKind, signal};

use args::{BenchCommand, BenchSetup, Cli};
use cases::Suite;
pub use error::BenchError;
pub(crate) use host::disk_usage::allocated_bytes;
pub(crate) use host::machine::{circumstances, cores, load_average};
pub(crate) use host::proc_stat::{ThreadTimes, resident_bytes};
pub(crate) use table::{Table, median};
pub(crate) use target::{etcd_version, etcds, numbers};

pub fn main() -> ExitCode {
    let cli = Cli::parse();
    let setup = match &cli.command {
        Some(BenchCommand::Overhead(args)) => &args.setup,
        Some(BenchCommand::Overload(args)) => &args.setup,
        Some(BenchCommand::Zones(args) | BenchCommand::Workloads(args)) => &args.setup,
        Some(BenchCommand::Large(args)) => &args.setup,
        Some(BenchCommand::Features(args)) => &args.setup,
        Some(BenchCommand::NullServer { .. }) | None => &cli.args.setup,
    };
    if let Err(error) = check_json_path(setup) {
        return failed(&error);
    }
    let threads = setup.threads.map_or_else(host::machine::cores, usize::from);
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(threads).enable_all().build();
    let runtime = match runtime {
        Ok(runtime) => runtime,
        Err(error) => return failed(&BenchError::Runtime(error)),
    };
    let done = match cli.command {
        Some(BenchCommand::NullServer { flags }) => runtime.block_on(null_server::serve(&flags)).map(|()| 0),
        Some(BenchCommand::Overhead(args)) => runtime.block_on(until_signalled(overhead::measure(args))),
        Some(BenchCommand::Overload(args)) => runtime.block_on(until_signalled(overload::measure(args))),
        Some(BenchCommand::Zones(args)) => runtime.block_on(until_signalled(runner::measure(Suite::Zones, args))),
        Some(BenchCommand::Workloads(args)) => {
            runtime.block_on(until_signalled(runner::measure(Suite::Workloads, args)))
        }
        Some(BenchCommand::Large(args)) => runtime.block_on(until_signalled(large::measure(args))),
        Some(BenchCommand::Features(args)) => runtime.block_on(until_signalled(features::measure(args))),
        None => runtime.block_on(until_signalled(runner::measure(Suite::Rates, cli.args))),
    };
    match done {
        Ok(0) => ExitCode::SUCCESS,
        Ok(errors) => {
            eprintln!("bench: {errors} failed requests (listed above); do not compare these numbers");
            ExitCode::from(2)
        }
        Err(error) => failed(&error),
    }
}

fn failed(error: &BenchError) -> ExitCode {
    eprintln!("bench: {error}");
    ExitCode::FAILURE
}

/// Cancellation kills the processes it started.
async fn until_signalled(benchmark: impl Future<Output = Result<u64, BenchError>>) -> Result<u64, BenchError> {
    let mut terminate = signal(SignalKind::terminate()).map_err(BenchError::Runtime)?;
    let mut hang_up = signal(SignalKind::hangup()).map_err(BenchError::Runtime)?;
    tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => Err(BenchError::Interrupted),
        _ = terminate.recv() => Err(BenchError::Interrupted),
        _ = hang_up.recv() => Err(BenchError::Interrupted),
        done = benchmark => done,
    }
}

/// A wrong path must not cost the whole run. The file may be in the folder for the data, which is created later.
fn check_json_path(setup: &BenchSetup) -> Result<(), BenchError> {
    let parent = setup.json.as_deref().and_then(Path::parent).filter(|parent| !parent.as_os_str().is_empty());
    let Some(path) = parent.filter(|parent| !setup.folder.starts_with(parent)) else { return Ok(()) };
    path.read_dir().map(drop).map_err(|source| BenchError::File { path: path.to_owned(), source })
}

/// Prints the tables. With `--json`, also writes every run to that file.
fn print_results(setup: &BenchSetup, tables: &str, record: &impl Serialize) -> Result<(), BenchError> {
    println!("\n{tables}");
    let Some(path) = &setup.json else { return Ok(()) };
    let json = serde_json::to_vec_pretty(record).map_err(BenchError::Json)?;
    std::fs::write(path, json).map_err(|source| BenchError::File { path: path.clone(), source })
}

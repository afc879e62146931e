//! Measures how long writes fail after a failure of the leader, for Holdfast and etcd in one run.
//!
//! ```text
//!   args      command line
//!   event     the failures of the leader
//!   stream    the clients: a write every few milliseconds
//!   campaign  for each failure: a cluster of each server, then rounds on them in turn
//!   record    the results, in a file from which an interrupted run continues
//!   report    the table
//!   plot      the diagram
//! ```
//!
//! What makes the numbers comparable:
//!
//! - Writes are sent at a constant rate by Holdfast's own client, with its defaults, to either server. None waits for
//!   another, so an outage does not reduce the number of requests that meet it.
//! - The *outage* is the longest time without any acknowledged write in a round. It needs only one clock, and a single
//!   early response followed by silence does not shorten it.
//! - Every request counts in the round in which it was sent, with the outcome reported to its caller.
//! - Members reach one another through the proxies of `testbed/process/links`; clients connect directly.
//! - A round begins when all members agree on the leader, and after a failure's rounds the replicas must be equal.

mod args;
mod campaign;
mod failure;
mod plot;
mod record;
mod report;
mod stream;

pub use args::FailoverArgs;

use std::process::ExitCode;

use thiserror::Error;

use crate::testbed::process::block_on_until_signal;

#[derive(Debug, Error)]
pub enum FailoverError {
    #[error("not a working etcd: {program}; name its binary with --etcd", program = .0.display())]
    NoEtcd(std::path::PathBuf),
    #[error("{path}: {source}", path = .path.display())]
    File { path: std::path::PathBuf, source: std::io::Error },
    #[error("invalid record: {path}: {source}", path = .path.display())]
    Record { path: std::path::PathBuf, source: serde_json::Error },
    #[error("record of another run: {path} has {there}, not {here}; use another file", path = .path.display())]
    OtherServers { path: std::path::PathBuf, there: String, here: String },
    #[error("interrupted; run again with the same --record to continue")]
    Interrupted,
}

pub fn main(args: &FailoverArgs) -> ExitCode {
    match block_on_until_signal(measure(args)).unwrap_or(Err(FailoverError::Interrupted)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("jepsen failover: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn measure(args: &FailoverArgs) -> Result<(), FailoverError> {
    let record = campaign::run(args).await?;
    println!("\n{}", report::render(&record));
    if let Some(path) = &args.plot {
        let file = |source| FailoverError::File { path: path.clone(), source };
        std::fs::write(path, plot::svg(&record)).map_err(file)?;
    }
    Ok(())
}

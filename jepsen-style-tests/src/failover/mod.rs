//! Measures how long writes stop after the failure of a member, and under disturbances without a failure.
//!
//! ```text
//!   args         command line
//!   setup        a contender: one server's cluster, and a writer
//!   writer       plain gRPC, the Rust client, or the agent
//!   stream       a write every few milliseconds, and the `gaps` between the acknowledgements
//!
//! jepsen failover
//!   failure      the failures of a member; `ballast` makes a leader large
//!   campaign     for each failure: a cluster for each contender, then rounds on them in turn
//!   record       the results, in a file from which an interrupted run continues; shown by `report` and `plot`
//!   agent_cost   the agent's latency and memory
//!
//! jepsen stability
//!   disturbance  busy cores, a CPU quota, stalling disks, bad links
//!   stability    for each disturbance: all contenders at the same time
//! ```
//!
//! What makes the numbers comparable:
//!
//! - Both servers get the plain writer, which knows nothing of either. The other writers have their own clusters,
//!   because a waiting write speeds up an election for all clients.
//! - Writes are sent at a constant rate. None waits for another, so an outage does not reduce the number of requests
//!   that meet it.
//! - The *outage* of a round is the longest time without any acknowledged write. It needs only one clock, and a single
//!   early response followed by silence does not shorten it.
//! - Every call counts in the round in which it was sent, with the outcome reported to its caller.
//! - Only link faults put the proxies of `testbed/process/links` between the members. Clients connect directly.
//! - A round begins when all members agree on the leader, and after a failure's rounds the replicas must be equal.

mod agent_cost;
mod args;
mod ballast;
mod campaign;
mod disturbance;
mod failure;
mod gaps;
mod plot;
mod record;
mod report;
mod setup;
mod stability;
mod stream;
mod writer;

pub use args::{FailoverArgs, StabilityArgs};

use std::process::ExitCode;

use thiserror::Error;

use crate::testbed::process::block_on_until_signal;

#[derive(Debug, Error)]
pub enum FailoverError {
    #[error("not a working etcd: {program}; name its binary with --etcd", program = .0.display())]
    NoEtcd(std::path::PathBuf),
    #[error("not a file: {program}; name a holdfast binary with --holdfast", program = .0.display())]
    NoHoldfast(std::path::PathBuf),
    #[error("cost of the agent not measured: {0}")]
    AgentCost(String),
    #[error("{path}: {source}", path = .path.display())]
    File { path: std::path::PathBuf, source: std::io::Error },
    #[error("invalid record: {path}: {source}", path = .path.display())]
    Record { path: std::path::PathBuf, source: serde_json::Error },
    #[error("record of another run: {path} has {there}, not {here}; use another file", path = .path.display())]
    OtherServers { path: std::path::PathBuf, there: String, here: String },
    #[error("interrupted; `jepsen failover` continues if it gets the same --record")]
    Interrupted,
}

pub fn main(args: &FailoverArgs) -> ExitCode {
    run(measure(args))
}

pub fn stability_main(args: &StabilityArgs) -> ExitCode {
    run(stability::measure(args))
}

fn run(measurement: impl Future<Output = Result<(), FailoverError>>) -> ExitCode {
    match block_on_until_signal(measurement).unwrap_or(Err(FailoverError::Interrupted)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("jepsen: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn measure(args: &FailoverArgs) -> Result<(), FailoverError> {
    let contenders = args.servers.contenders(&args.writers)?;
    let record = campaign::run(args, &contenders).await?;
    println!("{}", report::render(&record));
    if let Some(path) = &args.plot {
        let file = |source| FailoverError::File { path: path.clone(), source };
        std::fs::write(path, plot::svg(&record)).map_err(file)?;
    }
    for contender in contenders.iter().filter(|contender| contender.target.writer == writer::Writer::Agent) {
        println!("{}", agent_cost::measure(contender).await.map_err(FailoverError::AgentCost)?);
    }
    Ok(())
}

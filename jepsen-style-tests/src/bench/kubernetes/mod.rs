//! Benchmark with the load of a Kubernetes control plane.
//!
//! ```text
//!   args        command line
//!   requests    keys, values and requests as Kubernetes' API server sends them
//!   schedule    when each request is due, from a seed
//!   api_server  connections of one API server, its transactions and lists
//!   watches     watches, each of which must receive all its events
//!   run         one run: the scheduled requests and the watches, against one cluster
//!   search      search for the highest sustained rate
//!   campaign    fills the clusters and measures them in turns
//!   report      tables
//! ```

mod api_server;
mod args;
mod campaign;
mod report;
mod requests;
mod run;
mod schedule;
mod search;
mod watches;

pub use args::KubernetesArgs;

use crate::bench::error::BenchError;
use crate::bench::print_results;

/// Returns the number of failed requests at the planned rate.
pub async fn measure(args: KubernetesArgs) -> Result<u64, BenchError> {
    let record = campaign::run(&args).await?;
    print_results(&args.setup, &report::render(&record), &record)?;
    Ok(record.errors())
}

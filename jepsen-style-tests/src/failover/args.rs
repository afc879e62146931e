//! Command-line arguments of `jepsen failover`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::value_parser;

use super::FailoverError;
use super::failure::LeaderFailure;
use super::record::FailoverTarget;
use crate::bench;
use crate::testbed::process::{ProcessClusterSpec, Server, holdfast_bin};

/// Measures how long writes fail after a failure of the leader, for Holdfast and etcd
#[derive(clap::Args, Clone)]
pub struct FailoverArgs {
    /// Rounds of each event, for each server
    #[arg(long, default_value_t = 100, value_parser = value_parser!(u32).range(1..=10_000))]
    pub rounds: u32,
    /// Failures of the leader [default: all that this machine supports]
    #[arg(long = "event", value_delimiter = ',', value_name = "EVENT")]
    pub events: Vec<LeaderFailure>,
    /// An etcd binary to measure beside Holdfast; may be repeated [default: those of `make peers` and the PATH]
    #[arg(long, value_name = "FILE")]
    pub etcd: Vec<PathBuf>,
    /// The holdfast binary [default: the one beside this program]
    #[arg(long, value_name = "FILE")]
    pub holdfast: Option<PathBuf>,
    /// Measure only etcd
    #[arg(long)]
    pub only_etcd: bool,
    /// Milliseconds between two writes
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..=1000))]
    pub every_ms: u64,
    /// Milliseconds that a pause, a partition or a hung disk lasts; above 2500, so that hung requests can be detected
    #[arg(long, default_value_t = 3000, value_parser = value_parser!(u64).range(500..=60_000))]
    pub fault_ms: u64,
    /// Save the results after each round, and continue from those already in the file
    #[arg(long, value_name = "FILE.json")]
    pub record: Option<PathBuf>,
    /// Draw the outages
    #[arg(long, value_name = "FILE.svg")]
    pub plot: Option<PathBuf>,
}

impl FailoverArgs {
    pub(super) fn fault(&self) -> Duration {
        Duration::from_millis(self.fault_ms)
    }

    pub(super) fn every(&self) -> Duration {
        Duration::from_millis(self.every_ms)
    }

    /// In the order of the first round.
    pub(super) fn contenders(&self) -> Result<Vec<(FailoverTarget, ProcessClusterSpec)>, FailoverError> {
        let spec =
            |server, program: &Path| ProcessClusterSpec::of(server, 3).program(program.to_owned()).proxied_peers(1);
        let mut all = Vec::new();
        if !self.only_etcd {
            let program = self.holdfast.clone().unwrap_or_else(holdfast_bin);
            let label = format!("Holdfast {}", env!("CARGO_PKG_VERSION"));
            all.push((FailoverTarget { label, is_etcd: false }, spec(Server::Holdfast, &program)));
        }
        for (version, program) in self.etcds()? {
            let contender = FailoverTarget { label: format!("etcd {version}"), is_etcd: true };
            if !all.iter().any(|(other, _)| *other == contender) {
                all.push((contender, spec(Server::Etcd, &program)));
            }
        }
        Ok(all)
    }

    fn etcds(&self) -> Result<Vec<(String, PathBuf)>, FailoverError> {
        if self.etcd.is_empty() {
            return Ok(bench::etcds());
        }
        let versioned = |program: &PathBuf| {
            let version = bench::etcd_version(program).ok_or_else(|| FailoverError::NoEtcd(program.clone()))?;
            Ok((version, program.clone()))
        };
        self.etcd.iter().map(versioned).collect()
    }
}

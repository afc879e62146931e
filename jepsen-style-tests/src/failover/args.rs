//! Command-line arguments of `jepsen failover` and `jepsen stability`.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::value_parser;

use super::FailoverError;
use super::disturbance::Disturbance;
use super::failure::MemberFailure;
use super::record::FailoverTarget;
use super::setup::Contender;
use super::writer::Writer;
use crate::bench;
use crate::testbed::process::{ProcessClusterSpec, Server, holdfast_bin};

/// Measures how long writes stop after the failure of a member, for Holdfast and etcd
#[derive(clap::Args, Clone)]
pub struct FailoverArgs {
    /// Rounds of each event, for each server and writer
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u32).range(1..=10_000))]
    pub rounds: u32,
    /// Failures
    #[arg(long = "event", value_delimiter = ',', value_name = "EVENT")]
    #[arg(default_value = "none,kill,kill-large,pause,cut,stop,pause-follower")]
    pub events: Vec<MemberFailure>,
    /// How calls reach Holdfast; with the agent, its cost is measured too
    #[arg(long = "writer", value_delimiter = ',', value_name = "WRITER", default_value = "plain,client,agent")]
    pub writers: Vec<Writer>,
    #[command(flatten)]
    pub servers: ServerArgs,
    /// Milliseconds between two writes
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..=100))]
    pub every_ms: u64,
    /// Milliseconds that a pause, a partition or a hung disk lasts at least; it goes on until writes succeed again
    #[arg(long, default_value_t = 1000, value_parser = value_parser!(u64).range(500..=60_000))]
    pub fault_ms: u64,
    /// Save the results after each round, and continue from those already in the file
    #[arg(long, value_name = "FILE.json")]
    pub record: Option<PathBuf>,
    /// Draw the outages
    #[arg(long, value_name = "FILE.svg")]
    pub plot: Option<PathBuf>,
}

/// Counts elections and the time without writes under disturbances in which no member fails
#[derive(clap::Args, Clone)]
pub struct StabilityArgs {
    /// Duration of each disturbance; all servers run at the same time
    #[arg(long, default_value_t = 30, value_parser = value_parser!(u64).range(1..=1440))]
    pub minutes: u64,
    /// Disturbances, one after another
    #[arg(long = "disturbance", value_delimiter = ',', value_name = "DISTURBANCE")]
    #[arg(default_value = "idle,cpu,quota,disk,links")]
    pub disturbances: Vec<Disturbance>,
    #[command(flatten)]
    pub servers: ServerArgs,
    /// Milliseconds between two writes
    #[arg(long, default_value_t = 20, value_parser = value_parser!(u64).range(1..=1000))]
    pub every_ms: u64,
    /// CPU time of each member under the quota, in milliseconds per 100 ms
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u64).range(1..=100))]
    pub quota_ms: u64,
}

#[derive(clap::Args, Clone)]
pub struct ServerArgs {
    /// A holdfast binary; may be repeated [default: the one beside this program]
    #[arg(long, value_name = "FILE")]
    holdfast: Vec<PathBuf>,
    /// An etcd binary; may be repeated [default: the newest of `make peers` and the PATH]
    #[arg(long, value_name = "FILE")]
    etcd: Vec<PathBuf>,
    /// Measure only Holdfast
    #[arg(long, conflicts_with = "etcd")]
    no_etcd: bool,
}

impl FailoverArgs {
    pub(super) fn fault(&self) -> Duration {
        Duration::from_millis(self.fault_ms)
    }

    pub(super) fn every(&self) -> Duration {
        Duration::from_millis(self.every_ms)
    }
}

impl ServerArgs {
    /// Each Holdfast with each writer, and each etcd with the plain one. In the order of the first round.
    pub(super) fn contenders(&self, writers: &[Writer]) -> Result<Vec<Contender>, FailoverError> {
        let contender = |server, program: &Path, label, writer| Contender {
            target: FailoverTarget { label, writer },
            spec: ProcessClusterSpec::of(server, 3).program(program.to_owned()),
        };
        let mut all = Vec::new();
        for program in self.holdfasts() {
            if !program.is_file() {
                return Err(FailoverError::NoHoldfast(program));
            }
            let name = if self.holdfast.len() > 1 { program.display().to_string() } else { "Holdfast".to_owned() };
            for &writer in writers {
                let suffix = match writer {
                    Writer::Plain => "",
                    Writer::Client => ", Rust client",
                    Writer::Agent => ", agent",
                };
                all.push(contender(Server::Holdfast, &program, format!("{name}{suffix}"), writer));
            }
        }
        for (version, program) in self.etcds()? {
            all.push(contender(Server::Etcd, &program, format!("etcd {version}"), Writer::Plain));
        }
        Ok(all)
    }

    /// At least one.
    pub(super) fn holdfasts(&self) -> Vec<PathBuf> {
        if self.holdfast.is_empty() { vec![holdfast_bin()] } else { self.holdfast.clone() }
    }

    fn etcds(&self) -> Result<Vec<(String, PathBuf)>, FailoverError> {
        if self.etcd.is_empty() && !self.no_etcd {
            return Ok(Vec::from_iter(bench::etcds().into_iter().max_by_key(|(version, _)| bench::numbers(version))));
        }
        let versioned = |program: &PathBuf| {
            let version = bench::etcd_version(program).ok_or_else(|| FailoverError::NoEtcd(program.clone()))?;
            Ok((version, program.clone()))
        };
        self.etcd.iter().map(versioned).collect()
    }
}

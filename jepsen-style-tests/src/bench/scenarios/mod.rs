//! Benchmarks that compare Holdfast with etcd in one situation each.
//!
//! ```text
//!   zones      a delay between the members
//!   workloads  first pages, watchers, thousands of clients, one client, an idle cluster, memory
//!   watchers   the load of the watch workload
//!   large      one run with millions of keys
//! ```
//!
//! This file has what they share: the options, the alternating rounds, and the cells of their tables.

pub mod large;
mod watchers;
pub mod workloads;
pub mod zones;

use std::fmt::{Display, Write as _};
use std::time::Duration;

use clap::value_parser;
use serde::Serialize;

use super::args::BenchSetup;
use super::campaign::{lost_writes, run_alone, target_order};
use super::cluster::BenchCluster;
use super::error::BenchError;
use super::host::machine::Machine;
use super::host::proc_stat;
use super::load::{ErrorCount, Measured, add_errors};
use super::report::error_table;
use super::table::{Spread, median, ms, number, ratio};
use super::target::{BenchKind, BenchTarget, Ceiling};

const VALUE_BYTES: u32 = 256;
const CONNECTIONS_MAX: u32 = 64;
/// Of a run in which the leader changes.
const ATTEMPTS_MAX: u32 = 3;
const PATH_OPTIONS: [&str; 4] = ["--holdfast", "--etcd", "--folder", "--json"];

#[derive(clap::Args, Clone)]
pub struct RoundArgs {
    /// Measured seconds of each run, such as 0.5 [default: 1 or 2, by workload]
    #[arg(long, value_parser = parse_seconds)]
    seconds: Option<Duration>,
    /// Seconds of the same load before each measured window [default: 0.2 to 1, by workload]
    #[arg(long, value_parser = parse_seconds)]
    warm_up: Option<Duration>,
    /// Runs of each case, for each server [default: 5]
    #[arg(long, value_parser = value_parser!(u32).range(1..=100))]
    rounds: Option<u32>,
    /// Short run: one round; explicit options take precedence
    #[arg(long)]
    quick: bool,
    #[command(flatten)]
    pub setup: BenchSetup,
}

impl RoundArgs {
    fn rounds(&self) -> u32 {
        self.rounds.unwrap_or(if self.quick { 1 } else { 5 })
    }
}

fn parse_seconds(text: &str) -> Result<Duration, &'static str> {
    let seconds = text.parse().ok().filter(|seconds| (0.0..=600.0).contains(seconds));
    seconds.map(Duration::from_secs_f64).ok_or("not a number from 0 to 600")
}

/// Source of the tables, and the output of `--json`.
#[derive(Serialize)]
struct ScenarioRecord<R> {
    command: String,
    machine: Machine,
    contenders: Vec<BenchTarget>,
    runs: Vec<R>,
}

#[derive(Serialize)]
struct ScenarioRun<C> {
    kind: BenchKind,
    case: C,
    round: u32,
    measured: Measured,
    /// Of all members, when the run is over.
    resident_afterwards_bytes: u64,
    /// Attempts that were discarded, because the leader changed.
    discarded: u32,
}

impl<R> ScenarioRecord<R> {
    fn new(setup: &BenchSetup) -> Result<Self, BenchError> {
        let mut contenders = BenchTarget::all(setup, Ceiling::Omitted)?;
        contenders.retain(|contender| contender.kind != BenchKind::Null);
        if contenders.is_empty() {
            return Err(BenchError::NoServer { what: "a store", hint: "use --only with holdfast or etcd" });
        }
        let with_path = |source| BenchError::File { path: setup.folder.clone(), source };
        std::fs::create_dir_all(&setup.folder).map_err(with_path)?;
        let command = command_without_paths(std::env::args().skip(1));
        Ok(Self { command, machine: Machine::inspect(&setup.folder)?, contenders, runs: Vec::new() })
    }

    /// A column for each contender.
    fn columns(&self, unit: &str) -> Vec<String> {
        self.contenders.iter().map(|contender| format!("{} {unit}", contender.kind).trim_end().to_owned()).collect()
    }

    fn heading(&self) -> String {
        let Self { command, machine, .. } = self;
        let labels: Vec<_> = self.contenders.iter().map(|contender| contender.label.as_str()).collect();
        let (date, commit, labels) = (&machine.date, machine.commit(), labels.join(", "));
        format!("`{command}`\n\n- {date}, commit {commit}; {labels}\n{}\n", machine.summary())
    }
}

/// Paths are specific to the machine.
fn command_without_paths(words: impl Iterator<Item = String>) -> String {
    let mut is_path = false;
    let kept = words.filter(|word| {
        if word.starts_with("--") {
            is_path = PATH_OPTIONS.iter().any(|option| word.split('=').next() == Some(option));
        }
        !is_path
    });
    format!("make bench BENCH='{}'", kept.collect::<Vec<_>>().join(" "))
}

impl<C: Copy + Display + PartialEq> ScenarioRecord<ScenarioRun<C>> {
    /// In each round, one cluster after another runs all `cases` while the others are stopped. `run` gets the cluster,
    /// its URLs with the leader's first, the case and the round.
    async fn take_turns(
        &mut self,
        clusters: &mut [BenchCluster],
        cases: &[C],
        rounds: u32,
        run: impl AsyncFn(&BenchCluster, Vec<String>, C, u32) -> Result<Measured, BenchError>,
    ) -> Result<(), BenchError> {
        for round in 0..rounds {
            for at in target_order(clusters.len(), round) {
                run_alone(clusters, at).await?;
                for &case in cases {
                    let attempt = async |cluster: &BenchCluster, urls| run(cluster, urls, case, round).await;
                    let (measured, discarded) = run_with_one_leader(&mut clusters[at], attempt).await?;
                    let (kind, pids) = (clusters[at].contender.kind, clusters[at].pids());
                    eprintln!(
                        "{case}, round {}/{rounds}: {kind:8} {:6.0}/s  p50 {:.2} ms  p99 {:.2} ms  CPU {:.1} %  \
                         errors {}",
                        round + 1,
                        measured.rate(),
                        ms(measured.latency.p50_us),
                        ms(measured.latency.p99_us),
                        measured.server_cpu_percent(),
                        measured.error_count(),
                    );
                    let resident_afterwards_bytes = proc_stat::resident_bytes(&pids);
                    self.runs.push(ScenarioRun { kind, case, round, measured, resident_afterwards_bytes, discarded });
                }
            }
        }
        Ok(())
    }

    fn errors(&self) -> u64 {
        self.runs.iter().map(|run| run.measured.error_count()).sum()
    }

    fn values(&self, kind: BenchKind, case: C, of: impl Fn(&ScenarioRun<C>) -> f64) -> Vec<f64> {
        self.runs.iter().filter(|run| run.kind == kind && run.case == case).map(of).collect()
    }

    /// A cell for each contender.
    fn medians(&self, case: C, of: impl Fn(&ScenarioRun<C>) -> f64, decimals: usize) -> Vec<String> {
        self.contenders.iter().map(|one| number(median(self.values(one.kind, case, &of)), decimals)).collect()
    }

    /// Holdfast's value divided by etcd's of the same round.
    fn ratio(&self, case: C, of: impl Fn(&ScenarioRun<C>) -> f64, spread: &Spread) -> String {
        let [ours, theirs] = [BenchKind::Holdfast, BenchKind::Etcd].map(|kind| self.values(kind, case, &of));
        ratio(ours.iter().zip(theirs).map(|(a, b)| a / b).filter(|ratio| ratio.is_finite()).collect(), spread)
    }

    /// `method` is Markdown lines for the heading.
    fn render(&self, method: &str, rounds: u32, table: &str) -> String {
        let mut text = self.heading();
        let discarded: u32 = self.runs.iter().map(|run| run.discarded).sum();
        // Writing to a string cannot fail.
        let _ = write!(
            text,
            "{method}\n- medians of {rounds} alternating rounds; a ratio is Holdfast's value divided by etcd's of the \
             same round; runs repeated because the leader changed: {discarded}\n\n{table}"
        );
        let name = |run: &ScenarioRun<C>| format!("{}, round {}", run.case, run.round + 1);
        text + &error_table(self.runs.iter().map(|run| (name(run), run.kind, &run.measured)))
    }
}

/// Repeats a run in which the leader changed, because part of it was an outage, and its clients talked to a member in
/// another role. Also returns the number of discarded attempts.
async fn run_with_one_leader(
    cluster: &mut BenchCluster,
    run: impl AsyncFn(&BenchCluster, Vec<String>) -> Result<Measured, BenchError>,
) -> Result<(Measured, u32), BenchError> {
    let mut discarded = 0;
    loop {
        let before = cluster.wait_replicated().await?;
        let mut measured = run(cluster, cluster.urls(before.leader)).await?;
        cluster.check()?;
        let after = cluster.wait_replicated().await?;
        if let Some(lost) = lost_writes(measured.acknowledged_puts, before.revision, after.revision) {
            add_errors(&mut measured.errors, "lost", lost);
        } else if before.leader != after.leader {
            eprintln!("bench: the leader of {} changed during a run", cluster.contender.label);
            if discarded + 1 < ATTEMPTS_MAX {
                discarded += 1;
                continue;
            }
            let example = format!("in each of {ATTEMPTS_MAX} attempts");
            add_errors(&mut measured.errors, "leader changed", ErrorCount { count: 1, example });
        }
        return Ok((measured, discarded));
    }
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

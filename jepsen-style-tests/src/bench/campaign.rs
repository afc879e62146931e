//! Starts and fills each cluster once, then measures each case in rounds, one contender after another.
//!
//! The other clusters are stopped meanwhile, so that their background work costs only themselves.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::Instant;

use serde::Serialize;
use tempfile::TempDir;

use crate::bench::args::{Args, BenchCase, BenchPlan, BenchSetup};
use crate::bench::cluster::BenchCluster;
use crate::bench::dataset::Dataset;
use crate::bench::error::BenchError;
use crate::bench::host::machine::Machine;
use crate::bench::host::proc_stat::{self, Cpu};
use crate::bench::host::process::Ports;
use crate::bench::load::{self, BenchLoad, ErrorCount, Measured, add_errors};
use crate::bench::target::{BenchKind, BenchTarget, Ceiling};

/// Source of the tables, and the output of `--json`.
#[derive(Clone, Debug, Serialize)]
pub struct BenchRecord {
    /// Repeats the benchmark.
    pub command: String,
    pub machine: Machine,
    pub contenders: Vec<BenchTarget>,
    pub plan: BenchPlan,
    pub keys: u32,
    pub connections_max: u32,
    pub target: Target,
    pub runs: Vec<BenchRun>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Target {
    Spread,
    Leader,
}

#[derive(Clone, Debug, Serialize)]
pub struct BenchRun {
    pub kind: BenchKind,
    pub case: BenchCase,
    pub round: u32,
    pub measured: Measured,
    /// During the load.
    pub compactions: u32,
    /// Resident memory of all members, one warm-up time after the load and before history is compacted.
    pub idle_resident_bytes: u64,
    /// CPU time of all members for each put, from the end of the load until history is compacted and they are idle.
    /// `None` without puts, or if they stayed busy.
    pub cleanup_cpu_us: Option<f64>,
    /// The leader or its term changed, so part of the run is an outage.
    pub leader_changed: bool,
    pub background: BackgroundLoad,
}

/// CPU used by other processes, as shares of one core.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct BackgroundLoad {
    pub idle_servers: f64,
    /// Other programs, interrupts, hypervisor steal.
    pub elsewhere: f64,
}

/// CPU counters before a run.
pub struct CpuBaseline {
    at: Instant,
    idle_servers: Cpu,
    ours: Cpu,
    machine: Cpu,
}

impl CpuBaseline {
    pub fn sample(idle: &[u32], driven: &[u32]) -> Self {
        let idle_servers = proc_stat::cpu(idle);
        let ours = idle_servers + proc_stat::cpu(driven) + proc_stat::cpu(&[std::process::id()]);
        Self { at: Instant::now(), idle_servers, ours, machine: proc_stat::machine_busy() }
    }

    pub fn compare(&self, after: &Self) -> BackgroundLoad {
        let seconds = (after.at - self.at).as_secs_f64();
        let share = |cpu: Cpu| cpu.duration().as_secs_f64() / seconds;
        BackgroundLoad {
            idle_servers: share(after.idle_servers - self.idle_servers),
            elsewhere: share((after.machine - self.machine) - (after.ours - self.ours)),
        }
    }
}

impl BenchRecord {
    pub fn errors(&self) -> u64 {
        self.runs.iter().map(|run| run.measured.error_count()).sum()
    }
}

pub async fn run(args: &Args, plan: &BenchPlan) -> Result<BenchRecord, BenchError> {
    let ceiling = if args.no_ceiling { Ceiling::Omitted } else { Ceiling::Included };
    let contenders = BenchTarget::all(&args.setup, ceiling)?;
    let folder = create_data_folder(&args.setup)?;
    let machine = Machine::inspect(&args.setup.folder)?;
    let clusters = start_clusters(&contenders, folder.path()).await?;
    let datasets = datasets(args, plan);
    for cluster in &clusters {
        for dataset in datasets.values() {
            cluster.fill(dataset).await?;
        }
    }

    let target = if args.target_leader { Target::Leader } else { Target::Spread };
    let mut runner = BenchRunner { clusters, datasets, plan, connections_max: args.connections, target };
    let runs = runner.run_all().await?;
    Ok(BenchRecord {
        command: args.command(),
        machine,
        contenders,
        plan: plan.clone(),
        keys: args.keys,
        connections_max: args.connections,
        target,
        runs,
    })
}

/// Deleted when dropped, unless `--keep` is set.
pub fn create_data_folder(setup: &BenchSetup) -> Result<TempDir, BenchError> {
    let with_path = |source| BenchError::File { path: setup.folder.clone(), source };
    std::fs::create_dir_all(&setup.folder).map_err(with_path)?;
    let mut folder = tempfile::Builder::new().prefix("bench-").tempdir_in(&setup.folder).map_err(with_path)?;
    if setup.keep {
        folder.disable_cleanup(true);
        eprintln!("bench: data and logs stay in {}", folder.path().display());
    }
    Ok(folder)
}

pub async fn start_clusters(contenders: &[BenchTarget], folder: &Path) -> Result<Vec<BenchCluster>, BenchError> {
    let mut ports = Ports::new();
    let mut clusters = Vec::new();
    for contender in contenders {
        eprintln!("bench: starting {}", contender.label);
        clusters.push(BenchCluster::start(contender, folder, &mut ports).await?);
    }
    Ok(clusters)
}

/// Stops all other clusters with SIGSTOP, and lets this one run. Returns the stopped processes.
pub async fn run_alone(clusters: &mut [BenchCluster], at: usize) -> Result<Vec<u32>, BenchError> {
    let mut stopped = Vec::new();
    for (_, cluster) in clusters.iter_mut().enumerate().filter(|(other, _)| *other != at) {
        cluster.pause()?;
        stopped.extend(cluster.pids());
    }
    clusters[at].resume().await?;
    Ok(stopped)
}

fn datasets(args: &Args, plan: &BenchPlan) -> BTreeMap<u32, Arc<Dataset>> {
    let sizes = plan.cases.iter().map(|case| case.value_bytes);
    sizes.map(|size| (size, Dataset::new(args.keys, size, args.setup.seed))).collect()
}

struct BenchRunner<'a> {
    clusters: Vec<BenchCluster>,
    datasets: BTreeMap<u32, Arc<Dataset>>,
    plan: &'a BenchPlan,
    connections_max: u32,
    target: Target,
}

impl BenchRunner<'_> {
    async fn run_all(&mut self) -> Result<Vec<BenchRun>, BenchError> {
        let mut runs = Vec::new();
        for case in &self.plan.cases {
            for round in 0..self.plan.rounds {
                for at in target_order(self.clusters.len(), round) {
                    runs.push(self.run_case(at, case, round).await?);
                }
            }
        }
        for cluster in &mut self.clusters {
            cluster.resume().await?;
            cluster.verify().await?;
        }
        Ok(runs)
    }

    async fn run_case(&mut self, at: usize, case: &BenchCase, round: u32) -> Result<BenchRun, BenchError> {
        let idle = run_alone(&mut self.clusters, at).await?;
        let cluster = &mut self.clusters[at];
        let before = cluster.wait_replicated().await?;
        let mut urls = cluster.urls(before.leader);
        if self.target == Target::Leader {
            urls.truncate(1);
        }
        let load = BenchLoad {
            case: *case,
            round,
            dataset: Arc::clone(&self.datasets[&case.value_bytes]),
            urls,
            connections_max: self.connections_max,
            warm_up: self.plan.warm_up,
            window: self.plan.window,
            pids: cluster.pids(),
            is_keyed: false,
        };

        let baseline = CpuBaseline::sample(&idle, &cluster.pids());
        let kind = cluster.contender.kind;
        let has_history = kind != BenchKind::Null && case.workload.writes();
        let compacting = async {
            let Some(interval) = self.plan.compaction_interval.filter(|_| has_history) else { return Ok(0) };
            cluster.compact_periodically(interval, self.plan.warm_up + self.plan.window).await
        };
        let (mut measured, compactions) = futures::try_join!(load::run(load), compacting)?;
        let cpu_after_load = proc_stat::cpu(&cluster.pids());
        let background = baseline.compare(&CpuBaseline::sample(&idle, &cluster.pids()));

        cluster.check()?;
        let after = cluster.wait_replicated().await?;
        let leader_changed = before.leader != after.leader;
        tokio::time::sleep(self.plan.warm_up).await;
        let idle_resident_bytes = proc_stat::resident_bytes(&cluster.pids());
        let mut cleanup_cpu_us = None;
        if has_history {
            if let Some(lost) = lost_writes(measured.acknowledged_puts, before.revision, after.revision) {
                add_errors(&mut measured.errors, "lost", lost);
            }
            let cleanup = cluster.compact(after.revision).await?.map(|idle_from| idle_from - cpu_after_load);
            cleanup_cpu_us = cleanup.map(|cpu| cpu.duration().as_micros() as f64 / measured.acknowledged_puts as f64);
        }
        let case = *case;
        let run = BenchRun {
            kind,
            case,
            round,
            measured,
            compactions,
            idle_resident_bytes,
            cleanup_cpu_us,
            leader_changed,
            background,
        };
        announce(&run, self.plan.rounds);
        Ok(run)
    }
}

/// Reversed in every other round, so that no contender always runs after the same one.
pub fn target_order(contenders: usize, round: u32) -> Vec<usize> {
    let forwards = 0..contenders;
    if round.is_multiple_of(2) { forwards.collect() } else { forwards.rev().collect() }
}

/// Each write creates one revision, so the revision must grow by at least the number of acknowledged writes.
pub fn lost_writes(acknowledged: u64, before: i64, after: i64) -> Option<ErrorCount> {
    let made = u64::try_from(after - before).unwrap_or(0);
    let count = acknowledged.saturating_sub(made);
    let example = || format!("{acknowledged} acknowledged writes, {made} new revisions");
    (count > 0).then(|| ErrorCount { count, example: example() })
}

fn announce(run: &BenchRun, rounds: u32) {
    let BenchRun { kind, case, round, measured, .. } = run;
    let milliseconds = |micros: u32| f64::from(micros) / 1e3;
    eprintln!(
        "{case}, round {}/{rounds}: {kind:8} {:8.0}/s  p50 {:.2} ms  p99 {:.2} ms  max {:.1} ms  \
         CPU {:.0} us/op  errors {}{}",
        round + 1,
        measured.rate(),
        milliseconds(measured.latency.p50_us),
        milliseconds(measured.latency.p99_us),
        milliseconds(measured.latency.max_us),
        measured.server_cpu_us(),
        measured.error_count(),
        if run.leader_changed { "  (the leader changed)" } else { "" },
    );
}

#[cfg(test)]
impl BenchRun {
    pub fn for_test(kind: BenchKind, case: BenchCase, round: u32, operations: u64) -> Self {
        let measured = Measured { operations, window_s: 1.0, ..Measured::default() };
        Self {
            kind,
            case,
            round,
            measured,
            compactions: 0,
            idle_resident_bytes: 0,
            cleanup_cpu_us: None,
            leader_changed: false,
            background: BackgroundLoad { idle_servers: 0.0, elsewhere: 0.0 },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledged_write_without_revision_is_lost() {
        assert!(lost_writes(10, 100, 111).is_none());
        assert_eq!(lost_writes(10, 100, 107).map(|lost| lost.count), Some(3));
    }

    #[test]
    fn target_order_alternates_between_rounds() {
        assert_eq!(target_order(3, 0), [0, 1, 2]);
        assert_eq!(target_order(3, 1), [2, 1, 0]);
        assert_eq!(target_order(3, 2), [0, 1, 2]);
    }
}

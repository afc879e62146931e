//! Runs the cases: starts and fills the clusters, then measures each case in rounds, one contender after another.
//!
//! The other clusters are stopped meanwhile, so that their background work costs only themselves.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use serde::Serialize;
use tempfile::TempDir;
use tokio::time::sleep;

use crate::bench::args::{Args, BenchSetup};
use crate::bench::cases::{BenchCase, BenchPlan, LoadKind, Suite, Through};
use crate::bench::cluster::{BenchCluster, FILL_VALUE_BYTES_MAX};
use crate::bench::dataset::{ClosedLoop, Dataset};
use crate::bench::error::BenchError;
use crate::bench::host::peer_delay::PeerDelay;
use crate::bench::host::proc_stat::{self, Cpu, ThreadTimes};
use crate::bench::load::{self, BenchLoad, ErrorCount, Measured, add_errors};
use crate::bench::print_results;
use crate::bench::report::{self, BenchRecord};
use crate::bench::table::ms;
use crate::bench::target::{BenchKind, BenchTarget, Ceiling, large_state_flags};
use crate::bench::watchers::{self, WatchLoad};

/// Of a run in which the leader changes.
const ATTEMPTS_MAX: u32 = 3;
/// A smaller store has no background work after it is filled.
const BACKGROUND_WORK_KEYS_MIN: u32 = 100_000;
/// A new member of Holdfast first fills the next segment of its log with zeros.
const STARTUP_WORK_TIME: Duration = Duration::from_secs(15);

#[derive(Clone, Debug, Serialize)]
pub struct BenchRun {
    pub kind: BenchKind,
    pub case: BenchCase,
    pub round: u32,
    pub measured: Measured,
    /// During the load.
    pub compactions: u32,
    /// Of all members, after the load and the compaction that follows it in some cases.
    pub resident_afterwards_bytes: u64,
    /// CPU time of all members for each put, from the end of the load until history is compacted and they are idle.
    /// `None` without that compaction, or if they stayed busy.
    pub cleanup_cpu_us: Option<f64>,
    /// Attempts that were discarded, because the leader changed.
    pub discarded: u32,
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
struct CpuBaseline {
    at: Instant,
    idle_servers: Cpu,
    ours: Cpu,
    machine: Cpu,
}

impl CpuBaseline {
    fn sample(idle: &[u32], driven: &[u32]) -> Self {
        let idle_servers = proc_stat::cpu(idle);
        let ours = idle_servers + proc_stat::cpu(driven) + proc_stat::cpu(&[std::process::id()]);
        Self { at: Instant::now(), idle_servers, ours, machine: proc_stat::machine_busy() }
    }

    fn compare(&self, after: &Self) -> BackgroundLoad {
        let seconds = (after.at - self.at).as_secs_f64();
        let share = |cpu: Cpu| cpu.duration().as_secs_f64() / seconds;
        BackgroundLoad {
            idle_servers: share(after.idle_servers - self.idle_servers),
            elsewhere: share((after.machine - self.machine) - (after.ours - self.ours)),
        }
    }
}

/// Returns the number of failed requests.
pub async fn measure(suite: Suite, args: Args) -> Result<u64, BenchError> {
    let plan = BenchPlan::new(suite, &args)?;
    let ceiling = if suite == Suite::Rates && !args.no_ceiling { Ceiling::Included } else { Ceiling::Omitted };
    let mut record = BenchRecord::new(&args.setup, ceiling)?;

    let sizes: BTreeSet<u32> = plan.cases.iter().map(|case| case.value_bytes).collect();
    let state_bytes: u64 = sizes.iter().map(|&size| u64::from(size) * u64::from(plan.keys)).sum();
    let datasets = sizes.into_iter().map(|size| (size, Dataset::new(plan.keys, size, args.setup.seed))).collect();
    let runner = BenchRunner { args: &args, plan: &plan, datasets, delay: PeerDelay::default() };
    let round_trips = runner.measure_round_trips()?;
    for contender in &mut record.contenders {
        contender.flags = vec![large_state_flags(state_bytes >> 20)];
        contender.peer_delay = (!round_trips.is_empty()).then(|| runner.delay.clone());
    }

    let shares_clusters = |a: &BenchCase, b: &BenchCase| suite != Suite::Workloads || a.workload == b.workload;
    for cases in plan.cases.chunk_by(shares_clusters) {
        let runs = runner.run_on_new_clusters(&record.contenders, cases).await?;
        record.runs.extend(runs);
    }
    print_results(&args.setup, &report::render(&record, &plan, &round_trips), &record)?;
    Ok(record.runs.iter().map(|run| run.measured.error_count()).sum())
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

async fn start_clusters(contenders: &[BenchTarget], folder: &Path) -> Result<Vec<BenchCluster>, BenchError> {
    let mut clusters = Vec::new();
    for contender in contenders {
        eprintln!("bench: starting {}", contender.label);
        clusters.push(BenchCluster::start(contender, &folder.join(contender.kind.to_string())).await?);
    }
    Ok(clusters)
}

/// Stops all other clusters with SIGSTOP, and lets this one run. Returns the stopped processes.
async fn run_alone(clusters: &mut [BenchCluster], at: usize) -> Result<Vec<u32>, BenchError> {
    let mut stopped = Vec::new();
    for (_, cluster) in clusters.iter_mut().enumerate().filter(|(other, _)| *other != at) {
        cluster.pause()?;
        stopped.extend(cluster.pids());
    }
    clusters[at].resume().await?;
    Ok(stopped)
}

struct BenchRunner<'a> {
    args: &'a Args,
    plan: &'a BenchPlan,
    /// By the size of their values.
    datasets: BTreeMap<u32, Arc<Dataset>>,
    delay: PeerDelay,
}

impl BenchRunner<'_> {
    /// The time in microseconds that each round trip of the plan takes through the proxy, without load.
    fn measure_round_trips(&self) -> Result<Vec<u32>, BenchError> {
        let nominal: BTreeSet<u32> = self.plan.cases.iter().map(|case| case.round_trip_ms).collect();
        let mut measured = Vec::new();
        for round_trip_ms in nominal.into_iter().filter(|round_trip_ms| *round_trip_ms > 0) {
            self.delay.set_round_trip_ms(round_trip_ms);
            let probe = tokio::task::block_in_place(|| self.delay.measure_round_trip()).map_err(BenchError::Proxy)?;
            measured.push(probe.p50_us);
        }
        self.delay.set_round_trip_ms(0);
        Ok(measured)
    }

    async fn run_on_new_clusters(
        &self,
        contenders: &[BenchTarget],
        cases: &[BenchCase],
    ) -> Result<Vec<BenchRun>, BenchError> {
        let folder = create_data_folder(&self.args.setup)?;
        let mut clusters = start_clusters(contenders, folder.path()).await?;
        for at in 0..clusters.len() {
            run_alone(&mut clusters, at).await?;
            self.fill(&clusters[at]).await?;
            if cases[0].row.load == LoadKind::Idle && self.args.warm_up.is_none() {
                sleep(STARTUP_WORK_TIME).await;
            }
        }
        let mut runs = Vec::new();
        for &case in cases {
            self.delay.set_round_trip_ms(case.round_trip_ms);
            for round in 0..self.plan.rounds {
                for at in target_order(clusters.len(), round) {
                    let stopped = run_alone(&mut clusters, at).await?;
                    let run = self.run_with_one_leader(&mut clusters[at], &stopped, case, round).await?;
                    announce(&run, self.plan.rounds);
                    runs.push(run);
                }
            }
        }
        self.delay.set_round_trip_ms(0);
        for cluster in &mut clusters {
            cluster.resume().await?;
            cluster.verify().await?;
        }
        Ok(runs)
    }

    async fn fill(&self, cluster: &BenchCluster) -> Result<(), BenchError> {
        if cluster.contender.kind == BenchKind::Null {
            return Ok(());
        }
        for dataset in self.datasets.values() {
            if dataset.value_bytes as usize <= FILL_VALUE_BYTES_MAX {
                cluster.fill_in_transactions(dataset, drop).await?;
            } else {
                cluster.fill(dataset).await?;
            }
        }
        if self.plan.keys >= BACKGROUND_WORK_KEYS_MIN {
            cluster.wait_idle().await;
        }
        Ok(())
    }

    /// Repeats a run in which the leader changed, because part of it was an outage, and its clients talked to a member
    /// in another role.
    async fn run_with_one_leader(
        &self,
        cluster: &mut BenchCluster,
        stopped: &[u32],
        case: BenchCase,
        round: u32,
    ) -> Result<BenchRun, BenchError> {
        let kind = cluster.contender.kind;
        let pids = cluster.pids();
        let mut discarded = 0;
        loop {
            let before = cluster.wait_replicated().await?;
            let baseline = CpuBaseline::sample(stopped, &pids);
            let load = self.run_load(case, round, cluster.urls(before.leader), pids.clone());
            let (mut measured, compactions) = futures::try_join!(load, self.compact_during(cluster, case))?;
            let cpu_after_load = proc_stat::cpu(&pids);
            let background = baseline.compare(&CpuBaseline::sample(stopped, &pids));

            cluster.check()?;
            let after = cluster.wait_replicated().await?;
            let stored_puts = if kind == BenchKind::Null { 0 } else { measured.acknowledged_puts };
            if let Some(lost) = lost_writes(stored_puts, before.revision, after.revision) {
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

            let mut cleanup_cpu_us = None;
            if case.row.is_compacted && stored_puts > 0 {
                let cleanup = cluster.compact(after.revision).await?.map(|idle_from| idle_from - cpu_after_load);
                cleanup_cpu_us = cleanup.map(|cpu| cpu.duration().as_micros() as f64 / stored_puts as f64);
            }
            return Ok(BenchRun {
                kind,
                case,
                round,
                measured,
                compactions,
                resident_afterwards_bytes: proc_stat::resident_bytes(&pids),
                cleanup_cpu_us,
                discarded,
                background,
            });
        }
    }

    /// `urls` are those of all members, the leader's first.
    async fn run_load(
        &self,
        case: BenchCase,
        round: u32,
        urls: Vec<String>,
        pids: Vec<u32>,
    ) -> Result<Measured, BenchError> {
        let BenchCase { value_bytes, clients, warm_up, window, .. } = case;
        let connections_max = self.args.connections;
        let urls = match case.through {
            Through::All => urls,
            Through::Leader => vec![urls[0].clone()],
            Through::Follower => vec![urls[urls.len() - 1].clone()],
        };
        match case.row.load {
            LoadKind::Requests(workload) => {
                load::run(BenchLoad {
                    case: ClosedLoop { workload, value_bytes, clients },
                    round,
                    dataset: Arc::clone(&self.datasets[&value_bytes]),
                    urls,
                    connections_max,
                    warm_up,
                    window,
                    pids,
                    is_keyed: false,
                })
                .await
            }
            LoadKind::Watch => {
                watchers::run(WatchLoad { watchers: clients, urls, connections_max, warm_up, window, pids }).await
            }
            LoadKind::Idle => {
                sleep(warm_up).await;
                let before = ThreadTimes::sample(&pids);
                sleep(window).await;
                Ok(Measured::cpu_since(&before, &pids))
            }
        }
    }

    /// For `--compact-seconds`. Returns the number of compactions.
    async fn compact_during(&self, cluster: &BenchCluster, case: BenchCase) -> Result<u32, BenchError> {
        let Some(seconds) = self.args.compact_seconds.filter(|_| cluster.contender.kind != BenchKind::Null) else {
            return Ok(0);
        };
        cluster.compact_periodically(Duration::from_secs(seconds.into()), case.warm_up + case.window).await
    }
}

/// Reversed in every other round, so that no contender always runs after the same one.
pub fn target_order(contenders: usize, round: u32) -> Vec<usize> {
    let forwards = 0..contenders;
    if round.is_multiple_of(2) { forwards.collect() } else { forwards.rev().collect() }
}

/// Each write creates one revision, so the revision must grow by at least the number of acknowledged writes.
fn lost_writes(acknowledged: u64, before: i64, after: i64) -> Option<ErrorCount> {
    let made = u64::try_from(after - before).unwrap_or(0);
    let count = acknowledged.saturating_sub(made);
    let example = || format!("{acknowledged} acknowledged writes, {made} new revisions");
    (count > 0).then(|| ErrorCount { count, example: example() })
}

fn announce(run: &BenchRun, rounds: u32) {
    let BenchRun { kind, case, round, measured, .. } = run;
    eprintln!(
        "{case}, round {}/{rounds}: {kind:8} {:8.0}/s  p50 {:.2} ms  p99 {:.2} ms  max {:.1} ms  CPU {:.1} %  \
         errors {}",
        round + 1,
        measured.rate(),
        ms(measured.latency.p50_us),
        ms(measured.latency.p99_us),
        ms(measured.latency.max_us),
        measured.server_cpu_percent(),
        measured.error_count(),
    );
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

//! Creates the objects in each cluster, measures the clusters in turns at the planned rate, then searches for the
//! highest rate that each sustains.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::api_server::ApiServer;
use super::args::{KubernetesArgs, KubernetesPlan};
use super::requests::{self, LEASE_BYTES, RandomValues};
use super::run::{self, KubernetesLoad, KubernetesMeasurements};
use super::schedule::schedule;
use super::search::RateSearch;
use crate::bench::campaign::{
    BackgroundLoad, CpuBaseline, create_data_folder, lost_writes, run_alone, start_clusters, target_order,
};
use crate::bench::cluster::BenchCluster;
use crate::bench::error::BenchError;
use crate::bench::host::machine::Machine;
use crate::bench::load::{RequestError, add_errors};
use crate::bench::table::ms;
use crate::bench::target::{BenchKind, BenchTarget, Ceiling};

const FILL_TASKS: u32 = 48;
const FILL_TIMEOUT: Duration = Duration::from_secs(600);

/// Source of the report, and the output of `--json`.
#[derive(Clone, Debug, Serialize)]
pub struct KubernetesRecord {
    /// Repeats the benchmark.
    pub command: String,
    pub machine: Machine,
    pub contenders: Vec<BenchTarget>,
    pub plan: KubernetesPlan,
    pub runs: Vec<KubernetesRun>,
    pub highest_rates: Vec<HighestRate>,
}

#[derive(Clone, Debug, Serialize)]
pub struct KubernetesRun {
    pub kind: BenchKind,
    pub round: u32,
    /// Multiple of the planned rate of writes.
    pub scale: f64,
    pub measured: KubernetesMeasurements,
    /// Sum of all members.
    pub disk_bytes: u64,
    pub leader_changed: bool,
    pub background: BackgroundLoad,
}

/// The highest rate that a server sustained, and the runs of the search.
#[derive(Clone, Debug, Serialize)]
pub struct HighestRate {
    pub kind: BenchKind,
    pub scale: f64,
    pub runs: Vec<KubernetesRun>,
}

impl KubernetesRecord {
    /// Without the search for the highest rate, in which errors are expected.
    pub fn errors(&self) -> u64 {
        self.runs.iter().map(|run| run.measured.error_count()).sum()
    }
}

pub async fn run(args: &KubernetesArgs) -> Result<KubernetesRecord, BenchError> {
    let plan = args.plan();
    let contenders = BenchTarget::all(&args.setup, Ceiling::Omitted)?;
    let folder = create_data_folder(&args.setup)?;
    let machine = Machine::inspect(&args.setup.folder)?;
    let values = Arc::new(RandomValues::new(args.setup.seed));
    let clusters = start_clusters(&contenders, folder.path()).await?;
    for cluster in &clusters {
        eprintln!("bench: filling {} with {} leases and {} pods", cluster.contender.label, plan.nodes, plan.pods);
        fill(cluster, &plan, &values).await?;
    }
    let mut runner = KubernetesRunner { clusters, plan: &plan, values, seed: args.setup.seed, runs: 0 };
    let runs = runner.run_rounds().await?;
    let highest_rates = if args.no_maximum { Vec::new() } else { runner.find_highest_rates(&runs).await? };
    for cluster in &mut runner.clusters {
        cluster.resume().await?;
        cluster.verify().await?;
    }
    Ok(KubernetesRecord { command: args.command(), machine, contenders, plan: plan.clone(), runs, highest_rates })
}

/// Creates the objects that exist before the first run.
async fn fill(cluster: &BenchCluster, plan: &KubernetesPlan, values: &Arc<RandomValues>) -> Result<(), BenchError> {
    let urls = cluster.urls(cluster.wait_replicated().await?.leader);
    let mut servers = Vec::new();
    for url in &urls {
        servers.push(Arc::new(ApiServer::connect(url).await?));
    }
    let mut tasks = JoinSet::new();
    for (first, server) in (0..FILL_TASKS).zip(servers.iter().cycle()) {
        let (server, values) = (Arc::clone(server), Arc::clone(values));
        let (nodes, pods, pod_bytes) = (plan.nodes, plan.pods, plan.pod_bytes);
        tasks.spawn(async move {
            for node in (first..nodes).step_by(FILL_TASKS as usize) {
                let value = values.value(node, LEASE_BYTES, Duration::ZERO);
                server.write(requests::create(requests::lease_key(node), value, 0), &mut 0).await?;
            }
            for pod in (first..pods).step_by(FILL_TASKS as usize) {
                let value = values.value(pod, pod_bytes, Duration::ZERO);
                server.write(requests::create(requests::pod_key("old", pod), value, 0), &mut 0).await?;
            }
            Ok::<(), RequestError>(())
        });
    }
    let failed = |why: String| BenchError::Call { what: "fill", url: urls[0].clone(), why };
    let filling = timeout(FILL_TIMEOUT, async {
        while let Some(task) = tasks.join_next().await {
            task?.map_err(|error| failed(error.describe().1))?;
        }
        Ok(())
    });
    filling.await.unwrap_or_else(|_| Err(failed("timeout".to_owned())))?;
    cluster.compact(cluster.wait_replicated().await?.revision).await.map(drop)
}

struct KubernetesRunner<'a> {
    clusters: Vec<BenchCluster>,
    plan: &'a KubernetesPlan,
    values: Arc<RandomValues>,
    seed: u64,
    /// Number of runs so far, part of the names of pods.
    runs: u32,
}

impl KubernetesRunner<'_> {
    async fn run_rounds(&mut self) -> Result<Vec<KubernetesRun>, BenchError> {
        let mut runs = Vec::new();
        for round in 0..self.plan.rounds {
            for at in target_order(self.clusters.len(), round) {
                runs.push(self.run_case(at, round, 1.0, self.plan.window).await?);
            }
        }
        Ok(runs)
    }

    /// Each server has its own search. The servers alternate as in the rounds.
    async fn find_highest_rates(&mut self, planned: &[KubernetesRun]) -> Result<Vec<HighestRate>, BenchError> {
        let is_sustained = |kind| planned.iter().any(|run| run.kind == kind && run.is_sustained(self.plan));
        let searches = self.clusters.iter().map(|cluster| RateSearch::new(is_sustained(cluster.contender.kind)));
        let mut found: Vec<_> = searches.map(|search| (search, Vec::new())).collect();
        for round in 0.. {
            let mut is_complete = true;
            for at in target_order(self.clusters.len(), round) {
                let Some(scale) = found[at].0.next() else { continue };
                is_complete = false;
                let run = self.run_case(at, round, scale, self.plan.window / 2).await?;
                found[at].0.add_result(scale, run.is_sustained(self.plan));
                found[at].1.push(run);
            }
            if is_complete {
                break;
            }
        }
        let searched = self.clusters.iter().zip(found);
        let highest_rate = |(cluster, (search, runs)): (&BenchCluster, (RateSearch, Vec<KubernetesRun>))| HighestRate {
            kind: cluster.contender.kind,
            scale: search.highest_sustained(),
            runs,
        };
        Ok(searched.map(highest_rate).collect())
    }

    async fn run_case(
        &mut self,
        at: usize,
        round: u32,
        scale: f64,
        window: Duration,
    ) -> Result<KubernetesRun, BenchError> {
        let idle = run_alone(&mut self.clusters, at).await?;
        self.runs += 1;
        let cluster = &mut self.clusters[at];
        let before = cluster.wait_replicated().await?;
        let load = KubernetesLoad {
            plan: self.plan,
            schedule: schedule(self.plan, scale, self.plan.warm_up + window, self.seed.wrapping_add(round.into())),
            window,
            group: format!("run-{}", self.runs),
            values: Arc::clone(&self.values),
            urls: cluster.urls(before.leader),
            start_revision: before.revision + 1,
            pids: cluster.pids(),
        };

        let baseline = CpuBaseline::sample(&idle, &cluster.pids());
        let mut measured = run::run(load).await?;
        let background = baseline.compare(&CpuBaseline::sample(&idle, &cluster.pids()));

        cluster.check()?;
        let disk_bytes = cluster.disk_bytes();
        let after = cluster.wait_replicated().await?;
        if let Some(lost) = lost_writes(measured.acknowledged_writes, before.revision, after.revision) {
            add_errors(&mut measured.errors, "lost", lost);
        }
        cluster.compact(after.revision).await?;
        let leader_changed = before.leader != after.leader;
        let kind = cluster.contender.kind;
        let run = KubernetesRun { kind, round, scale, measured, disk_bytes, leader_changed, background };
        run.announce(self.plan);
        Ok(run)
    }
}

impl KubernetesRun {
    pub fn is_sustained(&self, plan: &KubernetesPlan) -> bool {
        let p99 = Duration::from_micros(self.measured.writes.p99_us.into());
        self.measured.error_count() == 0 && !self.leader_changed && p99 <= plan.limit
    }

    fn announce(&self, plan: &KubernetesPlan) {
        let Self { kind, measured, .. } = self;
        eprintln!(
            "round {}: {kind:8} at {:6.0} writes/s  p50 {:.2} ms  p99 {:.2} ms  max {:.1} ms  CPU {:.2} cores  \
             send delay p99 {:.2} ms  errors {}{}",
            self.round + 1,
            plan.writes_per_second() * self.scale,
            ms(measured.writes.p50_us),
            ms(measured.writes.p99_us),
            ms(measured.writes.max_us),
            measured.server_cores(),
            ms(measured.send_delay.p99_us),
            measured.error_count(),
            if self.leader_changed { "  (leader changed)" } else { "" },
        );
    }
}

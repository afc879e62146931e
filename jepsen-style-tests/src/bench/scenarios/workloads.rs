//! Workloads on loopback that the main campaign lacks, with a few figures for each.
//!
//! Each workload starts new clusters, so that its figures are the same alone and after the others.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use clap::{ValueEnum, value_parser};
use serde::Serialize;
use tokio::time::sleep;

use super::watchers::{self, PUTS_PER_SECOND, WatchLoad};
use super::{CONNECTIONS_MAX, RoundArgs, ScenarioRecord, ScenarioRun, VALUE_BYTES};
use crate::bench::args::{BenchCase, BenchWorkload};
use crate::bench::campaign::{create_data_folder, run_alone, start_clusters};
use crate::bench::cluster::BenchCluster;
use crate::bench::dataset::{Dataset, PAGE_KEYS};
use crate::bench::error::BenchError;
use crate::bench::host::proc_stat::ThreadTimes;
use crate::bench::load::{self, BenchLoad, Measured};
use crate::bench::print_results;
use crate::bench::table::{Spread, Table, mib, ms};
use crate::bench::target::large_state_flags;

/// A smaller store has no background work after it is filled.
const BACKGROUND_WORK_KEYS_MIN: u32 = 100_000;
/// A new member of Holdfast first fills the next segment of its log with zeros.
const STARTUP_WORK_TIME: Duration = Duration::from_secs(15);

#[derive(clap::Args, Clone)]
pub struct WorkloadsArgs {
    /// Workloads to measure [default: all]
    #[arg(long = "workload", value_delimiter = ',', value_name = "NAME")]
    workloads: Vec<NamedWorkload>,
    /// Keys in the store
    #[arg(long, default_value_t = 20_000, value_parser = value_parser!(u32).range(1..=100_000_000))]
    keys: u32,
    /// Clients or watchers, in place of the number that each workload has
    #[arg(long, value_name = "N", value_parser = value_parser!(u32).range(1..=10_000))]
    clients: Option<u32>,
    #[command(flatten)]
    pub rounds: RoundArgs,
}

#[derive(Clone, Copy, PartialEq, ValueEnum, Serialize)]
#[serde(rename_all = "kebab-case")]
enum NamedWorkload {
    /// 8 clients get 500 keys from a random start, with the count of all keys from there on
    FirstPage,
    /// 500 watchers of one prefix, 50 puts a second
    Watch,
    /// Puts of 4,000 clients
    ManyPuts,
    /// Puts of one client
    OnePut,
    /// Linearizable gets of one client
    OneGet,
    /// CPU and memory without requests
    Idle,
    /// Memory during puts of 256 clients, and after their history is compacted
    Memory,
}

#[derive(Clone, Copy, PartialEq, Serialize)]
struct WorkloadCase {
    workload: NamedWorkload,
    clients: u32,
    warm_up: Duration,
    window: Duration,
}

impl fmt::Display for WorkloadCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let clients = self.clients;
        let plural = if clients == 1 { "" } else { "s" };
        match self.workload {
            NamedWorkload::FirstPage => write!(f, "first page of {PAGE_KEYS} keys, {clients} client{plural}"),
            NamedWorkload::Watch => write!(f, "{clients} watcher{plural}, {PUTS_PER_SECOND} puts a second"),
            NamedWorkload::ManyPuts | NamedWorkload::OnePut => write!(f, "put, {clients} client{plural}"),
            NamedWorkload::OneGet => write!(f, "linearizable get, {clients} client{plural}"),
            NamedWorkload::Idle => write!(f, "idle"),
            NamedWorkload::Memory => write!(f, "memory, puts of {clients} client{plural}"),
        }
    }
}

/// A row of the table.
struct Figure {
    name: &'static str,
    of: fn(&ScenarioRun<WorkloadCase>) -> f64,
    decimals: usize,
}

const RATE: Figure = Figure { name: "op/s", of: |run| run.measured.rate(), decimals: 0 };
const P50: Figure = Figure { name: "p50 ms", of: |run| ms(run.measured.latency.p50_us), decimals: 3 };
const P99: Figure = Figure { name: "p99 ms", of: |run| ms(run.measured.latency.p99_us), decimals: 2 };
const CPU: Figure = Figure { name: "CPU % of a core", of: |run| run.measured.server_cpu_percent(), decimals: 2 };
const RSS: Figure = Figure { name: "RSS MiB", of: |run| mib(run.measured.server_resident_bytes), decimals: 0 };
const RSS_AFTERWARDS: Figure =
    Figure { name: "RSS MiB afterwards", of: |run| mib(run.resident_afterwards_bytes), decimals: 0 };

impl NamedWorkload {
    fn figures(self) -> &'static [Figure] {
        match self {
            Self::FirstPage | Self::ManyPuts => &[RATE, P50, P99],
            Self::Watch => &[P50, P99, CPU],
            Self::OnePut | Self::OneGet => &[P50, P99],
            Self::Idle => &[CPU, RSS],
            Self::Memory => &[RSS, RSS_AFTERWARDS],
        }
    }

    fn case(self, args: &WorkloadsArgs) -> WorkloadCase {
        let (clients, warm_up_ms, window_ms) = match self {
            Self::FirstPage => (8, 300, 2000),
            Self::Watch => (500, 300, 2000),
            Self::ManyPuts => (4000, 1000, 2000),
            Self::OnePut | Self::OneGet => (1, 200, 1000),
            Self::Idle => (0, 500, 2000),
            Self::Memory => (256, 1000, 2000),
        };
        WorkloadCase {
            workload: self,
            clients: args.clients.unwrap_or(clients),
            warm_up: args.rounds.warm_up.unwrap_or(Duration::from_millis(warm_up_ms)),
            window: args.rounds.seconds.unwrap_or(Duration::from_millis(window_ms)),
        }
    }
}

/// Returns the number of failed requests.
pub async fn measure(args: WorkloadsArgs) -> Result<u64, BenchError> {
    let (setup, rounds) = (&args.rounds.setup, args.rounds.rounds());
    let mut record = ScenarioRecord::new(setup)?;
    for contender in &mut record.contenders {
        contender.flags = vec![large_state_flags((u64::from(args.keys) * u64::from(VALUE_BYTES)) >> 20)];
    }
    let dataset = Dataset::new(args.keys, VALUE_BYTES, setup.seed);
    let columns = ["workload", "window", "figure"].map(str::to_owned).to_vec();
    let mut table = Table::new([columns, record.columns(""), vec!["ratio".to_owned()]].concat());
    for workload in if args.workloads.is_empty() { NamedWorkload::value_variants() } else { &args.workloads } {
        let (folder, case) = (create_data_folder(setup)?, workload.case(&args));
        let mut clusters = start_clusters(&record.contenders, folder.path()).await?;
        for at in 0..clusters.len() {
            run_alone(&mut clusters, at).await?;
            clusters[at].fill_in_transactions(&dataset, drop).await?;
            if args.keys >= BACKGROUND_WORK_KEYS_MIN {
                clusters[at].wait_idle().await;
            }
            if *workload == NamedWorkload::Idle && args.rounds.warm_up.is_none() {
                sleep(STARTUP_WORK_TIME).await;
            }
        }
        let run = async |cluster: &BenchCluster, urls, case, round| run(cluster, urls, case, round, &dataset).await;
        record.take_turns(&mut clusters, &[case], rounds, run).await?;
        for Figure { name, of, decimals } in workload.figures() {
            let names = vec![case.to_string(), format!("{:?}", case.window), (*name).to_owned()];
            let ratio = record.ratio(case, of, &Spread::Shown);
            table.rows.push([names, record.medians(case, of, *decimals), vec![ratio]].concat());
        }
    }
    let method = format!(
        "- new clusters for each workload, with {} keys of {VALUE_BYTES} B; at most {CONNECTIONS_MAX} connections, \
         distributed over the members, starting with the leader\n- CPU and RSS are those of all members together; \
         the latency of a watcher is the time from sending a put to receiving its event",
        args.keys,
    );
    print_results(setup, &record.render(&method, rounds, &table.render()), &record)?;
    Ok(record.errors())
}

async fn run(
    cluster: &BenchCluster,
    urls: Vec<String>,
    case: WorkloadCase,
    round: u32,
    dataset: &Arc<Dataset>,
) -> Result<Measured, BenchError> {
    let (WorkloadCase { clients, warm_up, window, .. }, pids) = (case, cluster.pids());
    let workload = match case.workload {
        NamedWorkload::FirstPage => BenchWorkload::FirstPage,
        NamedWorkload::ManyPuts | NamedWorkload::OnePut | NamedWorkload::Memory => BenchWorkload::Put,
        NamedWorkload::OneGet => BenchWorkload::Get,
        NamedWorkload::Watch => {
            return watchers::run(WatchLoad { watchers: clients, urls, warm_up, window, pids }).await;
        }
        NamedWorkload::Idle => {
            sleep(warm_up).await;
            let before = ThreadTimes::sample(&pids);
            sleep(window).await;
            return Ok(Measured::cpu_since(&before, &pids));
        }
    };
    let measured = load::run(BenchLoad {
        case: BenchCase { workload, value_bytes: VALUE_BYTES, clients },
        round,
        dataset: Arc::clone(dataset),
        urls,
        connections_max: CONNECTIONS_MAX,
        warm_up,
        window,
        pids,
        is_keyed: false,
    })
    .await?;
    if case.workload == NamedWorkload::Memory {
        cluster.compact(cluster.wait_replicated().await?.revision).await?;
    }
    Ok(measured)
}

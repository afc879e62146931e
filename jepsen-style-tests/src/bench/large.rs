//! One run at the size of the largest Kubernetes clusters.
//!
//! Two such clusters do not fit on one machine, so the servers run one after the other, and the data is deleted in
//! between. A step that fails is reported, and the next one follows. A server's run ends if its keys cannot be loaded,
//! or if the machine runs short of memory or disk space.

use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::value_parser;
use holdfast_proto::etcdserverpb::{RangeRequest, RangeResponse};
use http::HeaderMap;
use serde::Serialize;
use tokio::time::{sleep, timeout};

use crate::bench::args::{BenchSetup, parse_seconds};
use crate::bench::cases::CONNECTIONS_MAX;
use crate::bench::cluster::{BenchCluster, FILL_VALUE_BYTES_MAX};
use crate::bench::connection;
use crate::bench::dataset::{BenchWorkload, ClosedLoop, Dataset};
use crate::bench::error::BenchError;
use crate::bench::host::{disk_usage, proc_stat};
use crate::bench::load::{self, BenchLoad, check_page};
use crate::bench::print_results;
use crate::bench::report::BenchRecord;
use crate::bench::runner::create_data_folder;
use crate::bench::table::{Spread, Table, mib, ms, number, ratio};
use crate::bench::target::{BenchKind, BenchTarget, Ceiling, large_state_flags};

/// On disk for each key, in addition to its value.
const KEY_BYTES: u64 = 64;
/// For logs, and for files that are being rewritten. etcd needs more, and is stopped when the reserve is reached.
const DISK_OVERHEAD_PERCENT: u64 = 20;
const RESERVE_CHECK_INTERVAL: Duration = Duration::from_millis(200);
const FILL_TIMEOUT: Duration = Duration::from_secs(2 * 3600);
const LIST_TIMEOUT: Duration = Duration::from_secs(600);
/// Reads come first, so that they find the keys as they were loaded.
const LOADS: [(BenchWorkload, u32); 3] =
    [(BenchWorkload::Get, 256), (BenchWorkload::FirstPage, 8), (BenchWorkload::Put, 256)];

#[derive(clap::Args, Clone)]
pub struct LargeArgs {
    /// Keys in the store, loaded in random order
    #[arg(long, default_value_t = 10_000_000, value_parser = value_parser!(u32).range(1..=100_000_000))]
    keys: u32,
    /// Size of the values
    #[arg(long, default_value_t = 1024, value_parser = value_parser!(u32).range(1..=FILL_VALUE_BYTES_MAX as i64))]
    value_bytes: u32,
    /// Measured seconds of each workload, after a fifth as much warm-up
    #[arg(long, default_value = "20", value_parser = parse_seconds)]
    seconds: Duration,
    /// Keys in each page of the full list; Kubernetes fills its caches with pages of this size
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..))]
    page: u32,
    /// Stop a server when the machine has less available memory or free disk space
    #[arg(long, default_value_t = 2048, value_name = "MIB")]
    reserve_mib: u32,
    #[command(flatten)]
    pub setup: BenchSetup,
}

/// What one server achieved.
#[derive(Serialize)]
struct LargeRun {
    kind: BenchKind,
    /// In the order of measurement.
    figures: Vec<(String, f64)>,
    failures: Vec<String>,
}

impl LargeRun {
    fn add_figure(&mut self, name: impl ToString, value: f64) {
        eprintln!("bench: {}: {}: {value:.2}", self.kind, name.to_string());
        self.figures.push((name.to_string(), value));
    }

    fn add_failure(&mut self, step: impl ToString, why: impl ToString) {
        let failure = format!("{}: {}", step.to_string(), why.to_string());
        eprintln!("bench: {}: {failure}", self.kind);
        // The other lines are the end of a log.
        self.failures.extend(failure.lines().next().map(|line| line.replace("; the end of its log:", "")));
    }

    fn add_time(&mut self, step: &str, took: Result<Duration, BenchError>) {
        match took {
            Ok(took) => self.add_figure(format!("{step}, s"), took.as_secs_f64()),
            Err(error) => self.add_failure(step, error),
        }
    }

    fn add_sizes(&mut self, when: &str, cluster: &BenchCluster) {
        let pids = cluster.pids();
        self.add_figure(format!("RSS {when}, MiB"), mib(proc_stat::resident_bytes(&pids)));
        self.add_figure(format!("RSS without mapped files {when}, MiB"), mib(proc_stat::anonymous_bytes(&pids)));
        self.add_figure(format!("disk {when}, MiB"), mib(cluster.disk_bytes()));
    }

    fn figure(&self, name: &str) -> Option<f64> {
        self.figures.iter().find(|(other, _)| other == name).map(|(_, value)| *value)
    }
}

/// Returns the number of Holdfast's failures. Those of etcd are a result.
pub async fn measure(args: LargeArgs) -> Result<u64, BenchError> {
    let mut record = BenchRecord::new(&args.setup, Ceiling::Omitted)?;
    let state_bytes = u64::from(args.keys) * (u64::from(args.value_bytes) + KEY_BYTES);
    let reserve_bytes = u64::from(args.reserve_mib) << 20;
    let members = record.contenders[0].members() as u64;
    let needed = members * state_bytes * (100 + DISK_OVERHEAD_PERCENT) / 100 + reserve_bytes;
    let free = disk_usage::free_bytes(&args.setup.folder)?;
    if free < needed {
        return Err(BenchError::NoSpace { free_mib: free >> 20, needed_mib: needed >> 20 });
    }
    let dataset = Dataset::new(args.keys, args.value_bytes, args.setup.seed);
    for contender in &mut record.contenders {
        contender.flags = vec![large_state_flags(state_bytes >> 20)];
        let folder = create_data_folder(&args.setup)?;
        let mut run = LargeRun { kind: contender.kind, figures: Vec::new(), failures: Vec::new() };
        // Dropping the steps kills the members.
        let ended = tokio::select! {
            biased;
            shortage = wait_for_shortage(folder.path(), reserve_bytes) => Err(shortage),
            ended = run_steps(&args, contender, folder.path(), &dataset, &mut run) => ended,
        };
        if let Err(error) = ended {
            run.add_failure("stopped", error);
        }
        record.runs.push(run);
    }
    print_results(&args.setup, &render(&args, &record), &record)?;
    Ok(record.runs.iter().filter(|run| run.kind == BenchKind::Holdfast).map(|run| run.failures.len() as u64).sum())
}

async fn wait_for_shortage(folder: &Path, reserve_bytes: u64) -> BenchError {
    loop {
        sleep(RESERVE_CHECK_INTERVAL).await;
        let what = match disk_usage::free_bytes(folder) {
            Err(error) => return error,
            Ok(free) if free < reserve_bytes => "disk space",
            Ok(_) if proc_stat::available_bytes().is_some_and(|available| available < reserve_bytes) => "memory",
            Ok(_) => continue,
        };
        return BenchError::Shortage { what, reserve_mib: reserve_bytes >> 20 };
    }
}

async fn run_steps(
    args: &LargeArgs,
    contender: &BenchTarget,
    folder: &Path,
    dataset: &Arc<Dataset>,
    run: &mut LargeRun,
) -> Result<(), BenchError> {
    let mut cluster = BenchCluster::start(contender, folder).await?;
    fill(&cluster, dataset, run).await?;
    cluster.wait_replicated().await?;
    cluster.wait_idle().await;
    run.add_sizes("after loading", &cluster);
    for (workload, clients) in LOADS {
        let case = ClosedLoop { workload, value_bytes: args.value_bytes, clients };
        let measured = load::run(BenchLoad {
            case,
            // Each workload draws other keys than the one before it, which would be cached.
            round: workload as u32,
            dataset: Arc::clone(dataset),
            urls: cluster.urls(cluster.wait_replicated().await?.leader),
            connections_max: CONNECTIONS_MAX,
            warm_up: args.seconds / 5,
            window: args.seconds,
            pids: cluster.pids(),
            is_keyed: false,
        })
        .await?;
        run.add_figure(format!("{workload}, {clients} clients, op/s"), measured.rate());
        if measured.operations > 0 {
            run.add_figure(format!("{workload}, {clients} clients, p99 ms"), ms(measured.latency.p99_us));
        }
        for (kind, errors) in measured.errors {
            run.add_failure(case, format!("{} times {kind}, such as: {}", errors.count, errors.example));
        }
        cluster.check()?;
    }
    let urls = cluster.urls(cluster.wait_replicated().await?.leader);
    run.add_time(&format!("full list in pages of {}", args.page), list(&urls[0], dataset, args.page).await);
    run.add_sizes("after the requests", &cluster);
    run.add_time("restart of a follower after kill -9", cluster.restart_follower().await);
    run.add_time("catch-up of an empty member", cluster.replace_follower().await);
    cluster.verify().await
}

/// Reports the keys that were acknowledged, also if the fill fails or is dropped.
async fn fill(cluster: &BenchCluster, dataset: &Dataset, run: &mut LargeRun) -> Result<(), BenchError> {
    let (begun, at) = (Instant::now(), run.figures.len());
    run.figures.extend(["keys loaded", "loading, keys/s"].map(|name| (name.to_owned(), 0.0)));
    let filling = cluster.fill_in_transactions(dataset, |keys| {
        run.figures[at].1 = keys as f64;
        run.figures[at + 1].1 = keys as f64 / begun.elapsed().as_secs_f64();
    });
    timeout(FILL_TIMEOUT, filling).await.map_err(|elapsed| BenchError::call("fill", "all members", elapsed))?
}

/// Reads and checks all keys, at the revision of the first page.
async fn list(url: &str, dataset: &Dataset, page: u32) -> Result<Duration, BenchError> {
    let (mut caller, connection) = connection::connect(url).await?;
    let (begun, mut listed, mut revision) = (Instant::now(), 0, 0);
    let listing = async {
        while listed < dataset.keys().len() {
            let request = RangeRequest { revision, ..dataset.page(listed, page) };
            let answer: RangeResponse = caller.call(caller.range.clone(), HeaderMap::new(), &request).await?;
            check_page(&request, &answer, dataset, listed)?;
            listed += answer.kvs.len();
            if revision == 0 {
                revision = answer.header.map_or(0, |header| header.revision);
            }
        }
        Ok::<(), load::RequestError>(())
    };
    let why = tokio::select! {
        biased;
        _closed = connection => "connection closed".to_owned(),
        () = sleep(LIST_TIMEOUT) => "timeout".to_owned(),
        ended = listing => match ended {
            Ok(()) => return Ok(begun.elapsed()),
            Err(error) => error.to_string(),
        },
    };
    Err(BenchError::call("list", url, format!("{why}, after {listed} keys in {:.0?}", begun.elapsed())))
}

fn render(args: &LargeArgs, record: &BenchRecord<LargeRun>) -> String {
    let servers = record.contenders.iter().map(|contender| contender.kind.to_string()).collect();
    let mut table = Table::new([vec!["figure".to_owned()], servers, vec!["ratio".to_owned()]].concat());
    for (name, _) in record.runs.iter().flat_map(|run| &run.figures) {
        if table.rows.iter().any(|row| row[0] == *name) {
            continue;
        }
        let values: Vec<_> = record.runs.iter().map(|run| run.figure(name).unwrap_or(f64::NAN)).collect();
        let cells = values.iter().map(|value| number(*value, if *value < 100.0 { 2 } else { 0 })).collect();
        let ratios = values.windows(2).map(|pair| pair[0] / pair[1]).filter(|ratio| ratio.is_finite()).collect();
        table.rows.push([vec![name.clone()], cells, vec![ratio(ratios, &Spread::Hidden)]].concat());
    }
    let mut text = format!(
        "{}- one run of each server: {} keys of {} B, loaded in random order; {:?} for each workload\n- RSS and disk \
         are those of all members together; a restart and a catch-up end when the member serves a linearizable read; \
         a ratio is Holdfast's value divided by etcd's\n\n{}\n",
        record.heading(),
        args.keys,
        args.value_bytes,
        args.seconds,
        table.render(),
    );
    for run in &record.runs {
        for failure in &run.failures {
            // Writing to a string cannot fail.
            let _ = writeln!(text, "- **{} failed**, {failure}", run.kind);
        }
    }
    text
}

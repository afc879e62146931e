//! What the archive, the scrub, idempotency keys and a large state cost clients.
//!
//! The cost is smaller than the difference between two equal runs. So this takes many short pairs of runs, one with the
//! feature and one without, and reports the geometric mean of their ratios with its confidence interval.

use std::fmt::Write as _;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::{ValueEnum, value_parser};
use holdfast_admin::ScrubPace;
use holdfast_admin::prelude::*;
use holdfast_client::proto::v1::ScrubResult;
use holdfast_client::proto::v1::scrubbed_member::Result as MemberResult;
use holdfast_client::{Client, Put};
use serde::Serialize;

use super::args::BenchSetup;
use super::cases::{CONNECTIONS_MAX, VALUE_BYTES};
use super::cluster::{BenchCluster, FILL_TXN_PUTS, FILL_VALUE_BYTES_MAX};
use super::dataset::{BenchWorkload, ClosedLoop, Dataset};
use super::error::BenchError;
use super::load::{self, BenchLoad, Measured};
use super::runner::{create_data_folder, target_order};
use super::table::Table;
use super::target::large_state_flags;
use super::{print_results, target};

const KEYS: u32 = 10_000;
const PUTS: ClosedLoop = ClosedLoop { workload: BenchWorkload::Put, value_bytes: VALUE_BYTES, clients: 256 };
const GETS: ClosedLoop = ClosedLoop { workload: BenchWorkload::Get, value_bytes: VALUE_BYTES, clients: 64 };
/// Longer than the archive collects entries, so that a window has the uploads of as many writes as it makes.
const WARM_UP: Duration = Duration::from_secs(1);
/// A transaction of the filling has 1 MiB.
const BALLAST_BYTES: usize = FILL_VALUE_BYTES_MAX;
const BALLAST_PUTS: u64 = FILL_TXN_PUTS as u64;
/// Each scrub begins in another part of the keys.
const BALLAST_PARTS: u64 = 10;
/// Of the normal distribution, for 95 %.
const CONFIDENCE_QUANTILE: f64 = 1.96;

#[derive(clap::Args, Clone)]
pub struct OverheadArgs {
    feature: Feature,
    /// Pairs of runs for each workload
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u32).range(2..=10_000))]
    pairs: u32,
    /// Measured seconds of each run
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u64).range(1..=600))]
    seconds: u64,
    /// For the scrub: random data in the state
    #[arg(long, default_value_t = 10_240, value_name = "MIB", value_parser = value_parser!(u64).range(BALLAST_PARTS..))]
    state_mib: u64,
    /// For the scrub: at the end, time a whole one at the pace of the daily one; 10 GiB take hours
    #[arg(long)]
    whole: bool,
    /// For growth: keys in the large state
    #[arg(long, default_value_t = 10_000_000, value_parser = value_parser!(u32).range(i64::from(KEYS)..=100_000_000))]
    keys: u32,
    /// For growth: size of the values
    #[arg(long, default_value_t = VALUE_BYTES, value_parser = value_parser!(u32).range(1..=BALLAST_BYTES as i64))]
    value_bytes: u32,
    /// For growth: compact history that is older
    #[arg(long, default_value_t = 3600, value_parser = value_parser!(u32).range(1..))]
    retention_seconds: u32,
    #[command(flatten)]
    pub setup: BenchSetup,
}

#[derive(Clone, Copy, Debug, ValueEnum)]
enum Feature {
    /// In a directory on the same disk
    Archive,
    /// At the pace of the daily one
    Scrub,
    /// Each client numbers its writes in a session of its own
    IdempotencyKeys,
    /// A state with many keys, against one with 10,000
    Growth,
}

/// The runs of one workload.
#[derive(Serialize)]
struct Pairs {
    case: ClosedLoop,
    without: Vec<Measured>,
    with: Vec<Measured>,
}

impl Pairs {
    fn new(case: ClosedLoop) -> Self {
        Self { case, without: Vec::new(), with: Vec::new() }
    }

    fn push(&mut self, has_feature: bool, run: Measured) {
        if has_feature { &mut self.with } else { &mut self.without }.push(run);
    }

    fn ratio(&self, value: fn(&Measured) -> f64) -> String {
        let ratios: Vec<f64> = self.with.iter().zip(&self.without).map(|(a, b)| value(a) / value(b)).collect();
        let [low, mean, high] = geometric_mean(&ratios);
        format!("**{mean:.3}** ({low:.3} to {high:.3})")
    }
}

/// The mean, between the bounds of its 95 % confidence interval.
fn geometric_mean(ratios: &[f64]) -> [f64; 3] {
    let count = ratios.len() as f64;
    let mean = ratios.iter().map(|ratio| ratio.ln()).sum::<f64>() / count;
    let variance = ratios.iter().map(|ratio| (ratio.ln() - mean).powi(2)).sum::<f64>() / (count - 1.0);
    let margin = CONFIDENCE_QUANTILE * (variance / count).sqrt();
    [mean - margin, mean, mean + margin].map(f64::exp)
}

/// Returns the number of failed requests.
pub async fn measure(args: OverheadArgs) -> Result<u64, BenchError> {
    let folder = create_data_folder(&args.setup)?;
    let dataset = Dataset::new(KEYS, VALUE_BYTES, args.setup.seed);
    let mut bench = Overhead { args, dataset, folder: folder.path() };
    let (all, text) = match bench.args.feature {
        Feature::Archive => bench.archive().await?,
        Feature::Scrub => bench.scrub().await?,
        Feature::IdempotencyKeys => bench.idempotency_keys().await?,
        Feature::Growth => bench.growth().await?,
    };
    print_results(&bench.args.setup, &text, &all)?;
    Ok(all.iter().flat_map(|pairs| pairs.with.iter().chain(&pairs.without)).map(Measured::error_count).sum())
}

fn render(all: &[Pairs]) -> String {
    let columns = ["with / without", "pairs", "rate", "p99", "server CPU per request"];
    let mut table = Table::new(columns.map(str::to_owned).into());
    for pairs in all {
        let p99 = pairs.ratio(|run| run.latency.p99_us.into());
        let (rate, cpu) = (pairs.ratio(Measured::rate), pairs.ratio(Measured::server_cpu_us));
        table.rows.push(vec![pairs.case.to_string(), pairs.with.len().to_string(), rate, p99, cpu]);
    }
    table.render()
}

struct Overhead<'a> {
    args: OverheadArgs,
    dataset: Arc<Dataset>,
    folder: &'a Path,
}

impl Overhead<'_> {
    /// Two clusters. The idle one is not stopped, because a new leader would start its archiver again.
    async fn archive(&self) -> Result<(Vec<Pairs>, String), BenchError> {
        let archive = self.create_folder("archive")?;
        let archived = self.start("with", &format!("--archive-url={}", archive.display())).await?;
        let clusters = [self.start("without", "--archive-url=").await?, archived];
        let mut pairs = Pairs::new(PUTS);
        for round in 0..self.args.pairs {
            for at in target_order(2, round) {
                let measured = self.run(&clusters[at], PUTS, round).await?;
                pairs.push(at == 1, measured);
            }
        }
        let (client, url) = clusters[1].connect().await?;
        let status = client.backup_status().await.map_err(|error| BenchError::call("backup status", &url, error))?;
        let all = vec![pairs];
        let text = format!("{}\nThe archive had reached revision {} at the end.\n", render(&all), status.revision);
        Ok((all, text))
    }

    /// One cluster, on which a scrub is started and canceled in turns.
    async fn scrub(&self) -> Result<(Vec<Pairs>, String), BenchError> {
        let cluster = self.start("members", &large_state_flags(self.args.state_mib)).await?;
        let (client, url) = cluster.connect().await?;
        cluster.put_in_transactions(ballast(self.args.state_mib), drop).await?;
        let mut summary = String::new();
        scrub_all(&client, &url, ScrubPace::Full, &mut summary).await?;
        let mut all = vec![Pairs::new(GETS), Pairs::new(PUTS)];
        for pairs in &mut all {
            for round in 0..self.args.pairs {
                for at in target_order(2, round) {
                    let run = self.run(&cluster, pairs.case, round);
                    match at {
                        0 => pairs.without.push(run.await?),
                        _ => pairs.with.push(while_scrubbing(&client, &url, round, run).await?),
                    }
                }
            }
        }
        if self.args.whole {
            scrub_all(&client, &url, ScrubPace::Background, &mut summary).await?;
        }
        let text = format!("{}\n{summary}", render(&all));
        Ok((all, text))
    }

    /// One cluster, whose clients send keys in every other run.
    async fn idempotency_keys(&self) -> Result<(Vec<Pairs>, String), BenchError> {
        let cluster = self.start("members", "--archive-url=").await?;
        let mut all = vec![Pairs::new(ClosedLoop { clients: 1, ..PUTS }), Pairs::new(PUTS)];
        for (pairs, first_round) in all.iter_mut().zip([0, self.args.pairs]) {
            for round in first_round..first_round + self.args.pairs {
                for at in target_order(2, round) {
                    let load = BenchLoad { is_keyed: at == 1, ..self.load(&cluster, pairs.case, round).await? };
                    pairs.push(load.is_keyed, run_and_log(load).await?);
                }
            }
        }
        let text = render(&all);
        Ok((all, text))
    }

    /// Two clusters. The idle one is stopped, so that its compactions do not run during the turn of the other.
    async fn growth(&mut self) -> Result<(Vec<Pairs>, String), BenchError> {
        let OverheadArgs { keys, value_bytes, retention_seconds, .. } = self.args;
        let [few, many] = [KEYS, keys].map(|keys| Dataset::new(keys, value_bytes, self.args.setup.seed));
        self.dataset = Arc::clone(&few);
        let flags = large_state_flags((u64::from(keys) * u64::from(value_bytes)) >> 20);
        let flags = format!("{flags} --auto-compaction-retention={retention_seconds}s");
        let mut clusters = [self.start("small", &flags).await?, self.start("large", &flags).await?];
        clusters[1].fill_in_transactions(&many, drop).await?;
        let (both, growing) = ([BenchWorkload::Put, BenchWorkload::Get], many.growing());
        let parts = [
            (format!("use {keys} of {keys} keys"), [&few, &many], &both[..]),
            (format!("use {KEYS} of {keys} keys"), [&few, &few], &both),
            // Last, because the small state grows too.
            (format!("create keys among the {keys}"), [&growing, &growing], &[BenchWorkload::Put]),
        ];
        let (mut all, mut text) = (Vec::new(), String::new());
        for (title, datasets, workloads) in parts {
            let mut some: Vec<_> =
                workloads.iter().map(|&workload| Pairs::new(ClosedLoop { workload, value_bytes, ..PUTS })).collect();
            for pairs in &mut some {
                self.take_turns(&mut clusters, datasets, pairs).await?;
            }
            // Writing to a String cannot fail.
            let _written = write!(text, "Clients {title}:\n\n{}\n", render(&some));
            all.extend(some);
        }
        Ok((all, text))
    }

    async fn take_turns(
        &self,
        clusters: &mut [BenchCluster; 2],
        datasets: [&Arc<Dataset>; 2],
        pairs: &mut Pairs,
    ) -> Result<(), BenchError> {
        // Gets draw other keys than the puts before them, which would be cached.
        let first_round = if pairs.case.workload == BenchWorkload::Put { 0 } else { self.args.pairs };
        for round in first_round..first_round + self.args.pairs {
            for at in target_order(2, round) {
                clusters[1 - at].pause()?;
                clusters[at].resume().await?;
                let load = self.load(&clusters[at], pairs.case, round).await?;
                let measured = run_and_log(BenchLoad { dataset: Arc::clone(datasets[at]), ..load }).await?;
                pairs.push(at == 1, measured);
            }
        }
        Ok(())
    }

    fn create_folder(&self, name: &str) -> Result<std::path::PathBuf, BenchError> {
        let path = self.folder.join(name);
        let created = std::fs::create_dir(&path).and_then(|()| std::path::absolute(&path));
        created.map_err(|source| BenchError::File { path, source })
    }

    /// Without the regular scrub, which would run during both halves of the pairs.
    async fn start(&self, name: &str, flags: &str) -> Result<BenchCluster, BenchError> {
        let mut holdfast = target::holdfast(&self.args.setup)?;
        holdfast.flags = flags.split(' ').chain(["--scrub-interval=0"]).map(str::to_owned).collect();
        let cluster = BenchCluster::start(&holdfast, &self.folder.join(name)).await?;
        cluster.fill(&self.dataset).await?;
        Ok(cluster)
    }

    async fn run(&self, cluster: &BenchCluster, case: ClosedLoop, round: u32) -> Result<Measured, BenchError> {
        run_and_log(self.load(cluster, case, round).await?).await
    }

    async fn load(&self, cluster: &BenchCluster, case: ClosedLoop, round: u32) -> Result<BenchLoad, BenchError> {
        Ok(BenchLoad {
            case,
            round,
            dataset: Arc::clone(&self.dataset),
            urls: cluster.urls(cluster.wait_replicated().await?.leader),
            connections_max: CONNECTIONS_MAX,
            warm_up: WARM_UP,
            window: Duration::from_secs(self.args.seconds),
            pids: cluster.pids(),
            is_keyed: false,
        })
    }
}

async fn run_and_log(load: BenchLoad) -> Result<Measured, BenchError> {
    let (case, round) = (load.case, load.round);
    let measured = load::run(load).await?;
    eprintln!("{case}, pair {}: {:.0}/s, p99 {} us", round + 1, measured.rate(), measured.latency.p99_us);
    Ok(measured)
}

fn ballast(mib: u64) -> impl Iterator<Item = Put> {
    (0..mib * BALLAST_PUTS).map(move |put| {
        let (txn, number, mut value) = (put / BALLAST_PUTS, put % BALLAST_PUTS, vec![0; BALLAST_BYTES]);
        rand::fill(&mut value[..]);
        Put::new(format!("ballast/{}/{txn:08}/{number:03}", txn * BALLAST_PARTS / mib), value)
    })
}

/// Scrubs at the background pace for as long as `run` takes.
async fn while_scrubbing(
    client: &Client,
    url: &str,
    round: u32,
    run: impl Future<Output = Result<Measured, BenchError>>,
) -> Result<Measured, BenchError> {
    let prefix = format!("ballast/{}/", u64::from(round) % BALLAST_PARTS);
    let scrubs = async {
        loop {
            if let Err(error) = client.scrub(prefix.as_str(), ScrubPace::Background, drop).await {
                return BenchError::call("scrub", url, error);
            }
        }
    };
    tokio::select! {
        biased;
        error = scrubs => Err(error),
        measured = run => measured,
    }
}

/// Adds a line to `summary`. Fails unless all members are equal.
async fn scrub_all(client: &Client, url: &str, pace: ScrubPace, summary: &mut String) -> Result<(), BenchError> {
    let begun = Instant::now();
    let ScrubResult { bytes, members, .. } =
        client.scrub("", pace, drop).await.map_err(|error| BenchError::call("scrub", url, error))?;
    if members.iter().any(|member| member.result() != MemberResult::Equal) {
        return Err(BenchError::call("scrub", url, format!("{members:?}")));
    }
    let speed = if pace == ScrubPace::Full { "at full speed" } else { "at the pace of the daily one" };
    let line = format!("A scrub of {:.1} GB {speed} took {:.0} s.", bytes as f64 / 1e9, begun.elapsed().as_secs_f64());
    eprintln!("bench: {line}");
    // Writing to a String cannot fail.
    let _written = writeln!(summary, "{line}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn opposite_ratios_cancel_and_more_pairs_narrow_the_interval() {
        let [low, mean, high] = geometric_mean(&[2.0, 0.5]);
        assert!((mean - 1.0).abs() < 1e-9 && (low * high - 1.0).abs() < 1e-9, "{low} {mean} {high}");
        assert!((high - 2.0_f64.powf(CONFIDENCE_QUANTILE)).abs() < 1e-9, "{high}");
        assert!(geometric_mean(&[2.0, 0.5].repeat(100))[2] < 1.11);
    }
}

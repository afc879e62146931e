//! Hours of load, faults and maintenance on real members, which must not use ever more of any resource.
//!
//! ```text
//!   load    clients at a fixed rate, on a fixed amount of data
//!   faults  one fault and one command of an operator in each round
//!   usage   memory, descriptors, threads and disk, and whether they are flat
//!   plot    the same as a picture
//! ```
//!
//! A restart would hide a leak, so the first member is only paused and cut off, and leads most of the time. Compaction,
//! bases, retention, drills and scrubs run every few minutes, so that an hour has as many of them as weeks in
//! production.

mod faults;
mod load;
mod plot;
mod usage;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use clap::{Args, value_parser};
use rand::SeedableRng as _;
use rand::rngs::StdRng;

use crate::testbed::NodeIndex;
use crate::testbed::process::{ProcessCluster, ProcessClusterSpec, block_on_until_signal, expect_status};
use load::MixedLoad;
use usage::Usage;

const MEMBERS: usize = 3;
/// Never restarted.
const SURVIVOR: NodeIndex = 0;
const SAMPLES_PER_ROUND: usize = 4;
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);
const RETENTION: Duration = Duration::from_secs(6 * 60);
/// With these, every cache, log and archive reaches its full size within 20 minutes.
const FLAGS: [(&str, &str); 9] = [
    ("--max-memory-bytes", "256MiB"),
    ("--auto-compaction-retention", "2m"),
    ("--snapshot-count", "2000"),
    ("--snapshot-catchup-entries", "2000"),
    ("--scrub-interval", "5m"),
    ("--archive-base-interval", "3m"),
    ("--archive-keep-weekly", "0"),
    ("--archive-keep-monthly", "0"),
    ("--drill-schedule", "5m"),
];

/// Runs three members under mixed load and faults, and checks that their use of resources does not grow
#[derive(Args)]
#[command(after_help = "Leaves usage.svg and usage.tsv in --out, and updates them in each round.

Exit code: 0 no write was lost and all resources are flat, otherwise not 0")]
pub struct SoakArgs {
    /// Duration. The first third is for warming up, so runs of less than an hour may report growth
    #[arg(long, default_value_t = 120, value_parser = value_parser!(u64).range(2..=100_000))]
    minutes: u64,
    /// Seed of the faults
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Folder for the results
    #[arg(long, value_name = "FOLDER", default_value = "target/soak")]
    out: PathBuf,
}

pub fn main(args: &SoakArgs) -> ExitCode {
    match block_on_until_signal(run(args)).unwrap_or_else(|| Err("interrupted".to_owned())) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("jepsen soak: {error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(args: &SoakArgs) -> Result<(), String> {
    fs::create_dir_all(&args.out).map_err(|error| format!("{}: {error}", args.out.display()))?;
    let folder = tempfile::tempdir().map_err(|error| format!("temporary folder: {error}"))?;
    let (archive, key_file) = (folder.path().join("archive"), folder.path().join("key"));
    fs::create_dir(&archive).map_err(|error| format!("{}: {error}", archive.display()))?;
    write(&key_file, &format!("{:032x}{:032x}", rand::random::<u128>(), rand::random::<u128>()))?;
    let spec = ProcessClusterSpec::holdfast(MEMBERS)
        .proxied_peers(args.seed)
        .flag("--archive-url", archive.display())
        .flag("--archive-retention", format!("{}s", RETENTION.as_secs()))
        .flag("--archive-key-file", key_file.display());
    let spec = FLAGS.iter().fold(spec, |spec, (name, value)| spec.flag(name, value));
    let mut cluster = ProcessCluster::start(&spec).await;
    let result = soak(args, &mut cluster, &archive).await;
    if result.is_err() {
        eprintln!("the archive and its key are in {}", folder.keep().display());
        cluster.keep();
    }
    result
}

async fn soak(args: &SoakArgs, cluster: &mut ProcessCluster, archive: &Path) -> Result<(), String> {
    let mut load = MixedLoad::start(cluster);
    let mut usage = Usage::default();
    let mut rng = StdRng::seed_from_u64(args.seed);
    let begun = Instant::now();
    let mut rounds = 0;
    while begun.elapsed() < Duration::from_secs(args.minutes * 60) {
        for _ in 0..SAMPLES_PER_ROUND {
            tokio::time::sleep(SAMPLE_INTERVAL).await;
            if let Some(ended) = (0..MEMBERS).find(|node| !cluster.is_running(*node)) {
                return Err(format!("{} has ended by itself:\n{}", cluster.name(ended), cluster.logs(ended)));
            }
            usage.sample(begun.elapsed(), cluster, archive);
        }
        write(&args.out.join("usage.tsv"), &usage.to_tsv())?;
        write(&args.out.join("usage.svg"), &plot::svg(&usage))?;
        let command = faults::operate(cluster, rounds, archive, &args.out).await?;
        let fault = faults::inject(cluster, &mut rng).await;
        load.wait_progress().await?;
        rounds += 1;
        println!("minute {}: {command}; {fault}; {}", begun.elapsed().as_secs() / 60, load.totals());
    }
    let totals = load.stop().await?;
    cluster.wait_equal_hashes().await;
    expect_status(&[format!("--endpoints={}", cluster.endpoints().join(","))], 0, &[]).await;

    let trends = usage.trends(cluster);
    trends.iter().for_each(|trend| println!("{trend}"));
    let growing = trends.iter().filter(|trend| !trend.is_flat()).count();
    println!("{rounds} rounds in {} minutes, {totals}; no write lost; {growing} resources grow", args.minutes);
    if growing == 0 { Ok(()) } else { Err(format!("see {}", args.out.join("usage.svg").display())) }
}

fn write(path: &Path, text: &str) -> Result<(), String> {
    fs::write(path, text).map_err(|error| format!("{}: {error}", path.display()))
}

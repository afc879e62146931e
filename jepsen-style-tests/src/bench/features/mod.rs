//! Every feature through every interface, beside etcd. The table begins with the worst ratio.
//!
//! ```text
//!   table        the features, and the steps of one operation of each
//!   keys         the keys and values of a run, drawn from its seed
//!   site         one cluster, plain or with TLS and users, filled with those keys
//!   interfaces/  how each interface executes a step
//!   report       the table of ratios
//! ```
//!
//! For each size and security, both clusters are filled. They take turns in each round, and the other one is stopped
//! meanwhile. All reads come first, so that they find the same history on both. Every step must return the expected
//! number of keys.

mod interfaces;
mod keys;
mod report;
mod site;
mod table;

use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::{ValueEnum, value_parser};
use rand::SeedableRng as _;
use rand::rngs::SmallRng;
use serde::Serialize;
use tokio::task::JoinSet;

use self::interfaces::{Connection, Interface};
use self::keys::Keys;
use self::site::Site;
use self::table::{FEATURES, Feature, Turn};
use super::args::{BenchSetup, parse_seconds};
use super::error::BenchError;
use super::report::BenchRecord;
use super::runner::{create_data_folder, target_order};
use super::target::{BenchKind, BenchTarget, Ceiling};

/// More processes would only wait for a core.
const COMMANDS_MAX: usize = 2;

#[derive(clap::Args, Clone)]
pub struct FeatureArgs {
    /// Only the features whose names contain one of these words
    #[arg(long = "feature", value_delimiter = ',', value_name = "WORD")]
    features: Vec<String>,
    /// Only these interfaces
    #[arg(long = "interface", value_delimiter = ',', value_name = "NAME")]
    interfaces: Vec<Interface>,
    /// Keys in the store
    #[arg(long, value_delimiter = ',', default_value = "50000,500000")]
    #[arg(value_parser = value_parser!(u32).range(2000..=10_000_000))]
    keys: Vec<u32>,
    #[arg(long, value_delimiter = ',', default_value = "plain,secure")]
    security: Vec<Security>,
    /// Runs of each case, for each server
    #[arg(long, default_value_t = 5, value_parser = value_parser!(u32).range(1..=100))]
    rounds: u32,
    /// Measured seconds of each run; a quarter of that time comes before, to warm up
    #[arg(long, default_value = "0.5", value_parser = parse_seconds)]
    seconds: Duration,
    #[command(flatten)]
    pub setup: BenchSetup,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
enum Security {
    Plain,
    /// TLS for clients and members, and a user with a password
    Secure,
}

/// A column of the table.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
struct Setting {
    keys: u32,
    security: Security,
}

/// A row of the table.
#[derive(Clone, Copy, Serialize)]
struct Case {
    feature: &'static Feature,
    interface: Interface,
}

#[derive(Serialize)]
struct FeatureRun {
    kind: BenchKind,
    setting: Setting,
    round: u32,
    case: Case,
    /// Operations a second, or the first failure.
    rate: Result<f64, String>,
    /// Of all members, after the run.
    resident_bytes: u64,
}

/// Returns the number of runs that failed.
pub async fn measure(args: FeatureArgs) -> Result<u64, BenchError> {
    let mut record = BenchRecord::new(&args.setup, Ceiling::Omitted)?;
    let (cases, mut settings) = (cases(&args)?, Vec::new());
    for &keys in &args.keys {
        settings.extend(args.security.iter().map(|&security| Setting { keys, security }));
    }
    for &setting in &settings {
        let runs = run_setting(&args, &record.contenders, setting, &cases).await?;
        record.runs.extend(runs);
    }
    super::print_results(&args.setup, &report::render(&record, &args, &settings, &cases), &record)?;
    Ok(record.runs.iter().filter(|run| run.rate.is_err()).count() as u64)
}

fn cases(args: &FeatureArgs) -> Result<Vec<Case>, BenchError> {
    if let Some(word) = args.features.iter().find(|word| FEATURES.iter().all(|it| !it.name.contains(*word))) {
        let known = FEATURES.iter().map(|feature| feature.name).collect::<Vec<_>>().join("; ");
        return Err(BenchError::UnknownWorkload { name: word.clone(), known });
    }
    let all = FEATURES
        .iter()
        .flat_map(|feature| feature.interfaces.iter().map(move |&interface| Case { feature, interface }));
    let is_selected = |case: &Case| {
        (args.features.is_empty() || args.features.iter().any(|word| case.feature.name.contains(word)))
            && (args.interfaces.is_empty() || args.interfaces.contains(&case.interface))
    };
    Some(Vec::from_iter(all.filter(is_selected))).filter(|cases| !cases.is_empty()).ok_or(BenchError::NoCase)
}

async fn run_setting(
    args: &FeatureArgs,
    contenders: &[BenchTarget],
    setting: Setting,
    cases: &[Case],
) -> Result<Vec<FeatureRun>, BenchError> {
    let folder = create_data_folder(&args.setup)?;
    let keys = Arc::new(Keys::new(setting.keys, args.setup.seed));
    let mut sites = Vec::new();
    for contender in contenders {
        eprintln!("bench: filling {} with {}", contender.label, setting.name());
        let mut site = Site::start(contender, folder.path(), setting.security, &keys).await?;
        site.pause();
        sites.push(site);
    }
    let mut runs = Vec::new();
    for writes in [false, true] {
        let cases: Vec<_> = cases.iter().copied().filter(|case| case.feature.writes == writes).collect();
        for round in (0..args.rounds).filter(|_| !cases.is_empty()) {
            for at in target_order(sites.len(), round) {
                let site = &mut sites[at];
                site.resume().await;
                for &case in &cases {
                    let rate = run_case(site, case, &keys, round, args.seconds).await;
                    let kind = site.contender.kind;
                    eprintln!("{}, {}, round {}: {kind:8} {rate:.0?}", case.feature.name, case.interface, round + 1);
                    runs.push(FeatureRun { kind, setting, round, case, rate, resident_bytes: site.resident_bytes() });
                }
                if writes {
                    site.compact().await?;
                }
                site.pause();
            }
        }
    }
    Ok(runs)
}

impl Case {
    fn clients(self) -> usize {
        let most = if self.interface == Interface::Ctl { COMMANDS_MAX } else { usize::MAX };
        self.feature.clients.min(most)
    }
}

/// Each client has one operation in flight. The rate includes those that end after the window, and their time.
async fn run_case(site: &Site, case: Case, keys: &Arc<Keys>, round: u32, window: Duration) -> Result<f64, String> {
    let connection = Arc::new(Connection::open(site, case.interface).await?);
    let mut rate = 0.0;
    for (pass, window) in [(2 * round, window / 4), (2 * round + 1, window)] {
        let (begun, mut clients) = (Instant::now(), JoinSet::new());
        for client in 0..case.clients() {
            let (connection, keys, revision) = (Arc::clone(&connection), Arc::clone(keys), site.old_revision);
            let seed = keys.seed ^ (u64::from(pass) << 40) ^ ((case.interface as u64) << 32) ^ client as u64;
            clients.spawn(async move {
                let mut turn = Turn { keys: &keys, rng: SmallRng::seed_from_u64(seed), client, revision, number: 0 };
                while turn.number == 0 || begun.elapsed() < window {
                    for step in (case.feature.draw)(&mut turn) {
                        connection.execute(client, step).await?;
                    }
                    turn.number += 1;
                }
                Ok::<_, String>(turn.number)
            });
        }
        let operations: u64 = clients.join_all().await.into_iter().sum::<Result<_, _>>()?;
        rate = operations as f64 / begun.elapsed().as_secs_f64();
    }
    Ok(rate)
}

//! Three members in three zones: every link between members has the same delay, and clients have none.
//!
//! The latency in round trips shows how often a request crosses a link, or waits for another one that does.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use clap::{ValueEnum, value_parser};
use serde::Serialize;

use super::{CONNECTIONS_MAX, RoundArgs, ScenarioRecord, ScenarioRun, VALUE_BYTES};
use crate::bench::args::{BenchCase, BenchWorkload};
use crate::bench::campaign::{create_data_folder, start_clusters};
use crate::bench::cluster::BenchCluster;
use crate::bench::dataset::Dataset;
use crate::bench::error::BenchError;
use crate::bench::host::peer_delay::PeerDelay;
use crate::bench::load::{self, BenchLoad};
use crate::bench::print_results;
use crate::bench::table::{Spread, Table, ms};

const WARM_UP: Duration = Duration::from_millis(200);
const WINDOW: Duration = Duration::from_secs(1);

#[derive(clap::Args, Clone)]
pub struct ZonesArgs {
    /// Round trips between members, in milliseconds
    #[arg(long, value_delimiter = ',', value_name = "MS", default_value = "1,4,20")]
    #[arg(value_parser = value_parser!(u32).range(1..=200))]
    round_trip_ms: Vec<u32>,
    /// Workloads to measure
    #[arg(long = "workload", value_delimiter = ',', value_name = "NAME", default_value = "put,get")]
    workloads: Vec<BenchWorkload>,
    /// The member that all clients talk to
    #[arg(long, value_delimiter = ',', value_name = "ROLE", default_value = "leader,follower")]
    through: Vec<MemberRole>,
    /// Numbers of closed-loop clients
    #[arg(long, value_delimiter = ',', value_name = "N", default_value = "1,32")]
    #[arg(value_parser = value_parser!(u32).range(1..=10_000))]
    clients: Vec<u32>,
    /// Keys in the store, each drawn with the same probability
    #[arg(long, default_value_t = 10_000, value_parser = value_parser!(u32).range(1..=1_000_000))]
    keys: u32,
    #[command(flatten)]
    pub rounds: RoundArgs,
}

#[derive(Clone, Copy, PartialEq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
enum MemberRole {
    Leader,
    Follower,
}

impl MemberRole {
    fn name(self) -> &'static str {
        match self {
            Self::Leader => "leader",
            Self::Follower => "follower",
        }
    }
}

#[derive(Clone, Copy, PartialEq, Serialize)]
struct ZoneCase {
    round_trip_ms: u32,
    through: MemberRole,
    load: BenchCase,
}

impl fmt::Display for ZoneCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} ms, {}, {}", self.round_trip_ms, self.through.name(), self.load)
    }
}

type ZoneRun = ScenarioRun<ZoneCase>;

impl ZonesArgs {
    fn cases(&self, round_trip_ms: u32) -> Vec<ZoneCase> {
        let mut cases = Vec::new();
        for &workload in &self.workloads {
            for &through in &self.through {
                let load = |&clients| BenchCase { workload, value_bytes: VALUE_BYTES, clients };
                cases.extend(self.clients.iter().map(load).map(|load| ZoneCase { round_trip_ms, through, load }));
            }
        }
        cases
    }
}

/// Returns the number of failed requests.
pub async fn measure(args: ZonesArgs) -> Result<u64, BenchError> {
    let (setup, rounds) = (&args.rounds.setup, args.rounds.rounds());
    let folder = create_data_folder(setup)?;
    let (mut record, delay) = (ScenarioRecord::new(setup)?, PeerDelay::default());
    for contender in &mut record.contenders {
        contender.peer_delay = Some(delay.clone());
    }
    let mut clusters = start_clusters(&record.contenders, folder.path()).await?;
    let dataset = Dataset::new(args.keys, VALUE_BYTES, setup.seed);
    for cluster in &clusters {
        cluster.fill(&dataset).await?;
    }

    let (warm_up, window) = (args.rounds.warm_up.unwrap_or(WARM_UP), args.rounds.seconds.unwrap_or(WINDOW));
    let run = async |cluster: &BenchCluster, mut urls: Vec<String>, case: ZoneCase, round| {
        let urls = vec![urls.swap_remove(usize::from(case.through == MemberRole::Follower))];
        let (case, dataset, pids) = (case.load, Arc::clone(&dataset), cluster.pids());
        let connections_max = CONNECTIONS_MAX;
        load::run(BenchLoad { case, round, dataset, urls, connections_max, warm_up, window, pids, is_keyed: false })
            .await
    };
    let mut probes = Vec::new();
    for &round_trip_ms in &args.round_trip_ms {
        delay.set_round_trip_ms(round_trip_ms);
        let probe = tokio::task::block_in_place(|| delay.measure_round_trip()).map_err(BenchError::Proxy)?;
        probes.push(format!("{:.2} ms", ms(probe.p50_us)));
        record.take_turns(&mut clusters, &args.cases(round_trip_ms), rounds, &run).await?;
    }
    delay.set_round_trip_ms(0);
    for cluster in &mut clusters {
        cluster.resume().await?;
        cluster.verify().await?;
    }

    let method = format!(
        "- runs of {window:?} after {warm_up:?} of warm-up; {} keys of {VALUE_BYTES} B\n- a proxy delays the links \
         between members; measured through it without load, the round trips take {}; *trips* is p50 divided by the \
         nominal round trip",
        args.keys,
        probes.join(", "),
    );
    print_results(setup, &record.render(&method, rounds, &table(&args, &record).render()), &record)?;
    Ok(record.errors())
}

fn table(args: &ZonesArgs, record: &ScenarioRecord<ZoneRun>) -> Table {
    let p50 = |run: &ZoneRun| ms(run.measured.latency.p50_us);
    let p99 = |run: &ZoneRun| ms(run.measured.latency.p99_us);
    let rate = |run: &ZoneRun| run.measured.rate();
    let mut columns = ["round trip", "request", "through", "clients"].map(str::to_owned).to_vec();
    columns.extend(record.columns("trips"));
    for unit in ["p50 ms", "p99 ms", "op/s"] {
        columns.extend(record.columns(unit).into_iter().chain(["ratio".to_owned()]));
    }
    let mut table = Table::new(columns);
    for case in args.round_trip_ms.iter().flat_map(|&round_trip_ms| args.cases(round_trip_ms)) {
        let ZoneCase { round_trip_ms, through, load } = case;
        let names = [format!("{round_trip_ms} ms"), load.workload.to_string(), through.name().to_owned()];
        let cells = [
            names.to_vec(),
            vec![load.clients.to_string()],
            record.medians(case, |run| p50(run) / f64::from(round_trip_ms), 2),
            record.medians(case, p50, 2),
            vec![record.ratio(case, p50, &Spread::Shown)],
            record.medians(case, p99, 2),
            vec![record.ratio(case, p99, &Spread::Hidden)],
            record.medians(case, rate, 0),
            vec![record.ratio(case, rate, &Spread::Hidden)],
        ];
        table.rows.push(cells.concat());
    }
    table
}

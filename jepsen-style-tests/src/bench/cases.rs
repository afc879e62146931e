//! The table of benchmark cases. To measure something new, add a row to [`ROWS`].
//!
//! A row stands for a case for each combination of its value sizes, round trips, members and numbers of clients. The
//! command line selects rows, and may replace their values.

use std::fmt;
use std::time::Duration;

use clap::ValueEnum;
use serde::Serialize;

use crate::bench::args::Args;
use crate::bench::dataset::BenchWorkload::{self, Add, FirstPage, Get, Mixed, Put, SerializableGet};
use crate::bench::error::BenchError;
use crate::bench::report::Figure::{self, CpuPerRequest, CpuShare, P50, P99, Rate, Rss, RssAfterwards, Trips};
use crate::bench::watchers::PUTS_PER_SECOND;

pub const VALUE_BYTES: u32 = 256;
pub const CONNECTIONS_MAX: u32 = 64;
const QUICK_WINDOW_MAX: Duration = Duration::from_secs(1);

/// The rows of one subcommand.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Suite {
    /// Without a subcommand: the highest rates on loopback, beside those of the null server.
    Rates,
    /// Every link between members has the same delay, and clients have none.
    Zones,
    /// Each row has new clusters, so that its figures are the same alone and after the others.
    Workloads,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LoadKind {
    /// Of closed-loop clients.
    Requests(BenchWorkload),
    /// Watchers of one prefix, and one writer.
    Watch,
    Idle,
}

/// The members that the clients talk to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Through {
    /// The connections go to the members in turn, starting with the leader
    All,
    Leader,
    Follower,
}

#[derive(Debug, PartialEq)]
pub struct CaseRow {
    suite: Suite,
    /// For `--workload`.
    name: &'static str,
    pub load: LoadKind,
    clients: &'static [u32],
    value_bytes: &'static [u32],
    /// 0 for no delay.
    round_trip_ms: &'static [u32],
    through: &'static [Through],
    warm_up_ms: u64,
    window_ms: u64,
    /// Whether history is compacted after each run with puts, so that the next one starts with as much data.
    pub is_compacted: bool,
    /// The columns of its summary.
    pub figures: &'static [Figure],
}

const RATES: CaseRow = CaseRow {
    suite: Suite::Rates,
    name: "",
    load: LoadKind::Requests(Put),
    clients: &[1, 64, 256, 1000],
    value_bytes: &[VALUE_BYTES, 4096],
    round_trip_ms: &[0],
    through: &[Through::All],
    warm_up_ms: 1000,
    window_ms: 3000,
    is_compacted: true,
    figures: &[Rate, P50, P99, CpuPerRequest],
};

const ZONES: CaseRow = CaseRow {
    suite: Suite::Zones,
    clients: &[1, 32],
    round_trip_ms: &[1, 4, 20],
    through: &[Through::Leader, Through::Follower],
    warm_up_ms: 200,
    window_ms: 1000,
    figures: &[Trips, P50, P99, Rate],
    ..WORKLOADS
};

const WORKLOADS: CaseRow = CaseRow {
    suite: Suite::Workloads,
    value_bytes: &[VALUE_BYTES],
    warm_up_ms: 300,
    window_ms: 2000,
    is_compacted: false,
    figures: &[Rate, P50, P99],
    ..RATES
};

const ONE_CLIENT: CaseRow =
    CaseRow { clients: &[1], warm_up_ms: 200, window_ms: 1000, figures: &[P50, P99], ..WORKLOADS };

const ROWS: &[CaseRow] = &[
    CaseRow { name: "put", load: LoadKind::Requests(Put), ..RATES },
    CaseRow { name: "get", load: LoadKind::Requests(Get), ..RATES },
    CaseRow { name: "serializable-get", load: LoadKind::Requests(SerializableGet), ..RATES },
    CaseRow { name: "mixed", load: LoadKind::Requests(Mixed), ..RATES },
    CaseRow { name: "put", load: LoadKind::Requests(Put), ..ZONES },
    CaseRow { name: "get", load: LoadKind::Requests(Get), ..ZONES },
    CaseRow { name: "first-page", load: LoadKind::Requests(FirstPage), clients: &[8], ..WORKLOADS },
    CaseRow { name: "watch", load: LoadKind::Watch, clients: &[500], figures: &[P50, P99, CpuShare], ..WORKLOADS },
    CaseRow { name: "many-puts", load: LoadKind::Requests(Put), clients: &[4000], warm_up_ms: 1000, ..WORKLOADS },
    CaseRow { name: "few-puts", load: LoadKind::Requests(Put), clients: &[16], ..WORKLOADS },
    CaseRow { name: "counter", load: LoadKind::Requests(Add), clients: &[16], ..WORKLOADS },
    CaseRow { name: "one-put", load: LoadKind::Requests(Put), ..ONE_CLIENT },
    CaseRow { name: "one-get", load: LoadKind::Requests(Get), ..ONE_CLIENT },
    CaseRow {
        name: "idle",
        load: LoadKind::Idle,
        clients: &[0],
        warm_up_ms: 500,
        figures: &[CpuShare, Rss],
        ..WORKLOADS
    },
    CaseRow {
        name: "memory",
        load: LoadKind::Requests(Put),
        clients: &[256],
        warm_up_ms: 1000,
        is_compacted: true,
        figures: &[Rss, RssAfterwards],
        ..WORKLOADS
    },
];

/// What is measured once for each server in each round.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub struct BenchCase {
    #[serde(skip)]
    pub row: &'static CaseRow,
    /// The name of the row.
    pub workload: &'static str,
    pub value_bytes: u32,
    pub round_trip_ms: u32,
    pub through: Through,
    pub clients: u32,
    pub warm_up: Duration,
    pub window: Duration,
}

impl fmt::Display for BenchCase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { value_bytes, round_trip_ms, clients, .. } = self;
        let plural = if *clients == 1 { "" } else { "s" };
        match self.row.load {
            LoadKind::Requests(workload) => write!(f, "{workload}, {value_bytes} B, {clients} client{plural}")?,
            LoadKind::Watch => write!(f, "{clients} watcher{plural}, {PUTS_PER_SECOND} puts a second")?,
            LoadKind::Idle => write!(f, "idle")?,
        }
        if *round_trip_ms > 0 {
            write!(f, ", round trip {round_trip_ms} ms")?;
        }
        match self.through {
            Through::All => Ok(()),
            Through::Leader => write!(f, ", through the leader"),
            Through::Follower => write!(f, ", through a follower"),
        }
    }
}

/// What a command line selects.
pub struct BenchPlan {
    pub suite: Suite,
    /// Those of one row are adjacent.
    pub cases: Vec<BenchCase>,
    pub rounds: u32,
    pub keys: u32,
}

impl BenchPlan {
    pub fn new(suite: Suite, args: &Args) -> Result<Self, BenchError> {
        let rows: Vec<_> = match args.workloads.as_slice() {
            [] => suite.rows().collect(),
            names => names.iter().map(|name| suite.row(name)).collect::<Result<_, _>>()?,
        };
        let (rounds, keys) = match suite {
            Suite::Rates => (3, 10_000),
            Suite::Zones => (5, 10_000),
            Suite::Workloads => (5, 20_000),
        };
        Ok(Self {
            suite,
            cases: rows.into_iter().flat_map(|row| row.cases(args)).collect(),
            rounds: args.rounds.unwrap_or(if args.quick { 1 } else { rounds }),
            keys: args.keys.unwrap_or(keys),
        })
    }
}

impl Suite {
    fn rows(self) -> impl Iterator<Item = &'static CaseRow> {
        ROWS.iter().filter(move |row| row.suite == self)
    }

    fn row(self, name: &str) -> Result<&'static CaseRow, BenchError> {
        let unknown = || BenchError::UnknownWorkload { name: name.to_owned(), known: self.row_names() };
        self.rows().find(|row| row.name == name).ok_or_else(unknown)
    }

    fn row_names(self) -> String {
        self.rows().map(|row| row.name).collect::<Vec<_>>().join(", ")
    }
}

pub fn workload_help() -> String {
    let [rates, zones, workloads] = [Suite::Rates, Suite::Zones, Suite::Workloads].map(Suite::row_names);
    format!("Workloads to measure [default: {rates}; for zones: {zones}; for workloads: {workloads}]")
}

impl CaseRow {
    fn cases(&'static self, args: &Args) -> Vec<BenchCase> {
        let mut clients = self.clients;
        let mut sizes = self.value_bytes;
        let mut window = Duration::from_millis(self.window_ms);
        if args.quick {
            clients = &clients[..clients.len().min(2)];
            sizes = &sizes[..1];
            window = window.min(QUICK_WINDOW_MAX);
        }
        let mut cases = Vec::new();
        for &value_bytes in given_or(&args.value_bytes, sizes) {
            for &round_trip_ms in given_or(&args.round_trip_ms, self.round_trip_ms) {
                for &through in given_or(&args.through, self.through) {
                    cases.extend(given_or(&args.clients, clients).iter().map(|&clients| BenchCase {
                        row: self,
                        workload: self.name,
                        value_bytes,
                        round_trip_ms,
                        through,
                        clients,
                        warm_up: args.warm_up.unwrap_or(Duration::from_millis(self.warm_up_ms)),
                        window: args.seconds.unwrap_or(window),
                    }));
                }
            }
        }
        cases
    }
}

fn given_or<'a, T>(given: &'a [T], default: &'a [T]) -> &'a [T] {
    if given.is_empty() { default } else { given }
}

#[cfg(test)]
pub(super) mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::bench::args::Cli;

    pub fn plan(suite: Suite, line: &str) -> Result<BenchPlan, BenchError> {
        let cli = Cli::try_parse_from(std::iter::once("bench").chain(line.split_whitespace())).expect("a valid line");
        BenchPlan::new(suite, &cli.args)
    }

    #[test]
    fn default_plan_has_all_cases() {
        let count = |suite| plan(suite, "").expect("a plan").cases.len();
        assert_eq!([Suite::Rates, Suite::Zones, Suite::Workloads].map(count), [4 * 4 * 2, 2 * 3 * 2 * 2, 9]);
    }

    #[test]
    fn explicit_arguments_override_quick() {
        let plan = plan(Suite::Rates, "--quick --clients 7 --workload put,get --rounds 2").expect("a plan");
        let cases: Vec<_> = plan.cases.iter().map(BenchCase::to_string).collect();
        assert_eq!(cases, ["put, 256 B, 7 clients", "linearizable get, 256 B, 7 clients"]);
        assert_eq!((plan.rounds, plan.cases[0].window), (2, Duration::from_secs(1)));
    }

    #[test]
    fn workload_of_another_suite_is_rejected() {
        let error = plan(Suite::Zones, "--workload put,idle").err().expect("an error");
        assert_eq!(error.to_string(), "unknown workload: idle; use one of put, get");
    }
}

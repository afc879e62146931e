//! Tables from runs: medians over the rounds, and ratios within a round.
//!
//! A ratio is Holdfast's value divided by etcd's; the median over the rounds cancels slow drift of the machine. For
//! rates higher is better, for all other figures lower.

use serde::Serialize;

use crate::bench::args::{BenchSetup, command_without_paths};
use crate::bench::cases::{BenchCase, BenchPlan, Suite};
use crate::bench::error::BenchError;
use crate::bench::host::machine::Machine;
use crate::bench::runner::BenchRun;
use crate::bench::table::{Spread, Table, median, mib, ms, number, ratio};
use crate::bench::target::{BenchKind, BenchTarget, Ceiling};

/// Source of the tables, and the output of `--json`.
#[derive(Serialize)]
pub struct BenchRecord<R> {
    /// Repeats the benchmark.
    command: String,
    machine: Machine,
    pub contenders: Vec<BenchTarget>,
    pub runs: Vec<R>,
}

impl<R> BenchRecord<R> {
    /// Without runs.
    pub fn new(setup: &BenchSetup, ceiling: Ceiling) -> Result<Self, BenchError> {
        if ceiling == Ceiling::Omitted && setup.only == Some(BenchKind::Null) {
            return Err(BenchError::NoServer { what: "a store", hint: "use --only with holdfast or etcd" });
        }
        let contenders = BenchTarget::all(setup, ceiling)?;
        let with_path = |source| BenchError::File { path: setup.folder.clone(), source };
        std::fs::create_dir_all(&setup.folder).map_err(with_path)?;
        let command = command_without_paths(std::env::args().skip(1));
        Ok(Self { command, machine: Machine::inspect(&setup.folder)?, contenders, runs: Vec::new() })
    }

    pub fn heading(&self) -> String {
        let Self { command, machine, .. } = self;
        let labels: Vec<_> = self.contenders.iter().map(|contender| contender.label.as_str()).collect();
        let (date, commit, labels) = (&machine.date, machine.commit(), labels.join(", "));
        format!("`{command}`\n\n- {date}, commit {commit}; {labels}\n{}\n", machine.summary())
    }
}

/// A value of a run that the summary compares between the servers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Figure {
    Rate,
    P50,
    P99,
    /// p50 in round trips: how often a request crosses a link, or waits for another one that does.
    Trips,
    CpuPerRequest,
    CpuShare,
    Rss,
    RssAfterwards,
}

impl Figure {
    fn value(self, run: &BenchRun) -> f64 {
        let measured = &run.measured;
        match self {
            Self::Rate => measured.rate(),
            Self::P50 => ms(measured.latency.p50_us),
            Self::P99 => ms(measured.latency.p99_us),
            Self::Trips => ms(measured.latency.p50_us) / f64::from(run.case.round_trip_ms),
            Self::CpuPerRequest => measured.server_cpu_us(),
            Self::CpuShare => measured.server_cpu_percent(),
            Self::Rss => mib(measured.server_resident_bytes),
            Self::RssAfterwards => mib(run.resident_afterwards_bytes),
        }
    }

    /// The name of its column, and the number of decimals.
    fn column(self) -> (&'static str, usize) {
        match self {
            Self::Rate => ("op/s", 0),
            Self::P50 => ("p50 ms", 2),
            Self::P99 => ("p99 ms", 2),
            Self::Trips => ("trips", 2),
            Self::CpuPerRequest => ("CPU µs/op", 0),
            Self::CpuShare => ("CPU % of a core", 2),
            Self::Rss => ("RSS MiB", 0),
            Self::RssAfterwards => ("RSS MiB afterwards", 0),
        }
    }
}

/// Markdown with aligned columns, readable as plain text. `round_trips_us` were measured through the proxy.
pub fn render(record: &BenchRecord<BenchRun>, plan: &BenchPlan, round_trips_us: &[u32]) -> String {
    let mut text = record.heading() + &method(&record.runs, plan, round_trips_us);
    let kinds: Vec<_> = record.contenders.iter().map(|contender| contender.kind).collect();
    for cases in plan.cases.chunk_by(|a, b| a.workload == b.workload) {
        let BenchCase { workload, warm_up, window, .. } = cases[0];
        text += &format!("\n### {workload}\n\nRuns of {window:?}, after {warm_up:?} of warm-up.\n\n");
        text += &summary(&record.runs, &kinds, cases).render();
        text += "\n";
        text += &details(&record.runs, &kinds, cases).render();
    }
    text + &errors(&record.runs)
}

fn method(runs: &[BenchRun], plan: &BenchPlan, round_trips_us: &[u32]) -> String {
    let idle = runs.iter().map(|run| run.background.idle_servers).fold(0.0, f64::max);
    let elsewhere = median(runs.iter().map(|run| run.background.elsewhere).collect());
    let mut text = format!(
        "- {} keys; medians of {} alternating rounds; a ratio is Holdfast's value divided by etcd's of the same round\n\
         - CPU and RSS are those of all members together\n\
         - CPU used by others, in percent of one core: at most {:.1} % by the idle servers; {:.0} % (median) by \
         everything else, interrupts included\n",
        plan.keys,
        plan.rounds,
        idle * 100.0,
        elsewhere * 100.0,
    );
    text += match plan.suite {
        Suite::Rates => "- *ceiling* is the rate of the null server, which stores nothing\n",
        Suite::Zones => "- *trips* is p50 divided by the nominal round trip\n",
        Suite::Workloads => "- new clusters for each workload; a watcher's latency is from a put to its event\n",
    };
    if !round_trips_us.is_empty() {
        let times: Vec<_> = round_trips_us.iter().map(|&micros| format!("{:.2} ms", ms(micros))).collect();
        text += &format!("- without load, round trips through the proxy between members take {}\n", times.join(", "));
    }
    text
}

/// The runs of one case on one server.
struct Rounds<'a>(Vec<&'a BenchRun>);

impl<'a> Rounds<'a> {
    fn of(runs: &'a [BenchRun], kind: BenchKind, case: &BenchCase) -> Self {
        Self(runs.iter().filter(|run| run.kind == kind && run.case == *case).collect())
    }

    fn median(&self, what: impl Fn(&BenchRun) -> f64) -> f64 {
        median(self.0.iter().map(|run| what(run)).collect())
    }

    fn cell(&self, figure: Figure) -> String {
        let (_, decimals) = figure.column();
        number(self.median(|run| figure.value(run)), decimals)
    }

    fn ratios(&self, others: &Self, figure: Figure) -> Vec<f64> {
        let same_round = |run: &BenchRun| others.0.iter().copied().find(|other| other.round == run.round);
        let pairs = self.0.iter().filter_map(|run| Some(figure.value(run) / figure.value(same_round(run)?)));
        pairs.filter(|ratio| ratio.is_finite()).collect()
    }
}

/// The figures of one row of the table of cases, with the servers side by side.
fn summary(runs: &[BenchRun], kinds: &[BenchKind], cases: &[BenchCase]) -> Table {
    let has_pair = kinds.contains(&BenchKind::Holdfast) && kinds.contains(&BenchKind::Etcd);
    let cells_of = |case: &BenchCase| {
        let rounds = |kind| Rounds::of(runs, kind, case);
        let mut cells = vec![("case".to_owned(), case.to_string())];
        for &figure in case.row.figures {
            let (name, _) = figure.column();
            let stores = kinds.iter().filter(|kind| **kind != BenchKind::Null);
            cells.extend(stores.map(|&kind| (format!("{kind} {name}"), rounds(kind).cell(figure))));
            // The ratio of the trips is that of p50.
            if has_pair && figure != Figure::Trips {
                let ratios = rounds(BenchKind::Holdfast).ratios(&rounds(BenchKind::Etcd), figure);
                cells.push(("ratio".to_owned(), ratio(ratios, &Spread::Shown)));
            }
        }
        if kinds.contains(&BenchKind::Null) {
            cells.push(("ceiling op/s".to_owned(), rounds(BenchKind::Null).cell(Figure::Rate)));
        }
        cells
    };
    table_of(cases.iter().map(cells_of))
}

/// A line for each case and server.
fn details(runs: &[BenchRun], kinds: &[BenchKind], cases: &[BenchCase]) -> Table {
    let cells_of = |case: &BenchCase, kind: BenchKind| {
        let rounds = Rounds::of(runs, kind, case);
        let rates: Vec<_> = rounds.0.iter().map(|run| number(run.measured.rate(), 0)).collect();
        let longest = rounds.0.iter().map(|run| ms(run.measured.latency.max_us)).fold(0.0, f64::max);
        let cleanups: Option<Vec<_>> = rounds.0.iter().map(|run| run.cleanup_cpu_us).collect();
        let cells = [
            ("case", case.to_string()),
            ("server", kind.to_string()),
            ("op/s by round", rates.join(", ")),
            ("p99.9 ms", number(rounds.median(|run| ms(run.measured.latency.p999_us)), 1)),
            ("max ms", number(longest, 1)),
            ("server CPU µs/op", rounds.cell(Figure::CpuPerRequest)),
            ("cleanup CPU µs/put", number(median(cleanups.unwrap_or_default()), 0)),
            ("generator CPU µs/op", number(rounds.median(|run| run.measured.generator_cpu_us()), 0)),
            ("server RSS MiB", rounds.cell(Figure::Rss)),
            ("RSS afterwards", rounds.cell(Figure::RssAfterwards)),
            ("errors", rounds.0.iter().map(|run| run.measured.error_count()).sum::<u64>().to_string()),
            ("repeated after elections", rounds.0.iter().map(|run| run.discarded).sum::<u32>().to_string()),
        ];
        cells.map(|(column, cell)| (column.to_owned(), cell)).to_vec()
    };
    let lines = cases.iter().flat_map(|case| kinds.iter().map(move |&kind| (case, kind)));
    table_of(lines.map(|(case, kind)| cells_of(case, kind)))
}

/// Each cell comes with the name of its column. All rows have the same columns.
fn table_of(rows: impl Iterator<Item = Vec<(String, String)>>) -> Table {
    let mut rows = rows.peekable();
    let columns = rows.peek().into_iter().flatten().map(|(column, _)| column.clone()).collect();
    let mut table = Table::new(columns);
    table.rows.extend(rows.map(|row| row.into_iter().map(|(_, cell)| cell).collect::<Vec<_>>()));
    table
}

/// A section with the errors of the runs. Empty if there are none.
fn errors(runs: &[BenchRun]) -> String {
    let mut table = Table::new(["run", "server", "error", "count", "for example"].map(str::to_owned).to_vec());
    for run in runs {
        for (kind, errors) in &run.measured.errors {
            let name = format!("{}, round {}", run.case, run.round + 1);
            let example = errors.example.replace(['|', '\n'], " ");
            table.rows.push(vec![name, run.kind.to_string(), kind.clone(), errors.count.to_string(), example]);
        }
    }
    if table.rows.is_empty() { String::new() } else { format!("\n### Errors\n\n{}", table.render()) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::bench::cases::tests::plan;
    use crate::bench::load::Measured;
    use crate::bench::runner::BackgroundLoad;

    fn case() -> BenchCase {
        plan(Suite::Rates, "").expect("a plan").cases[0]
    }

    /// The machine's speed halves in the second round.
    #[test]
    fn ratios_compare_runs_of_the_same_round() {
        let run = |kind, round, operations| BenchRun {
            kind,
            case: case(),
            round,
            measured: Measured { operations, window_s: 1.0, ..Measured::default() },
            compactions: 0,
            resident_afterwards_bytes: 0,
            cleanup_cpu_us: None,
            discarded: 0,
            background: BackgroundLoad { idle_servers: 0.0, elsewhere: 0.0 },
        };
        let runs = [
            run(BenchKind::Holdfast, 0, 200),
            run(BenchKind::Etcd, 0, 100),
            run(BenchKind::Etcd, 1, 50),
            run(BenchKind::Holdfast, 1, 100),
        ];
        let of = |kind| Rounds::of(&runs, kind, &case());
        assert_eq!(of(BenchKind::Holdfast).ratios(&of(BenchKind::Etcd), Figure::Rate), [2.0, 2.0]);
        assert_eq!(of(BenchKind::Holdfast).cell(Figure::Rate), "150");
    }

    #[test]
    fn single_target_has_no_ratio() {
        let table = |kinds: &[BenchKind]| summary(&[], kinds, &[case()]).render();
        assert!(!table(&[BenchKind::Holdfast]).contains("ratio"));
        let all = table(&[BenchKind::Holdfast, BenchKind::Etcd, BenchKind::Null]);
        assert_eq!(all.matches("ratio").count(), case().row.figures.len());
        assert!(all.contains("| ceiling op/s |\n"), "{all}");
    }
}

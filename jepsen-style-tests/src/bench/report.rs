//! Tables from runs: medians over the rounds, and ratios within a round.
//!
//! A ratio is Holdfast's value divided by etcd's; the median over the rounds cancels slow drift of the machine. For
//! rates higher is better, for latencies and CPU lower.

use std::fmt::Write;

use crate::bench::args::{BenchCase, BenchWorkload};
use crate::bench::campaign::{BenchRecord, BenchRun, Target};
use crate::bench::load::Measured;
use crate::bench::table::{Spread, Table, median, mib, ms, number, ratio};
use crate::bench::target::BenchKind;

/// Markdown with aligned columns, readable as plain text.
pub fn render(record: &BenchRecord) -> String {
    let mut text = heading(record);
    let mut workloads: Vec<_> = record.plan.cases.iter().map(|case| case.workload).collect();
    workloads.dedup();
    for workload in workloads {
        let cases: Vec<_> = record.plan.cases.iter().filter(|case| case.workload == workload).collect();
        section(&mut text, record, workload, &cases);
    }
    let name = |run: &BenchRun| format!("{}, round {}", run.case, run.round + 1);
    text + &error_table(record.runs.iter().map(|run| (name(run), run.kind, &run.measured)))
}

fn heading(record: &BenchRecord) -> String {
    let machine = &record.machine;
    let labels: Vec<_> = record.contenders.iter().map(|contender| contender.label.as_str()).collect();
    let idle = record.runs.iter().map(|run| run.background.idle_servers).fold(0.0, f64::max);
    let elsewhere = median(record.runs.iter().map(|run| run.background.elsewhere).collect());
    let target = match record.target {
        Target::Spread => "distributed over the members, starting with the leader",
        Target::Leader => "all to the leader",
    };
    let lines = [
        format!("`{}`", record.command),
        String::new(),
        format!("- {}, commit {}; {}", machine.date, machine.commit(), labels.join(", ")),
        machine.summary(),
        format!(
            "- {} rounds of {} s after {} s of warm-up; {} keys; at most {} connections, {target}",
            record.plan.rounds,
            record.plan.window.as_secs(),
            record.plan.warm_up.as_secs(),
            record.keys,
            record.connections_max,
        ),
        format!(
            "- CPU used by others, in percent of one core: at most {:.1} % by the idle servers; {:.0} % (median) by \
             everything else, interrupts included",
            idle * 100.0,
            elsewhere * 100.0,
        ),
        "- medians of the rounds; a ratio is Holdfast's value divided by etcd's of the same round; *ceiling* is the \
         rate of the null server, which stores nothing; CPU is that of all members together, and of the generator"
            .to_owned(),
    ];
    lines.join("\n") + "\n"
}

fn section(text: &mut String, record: &BenchRecord, workload: BenchWorkload, cases: &[&BenchCase]) {
    let kinds: Vec<_> = record.contenders.iter().map(|contender| contender.kind).collect();
    let mut summary = Table::new(summary_columns(&kinds));
    let mut details = Table::new(
        ["value", "clients", "server", "op/s by round", "p99.9 ms", "max ms", "server CPU µs/op"]
            .into_iter()
            .chain(["cleanup CPU µs/put", "generator CPU µs/op", "server RSS MiB", "RSS afterwards"])
            .chain(["errors", "leader changes"])
            .map(str::to_owned)
            .collect(),
    );
    for case in cases {
        summary.rows.push(summary_row(record, &kinds, case));
        details.rows.extend(kinds.iter().map(|kind| details_row(record, *kind, case)));
    }
    // Writing to a string cannot fail.
    let _ = write!(text, "\n### {workload}\n\n{}\n{}", summary.render(), details.render());
}

struct Rounds<'a>(Vec<&'a BenchRun>);

impl<'a> Rounds<'a> {
    fn of(record: &'a BenchRecord, kind: BenchKind, case: &BenchCase) -> Self {
        Self(record.runs.iter().filter(|run| run.kind == kind && run.case == *case).collect())
    }

    fn median(&self, what: fn(&BenchRun) -> f64) -> f64 {
        median(self.0.iter().map(|run| what(run)).collect())
    }

    fn ratios(&self, others: &Self, what: fn(&BenchRun) -> f64) -> Vec<f64> {
        let same_round =
            |run: &BenchRun| others.0.iter().find(|other| other.round == run.round).map(|other| what(other));
        let pairs = self.0.iter().filter_map(|run| Some(what(run) / same_round(run)?));
        pairs.filter(|ratio| ratio.is_finite()).collect()
    }
}

struct Measure {
    name: &'static str,
    of: fn(&BenchRun) -> f64,
    decimals: usize,
    spread: Spread,
}

const MEASURES: [Measure; 4] = [
    Measure { name: "op/s", of: |run| run.measured.rate(), decimals: 0, spread: Spread::Shown },
    Measure { name: "p50 ms", of: |run| ms(run.measured.latency.p50_us), decimals: 2, spread: Spread::Hidden },
    Measure { name: "p99 ms", of: |run| ms(run.measured.latency.p99_us), decimals: 2, spread: Spread::Shown },
    Measure { name: "CPU µs/op", of: |run| run.measured.server_cpu_us(), decimals: 0, spread: Spread::Hidden },
];

/// All but the null server.
fn stores(kinds: &[BenchKind]) -> impl Iterator<Item = BenchKind> {
    kinds.iter().copied().filter(|kind| *kind != BenchKind::Null)
}

fn has_pair(kinds: &[BenchKind]) -> bool {
    kinds.contains(&BenchKind::Holdfast) && kinds.contains(&BenchKind::Etcd)
}

fn summary_columns(kinds: &[BenchKind]) -> Vec<String> {
    let mut columns = vec!["value".to_owned(), "clients".to_owned()];
    for measure in &MEASURES {
        columns.extend(stores(kinds).map(|kind| format!("{kind} {}", measure.name)));
        if has_pair(kinds) {
            columns.push("ratio".to_owned());
        }
    }
    if kinds.contains(&BenchKind::Null) {
        columns.push("ceiling op/s".to_owned());
    }
    columns
}

fn summary_row(record: &BenchRecord, kinds: &[BenchKind], case: &BenchCase) -> Vec<String> {
    let rounds = |kind| Rounds::of(record, kind, case);
    let mut row = vec![bytes(case.value_bytes), case.clients.to_string()];
    for measure in &MEASURES {
        row.extend(stores(kinds).map(|kind| number(rounds(kind).median(measure.of), measure.decimals)));
        if has_pair(kinds) {
            row.push(ratio(rounds(BenchKind::Holdfast).ratios(&rounds(BenchKind::Etcd), measure.of), &measure.spread));
        }
    }
    if kinds.contains(&BenchKind::Null) {
        row.push(number(rounds(BenchKind::Null).median(|run| run.measured.rate()), 0));
    }
    row
}

fn details_row(record: &BenchRecord, kind: BenchKind, case: &BenchCase) -> Vec<String> {
    let rounds = Rounds::of(record, kind, case);
    let label = record.contenders.iter().find(|contender| contender.kind == kind).map(|one| one.label.clone());
    let rates: Vec<_> = rounds.0.iter().map(|run| number(run.measured.rate(), 0)).collect();
    let longest = rounds.0.iter().map(|run| ms(run.measured.latency.max_us)).fold(0.0, f64::max);
    let errors: u64 = rounds.0.iter().map(|run| run.measured.error_count()).sum();
    let cleanups: Option<Vec<_>> = rounds.0.iter().map(|run| run.cleanup_cpu_us).collect();
    let changes = rounds.0.iter().filter(|run| run.leader_changed).count();
    vec![
        bytes(case.value_bytes),
        case.clients.to_string(),
        label.unwrap_or_default(),
        rates.join(", "),
        number(rounds.median(|run| ms(run.measured.latency.p999_us)), 1),
        number(longest, 1),
        number(rounds.median(|run| run.measured.server_cpu_us()), 0),
        number(median(cleanups.unwrap_or_default()), 0),
        number(rounds.median(|run| run.measured.generator_cpu_us()), 0),
        number(rounds.median(|run| mib(run.measured.server_resident_bytes)), 0),
        number(rounds.median(|run| mib(run.idle_resident_bytes)), 0),
        errors.to_string(),
        changes.to_string(),
    ]
}

/// A section with the errors of named runs. Empty if there are none.
pub fn error_table<'a>(runs: impl Iterator<Item = (String, BenchKind, &'a Measured)>) -> String {
    let mut table = Table::new(["run", "server", "error", "count", "for example"].map(str::to_owned).to_vec());
    for (name, server, measured) in runs {
        for (kind, errors) in &measured.errors {
            let example = errors.example.replace(['|', '\n'], " ");
            table.rows.push(vec![name.clone(), server.to_string(), kind.clone(), errors.count.to_string(), example]);
        }
    }
    if table.rows.is_empty() { String::new() } else { format!("\n### Errors\n\n{}", table.render()) }
}

fn bytes(count: u32) -> String {
    if count >= 1024 && count.is_multiple_of(1024) { format!("{} KiB", count / 1024) } else { format!("{count} B") }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The machine's speed halves in the second round.
    #[test]
    fn ratios_compare_runs_of_the_same_round() {
        let case = BenchCase { workload: BenchWorkload::Put, value_bytes: 256, clients: 64 };
        let run = |kind, round, operations| BenchRun::for_test(kind, case, round, operations);
        let runs = [
            run(BenchKind::Holdfast, 0, 200),
            run(BenchKind::Etcd, 0, 100),
            run(BenchKind::Etcd, 1, 50),
            run(BenchKind::Holdfast, 1, 100),
        ];
        let of = |kind| Rounds(runs.iter().filter(|run| run.kind == kind).collect());
        let rates = of(BenchKind::Holdfast).ratios(&of(BenchKind::Etcd), |run| run.measured.rate());
        assert_eq!(rates, [2.0, 2.0]);
        assert_eq!(of(BenchKind::Holdfast).median(|run| run.measured.rate()), 150.0);
    }

    #[test]
    fn single_target_has_no_ratio() {
        assert_eq!(summary_columns(&[BenchKind::Holdfast]).iter().filter(|name| *name == "ratio").count(), 0);
        let all = summary_columns(&[BenchKind::Holdfast, BenchKind::Etcd, BenchKind::Null]);
        assert_eq!(all.iter().filter(|name| *name == "ratio").count(), MEASURES.len());
        assert_eq!(all.last().map(String::as_str), Some("ceiling op/s"));
    }
}

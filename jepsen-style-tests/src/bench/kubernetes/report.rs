//! The tables of the Kubernetes benchmark: latencies by operation, resources, and the highest rates.
//!
//! Each cell is the median of the rounds. A ratio is Holdfast's value divided by etcd's of the same round.

use super::campaign::{HighestRate, KubernetesRecord, KubernetesRun};
use super::schedule::{MeasuredOperation, WriteKind};
use crate::bench::latency::Percentiles;
use crate::bench::table::{Spread, Table, median, ms, number, ratio};
use crate::bench::target::BenchKind;

const OPERATIONS: [MeasuredOperation; 9] = [
    MeasuredOperation::Write(WriteKind::RenewLease),
    MeasuredOperation::Write(WriteKind::CreatePod),
    MeasuredOperation::Write(WriteKind::UpdatePod),
    MeasuredOperation::Write(WriteKind::DeletePod),
    MeasuredOperation::Write(WriteKind::CreateEvent),
    MeasuredOperation::WatchEvent,
    MeasuredOperation::ListPage,
    MeasuredOperation::List,
    MeasuredOperation::StreamedList,
];

/// Markdown with aligned columns, readable as plain text.
pub fn render(record: &KubernetesRecord) -> String {
    let mut text = heading(record);
    text += "\n### Latency at the fixed rate\n\n";
    text += &latencies(record);
    text += "\n### Resources at the fixed rate\n\n";
    text += &resources(record);
    if !record.highest_rates.is_empty() {
        text += "\n### Highest sustained rate\n\n";
        text += &highest_rates(record);
    }
    let errors = errors(record);
    if !errors.rows.is_empty() {
        text += "\n### Errors\n\n";
        text += &errors.render();
    }
    text
}

fn heading(record: &KubernetesRecord) -> String {
    let (machine, plan) = (&record.machine, &record.plan);
    let labels: Vec<_> = record.contenders.iter().map(|contender| contender.label.as_str()).collect();
    let changes = record.runs.iter().filter(|run| run.leader_changed).count();
    let share = |of: fn(&KubernetesRun) -> f64| median(record.runs.iter().map(of).collect()) * 100.0;
    let lines = [
        format!("`{}`", record.command),
        String::new(),
        format!("- {}, commit {}; {}", machine.date, machine.commit(), labels.join(", ")),
        machine.summary(),
        format!(
            "- {} rounds of {} s after {} s of warm-up; {:.0} writes/s: {} node leases renewed every {} s, {} pods/s \
             created, updated three times with an event each, and deleted",
            plan.rounds,
            plan.window.as_secs(),
            plan.warm_up.as_secs(),
            plan.writes_per_second(),
            plan.nodes,
            plan.renew_interval.as_secs(),
            plan.pods_per_second,
        ),
        format!(
            "- {} watches; every {} s a list of {} pods of {} bytes in pages of {}",
            plan.watches,
            plan.list_interval.as_secs(),
            plan.pods,
            plan.pod_bytes,
            plan.page,
        ),
        format!(
            "- medians of the rounds; a ratio is Holdfast's value divided by etcd's of the same round; CPU used by \
             others, in percent of one core (median): {:.1} % by the idle servers, {:.0} % by everything else; leader \
             changes: {changes}",
            share(|run| run.background.idle_servers),
            share(|run| run.background.elsewhere),
        ),
    ];
    lines.join("\n") + "\n"
}

/// Each server's median, and the ratio if both were measured.
fn medians_and_ratio(record: &KubernetesRecord, of: impl Fn(&KubernetesRun) -> f64, decimals: usize) -> Vec<String> {
    let values = |kind| {
        let runs = record.runs.iter().filter(move |run| run.kind == kind);
        runs.map(|run| (run.round, of(run))).collect::<Vec<_>>()
    };
    let kinds = record.contenders.iter().map(|contender| contender.kind);
    let of_kind = |kind| number(median(values(kind).iter().map(|(_, value)| *value).collect()), decimals);
    let mut cells: Vec<_> = kinds.map(of_kind).collect();
    if has_pair(record) {
        let others = values(BenchKind::Etcd);
        let same_round = |round| others.iter().find(|(other, _)| *other == round).map(|(_, value)| *value);
        let ratios =
            values(BenchKind::Holdfast).into_iter().filter_map(|(round, value)| Some(value / same_round(round)?));
        cells.push(ratio(ratios.filter(|ratio| ratio.is_finite()).collect(), &Spread::Shown));
    }
    cells
}

fn has_pair(record: &KubernetesRecord) -> bool {
    let has = |kind| record.contenders.iter().any(|contender| contender.kind == kind);
    has(BenchKind::Holdfast) && has(BenchKind::Etcd)
}

fn columns(record: &KubernetesRecord, what: &str) -> Vec<String> {
    let kinds = record.contenders.iter().map(|contender| format!("{}{what}", contender.kind));
    kinds.chain(has_pair(record).then(|| "ratio".to_owned())).collect()
}

fn latencies(record: &KubernetesRecord) -> String {
    let mut names = vec!["operation".to_owned(), "count".to_owned()];
    names.extend([" p50 ms", " p99 ms", " max ms"].iter().flat_map(|measure| columns(record, measure)));
    let mut table = Table::new(names);
    for operation in OPERATIONS {
        let count: usize = record.runs.iter().filter_map(|run| Some(run.measured.of(operation)?.count)).sum();
        if count == 0 {
            continue;
        }
        let latency = |of: fn(&Percentiles) -> u32| {
            let of_run =
                move |run: &KubernetesRun| run.measured.of(operation).map_or(f64::NAN, |one| ms(of(&one.latency)));
            medians_and_ratio(record, of_run, 2)
        };
        let counted = vec![operation.to_string(), count.to_string()];
        let measures = [latency(|one| one.p50_us), latency(|one| one.p99_us), latency(|one| one.max_us)];
        table.rows.push([counted, measures.concat()].concat());
    }
    table.render()
}

fn resources(record: &KubernetesRecord) -> String {
    let mut table = Table::new([vec![String::new()], columns(record, "")].concat());
    let mut add = |name: &str, of: &dyn Fn(&KubernetesRun) -> f64, decimals| {
        table.rows.push([vec![name.to_owned()], medians_and_ratio(record, of, decimals)].concat());
    };
    add("CPU of the servers, cores", &|run| run.measured.server_cores(), 2);
    add("CPU of the generator, cores", &|run| run.measured.generator_cpu_s / run.measured.window_s, 2);
    add("memory (RSS), MiB", &|run| mebibytes(run.measured.server_resident_bytes), 0);
    add("size on disk, MiB", &|run| mebibytes(run.disk_bytes), 0);
    add("watch events received", &|run| run.measured.watch_events as f64, 0);
    add("send delay of the generator, p99 ms", &|run| ms(run.measured.send_delay.p99_us), 2);
    table.render()
}

fn mebibytes(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

fn highest_rates(record: &KubernetesRecord) -> String {
    let names =
        ["server", "writes/s", "equal to nodes", "p99 ms", "CPU cores", "RSS MiB", "not sustained: writes/s", "p99 ms"];
    let mut table = Table::new(names.map(str::to_owned).to_vec());
    let rate = |scale: f64| number(record.plan.writes_per_second() * scale, 0);
    for HighestRate { kind, scale, runs } in &record.highest_rates {
        // The planned rate itself was measured in the rounds.
        let all = record.runs.iter().filter(|run| run.kind == *kind).chain(runs);
        // Without a failed first attempt at the highest rate.
        let all: Vec<_> = all.filter(|run| run.scale != *scale || run.is_sustained(&record.plan)).collect();
        let at = |scale: f64, of: fn(&KubernetesRun) -> f64, decimals| {
            number(median(all.iter().filter(|run| run.scale == scale).map(|run| of(run)).collect()), decimals)
        };
        let next = runs.iter().map(|run| run.scale).filter(|other| other > scale).fold(f64::INFINITY, f64::min);
        let next_rate = if next.is_finite() { rate(next) } else { "-".to_owned() };
        table.rows.push(vec![
            kind.to_string(),
            rate(*scale),
            number(f64::from(record.plan.nodes) * scale, 0),
            at(*scale, |run| ms(run.measured.writes.p99_us), 0),
            at(*scale, |run| run.measured.server_cores(), 2),
            at(*scale, |run| mebibytes(run.measured.server_resident_bytes), 0),
            next_rate,
            at(next, |run| ms(run.measured.writes.p99_us), 0),
        ]);
    }
    let limit = record.plan.limit.as_millis();
    format!(
        "A rate is sustained if no request fails and p99 of all writes is at most {limit} ms.\n\n{}",
        table.render()
    )
}

fn errors(record: &KubernetesRecord) -> Table {
    let mut table = Table::new(["round", "server", "error", "count", "for example"].map(str::to_owned).to_vec());
    for run in &record.runs {
        for (kind, errors) in &run.measured.errors {
            let example = errors.example.replace(['|', '\n'], " ");
            let round = (run.round + 1).to_string();
            table.rows.push(vec![round, run.kind.to_string(), kind.clone(), errors.count.to_string(), example]);
        }
    }
    table
}

#[cfg(test)]
mod tests {
    use super::super::run::{KubernetesMeasurements, OperationLatency};
    use super::super::schedule::tests::plan;
    use super::*;
    use crate::bench::campaign::BackgroundLoad;
    use crate::bench::host::machine::Machine;
    use crate::bench::target::BenchTarget;

    fn run(kind: BenchKind, round: u32, scale: f64, p99_us: u32) -> KubernetesRun {
        let latency = Percentiles { p50_us: 1, p99_us, p999_us: p99_us, max_us: p99_us };
        let operation_latency =
            OperationLatency { operation: MeasuredOperation::Write(WriteKind::RenewLease), count: 5, latency };
        let measured = KubernetesMeasurements {
            operations: vec![operation_latency],
            writes: latency,
            window_s: 1.0,
            ..KubernetesMeasurements::default()
        };
        let background = BackgroundLoad { idle_servers: 0.0, elsewhere: 0.0 };
        KubernetesRun { kind, round, scale, measured, disk_bytes: 0, leader_changed: false, background }
    }

    fn record(runs: Vec<KubernetesRun>, highest_rates: Vec<HighestRate>) -> KubernetesRecord {
        let machine = Machine {
            date: String::new(),
            commit: String::new(),
            processor: String::new(),
            cores: 2,
            memory_bytes: 0,
            kernel: String::new(),
            file_system: String::new(),
            sync: Percentiles::default(),
        };
        KubernetesRecord {
            command: String::new(),
            machine,
            contenders: [BenchKind::Holdfast, BenchKind::Etcd].map(BenchTarget::for_test).to_vec(),
            plan: plan(),
            runs,
            highest_rates,
        }
    }

    #[test]
    fn ratios_compare_same_round_and_absent_operations_are_omitted() {
        let (ours, theirs) = (BenchKind::Holdfast, BenchKind::Etcd);
        let runs =
            vec![run(ours, 0, 1.0, 4000), run(theirs, 0, 1.0, 2000), run(theirs, 1, 1.0, 500), run(ours, 1, 1.0, 2000)];
        let text = latencies(&record(runs, Vec::new()));
        assert!(text.contains("renew node lease |    20 |") && text.contains("**3.00** (2.00 to 4.00)"), "{text}");
        assert!(!text.contains("create pod"), "{text}");
    }

    #[test]
    fn highest_rate_is_shown_with_next_failed_one() {
        let runs = [(2.0, 8_000_000), (2.0, 3000), (4.0, 9_000_000), (4.0, 7_000_000)]
            .map(|(scale, p99)| run(BenchKind::Etcd, 0, scale, p99));
        let highest_rate = HighestRate { kind: BenchKind::Etcd, scale: 2.0, runs: runs.to_vec() };
        let text = highest_rates(&record(Vec::new(), vec![highest_rate]));
        let row = text.lines().last().expect("a row").replace(' ', "");
        assert_eq!(row, "|etcd|42|100|3|0.00|0|84|8000|");
    }
}

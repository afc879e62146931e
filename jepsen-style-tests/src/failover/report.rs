//! The table of a record, in Markdown.

use super::record::{FailoverRecord, Summary};
use crate::bench::Table;

const COLUMNS: [&str; 9] = [
    "failure",
    "server",
    "rounds",
    "median outage, ms",
    "longest outage, ms",
    "elections",
    "calls",
    "failed",
    "slowest call, ms",
];

pub(super) fn render(record: &FailoverRecord) -> String {
    let mut notes = record.circumstances.clone();
    let loads = record.rounds.values().flatten().flatten().map(|round| round.load);
    if let (Some(least), Some(most)) = (loads.clone().reduce(f64::min), loads.reduce(f64::max)) {
        notes.push(format!("load average during the rounds: {least:.1} to {most:.1}"));
    }
    let (every, fault) = (record.every_ms, record.fault_ms);
    notes.push(format!("a write every {every} ms; pauses, partitions and hung disks last at least {fault} ms"));
    let mut table = Table::new(COLUMNS.map(str::to_owned).to_vec());
    for (event, sides) in &record.rounds {
        for (contender, rounds) in record.contenders.iter().zip(sides) {
            let Some(Summary { rounds, median_ms, max_ms, elections, calls }) = Summary::of(rounds) else { continue };
            table.rows.push(vec![
                event.title().to_owned(),
                contender.label.clone(),
                rounds.to_string(),
                format!("{median_ms:.0}"),
                format!("{max_ms:.0}"),
                elections.to_string(),
                calls.sent.to_string(),
                calls.failed.to_string(),
                calls.slowest_ms.to_string(),
            ]);
        }
    }
    with_notes(&notes, &table)
}

pub(super) fn with_notes(notes: &[String], table: &Table) -> String {
    let list: String = notes.iter().map(|note| format!("- {note}\n")).collect();
    format!("\n{list}\n{}", table.render())
}

#[cfg(test)]
mod tests {
    use super::super::failure::MemberFailure;
    use super::super::record::{CallCounts, FailoverRound, FailoverTarget};
    use super::super::writer::Writer;
    use super::*;

    #[test]
    fn report_has_a_row_per_measured_failure_and_server() {
        let mut record = FailoverRecord {
            contenders: ["ours", "theirs"]
                .map(|label| FailoverTarget { label: label.to_owned(), writer: Writer::Plain })
                .to_vec(),
            every_ms: 5,
            fault_ms: 3000,
            rounds: std::collections::BTreeMap::new(),
            circumstances: vec!["somewhere".to_owned()],
        };
        let calls = CallCounts { sent: 1000, failed: 3, slowest_ms: 700 };
        let round = FailoverRound { outage_us: 612_000, elections: 2, calls, load: 0.0 };
        record.push(MemberFailure::Kill, 0, round.clone());
        record.push(MemberFailure::Pause, 1, round);
        let text = render(&record);
        let lines = text.lines().filter(|line| line.contains("612"));
        let rows: Vec<String> = lines.map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ")).collect();
        assert_eq!(
            rows,
            [
                "| leader killed | ours | 1 | 612 | 612 | 2 | 1000 | 3 | 700 |",
                "| leader frozen | theirs | 1 | 612 | 612 | 2 | 1000 | 3 | 700 |",
            ]
        );
    }
}
